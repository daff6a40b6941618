//! The boot record: a file in memory with the sequence number of each watermark file. It shows the
//! next start whether the disk has gone back in time (I8).
//!
//! It proves that a disk is current under three conditions: it was written in this boot; it has the
//! tag of the last start from this disk; and no file on the disk is older than it records. In every
//! other case the peers are asked. Only a process whose disk is known to be current may write it.
//! Any other process invalidates it.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

mod boot;
mod content;
mod fault;
mod format;
mod kept;
mod place;
mod slot;
#[cfg(test)]
mod tests;

pub use boot::{BootId, Tag};
pub use content::BootRecordContent;
pub use fault::{BootRecordError, Unproven};
pub use place::Sharing;
pub use slot::BootRecordSlot;

use format::ENTRY_BYTES;
use kept::Kept;

/// The boot record of one state directory, locked, with the content that the previous process left.
#[derive(Debug)]
pub struct BootRecord {
    path: PathBuf,
    file: Arc<Kept>,
    owner: [u8; 32],
    boot: BootId,
    found: Option<BootRecordContent>,
}

/// The lock on this process's boot record. It lasts until this and all slots are dropped.
#[derive(Debug)]
pub struct BootRecordLock {
    locked: Arc<Kept>,
}

impl BootRecordLock {
    /// Makes the boot record anew if somebody has removed it. Each write does so, too.
    ///
    /// # Errors
    /// If another process has taken its place: only one of the two may sign.
    pub fn renew(&self) -> std::io::Result<()> {
        self.locked.present().map(drop)
    }
}

impl BootRecord {
    /// Opens, locks and reads the boot record of an owner, and creates it if it is missing. `owner`
    /// tells apart the homes that share the directory. It is a hash that a copy of this home also
    /// has.
    ///
    /// # Errors
    /// [`BootRecordError`] if the directory is not in memory, if other users can write to it or use
    /// the file, if another process has it open, or if the system refuses.
    pub fn open(dir: &Path, owner: &[u8; 32]) -> Result<Self, BootRecordError> {
        let boot = BootId::present().map_err(|source| BootRecordError::NoBootId { source })?;
        Self::open_in_boot(dir, owner, boot)
    }

    /// The same for a given boot.
    ///
    /// # Errors
    /// [`BootRecordError`] as for [`Self::open`].
    pub(crate) fn open_in_boot(
        dir: &Path,
        owner: &[u8; 32],
        boot: BootId,
    ) -> Result<Self, BootRecordError> {
        let path = dir.join(place::file_name(owner));
        let file = Kept::open(dir, path.clone())?;
        let content = file.read().map_err(BootRecordError::io(&path, "read"))?;
        let found = format::from_bytes(&content, owner);
        Ok(Self { path, file: Arc::new(file), owner: *owner, boot, found })
    }

    /// Keeps a node alone with this whole key and chain from signing beside other processes, of whatever owner: its key may be
    /// in several homes. Members of a cluster share the lock.
    ///
    /// # Errors
    /// [`BootRecordError::InUse`] if one does, or the system's.
    pub fn lock_file(&self, name: &str, sharing: Sharing) -> Result<(), BootRecordError> {
        self.file.lock(&place::lock_name(name), sharing)
    }

    /// Whether this owner has a boot record in a directory. Unlike [`Self::open`], this makes none.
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
    /// Read `tag` and `disk` before anything is written there. Every write raises a sequence
    /// number, also the rewrite at opening, and so can hide a loss. A start without proof must
    /// therefore also renew the tag on the disk before it opens a file.
    ///
    /// # Errors
    /// [`Unproven`] with the reason. Only the peers can then tell what was signed.
    pub fn proves(&self, tag: &Tag, disk: &BTreeMap<String, u64>) -> Result<(), Unproven> {
        self.found.as_ref().ok_or(Unproven::NoWitness)?.proves(self.boot, tag, disk)
    }

