//! Measures failover: the leader dies, hangs or is cut off while the followers' nodes are voting.

use std::thread;
use std::time::Duration;

use support::cluster::ClusterSpec;
use support::placement::pin_leader;

use crate::load::{Load, VOTE_INTERVAL, longest_gap, lost, signed_latencies};
use crate::row::{Goal, Row, milliseconds};
use crate::run::Run;
use crate::site::{Site, with_lost};

/// The worst of these failovers is reported.
const FAIL_OVERS: u32 = 5;

/// How long the nodes vote before the leader fails.
const TIME_BEFORE_FAULT: Duration = Duration::from_millis(200);

/// How long the nodes vote afterwards. It is long enough to catch a gap at the election.
const TIME_AFTER_FAULT: Duration = Duration::from_secs(5);

/// What happens to the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaderFault {
    /// `kill -9`: its connections break at once.
    Dies,
    /// SIGSTOP: its connections stay open, but it answers nothing.
    Hangs,
    /// Looks like a hang to its peers, but the leader keeps running.
    CutOff,
}

impl LeaderFault {
    fn name(self) -> &'static str {
        match self {
            Self::Dies => "2-of-3, the leader dies",
            Self::Hangs => "2-of-3, the leader hangs",
            Self::CutOff => "2-of-3, the leader is cut off",
        }
    }

    /// The goal for the longest time without a signature, in ms.
    fn goal(self) -> Goal {
        match self {
            Self::Dies => Goal::AtMost(100.0),
            Self::Hangs | Self::CutOff => Goal::AtMost(500.0),
        }
    }
}

pub(crate) fn measure(run: &mut Run, fault: LeaderFault) {
    let shape = ClusterSpec::new(2, 3);
    let site = match fault {
        LeaderFault::Dies | LeaderFault::Hangs => Site::start(shape),
        // This adds no delay, only the proxies that can cut a cosigner off.
        LeaderFault::CutOff => Site::start_apart(shape, Duration::ZERO),
    };
    let Site { mut cluster, nodes, network, .. } = site;
    let load = Load::new(nodes);

    let mut votes = Vec::new();
    let mut gaps = Vec::new();
    for number in 0..FAIL_OVERS {
        let leader = cluster.wait_leader();
        // Otherwise leadership could move to a cosigner whose node is voting.
        pin_leader(&cluster, leader);
        let followers: Vec<usize> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
        load.set_active_members(&followers);

        let voted = load.during(|| {
            // Fail at a different point of the vote interval each time.
            thread::sleep(TIME_BEFORE_FAULT + VOTE_INTERVAL * number / FAIL_OVERS);
            match fault {
                LeaderFault::Dies => cluster.kill(leader),
                LeaderFault::Hangs => cluster.pause(leader),
                LeaderFault::CutOff => network.as_ref().unwrap().cut_off(leader),
            }
            thread::sleep(TIME_AFTER_FAULT);
        });

        match fault {
            LeaderFault::Dies => cluster.start(leader),
            LeaderFault::Hangs => cluster.resume(leader),
            LeaderFault::CutOff => network.as_ref().unwrap().heal(leader),
        }
        cluster.wait_ready(leader);
        cluster.wait_peers_connected();

        gaps.push(longest_gap(&voted));
        votes.extend(voted);
    }

    let longest = milliseconds(gaps.into_iter().max().unwrap());
    let label = format!("longest time without a signature, of {FAIL_OVERS}");
    let row = Row::from_votes(fault.name(), &signed_latencies(&votes)).figure(
        label,
        longest,
        "ms",
        fault.goal(),
    );
    run.add(with_lost(row, lost(&votes)));
}
