//! The errors that keep a cosigner from starting, make it stop, or fail a call.

use std::io;
use std::net::SocketAddr;

use cosigner_core::frost::FrostError;
use cosigner_core::types::Incarnation;
use cosigner_core::watermark::FileError;
use cosigner_engine::signing::ChainKeyError;
use cosigner_home::failure::Failure;
use cosigner_home::rollback::{PersistError, RollbackError};
use cosigner_net::peer::SetupError;

use crate::raft::RaftError;

/// Why a cosigner did not start, or stopped on its own.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error("cannot bind {what} = \"{address}\": {source}")]
    Listen { what: &'static str, address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Key(#[from] ChainKeyError),
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error("raft did not start: {0}")]
    Raft(#[from] RaftError),
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(#[from] getrandom::Error),
    #[error(transparent)]
    Rollback(#[from] RollbackError),
    #[error(transparent)]
    Watermarks(#[from] FileError),
    #[error("cannot record that this disk is current: {0}")]
    Keep(#[from] PersistError),
    #[error(
        "another process of this cosigner has started as incarnation {begun}, superseding \
         incarnation {own}. Either a copy of this home was started somewhere, or this state was \
         restored from a backup. This process has stopped so that only one of them signs. Find the \
         other process, stop one of the two permanently, and start the correct one again"
    )]
    Superseded {
        own: Incarnation,
        /// The other process's incarnation.
        begun: Incarnation,
    },
    #[error(
        "cannot store the result of state recovery, so this cosigner cannot sign. Repair the disk, \
         then start the cosigner again"
    )]
    NotStarted,
    #[error(transparent)]
    Frost(#[from] FrostError),
    #[error("cannot set up a thread, signal handler or runtime: {0}")]
    System(io::Error),
    #[error("the cosigner stopped for a reload but could not restart itself: {0}")]
    ReexecFailed(io::Error),
    #[error("{0} stopped unexpectedly. See the preceding log lines")]
    Ended(&'static str),
}

impl DaemonError {
    /// Whether the cosigner refused for safety, for instance because of a rolled-back disk or
    /// another cluster's share.
    pub const fn is_refusal(&self) -> bool {
        match self {
            Self::Rollback(error) => error.is_refusal(),
            Self::Key(_) | Self::Setup(_) | Self::Watermarks(_) | Self::Superseded { .. } => true,
            _ => false,
        }
    }
}

impl From<DaemonError> for Failure {
    fn from(error: DaemonError) -> Self {
        match &error {
            DaemonError::Listen { what: setting, .. } => Self::usage(format!(
                "{error}. Stop the process that is using the address (possibly another cosigner), \
                 or change {setting} in cosigner.toml"
            )),
            _ if error.is_refusal() => Self::refused(error),
            _ => Self::failed(error),
        }
    }
}
