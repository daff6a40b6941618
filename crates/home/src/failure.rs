//! The error type of all commands: an exit code, and a message that says what happened and what to
//! do.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;

use cosigner_core::watermark::{Fault, FileError, Refusal};
use cosigner_engine::key_state::CommandFailure;
use cosigner_engine::signing::KeyFault;

use crate::addition::AdditionError;
use crate::backend::{FileKeyError, OpenError, SecretFileError};
use crate::config::ConfigError;
use crate::identities::{NoiseIdentityError, ServiceIdentityError};
use crate::keystore::KeystoreError;
use crate::load::LoadError;
use crate::rollback::RollbackError;
use crate::store::StoreError;

/// The exit code of a failed command.
///
/// The variants' doc comments become the rows of docs/reference/codes.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// A runtime or temporary failure occurred, such as a full disk or an unreachable KMS. For
    /// `doctor`, problems were found.
    Failed = 1,
    /// The usage or configuration is invalid.
    Usage = 2,
    /// The command refused for safety: missing or damaged state, a home directory in use or running
    /// as a copy, loose permissions, or another cluster's keys.
    Refused = 3,
    /// `conformance` found no failure but could not run every check.
    NotTested = 4,
}

/// A command's error. Every constructor chooses the exit code explicitly.
#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    pub message: String,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Display) -> Self {
        Self { exit, message: message.to_string() }
    }

    /// A runtime failure, which may be transient.
    pub fn failed(message: impl Display) -> Self {
        Self::new(Exit::Failed, message)
    }

    /// A flag is invalid, or a file that the operator wrote or named.
    pub fn usage(message: impl Display) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// A refusal for safety.
    pub fn refused(message: impl Display) -> Self {
        Self::new(Exit::Refused, message)
    }

    /// Returns a `map_err` adapter for an I/O error on `path`. `action` is a verb such as `read` or
    /// `write`.
    pub fn could_not(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::failed(format!("could not {action} {}: {error}", path.display()))
    }

    /// A refusal, unless the cause is a full disk. A full disk is transient, so it gets the exit
    /// code after which the service is restarted.
    fn refused_unless_full(error: &(dyn Error + 'static)) -> Self {
        let exit = if is_disk_full(error) { Exit::Failed } else { Exit::Refused };
        Self::new(exit, error)
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::usage(error)
    }
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Self {
        let exit = match &error {
            LoadError::Config(_) => Exit::Usage,
            LoadError::Key { source, .. } | LoadError::ServiceKey { source, .. } => {
                Exit::from_open_error(source)
            }
            LoadError::NoiseIdentity(error) => Exit::from_identity_error(error),
            LoadError::ServiceIdentity(error) => match error {
                ServiceIdentityError::Key(SecretFileError::InsecurePermissions { .. }) => {
                    Exit::Refused
                }
                _ => Exit::Usage,
            },
            LoadError::KeysSecret(SecretFileError::InsecurePermissions { .. }) => Exit::Refused,
            // The secret's disk may be mounted a moment later.
            LoadError::KeysSecret(SecretFileError::Missing { .. }) => Exit::Failed,
            LoadError::KeysSecret(_) | LoadError::Keystore(KeystoreError::Secret(_)) => Exit::Usage,
            _ => return Self::refused_unless_full(&error),
        };
        Self::new(exit, error)
    }
}

impl From<AdditionError> for Failure {
    fn from(error: AdditionError) -> Self {
        match error {
            AdditionError::Home(error) => error.into(),
            AdditionError::Keystore(error) => error.into(),
            AdditionError::NoWatermark(_)
            | AdditionError::Settings(..)
            | AdditionError::NodeOfAnotherChain { .. } => Self::usage(error),
            AdditionError::Watermarks(error) => error.into(),
            AdditionError::Dropped(_)
            | AdditionError::Origin(..)
            | AdditionError::LostWatermark(_)
            | AdditionError::Transition(_) => Self::refused(error),
        }
    }
}

impl From<NoiseIdentityError> for Failure {
    fn from(error: NoiseIdentityError) -> Self {
        Self::new(Exit::from_identity_error(&error), error)
    }
}

impl From<KeystoreError> for Failure {
    fn from(error: KeystoreError) -> Self {
        match error {
            KeystoreError::Secret(_) => Self::usage(error),
            _ => Self::refused_unless_full(&error),
        }
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        Self::refused_unless_full(&error)
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::refused(refusal)
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::failed(error)
    }
}

