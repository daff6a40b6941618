//! Why a disk is refused, or its verdict cannot be recorded.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::path::PathBuf;

use crate::fs::shell;
use crate::home::LoadError;
use crate::types::ChainId;
use crate::watermark::{BootRecordError, FileError, Unproven};

/// Any failure to store the proof of a disk.
pub type KeepError = Box<dyn Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum RollbackError {
    /// The disk of a standalone signer was rolled back.
    #[error("{0}")]
    RolledBack(StaleWatermarks),
    #[error(
        "another cosigner process is already running on this machine: {0}. One home directory is a \
         copy of the other, or both have the same key. To use this home directory, first stop the \
         other process permanently"
    )]
    Running(BootRecordError),
    /// The boot record of a standalone signer belongs to another user, for instance because root has run a command.
    #[error(
        "{0}. This boot record is needed to detect a rolled-back disk. Use `chown` to give the \
         file to the user that runs this cosigner, then try again"
    )]
    BootRecordOfAnotherUser(BootRecordError),
    /// Another user has started this member in this boot, and owns the directory of its boot record.
    #[error(
        "{}: another user has started this cosigner before. The boot record in this directory \
         would still accept an older copy of this disk as current. Use `chown -R` to give the \
         directory to the user that runs this cosigner, or reboot the machine",
        .0.display()
    )]
    StartedByAnotherUser(PathBuf),
    #[error(transparent)]
    Watermarks(#[from] FileError),
    /// A command could not write to the home.
    #[error(transparent)]
    Home(#[from] LoadError),
    #[error("cannot store the proof that this disk is current: {0}")]
    Keep(#[from] KeepError),
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(#[from] getrandom::Error),
}

impl RollbackError {
    pub(super) fn keep(error: impl Into<KeepError>) -> Self {
        Self::Keep(error.into())
    }

    /// Whether this is a refusal for safety, which another attempt would meet again.
    pub const fn is_refusal(&self) -> bool {
        !matches!(self, Self::Keep(_) | Self::Random(_))
    }
}

/// The served chains of a standalone signer whose watermarks have lost writes.
#[derive(Debug)]
pub struct StaleWatermarks {
    pub(super) home: PathBuf,
    pub(super) chains: BTreeMap<ChainId, Unproven>,
}

/// The remedy is in full, and for every chain: raised one by one, none of them signs before all are.
impl fmt::Display for StaleWatermarks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let home = shell(&self.home.display().to_string());
        write!(
            f,
            "this disk has gone back in time. It was rolled back and may be missing signatures, so \
             signing now could cause a double sign. Run each command below, replacing H with a \
             height that the chain has not reached:"
        )?;
        for (chain, why) in &self.chains {
            // No count of writes is told: that of a note on the disk is only an upper bound.
            let (verb, why) = match why {
                Unproven::Gone { .. } => ("init", "its watermark cannot be read"),
                _ => ("raise", "its watermark may be stale"),
            };
            let chain = shell(chain.as_str());
            write!(
                f,
                "\n  cosigner state {verb} --home {home} --chain-id {chain} --height H   ({why})"
            )?;
        }
        write!(
            f,
            "\n\
             WARNING: if another signer has taken over one of these chains or has not stopped yet, \
             skip that command and remove the chain from cosigner.toml. Any ceiling that was set \
             later is also lost, so set it again. Then start this cosigner"
        )
    }
}
