//! Runs the model of reshares and membership changes (`scripts/model handover`), in which one
//! cosigner reboots and its disk is rolled back. Each reshare creates a new generation of shares.
//! Two conflicting votes must never be signed, even by different generations.
//!
//! Each case must hold with the full protocol. Each safety rule (a [`Condition`]) is then removed
//! in turn, and the search must find a violation, which shows that the rule is necessary.
//!
//! This model assumes what the main model has shown: writes are atomic, and state recovery answers
//! follow the protocol. It has one height and two blocks. Only member 0 reboots, so only its
//! incarnation is tracked.

mod cases;
mod protocol;
mod state;
mod steps;

use crate::runner::{Expected, FULL_PROTOCOL, Runner};
pub use cases::quick;
use cases::{Case, cases_without_a_condition, long};
use protocol::{Condition, Reshare};

/// The conditions that can be removed.
pub fn conditions() -> impl Iterator<Item = Condition> {
    cases_without_a_condition().into_iter().map(|(condition, _)| condition)
}

/// Searches these cases exhaustively.
pub fn check(cases: Vec<Case>, runner: &Runner) {
    for Case { name, protocol } in cases {
        runner
            .run(FULL_PROTOCOL, name, Expected::Holds, |deadline| protocol.with_deadline(deadline));
    }
}

/// Searches every case, then one without each condition.
pub fn run(runner: &Runner) {
    check(quick(), runner);
    check(long(), runner);
    for (condition, Case { name, protocol }) in cases_without_a_condition() {
        let protocol = Reshare { without: Some(condition), ..protocol };
        let without = format!("{condition:?}");
        runner.run(&without, name, Expected::Violated, |deadline| protocol.with_deadline(deadline));
    }
}
