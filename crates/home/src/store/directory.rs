//! Creates and checks the directory of a store. It is synced on creation, and must stay private.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use cosigner_core::access::exposed_at;
use cosigner_core::fs::{LockFile, sync, sync_directory_of};

use super::{StoreError, wait_until_free};

const OWNER_ONLY: u32 = 0o700;

/// Name of sled's log file (sled 0.34 `config.rs`, `db_path`).
pub(super) fn database_file(path: &Path) -> PathBuf {
    path.join("db")
}

/// Creates the directory, or accepts an existing empty one.
pub(super) fn create_empty(path: &Path) -> Result<(), StoreError> {
    match DirBuilder::new().mode(OWNER_ONLY).create(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let mut entries =
                fs::read_dir(path).map_err(|error| StoreError::io("list", path, error))?;
            if entries.next().is_some() {
                return Err(StoreError::Invalid(format!(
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

/// Refuses a directory that has no database, or that other users can access.
pub(super) fn check(path: &Path) -> Result<(), StoreError> {
    let file = database_file(path);
    let exists = match fs::metadata(&file) {
        Ok(metadata) => metadata.is_file(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(StoreError::io("access", &file, error)),
    };
    if !exists {
        return Err(StoreError::Invalid(format!(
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

/// Locks the directory while its database is opened or replaced. sled's own lock is on the log file,
/// which a replacement exchanges.
pub(super) fn lock(path: &Path) -> Result<LockFile, StoreError> {
    let directory = File::open(path).map_err(|error| StoreError::io("open", path, error))?;
    wait_until_free(path, || match directory.try_lock() {
        Ok(()) => Ok(Some(())),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(StoreError::io("lock", path, error)),
    })?;
    Ok(directory.into())
}

/// Durably removes all page snapshots. The next opening reads the whole log instead.
pub(super) fn remove_snapshots(path: &Path) -> Result<(), StoreError> {
    let remove = || {
        snapshots(path)?.iter().try_for_each(fs::remove_file)?;
        sync(path)
    };
    remove().map_err(|error| StoreError::io("remove the snapshots in", path, error))
}

/// Moves the page snapshots after their log file, whose move is made durable first.
pub(super) fn move_snapshots(from: &Path, to: &Path) -> Result<(), StoreError> {
    let move_all = || {
        sync(to)?;
        for file in snapshots(from)? {
            fs::rename(&file, to.join(file.file_name().unwrap_or_default()))?;
        }
        Ok(())
    };
    move_all().map_err(|error| StoreError::io("move the snapshots to", to, error))
}

/// Removes page snapshots that sled did not finish writing because of a kill, a power cut or a full
/// disk. sled would treat such a file as the newest snapshot, and report the whole store as
/// damaged. The previous snapshot exists for as long as the new one has its temporary name.
///
/// Removes nothing while another process has the store open.
pub(super) fn remove_unfinished_snapshots(path: &Path) -> Result<(), StoreError> {
    let mut unfinished = snapshots(path).map_err(|error| StoreError::io("list", path, error))?;
    unfinished.retain(|file| file.extension().is_some_and(|suffix| suffix == "generating"));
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

/// Lists the snapshots, whether finished or not (sled 0.34 `snapshot.rs`, `write_snapshot`).
fn snapshots(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("snap.") {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Sets a new store's files to mode 0600, and syncs them, their directory and its parent.
pub(super) fn sync_new(path: &Path) -> Result<(), StoreError> {
    let sync_all = || {
        for name in ["db", "conf"] {
            let file = path.join(name);
            fs::set_permissions(&file, Permissions::from_mode(0o600))?;
            sync(&file)?;
        }
        sync(&path.join("blobs"))?;
        sync(path)?;
        sync_directory_of(path)
    };
    sync_all().map_err(|error| StoreError::io("sync", path, error))
}

/// Opens a separate handle to the database file. An `fdatasync` on it also covers sled's writes.
pub(super) fn open_database_file(path: &Path) -> Result<File, StoreError> {
    let file = database_file(path);
    OpenOptions::new()
        .read(true)
        .write(true)
        .open(&file)
        .map_err(|error| StoreError::io("open", &file, error))
}
