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
        "another process of this cosigner runs on this machine: {0}. This home is a copy of that one's, or both have \
         the same key: stop that one for good first if this is the right one"
    )]
    Running(BootRecordError),
    /// The boot record of a standalone signer belongs to another user, for instance because root has run a command.
    #[error(
        "{0}. It knows what was signed since this machine started, and this disk may have forgotten it: give that file to the \
         user of this cosigner with `chown`, then start again"
    )]
    BootRecordOfAnotherUser(BootRecordError),
    /// Another user has started this member in this boot, and owns the directory of its boot record.
    #[error(
        "{}: another user has started this cosigner before, and its witness there would go on proving an older copy of this disk. Give \
         that directory to the user of this cosigner with `chown -R`, or reboot the machine",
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
    #[error("the system gives no random numbers: {0}")]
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
            "this disk has gone back in time. What was signed since is forgotten, and signing on would be a double sign. Run \
             for each of these chains, with a height H that it has not reached:"
        )?;
        for (chain, why) in &self.chains {
            // No count of writes is told: that of a note on the disk is only an upper bound.
            let (verb, why) = match why {
                Unproven::Gone { .. } => ("init", "its watermark cannot be read"),
                _ => ("raise", "its watermark may be older than what was signed"),
            };
            let chain = shell(chain.as_str());
            write!(
                f,
                "\n  cosigner state {verb} --home {home} --chain-id {chain} --height H   ({why})"
            )?;
        }
        write!(
            f,
            "\nA ceiling that was set since is forgotten, too: set it again. If another signer has one of these chains now, \
             because it has taken over or has not stopped yet, take that chain out of cosigner.toml. Then start this cosigner"
        )
    }
}
