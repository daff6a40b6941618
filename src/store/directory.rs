//! The directory that a store lives in: made durable when new, private always.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::StoreError;
use crate::access::exposed_at;
use crate::fs::{sync, sync_directory_of};

const OWNER_ONLY: u32 = 0o700;

/// Name of sled's log file (sled 0.34 `config.rs`, `db_path`).
fn database_file(path: &Path) -> PathBuf {
    path.join("db")
}

/// Makes the directory, or takes one that is there and empty.
pub(super) fn make_empty(path: &Path) -> Result<(), StoreError> {
    match DirBuilder::new().mode(OWNER_ONLY).create(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let mut entries =
                fs::read_dir(path).map_err(|error| StoreError::io("list", path, error))?;
            if entries.next().is_some() {
                return Err(StoreError::Unfit(format!(
                    "{} is not empty; a database can only be created in an empty directory",
                    path.display()
                )));
            }
            fs::set_permissions(path, Permissions::from_mode(OWNER_ONLY))
                .map_err(|error| StoreError::io("set the permissions of", path, error))
        }
        Err(error) => Err(StoreError::io("create", path, error)),
    }
}

/// Refuses a directory without a database, or one that others may enter.
pub(super) fn check(path: &Path) -> Result<(), StoreError> {
    let file = database_file(path);
    let is_there = match fs::metadata(&file) {
        Ok(found) => found.is_file(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(StoreError::io("access", &file, error)),
    };
    if !is_there {
        return Err(StoreError::Unfit(format!(
            "there is no database at {}. For safety, a missing database is never replaced with an \
             empty one",
            path.display()
        )));
    }
    match exposed_at(path).map_err(|error| StoreError::io("access", path, error))? {
        Some(mode) => Err(StoreError::LooseMode { path: path.to_owned(), mode }),
        None => Ok(()),
    }
}

/// Removes what a start has left that was cut short while it wrote a snapshot of the pages, by a kill, a power
/// cut or a full disk: sled would take it for the newest snapshot, and the whole store for damaged. The one
/// before is there as long as this has its name. Nothing is removed while another process has the store open.
pub(super) fn remove_unfinished(path: &Path) -> Result<(), StoreError> {
    let unfinished = unfinished(path).map_err(|error| StoreError::io("list", path, error))?;
    if unfinished.is_empty() {
        return Ok(());
    }
    let database = open_database_file(path)?;
    match database.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(()),
        Err(TryLockError::Error(error)) => return Err(StoreError::io("lock", path, error)),
    }
    for file in unfinished {
        fs::remove_file(&file).map_err(|error| StoreError::io("remove", &file, error))?;
    }
    Ok(())
}

/// Files with the name that sled gives a snapshot until it is whole (sled 0.34 `snapshot.rs`,
/// `write_snapshot`).
fn unfinished(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Makes the names of a new store durable: files, directory, and the directory above.
pub(super) fn sync_new(path: &Path) -> Result<(), StoreError> {
    let synced = || {
        for name in ["db", "conf"] {
            let file = path.join(name);
            fs::set_permissions(&file, Permissions::from_mode(0o600))?;
            sync(&file)?;
        }
        sync(&path.join("blobs"))?;
        sync(path)?;
        sync_directory_of(path)
    };
    synced().map_err(|error| StoreError::io("sync", path, error))
}

/// Our own handle of the database file; an fdatasync through it covers sled's writes as well.
pub(super) fn open_database_file(path: &Path) -> Result<File, StoreError> {
    let file = database_file(path);
    OpenOptions::new()
        .read(true)
        .write(true)
        .open(&file)
        .map_err(|error| StoreError::io("open", &file, error))
}
