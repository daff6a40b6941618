//! Measures how soon votes are fast again after a short fault on their route: `--recovery`.
//!
//! The node is beside cosigner 1, and cosigner 2 is the near peer. Each [`Case`] has its own
//! cluster, which suffers the fault once for each duration.

use std::time::{Duration, Instant};
use std::{fmt, thread};

use support::network::Layout;
use support::paced_node::Vote;
use support::sites::Sites;

use super::Scenario;
use super::settled::SettledCluster;
use crate::row::{Goal, Row, milliseconds, percentile};
use crate::run::{Run, with_tolerance};
use crate::site::latencies;
use crate::slow_disk::{NO_STRACE, SlowDisk};

const LAYOUT: Layout = [20, 130, 130];

const SCENARIOS: &[Scenario] =
    &[Scenario::relayed("relay", &LAYOUT), Scenario::direct("direct", &LAYOUT)];

const FAULTS: [Fault; 6] = [
    Fault::NearLinkDrop,
    Fault::AllLinksDrop(1),
    Fault::Pause(2),
    Fault::Pause(1),
    Fault::DiskStall(2),
    Fault::DiskStall(1),
];

/// A drop of 3.5 s is the worst for TCP, which retransmits after about 3.2 s and then after 6.4 s.
const FAULT_SECONDS: [f64; 3] = [1.0, 3.5, 5.0];

const TIMINGS: [Timing; 2] = [
    Timing {
        block_interval: Duration::from_millis(400),
        lead: Duration::from_millis(200),
        earlier_heights: 25,
        observation_time: Duration::from_secs(15),
        window_votes: 11,
    },
    Timing {
        block_interval: Duration::from_secs(6),
        lead: Duration::from_millis(500),
        earlier_heights: 3,
        observation_time: Duration::from_secs(30),
        window_votes: 5,
    },
];

/// More clusters at a time would slow each other down on two cores.
const MAX_CLUSTERS: usize = 6;

/// The goal, unless two blocks take longer.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(5);

/// The parts of the method that depend on the chain's pace.
#[derive(Clone, Copy)]
struct Timing {
    block_interval: Duration,
    /// The fault starts this long before a height, so that a vote falls into it.
    lead: Duration,
    /// The sample size of the median before the first fault.
    earlier_heights: usize,
    /// How long votes are watched after the fault.
    observation_time: Duration,
    /// The number of consecutive votes whose median must stay within the limit. It is odd.
    window_votes: usize,
}

#[derive(Clone, Copy)]
enum Fault {
    /// Sites 1 and 2 cannot reach each other.
    NearLinkDrop,
    /// A cosigner reaches neither its peers nor the node.
    AllLinksDrop(usize),
    Pause(usize),
    DiskStall(usize),
}

struct Case {
    scenario: &'static Scenario,
    timing: Timing,
    fault: Fault,
}

/// Measures the cases whose names contain all of `words`. Returns the names of the cases that could
/// not be measured.
pub(crate) fn measure(run: &mut Run, words: &[String]) -> Vec<String> {
    let mut failed = Vec::new();
    for timing in TIMINGS {
        let cases_of = |scenario| FAULTS.map(|fault| Case { scenario, timing, fault });
        let mut cases: Vec<Case> = SCENARIOS.iter().flat_map(cases_of).collect();
        cases.retain(|case| words.iter().all(|word| case.to_string().contains(word)));
        for batch in cases.chunks(MAX_CLUSTERS) {
            failed.extend(run.concurrently(batch, |run, case| case.measure(run)));
        }
    }
    if run.rows.is_empty() && failed.is_empty() {
        failed.push(format!("no case's name contains {}", words.join(" and ")));
    }
    failed
}

impl Case {
    fn measure(&self, run: &mut Run) {
        let goal =
            Goal::AtMost(MAX_RECOVERY_TIME.max(2 * self.timing.block_interval).as_secs_f64());
        let mut reusable = None;

        for seconds in FAULT_SECONDS {
            let (mut settled, earlier) = reusable.take().unwrap_or_else(|| self.start());
            let (ended_at, votes) = self.observe(&mut settled, Duration::from_secs_f64(seconds));
            let recovered_at =
                recovered_at(&votes, with_tolerance(earlier), self.timing.window_votes);

            let time = recovered_at.map_or(f64::INFINITY, |at| (at - ended_at).as_secs_f64());
            let row = Row::from_votes(format!("{self} for {seconds} s"), &latencies(&votes))
                .figure("p50 before", earlier, "ms", Goal::Informational)
                .figure("time to recover", time, "s", goal);
            if row.figures.iter().any(|figure| figure.is_met() == Some(false)) {
                eprintln!("{}: the later votes took {:.0?}", row.name, latencies(&votes));
            }
            run.add(row);

            // A cluster that is still slow would spoil the next measurement.
            if recovered_at.is_some() {
                reusable = Some((settled, earlier));
            }
        }
    }

