//! How commands fail: a sentence that says what happened and what to do, and an exit code.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::backend::{FileKeyError, KeyFault, OpenError, SecretFileError};
use crate::config::ConfigError;
use crate::home::{LoadError, NoiseIdentityError};
use crate::keystore::KeystoreError;
use crate::node::NodeError;
use crate::rollback::RollbackError;
use crate::service;
use crate::store::StoreError;
use crate::watermark::{Fault, FileError, Refusal};

/// Exit codes of a command that did not do what it was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    /// It failed while running, or for a reason that may pass.
    Failed = 1,
    /// Bad usage or configuration.
    Usage = 2,
    Refused = 3,
    /// Of `conformance` alone: nothing has failed, but not all was asked.
    NotAsked = 4,
}

/// Why a command did not do what it was asked. Every way to make one names its exit code.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) exit: Exit,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(exit: Exit, message: impl Display) -> Self {
        Self { exit, message: message.to_string() }
    }

    /// It failed while running, or for a reason that may pass.
    pub(super) fn failed(message: impl Display) -> Self {
        Self::new(Exit::Failed, message)
    }

    /// Flags, or files that the operator wrote or named, are wrong.
    pub(super) fn usage(message: impl Display) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub(super) fn refused(message: impl Display) -> Self {
        Self::new(Exit::Refused, message)
    }

    /// The system refused to `read` or `write` a file, for example.
    pub(super) fn could_not(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |why| Self::failed(format!("could not {doing} {}: {why}", path.display()))
    }

    /// A refusal, unless a full disk is the cause: that passes, and a service is started again.
    fn refused_unless_full(error: &(dyn Error + 'static)) -> Self {
        let exit = if is_full(error) { Exit::Failed } else { Exit::Refused };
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
                Exit::of_key(source)
            }
            LoadError::NoiseIdentity(error) => Exit::of_identity(error),
            LoadError::ServiceIdentity(error) => match error {
                service::IdentityError::Key(SecretFileError::Loose { .. }) => Exit::Refused,
                _ => Exit::Usage,
            },
            LoadError::KeysSecret(SecretFileError::Loose { .. }) => Exit::Refused,
            // The disk that it is on may be mounted a moment later.
            LoadError::KeysSecret(SecretFileError::Missing { .. }) => Exit::Failed,
            LoadError::KeysSecret(_) | LoadError::Keystore(KeystoreError::Secret(_)) => Exit::Usage,
            _ => return Self::refused_unless_full(&error),
        };
        Self::new(exit, error)
    }
}

impl From<NoiseIdentityError> for Failure {
    fn from(error: NoiseIdentityError) -> Self {
        Self::new(Exit::of_identity(&error), error)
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

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        match &error {
            NodeError::Listen { what, .. } => Self::usage(format!(
                "{error}. Stop the process that is using the address (possibly another cosigner), \
                 or change {what} in cosigner.toml"
            )),
            _ if error.is_refusal() => Self::refused(error),
            _ => Self::failed(error),
        }
    }
}

impl Exit {
    /// Of a whole key that cannot be opened.
    pub(super) const fn of_key(error: &OpenError) -> Self {
        match error {
            OpenError::Fault { fault, .. } => Self::of_fault(fault),
            OpenError::File(
                FileKeyError::WrongKey { .. } | FileKeyError::File(SecretFileError::Loose { .. }),
            ) => Self::Refused,
            // The disk that it is on may be mounted a moment later.
            OpenError::File(FileKeyError::File(SecretFileError::Missing { .. })) => Self::Failed,
            OpenError::NotBuilt { .. } | OpenError::File(_) => Self::Usage,
        }
    }

    /// A PIN is never tried again by starting again, which would lock the token; what may pass by itself
    /// is worth another start.
    pub(super) const fn of_fault(fault: &KeyFault) -> Self {
        match fault {
            KeyFault::WrongKey { .. } => Self::Refused,
            KeyFault::Pin(_) | KeyFault::Unfit(_) => Self::Usage,
            _ => Self::Failed,
        }
    }

    const fn of_identity(error: &NoiseIdentityError) -> Self {
        match error {
            NoiseIdentityError::File(SecretFileError::Loose { .. })
            | NoiseIdentityError::Exists { .. } => Self::Refused,
            NoiseIdentityError::Write { .. } => Self::Failed,
            _ => Self::Usage,
        }
    }
}

fn is_full(error: &(dyn Error + 'static)) -> bool {
    // What is wrong with a watermark file tells its cause, and does not hand it on.
    let file = match error.downcast_ref() {
        Some(LoadError::Watermark { source, .. }) => Some(&**source),
        _ => error.downcast_ref::<FileError>(),
    };
    if let Some(Fault::Io { source, .. }) = file.map(|file| &file.fault) {
        return is_full(source);
    }
    let by_system = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    };
    matches!(error.downcast_ref(), Some(StoreError::Full { .. }))
        || error.downcast_ref().is_some_and(by_system)
        || error.downcast_ref::<Arc<io::Error>>().is_some_and(|error| by_system(error))
        || error.source().is_some_and(is_full)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::home::HomeError;
    use crate::types::ChainId;

    #[test]
    fn a_full_disk_passes_and_is_no_refusal() {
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
