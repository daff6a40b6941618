//! Measures the [delays](super::cost) that this cosigner's own disk and CPU add to a vote.

use std::time::{Duration, Instant};

use cosigner_core::types::ChainId;

use super::cost::MAX_NORMAL_DELAY;
use super::samples::Samples;

/// A single write counts as a lasting delay once it has been open for this long.
const HUNG_WRITE_TIME: Duration = Duration::from_secs(1);
/// A disk that has not been written for this long is unmeasured. Coordinators keep asking a slow
/// cosigner for as long as it could make votes faster.
const MAX_WRITE_AGE: Duration = Duration::from_secs(15);
/// The interval of a timer whose lateness is the wait for a CPU.
const WAKE_INTERVAL: Duration = Duration::from_secs(1);
/// Added to that interval in turn, in ms. A fixed interval could stay in step with a CPU quota.
const WAKE_OFFSETS: [u64; 7] = [61, 167, 29, 131, 223, 97, 191];
/// Stalls are recurring if this many of the remembered timers have met one.
const MIN_STALLS: usize = 3;

pub(super) struct LocalDelays {
    /// One write is timed at a time, so that a stall is one sample however many chains it hits.
    write_began: Option<Instant>,
    /// The chain of that write. The buffer is reused, so that timing a vote allocates nothing.
    timed_chain: String,
    writes: Samples,
    measured_until: Instant,
    wakes: Samples,
    /// How long after that timer was due the engine ran at all. Its own load does not count here.
    stalls: Samples,
    recurring_stall: Duration,
    first_run: Option<Instant>,
    next_wake: Instant,
    wake_offsets: [u64; WAKE_OFFSETS.len()],
}

impl LocalDelays {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            write_began: None,
            timed_chain: String::new(),
            writes: Samples::default(),
            measured_until: now,
            wakes: Samples::default(),
            stalls: Samples::default(),
            recurring_stall: Duration::ZERO,
            first_run: None,
            next_wake: now + WAKE_INTERVAL,
            wake_offsets: WAKE_OFFSETS,
        }
    }

    pub(super) fn begin_write(&mut self, chain: &ChainId, now: Instant) {
        if self.write_began.is_none() {
            self.write_began = Some(now);
            chain.as_str().clone_into(&mut self.timed_chain);
        }
    }

    pub(super) fn end_write(&mut self, chain: &ChainId, now: Instant) {
        if let Some(began) = self.write_began.take_if(|_| self.timed_chain == chain.as_str()) {
            self.writes.record(now.saturating_duration_since(began));
            self.measured_until = now + MAX_WRITE_AGE;
        }
    }

    pub(super) const fn next_timer(&self) -> Instant {
        self.next_wake
    }

    pub(super) fn record_input(&mut self, now: Instant) {
        if now >= self.next_wake {
            self.first_run.get_or_insert(now);
        }
    }

    pub(super) fn timer(&mut self, now: Instant) {
        if let Some(lateness) = now.checked_duration_since(self.next_wake) {
            self.wakes.record(lateness);
            let first_run = self.first_run.take().unwrap_or(now);
            self.record_stall(first_run.saturating_duration_since(self.next_wake));
            self.wake_offsets.rotate_left(1);
            self.next_wake = now + WAKE_INTERVAL + Duration::from_millis(self.wake_offsets[0]);
        }
    }

    /// Long stalls count until none is remembered any more, so that a cosigner at the limit does
    /// not keep losing and regaining its roles.
    fn record_stall(&mut self, stall: Duration) {
        self.stalls.record(stall);
        let longest =
            |rank| self.stalls.sorted().iter().nth_back(rank).copied().unwrap_or_default();
        let is_still_starved = self.recurring_stall.min(longest(0)) >= MAX_NORMAL_DELAY;
        let kept = if is_still_starved { self.recurring_stall } else { Duration::ZERO };
        self.recurring_stall = kept.max(longest(MIN_STALLS - 1));
    }

    /// `None` if the disk is unmeasured.
    pub(super) fn disk(&self, now: Instant) -> Option<Duration> {
        let open = self.write_began.map(|began| now.saturating_duration_since(began));
        let hung = open.filter(|open| *open >= HUNG_WRITE_TIME);
        let finished = (now < self.measured_until).then(|| self.writes.lasting());
        hung.max(finished)
    }

    pub(super) const fn stall(&self) -> Duration {
        self.recurring_stall
    }

    /// The median, because even a starved process sometimes wakes in time.
    pub(super) fn cpu(&self) -> Duration {
        self.wakes.median().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn disk_stall_under_many_chains_counts_only_while_it_lasts() {
        let now = Instant::now();
        let chains: Vec<_> = (0..20).map(|id| ChainId::new(format!("c-{id}")).unwrap()).collect();
        let mut delays = LocalDelays::new(now);

        chains.iter().for_each(|chain| delays.begin_write(chain, now));
        assert_eq!(delays.disk(now + MS * 900), None);
        assert_eq!(delays.disk(now + MS * 3000), Some(MS * 3000));
        chains.iter().for_each(|chain| delays.end_write(chain, now + MS * 3000));
        assert_eq!(delays.disk(now + MS * 3000), Some(Duration::ZERO));
    }

    #[test]
    fn process_that_runs_for_a_tenth_of_any_long_period_is_waiting_for_a_cpu() {
        for period in [200, 210, 250, 333, 500] {
            let now = Instant::now();
            let mut delays = LocalDelays::new(now);
            let running = (0..20_000).filter(|millis| millis % period < period / 10);
            running.for_each(|millis| delays.timer(now + MS * millis));
            assert!(delays.cpu() >= MS * 50, "{period}: {:?}", delays.cpu());
            assert!(delays.stall() >= MS * 50, "{period}: {:?}", delays.stall());
        }
    }

    #[test]
    fn neither_own_load_nor_a_single_pause_is_a_recurring_stall() {
        let mut delays = LocalDelays::new(Instant::now());
        for _ in 0..9 {
            let due = delays.next_timer();
            delays.record_input(due + MS);
            delays.timer(due + MS * 200);
        }
        delays.timer(delays.next_timer() + MS * 5000);
        assert_eq!((delays.cpu(), delays.stall()), (MS * 200, MS));
    }

    #[test]
    fn starvation_ends_only_when_the_stalls_have_stopped() {
        let mut delays = LocalDelays::new(Instant::now());
        let mut stall_after = |stalls: &[u32]| {
            stalls.iter().for_each(|stall| delays.timer(delays.next_timer() + MS * *stall));
            delays.stall()
        };
        assert_eq!(stall_after(&[100, 1, 100, 1, 100]), MS * 100);
        assert_eq!(stall_after(&[1; 9]), MS * 100);
        assert_eq!(stall_after(&[1]), MS);
    }
}
