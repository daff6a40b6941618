//! A key of the gRPC service, as it is passed to its worker thread.

use std::sync::Arc;

use cosigner_core::types::{Algorithm, PublicKey};

use crate::backend::{ConsensusKeys, OpenError, WholeKey};
use crate::config::Callers;

/// The configured properties of a service key.
#[derive(Clone, Debug)]
pub struct ServiceKeyInfo {
    pub id: String,
    pub algorithm: Algorithm,
    /// Its backend, as named in `cosigner.toml`.
    pub backend: &'static str,
    pub callers: Callers,
}

/// Opens the key's backend. This blocks, and may be repeated.
pub type OpenKeyFn = Box<dyn FnMut() -> Result<Box<dyn WholeKey>, OpenError> + Send>;

/// The result of opening a key at startup, and what the worker needs to retry and check it.
pub struct KeySetup {
    /// The key, if its backend could be reached.
    pub key: Option<Box<dyn WholeKey>>,
    /// The expected public key, if there is one.
    pub pinned: Option<PublicKey>,
    pub open: OpenKeyFn,
    /// The keys of all chains in this home directory.
    pub chains: Arc<ConsensusKeys>,
}
