//! Durable storage for the two copies (slots) of a watermark: a locked file, behind a trait so that
//! tests can inject faults.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, IoSlice, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::io::{Errno, ReadWriteFlags, pwritev2};

use super::fault::{Fault, FileError};
use super::slot::SLOT_BYTES;
use crate::access::exposed;
use crate::fs::{LockFile, announce_write};

/// More than any valid watermark file has. A longer file is refused without reading the rest.
const MAX_READ_BYTES: u64 = 65_536;

/// Durable storage of two slots.
pub trait SlotDisk {
    /// Reads the entire content, which is both slots if the file is intact.
    ///
    /// # Errors
    /// Any I/O error.
    fn read(&mut self) -> io::Result<Vec<u8>>;

    /// Overwrites slot 0 or 1. The write is durable when this returns.
    ///
    /// # Errors
    /// Any I/O error. The content of the slot is then unknown.
    fn write_slot(&mut self, index: usize, slot: &[u8; SLOT_BYTES]) -> io::Result<()>;

    /// Whether the path still leads to this file, so that the next process finds what was written
    /// here.
    ///
    /// # Errors
    /// Any I/O error.
    fn is_in_place(&self) -> io::Result<bool>;
}

/// A file with two slots. It stays locked until this is dropped.
#[derive(Debug)]
pub struct FileDisk {
    path: PathBuf,
    file: LockFile,
    /// Device and inode of the open file.
    identity: (u64, u64),
}

impl FileDisk {
    /// Opens and locks an existing file.
    ///
    /// # Errors
    /// [`FileError`] if the file is missing, already open, or accessible to other users.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        Self::open_and_lock(path).map_err(|fault| FileError::new(path, fault))
    }

    fn open_and_lock(path: &Path) -> Result<Self, Fault> {
        let file = LockFile::from(open(path, OpenOptions::new().read(true).write(true))?);
        let metadata = file.metadata().map_err(Fault::io("inspect"))?;
        if let Some(mode) = exposed(&file).map_err(Fault::io("inspect"))? {
            return Err(Fault::Mode { path: path.to_owned(), mode });
        }

        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Fault::Locked,
            TryLockError::Error(source) => Fault::Io { action: "lock", source },
        })?;

        let disk = Self { path: path.to_owned(), file, identity: (metadata.dev(), metadata.ino()) };
        // The file could have been replaced after it was opened and before it was locked.
        if disk.is_in_place().map_err(Fault::io("inspect"))? { Ok(disk) } else { Err(Fault::Moved) }
    }
}

/// Opens a file without following a symlink, so that the lock and the path refer to the same file.
pub(super) fn open(path: &Path, options: &mut OpenOptions) -> Result<File, Fault> {
    options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    options.open(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Fault::Missing,
        _ => Fault::Io { action: "open", source: error },
    })
}

/// Reads from the start, up to a limit.
pub(super) fn read_whole(mut file: &File) -> io::Result<Vec<u8>> {
    let mut content = Vec::with_capacity(2 * SLOT_BYTES);
    file.seek(SeekFrom::Start(0))?;
    file.take(MAX_READ_BYTES).read_to_end(&mut content)?;
    Ok(content)
}

/// An equally durable fallback for kernels and emulators that lack `pwritev2`.
fn write_then_sync(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset).and_then(|()| file.sync_data())
}

impl SlotDisk for FileDisk {
    /// Syncs before reading: a process may have been killed before its last write was durable.
    fn read(&mut self) -> io::Result<Vec<u8>> {
        self.file.sync_all()?;
        read_whole(&self.file)
    }

    /// `RWF_DSYNC` makes one write durable, as `O_DSYNC` does for all. (rustix's `OFlags::DSYNC` is
    /// not used: on Linux it means `O_SYNC`, which also writes the file's times each time.)
    fn write_slot(&mut self, index: usize, slot: &[u8; SLOT_BYTES]) -> io::Result<()> {
        announce_write(&self.path);
        let offset = if index == 0 { 0 } else { SLOT_BYTES as u64 };
        match pwritev2(&*self.file, &[IoSlice::new(slot)], offset, ReadWriteFlags::DSYNC) {
            Ok(SLOT_BYTES) => Ok(()),
            Err(Errno::NOSYS) => write_then_sync(&self.file, slot, offset),
            other => Err(other.map_or_else(Into::into, |_| io::ErrorKind::WriteZero.into())),
        }
    }

    fn is_in_place(&self) -> io::Result<bool> {
        match self.path.symlink_metadata() {
            Ok(metadata) => Ok((metadata.dev(), metadata.ino()) == self.identity),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_error_is_not_treated_as_a_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = File::create_new(dir.path().join("here")).unwrap();
        let at = |path: &str| {
            let path = dir.path().join(path);
            let file = file.try_clone().unwrap().into();
            FileDisk { path, file, identity: (0, 0) }.is_in_place()
        };

        assert!(!at("gone").unwrap());
        assert_eq!(at("here/below").unwrap_err().kind(), io::ErrorKind::NotADirectory);
    }

    #[test]
    fn write_then_sync_syncs_the_file() {
        // `/dev/null` accepts every write, but cannot be synced.
        let null = OpenOptions::new().write(true).open("/dev/null").unwrap();
        assert_eq!(
            write_then_sync(&null, &[1], 0).unwrap_err().kind(),
            io::ErrorKind::InvalidInput
        );
    }

    /// Only a power cut would reveal a missing sync. This test therefore uses a file that the
    /// kernel cannot make durable: durable operations on it fail with a different error than plain
    /// ones.
    #[test]
    fn slot_writes_and_reads_both_sync_the_file() {
        let path = Path::new("/proc/self/mem");
        let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
        let plain = file.write_at(&[0], 0).unwrap_err();
        assert_ne!(
            plain.kind(),
            io::ErrorKind::Unsupported,
            "unsynced I/O must fail with a different error: {plain}"
        );

        let plain = file.read_at(&mut [0], 0).unwrap_err();
        assert_ne!(
            plain.kind(),
            io::ErrorKind::InvalidInput,
            "unsynced I/O must fail with a different error: {plain}"
        );

        let mut disk = FileDisk { path: path.to_owned(), file: file.into(), identity: (0, 0) };
        let written = disk.write_slot(0, &[0; SLOT_BYTES]).unwrap_err();
        assert_eq!(written.kind(), io::ErrorKind::Unsupported, "{written}");
        let read = disk.read().unwrap_err();
        assert_eq!(read.kind(), io::ErrorKind::InvalidInput, "{read}");
    }
}
