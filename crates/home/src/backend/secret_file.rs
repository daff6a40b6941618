//! Reads small files that contain a secret.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use cosigner_core::access::exposed;
use cosigner_core::fs::{read_up_to, shell_quote};
use zeroize::Zeroizing;

/// An error from reading a secret file. It never includes the file's content.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    #[error(
        "{path}: not found. Put the {what} there, or correct the path in cosigner.toml{}",
        tilde_hint(path), path = path.display()
    )]
    Missing { path: PathBuf, what: &'static str },
    #[error(
        "other users can read or modify {path} (mode {mode:04o}). To fix the permissions, {}",
        remedy(path), path = path.display()
    )]
    InsecurePermissions {
        /// The path after resolving symlinks.
        path: PathBuf,
        /// The file's permission bits.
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

/// Reads a file of at most `limit` bytes into a single buffer, which is wiped when dropped. Follows
/// symlinks, and checks the permissions of the target. `what` names the content in errors.
pub fn read(
    path: &Path,
    what: &'static str,
    limit: usize,
) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
    let io_error = |source: io::Error| {
        let path = path.to_owned();
        if source.kind() == io::ErrorKind::NotFound {
            SecretFileError::Missing { path, what }
        } else {
            SecretFileError::Io { path, source }
        }
    };

    // Check the file type first, because opening a pipe blocks until another process writes to it.
    let target = fs::canonicalize(path).map_err(io_error)?;
    if !fs::metadata(&target).map_err(io_error)?.is_file() {
        return Err(SecretFileError::NotAFile { path: target, what });
    }

    let file = File::open(&target).map_err(io_error)?;
    // Check the permissions on the open handle, so that the file cannot be swapped after the check.
    if let Some(mode) = exposed(&file).map_err(io_error)? {
        return Err(SecretFileError::InsecurePermissions { path: target, mode });
    }

    let content = read_up_to(file, limit).map_err(io_error)?;
    content.ok_or(SecretFileError::TooLarge { path: target, what, limit })
}

/// Returns a hint if the path contains a `~`, which only a shell expands.
fn tilde_hint(path: &Path) -> &'static str {
    let has_tilde = path.iter().any(|name| name.as_encoded_bytes().starts_with(b"~"));
    if has_tilde { ". A ~ is not expanded there, so use the full path" } else { "" }
}

/// Explains how to make a file private. Kubernetes mounts secrets in a directory whose name begins
/// with two dots, and the permissions of those files are set on the volume.
fn remedy(path: &Path) -> String {
    if path.iter().any(|name| name.as_encoded_bytes().starts_with(b"..")) {
        return "set defaultMode: 0400 on this volume of the pod".to_owned();
    }
    format!("run: chmod 0600 {}", shell_quote(&path.display().to_string()))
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
    fn insecure_permissions_error_suggests_a_working_chmod() {
        let (_home, path) = file("a key", 0o644, b"x");
        let text = refusal(&path);
        assert!(text.contains("mode 0644"), "{text}");

        let chmod = text.split("run: ").nth(1).unwrap();
        let status = std::process::Command::new("sh").args(["-c", chmod]).status().unwrap();
        assert!(status.success());
        read(&path, WHAT, 8).unwrap();
    }

    #[test]
    fn permissions_are_checked_on_the_symlink_target() {
        let (home, path) = file("key", 0o600, b"x");
        let link = home.path().join("link");
        symlink(&path, &link).unwrap();
        assert_eq!(read(&link, WHAT, 8).unwrap().as_slice(), b"x");

        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let refused = read(&link, WHAT, 8).unwrap_err();
        let SecretFileError::InsecurePermissions { path: named, mode } = &refused else {
            panic!("{refused}")
        };
        assert_eq!((named, *mode), (&path, 0o644));
    }

    #[test]
    fn kubernetes_secret_is_read_and_permission_error_suggests_default_mode() {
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
    fn missing_or_non_regular_secret_file_is_refused_without_blocking() {
        let (home, path) = file("key", 0o600, b"x");
        let missing = read(&home.path().join("nothing"), WHAT, 8).unwrap_err();
        assert!(matches!(missing, SecretFileError::Missing { what: WHAT, .. }), "{missing}");

        let tilde = refusal(&home.path().join("~/nothing"));
        assert!(tilde.contains("~ is not expanded"), "{tilde}");

        let pipe = home.path().join("pipe");
        let status = std::process::Command::new("mkfifo").arg(&pipe).status().unwrap();
        assert!(status.success());
        for irregular in [pipe.as_path(), path.parent().unwrap()] {
            let refused = read(irregular, WHAT, 8).unwrap_err();
            assert!(matches!(refused, SecretFileError::NotAFile { .. }), "{refused}");
        }
    }
}
