//! Uses the stored history of recent votes as evidence of a rollback. It may lack the newest votes,
//! so it can show that a watermark is stale, but never that one is current.

use cosigner_core::types::{ChainId, KeyId};
use cosigner_core::watermark::{FileError, Stored, list};
use cosigner_engine::history::History;

use crate::directory::{Home, read_histories};

/// The history that earlier processes stored for a key. It is empty if the chain has had another
/// key in this home, because the history does not distinguish keys.
pub fn history_of(home: &Home, chain: &ChainId, key: &KeyId) -> Result<History, FileError> {
    let mut stored = list(&home.watermarks())?.into_iter().flatten();
    Ok(if stored.any(|file| file.chain == *chain && file.key != *key) {
        History::default()
    } else {
        History::new([chain], home.now(), &read_histories(home))
    })
}

/// Whether the history has a later write than this watermark file.
pub(super) fn is_behind_history(home: &Home, file: &Stored) -> bool {
    let Ok(history) = history_of(home, &file.chain, &file.key) else { return false };
    // `state reset` leaves a watermark that is lower than the history but newer, so also compare
    // the times.
    let higher = history.written_above(&file.chain, file.record.hrs());
    higher.is_some_and(|write| write.at >= file.record.at().0)
}
