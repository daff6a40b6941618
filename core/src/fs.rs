//! Crash-safe file writes, and size-limited reads of files that may contain secrets.
//!
//! [`create`], [`replace`] and [`replace_private`] sync a temporary file, move it into place and
//! sync the directory, so a crash never leaves a partial file. [`write_new`] writes in place, and
//! does not have that guarantee.

use std::fs::{File, OpenOptions, metadata, remove_file};
use std::io::{self, ErrorKind, Read, Write as _};
use std::ops::Deref;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use tempfile::NamedTempFile;
use zeroize::Zeroizing;

pub use crate::types::shell_quote;
use crate::types::text_of;

/// The maximum size of a text file that an operator writes or copies, enough for some ten thousand
/// validators or several thousand chains. A parser needs a hundred times as much memory.
const MAX_TEXT_BYTES: u64 = 4 << 20;

/// A file whose lock is released when it is dropped.
///
/// Closing the file is not enough. A child process shares all open files and their locks until it
/// has loaded its own binary, so a lock could outlive its owner whenever another thread starts one.
#[derive(Debug)]
pub struct LockFile(File);

impl From<File> for LockFile {
    fn from(file: File) -> Self {
        Self(file)
    }
}

impl Deref for LockFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        // If this fails, closing the last descriptor still releases the lock.
        let _ = self.0.unlock();
    }
}

/// Logs that a file is about to change. The simulation crashes its processes at these events.
#[doc(hidden)]
pub fn announce_write(path: &Path) {
    tracing::trace!(target: "cosigner::write", path = %path.display(), "writing");
}

/// Writes a new file that only its owner can access (permissions 0600). If the write fails, the
/// file is removed.
///
/// The content is durable when this returns, and the name is durable after [`sync_directory_of`].
/// This works on any file system, including one without hard links, as on a USB stick.
pub fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    announce_write(path);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let written = file.write_all(content).and_then(|()| file.sync_all());
    if written.is_err() {
        // A partial file must not be mistaken for a complete one. Report the first error.
        let _ = remove_file(path);
    }
    written
}

/// Removes a file. Returns whether it existed.
pub fn remove_if_exists(path: &Path) -> io::Result<bool> {
    announce_write(path);
    match remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true),
    }
}

/// Overwrites and removes a file that contains a secret. Returns whether it existed. Most file
/// systems would otherwise leave the content on the disk.
pub fn remove_secret(path: &Path) -> io::Result<bool> {
    match overwrite(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
        Ok(()) => remove_if_exists(path),
    }
}

/// Fills a file with zeros.
pub fn overwrite(path: &Path) -> io::Result<()> {
    overwrite_file(OpenOptions::new().write(true).open(path)?)
}

/// Like [`overwrite`], for a file that has just been opened for writing.
pub fn overwrite_file(mut file: File) -> io::Result<()> {
    io::copy(&mut io::repeat(0).take(file.metadata()?.len()), &mut file)?;
    file.sync_all()
}

/// Atomically creates a file that only its owner can access. Fails if the file exists. Both the
/// content and the name are durable when this returns.
pub fn create(path: &Path, content: &[u8]) -> io::Result<()> {
    write_temp_file(path, content)?.persist_noclobber(path)?;
    sync_directory_of(path)
}

/// Atomically replaces a file with one that only its owner can access. A crash leaves either the
/// old file or the new one.
pub fn replace_private(path: &Path, content: &[u8]) -> io::Result<()> {
    write_temp_file(path, content)?.persist(path)?;
    sync_directory_of(path)
}

/// Atomically replaces the content of a file and keeps its permissions. A crash leaves either the
/// old content or the new.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let temp_file = write_temp_file(path, content)?;
    // The file may contain a secret, so it is created private and gets its permissions only now.
    temp_file.as_file().set_permissions(metadata(path)?.permissions())?;
    temp_file.as_file().sync_all()?;
    temp_file.persist(path)?;
    sync_directory_of(path)
}

/// Durably writes a private temporary file in the directory of `path`. The file is removed on drop
/// unless it is persisted.
fn write_temp_file(path: &Path, content: &[u8]) -> io::Result<NamedTempFile> {
    announce_write(path);
    let mut file = NamedTempFile::new_in(directory_of(path))?;
    file.as_file_mut().write_all(content)?;
    file.as_file().sync_all()?;
    Ok(file)
}

/// Makes the name of a file or directory durable.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    sync(directory_of(path))
}

fn directory_of(path: &Path) -> &Path {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    directory.unwrap_or(Path::new("."))
}

/// Makes a file's content or a directory's entries durable.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Reads a file to its end. Returns `None` if it has more than `limit` bytes. The content may be
/// secret, so the buffer is never reallocated, which would leave copies, and is wiped when dropped.
pub fn read_up_to(mut file: impl Read, limit: usize) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    // One extra byte distinguishes a file that is too long from one that is exactly at the limit.
    let mut content = Zeroizing::new(vec![0; limit.saturating_add(1)]);
    let mut length = 0;
    while let Some(rest) = content.get_mut(length..).filter(|rest| !rest.is_empty()) {
        match file.read(rest) {
            Ok(0) => break,
            Ok(read) => length = length.saturating_add(read),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }

    content.truncate(length);
    Ok((length <= limit).then_some(content))
}

