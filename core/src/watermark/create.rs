//! The content of a watermark file that is created, or that replaces a damaged one.
//!
//! A file has two slots, each with a record and the sequence number of its write. The numbers must
//! be consecutive, with the even one in the first slot.

use std::path::Path;

use super::fault::Fault;
use super::rule::Record;
use super::slot::{SLOT_BYTES, Stored, encode};
use crate::fs;
use crate::types::{ChainId, KeyId};

/// Replaces a file with one that has `record` in both slots. `readable` has the old slots that
/// could be read. The new sequence numbers are above theirs and above `after`, so that the file
/// never appears rolled back.
pub(super) fn replace(
    path: &Path,
    readable: &[Stored],
    after: u64,
    chain: &ChainId,
    key: &KeyId,
    record: &Record,
) -> Result<(), Fault> {
    let seq = readable.iter().map(|stored| stored.seq).fold(after, u64::max);
    fs::replace_private(path, &both_slots(seq, chain, key, record)?).map_err(Fault::io("write"))
}

/// Encodes the same record for both slots, with the first odd sequence number above `seq` and the
/// even one after it.
pub(super) fn both_slots(
    seq: u64,
    chain: &ChainId,
    key: &KeyId,
    record: &Record,
) -> Result<Vec<u8>, Fault> {
    let odd = seq.checked_add(1).ok_or(Fault::SequenceExhausted)? | 1;
    let even = odd.checked_add(1).ok_or(Fault::SequenceExhausted)?;

    let mut content = Vec::with_capacity(2 * SLOT_BYTES);
    for seq in [even, odd] {
        let chain = chain.clone();
        let record = record.clone();
        content.extend(encode(&Stored { chain, key: *key, seq, record })?);
    }
    Ok(content)
}
