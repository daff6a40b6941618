//! Whether a key may be added to a cosigner's member list. Stopped and running cosigners apply this
//! one rule.
//!
//! Backups of a key that was dropped from the list still exist. They must not be able to sign
//! alongside the key's new holders, so the key may be added again only if the members are unchanged
//! (I6), and never with an earlier generation of shares than it had reached (I1). The rule can use
//! only what this cosigner's disk still records.

mod after_recovery;

use crate::types::{ChainId, Cluster, ClusterKey};
use crate::watermark::Stored;
pub use after_recovery::{
    AddedBy, Admission, FirstRecord, KeyOrigin, KnownRecovery, NewKey, OriginError, admit, confirm,
    is_undecided, latest_recovery, lost_key, note_use, without_undecided_stop,
};

/// Creating a watermark file writes each of its two slots once. An interrupted addition leaves such
/// a file behind, and may be repeated.
const NEW_WATERMARK_WRITES: u64 = 2;

/// What a disk records about a key.
#[derive(Clone, Copy, Debug)]
pub struct KeyPast<'a> {
    /// The latest generation of its shares, except those that an interrupted addition has left.
    pub generation: Option<u32>,
    /// Its watermark file.
    pub watermark: Option<&'a Stored>,
}

/// Why a key cannot be added.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DroppedKeyError {
    /// The members have changed since the cluster was created.
    #[error(
        "this key of chain {0} was dropped from the member list, and the membership has changed. \
         The key cannot be added again, because old backups could sign alongside the current \
         cosigners. Create a new cluster for it. If the other cosigners still have the key, copy \
         their cluster.toml to the cosigner that dropped it"
    )]
    OtherMembers(ChainId),
    /// The key had reached this generation of shares.
    #[error(
        "this key of chain {0} was dropped from the member list after a reshare (share generation \
         {1}). The key cannot be added again with new shares, because backups of the old shares \
         could sign alongside them. Create a new cluster for it"
    )]
    EarlierGeneration(ChainId, u32),
}

/// Whether a watermark file is more than the leftover of an interrupted addition: it was written
/// again, or its key is inactive. A staged key counts as used, because `begin` would also activate
/// it for older member lists.
pub fn was_used(file: &Stored) -> bool {
    !file.record.state().is_active() || file.seq > NEW_WATERMARK_WRITES
}

/// Checks that `key` may be added to `list`.
///
/// # Errors
/// [`DroppedKeyError`] if backups of the key could sign alongside its new holders.
pub fn check(list: &Cluster, key: &ClusterKey, past: KeyPast<'_>) -> Result<(), DroppedKeyError> {
    let chain = &key.chain;
    if list.keys().get(chain).is_some_and(|listed| listed.public_key == key.public_key) {
        return Ok(());
    }

    // A whole key leaves no share behind, only its watermark.
    let was_whole_key = key.threshold.is_none() && past.watermark.is_some_and(was_used);
    let was_dropped = past.generation.is_some() || was_whole_key;
    // A cluster gets a name only when its members or its share holders first change.
    if was_dropped && list.name().is_some() {
        return Err(DroppedKeyError::OtherMembers(chain.clone()));
    }

    // Only generations below a minimum can be retired. If the key were added with an earlier
    // generation, backups of the later shares would stay usable.
    match past.generation.filter(|latest| *latest > key.generation) {
        Some(latest) => Err(DroppedKeyError::EarlierGeneration(chain.clone(), latest)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{KeyId, UnixMillis};
    use crate::watermark::{Record, WatermarkFile, peek};

    #[test]
    fn new_watermark_counts_as_used_only_if_it_is_staged() {
        let is_used = |record: Record| {
            let dir = tempfile::tempdir().unwrap();
            let (chain, key) = (ChainId::new("c").unwrap(), KeyId::from_bytes([1; 32]));
            WatermarkFile::create(dir.path(), &chain, &key, &record).unwrap();
            was_used(&peek(dir.path(), &chain, &key).unwrap())
        };

        assert!(is_used(Record::staged(UnixMillis(1))));
        assert!(!is_used(Record::never_signed(UnixMillis(1))));
    }
}
