//! Errors of the rollback check: the disk is refused because signing from it could cause a double
//! sign, or the result of the check cannot be stored.
//!
//! The check relies on the [boot record](cosigner_core::watermark::BootRecord), which shows whether
//! the disk was rolled back since the previous start in this boot.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::path::PathBuf;

use cosigner_core::fs::shell_quote;
use cosigner_core::types::ChainId;
use cosigner_core::watermark::{BootRecordError, FileError, Unproven};

use crate::directory::chown_command;
use crate::load::LoadError;

/// Any failure to store the result of the check, on the disk or in the boot record.
pub type PersistError = Box<dyn Error + Send + Sync>;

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
    /// The boot record of a standalone signer belongs to another user, for example because root has
    /// run a command.
    #[error(
        "{0}. This boot record is needed to detect a rolled-back disk. Use `chown` to give the \
         file to the user that runs this cosigner, then try again"
    )]
    BootRecordOfAnotherUser(BootRecordError),
    /// Another user has started this cosigner in this boot, and owns the directory of its boot
    /// record.
    #[error(
        "{}: another user has started this cosigner before, and the boot record in this directory \
         would still accept an older copy of this disk as current. Reboot the machine, or run as \
         root: {}",
        .0.display(),
        chown_command(.0)
    )]
    StartedByAnotherUser(PathBuf),
    #[error(transparent)]
    Watermarks(#[from] FileError),
    /// A command could not write to the home.
    #[error(transparent)]
    Home(#[from] LoadError),
    #[error("cannot store the proof that this disk is current: {0}")]
    Persist(#[from] PersistError),
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(#[from] getrandom::Error),
}

impl RollbackError {
    pub(super) fn persist(error: impl Into<PersistError>) -> Self {
        Self::Persist(error.into())
    }

    /// Whether to report this error as a refusal rather than as an operational failure.
    /// `Watermarks` and `Home` count as refusals, although they may wrap an I/O error that a retry
    /// would fix. Commands classify `Home` by its inner error instead of calling this method.
    pub const fn is_refusal(&self) -> bool {
        !matches!(self, Self::Persist(_) | Self::Random(_))
    }
}

/// The configured chains of a standalone signer whose watermark files are unreadable, or may be
/// older than what it has signed.
#[derive(Debug)]
pub struct StaleWatermarks {
    pub(super) home: PathBuf,
    pub(super) chains: BTreeMap<ChainId, Unproven>,
}

/// Prints the full command for every chain, because no chain signs until all of them are raised.
impl fmt::Display for StaleWatermarks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let home = shell_quote(&self.home.display().to_string());
        write!(
            f,
            "this disk has gone back in time. It was rolled back and may be missing signatures, so \
             signing now could cause a double sign. Run each command below, replacing H with a \
             height that the chain has not reached:"
        )?;

        for (chain, reason) in &self.chains {
            // Omit the write counts, because a count from a note on the disk is only an upper
            // bound.
            let (verb, reason) = match reason {
                Unproven::Gone { .. } => ("init", "its watermark cannot be read"),
                _ => ("raise", "its watermark may be stale"),
            };
            let chain = shell_quote(chain.as_str());
            write!(
                f,
                "\n  cosigner state {verb} --home {home} --chain-id {chain} --height H   ({reason})",
                chain = shell_quote(&chain)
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
