//! Why a node does not start, or stops by itself.

use std::io;
use std::net::SocketAddr;

use crate::frost::FrostError;
use crate::peer::SetupError;
use crate::raft::RaftError;
use crate::rollback::{KeepError, RollbackError};
use crate::signing::ChainKeyError;
use crate::types::Incarnation;
use crate::watermark::FileError;

/// Why a node did not start, or stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("{what} = \"{address}\" cannot be listened on: {source}")]
    Listen { what: &'static str, address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Key(#[from] ChainKeyError),
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error("raft did not start: {0}")]
    Raft(#[from] RaftError),
    #[error("the system gives no random numbers: {0}")]
    Random(#[from] getrandom::Error),
    #[error(transparent)]
    Rollback(#[from] RollbackError),
    #[error(transparent)]
    Watermarks(#[from] FileError),
    #[error("cannot store the proof that this disk is current: {0}")]
    Keep(#[from] KeepError),
    #[error(
        "another process of this member has begun as {begun}, this one was {own}: a copy of this home was started \
         somewhere, or this state was brought back from a backup. This one has stopped, so that only one signs. Find the \
         other one, stop one of them for good, and start the right one again"
    )]
    Superseded {
        own: Incarnation,
        /// The other process's incarnation.
        begun: Incarnation,
    },
    #[error(
        "cannot write what the other cosigners answered, so this cosigner cannot sign: repair the disk, then start again"
    )]
    NotStarted,
    #[error(transparent)]
    Frost(#[from] FrostError),
    #[error("the system refuses a thread, a signal or a runtime: {0}")]
    System(io::Error),
    #[error("this process has stopped to start anew, and the system refuses that: {0}")]
    NotStartedAnew(io::Error),
    #[error("{0} ended by itself; see the lines above")]
    Ended(&'static str),
}

impl NodeError {
    /// Whether the node refused for safety, for instance because of an old disk or another
    /// cluster's share.
    pub const fn is_refusal(&self) -> bool {
        match self {
            Self::Rollback(error) => error.is_refusal(),
            Self::Key(_) | Self::Setup(_) | Self::Watermarks(_) | Self::Superseded { .. } => true,
            _ => false,
        }
    }
}
