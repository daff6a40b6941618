//! Compares the content of a [boot record] with a disk, because a rolled-back disk must not sign
//! (I8). Pure functions.
//!
//! The comparison can show that the disk has lost no write, that it has lost one, or neither.
//! `disk` always maps file names to their sequence numbers on disk.
//!
//! [boot record]: crate::watermark::BootRecord

use std::collections::BTreeMap;

use super::{BootId, Tag, Unproven};

/// How far a file's sequence number may be ahead of its boot record. A process can be killed
/// between the write to the disk and the one to the boot record. Each start that fails afterwards
/// may add one more, because opening a file rewrites it.
const MAX_UNRECORDED_WRITES: u64 = 8;

/// The content of a valid boot record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootRecordContent {
    pub(super) boot: BootId,
    pub(super) tag: Tag,
    pub(super) files: BTreeMap<String, u64>,
}

impl BootRecordContent {
    /// The content that the start with `tag` wrote in `boot`. `files` has the sequence number of
    /// each file, by name.
    pub const fn new(boot: BootId, tag: Tag, files: BTreeMap<String, u64>) -> Self {
        Self { boot, tag, files }
    }

    /// Whether the boot record was written in `boot`.
    pub(crate) fn is_from_boot(&self, boot: BootId) -> bool {
        self.boot == boot
    }

    /// Proves a disk if the boot record is from `boot`, has the disk's tag, and no file on the disk
    /// is older than recorded.
    pub(crate) fn proves(
        &self,
        boot: BootId,
        tag: &Tag,
        disk: &BTreeMap<String, u64>,
    ) -> Result<(), Unproven> {
        if self.boot != boot {
            return Err(Unproven::OtherBoot { witness: self.boot, present: boot });
        }
        if self.tag != *tag {
            return Err(Unproven::OtherTag { witness: self.tag, disk: *tag });
        }
        self.check_no_lost_writes(disk)
    }

    /// Returns the evidence that the disk was rolled back during `boot`, if there is any.
    pub(crate) fn contradicts(
        &self,
        boot: BootId,
        disk: &BTreeMap<String, u64>,
    ) -> Option<Unproven> {
        self.check_no_lost_writes(disk).err().filter(|_| self.is_from_boot(boot))
    }

    /// Whether a file's sequence number is far above the recorded one. Another process then wrote
    /// the file, such as a peer from which it was copied, so the number says nothing about what
    /// this cosigner signed.
    pub(crate) fn is_far_behind(&self, name: &str, seq: u64) -> bool {
        self.files
            .get(name)
            .is_some_and(|recorded| seq > recorded.saturating_add(MAX_UNRECORDED_WRITES))
    }

    /// Checks that every recorded file exists on the disk and is not older.
    pub(super) fn check_no_lost_writes(
        &self,
        disk: &BTreeMap<String, u64>,
    ) -> Result<(), Unproven> {
        let lost = |(name, seq): (&String, &u64)| {
            Unproven::from_counts(name, *seq, disk.get(name).copied())
        };
        self.files.iter().find_map(lost).map_or(Ok(()), Err)
    }
}
