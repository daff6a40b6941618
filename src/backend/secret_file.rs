//! Reads small files that contain a secret.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use crate::access::exposed;
use crate::fs::{read_up_to, shell};

/// Why a file with a secret was not read. It never contains a part of the file.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    #[error(
        "{path}: not found. Put the {what} there, or correct the path in cosigner.toml{}",
        tilde(path), path = path.display()
    )]
    Missing { path: PathBuf, what: &'static str },
    #[error(
        "other users can read or modify {path} (mode {mode:04o}). To fix the permissions, {}",
        remedy(path), path = path.display()
    )]
    Loose {
        /// The file, after following links.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    #[error(
        "{path}: not a regular file. The {what} must be stored in a regular file",
        path = path.display()
    )]
    NotAFile { path: PathBuf, what: &'static str },
    #[error(
        "{path}: the file is too large for the {what} (more than {limit} bytes)",
        path = path.display()
    )]
    TooLarge {
        path: PathBuf,
        what: &'static str,
        /// The largest allowed size, in bytes.
        limit: usize,
    },
    #[error("{path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Reads a file of at most `limit` bytes into one buffer, which is wiped when dropped. Links are
/// followed, and the mode of their target is checked. `what` names the content in errors.
pub fn read(
    path: &Path,
    what: &'static str,
    limit: usize,
) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
    let failed = |source: io::Error| {
        let path = path.to_owned();
        if source.kind() == io::ErrorKind::NotFound {
            SecretFileError::Missing { path, what }
        } else {
            SecretFileError::Io { path, source }
        }
    };
    // Check this before opening the file: opening a pipe would block until another process writes
    // to it.
    let target = fs::canonicalize(path).map_err(failed)?;
    if !fs::metadata(&target).map_err(failed)?.is_file() {
        return Err(SecretFileError::NotAFile { path: target, what });
    }
    let file = File::open(&target).map_err(failed)?;
    // Check the mode of the open file, so that it cannot be replaced in between.
    if let Some(mode) = exposed(&file).map_err(failed)? {
        return Err(SecretFileError::Loose { path: target, mode });
    }
    let content = read_up_to(file, limit).map_err(failed)?;
    content.ok_or(SecretFileError::TooLarge { path: target, what, limit })
}

/// Explains a `~` in the path, which only a shell expands.
fn tilde(path: &Path) -> &'static str {
    let is_there = path.iter().any(|name| name.as_encoded_bytes().starts_with(b"~"));
    if is_there { ". A ~ is not expanded there, so use the full path" } else { "" }
}

/// Returns what to do to make a file private. Kubernetes mounts secrets in a directory whose name
/// begins with two dots; the mode of such files can only be set for the whole volume.
fn remedy(path: &Path) -> String {
    if path.iter().any(|name| name.as_encoded_bytes().starts_with(b"..")) {
        return "set defaultMode: 0400 on this volume of the pod".to_owned();
    }
    format!("run: chmod 0600 {}", shell(&path.display().to_string()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    const WHAT: &str = "secret";

    fn file(name: &str, mode: u32, content: &[u8]) -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().canonicalize().unwrap().join(name);
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        (home, path)
    }

    fn refusal(path: &Path) -> String {
        read(path, WHAT, 8).unwrap_err().to_string()
    }

    #[test]
    fn reads_up_to_the_limit_and_no_further() {
        let (_home, path) = file("key", 0o400, b"12345678");
        assert_eq!(read(&path, WHAT, 8).unwrap().as_slice(), b"12345678");
        assert!(matches!(read(&path, WHAT, 7), Err(SecretFileError::TooLarge { limit: 7, .. })));
    }

    #[test]
    fn a_loose_mode_is_refused_with_a_chmod_that_mends_it() {
        let (_home, path) = file("a key", 0o644, b"x");
        let text = refusal(&path);
        assert!(text.contains("mode 0644"), "{text}");
        let chmod = text.split("run: ").nth(1).unwrap();
        let done = std::process::Command::new("sh").args(["-c", chmod]).status().unwrap();
        assert!(done.success());
        read(&path, WHAT, 8).unwrap();
    }

    #[test]
    fn the_mode_of_what_a_link_leads_to_counts() {
        let (home, path) = file("key", 0o600, b"x");
        let link = home.path().join("link");
        symlink(&path, &link).unwrap();
        assert_eq!(read(&link, WHAT, 8).unwrap().as_slice(), b"x");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let text = refusal(&link);
        assert!(text.ends_with(&format!("chmod 0600 {}", path.display())), "{text}");
    }

    #[test]
    fn a_secret_of_kubernetes_is_read_and_a_loose_one_is_mended_where_it_is_mounted() {
        let (home, path) = file("key", 0o440, b"x");
        let volume = home.path().join("..2026");
        fs::create_dir(&volume).unwrap();
        fs::rename(&path, volume.join("key")).unwrap();
        symlink("..2026/key", &path).unwrap();
        assert_eq!(read(&path, WHAT, 8).unwrap().as_slice(), b"x");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o444)).unwrap();
        assert!(refusal(&path).ends_with("defaultMode: 0400 on this volume of the pod"));
    }

    #[test]
    fn a_missing_file_says_what_to_do_and_a_pipe_is_never_waited_for() {
        let (home, path) = file("key", 0o600, b"x");
        let missing = refusal(&home.path().join("nothing"));
        assert!(missing.contains("Put the secret there"), "{missing}");
        let tilde = refusal(&home.path().join("~/nothing"));
        assert!(tilde.contains("~ is not expanded"), "{tilde}");
        let pipe = home.path().join("pipe");
        let made = std::process::Command::new("mkfifo").arg(&pipe).status().unwrap();
        assert!(made.success());
        assert!(refusal(&pipe).contains("not a regular file"));
        assert!(refusal(path.parent().unwrap()).contains("not a regular file"));
    }
}
