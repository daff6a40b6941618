//! The signatures that Raft has replicated to this disk. They can be newer than the watermark,
//! because a cosigner also learns of signatures in which it took no part.

use cosigner_core::types::{ChainId, Hrs, PublicKey, Signature, Verifier};
use cosigner_engine::protocol::SettledSignature;

use super::StoppedHome;

/// Reads the signatures that Raft has replicated to this disk. A read error is only reported,
/// because the export can fall back on the watermark.
pub(super) fn replicated_signatures(
    stopped: StoppedHome<'_>,
    chain: &ChainId,
    key: &PublicKey,
) -> Vec<SettledSignature> {
    let StoppedHome { locked, host, note, .. } = stopped;
    let Some(state) = &locked.state else { return Vec::new() };
    host.read_signatures(state, chain, &key.id()).unwrap_or_else(|error| {
        note(format_args!(
            "cosigner: cannot read the replicated signatures, continuing without them: {error}"
        ));
        Vec::new()
    })
}

/// The height, round and step of the highest valid signature that Raft has replicated to this disk.
pub(super) fn last_replicated(
    stopped: StoppedHome<'_>,
    chain: &ChainId,
    key: &PublicKey,
) -> Option<Hrs> {
    valid_signatures(key, &replicated_signatures(stopped, chain, key)).map(|(hrs, _)| hrs).max()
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

/// Whether `signature` is valid for `message` under `key`. An invalid key verifies nothing.
pub fn is_valid_signature(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    let signature = Signature::new(key.algorithm(), signature);
    Verifier::new(key).is_ok_and(|verifier| verifier.accepts(message, &signature))
}