impl From<RollbackError> for Failure {
    fn from(error: RollbackError) -> Self {
        match error {
            RollbackError::Home(error) => error.into(),
            error if error.is_refusal() => Self::refused(error),
            error => Self::failed(error),
        }
    }
}

impl From<CommandFailure> for Failure {
    fn from(failure: CommandFailure) -> Self {
        match failure {
            CommandFailure::Failed(message) => Self::failed(message),
            CommandFailure::Usage(message) => Self::usage(message),
            CommandFailure::Refused(message) => Self::refused(message),
        }
    }
}

impl Exit {
    /// The exit code for a whole key that cannot be opened.
    pub const fn from_open_error(error: &OpenError) -> Self {
        match error {
            OpenError::Fault { fault, .. } => Self::from_key_fault(fault),
            OpenError::File(
                FileKeyError::WrongKey { .. }
                | FileKeyError::File(SecretFileError::InsecurePermissions { .. }),
            ) => Self::Refused,
            // The key file's disk may be mounted a moment later.
            OpenError::File(FileKeyError::File(SecretFileError::Missing { .. })) => Self::Failed,
            OpenError::NotBuilt { .. } | OpenError::File(_) => Self::Usage,
        }
    }

    /// The exit code for a key fault. Only a transient fault leads to a restart of the service. A
    /// wrong PIN must not, because repeated attempts would lock the token.
    pub const fn from_key_fault(fault: &KeyFault) -> Self {
        match fault {
            KeyFault::WrongKey { .. } => Self::Refused,
            KeyFault::Pin(_) | KeyFault::Unusable(_) => Self::Usage,
            _ => Self::Failed,
        }
    }

    const fn from_identity_error(error: &NoiseIdentityError) -> Self {
        match error {
            NoiseIdentityError::File(SecretFileError::InsecurePermissions { .. })
            | NoiseIdentityError::Exists { .. } => Self::Refused,
            NoiseIdentityError::Write { .. } => Self::Failed,
            _ => Self::Usage,
        }
    }
}

fn is_disk_full(error: &(dyn Error + 'static)) -> bool {
    // `FileError` displays its cause but does not expose it through `source()`.
    let file = match error.downcast_ref() {
        Some(LoadError::Watermark { source, .. }) => Some(&**source),
        _ => error.downcast_ref::<FileError>(),
    };
    if let Some(Fault::Io { source, .. }) = file.map(|file| &file.fault) {
        return is_disk_full(source);
    }

    let is_out_of_space = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    };
    matches!(error.downcast_ref(), Some(StoreError::Full { .. }))
        || error.downcast_ref().is_some_and(is_out_of_space)
        || error.downcast_ref::<Arc<io::Error>>().is_some_and(|error| is_out_of_space(error))
        || error.source().is_some_and(is_disk_full)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use cosigner_core::types::ChainId;

    use super::*;
    use crate::directory::HomeError;

    #[test]
    fn full_disk_exits_as_a_failure_not_a_refusal() {
        let path = PathBuf::from("state");
        let exits = |kind: io::ErrorKind| {
            let fault = Fault::Io { action: "write", source: kind.into() };
            let source = Box::new(FileError { path: path.clone(), fault });
            let chain = ChainId::new("c").unwrap();
            let watermark = LoadError::Watermark { chain, home: path.clone(), source };
            let source = Arc::new(io::Error::from(kind));
            let source = StoreError::Io { doing: "write", path: path.clone(), source };
            let state = LoadError::State { path: path.clone(), source };
            let lock = LoadError::Home(HomeError::Io { path: path.clone(), source: kind.into() });
            [watermark, state, lock].map(|error| Failure::from(error).exit)
        };
        let file = |kind: io::ErrorKind| {
            let fault = Fault::Io { action: "write", source: kind.into() };
            Failure::from(FileError { path: path.clone(), fault }).exit
        };

        assert_eq!(exits(io::ErrorKind::StorageFull), [Exit::Failed; 3]);
        assert_eq!(file(io::ErrorKind::StorageFull), Exit::Failed);
        assert_eq!(exits(io::ErrorKind::PermissionDenied), [Exit::Refused; 3]);
        assert_eq!(file(io::ErrorKind::PermissionDenied), Exit::Refused);

        let source = StoreError::Full { doing: "open" };
        let state = LoadError::State { path, source };
        assert_eq!(Failure::from(state).exit, Exit::Failed);
    }
}
