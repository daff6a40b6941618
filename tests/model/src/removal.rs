//! Models the removal of a chain. Operators remove a chain from `cosigner.toml` and add it again,
//! while machines reboot, are upgraded and are restored from images. Another signer starts once
//! every cosigner shows `handed over`.
//!
//! Two properties must hold. The cluster signs nothing after the other signer has started. And
//! reboots alone never stop the chain: once all cosigners are back, enough of them can sign.
//!
//! A signature and a state recovery are one step each. A rebooted cosigner answers recovery
//! requests from its disk. Simultaneous reboots model a power cut.

mod cases;
mod steps;

use crate::key::Height;

/// A safeguard that a search can disable. The variant names are used on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A start without the chain records that the chain is unconfigured.
    StartRecordsRemoval,
    /// A state recovery adopts the removal of the chain from the peers.
    RecoveryAdoptsRemoval,
    /// The other signer starts only when the chain is removed from all cosigners, not merely from
    /// enough to block signing.
    RemovedFromAll,
    /// An upgrade always triggers state recovery: an older release's boot record cannot skip it.
    UpgradeForcesRecovery,
    /// The operator upgrades a machine that came back with 0.2.0 before restoring another one.
    /// That release recovers only watermarks, so it neither adopts nor reports a removal.
    UpgradeBeforeNextRestore,
}

#[derive(Clone, Copy, Debug)]
pub struct Removal {
    pub threshold: usize,
    pub members: usize,
    /// The highest height that is signed.
    pub max_height: Height,
    /// How often an operator removes the chain from a cosigner, or adds it again.
    pub edits: u8,
    pub reboots: u8,
    /// How often a disk is restored. One recovery ends before the next disk is restored.
    pub restores: u8,
    /// Whether the images of member 0 can be from before it was upgraded from 0.2.0.
    pub has_legacy_image: bool,
    pub without: Option<Condition>,
}

impl Removal {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }
}
