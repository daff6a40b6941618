//! Why a [boot record] does not prove a disk, and what can be wrong with its file.
//!
//! The fields named `witness` hold the value in the boot record.
//!
//! [boot record]: crate::watermark::BootRecord

use std::io;
use std::path::{Path, PathBuf};

use super::{BootId, Tag};
use crate::types::shell_quote;

/// Why the boot record does not prove that the disk is current.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unproven {
    /// There is no valid boot record: after a first start, in a new container, or after an
    /// interrupted start.
    #[error("the boot record is missing or incomplete")]
    NoWitness,
    /// The boot record is from an earlier boot.
    #[error("the boot record is from boot {witness}, but the current boot is {present}")]
    OtherBoot {
        /// The boot in the boot record.
        witness: BootId,
        /// The current boot.
        present: BootId,
    },
    /// Another copy of this disk has been started since, or this disk was rolled back.
    #[error(
        "the boot record is from start {witness}, but the disk is from start {disk}, so the disk \
         may be a copy or may have been rolled back"
    )]
    OtherTag {
        /// The tag in the boot record.
        witness: Tag,
        /// The tag on the disk.
        disk: Tag,
    },
    /// A file is older than the boot record says.
    #[error("{name} was rolled back from write {witness} to write {disk}")]
    Lower {
        /// The file.
        name: String,
        /// Sequence number in the boot record.
        witness: u64,
        /// Sequence number on disk.
        disk: u64,
    },
    /// A recorded file is missing or cannot be read.
    #[error("{name} cannot be read, but had reached write {witness} during this boot")]
    Gone {
        /// The file.
        name: String,
        /// Sequence number in the boot record.
        witness: u64,
    },
}

/// A boot record file that cannot be used or written.
#[derive(Debug, thiserror::Error)]
pub enum BootRecordError {
    /// The directory is not in memory. A boot record on a disk could be rolled back with that disk.
    #[error(
        "{} is not in memory (its file system type is {found:#x}, not tmpfs). Keep the boot record \
         under /run. In a container, use the host's /run",
        path.display()
    )]
    NotInMemory {
        /// The directory, or the file.
        path: PathBuf,
        /// `f_type` of `statfs(2)`.
        found: u32,
    },
    /// The permissions give other users too much access.
    #[error(
        "the permissions of {} are {mode:04o}, which gives other users access. Run \
         `chmod {allowed:o} {}`",
        path.display(), shell_quote(&path.display())
    )]
    Mode {
        /// The directory, or the file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
        /// The permission bits that are allowed.
        allowed: u32,
    },
    /// The path leads to a directory, a device, a file with several hard links, or a file that was
    /// removed after it was opened.
    #[error(
        "{} is not a regular file with exactly one hard link. Remove it and restart",
        path.display()
    )]
    NotPlain {
        /// The file.
        path: PathBuf,
    },
    /// Another process on this machine holds the lock, such as a second copy of this cosigner.
    #[error(
        "another cosigner of this member runs on this machine and is using {}. Two processes with \
         the same member ID could double sign. Stop and disable one of them",
        path.display()
    )]
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// The system does not provide its boot id.
    #[error("cannot read the system's boot ID: {source}")]
    NoBootId {
        /// The system's error.
        source: io::Error,
    },
    /// No watermark file can have this name.
    #[error("the file name {name:?} cannot be stored in a boot record")]
    Name {
        /// The name.
        name: String,
    },
    /// There are more files than a boot record can hold.
    #[error("a boot record can track at most {most} files, not {found}")]
    TooMany {
        /// The number of files.
        found: usize,
        /// The maximum number of files.
        most: u16,
    },
    /// The tag cannot be cleared, so the boot record could make a stale disk look current.
    #[error(
        "the boot record {} describes an earlier state of this disk and cannot be updated: \
         {source}. Remove it and restart",
        path.display()
    )]
    StillProves {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// An I/O operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The directory, or the file.
        path: PathBuf,
        /// The operation.
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
}

impl Unproven {
    /// Returns why a file has lost writes, if it has. `witness` is its sequence number in the boot
    /// record. `disk` is its sequence number on disk, or `None` if it is missing or unreadable.
    pub fn from_counts(name: &str, witness: u64, disk: Option<u64>) -> Option<Self> {
        let name = name.to_owned();
        match disk {
            None => Some(Self::Gone { name, witness }),
            Some(disk) if disk < witness => Some(Self::Lower { name, witness, disk }),
            Some(_) => None,
        }
    }
}

impl BootRecordError {
    /// Whether a boot record exists that this user may not open.
    pub fn is_of_another_user(&self) -> bool {
        let Self::Io { path, source, .. } = self else { return false };
        // If this user may not enter the directory, assume that the boot record exists.
        source.kind() == io::ErrorKind::PermissionDenied && path.try_exists().unwrap_or(true)
    }

    /// For `map_err`: names the operation that failed.
    pub(super) fn io(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { path, action, source }
    }
}
