//! Reads and changes the Raft state of a stopped cosigner.

use std::collections::BTreeSet;

use cosigner_core::types::{ChainId, KeyId, MemberId};
use cosigner_engine::protocol::SettledSignature;
use cosigner_home::store::{Batch, Store};
use openraft::EntryPayload;

use super::handle::stopped_error;
use super::id::{GENERATION_KEY, first_voters};
use super::log_store::put_first_entry;
use super::state_machine::snapshot_key;
use super::types::{Entry, LOG, META, SNAPSHOT, encode};
use super::{FIRST_GENERATION, RaftError, SignatureBatch};

/// Returns every settled signature of a chain's key in the snapshot and the log, whether applied or
/// not, in no particular order. They are only hints, so verify them before use. Unreadable entries
/// are skipped.
pub fn read_settled_signatures(
    store: &Store,
    chain: &ChainId,
    key: &KeyId,
) -> Result<Vec<SettledSignature>, RaftError> {
    let mut found = Vec::new();
    for (_, record) in store.scan(SNAPSHOT, ..)? {
        found.extend(serde_json::from_slice::<SettledSignature>(&record).ok());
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

/// Durably replaces the Raft state with that of a new cluster. All `voters` must do the same, and
/// must refuse every machine that has not.
pub fn recreate_cluster(store: &Store, voters: &BTreeSet<MemberId>) -> Result<(), RaftError> {
    let batch = Batch::new()
        .delete_range(META, ..)
        .delete_range(LOG, ..)
        .delete_range(SNAPSHOT, ..)
        .put(META, GENERATION_KEY, &FIRST_GENERATION.to_be_bytes());
    let batch = put_first_entry(batch, first_voters(voters)?).map_err(stopped_error)?;
    Ok(store.commit_blocking(batch)?)
}

/// Durably removes all settled signatures of a chain's key from the snapshot and the log.
///
/// Each log entry keeps its other signatures or becomes blank. The logs therefore agree again if
/// every cosigner does this while all are stopped.
///
/// # Errors
/// [`RaftError::Store`] if the database fails, and [`RaftError::Stopped`] if an entry cannot be
/// encoded.
pub fn remove_settled_signatures(
    store: &Store,
    chain: &ChainId,
    key: &KeyId,
) -> Result<(), RaftError> {
    let mut batch = Batch::new().delete(SNAPSHOT, &snapshot_key(chain, key));
    for (log_key, record) in store.scan(LOG, ..)? {
        let Ok(entry) = serde_json::from_slice::<Entry>(&record) else { continue };
        let EntryPayload::Normal(signatures) = &entry.payload else { continue };

        let is_other = |settled: &SettledSignature| settled.chain != *chain || settled.key != *key;
        // A subset of an entry's signatures always fits into a single entry.
        let remaining = SignatureBatch::pack(signatures.clone().into_iter().filter(is_other)).pop();
        if remaining.as_ref() != Some(signatures) {
            let payload = remaining.map_or(EntryPayload::Blank, EntryPayload::Normal);
            let rewritten = Entry { payload, ..entry };
            batch = batch.put(LOG, &log_key, &encode(&rewritten).map_err(stopped_error)?);
        }
    }

    Ok(store.commit_blocking(batch)?)
}