/// Reads a text file and strips its byte-order mark. The text may contain a PIN, so it is wiped
/// when dropped.
///
/// # Errors
/// If the file cannot be read, is not UTF-8 or is larger than 4 MiB.
pub fn read_text(path: &Path) -> io::Result<Zeroizing<String>> {
    read_text_of(File::open(path)?)
}

/// Like [`read_text`], for a file that is already open.
///
/// # Errors
/// Those of [`read_text`].
pub fn read_text_of(file: File) -> io::Result<Zeroizing<String>> {
    // Preallocate, because reallocation would leave unwiped copies. A pipe reports no length, so
    // its buffer still grows.
    let length = file.metadata()?.len().min(MAX_TEXT_BYTES).saturating_add(1);
    let mut content = Zeroizing::new(Vec::with_capacity(usize::try_from(length).unwrap_or(0)));

    // One extra byte distinguishes a file that is too long from one that is exactly at the limit.
    let read = file.take(MAX_TEXT_BYTES + 1).read_to_end(&mut content)?;
    if read as u64 > MAX_TEXT_BYTES {
        let reason = format!(
            "the file is larger than {MAX_TEXT_BYTES} bytes, so it is damaged or the wrong file"
        );
        return Err(io::Error::new(ErrorKind::FileTooLarge, reason));
    }

    let text = text_of(&content).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
    Ok(Zeroizing::new(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions, read, read_dir};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn new_file_is_private_and_never_overwrites_another() {
        let root = tempfile::tempdir().unwrap();
        let [written, created] = ["written", "created"].map(|name| root.path().join(name));
        write_new(&written, b"first").unwrap();
        create(&created, b"first").unwrap();

        let refused = [write_new(&written, b"second"), create(&created, b"second")];
        for (path, refused) in [written, created].iter().zip(refused) {
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::AlreadyExists);
            assert_eq!(metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
            assert_eq!(read(path).unwrap(), b"first");
        }
        assert_eq!(read_dir(root.path()).unwrap().count(), 2, "no temporary file may remain");
    }

    #[test]
    fn lock_is_released_on_drop_despite_a_cloned_descriptor() {
        let named = NamedTempFile::new().unwrap();
        let owner = LockFile::from(named.reopen().unwrap());
        owner.try_lock().unwrap();
        // A child process has such a copy between `fork` and `exec`.
        let _inherited = owner.try_clone().unwrap();
        named.as_file().try_lock().unwrap_err();

        drop(owner);
        named.as_file().try_lock().unwrap();
    }

    #[test]
    fn replace_changes_the_content_and_keeps_the_permissions() {
        let root = tempfile::tempdir().unwrap();
        for mode in [0o600, 0o644] {
            let path = root.path().join(format!("file-{mode:o}"));
            fs::write(&path, "old and longer").unwrap();
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            replace(&path, b"new").unwrap();
            assert_eq!(read(&path).unwrap(), b"new");
            assert_eq!(metadata(&path).unwrap().permissions().mode() & 0o777, mode);
        }
        assert_eq!(read_dir(root.path()).unwrap().count(), 2, "no temporary file may remain");
    }

    #[test]
    fn failed_replace_keeps_the_target_and_leaves_no_temporary_file() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("directory");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("inside"), "x").unwrap();
        replace(&path, b"new").unwrap_err();
        assert!(path.join("inside").exists());
        assert_eq!(read_dir(root.path()).unwrap().count(), 1);
    }

    #[test]
    fn replace_private_tightens_the_permissions() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o660)).unwrap();
        replace_private(&path, b"new").unwrap();
        assert_eq!(read(&path).unwrap(), b"new");
        assert_eq!(metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    /// `/proc` exists only in memory, and refuses to sync its directories.
    #[test]
    fn directory_sync_failure_is_reported() {
        sync_directory_of(Path::new("/proc/self/status")).unwrap_err();
    }

    #[test]
    fn read_up_to_rejects_content_over_the_limit() {
        let content = b"12345678".as_slice();
        assert_eq!(read_up_to(content, 8).unwrap().unwrap().as_slice(), content);
        assert!(read_up_to(content, 7).unwrap().is_none());
    }

    #[test]
    fn read_text_rejects_oversized_and_non_utf8_files() {
        let read = |content: &[u8]| {
            let file = NamedTempFile::new().unwrap();
            fs::write(file.path(), content).unwrap();
            read_text(file.path())
        };
        let limit = 4 << 20;
        assert_eq!(read(&vec![b'a'; limit]).unwrap().len(), limit);
        assert_eq!(read(&vec![b'a'; limit + 1]).unwrap_err().kind(), ErrorKind::FileTooLarge);

        let refused = |content: &[u8]| read(content).unwrap_err().to_string();
        assert_eq!(*read(b"\xef\xbb\xbfa = 1\r\n").unwrap(), "a = 1\r\n");
        assert!(refused(b"\xff\xfea\0").contains("UTF-16"));
        assert!(refused(b"\xe9").contains("UTF-8"));
    }

    #[test]
    fn shell_quote_round_trips_through_sh() {
        for word in ["/var/lib/a", "a b", "it's", "$HOME", "", "~"] {
            let echo = format!("printf %s {}", shell_quote(word));
            let output = std::process::Command::new("sh").args(["-c", &echo]).output().unwrap();
            assert_eq!(output.stdout, word.as_bytes());
        }
    }
}