    /// What the process before has left in it, if that is whole.
    pub const fn content(&self) -> Option<&BootRecordContent> {
        self.found.as_ref()
    }

    /// Whether it was written since this machine booted.
    pub fn is_of_this_boot(&self) -> bool {
        self.found.as_ref().is_some_and(|found| found.boot == self.boot)
    }

    /// Returns why the disk has certainly gone back in time, if it has. This is for a node alone,
    /// which has no peers to ask and otherwise trusts its disk. Read `disk` before a file is
    /// opened, as for [`Self::proves`].
    pub fn contradicts(&self, disk: &BTreeMap<String, u64>) -> Option<Unproven> {
        self.found.as_ref()?.contradicts(self.boot, disk)
    }

    /// The same by the boot records of other owners in the same directory. They may belong to this
    /// node with more or fewer keys. Files that this disk does not have are ignored: they may be
    /// another node's.
    pub fn contradicted_beside(&self, disk: &BTreeMap<String, u64>) -> Option<(PathBuf, Unproven)> {
        let mut all = Self::all_in(self.path.parent()?, self.boot);
        all.find_map(|(path, mut found)| {
            found.files.retain(|name, _| path != self.path && disk.contains_key(name));
            Some((path, found.reached_by(disk).err()?))
        })
    }

    /// What is on a disk, and what was there when this boot record was written: for a node alone, which has nobody else who
    /// remembers a file that is gone. What has gone back in time there stays so, and no earlier copy of it fits either.
    pub fn with_gone(&self, disk: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
        let found = self.found.iter().filter(|found| found.boot == self.boot);
        let mut all: BTreeMap<String, u64> = found.flat_map(|found| found.files.clone()).collect();
        for (name, seq) in disk {
            let known = all.entry(name).or_default();
            *known = if *known > seq { known.saturating_add(1) } else { seq };
        }
        all
    }

    /// How often each file was written in this boot, as each boot record in this directory says, of whatever owner.
    pub fn writes_in(dir: &Path) -> impl Iterator<Item = BTreeMap<String, u64>> {
        let all = BootId::present().into_iter().flat_map(|boot| Self::all_in(dir, boot));
        all.map(|(_, found)| found.files)
    }

    /// Refuses if a node alone that keeps its boot record in this directory holds the [lock](Self::lock_file) of a file.
    ///
    /// # Errors
    /// [`BootRecordError::InUse`].
    pub fn check_unlocked_in(dir: &Path, name: &str) -> Result<(), BootRecordError> {
        let path = dir.join(place::lock_name(name));
        if place::is_held_alone(&path) { Err(BootRecordError::InUse { path }) } else { Ok(()) }
    }

    /// When members of a cluster that keep their boot records in this directory last began to sign with a file.
    #[must_use]
    pub fn shared_since(dir: &Path, name: &str) -> Option<SystemTime> {
        place::shared_since(&dir.join(place::lock_name(name)))
    }

    /// Whether a node alone has started with this file in this boot. Commands note what they write, too, also on a disk that is old.
    #[must_use]
    pub fn has_started_in(dir: &Path, name: &str) -> bool {
        let Ok(boot) = BootId::present() else { return false };
        Self::all_in(dir, boot)
            .any(|(_, found)| found.tag == Tag::ALONE && found.files.contains_key(name))
    }

    /// The tag with which a command of a node alone leaves this boot record.
    pub fn tag_kept(&self) -> Tag {
        let found = self.found.as_ref().filter(|found| found.boot == self.boot);
        found.map_or(Tag::NOBODYS, |found| found.tag)
    }

    /// The boot records of all owners in a directory that are of this boot.
    fn all_in(dir: &Path, boot: BootId) -> impl Iterator<Item = (PathBuf, BootRecordContent)> {
        place::list(dir).unwrap_or_default().into_iter().filter_map(move |path| {
            let content = File::open(&path).ok().and_then(|file| place::read(&file).ok())?;
            let found = format::of_anybody(&content).filter(|found| found.boot == boot)?;
            Some((path, found))
        })
    }

