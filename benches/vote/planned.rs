//! What operators do on purpose while validators vote: leadership handed over, members restarted, all of
//! them one after the other.
//!
//! The homes are in memory. All members store Raft's vote at the same moment, and on one disk they would wait
//! for each other many times as long as on disks of their own.

use std::thread;
use std::time::Duration;

use crate::load::{Load, PACE, Voted, lost, signed};
use crate::row::percentile;
use crate::row::{Row, milliseconds};
use crate::run::{Run, at_most_ms, left_out};
use crate::site::{Site, with_lost};
use crate::support::cluster::{Cluster, Shape, command};

/// The worst vote of so many hand-overs counts.
const HAND_OVERS: u32 = 5;

/// Votes before and after each act.
const AROUND: Duration = Duration::from_millis(300);

/// What the worst vote may take longer than an ordinary one, in ms.
const LONGER: f64 = 20.0;

pub(crate) fn measure(run: &mut Run) {
    let Site { mut cluster, askers, .. } = Site::start(Shape::new(2, 3).in_memory());
    let load = Load::new(askers);
    load.ask_at(&followers(&cluster));
    let healthy = load.during(|| thread::sleep(PACE * u32::try_from(run.heights).unwrap()));
    let most = percentile(&signed(&healthy), 50) + LONGER;

    match hand_over(&cluster) {
        Ok(()) => {
            let votes = (0..HAND_OVERS).flat_map(|_| {
                load.ask_at(&followers(&cluster));
                acted(&load, || hand_over(&cluster).unwrap())
            });
            run.add(row("2-of-3, leadership is handed over", &votes.collect::<Vec<_>>(), most));
        }
        Err(why) => left_out("leadership handed over", &why),
    }

    let [drained, other] = followers(&cluster)[..] else { panic!("two of three follow") };
    load.ask_at(&[other]);
    let votes = acted(&load, || restart(&mut cluster, drained));
    run.add(row("2-of-3, a follower is restarted", &votes, most));

    let leader = cluster.wait_leader();
    load.ask_at(&followers(&cluster));
    let votes = acted(&load, || restart(&mut cluster, leader));
    run.add(row("2-of-3, the leader is restarted", &votes, most));

    load.ask_at(&[other_than(1)]);
    let votes = acted(&load, || {
        for id in cluster.ids() {
            load.ask_at(&[other_than(id)]);
            restart(&mut cluster, id);
        }
    });
    run.add(row("2-of-3, all members are restarted in turn", &votes, most));
}

fn row(name: &str, votes: &[Voted], most: f64) -> Row {
    let took = signed(votes);
    let worst = milliseconds(took.iter().max().copied().unwrap());
    let row = Row::of_votes(name, &took).figure("worst vote", worst, "ms", at_most_ms(most));
    with_lost(row, lost(votes))
}

/// Votes before, during and after something.
fn acted(load: &Load, act: impl FnOnce()) -> Vec<Voted> {
    load.during(|| {
        thread::sleep(AROUND);
        act();
        thread::sleep(AROUND);
    })
}

fn followers(cluster: &Cluster) -> Vec<usize> {
    let leader = cluster.wait_leader();
    cluster.ids().into_iter().filter(|id| *id != leader).collect()
}

/// Of the two validators, at members 1 and 2, the one that can ask while this member is away.
fn other_than(id: usize) -> usize {
    if id == 1 { 2 } else { 1 }
}

/// Has another member lead.
fn hand_over(cluster: &Cluster) -> Result<(), String> {
    let mut transfer = command();
    transfer.args(["leader", "transfer", "--home"]).arg(cluster.home(cluster.wait_leader()));
    let done = transfer.output().unwrap();
    if done.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&done.stderr);
    Err(format!("it fails: {}", said.lines().next().unwrap_or_default()))
}

/// As an upgrade does: SIGTERM, and the next process.
fn restart(cluster: &mut Cluster, id: usize) {
    cluster.terminate(id);
    cluster.start(id);
    cluster.wait_ready(id);
    cluster.wait_all_linked();
}
