//! Decides when a failing chain stops asking its node to retry.

use std::time::{Duration, Instant};

/// Once the failure has lasted too long, requests are answered within this time, so that the node
/// can continue without the vote. The signing session stays open after that answer, because the
/// cosigners may be too far apart to sign this quickly.
const GIVEN_UP_TIMEOUT: Duration = Duration::from_millis(100);

/// Measures how long a chain has been failing.
///
/// Failed requests are answered "ask again" until the failure has lasted `give_up_after`. The chain
/// is then *given up on*: failed requests get an error, until one request succeeds. With `None`
/// that never happens. This suits the only validator of a chain, because a single refused vote
/// stops such a chain.
#[derive(Clone, Debug)]
pub(crate) struct FailureTimer {
    give_up_after: Option<Duration>,
    failing_since: Option<Instant>,
    last_success: Option<Instant>,
    /// Why the last request failed. Requests that are answered early repeat it.
    last_reason: String,
}

impl FailureTimer {
    pub(crate) const fn new(give_up_after: Option<Duration>) -> Self {
        Self { give_up_after, failing_since: None, last_success: None, last_reason: String::new() }
    }

    /// A request was signed, or denied by the double-sign rule, so the cluster works.
    pub(crate) const fn succeeded(&mut self, now: Instant) {
        self.failing_since = None;
        self.last_success = Some(now);
    }

    /// Records a failed request, and returns whether the chain is given up on. If there is no
    /// leader, `leader_lost` is when it was lost, and the failure may be counted from that time.
    pub(crate) fn failed(&mut self, leader_lost: Option<Instant>, now: Instant) -> bool {
        let since = self.failing_since.get_or_insert(now);
        // Cosigners can sign without a leader, so its loss counts only if nothing was signed since.
        if let Some(lost) = leader_lost
            && self.last_success.is_none_or(|worked| worked <= lost)
        {
            *since = (*since).min(lost);
        }
        self.has_given_up(now)
    }

    pub(crate) fn record_reason(&mut self, reason: &str) {
        reason.clone_into(&mut self.last_reason);
    }

    pub(crate) fn last_reason(&self) -> &str {
        &self.last_reason
    }

    /// Whether the failure has lasted too long.
    pub(crate) fn has_given_up(&self, now: Instant) -> bool {
        match (self.give_up_after, self.failing_since) {
            (Some(limit), Some(since)) => now.saturating_duration_since(since) >= limit,
            _ => false,
        }
    }

    /// The time limit for answering a new request: `normal`, or less once the chain is given up on.
    pub(crate) fn deadline(&self, normal: Duration, now: Instant) -> Duration {
        if self.has_given_up(now) { GIVEN_UP_TIMEOUT.min(normal) } else { normal }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(3);

    #[test]
    fn failure_timer_gives_up_at_the_limit_and_resets_on_success() {
        let start = Instant::now();
        let mut timer = FailureTimer::new(Some(LIMIT));
        assert!(!timer.failed(None, start));
        assert!(!timer.failed(None, start + LIMIT - Duration::from_millis(1)));
        assert!(timer.failed(None, start + LIMIT));
        assert_eq!(timer.deadline(Duration::from_secs(1), start + LIMIT), GIVEN_UP_TIMEOUT);
        timer.succeeded(start + LIMIT);
        assert!(!timer.failed(None, start + LIMIT * 2));
    }

    #[test]
    fn failure_timer_starts_at_an_earlier_loss_of_the_leader() {
        let start = Instant::now();
        let mut timer = FailureTimer::new(Some(LIMIT));
        assert!(!timer.failed(Some(start), start + Duration::from_secs(2)));
        assert!(timer.failed(Some(start), start + LIMIT));
    }

    #[test]
    fn failure_timer_ignores_a_leader_loss_before_the_last_success() {
        let start = Instant::now();
        let mut timer = FailureTimer::new(Some(LIMIT));
        timer.succeeded(start + LIMIT * 10);
        let next = start + LIMIT * 12;
        assert!(!timer.failed(Some(start), next), "one failure, long after the last success");
        assert!(!timer.failed(Some(start), next + LIMIT - Duration::from_millis(1)));
        assert!(timer.failed(Some(start), next + LIMIT));
    }

    #[test]
    fn failure_timer_without_a_limit_never_gives_up() {
        let start = Instant::now();
        let mut timer = FailureTimer::new(None);
        assert!(!timer.failed(Some(start), start + Duration::from_secs(86_400)));
    }
}
