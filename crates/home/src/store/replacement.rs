//! Replaces the database of a store with a new one, and overwrites the old one.
//!
//! sled keeps old pages, so a deleted value can still be read from the disk. The new database is
//! written to a spare directory inside the store's own, and the two log files are exchanged
//! atomically. The directory itself stays, so it may be a mount point or the target of a symlink.
//!
//! A snapshot belongs to one log file, and would corrupt the other. The snapshots are therefore
//! absent during the exchange, and both logs are first read without them. After a crash at any
//! point, the store is either the complete old database or the complete new one, also for earlier
//! releases. [`remove_spare`] then removes the other.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cosigner_core::fs::{overwrite, overwrite_file, sync, sync_directory_of};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::directory::{self, database_file};
use super::{Store, StoreError};

/// No operator would give this name to a backup, which would be removed.
const SPARE: &str = "to-be-removed";

impl Store {
    /// Replaces this store, whose directory is `path`. `write` creates the new store at the path
    /// that it is given, and `verify` opens and checks it there. No clone may be written to again.
    ///
    /// After an error, the store is still complete, in its old or new form.
    pub fn replace<E: From<StoreError>>(
        self,
        path: &Path,
        write: impl FnOnce(&Path) -> Result<(), E>,
        verify: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<(), E> {
        let _lock = directory::lock(path)?;

        let replaced = self.prepare(path, write, verify).and_then(|()| {
            exchange(path)?;
            Ok(directory::move_snapshots(&new_store(path), path)?)
        });

        // After an error, the spare directory holds the new database instead of the old one.
        let removed = remove_spare_locked(path);
        // Earlier releases ignore the directory's lock, so keep the old log locked until it is gone.
        drop(self);
        replaced.and(removed.map_err(E::from))
    }

    /// Does everything before the exchange.
    fn prepare<E: From<StoreError>>(
        &self,
        path: &Path,
        write: impl FnOnce(&Path) -> Result<(), E>,
        verify: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<(), E> {
        remove_spare_locked(path)?;
        directory::create_empty(&path.join(SPARE))?;

        let new = new_store(path);
        write(&new)?;
        directory::remove_snapshots(&new)?;
        verify(&new)?;

        self.check_log_alone(path)?;
        // Reading may have queued writes, which must not reach the old log after it is overwritten.
        self.database.flush()?;
        Ok(directory::remove_snapshots(path)?)
    }

    /// Checks on a copy that the log has every entry without its snapshot.
    fn check_log_alone(&self, path: &Path) -> Result<(), StoreError> {
        let copy = path.join(SPARE).join("copy");
        directory::create_empty(&copy)?;
        fs::copy(database_file(path), database_file(&copy))
            .map_err(|error| StoreError::io("copy the database in", path, error))?;

        if Self::open(&copy)?.all_entries()? != self.all_entries()? {
            return Err(StoreError::Invalid(format!(
                "the database at {} is incomplete without its snapshot, so it was not changed. \
                 Make a backup, and check the disk for errors",
                path.display()
            )));
        }
        Ok(())
    }
}

fn new_store(path: &Path) -> PathBuf {
    path.join(SPARE).join("new")
}

/// Atomically swaps the log files of the store and of its replacement.
fn exchange(path: &Path) -> Result<(), StoreError> {
    let (new, old) = (database_file(&new_store(path)), database_file(path));
    let exchanged = match renameat_with(CWD, &new, CWD, &old, RenameFlags::EXCHANGE) {
        // The file system or the kernel cannot exchange files.
        Err(Errno::INVAL | Errno::NOSYS) => rename_and_overwrite(&new, &old),
        exchanged => exchanged.map_err(io::Error::from),
    };
    exchanged.map_err(|error| StoreError::io("replace", &old, error))
}

/// Renames `new` to `old`, and overwrites the replaced file. Unlike an exchange, a crash can leave
/// its content in the disk's free space.
fn rename_and_overwrite(new: &Path, old: &Path) -> io::Result<()> {
    let replaced = fs::OpenOptions::new().write(true).open(old)?;
    fs::rename(new, old)?;
    sync_directory_of(old)?;
    overwrite_file(replaced)
}

/// Removes what an interrupted replacement of the store at `path` has left.
pub fn remove_spare(path: &Path) -> Result<(), StoreError> {
    // Without a database, a spare one may be the last copy. A standalone signer has neither.
    let database = database_file(path);
    if !database.try_exists().map_err(|error| StoreError::io("access", &database, error))? {
        return Ok(());
    }

    let _lock = directory::lock(path)?;
    remove_spare_locked(path)
}

fn remove_spare_locked(path: &Path) -> Result<(), StoreError> {
    let path = path.canonicalize().map_err(|error| StoreError::io("access", path, error))?;

    // Version 0.4.0 and earlier ones exchanged whole directories, and left the spare one beside.
    for spare in [path.join(SPARE), path.with_extension(SPARE)] {
        wipe(&spare).map_err(|error| StoreError::io("overwrite and remove", &spare, error))?;
    }
    Ok(())
}

/// Overwrites and removes a spare directory, because most file systems leave the content of
/// removed files on the disk.
fn wipe(spare: &Path) -> io::Result<()> {
    if !spare.try_exists()? {
        return Ok(());
    }

    // Make the exchange durable first, so that a power cut cannot turn the overwritten database
    // back into the store's.
    sync_directory_of(spare)?;
    overwrite_all(spare)?;
    fs::remove_dir_all(spare)?;
    sync_directory_of(spare)
}

fn overwrite_all(directory: &Path) -> io::Result<()> {
    sync(directory)?;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() { overwrite_all(&path)? } else { overwrite(&path)? }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
