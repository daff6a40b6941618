//! Checks a state that the operator provides against the cosigner's history.
//!
//! The history may lack the newest votes. It can therefore show that a state is too low, but never
//! that a state is high enough.
//!
//! The *history* is the log in `state/history-*` of what this cosigner has signed and which blocks
//! it has seen.

use super::export::last_replicated;
use crate::cli::Failure;
use crate::history::Event;
use crate::home::{Home, LockedState};
use crate::rollback::history_of;
use crate::types::{ChainId, Hrs, KeyId};

/// Refuses to create or raise a standalone signer's watermark to less than its history records. A
/// standalone signer has no peers that know what it has signed.
pub(super) fn check_not_below_history(
    home: &Home,
    locked: &LockedState,
    (chain, key): (&ChainId, &KeyId),
    new_watermark: Option<Hrs>,
) -> Result<(), Failure> {
    match history_of(home, chain, key)?.written_above(chain, new_watermark) {
        // Only a standalone signer has no state database.
        Some(Event { height, round, step, .. }) if locked.state.is_none() => {
            Err(refusal(home, chain, &format!("the key signed at {height}/{round}/{step}")))
        }
        _ => Ok(()),
    }
}

/// Refuses to take a chain back from another signer if this cosigner has seen a block with a vote
/// from the key that is later than `last`.
pub(super) fn check_votes_seen(
    home: &Home,
    locked: &LockedState,
    (chain, key): (&ChainId, &KeyId),
    last: Option<Hrs>,
) -> Result<(), Failure> {
    // Replicated signatures are the cluster's own, so they are no evidence of another signer.
    let replicated = locked.keys.get(chain).and_then(|key| last_replicated(locked, chain, key));
    match history_of(home, chain, key)?.blocks(chain).vote_after(last.max(replicated)) {
        Some(height) => {
            Err(refusal(home, chain, &format!("block {height} has a vote from this validator")))
        }
        None => Ok(()),
    }
}

fn refusal(home: &Home, chain: &ChainId, evidence: &str) -> Failure {
    Failure::refused(format!(
        "chain {chain}: this cosigner's history shows that {evidence}, and more may have been signed \
         since. Permanently stop every other signer of the key. Then run `cosigner state raise \
         --height H` with a height that the chain has not reached (`cosigner state init --height \
         H` if there is no watermark). Only if this is a test network that is restarting from its \
         first block, delete {}/history-* instead. Nothing was changed",
        home.state().display()
    ))
}
