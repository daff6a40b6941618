//! Lets a cosigner be restarted while it is waiting for the confirmers of its planned stop (I8).
//!
//! The start replaces the [`StopRecord`](super::StopRecord) with a [`WaitingRecord`], and keeps a
//! boot record although its disk is not proven. The end of the recovery deletes the waiting record,
//! and the boot record counts that write before anything is signed.
//!
//! A waiting record with a matching boot record thus shows that its incarnation has never signed.
//! The next start continues that incarnation, and knows exactly as much about the disk as the
//! previous one did.
//!
//! Without that boot record, the disk may be an image of a process that went on to sign. The start
//! then needs a new incarnation, which a confirmer declines if it has recorded the previous one.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};

use super::{PlannedStop, Resumption};
use crate::watermark::{Stored, Tag, doubt_pause};

/// A hash of all watermark files without their write counts and the approvals of their pauses. A
/// start may change both, and neither affects what is signed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContentHash([u8; 32]);

impl ContentHash {
    /// Hashes files that were read from a disk, in any order.
    pub fn new(files: &[Stored]) -> Self {
        let files: BTreeMap<_, _> = files.iter().map(|file| (file.file_name(), file)).collect();
        let mut hash = Sha256::new();
        for (name, file) in files {
            hash.update(name);
            let record = doubt_pause(&file.record).record().clone();
            let content = Stored { seq: 0, record, ..file.clone() }.to_full_bytes();
            // The write count also changes whenever the content does.
            hash.update(content.unwrap_or_else(|_| file.seq.to_be_bytes().to_vec()));
        }
        Self(hash.finalize().into())
    }
}

/// What a start after a planned stop leaves on the disk until its state recovery ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingRecord {
    pub(super) resumption: Resumption,
    pub(super) contents: ContentHash,
    pub(super) is_operator_trusted: bool,
}

impl WaitingRecord {
    /// The stop that is waiting for its confirmation.
    pub const fn stop(&self) -> PlannedStop {
        self.resumption.stop
    }

    /// Whether `disk_is_never_restored` applied to the start.
    pub const fn is_operator_trusted(&self) -> bool {
        self.is_operator_trusted
    }

    /// The layout is that of a stop record, followed by one byte for each flag.
    pub fn to_bytes(&self) -> Vec<u8> {
        let flags = [self.resumption.has_boot_record, self.is_operator_trusted].map(u8::from);
        [&self.stop().to_bytes()[..], &self.contents.0, &flags].concat()
    }

    /// Returns `None` if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (stop, rest) = PlannedStop::split_from(bytes)?;
        let (contents, flags) = rest.split_first_chunk()?;
        let [has_boot_record, is_operator_trusted] =
            <[u8; 2]>::try_from(flags).ok()?.map(|flag| flag == 1);

        let resumption = Resumption { stop, has_boot_record };
        Some(Self { resumption, contents: ContentHash(*contents), is_operator_trusted })
    }

    /// Returns `None` if a watermark has changed, unless the boot record has counted that.
    pub(super) fn resume(
        &self,
        contents: ContentHash,
        matches_boot_record: bool,
    ) -> Option<Resumption> {
        let has_boot_record = self.resumption.has_boot_record && matches_boot_record;
        let applies = matches_boot_record || contents == self.contents;
        applies.then_some(Resumption { stop: self.stop(), has_boot_record })
    }
}

/// What a start must store before it asks the confirmers of a planned stop.
#[derive(Clone, Copy, Debug)]
pub struct WaitingStart {
    /// The record for the disk.
    pub record: WaitingRecord,
    /// The disk's tag, if a boot record matches it. It is kept, so that the two still match if this
    /// start is killed. Otherwise the disk needs a new tag.
    pub kept_tag: Option<Tag>,
    /// Whether the incarnation on the disk continues. Otherwise a new one begins.
    pub keeps_incarnation: bool,
}
