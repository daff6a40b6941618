//! Fuzzes the parser of the watermark file. It may reject any file, but must not panic. Opening a
//! file writes its record again, so a second opening must find the same record.
//!
//! The file has two slots, each with a copy of the record: a body, the body's SHA-256, and padding.
//! The fuzzer cannot guess a checksum, so this target usually builds the slots around the input.
//! `core/src/watermark/slot.rs` has the full format.

use std::ops::Range;
use std::path::Path;

use cosigner::types::{ChainId, KeyId};
use cosigner::watermark::{SLOT_BYTES, WatermarkFile};
use sha2::{Digest as _, Sha256};

use crate::support::driver::MemoryDisk;

const BODY_BYTES: usize = 480;

// Offsets in a body.
const CHAIN_ID_LENGTH: usize = 11;
const KEY_ID: Range<usize> = 24..56;
const CHAIN_ID_START: usize = 56;

/// `layout` selects how `bytes` become a file.
pub fn run((layout, bytes): (u8, &[u8])) {
    let (first_half, second_half) = bytes.split_at(bytes.len() / 2);
    let content = match layout % 4 {
        // One intact slot and one damaged slot.
        0 => [slot(bytes), vec![0; SLOT_BYTES]].concat(),
        // Two equal slots.
        1 => [slot(bytes), slot(bytes)].concat(),
        // Two different slots.
        2 => [slot(first_half), slot(second_half)].concat(),
        // Any length, and no checksums.
        _ => bytes.to_vec(),
    };

    // A file of another chain or key is always rejected, so ask for those that the file names.
    let Some((chain, key)) = owner(&content) else { return };
    let disk = MemoryDisk::new(content);
    let open = || WatermarkFile::open_on(disk.clone(), Path::new("watermark"), &chain, &key);

    let Ok((_, record, _)) = open() else { return };
    let (_, reopened, _) = open().expect("a file that has opened must open again");
    assert_eq!(reopened, record);
}

/// A slot with a valid checksum. The body is truncated or padded to its size.
fn slot(body: &[u8]) -> Vec<u8> {
    let mut slot = body.to_vec();
    slot.resize(BODY_BYTES, 0);
    slot.extend(Sha256::digest(&slot));
    slot.resize(SLOT_BYTES, 0);
    slot
}

/// The chain and key that the first slot names.
fn owner(content: &[u8]) -> Option<(ChainId, KeyId)> {
    let length = usize::from(*content.get(CHAIN_ID_LENGTH)?);
    let chain = std::str::from_utf8(content.get(CHAIN_ID_START..)?.get(..length)?).ok()?;
    let key = content.get(KEY_ID)?.try_into().ok()?;
    Some((ChainId::new(chain).ok()?, KeyId::from_bytes(key)))
}
