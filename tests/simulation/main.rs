//! Whole clusters in one thread, with a clock, a network, disks and machines that do what a seed says.
//!
//! What runs is the product: engines with their participants and coordinators, watermark files, boot records,
//! FROST. A seed determines a schedule; `COSIGNER_SIM_SEED=… cargo test --test simulation` tells it again, the
//! whole of it. `scripts/simulate` runs many.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(clippy::string_slice)]
#![allow(unreachable_pub, reason = "nothing outside uses this crate")]

mod begin;
mod calm;
mod checks;
mod commands;
mod disk;
mod effects;
mod figures;
mod gave;
mod home;
mod keeper;
mod key_shares;
mod keys;
mod lies;
mod network;
mod operator;
mod oracle;
mod plan;
mod processes;
mod provenance;
mod random;
mod run;
mod share_maker;
mod start;
mod story;
mod tasks;
mod troubles;
mod validators;
mod world;
mod writer;

use std::env;

use crate::run::Told;

/// Schedules where nothing else is said. On every change there are ten times as many, and
/// `scripts/simulate` runs any number.
const RUNS: u64 = 1_000;

fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

#[test]
fn no_schedule_breaks_a_promise() {
    if let Some(seed) = number("COSIGNER_SIM_SEED") {
        let Told { story, broken, figures, .. } = run::tell(seed);
        println!("{}\n{figures}", story.whole());
        if let Some(promise) = broken {
            panic!("seed {seed} breaks: {promise}");
        }
        return;
    }
    let runs = number("COSIGNER_SIM_RUNS").unwrap_or(RUNS);
    let first = number("COSIGNER_SIM_FIRST").unwrap_or(1);
    println!("{}", run::many(first, runs));
}

#[test]
fn a_seed_tells_the_same_story_again() {
    for seed in 1..40 {
        let [one, other] = [run::tell(seed), run::tell(seed)];
        assert_eq!(one.story.hash(), other.story.hash(), "seed {seed}");
    }
}
