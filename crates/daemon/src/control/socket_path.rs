//! Reaches a Unix socket whose path is too long for a socket address.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

/// A short path to a socket, through its opened directory. A socket address holds 107 bytes, and
/// the path of a home can be longer.
pub(crate) struct ShortSocketPath {
    path: PathBuf,
    /// Must stay open while the path is used.
    _directory: File,
}

impl ShortSocketPath {
    pub(crate) fn new(socket: &Path) -> io::Result<Self> {
        let (Some(directory), Some(name)) = (socket.parent(), socket.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };

        let directory = File::open(directory)?;
        let mut path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        path.push(name);
        Ok(Self { path, _directory: directory })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}
