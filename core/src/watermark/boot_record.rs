//! The boot record: a file in memory with the sequence number of each watermark file. It shows the
//! next start whether the disk was rolled back (I8).
//!
//! Each write to a watermark file raises its sequence number. Each start with a current disk stores
//! its [tag] on the disk and in the boot record.
//!
//! The boot record proves that a disk is current if three conditions hold: it was written in this
//! boot, it has the tag of the last start from this disk, and no file on the disk is older than it
//! records. Only a process whose disk is known to be current may write it, or one whose disk has a
//! [waiting record](crate::state_current::WaitingRecord). Any other process *disowns* it: it clears
//! the tag and keeps the sequence numbers.
//!
//! A reboot erases the boot record, and a VM snapshot with memory rolls it back with the disk.
//! Without proof, a cosigner in a cluster runs state recovery. A standalone signer has no peers, so
//! it only checks whether a boot record contradicts its disk.
//!
//! [tag]: crate::watermark::Tag

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

mod boot;
mod content;
mod fault;
mod file;
mod format;
mod place;
mod slot;
#[cfg(test)]
mod tests;

pub use boot::{BootId, Tag};
pub use content::BootRecordContent;
pub use fault::{BootRecordError, Unproven};
#[cfg(fuzzing)]
pub use format::fuzz_boot_record;
pub use place::Sharing;
pub use slot::BootRecordSlot;

use file::BootRecordFile;

/// The boot record of one state directory, locked, with the content that the previous process left.
///
/// A boot record is a file in memory with the sequence number of each watermark file, and the
/// [`Tag`] of the start that wrote it. It survives a restore of the disk, but not a reboot. It
/// [proves](Self::proves) a disk if it shows that no write was lost, and
/// [contradicts](Self::contradicts) a disk if it shows a lost write. It may do neither.
///
/// Released names, such as the file's extension and some error variants, call it the *witness*.
#[derive(Debug)]
pub struct BootRecord {
    path: PathBuf,
    file: Arc<BootRecordFile>,
    /// A hash that identifies the home directory, and is the same for all copies of it.
    owner: [u8; 32],
    boot: BootId,
    /// The content that the previous process left, if it is valid.
    previous: Option<BootRecordContent>,
}

/// The lock on this process's boot record. It lasts until this and all slots are dropped.
#[derive(Debug)]
pub struct BootRecordLock {
    locked: Arc<BootRecordFile>,
}

impl BootRecordLock {
    /// Recreates the boot record if it was removed. Each write does so, too.
    ///
    /// # Errors
    /// An error if another process has created it in the meantime. Only one of the two may sign.
    pub fn renew(&self) -> std::io::Result<()> {
        self.locked.ensure_exists().map(drop)
    }
}

impl BootRecord {
    /// Opens, locks and reads the boot record of an owner, and creates it if it is missing. `owner`
    /// distinguishes the home directories that share `dir`. It is a hash that is the same for every
    /// copy of a home directory.
    ///
    /// # Errors
    /// [`BootRecordError`] if the directory is not in memory, if other users can write to it or use
    /// the file, if another process has the file open, or on an I/O error.
    pub fn open(dir: &Path, owner: &[u8; 32]) -> Result<Self, BootRecordError> {
        let boot = BootId::present().map_err(|source| BootRecordError::NoBootId { source })?;
        Self::open_in_boot(dir, owner, boot)
    }

    /// Like [`Self::open`], but for the given boot.
    ///
    /// # Errors
    /// [`BootRecordError`] as for [`Self::open`].
    #[doc(hidden)]
    pub fn open_in_boot(
        dir: &Path,
        owner: &[u8; 32],
        boot: BootId,
    ) -> Result<Self, BootRecordError> {
        let path = dir.join(place::file_name(owner));
        let file = BootRecordFile::open(dir, path.clone())?;
        let content = file.read().map_err(BootRecordError::io(&path, "read"))?;
        let previous = format::from_bytes(&content, owner);
        Ok(Self { path, file: Arc::new(file), owner: *owner, boot, previous })
    }

    /// Takes the lock for a watermark file's name, which applies across all owners. A whole key may
    /// be in several home directories, and the lock keeps a standalone signer from signing for its
    /// chain concurrently with any other process. The cosigners of one cluster share the lock.
    ///
    /// # Errors
    /// [`BootRecordError::InUse`] if another process holds a conflicting lock, or an I/O error.
    pub fn lock_file(&self, name: &str, sharing: Sharing) -> Result<(), BootRecordError> {
        self.file.lock(&place::lock_name(name), sharing)
    }

    /// Keeps the boot record and the keys locked, even if [`Self::begin`] fails.
    #[doc(hidden)]
    pub fn lock(&self) -> BootRecordLock {
        BootRecordLock { locked: Arc::clone(&self.file) }
    }

