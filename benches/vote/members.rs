//! Measures votes while one cosigner is faulty. The fault should not affect their latency.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use support::cluster::{Cluster, ClusterSpec};

use crate::log::newest_first;
use crate::row::{Goal, milliseconds};
use crate::run::{Run, at_most_ms, report_skipped};
use crate::site::Site;
use crate::slow_disk::{self, NO_STRACE, SlowDisk};

/// The delay to a distant cosigner.
const FAR_DELAY: Duration = Duration::from_millis(200);

/// The number of votes right after the fault whose worst latency is reported.
const FIRST_VOTES: usize = 20;

/// Looking up the leader interrupts the voting. This many heights are signed afterwards, so that
/// the fault strikes while votes are flowing.
const LEAD_IN_HEIGHTS: i64 = 5;

/// The fault that one cosigner suffers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemberFault {
    /// The follower that signs is killed.
    Dead,
    /// The follower hangs, and its connections stay open.
    Stopped,
    /// The follower's network latency rises.
    Far,
    /// The follower's disk becomes slow.
    SlowDisk,
    /// The leader's disk becomes slow.
    SlowLeader,
}

impl MemberFault {
    fn name(self) -> String {
        let slow = slow_disk::DELAY.as_millis();
        match self {
            Self::Dead => "2-of-3, a follower dies".to_owned(),
            Self::Stopped => "2-of-3, a follower hangs".to_owned(),
            Self::Far => format!("2-of-3, a follower is {} ms away", FAR_DELAY.as_millis()),
            Self::SlowDisk => format!("2-of-3, a follower's disk takes {slow} ms"),
            Self::SlowLeader => format!("2-of-3, the leader's disk takes {slow} ms"),
        }
    }

    /// Injects the fault between two votes. A slow disk lasts until the returned value is dropped.
    /// An error explains why the fault cannot be injected on this machine.
    fn inject(self, site: &mut Site, leader: usize) -> Result<Option<SlowDisk>, &'static str> {
        let follower = signing_follower(&site.cluster, leader);
        let slow = |id| {
            SlowDisk::attach(site.cluster.pid(id), slow_disk::DELAY).map(Some).ok_or(NO_STRACE)
        };
        match self {
            Self::Dead => {
                // Do not wait for the exit, so that the next share request may still go to it.
                let pid = i32::try_from(site.cluster.pid(follower)).unwrap();
                kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
            }
            Self::Stopped => site.cluster.pause(follower),
            Self::Far => site.network.as_ref().unwrap().move_away(follower, FAR_DELAY),
            Self::SlowDisk => return slow(follower),
            Self::SlowLeader => return slow(leader),
        }
        Ok(None)
    }
}

/// Compares votes at the leader before and after the fault.
pub(crate) fn measure(run: &mut Run, fault: MemberFault) {
    let shape = ClusterSpec::new(2, 3);
    let mut site = match fault {
        // This adds no delay yet, only the proxies that can add one later.
        MemberFault::Far => Site::start_apart(shape, Duration::ZERO),
        _ => Site::start(shape),
    };
    let leader = site.leader();

    let healthy = site.warm_votes(leader, run.heights).percentile(99);
    assert_eq!(site.leader(), leader, "leadership has moved while all were healthy");

    site.votes(leader, LEAD_IN_HEIGHTS);
    let ongoing = match fault.inject(&mut site, leader) {
        Ok(ongoing) => ongoing,
        Err(reason) => return report_skipped(&fault.name(), reason),
    };
    let votes = site.votes(leader, run.heights);
    drop(ongoing);

    let first = votes.took.iter().take(FIRST_VOTES).max().copied().unwrap();
    let ratio = votes.percentile(99) / healthy;
    run.add(
        votes
            .row(fault.name())
            .figure("p99 / p99 while healthy", ratio, "", Goal::AtMost(1.1))
            .figure(
                format!("worst of the first {FIRST_VOTES} votes"),
                milliseconds(first),
                "ms",
                at_most_ms(healthy + 5.0),
            ),
    );
}

/// The follower whose share is in the last signature that the leader has logged.
fn signing_follower(cluster: &Cluster, leader: usize) -> usize {
    let log = cluster.log(leader);
    let signers = newest_first(&log).find_map(|line| line.text("signers").map(str::to_owned));
    let signers = signers.expect("the leader says who has signed");
    let mut signers = signers.split(',').map(|id| id.parse::<usize>().unwrap());
    signers.find(|id| *id != leader).expect("a signature needs a follower")
}
