//! The conformance test: simulates a node for any remote signer, and reports which of CometBFT's
//! rules the signer follows.
//!
//! The test requests conflicting votes, so it must never reach a key that is in use. There are
//! three safeguards:
//!
//! - Every connection must report the key that the operator specified before it gets any other
//!   request.
//! - The chain ID is one that no real chain has.
//! - The run ends unless the signer signs a first prevote for that chain ID.

mod checks;
mod malformed;
mod report;
mod rules;
mod session;

use std::io;

use crate::types::ChainId;
pub use malformed::malformed;
pub use report::{Report, RuleResult, RuleVerdict};
pub use rules::RULES;
use session::{CheckError, Session};

/// The prefix of every chain ID that the test uses.
pub const CHAIN_PREFIX: &str = "cosigner-conformance-";

/// The parameters of a run.
pub struct Plan<'p> {
    /// One or two addresses that the signer dials.
    pub listen: &'p [String],
    /// The address of the only key that is asked to sign.
    pub key: [u8; 20],
    /// Starts with [`CHAIN_PREFIX`].
    pub chain: ChainId,
    /// Stops and restarts the signer. Without it, the restart checks are skipped.
    pub restart: Option<&'p dyn Fn() -> Result<(), String>>,
    /// Receives progress messages.
    pub on_progress: &'p dyn Fn(&str),
}

/// Checks every rule in order. Fails if it cannot listen.
pub fn run(plan: &Plan<'_>) -> io::Result<Report> {
    let mut session = Session::listen(plan)?;
    let mut report = Report::new(&plan.chain, &plan.key);
    let mut has_ended = false;

    for rule in RULES {
        if has_ended {
            report.add(rule, RuleVerdict::NotAsked, report::RUN_ENDED_EARLY.to_owned());
            continue;
        }

        let result = (rule.check)(&mut session);
        let is_unsafe = matches!(result, Err(CheckError::Unsafe(_)));
        has_ended = is_unsafe || matches!(result, Err(CheckError::Disconnected(_)));
        report.was_refused |= is_unsafe;

        let (verdict, observed) = match result {
            Ok(observed) => (RuleVerdict::Passed, observed),
            Err(CheckError::Skipped(reason)) => (RuleVerdict::NotAsked, reason),
            Err(
                CheckError::Violation(observed)
                | CheckError::Disconnected(observed)
                | CheckError::Unsafe(observed),
            ) => (RuleVerdict::Failed, observed),
        };

        (plan.on_progress)(&format!("{}: {verdict}", rule.name));
        report.add(rule, verdict, observed);
    }

    Ok(report)
}
