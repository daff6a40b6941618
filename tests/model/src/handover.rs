//! Models reshares and membership changes, while one cosigner reboots and its disk is rolled back.
//! Shares of different generations never combine, but there must still never be two signatures at
//! one height.
//!
//! This model assumes what the main model has shown: writes are atomic, and state recovery answers
//! follow the protocol. It has one height and two contents. Only member 0 ever reboots, so each
//! cosigner records only the highest incarnation of member 0.

mod cases;
mod protocol;
mod state;
mod steps;

use crate::small::{Expected, Options};
pub use cases::quick;
use cases::{Case, long, missed};
use protocol::{Condition, Handover};

/// The conditions that can be removed.
pub fn conditions() -> impl Iterator<Item = Condition> {
    missed().into_iter().map(|(condition, _)| condition)
}

/// Searches these cases exhaustively.
pub fn check(cases: Vec<Case>, options: &Options) {
    for Case { name, protocol } in cases {
        options.run("-", name, Expected::Holds, |until| protocol.until(until));
    }
}

/// Searches every case, then one without each condition.
pub fn run(options: &Options) {
    check(quick(), options);
    check(long(), options);
    for (condition, Case { name, protocol }) in missed() {
        let protocol = Handover { without: Some(condition), ..protocol };
        let without = format!("{condition:?}");
        options.run(&without, name, Expected::Missed, |until| protocol.until(until));
    }
}
