//! The signatures that Raft has replicated to this disk. They can be newer than the watermark,
//! because a cosigner also learns of signatures in which it took no part.

use cosigner_daemon::raft::read_settled_signatures;
use cosigner_engine::protocol::SettledSignature;
use cosigner_home::LockedState;

use super::is_valid_signature;
use crate::types::{ChainId, Hrs, PublicKey};

/// Reads the signatures that Raft has replicated to this disk. A read error is only reported,
/// because the export can fall back on the watermark.
pub(super) fn replicated_signatures(
    locked: &LockedState,
    chain: &ChainId,
    key: &PublicKey,
) -> Vec<SettledSignature> {
    let Some(state) = &locked.state else { return Vec::new() };
    read_settled_signatures(state, chain, &key.id()).unwrap_or_else(|error| {
        crate::cli::note(format_args!(
            "cosigner: cannot read the replicated signatures, continuing without them: {error}"
        ));
        Vec::new()
    })
}

/// The height, round and step of the highest valid signature that Raft has replicated to this disk.
pub(super) fn last_replicated(
    locked: &LockedState,
    chain: &ChainId,
    key: &PublicKey,
) -> Option<Hrs> {
    valid_signatures(key, &replicated_signatures(locked, chain, key)).map(|(hrs, _)| hrs).max()
}

/// Keeps the signatures that are valid for `key`, each with its height, round and step.
pub(super) fn valid_signatures<'s>(
    key: &PublicKey,
    replicated: &'s [SettledSignature],
) -> impl Iterator<Item = (Hrs, &'s SettledSignature)> + Clone {
    let valid = replicated.iter().filter(|settled| {
        is_valid_signature(key, &settled.sign_bytes, settled.signature.as_bytes())
    });
    valid.filter_map(|settled| Some((settled.hrs().ok()?, settled)))
}
