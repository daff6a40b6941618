//! Opens and locks boot records and lock files, and checks their location: it must be in memory and
//! private to its owner.
//!
//! A [boot record] on a disk could be rolled back together with the files that it checks. The
//! `owner` argument is a hash that identifies a home directory, not a Unix user.
//!
//! [boot record]: crate::watermark::BootRecord

use std::fs::{DirBuilder, File, Metadata, OpenOptions, TryLockError};
use std::io::{self, Read as _};
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{Gid, OFlags, StatFs, Uid, fchown, fstatfs};
use rustix::process::geteuid;

use super::BootRecordError;
use super::format::ENTRY_BYTES;
use crate::fs::LockFile;

/// `TMPFS_MAGIC` and `RAMFS_MAGIC` of `linux/magic.h`.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];
/// The extension of boot records.
const EXTENSION: &str = "witness";
/// The maximum length of a boot record plus one byte, which is enough to detect a longer file.
const MAX_READ_BYTES: u64 = (ENTRY_BYTES as u64) * 65_536 + 1;

/// The name of an owner's boot record. A copy of the home directory gets the same name, so the two
/// cannot run concurrently.
pub(super) fn file_name(owner: &[u8; 32]) -> String {
    let prefix: Vec<u8> = owner.iter().copied().take(8).collect();
    format!("cosigner-{}.{EXTENSION}", hex::encode(prefix))
}

/// The name of the lock for a watermark file.
pub(super) fn lock_name(name: &str) -> String {
    format!("{name}.lock")
}

/// Whether another process holds this lock exclusively.
pub(super) fn is_locked_exclusively(lock: &Path) -> bool {
    let file = File::open(lock).map(LockFile::from);
    file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// When a cluster's ID was last written to this lock file.
pub(super) fn shared_since(lock: &Path) -> Option<SystemTime> {
    lock.metadata().ok().filter(|metadata| metadata.len() > 0)?.modified().ok()
}

/// Opens and locks the file. Creates it and its directory if they are missing.
pub(super) fn open(dir: &Path, path: &Path) -> Result<LockFile, BootRecordError> {
    check_directory(dir)?;
    open_in(dir, path, Sharing::Nobody)
}

/// Who else may hold a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// No other process.
    Nobody,
    /// The cosigners of the cluster with this ID.
    MembersOf([u8; 32]),
}

/// Like [`open`], for a directory that has already been checked.
pub(super) fn open_in(
    dir: &Path,
    path: &Path,
    sharing: Sharing,
) -> Result<LockFile, BootRecordError> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    // Do not follow a symlink, which could lead to a disk.
    options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    let file = LockFile::from(options.open(path).map_err(BootRecordError::io(path, "open"))?);

    check_in_memory(path, &file)?;
    chown_to_directory_owner(dir, &file)
        .map_err(BootRecordError::io(path, "change the owner of"))?;

    lock(&file, sharing).map_err(|error| match error {
        TryLockError::WouldBlock => BootRecordError::InUse { path: path.to_owned() },
        TryLockError::Error(source) => BootRecordError::io(path, "lock")(source),
    })?;

    // Check under the lock: the file could have been removed since it was opened.
    let metadata = file.metadata().map_err(BootRecordError::io(path, "inspect"))?;
    if !metadata.is_file() || metadata.nlink() != 1 {
        return Err(BootRecordError::NotPlain { path: path.to_owned() });
    }
    check_mode(path, &metadata, 0o600)?;
    Ok(file)
}

/// Takes an exclusive or shared lock. The first cosigner of a cluster to take a shared lock writes
/// the cluster's ID to the file, and later ones must match it.
fn lock(file: &File, sharing: Sharing) -> Result<(), TryLockError> {
    let Sharing::MembersOf(cluster) = sharing else { return file.try_lock() };

    for _ in 0..MAX_LOCK_ATTEMPTS {
        if file.try_lock().is_ok() {
            let written = file.set_len(0).and_then(|()| file.write_all_at(&cluster, 0));
            written.map_err(TryLockError::Error)?;
            // Downgrade the exclusive lock to a shared one.
            return file.try_lock_shared();
        }

        if file.try_lock_shared().is_ok() {
            let mut stored_cluster = [0; 32];
            let is_ours =
                file.read_exact_at(&mut stored_cluster, 0).is_ok() && stored_cluster == cluster;
            return if is_ours { Ok(()) } else { Err(TryLockError::WouldBlock) };
        }

        // Another cosigner may be writing the cluster's ID.
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    Err(TryLockError::WouldBlock)
}

/// How often a cosigner tries to take a shared lock.
const MAX_LOCK_ATTEMPTS: usize = 10;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// When root runs a command, the file must still belong to the service user, who owns the
/// directory.
fn chown_to_directory_owner(dir: &Path, file: &File) -> io::Result<()> {
    let dir = dir.metadata()?;
    let metadata = file.metadata()?;
    if geteuid().is_root() && metadata.uid() != dir.uid() {
        fchown(file, Some(Uid::from_raw(dir.uid())), Some(Gid::from_raw(dir.gid())))?;
    }
    Ok(())
}

/// All boot records in a directory, of any owner.
pub(super) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = dir.read_dir()?.map(|entry| entry.map(|entry| entry.path()));
    let paths: io::Result<Vec<PathBuf>> = paths.collect();
    let is_boot_record =
        |path: &PathBuf| path.extension().is_some_and(|extension| extension == EXTENSION);
    paths.map(|paths| paths.into_iter().filter(is_boot_record).collect())
}

/// Reads the whole file. The last write is complete even if its process was killed.
pub(super) fn read(file: &File) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    file.take(MAX_READ_BYTES).read_to_end(&mut content)?;
    Ok(content)
}

/// Refuses a directory that other users can write to, because they could remove the file and its
/// lock. Other users may read the directory: it holds no secret, and systemd makes it
/// world-readable.
fn check_directory(dir: &Path) -> Result<(), BootRecordError> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(BootRecordError::io(dir, "make")(error));
        }
        _ => {}
    }

    let opened = File::open(dir).map_err(BootRecordError::io(dir, "open"))?;
    check_in_memory(dir, &opened)?;
    let metadata = opened.metadata().map_err(BootRecordError::io(dir, "inspect"))?;
    check_mode(dir, &metadata, 0o755)
}

/// Refuses any permission for the group or for others that is not in `allowed`.
fn check_mode(path: &Path, metadata: &Metadata, allowed: u32) -> Result<(), BootRecordError> {
    let mode = metadata.permissions().mode() & 0o7777;
    if mode & 0o077 & !allowed == 0 {
        return Ok(());
    }
    Err(BootRecordError::Mode { path: path.to_owned(), mode, allowed })
}

fn check_in_memory(path: &Path, file: &File) -> Result<(), BootRecordError> {
    let StatFs { f_type, .. } =
        fstatfs(file).map_err(|error| BootRecordError::io(path, "inspect")(error.into()))?;
    // The type of this field differs between architectures, but its values always fit in 32 bits.
    let found = f_type as u32;
    if IN_MEMORY.contains(&found) {
        return Ok(());
    }
    Err(BootRecordError::NotInMemory { path: path.to_owned(), found })
}