    /// Starts a cluster, and measures its median vote in ms.
    fn start(&self) -> (SettledCluster, f64) {
        let settled = SettledCluster::start(self.scenario, self.timing.block_interval);
        let votes = settled.node.next_votes(self.timing.earlier_heights);
        let median = percentile(&latencies(&votes), 50);

        let far_route = LAYOUT[1] as f64;
        assert!(with_tolerance(median) < far_route, "{self}: {median:.0} ms before the fault");
        (settled, median)
    }

    /// Causes the fault. Returns the time of its end, and the votes that were requested afterwards.
    fn observe(&self, settled: &mut SettledCluster, duration: Duration) -> (Instant, Vec<Vote>) {
        settled.node.sleep_until_before_height(self.timing.lead);
        let started_at = self.fault.apply_for(&mut settled.sites, duration);
        let ended_at = Instant::now();
        thread::sleep(self.timing.observation_time);
        settled.sites.cluster.assert_running();

        let (earlier, later): (Vec<Vote>, Vec<Vote>) =
            settled.node.votes().into_iter().partition(|vote| vote.requested_at < ended_at);
        let last = earlier.last().unwrap();
        let is_hit = last.took.is_none_or(|took| last.requested_at + took > started_at);
        // Without later votes, the node is still waiting in the height that the fault hit.
        assert!(is_hit || later.is_empty(), "{self}: no vote fell into the fault");
        (ended_at, later)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.timing.block_interval.as_secs_f64();
        write!(formatter, "{}, {seconds} s blocks, ", self.scenario)?;
        match self.fault {
            Fault::NearLinkDrop => write!(formatter, "link 1-2 drops"),
            Fault::AllLinksDrop(id) => write!(formatter, "links of cosigner {id} drop"),
            Fault::Pause(id) => write!(formatter, "cosigner {id} pauses"),
            Fault::DiskStall(id) => write!(formatter, "disk of cosigner {id} stalls"),
        }
    }
}

impl Fault {
    /// Injects the fault, and repairs it after `duration`. Returns the time of its start.
    fn apply_for(self, sites: &mut Sites, duration: Duration) -> Instant {
        let mut disk = None;
        match self {
            Self::NearLinkDrop => sites.network.set_loss(1, 2, 1.0),
            Self::AllLinksDrop(id) => sites.network.vanish(id),
            Self::Pause(id) => sites.cluster.pause(id),
            Self::DiskStall(id) => {
                disk = Some(SlowDisk::attach(sites.cluster.pid(id), duration).expect(NO_STRACE));
            }
        }

        let started_at = Instant::now();
        thread::sleep(duration);

        match self {
            Self::NearLinkDrop => sites.network.set_loss(1, 2, 0.0),
            Self::AllLinksDrop(id) => sites.network.heal(id),
            Self::Pause(id) => sites.cluster.resume(id),
            Self::DiskStall(_) => drop(disk),
        }
        started_at
    }
}

/// When the node requested the first of two consecutive votes within `limit` ms, from which on the
/// median of every window is within it too. That ignores an outlier, but not a relapse.
fn recovered_at(votes: &[Vote], limit: f64, window_votes: usize) -> Option<Instant> {
    let is_fast = |vote: &Vote| vote.took.is_some_and(|took| milliseconds(took) <= limit);
    let is_mostly_fast =
        |window: &[Vote]| 2 * window.iter().filter(|vote| is_fast(vote)).count() > window.len();

    let last_window = votes.len().checked_sub(window_votes)?;
    (0..=last_window)
        .map(|first| &votes[first..])
        .find(|rest| {
            rest[..2].iter().all(is_fast) && rest.windows(window_votes).all(is_mostly_fast)
        })
        .map(|rest| rest[0].requested_at)
}
