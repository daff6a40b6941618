//! The file with the identity that the cosigner shows to nodes, over `noise://` and `tcp://`.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use cosigner_core::fs::{shell_quote, sync_directory_of, write_new};
use cosigner_core::types::text_of;
use cosigner_net::transport::noise::Identity;

use crate::backend::{SecretFileError, read_secret_file};

const FILE_DESCRIPTION: &str = "identity (CometBFT's node_key.json, cosmos/kms's identity.json)";
const MAX_FILE_BYTES: usize = 4 << 10;

#[derive(Debug, thiserror::Error)]
pub enum NoiseIdentityError {
    /// The file is missing, but a node needs it.
    #[error("{0}")]
    Missing(String),
    #[error(transparent)]
    File(#[from] SecretFileError),
    #[error("{0}")]
    Content(String),
    #[error("{0}")]
    Exists(String),
    #[error("{path}: cannot be written: {1}", path = .0.display())]
    Write(PathBuf, #[source] io::Error),
}

/// Reads the identity file of a home. Refuses a file that other users can read or modify.
pub fn read_noise_identity(path: &Path, home: &Path) -> Result<Identity, NoiseIdentityError> {
    let text = read_secret_file(path, FILE_DESCRIPTION, MAX_FILE_BYTES).map_err(|error| match error {
        SecretFileError::Missing { path, .. } => NoiseIdentityError::Missing(format!(
            "{}: not found. Nodes with a noise:// address identify their signer by this file. A \
             node accepts only one peer ID, so copy the file from another cosigner if one has it. \
             Otherwise, create it with: cosigner peer-id --new --home {}",
            path.display(),
            shell_quote(&home.display().to_string())
        )),
        other => other.into(),
    })?;

    text_of(&text).map_err(|error| unreadable(path, error))?;
    Identity::parse(&text).map_err(|error| unreadable(path, error))
}

fn unreadable(path: &Path, error: impl Display) -> NoiseIdentityError {
    NoiseIdentityError::Content(format!("{}: {error}", path.display()))
}

/// Generates an identity and writes it to `path`, which must not exist.
pub fn create_noise_identity(path: &Path) -> Result<Identity, NoiseIdentityError> {
    let identity = Identity::generate().map_err(|error| unreadable(path, error))?;
    let written = write_new(path, identity.render().as_bytes());
    written.and_then(|()| sync_directory_of(path)).map_err(|source| {
        if source.kind() == io::ErrorKind::AlreadyExists {
            return NoiseIdentityError::Exists(format!(
                "{} already exists and was not replaced, because nodes that pin its peer ID would \
                 refuse a new one. To replace it anyway, move it elsewhere first",
                path.display()
            ));
        }
        NoiseIdentityError::Write(path.to_owned(), source)
    })?;
    Ok(identity)
}

/// Reads the identity for a start. Unless `noise://` needs it, the file may be missing or invalid,
/// and `tcp://` then uses a new key for each connection. A file with open permissions is always
/// refused.
pub(crate) fn noise_identity_for_start(
    path: &Path,
    home: &Path,
    needed: bool,
) -> Result<Option<Identity>, NoiseIdentityError> {
    match read_noise_identity(path, home) {
        Ok(identity) => Ok(Some(identity)),
        Err(NoiseIdentityError::File(loose @ SecretFileError::InsecurePermissions { .. })) => {
            Err(loose.into())
        }
        Err(_) if !needed => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn noise_identity_is_private_readable_and_never_overwritten() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("identity.json");
        let made = create_noise_identity(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o600);
        let read = read_noise_identity(&path, home.path()).unwrap();
        assert_eq!(read.peer_id(), made.peer_id());

        let before = fs::read(&path).unwrap();
        let refused = create_noise_identity(&path).unwrap_err();
        assert!(matches!(refused, NoiseIdentityError::Exists { .. }), "{refused}");
        assert_eq!(fs::read(&path).unwrap(), before);
    }

    #[test]
    fn missing_noise_identity_error_names_the_command_to_create_it() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("identity.json");
        let text = noise_identity_for_start(&path, home.path(), true).unwrap_err().to_string();
        let command = format!("cosigner peer-id --new --home {}", home.path().display());
        assert!(text.contains(&command), "{text}");
        assert!(noise_identity_for_start(&path, home.path(), false).unwrap().is_none());
    }

    #[test]
    fn noise_identity_with_loose_permissions_is_refused_even_if_unused() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("identity.json");
        create_noise_identity(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        for needed in [true, false] {
            let text =
                noise_identity_for_start(&path, home.path(), needed).unwrap_err().to_string();
            assert!(text.contains("chmod 0600") && text.contains("mode 0644"), "{text}");
        }

        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(&path, "{}").unwrap();
        assert!(noise_identity_for_start(&path, home.path(), false).unwrap().is_none());
        let text = noise_identity_for_start(&path, home.path(), true).unwrap_err().to_string();
        assert!(text.contains("node_key.json"), "{text}");
    }
}
