//! Errors in loading a home.

use std::path::{Path, PathBuf};

use cosigner_core::fs::shell_quote;
use cosigner_core::types::{ChainId, MemberId};
use cosigner_core::watermark::{BootRecordError, Fault, FileError};

use crate::backend::{OpenError, SecretFileError};
use crate::config::ConfigError;
use crate::directory::{HomeError, LOST_STATE};
use crate::identities::{NoiseIdentityError, ServiceIdentityError};
use crate::incarnation_store::IncarnationError;
use crate::keystore::KeystoreError;
use crate::store::StoreError;

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Home(#[from] HomeError),
    #[error(transparent)]
    NoiseIdentity(#[from] NoiseIdentityError),
    #[error(transparent)]
    Keystore(#[from] KeystoreError),
    #[error("[node] keys_secret: {0}")]
    KeysSecret(#[from] SecretFileError),
    #[error(
        "cosigner.toml has [node] id = {configured}, but {path} holds the keys of cosigner {keys}. \
         Correct the ID, or restore this cosigner's own keys/", path = path.display()
    )]
    WrongMember { path: PathBuf, configured: MemberId, keys: MemberId },
    #[error("chain {chain}: {source}")]
    Key { chain: ChainId, source: Box<OpenError> },
    #[error("service key {id:?}: {source}")]
    ServiceKey { id: String, source: Box<OpenError> },
    #[error("[service] TLS: {0}")]
    ServiceIdentity(#[from] ServiceIdentityError),
    /// The keystore has a share, but the settings and the member list say that the key is whole.
    #[error(
        "{path} holds a share of the key of chain {chain}, but cosigner.toml and cluster.toml list \
         it as a whole key. Restore the cluster.toml that `cosigner split-key` wrote, and set key \
         = {{ backend = \"threshold\" }}", path = path.display()
    )]
    IsSplit { path: PathBuf, chain: ChainId },
    /// A watermark that is missing or damaged (I2).
    #[error("chain {chain}: {source}{}", watermark_remedy(home, chain, &source.fault))]
    Watermark { chain: ChainId, home: PathBuf, source: Box<FileError> },
    #[error("{path}: {source}{}", if is_lost(source) { LOST_STATE } else { "" }, path = path.display())]
    State { path: PathBuf, source: StoreError },
    #[error(transparent)]
    BootRecord(#[from] BootRecordError),
    #[error("{path}: {source}{}", if source.is_lost_state() { LOST_STATE } else { "" }, path = path.display())]
    Incarnation { path: PathBuf, source: IncarnationError },
    /// Anything else that is refused for safety.
    #[error("{0}")]
    Refused(String),
}

/// Whether the state itself is missing or damaged, rather than just inaccessible.
const fn is_lost(source: &StoreError) -> bool {
    !matches!(
        source,
        StoreError::InUse { .. }
            | StoreError::LooseMode { .. }
            | StoreError::Full { .. }
            | StoreError::Io { .. }
            | StoreError::Refused { .. }
    )
}

/// Returns the full command that fixes this fault, or an empty string if there is none.
fn watermark_remedy(home: &Path, chain: &ChainId, fault: &Fault) -> String {
    let verb = match fault {
        Fault::Missing => "init",
        Fault::Length { .. }
        | Fault::BothSlotsDamaged
        | Fault::OneSlotDamaged { .. }
        | Fault::SequenceGap { .. } => "raise",
        _ => return String::new(),
    };

    let home = shell_quote(&home.display().to_string());
    let chain = shell_quote(chain.as_str());
    let others = match fault {
        Fault::Missing => {
            ". If this disk was restored from a copy, also run `cosigner state raise` for the \
             other chains in this home directory"
        }
        _ => "",
    };

    format!(
        "{others}. Full command: cosigner state {verb} --home {home} --chain-id {chain} --height H",
        chain = shell_quote(&chain)
    )
}
