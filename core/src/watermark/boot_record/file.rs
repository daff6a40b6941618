//! Keeps the file of a [boot record] open and locked for the life of its process. The lock keeps a
//! second copy of the cosigner from running.
//!
//! [boot record]: crate::watermark::BootRecord

use std::fs::{File, rename};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{BootRecordError, Sharing, place};
use crate::fs::{LockFile, announce_write};

/// The locked file of a boot record. A logout or another stopping systemd unit may empty the
/// directory. The next write then recreates the file with its content and its locks.
#[derive(Debug)]
pub(super) struct BootRecordFile {
    dir: PathBuf,
    path: PathBuf,
    file: Mutex<LockFile>,
    /// Earlier files stay locked, because another process may just have opened one.
    replaced: Mutex<Vec<LockFile>>,
    /// The lock files that keep other processes from signing with the same chain and key, from any
    /// home directory.
    locks: Mutex<Vec<(PathBuf, Sharing, LockFile)>>,
}

impl BootRecordFile {
    pub(super) fn open(dir: &Path, path: PathBuf) -> Result<Self, BootRecordError> {
        let (file, replaced) = (Mutex::new(place::open(dir, &path)?), Mutex::default());
        Ok(Self { dir: dir.to_owned(), path, file, replaced, locks: Mutex::default() })
    }

    pub(super) fn read(&self) -> io::Result<Vec<u8>> {
        place::read(&self.file())
    }

    /// Locks another file in the same directory.
    pub(super) fn lock(&self, name: &str, sharing: Sharing) -> Result<(), BootRecordError> {
        let path = self.dir.join(name);
        let file = place::open_in(&self.dir, &path, sharing)?;
        self.locks().push((path, sharing, file));
        Ok(())
    }

    /// Replaces the whole content. A killed process leaves the old or the new content, and either
    /// reveals a rollback.
    pub(super) fn replace(&self, content: &[u8]) -> Result<(), BootRecordError> {
        announce_write(&self.path);
        let mut file = self.ensure_exists().map_err(BootRecordError::io(&self.path, "write"))?;

        let path = self.path.with_extension("next");
        let next = place::open(&self.dir, &path)?;
        let written = fill(&next, content).and_then(|()| rename(&path, &self.path));
        written.map_err(BootRecordError::io(&self.path, "write"))?;

        let mut replaced = self.replaced.lock().unwrap_or_else(PoisonError::into_inner);
        replaced.push(std::mem::replace(&mut file, next));
        Ok(())
    }

    pub(super) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        announce_write(&self.path);
        self.ensure_exists()?.write_all_at(bytes, offset)
    }

    /// Returns the file, after recreating it if it was removed.
    pub(super) fn ensure_exists(&self) -> io::Result<MutexGuard<'_, LockFile>> {
        let mut file = self.file();
        if file.metadata()?.nlink() == 0 {
            match self.recreate(&file) {
                Ok(recreated) => *file = recreated,
                // Another process has started in the meantime. Only one of the two may sign.
                Err(error @ BootRecordError::InUse { .. }) => return Err(io::Error::other(error)),
                // The file cannot be recreated. Continue as on a machine without a boot record.
                Err(_) => {}
            }
        }
        Ok(file)
    }

    fn recreate(&self, removed: &File) -> Result<LockFile, BootRecordError> {
        let file = place::open(&self.dir, &self.path)?;
        let copy = || {
            let mut content = vec![0; usize::try_from(removed.metadata()?.len()).unwrap_or(0)];
            removed.read_exact_at(&mut content, 0)?;
            fill(&file, &content)
        };
        copy().map_err(BootRecordError::io(&self.path, "write"))?;

        for (path, sharing, lock) in self.locks().iter_mut() {
            if lock.metadata().is_ok_and(|metadata| metadata.nlink() == 0) {
                *lock = place::open_in(&self.dir, path, *sharing)?;
            }
        }
        Ok(file)
    }

    fn file(&self) -> MutexGuard<'_, LockFile> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn locks(&self) -> MutexGuard<'_, Vec<(PathBuf, Sharing, LockFile)>> {
        self.locks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A file that cannot be written.
    #[cfg(test)]
    pub(super) fn broken() -> Self {
        let path = PathBuf::from("/dev/null");
        let file = Mutex::new(File::open(&path).unwrap().into());
        Self {
            dir: PathBuf::new(),
            path,
            file,
            replaced: Mutex::default(),
            locks: Mutex::default(),
        }
    }
}

fn fill(file: &File, content: &[u8]) -> io::Result<()> {
    file.set_len(0)?;
    file.write_all_at(content, 0)
}
