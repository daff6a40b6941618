//! Where the time of one vote goes: what the members note while they sign it.

use std::thread;
use std::time::Duration;

use crate::log::{newest_first, now, since};
use crate::row::{Moment, Waterfall};
use crate::run::{Run, left_out};
use crate::site::{Site, nth, vote};
use crate::support::cluster::{Cluster, Shape};

/// Has the members log each step of a vote.
const LOG_LEVEL: &str = "info,cosigner::steps=trace";
const TARGET: &str = "cosigner::steps";

/// Votes before those that count.
const WARM_UP: i64 = 40;

const VOTES: i64 = 200;

/// From one vote to the next: all steps of one are over long before.
const APART: Duration = Duration::from_millis(20);

/// The leader's first and last step.
const FIRST: &str = "request read";
const LAST: &str = "reply written";

/// One vote as its validator sees it. They are compared by how long they took.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Timed {
    took: Duration,
    /// The time of the day.
    began: Duration,
}

/// Shares, and a key file: alone and among others.
pub(crate) fn measure(run: &mut Run) {
    let shapes = [
        ("2-of-3", Shape::new(2, 3)),
        ("2-of-3, BLS12-381", Shape::new(2, 3).algorithm(cosigner::types::Algorithm::Bls12381)),
        ("a key file alone", Shape::file(1)),
        ("3 members around a key file", Shape::file(3)),
    ];
    for (name, shape) in shapes {
        match moments(shape) {
            moments if moments.is_empty() => {
                left_out("where the time of a vote goes", "the members do not log their steps");
            }
            moments => run.waterfalls.push(Waterfall { name: name.to_owned(), moments }),
        }
    }
}

/// Takes the vote at the median.
fn moments(shape: Shape) -> Vec<Moment> {
    let is_alone = shape.members == 1;
    let Site { cluster, mut askers, .. } = Site::start(shape.log_level(LOG_LEVEL));
    let leader = if is_alone { 1 } else { cluster.wait_leader() };
    let mut votes = Vec::new();
    for number in 0..WARM_UP + VOTES {
        let began = now();
        let took = vote(&mut askers[leader - 1], &nth(number));
        thread::sleep(APART);
        if number >= WARM_UP {
            votes.push(Timed { took: took.expect("a signature"), began });
        }
    }
    votes.sort_unstable();
    let median = votes[votes.len() / 2];
    let mut moments = steps(&cluster, leader, median.began);
    if !moments.is_empty() {
        let of_validator = |step: &str, at| moment("validator".to_owned(), step, at);
        moments.push(of_validator("asks", Duration::ZERO));
        moments.push(of_validator("has the signature", median.took));
        moments.sort_by(|one, other| one.at.total_cmp(&other.at));
    }
    moments
}

/// What all members did from the leader's first step after `began` to its last one.
fn steps(cluster: &Cluster, leader: usize, began: Duration) -> Vec<Moment> {
    let mut all = Vec::new();
    for id in cluster.ids() {
        let place =
            if id == leader { format!("member {id} (leader)") } else { format!("member {id}") };
        for line in newest_first(&cluster.log(id)) {
            let Some(at) = since(began, line.at) else { break };
            if at < APART && line.text("target") == Some(TARGET) {
                all.push(moment(place.clone(), line.text("step").unwrap_or_default(), at));
            }
        }
    }
    // Steps of one microsecond stay in their order.
    all.reverse();
    all.sort_by(|one, other| one.at.total_cmp(&other.at));
    let first = all.iter().position(|moment| moment.step == FIRST).unwrap_or_default();
    let last = all.iter().position(|moment| moment.step == LAST).map_or(all.len(), |last| last + 1);
    all.truncate(last);
    all.split_off(first.min(last))
}

fn moment(place: String, step: &str, at: Duration) -> Moment {
    Moment { place, step: step.to_owned(), at: at.as_secs_f64() * 1e6 }
}