    /// Whether this owner has a boot record in `dir`. Unlike [`Self::open`], this creates none.
    pub fn is_in(dir: &Path, owner: &[u8; 32]) -> bool {
        dir.join(place::file_name(owner)).exists()
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Checks whether the disk is current. `tag` is the tag of the last start on the disk, `disk`
    /// the sequence number of each file by name. Files that only the disk has were created later
    /// and do not matter.
    ///
    /// Read `tag` and `disk` before anything is written to the disk. Every write raises a sequence
    /// number and can thus hide a loss, including the rewrite during opening. A start without proof
    /// must therefore also renew the tag on the disk before it opens a file.
    ///
    /// # Errors
    /// [`Unproven`] with the reason. Only the peers then know what was signed.
    pub fn proves(&self, tag: &Tag, disk: &BTreeMap<String, u64>) -> Result<(), Unproven> {
        self.previous.as_ref().ok_or(Unproven::NoWitness)?.proves(self.boot, tag, disk)
    }

    /// The content that the previous process left, if it is valid.
    pub const fn content(&self) -> Option<&BootRecordContent> {
        self.previous.as_ref()
    }

    /// Whether it was written since this machine booted.
    pub fn is_of_this_boot(&self) -> bool {
        self.previous.as_ref().is_some_and(|content| content.boot == self.boot)
    }

    /// Returns the evidence that the disk was rolled back, if there is any. This is for a
    /// standalone signer, which has no peers to ask and otherwise trusts its disk. Read `disk`
    /// before a file is opened, as for [`Self::proves`].
    pub fn contradicts(&self, disk: &BTreeMap<String, u64>) -> Option<Unproven> {
        self.previous.as_ref()?.contradicts(self.boot, disk)
    }

    /// Like [`Self::contradicts`], but checks the boot records of other owners in the same
    /// directory. They may come from the same signer when it had a different set of keys. Files
    /// that this disk lacks are ignored, because they may belong to another signer.
    pub fn contradicted_by_other_owners(
        &self,
        disk: &BTreeMap<String, u64>,
    ) -> Option<(PathBuf, Unproven)> {
        let mut boot_records = Self::all_in(self.path.parent()?, self.boot);
        boot_records.find_map(|(path, mut content)| {
            content.files.retain(|name, _| path != self.path && disk.contains_key(name));
            Some((path, content.check_no_lost_writes(disk).err()?))
        })
    }

    /// Merges the sequence numbers on `disk` with those that this boot record has from the current
    /// boot. A standalone signer needs this, because it has no peers that remember a missing file.
    ///
    /// A rolled-back file gets the recorded number plus one. It thus still counts as rolled back,
    /// and so does every earlier copy of it.
    pub fn merge_counts(&self, disk: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
        let content = self.previous.iter().filter(|content| content.boot == self.boot);
        let mut merged: BTreeMap<String, u64> =
            content.flat_map(|content| content.files.clone()).collect();

        for (name, seq) in disk {
            let known = merged.entry(name).or_default();
            *known = if *known > seq { known.saturating_add(1) } else { seq };
        }
        merged
    }

    /// The sequence numbers in every boot record of the current boot in `dir`, for all owners.
    pub fn writes_in(dir: &Path) -> impl Iterator<Item = BTreeMap<String, u64>> {
        let all = BootId::present().into_iter().flat_map(|boot| Self::all_in(dir, boot));
        all.map(|(_, found)| found.files)
    }

    /// Checks that no standalone signer with its boot record in `dir` holds the
    /// [lock](Self::lock_file) of a file.
    ///
    /// # Errors
    /// [`BootRecordError::InUse`].
    pub fn check_unlocked_in(dir: &Path, name: &str) -> Result<(), BootRecordError> {
        let path = dir.join(place::lock_name(name));
        if place::is_locked_exclusively(&path) {
            Err(BootRecordError::InUse { path })
        } else {
            Ok(())
        }
    }

    /// When a cluster whose boot records are in `dir` last started to sign with a file.
    #[must_use]
    pub fn shared_since(dir: &Path, name: &str) -> Option<SystemTime> {
        place::shared_since(&dir.join(place::lock_name(name)))
    }

    /// Whether a standalone signer has started with this file in the current boot. The tag shows
    /// that. An entry alone does not, because commands also record their writes, even on a stale
    /// disk.
    #[must_use]
    pub fn has_started_in(dir: &Path, name: &str) -> bool {
        let Ok(boot) = BootId::present() else { return false };
        Self::all_in(dir, boot)
            .any(|(_, content)| content.tag == Tag::STANDALONE && content.files.contains_key(name))
    }

    /// The tag that a command on a standalone signer must write back: the existing tag if it is
    /// from the current boot, and otherwise [`Tag::NONE`].
    pub fn preserved_tag(&self) -> Tag {
        let content = self.previous.as_ref().filter(|content| content.boot == self.boot);
        content.map_or(Tag::NONE, |content| content.tag)
    }

    /// The boot records of all owners in `dir` that were written in `boot`.
    fn all_in(dir: &Path, boot: BootId) -> impl Iterator<Item = (PathBuf, BootRecordContent)> {
        place::list(dir).unwrap_or_default().into_iter().filter_map(move |path| {
            let bytes = File::open(&path).ok().and_then(|file| place::read(&file).ok())?;
            let content =
                format::from_bytes_of_any_owner(&bytes).filter(|content| content.boot == boot)?;
            Some((path, content))
        })
    }

    /// Clears the tag and keeps the sequence numbers. The boot record can then no longer show that
    /// a disk is current, but it still detects a rollback.
    ///
    /// A start without proof must call this before it answers any peer. If the disk were later
    /// rolled back to before that start, it would have forgotten those answers, and the old boot
    /// record would still prove it.
    ///
    /// # Errors
    /// [`BootRecordError::StillProves`] on an I/O error. This process must then release no
    /// signature share and answer no peer.
    pub fn disown(&self) -> Result<(), BootRecordError> {
        let Some(content) = &self.previous else { return Ok(()) };
        let entries = u16::try_from(content.files.len()).unwrap_or(u16::MAX);
        let header = format::header(entries, content.boot, Tag::NONE, &self.owner);
        let still_proves =
            |source| BootRecordError::StillProves { path: self.path.clone(), source };
        self.file.write_at(&header, 0).map_err(still_proves)
    }

    /// Starts the boot record of this process. The disk must be known to be current, from the old
    /// boot record, the peers or the operator. `tag` is already on the disk. `disk` has
    /// every file that will be written. Each gets a slot: the handle that updates its entry.
    ///
    /// If this fails, the process has no boot record. The old one is [disowned](Self::disown),
    /// because it will miss the writes of this process.
    ///
    /// # Errors
    /// [`BootRecordError::StillProves`] as for [`Self::disown`]. Other errors if there are too many
    /// files, if a name is invalid, or on an I/O error.
    pub fn begin(
        self,
        tag: &Tag,
        disk: &BTreeMap<String, u64>,
    ) -> Result<(BootRecordLock, BTreeMap<String, BootRecordSlot>), BootRecordError> {
        let slots = self.replace(tag, disk)?;
        Ok((BootRecordLock { locked: self.file }, slots))
    }

    /// Like [`Self::begin`], for a disk that has a waiting record, and so is not proven by a match.
    /// Drop the slots before calling [`Self::begin`].
    ///
    /// # Errors
    /// As for [`Self::begin`].
    #[doc(hidden)]
    pub fn begin_waiting(
        &mut self,
        tag: &Tag,
        disk: &BTreeMap<String, u64>,
    ) -> Result<BTreeMap<String, BootRecordSlot>, BootRecordError> {
        let slots = self.replace(tag, disk)?;
        self.previous = Some(BootRecordContent::new(self.boot, *tag, disk.clone()));
        Ok(slots)
    }

    fn replace(
        &self,
        tag: &Tag,
        disk: &BTreeMap<String, u64>,
    ) -> Result<BTreeMap<String, BootRecordSlot>, BootRecordError> {
        // A cosigner that keeps its tag must still find it if it is killed here.
        if *tag != Tag::STANDALONE && *tag == self.preserved_tag() {
            return self.write(tag, disk).or_else(|error| self.disown().and(Err(error)));
        }
        self.disown()?;
        self.write(tag, disk)
    }

    fn write(
        &self,
        tag: &Tag,
        disk: &BTreeMap<String, u64>,
    ) -> Result<BTreeMap<String, BootRecordSlot>, BootRecordError> {
        let found = disk.len();
        let entries =
            u16::try_from(found).map_err(|_| BootRecordError::TooMany { found, most: u16::MAX })?;

        let header = format::header(entries, self.boot, *tag, &self.owner);
        let mut content = header.to_vec();
        let mut slots = BTreeMap::new();
        for (name, seq) in disk {
            let slot = BootRecordSlot::new(&self.file, content.len() as u64, name, *seq);
            let slot = slot.ok_or_else(|| BootRecordError::Name { name: name.clone() })?;
            content.extend(slot.entry());
            slots.insert(name.clone(), slot);
        }

        // The same files get the same offsets, and overwriting them works even if memory is full. If
        // the process is killed here, the boot record still contradicts an older disk.
        if self.previous.as_ref().is_some_and(|previous| previous.files.keys().eq(disk.keys())) {
            let noted =
                slots.values_mut().zip(disk.values()).try_for_each(|(it, seq)| it.note(*seq));
            let written = noted.and_then(|()| self.file.write_at(&header, 0));
            written.map_err(BootRecordError::io(&self.path, "write"))?;
        } else {
            self.file.replace(&content)?;
        }
        Ok(slots)
    }
}
