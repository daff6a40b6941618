//! The commands that change or export the watermarks of a stopped cosigner. Each is one function
//! that checks and writes. Its caller supplies the prompts, and words the result.
//!
//! A command needs the lock of the home directory, so it fails while the cosigner is running. It
//! writes through [`StoppedDisk`], which checks the disk for a rollback before the write can hide
//! one. These commands contact no other signer, so they rely on the operator to stop every other
//! signer for the chain.
//!
//! Some commands take a chain back: they activate a key that is
//! [inactive](cosigner_core::watermark::KeyState).

mod begin;
mod ceiling;
mod current_disk;
mod describe;
mod disk;
mod export;
pub mod file;
mod history_check;
mod import;
mod init;
mod raise;
mod rejoin;
mod replicated;
mod reset;
mod select;
mod trust_disk;

use cosigner_core::types::{ChainId, KeyId};
use cosigner_core::watermark::ledger::RecoveryStop;
use cosigner_engine::protocol::SettledSignature;

use crate::commands::hooks::Note;
use crate::directory::Home;
use crate::failure::Failure;
use crate::load::LockedState;
use crate::rollback::StoppedDisk;
use crate::store::Store;

pub use begin::{Begin, BeginFrom};
pub use ceiling::{CeilingChange, set_ceiling};
pub(crate) use current_disk::open_current;
pub use describe::{HANDED_OVER_HINT, describe_hrs, describe_mark};
pub(crate) use disk::open_disk;
pub use export::{Export, Signers, export, has_state};
pub use import::{Import, ImportEffect, import};
pub use init::{Init, init};
pub use raise::{Raise, raise};
pub use rejoin::rejoin;
pub use replicated::is_valid_signature;
pub use reset::{ErasedWatermark, reset};
pub use select::{chosen_key, no_chain, unknown_chain};
pub use trust_disk::trust_disk;

/// What the commands need from Raft and the monitor, on which this crate does not depend.
pub trait Host {
    /// The signatures that Raft has replicated to this disk. They are not verified.
    fn read_signatures(
        &self,
        state: &Store,
        chain: &ChainId,
        key: &KeyId,
    ) -> Result<Vec<SettledSignature>, String>;

    fn remove_signatures(&self, state: &Store, chain: &ChainId, key: &KeyId) -> Result<(), String>;

    /// Explains how to activate a key that a cluster recovery has stopped.
    fn recovery_hint(&self, chain: &ChainId, stop: RecoveryStop) -> String;
}

/// A home directory that a command has locked.
#[derive(Clone, Copy)]
pub struct StoppedHome<'t> {
    home: &'t Home,
    locked: &'t LockedState,
    host: &'t dyn Host,
    note: Note,
}

impl<'t> StoppedHome<'t> {
    pub const fn new(
        home: &'t Home,
        locked: &'t LockedState,
        host: &'t dyn Host,
        note: Note,
    ) -> Self {
        Self { home, locked, host, note }
    }

    fn open_disk(self) -> Result<StoppedDisk<'t>, Failure> {
        open_disk(self.home, self.locked, self.note)
    }
}
