//! Builds the timeline of one vote from the steps that the cosigners log while signing it.

use std::thread;
use std::time::Duration;

use support::cluster::{Cluster, ClusterSpec};

use crate::log::{newest_first, now, since};
use crate::row::{TimedStep, Waterfall};
use crate::run::{Run, report_skipped};
use crate::site::{Site, nth_vote, vote};

/// Makes the cosigners log each step of a vote.
const LOG_LEVEL: &str = "info,cosigner::steps=trace";
const TARGET: &str = "cosigner::steps";

const WARM_UP_VOTES: i64 = 40;

const VOTES: i64 = 200;

/// Long enough that all steps of one vote end well before the next vote.
const VOTE_INTERVAL: Duration = Duration::from_millis(20);

/// The leader's first and last step.
const FIRST_STEP: &str = "request read";
const LAST_STEP: &str = "reply written";

/// One vote as its node sees it. The derived order sorts by latency.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TimedVote {
    took: Duration,
    /// The time of day at which the request started.
    began: Duration,
}

/// Adds a timeline each for the split keys, and for a key file both standalone and in a cluster.
pub(crate) fn measure(run: &mut Run) {
    let shapes = [
        ("2-of-3", ClusterSpec::new(2, 3)),
        (
            "2-of-3, BLS12-381",
            ClusterSpec::new(2, 3).algorithm(cosigner::types::Algorithm::Bls12381),
        ),
        ("a key file alone", ClusterSpec::file(1)),
        ("3 members around a key file", ClusterSpec::file(3)),
    ];

    for (name, shape) in shapes {
        match moments(shape) {
            moments if moments.is_empty() => {
                report_skipped(
                    "where the time of a vote goes",
                    "the members do not log their steps",
                );
            }
            moments => run.waterfalls.push(Waterfall { name: name.to_owned(), moments }),
        }
    }
}

/// Returns the steps of the vote with the median latency.
fn moments(shape: ClusterSpec) -> Vec<TimedStep> {
    let is_standalone = shape.members == 1;
    let Site { cluster, mut nodes, .. } = Site::start(shape.log_level(LOG_LEVEL));
    let leader = if is_standalone { 1 } else { cluster.wait_leader() };

    let mut votes = Vec::new();
    for number in 0..WARM_UP_VOTES + VOTES {
        let began = now();
        let took = vote(&mut nodes[leader - 1], &nth_vote(number));
        thread::sleep(VOTE_INTERVAL);
        if number >= WARM_UP_VOTES {
            votes.push(TimedVote { took: took.expect("a signature"), began });
        }
    }

    votes.sort_unstable();
    let median = votes[votes.len() / 2];
    let mut moments = steps(&cluster, leader, median.began);
    if !moments.is_empty() {
        let node_moment = |step: &str, at| moment("validator".to_owned(), step, at);
        moments.push(node_moment("asks", Duration::ZERO));
        moments.push(node_moment("has the signature", median.took));
        moments.sort_by(|one, other| one.at.total_cmp(&other.at));
    }
    moments
}

/// The steps of all cosigners, from the leader's first step after `began` to its last.
fn steps(cluster: &Cluster, leader: usize, began: Duration) -> Vec<TimedStep> {
    let mut all = Vec::new();
    for id in cluster.ids() {
        let place =
            if id == leader { format!("member {id} (leader)") } else { format!("member {id}") };
        for line in newest_first(&cluster.log(id)) {
            let Some(at) = since(began, line.at) else { break };
            if at < VOTE_INTERVAL && line.text("target") == Some(TARGET) {
                all.push(moment(place.clone(), line.text("step").unwrap_or_default(), at));
            }
        }
    }

    // Restore the log order, which the stable sort keeps for steps in the same microsecond.
    all.reverse();
    all.sort_by(|one, other| one.at.total_cmp(&other.at));

    let first = all.iter().position(|moment| moment.step == FIRST_STEP).unwrap_or_default();
    let last =
        all.iter().position(|moment| moment.step == LAST_STEP).map_or(all.len(), |last| last + 1);
    all.truncate(last);
    all.split_off(first.min(last))
}

fn moment(place: String, step: &str, at: Duration) -> TimedStep {
    TimedStep { place, step: step.to_owned(), at: at.as_secs_f64() * 1e6 }
}
