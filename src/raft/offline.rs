//! Reads and changes the Raft state of a node that is not running.

use super::state_machine::snapshot_key;
use super::types::{Entry, LOG, SNAPSHOT, encode};
use super::{RaftError, Settled, Signatures};
use crate::store::{Batch, Store};
use crate::types::{ChainId, KeyId};

use openraft::EntryPayload;

/// Returns every settled signature of a chain's key in the snapshot and the log, applied or not, in
/// no order. They are hints: verify them before use. Unreadable entries are skipped.
pub fn settled_in(store: &Store, chain: &ChainId, key: &KeyId) -> Result<Vec<Settled>, RaftError> {
    let mut found = Vec::new();
    for (_, record) in store.scan(SNAPSHOT, ..)? {
        found.extend(serde_json::from_slice::<Settled>(&record).ok());
    }
    for (_, record) in store.scan(LOG, ..)? {
        match serde_json::from_slice::<Entry>(&record).map(|entry| entry.payload) {
            Ok(EntryPayload::Normal(signatures)) => found.extend(signatures.into_iter()),
            Ok(EntryPayload::Blank | EntryPayload::Membership(_)) | Err(_) => {}
        }
    }
    found.retain(|settled| settled.chain == *chain && settled.key == *key);
    Ok(found)
}

/// Removes all settled signatures of a chain's key from the snapshot and the log, durably. The log
/// keeps the rest of each entry, or an empty one, so that the members agree again if all of them do this
/// while they are stopped.
/// Fails with [`RaftError::Store`] if the database fails, [`RaftError::Stopped`] if an entry cannot be written.
pub fn forget_in(store: &Store, chain: &ChainId, key: &KeyId) -> Result<(), RaftError> {
    let mut batch = Batch::new().delete(SNAPSHOT, &snapshot_key(chain, key));
    for (place, record) in store.scan(LOG, ..)? {
        let Ok(entry) = serde_json::from_slice::<Entry>(&record) else { continue };
        let EntryPayload::Normal(signatures) = &entry.payload else { continue };
        let is_other = |it: &Settled| it.chain != *chain || it.key != *key;
        // A part of an entry fits into one.
        let left = Signatures::packed(signatures.clone().into_iter().filter(is_other)).pop();
        if left.as_ref() != Some(signatures) {
            let payload = left.map_or(EntryPayload::Blank, EntryPayload::Normal);
            let left = Entry { payload, ..entry };
            batch = batch.put(LOG, &place, &encode(&left).map_err(super::handle::stopped)?);
        }
    }
    Ok(store.commit_blocking(batch)?)
}