    /// Invalidates the boot record: from now on it proves no disk, but still contradicts one that
    /// has gone back. A start without proof must call this before it answers any peer. If the disk
    /// were later put back to before that start, it would have forgotten those answers, and the old
    /// boot record would still prove it.
    ///
    /// # Errors
    /// [`BootRecordError::StillProves`] if the system refuses. This process must then give no share
    /// and no answer.
    pub fn disown(&self) -> Result<(), BootRecordError> {
        let Some(found) = &self.found else { return Ok(()) };
        let entries = u16::try_from(found.files.len()).unwrap_or(u16::MAX);
        let header = format::header(entries, found.boot, Tag::NOBODYS, &self.owner);
        let refused = |source| BootRecordError::StillProves { path: self.path.clone(), source };
        self.file.write_at(&header, 0).map_err(refused)
    }

    /// Begins the boot record of this process. Its disk must be known to be current, by the old
    /// boot record, the peers or the operator. `tag` is new and already on the disk. `disk` has
    /// every file that will be written; each gets a slot. If this fails, the process has no boot
    /// record, and the old one is [disowned](Self::disown), because it will miss the writes of this
    /// process.
    ///
    /// # Errors
    /// [`BootRecordError::StillProves`] as for [`Self::disown`]. Other errors if there are too many
    /// files, if a name is invalid, or if the system refuses.
    pub fn begin(
        self,
        tag: &Tag,
        disk: &BTreeMap<String, u64>,
    ) -> Result<(BootRecordLock, BTreeMap<String, BootRecordSlot>), BootRecordError> {
        self.disown()?;
        let header = self.header(tag, disk)?;
        let slots = self.write_entries(disk)?;
        self.file.write_at(&header, 0).map_err(BootRecordError::io(&self.path, "write"))?;
        Ok((BootRecordLock { locked: self.file }, slots))
    }

    fn header(
        &self,
        tag: &Tag,
        disk: &BTreeMap<String, u64>,
    ) -> Result<[u8; ENTRY_BYTES], BootRecordError> {
        let found = disk.len();
        let entries =
            u16::try_from(found).map_err(|_| BootRecordError::TooMany { found, most: u16::MAX })?;
        Ok(format::header(entries, self.boot, *tag, &self.owner))
    }

    /// Writes the entries, but no header: with other files than before, the file is no valid boot record yet. This also
    /// reserves all the memory that the entries need.
    fn write_entries(
        &self,
        disk: &BTreeMap<String, u64>,
    ) -> Result<BTreeMap<String, BootRecordSlot>, BootRecordError> {
        let mut slots = BTreeMap::new();
        let mut offset = ENTRY_BYTES as u64;
        for (name, seq) in disk {
            let slot = BootRecordSlot::new(&self.file, offset, name, *seq);
            let slot = slot.ok_or_else(|| BootRecordError::Name { name: name.clone() })?;
            slots.insert(name.clone(), (slot, *seq));
            offset = offset.saturating_add(ENTRY_BYTES as u64);
        }
        // The same files have the same places: a process that is killed here leaves what contradicts an older disk.
        let is_same = self.found.as_ref().is_some_and(|found| found.files.keys().eq(disk.keys()));
        if is_same { Ok(()) } else { self.invalidate() }
            .and_then(|()| slots.values_mut().try_for_each(|(slot, seq)| slot.note(*seq)))
            .map_err(BootRecordError::io(&self.path, "write"))?;
        Ok(slots.into_iter().map(|(name, (slot, _))| (name, slot)).collect())
    }

    /// Empties the file, so that it is no valid boot record until a header is written.
    fn invalidate(&self) -> std::io::Result<()> {
        self.file.set_len(0)
    }
}
