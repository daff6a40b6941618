//! Checks a state that the operator provides against the cosigner's history (`state/history-*`,
//! with what it has signed and which blocks it has seen), and against the votes of other signers
//! that the chain check has stored.
//!
//! The history may lack the newest votes. It can therefore show that a state is too low, but never
//! that a state is high enough.

use cosigner_core::types::{ChainId, Hrs, KeyId};
use cosigner_core::watermark::{Record, peek};
use cosigner_engine::history::HistoryEvent;

use super::StoppedHome;
use super::replicated::last_replicated;
use crate::directory::{Home, SeenVotesFile};
use crate::failure::Failure;
use crate::rollback::history_of;

/// Refuses to create or raise a standalone signer's watermark to less than its history records. A
/// standalone signer has no peers that know what it has signed.
pub(super) fn check_not_below_history(
    stopped: StoppedHome<'_>,
    (chain, key): (&ChainId, &KeyId),
    new_watermark: Option<Hrs>,
) -> Result<(), Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    match history_of(home, chain, key)?.written_above(chain, new_watermark) {
        // Only a standalone signer has no state database.
        Some(HistoryEvent { height, round, step, .. }) if locked.state.is_none() => {
            Err(refusal(home, chain, &format!("the key signed at {height}/{round}/{step}")))
        }
        _ => Ok(()),
    }
}

/// Refuses to take a chain back from another signer if this cosigner has seen a block with a vote
/// from the key that is later than `last`.
pub(super) fn check_votes_seen(
    stopped: StoppedHome<'_>,
    (chain, key): (&ChainId, &KeyId),
    last: Option<Hrs>,
) -> Result<(), Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    // Replicated signatures are the cluster's own, so they are no evidence of another signer.
    let replicated = locked.keys.get(chain).and_then(|key| last_replicated(stopped, chain, key));
    let last = last.max(replicated);
    // There are two sources: the blocks in the history, and the votes that the chain check has
    // verified and stored.
    let listed = history_of(home, chain, key)?.blocks(chain).vote_after(last);

    let record = peek(&home.watermarks(), chain, key).ok().map(|stored| stored.record);
    let verified = highest_seen(home, (chain, key), record.as_ref())?;
    let verified = verified.filter(|seen| Some(*seen) > last);
    match listed.max(verified.map(|seen| seen.height.get())) {
        Some(height) => {
            Err(refusal(home, chain, &format!("block {height} has a vote from this validator")))
        }
        None => Ok(()),
    }
}

/// Refuses to export a state that ends before a vote that this cosigner has seen. The history does
/// not count here, because it also lists the votes that the peers signed without this cosigner.
pub(super) fn check_export(stopped: StoppedHome<'_>, chain: &ChainId) -> Result<(), Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    let Some(key) = locked.keys.get(chain) else { return Ok(()) };
    // An export refuses an unreadable or staged watermark with a better reason.
    let record = peek(&home.watermarks(), chain, &key.id()).ok().map(|stored| stored.record);
    let Some(record) = record.filter(|record| !record.is_staged()) else { return Ok(()) };

    let last = record.hrs().max(last_replicated(stopped, chain, key));
    match highest_seen(home, (chain, &key.id()), Some(&record))? {
        Some(seen) if Some(seen) > last => Err(Failure::refused(format!(
            "chain {chain}: this cosigner has seen a vote from the key at {seen}, which is later \
             than its own state. Use the state of the signer that made that vote, or give the next \
             signer a height that the chain has not reached. Nothing was exported"
        ))),
        _ => Ok(()),
    }
}

/// The highest verified vote that is not known to be the cosigners' own.
fn highest_seen(
    home: &Home,
    (chain, key): (&ChainId, &KeyId),
    record: Option<&Record>,
) -> Result<Option<Hrs>, Failure> {
    let file = SeenVotesFile::new(home, chain, key);
    let votes = file.read(record).map_err(|error| {
        Failure::refused(format!(
            "chain {chain}: cannot read which votes of another signer were seen: {}: {error}. Make \
             sure that no other signer has voted, then delete that file. Nothing was changed",
            file.path().display()
        ))
    })?;
    Ok(votes.highest())
}

fn refusal(home: &Home, chain: &ChainId, evidence: &str) -> Failure {
    Failure::refused(format!(
        "chain {chain}: this cosigner's history shows that {evidence}, and more may have been \
         signed since. Permanently stop every other signer for this chain, then run `cosigner \
         state raise --height H` with a height that the chain has not reached (`init` instead of \
         `raise` if there is no watermark). Only if this is a test network that is restarting \
         from its first block, delete history-* and seen-votes-* in {} instead. Nothing was \
         changed",
        home.state().display()
    ))
}
