//! The format of a boot record: a header, then one entry for each file. No entry crosses a page
//! boundary, so a killed process leaves each entry either old or new. Numbers are big-endian.
//!
//! | bytes of the header | what |
//! |---|---|
//! | 0..8 | magic |
//! | 8..10 | version |
//! | 10..12 | number of entries |
//! | 12..16 | zero |
//! | 16..32 | boot id |
//! | 32..48 | tag |
//! | 48..80 | owner |
//! | 80..96 | zero |
//! | 96..128 | SHA-256 of bytes 0..96 |
//!
//! | bytes of an entry | what |
//! |---|---|
//! | 0..8 | sequence number |
//! | 8 | length of the name |
//! | 9..96 | name, then zero |
//! | 96..128 | SHA-256 of bytes 0..96 |
//!
//! The [tag] identifies the start that wrote the record, and the owner is a hash that identifies
//! the home directory. An entry's sequence number counts the writes to the named file.
//!
//! [tag]: crate::watermark::Tag

use std::collections::BTreeMap;
use std::ops::Range;

use sha2::{Digest as _, Sha256};

use super::{BootId, BootRecordContent, Tag};

/// Length of an entry, and of the header.
pub(super) const ENTRY_BYTES: usize = 128;

const MAGIC: [u8; 8] = *b"cosignwt";
const VERSION: u16 = 1;
const BODY_BYTES: usize = 96;
const BOOT_ID_OFFSET: usize = 16;
const OWNER: Range<usize> = 48..80;
const NAME_FIELD_BYTES: usize = 88;
const MAX_NAME_BYTES: usize = 64;

/// The name of a file, encoded for an entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct EncodedName([u8; NAME_FIELD_BYTES]);

/// Decodes the boot record of any owner.
pub(super) fn from_bytes_of_any_owner(content: &[u8]) -> Option<BootRecordContent> {
    let owner = content.get(OWNER)?.try_into().ok()?;
    from_bytes(content, &owner)
}

/// Decodes the boot record of this owner. Returns `None` for bytes that this program would not
/// write.
pub(super) fn from_bytes(content: &[u8], owner: &[u8; 32]) -> Option<BootRecordContent> {
    let (chunks, []) = content.as_chunks::<ENTRY_BYTES>() else { return None };
    let (stored_header, entries) = chunks.split_first()?;
    let (_, rest) = stored_header.split_first_chunk::<BOOT_ID_OFFSET>()?;
    let (boot, rest) = rest.split_first_chunk()?;
    let boot = BootId(*boot);
    let tag = Tag(*rest.first_chunk()?);

    // This compares magic, version, number of entries, owner and checksum at once.
    if *stored_header != header(u16::try_from(entries.len()).ok()?, boot, tag, owner) {
        return None;
    }

    let mut files = BTreeMap::new();
    for bytes in entries {
        let (seq, name) = read_entry(bytes)?;
        if files.insert(name, seq).is_some() {
            return None;
        }
    }
    Some(BootRecordContent { boot, tag, files })
}

impl EncodedName {
    /// Returns `None` if no watermark file can have this name.
    pub(super) fn new(name: &str) -> Option<Self> {
        let length = u8::try_from(name.len()).ok()?;
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return None;
        }
        Some(Self(padded(std::iter::once(length).chain(name.bytes()))))
    }
}

/// Encodes a header.
pub(super) fn header(entries: u16, boot: BootId, tag: Tag, owner: &[u8; 32]) -> [u8; ENTRY_BYTES] {
    let start = MAGIC.into_iter().chain(VERSION.to_be_bytes()).chain(entries.to_be_bytes());
    with_checksum(&padded(start.chain([0; 4]).chain(boot.0).chain(tag.0).chain(*owner)))
}

/// Encodes an entry.
pub(super) fn entry(seq: u64, name: &EncodedName) -> [u8; ENTRY_BYTES] {
    with_checksum(&padded(seq.to_be_bytes().into_iter().chain(name.0)))
}

/// Decodes an entry. Only bytes that [`entry`] would write are accepted.
fn read_entry(bytes: &[u8; ENTRY_BYTES]) -> Option<(u64, String)> {
    let (seq, rest) = bytes.split_first_chunk()?;
    let (length, rest) = rest.split_first()?;
    let name = std::str::from_utf8(rest.get(..usize::from(*length))?).ok()?;
    let seq = u64::from_be_bytes(*seq);
    (entry(seq, &EncodedName::new(name)?) == *bytes).then(|| (seq, name.to_owned()))
}

fn with_checksum(body: &[u8; BODY_BYTES]) -> [u8; ENTRY_BYTES] {
    padded(body.iter().copied().chain(Sha256::digest(body)))
}

fn padded<const N: usize>(bytes: impl Iterator<Item = u8>) -> [u8; N] {
    let mut padded = [0; N];
    for (to, from) in padded.iter_mut().zip(bytes) {
        *to = from;
    }
    padded
}

/// For tests/fuzz: decodes a boot record whose header and entries lack their checksums. Any
/// accepted record must encode to the same bytes.
#[cfg(fuzzing)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
pub fn fuzz_boot_record(bodies: &[u8]) {
    let stored: Vec<_> = bodies.as_chunks().0.iter().map(with_checksum).collect();
    let Some(content) = from_bytes_of_any_owner(stored.as_flattened()) else { return };

    let count = u16::try_from(content.files.len()).unwrap();
    let owner = stored[0][OWNER].try_into().unwrap();
    assert_eq!(stored[0], header(count, content.boot, content.tag, &owner));
    assert_eq!(stored.len(), 1 + content.files.len());
    for (name, seq) in &content.files {
        assert!(stored.contains(&entry(*seq, &EncodedName::new(name).unwrap())));
    }
}
