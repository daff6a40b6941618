//! Reads watermark files without locking them, for `state show` and for state recovery, which
//! reports all of them.

use std::fs::OpenOptions;
use std::path::Path;

use super::disk;
use super::fault::{Fault, FileError};
use super::pair::newest;
use super::slot::{EXTENSION, Stored, file_name};
use crate::types::{ChainId, KeyId};

/// A running cosigner writes one slot for each signature, so a read can overlap a write. Two reads
/// in a row rarely do.
const MAX_READ_ATTEMPTS: u32 = 5;

/// Reads one file, even while a cosigner is using it. The record may not be durable yet, so there
/// is no receipt for it.
///
/// # Errors
/// [`FileError`] if the file is missing or damaged, or belongs to another chain or key.
pub fn peek(dir: &Path, chain: &ChainId, key: &KeyId) -> Result<Stored, FileError> {
    peek_path(&dir.join(file_name(chain, key)))
}

/// Reads every watermark file in a directory, configured or not, in the order of their names.
///
/// # Errors
/// [`FileError`] if the directory cannot be read. Errors of single files are in the list.
pub fn list(dir: &Path) -> Result<Vec<Result<Stored, FileError>>, FileError> {
    let list_error = |source| FileError::new(dir, Fault::Io { action: "list", source });
    let mut paths = Vec::new();
    for entry in dir.read_dir().map_err(list_error)? {
        let path = entry.map_err(list_error)?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            paths.push(path);
        }
    }
    paths.sort();

    Ok(paths.iter().map(|path| peek_path(path)).collect())
}

fn peek_path(path: &Path) -> Result<Stored, FileError> {
    let read = || {
        let file = disk::open(path, OpenOptions::new().read(true))?;
        newest(&disk::read_whole(&file).map_err(Fault::io("read"))?)
    };

    let mut stored = read();
    for _ in 1..MAX_READ_ATTEMPTS {
        if stored.is_err() {
            stored = read();
        }
    }

    let checked = stored.and_then(|stored| {
        let expected = stored.file_name();
        if path.file_name().is_some_and(|name| name == expected.as_str()) {
            Ok(stored)
        } else {
            Err(Fault::Misnamed { expected })
        }
    });
    checked.map_err(|fault| FileError::new(path, fault))
}
