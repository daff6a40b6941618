//! Checks a state that the operator gives against the node's history. That may lack the newest votes, so it can only refuse a state.

use super::export::last_replicated;
use crate::cli::Failure;
use crate::history::Event;
use crate::home::{Home, TakenState};
use crate::rollback::history_of;
use crate::types::{ChainId, Hrs, KeyId};

/// Refuses to make or raise the watermark of a node alone to less than it has written before: nobody else knows what it has signed.
pub(super) fn check_written(
    home: &Home,
    taken: &TakenState,
    (chain, key): (&ChainId, &KeyId),
    new: Option<Hrs>,
) -> Result<(), Failure> {
    match history_of(home, chain, key)?.written_above(chain, new) {
        Some(Event { height, round, step, .. }) if taken.state.is_none() => {
            Err(refusal(home, chain, &format!("the key signed at {height}/{round}/{step}")))
        }
        _ => Ok(()),
    }
}

/// Refuses to take a chain back from another signer if this node has seen a vote of the key in a block, later than `last`.
pub(super) fn check_votes_seen(
    home: &Home,
    taken: &TakenState,
    (chain, key): (&ChainId, &KeyId),
    last: Option<Hrs>,
) -> Result<(), Failure> {
    // These are the cluster's own.
    let replicated = taken.keys.get(chain).and_then(|key| last_replicated(taken, chain, key));
    match history_of(home, chain, key)?.blocks(chain).vote_after(last.max(replicated)) {
        Some(height) => {
            Err(refusal(home, chain, &format!("block {height} has a vote from this validator")))
        }
        None => Ok(()),
    }
}

fn refusal(home: &Home, chain: &ChainId, what: &str) -> Failure {
    Failure::refused(format!(
        "chain {chain}: this cosigner's history shows that {what}, and more may have been signed \
         since. Permanently stop every other signer of the key. Then run `cosigner state raise \
         --height H` with a height that the chain has not reached (`cosigner state init --height \
         H` if there is no watermark). Only if this is a test network that is restarting from its \
         first block, delete {}/history-* instead. Nothing was changed",
        home.state().display()
    ))
}
