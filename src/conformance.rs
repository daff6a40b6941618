//! Plays a validator's node for any signer, and says which of CometBFT's rules it keeps.
//!
//! It asks for votes in conflict, so it must never meet a key in use. Three things see to that: every connection shows the key that was
//! named before it is asked for anything else, the chain id is one that no chain has, and the run ends unless a first prevote is signed
//! for that id.

mod checks;
mod malformed;
mod report;
mod rules;
mod session;

use std::io;

use crate::types::ChainId;
pub use malformed::malformed;
pub use report::{Line, Report, Verdict};
pub use rules::RULES;
use session::{Session, Trouble};

/// What each chain id of a run begins with.
pub const CHAIN_PREFIX: &str = "cosigner-conformance-";

/// What is asked of whom.
pub struct Plan<'p> {
    /// One or two addresses that the signer dials.
    pub listen: &'p [String],
    /// The address of the only key that is asked to sign.
    pub key: [u8; 20],
    /// Begins with [`CHAIN_PREFIX`].
    pub chain: ChainId,
    /// Ends the signer, and starts it again; `None` if nobody can.
    pub restart: Option<&'p dyn Fn() -> Result<(), String>>,
    /// Takes a sentence about what is going on.
    pub say: &'p dyn Fn(&str),
}

/// Asks all that the rules need, one after the other. Fails if it cannot listen.
pub fn run(plan: &Plan<'_>) -> io::Result<Report> {
    let mut session = Session::listen(plan)?;
    let mut report = Report::new(&plan.chain, &plan.key);
    let mut has_ended = false;
    for rule in RULES {
        if has_ended {
            report.add(rule, Verdict::NotAsked, report::AFTER_THE_END.to_owned());
            continue;
        }
        let checked = (rule.check)(&mut session);
        let is_unsafe = matches!(checked, Err(Trouble::Unsafe(_)));
        has_ended = is_unsafe || matches!(checked, Err(Trouble::Gone(_)));
        report.was_refused |= is_unsafe;
        let (verdict, seen) = match checked {
            Ok(seen) => (Verdict::Passed, seen),
            Err(Trouble::NotAsked(why)) => (Verdict::NotAsked, why),
            Err(Trouble::Broken(seen) | Trouble::Gone(seen) | Trouble::Unsafe(seen)) => {
                (Verdict::Failed, seen)
            }
        };
        (plan.say)(&format!("{}: {verdict}", rule.name));
        report.add(rule, verdict, seen);
    }
    Ok(report)
}
