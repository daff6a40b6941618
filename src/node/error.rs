//! Why a node does not start, or stops by itself.

use std::error::Error;
use std::io;
use std::net::SocketAddr;

use super::lost_writes::LostWrites;
use crate::frost::FrostError;
use crate::peer::SetupError;
use crate::raft::RaftError;
use crate::signing::ChainKeyError;
use crate::types::Incarnation;
use crate::watermark::{BootRecordError, FileError};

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
    /// The disk of a node alone was put back to an earlier state since this machine booted.
    #[error("{0}")]
    DiskWentBack(LostWrites),
    #[error(
        "another process of this cosigner runs on this machine: {0}. This home is a copy of that one's, or both have \
         the same key: stop that one for good first if this is the right one"
    )]
    Running(BootRecordError),
    /// The boot record of a node alone belongs to another user, for instance because root has run a command.
    #[error(
        "{0}. It knows what was signed since this machine started, and this disk may have forgotten it: give that file to the \
         user of this cosigner with `chown`, then start again"
    )]
    BootRecordOfAnotherUser(BootRecordError),
    /// Another user has started this member in this boot, and has the directory of its boot record.
    #[error(
        "{}: another user has started this cosigner before, and its witness there would go on proving an older copy of this disk. Give \
         that directory to the user of this cosigner with `chown -R`, or reboot the machine",
        .0.display()
    )]
    StartedByAnotherUser(std::path::PathBuf),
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
        matches!(
            self,
            Self::Key(_)
                | Self::Setup(_)
                | Self::DiskWentBack(_)
                | Self::Running(_)
                | Self::BootRecordOfAnotherUser(_)
                | Self::StartedByAnotherUser(_)
                | Self::Watermarks(_)
                | Self::Superseded { .. }
        )
    }
}

pub(super) type KeepError = Box<dyn Error + Send + Sync>;
