//! Measures votes during planned operations: leadership transfers, restarts and a rolling restart.
//!
//! The home directories are in memory. In an election, all cosigners store their Raft vote at the
//! same moment. On this machine's one disk, that would take many times longer than on separate
//! disks.

use std::thread;
use std::time::Duration;

use support::cluster::{Cluster, ClusterSpec, command};
use support::placement::pin_leader;

use crate::load::{Load, VOTE_INTERVAL, VoteResult, lost, signed_latencies};
use crate::row::{Row, milliseconds, percentile};
use crate::run::{Run, at_most_ms, report_skipped};
use crate::site::{Site, with_lost};

/// The worst vote of all these transfers is reported.
const TRANSFERS: u32 = 5;

/// How long the nodes vote before and after each operation.
const VOTING_MARGIN: Duration = Duration::from_millis(300);

/// How much longer than the median the worst vote may take, in ms.
const MAX_EXTRA_MS: f64 = 20.0;

pub(crate) fn measure(run: &mut Run) {
    let Site { mut cluster, nodes, .. } = Site::start(ClusterSpec::new(2, 3).in_memory());
    let load = Load::new(nodes);
    load.set_active_members(&followers(&cluster));
    let healthy =
        load.during(|| thread::sleep(VOTE_INTERVAL * u32::try_from(run.heights).unwrap()));
    let limit = percentile(&signed_latencies(&healthy), 50) + MAX_EXTRA_MS;

    match transfer_leadership(&cluster) {
        Ok(()) => {
            let votes = (0..TRANSFERS).flat_map(|_| {
                load.set_active_members(&followers(&cluster));
                votes_around(&load, || transfer_leadership(&cluster).unwrap())
            });
            run.add(row("2-of-3, leadership is handed over", &votes.collect::<Vec<_>>(), limit));
        }
        Err(reason) => report_skipped("leadership handed over", &reason),
    }

    let [drained, other] = followers(&cluster)[..] else { panic!("two of three follow") };
    load.set_active_members(&[other]);
    let votes = votes_around(&load, || restart(&mut cluster, drained));
    run.add(row("2-of-3, a follower is restarted", &votes, limit));

    let leader = cluster.wait_leader();
    load.set_active_members(&followers(&cluster));
    let votes = votes_around(&load, || restart(&mut cluster, leader));
    run.add(row("2-of-3, the leader is restarted", &votes, limit));

    load.set_active_members(&[other_than(1)]);
    let votes = votes_around(&load, || {
        for id in cluster.ids() {
            load.set_active_members(&[other_than(id)]);
            restart(&mut cluster, id);
        }
    });
    run.add(row("2-of-3, all members are restarted in turn", &votes, limit));
}

fn row(name: &str, votes: &[VoteResult], limit: f64) -> Row {
    let took = signed_latencies(votes);
    let worst = milliseconds(took.iter().max().copied().unwrap());
    let row = Row::from_votes(name, &took).figure("worst vote", worst, "ms", at_most_ms(limit));
    with_lost(row, lost(votes))
}

/// Collects the votes before, during and after an operation.
fn votes_around(load: &Load, operation: impl FnOnce()) -> Vec<VoteResult> {
    load.during(|| {
        thread::sleep(VOTING_MARGIN);
        operation();
        thread::sleep(VOTING_MARGIN);
    })
}

/// The current followers. The leader is pinned, so that they stay followers while their nodes vote.
fn followers(cluster: &Cluster) -> Vec<usize> {
    let leader = cluster.wait_leader();
    pin_leader(cluster, leader);
    cluster.ids().into_iter().filter(|id| *id != leader).collect()
}

/// Member 1 or 2, whichever can take requests while member `id` is offline.
fn other_than(id: usize) -> usize {
    if id == 1 { 2 } else { 1 }
}

/// Transfers leadership to another member.
fn transfer_leadership(cluster: &Cluster) -> Result<(), String> {
    let mut transfer = command();
    transfer.args(["leader", "transfer", "--home"]).arg(cluster.home(cluster.wait_leader()));
    let output = transfer.output().unwrap();
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("it fails: {}", stderr.lines().next().unwrap_or_default()))
}

/// Restarts a cosigner as an upgrade does: SIGTERM, then a new process.
fn restart(cluster: &mut Cluster, id: usize) {
    cluster.terminate(id);
    cluster.start(id);
    cluster.wait_ready(id);
    cluster.wait_peers_connected();
}
