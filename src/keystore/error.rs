//! Why keys were refused.

use std::path::PathBuf;

use crate::store::StoreError;

/// Why `keys/` was not made, or nothing in it may be used. All but [`KeystoreError::Secret`] are about safety: exit
/// code 3.
#[derive(Debug, thiserror::Error)]
pub enum KeystoreError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{path}: {source}{}", restore(source), path = path.display())]
    Open { path: PathBuf, source: StoreError },
    #[error(
        "{path} is encrypted with another secret than the one given. Put the right one back; to change the secret, run \
         `cosigner keys encrypt --old-secret …`. Without its secret the share in it is lost", path = .0.display()
    )]
    WrongSecret(PathBuf),
    /// A secret that cannot be used: it is too short, say.
    #[error("{0}")]
    Secret(String),
    /// Something in it is missing or damaged, or does not belong to this member or member list.
    #[error("{0}")]
    Unfit(String),
}

const fn restore(source: &StoreError) -> &'static str {
    match source {
        StoreError::InUse { .. }
        | StoreError::LooseMode { .. }
        | StoreError::Io { .. }
        | StoreError::Refused { .. }
        | StoreError::Full { .. } => "",
        _ => "; bring keys/ (never state/) back from its backup",
    }
}
