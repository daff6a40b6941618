//! Deterministic simulation of whole clusters in one thread. A seed drives the clock, the network,
//! the disks and the machines.
//!
//! The engines, the rollback detection and the commands are the product's code, and run on real
//! home directories. One seeded run is called a schedule. To replay a schedule with its full trace,
//! run `COSIGNER_SIM_SEED=… cargo test --test simulation`. `scripts/simulate` runs many.
//!
//! A schedule has up to three phases, in this order:
//!
//! 1. `validators` sends requests while `faults` injects random faults.
//! 2. `liveness` repairs the faults, and checks that every member signs again.
//! 3. In some schedules, `availability` checks that one realistic node gets its votes.
//!
//! `operations` replaces the phases with an operator who runs random commands on several chains.
//! `playbook` replaces the first phase with stops and races on one chain.
//!
//! `checks` and `oracle` check safety throughout. Start reading at `world` and `plan`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(clippy::string_slice)]
#![allow(unreachable_pub, reason = "nothing outside uses this crate")]

mod adversary;
mod availability;
mod begin;
mod chains;
mod checks;
mod command_line;
mod commands;
mod crash;
mod database;
mod disk_threads;
mod effects;
mod faults;
mod hiccups;
mod home;
mod image;
mod key_commands;
mod key_host;
mod keys;
mod launch;
mod liveness;
mod log_capture;
mod machine;
mod network;
mod node;
mod node_link;
mod node_plan;
mod operations;
mod operator;
mod oracle;
mod peer_calls;
mod persistent_faults;
mod placement;
mod plan;
mod playbook;
mod processes;
mod provenance;
mod random;
mod relay;
mod relay_link;
mod rollbacks;
mod run;
mod setup;
mod share_maker;
mod state_commands;
mod stats;
mod tasks;
mod trace;
mod validators;
mod world;

use std::env;

use crate::plan::{FIRST_OPERATIONS_SEED, FIRST_PLAYBOOK_SEED};
use crate::run::ScheduleResult;

/// The number of schedules if `COSIGNER_SIM_RUNS` is unset. `scripts/test` and `scripts/simulate`
/// set it.
const DEFAULT_RUNS: u64 = 1_000;

/// One playbook is run for this many other schedules.
const PLAYBOOK_COST: u64 = 10;

/// One schedule with the general operator is run for this many other schedules.
const OPERATIONS_COST: u64 = 10;

/// One schedule is traced twice for this many others of its kind.
const TRACE_COST: u64 = 50;

/// Schedules that have failed, outside the seeds that always run. A change of the operator gives a
/// seed another schedule, so a fault in the product also needs a guard.
const RARE_OPERATIONS_SEEDS: [u64; 5] = [
    // A chain is removed before its import is complete.
    500_000_000_801,
    // A suspended chain is deleted by hand, and each cosigner is restored.
    500_000_001_098,
    // A start dies while it adds a chain to the boot record, and the disk is rolled back.
    500_000_001_250,
    // A member that has lost its share in an interrupted change pauses the chain.
    500_002_000_577,
    // An import is repeated while a new member has the shares of only some chains.
    500_006_003_552,
];

const RARE_SEEDS: [u64; 7] = [
    // A cosigner gets the node at a precommit, with a dead entry in the backlog.
    395_194_961_976,
    // A relay briefly changes its primary, soon after leadership has returned.
    395_194_965_230,
    // A vote arrives while a new leader is collecting the watermarks.
    395_247_722_916,
    // A malicious member on the best route has forged a later incarnation of itself.
    395_268_293_877,
    // A standby vanishes, and its link times out as early as it can.
    395_330_530_972,
    // Two conflicting BLS votes each get two shares, after a reshare from 2-of-3 to 3-of-4.
    395_330_531_257,
    // A relay changes to a slightly better primary, 5 s after a hiccup.
    395_330_537_156,
];

const RARE_PLAYBOOK_SEEDS: [u64; 5] = [
    // A member restarts between two exports.
    1_000_000_200_194,
    // A removal calls members that are reloading.
    1_000_000_200_074,
    // A pause lowers a ceiling that only one cosigner has.
    1_000_000_000_237,
    // Two cosigners execute a resume, while the other two move on to a higher one.
    1_395_330_530_038,
    // One cosigner lowers its ceiling in simultaneous pauses, and then misses the resume.
    1_395_330_530_991,
];

fn env_number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

fn runs() -> u64 {
    env_number("COSIGNER_SIM_RUNS").unwrap_or(DEFAULT_RUNS)
}

#[test]
fn no_schedule_breaks_a_promise() {
    if let Some(seed) = env_number("COSIGNER_SIM_SEED") {
        let ScheduleResult { trace, violation, stats, .. } = run::run_traced(seed);
        println!("{}\n{stats}", trace.full_text());
        if let Some(property) = violation {
            panic!("seed {seed} breaks: {property}");
        }
        return;
    }

    run_family(0, 1, &RARE_SEEDS);
}

/// Runs a family's share of the schedules. A run that is shorter than CI's omits the rare seeds.
fn run_family(first_seed: u64, cost: u64, rare_seeds: &[u64]) {
    let first = first_seed + env_number("COSIGNER_SIM_FIRST").unwrap_or(1);
    println!("{}", run::run_schedules(first, runs().div_ceil(cost)));

    for seed in rare_seeds.iter().filter(|_| runs() >= DEFAULT_RUNS) {
        run::run_schedules(*seed, 1);
    }
}

#[test]
fn commands_keep_their_promises() {
    run_family(FIRST_PLAYBOOK_SEED, PLAYBOOK_COST, &RARE_PLAYBOOK_SEEDS);
}

#[test]
fn no_operator_causes_a_double_sign_or_a_stop() {
    run_family(FIRST_OPERATIONS_SEED, OPERATIONS_COST, &RARE_OPERATIONS_SEEDS);
}

#[test]
fn same_seed_produces_the_same_trace() {
    let families =
        [(0, 1), (FIRST_OPERATIONS_SEED, OPERATIONS_COST), (FIRST_PLAYBOOK_SEED, PLAYBOOK_COST)];
    for (first, cost) in families {
        for seed in first + 1..=first + runs().min(DEFAULT_RUNS).div_ceil(cost * TRACE_COST) {
            let [first, second] = [run::run_traced(seed), run::run_traced(seed)];
            assert_eq!(first.trace.hash(), second.trace.hash(), "seed {seed}");
        }
    }
}
