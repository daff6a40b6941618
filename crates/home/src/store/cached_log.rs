//! Keeps read errors of the disk away from sled's recovery.
//!
//! sled takes a segment that it cannot read for a torn one, and erases it (sled 0.34 `snapshot.rs`,
//! `advance_snapshot`). The log is therefore read first, and held in the kernel's page cache while
//! sled opens it. That needs a file system that reads through the page cache.

use std::fs::File;
use std::io::{self, BufReader, PipeReader};
use std::path::Path;

use cosigner_engine::log::warn;
use rustix::io::Errno;
use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};

/// The largest pipe that an unprivileged process gets by default.
const PIPE_BYTES: usize = 1 << 20;
/// The log of `keys/` needs 2 to 4. The rest of a longer log is cached, but can be evicted.
const MAX_PIPES: usize = 32;
const READ_BYTES: usize = 64 << 10;

/// Holds the pages of a log until it is dropped. The kernel cannot evict a page that a pipe refers
/// to, and unlike a memory mapping, that needs neither `unsafe` nor a lock limit.
pub(super) struct CachedLog {
    pipes: Vec<PipeReader>,
    pinned_bytes: u64,
}

impl CachedLog {
    /// Fails if any part of the file cannot be read.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let expected_bytes = file.metadata()?.len().min((MAX_PIPES * PIPE_BYTES) as u64);
        let cached = Self::pin(&file)?;
        if cached.pinned_bytes < expected_bytes {
            warn!(
                path = %path.display(),
                "this system denies splice or large pipes, so a read error of the disk could erase \
                 the database while memory is short. Keep a backup"
            );
        }

        // The log may hold shares. Unlike the stack, the reader's buffer is wiped when it is freed.
        io::copy(&mut BufReader::with_capacity(READ_BYTES, file), &mut io::sink())?;
        Ok(cached)
    }

    /// Puts as much of the file into pipes as the kernel allows, and leaves its position unchanged.
    fn pin(file: &File) -> io::Result<Self> {
        let mut cached = Self { pipes: Vec::new(), pinned_bytes: 0 };
        while cached.pipes.len() < MAX_PIPES {
            let Ok((reader, writer)) = io::pipe() else { break };
            // A smaller pipe still holds a part.
            let _ = fcntl_setpipe_size(&writer, PIPE_BYTES);
            cached.pipes.push(reader);

            loop {
                let offset = Some(&mut cached.pinned_bytes);
                match splice(file, offset, &writer, None, PIPE_BYTES, SpliceFlags::NONBLOCK) {
                    Err(Errno::AGAIN) => break,
                    // A system call filter or the file system may not allow `splice`.
                    Ok(0)
                    | Err(
                        Errno::PERM
                        | Errno::ACCESS
                        | Errno::INVAL
                        | Errno::NOSYS
                        | Errno::OPNOTSUPP,
                    ) => return Ok(cached),
                    Ok(_) | Err(Errno::INTR) => {}
                    Err(errno) => return Err(errno.into()),
                }
            }
        }
        Ok(cached)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn pipes_refer_to_every_page_of_the_log() {
        let content: Vec<u8> = (0..=250).cycle().take(2 * PIPE_BYTES + 1000).collect();
        let log = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&log, &content).unwrap();

        let cached = CachedLog::read(log.path()).unwrap();

        assert_eq!(cached.pinned_bytes, content.len() as u64);
        let mut held = Vec::new();
        for mut pipe in cached.pipes {
            pipe.read_to_end(&mut held).unwrap();
        }
        assert!(held == content, "{} of {} bytes", held.len(), content.len());
    }
}
