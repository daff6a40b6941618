//! What a boot record says of a disk (I8). Pure functions.

use std::collections::BTreeMap;

use super::{BootId, Tag, Unproven};

/// Writes of a file that its boot record may have missed: one by a process that was killed, and one by each start that failed since.
const MOST_UNSEEN_WRITES: u64 = 8;

/// The content of a valid boot record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootRecordContent {
    pub(super) boot: BootId,
    pub(super) tag: Tag,
    pub(super) files: BTreeMap<String, u64>,
}

impl BootRecordContent {
    /// Written in this boot, by the start with this tag. `files` has the sequence number of each file, by name.
    pub const fn new(boot: BootId, tag: Tag, files: BTreeMap<String, u64>) -> Self {
        Self { boot, tag, files }
    }

    /// Whether it was written in this boot.
    pub(crate) fn is_of(&self, boot: BootId) -> bool {
        self.boot == boot
    }

    /// It proves a disk if it is of this boot, has the tag on the disk, and no file there is older than it says.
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
        self.reached_by(disk)
    }

    /// Why the disk has certainly gone back in time in this boot, if it has.
    pub(crate) fn contradicts(
        &self,
        boot: BootId,
        disk: &BTreeMap<String, u64>,
    ) -> Option<Unproven> {
        self.reached_by(disk).err().filter(|_| self.is_of(boot))
    }

    /// Whether a file was written far more often than it has seen: by somebody else, such as the member from which it was copied.
    /// Its number then says nothing about what was signed here.
    pub(crate) fn is_far_behind(&self, name: &str, seq: u64) -> bool {
        self.files.get(name).is_some_and(|seen| seq > seen.saturating_add(MOST_UNSEEN_WRITES))
    }

    /// Checks that every recorded file exists on the disk and is not older.
    pub(super) fn reached_by(&self, disk: &BTreeMap<String, u64>) -> Result<(), Unproven> {
        let lost = |(name, seq): (&String, &u64)| Unproven::of(name, *seq, disk.get(name).copied());
        self.files.iter().find_map(lost).map_or(Ok(()), Err)
    }
}
