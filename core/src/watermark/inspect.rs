//! Reads watermark files without locking them, for `state show` and for state recovery, which
//! reports all of them.

use std::fs::OpenOptions;
use std::path::Path;

use super::disk;
use super::fault::{Fault, FileError};
use super::pair::newest;
use super::slot::{EXTENSION, Stored, file_name};
use crate::types::{ChainId, KeyId};

/// How often to try. A running cosigner writes one slot for each signature, so a read can fall into
/// a write, but hardly two in a row.
const READS: u32 = 5;

/// Reads one file, also while a cosigner uses it. The record may not be durable yet, so there is no
/// receipt for it.
///
/// # Errors
/// [`FileError`] if it is missing, damaged, or another chain's or key's.
pub fn peek(dir: &Path, chain: &ChainId, key: &KeyId) -> Result<Stored, FileError> {
    peek_path(&dir.join(file_name(chain, key)))
}

/// Reads every watermark file in a directory, configured or not, in the order of their names.
///
/// # Errors
/// [`FileError`] if the directory cannot be read. Errors of single files are in the list.
pub fn list(dir: &Path) -> Result<Vec<Result<Stored, FileError>>, FileError> {
    let failed = |source| FileError::new(dir, Fault::Io { action: "list", source });
    let mut paths = Vec::new();
    for entry in dir.read_dir().map_err(failed)? {
        let path = entry.map_err(failed)?.path();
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
    for _ in 1..READS {
        if stored.is_err() {
            stored = read();
        }
    }
    let named = stored.and_then(|stored| {
        let expected = stored.file_name();
        if path.file_name().is_some_and(|name| name == expected.as_str()) {
            Ok(stored)
        } else {
            Err(Fault::Misnamed { expected })
        }
    });
    named.map_err(|fault| FileError::new(path, fault))
}
