//! Files that are there whole or not at all, also after a crash.

use std::fs::{File, OpenOptions, metadata, remove_file};
use std::io::{self, ErrorKind, Read, Write as _};
use std::ops::Deref;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use tempfile::NamedTempFile;
use zeroize::Zeroizing;

use crate::types::text_of;

/// The longest file of text that people write or copy here, in bytes: some ten thousand validators, or several thousand
/// chains. A parser takes a hundred times as much memory.
const LONGEST_TEXT: u64 = 4 << 20;

/// A file whose lock ends when it is dropped.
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
        // If this fails, closing the last descriptor still ends the lock.
        let _ = self.0.unlock();
    }
}

/// Writes a new file that only its owner can use (mode 0600). After an error there is none.
///
/// The content is durable when this returns; the name is after [`sync_directory_of`]. Any file system will do, also
/// that of a stick, which has no links.
pub fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let written = file.write_all(content).and_then(|()| file.sync_all());
    if written.is_err() {
        // Half a file must not be taken for a whole one. The first error is the one to report.
        let _ = remove_file(path);
    }
    written
}

/// Removes a file. Returns whether it was there.
pub fn remove_if_there(path: &Path) -> io::Result<bool> {
    match remove_file(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true),
    }
}

/// The same for a file with a secret. It is overwritten first: most file systems leave the content of removed files on the
/// disk.
pub fn remove_secret(path: &Path) -> io::Result<bool> {
    match overwrite(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(false),
        Err(why) => Err(why),
        Ok(()) => remove_if_there(path),
    }
}

/// Fills a file with zeros.
pub fn overwrite(path: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    io::copy(&mut io::repeat(0).take(file.metadata()?.len()), &mut file)?;
    file.sync_all()
}

/// Creates a file as [`write_new`] does. A crash leaves the whole file or none, and the name is durable, too.
pub fn create(path: &Path, content: &[u8]) -> io::Result<()> {
    unnamed(path, content)?.persist_noclobber(path)?;
    sync_directory_of(path)
}

/// Replaces a file by one that only its owner can use. A crash leaves the old file or the new one, whole.
pub fn replace_private(path: &Path, content: &[u8]) -> io::Result<()> {
    unnamed(path, content)?.persist(path)?;
    sync_directory_of(path)
}

/// Replaces the content of a file, whose mode stays. A crash leaves all of the old content or of the new.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let unnamed = unnamed(path, content)?;
    // Only now: there may be a secret in it, which is private from the start.
    unnamed.as_file().set_permissions(metadata(path)?.permissions())?;
    unnamed.as_file().sync_all()?;
    unnamed.persist(path)?;
    sync_directory_of(path)
}

/// Writes a private file beside `path`, durably. It goes away if it gets no other name.
fn unnamed(path: &Path, content: &[u8]) -> io::Result<NamedTempFile> {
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

/// Makes a file durable, or the names in a directory.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Reads a file to its end, `None` if it has more than `limit` bytes. The content may be secret: it is in one buffer,
/// which never grows and so leaves no copies, and is wiped when dropped.
pub fn read_up_to(mut file: impl Read, limit: usize) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    // One byte more tells a file that is too long from one that just fits.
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

/// Reads a file of text whole, without a byte-order mark. It may have a PIN in it, so it is wiped when dropped.
/// Fails also if this is no text, or more than any such file has.
pub fn read_text(path: &Path) -> io::Result<Zeroizing<String>> {
    let file = File::open(path)?;
    // With its capacity from the start: growing would leave copies behind. A pipe has no length, and grows.
    let length = file.metadata()?.len().min(LONGEST_TEXT).saturating_add(1);
    let mut content = Zeroizing::new(Vec::with_capacity(usize::try_from(length).unwrap_or(0)));
    // One byte more tells a file that is too long from one that just fits.
    let read = file.take(LONGEST_TEXT + 1).read_to_end(&mut content)?;
    if read as u64 > LONGEST_TEXT {
        let why = format!(
            "the file is larger than {LONGEST_TEXT} bytes, so it is damaged or the wrong file"
        );
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    let text = text_of(&content).map_err(|why| io::Error::new(ErrorKind::InvalidData, why))?;
    Ok(Zeroizing::new(text.to_owned()))
}

/// A word as a shell takes it: quoted where it has to be.
pub fn shell(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions, read, read_dir};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_new_file_is_private_and_never_takes_the_place_of_another() {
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
        assert_eq!(read_dir(root.path()).unwrap().count(), 2, "nothing else is left");
    }

    #[test]
    fn a_lock_ends_with_its_owner_although_another_descriptor_is_open() {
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
    fn the_content_changes_and_the_mode_stays() {
        let root = tempfile::tempdir().unwrap();
        for mode in [0o600, 0o644] {
            let path = root.path().join(format!("file-{mode:o}"));
            fs::write(&path, "old and longer").unwrap();
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            replace(&path, b"new").unwrap();
            assert_eq!(read(&path).unwrap(), b"new");
            assert_eq!(metadata(&path).unwrap().permissions().mode() & 0o777, mode);
        }
        assert_eq!(read_dir(root.path()).unwrap().count(), 2, "nothing else is left");
    }

    #[test]
    fn what_cannot_be_replaced_stays_and_nothing_is_left_beside_it() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("directory");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("inside"), "x").unwrap();
        replace(&path, b"new").unwrap_err();
        assert!(path.join("inside").exists());
        assert_eq!(read_dir(root.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_that_others_could_use_is_replaced_by_a_private_one() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o660)).unwrap();
        replace_private(&path, b"new").unwrap();
        assert_eq!(read(&path).unwrap(), b"new");
        assert_eq!(metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    /// Its names are no longer than the system runs: it refuses to make them durable.
    #[test]
    fn a_directory_that_cannot_be_made_durable_is_told() {
        sync_directory_of(Path::new("/proc/self/status")).unwrap_err();
    }

    #[test]
    fn reads_up_to_the_limit_and_no_further() {
        let content = b"12345678".as_slice();
        assert_eq!(read_up_to(content, 8).unwrap().unwrap().as_slice(), content);
        assert!(read_up_to(content, 7).unwrap().is_none());
    }

    #[test]
    fn reads_a_text_whole_and_nothing_that_is_too_long_or_none() {
        let read = |content: &[u8]| {
            let file = NamedTempFile::new().unwrap();
            fs::write(file.path(), content).unwrap();
            read_text(file.path())
        };
        let most = usize::try_from(LONGEST_TEXT).unwrap();
        assert_eq!(read(&vec![b'a'; most]).unwrap().len(), most);
        let refused = |content: &[u8]| read(content).unwrap_err().to_string();
        assert!(refused(&vec![b'a'; most + 1]).contains("larger than 4194304 bytes"));
        assert_eq!(*read(b"\xef\xbb\xbfa = 1\r\n").unwrap(), "a = 1\r\n");
        assert!(refused(b"\xff\xfea\0").contains("UTF-16"));
        assert!(refused(b"\xe9").contains("UTF-8"));
    }

    #[test]
    fn a_shell_reads_a_word_as_it_was() {
        for word in ["/var/lib/a", "a b", "it's", "$HOME", "", "~"] {
            let echo = format!("printf %s {}", shell(word));
            let said = std::process::Command::new("sh").args(["-c", &echo]).output().unwrap();
            assert_eq!(said.stdout, word.as_bytes());
        }
    }
}
