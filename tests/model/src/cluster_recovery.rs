//! Models `state recover-cluster`. Machines are lost and restored from backups, which have no
//! watermark and no stop. A lost machine may still be running, and old playbooks run at any time.
//!
//! No height may be signed twice, by the cluster or by another signer. No surviving watermark or
//! ceiling may be lost. From every state, the procedure must lead back to signing.
//!
//! The records and their transitions are the product's. An *era* stands for the certificates that
//! one recovery creates. Any subset of the participants may complete a recovery.
//!
//! If the backups lack the modelled chain, playbooks import its key again, or copy it from another
//! chain with a rename. That other chain shares the key, and may keep signing under its own ID.

mod steps;

use crate::key::Height;
use crate::runner::{Case, Cases};

/// A safeguard that a search can disable. The variant names are used on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Only a `begin` with the recovery ID lifts the stop.
    BeginNamesRecovery,
    /// `state raise` does not.
    StateCommandsKeepStop,
    /// A recovered key cannot be exported.
    NoExportBeforeBegin,
    /// Two recoveries from the same backups get different IDs.
    FreshRecoveryId,
    /// An ID lifts no stop that came after its own.
    SpentIdLiftsNothing,
    /// The chain has not reached the height of `begin`.
    UnreachedHeight,
    /// A surviving handover gets its own ID.
    KeepsHandover,
    /// The surviving watermarks and ceilings are kept.
    KeepsSurvivingState,
    /// Recovered cosigners refuse the previous machines.
    RefusesPreviousMachines,
    /// The operators vouch that fewer than t previous machines can run.
    PreviousMachinesAreGone,
    /// The operators vouch that no other signer has the chain.
    NoOtherSigner,
    /// Importing a key that the backups lack needs the ID of the latest recovery.
    ImportNamesRecovery,
    /// A lost key gets the stop instead of the imported state.
    LostKeyIsStopped,
    /// So does a rename need that ID, even if the key has signed for another chain since.
    RenameNamesRecovery,
    /// A restored cosigner checks its import against the recovery that its peers report.
    RestoredImportIsChecked,
    /// A lost record regains a stop that too few peers hold for a merge to adopt it.
    MissingRecordKeepsStop,
    /// Fewer than t operators declare a lost key to be new.
    FewWrongAnswers,
}

#[derive(Clone, Copy, Debug)]
pub struct ClusterRecovery {
    pub threshold: usize,
    pub members: usize,
    pub max_height: Height,
    /// How often a set of machines is lost.
    pub losses: u8,
    pub recoveries: u8,
    /// How many lost machines may still be running.
    pub stray_machines: usize,
    /// How often the key is paused or exported.
    pub stops: u8,
    /// The backups are older than the key, which playbooks can import again.
    pub backups_lack_key: bool,
    /// The backups have the same key for another chain, from which playbooks can rename it.
    pub shares_key: bool,
    /// How often one machine is restored from a backup that is newer than the recovery.
    pub restores: u8,
    /// How many operators declare the lost key to be new.
    pub wrong_answers: u8,
    pub without: Option<Condition>,
}

impl ClusterRecovery {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }
}

const TWO_OF_THREE: ClusterRecovery = ClusterRecovery {
    threshold: 2,
    members: 3,
    max_height: 3,
    losses: 1,
    recoveries: 1,
    stray_machines: 0,
    stops: 0,
    backups_lack_key: false,
    shares_key: false,
    restores: 0,
    wrong_answers: 0,
    without: None,
};

const STRAYS: Case<ClusterRecovery> = Case {
    name: "2-of-3, lost machines still running",
    protocol: ClusterRecovery { stray_machines: 2, ..TWO_OF_THREE },
};
const STOPS: Case<ClusterRecovery> = Case {
    name: "2-of-3, paused or exported",
    protocol: ClusterRecovery { stops: 1, ..TWO_OF_THREE },
};
const TWICE: Case<ClusterRecovery> = Case {
    name: "2-of-3, recovered twice",
    protocol: ClusterRecovery { losses: 2, recoveries: 2, ..TWO_OF_THREE },
};
const NEWER_KEY: Case<ClusterRecovery> = Case {
    name: "2-of-3, key newer than the backups",
    protocol: ClusterRecovery { backups_lack_key: true, ..TWICE.protocol },
};
const SHARED_KEY: Case<ClusterRecovery> = Case {
    name: "2-of-3, a shared key is renamed",
    protocol: ClusterRecovery { backups_lack_key: true, shares_key: true, ..TWO_OF_THREE },
};
const RESTORED: Case<ClusterRecovery> = Case {
    name: "2-of-3, restored cosigners import",
    protocol: ClusterRecovery { restores: 2, ..SHARED_KEY.protocol },
};
const WRONG_ANSWER: Case<ClusterRecovery> = Case {
    name: "2-of-3, one operator calls a lost key new",
    protocol: ClusterRecovery { wrong_answers: 1, shares_key: false, ..RESTORED.protocol },
};
const RESTORED_OF_FOUR: Case<ClusterRecovery> = Case {
    name: "3-of-4, restored cosigners import",
    protocol: ClusterRecovery {
        threshold: 3,
        members: 4,
        restores: 3,
        shares_key: false,
        ..RESTORED.protocol
    },
};

impl Cases for ClusterRecovery {
    type Condition = Condition;

    fn cases() -> Vec<Case<Self>> {
        let larger =
            |name, members| Case { name, protocol: Self { threshold: 3, members, ..TWO_OF_THREE } };
        let small = [STRAYS, STOPS, TWICE, NEWER_KEY, SHARED_KEY, RESTORED, WRONG_ANSWER];
        small
            .into_iter()
            .chain([larger("3-of-4", 4), RESTORED_OF_FOUR, larger("3-of-5", 5)])
            .collect()
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case<Self>)> {
        vec![
            (Condition::BeginNamesRecovery, STOPS),
            (Condition::StateCommandsKeepStop, STOPS),
            (Condition::NoExportBeforeBegin, STOPS),
            (Condition::FreshRecoveryId, TWICE),
            (Condition::SpentIdLiftsNothing, STOPS),
            (Condition::UnreachedHeight, STOPS),
            (Condition::KeepsHandover, STOPS),
            (Condition::KeepsSurvivingState, STOPS),
            (Condition::RefusesPreviousMachines, STRAYS),
            (Condition::PreviousMachinesAreGone, STRAYS),
            (Condition::NoOtherSigner, STOPS),
            (Condition::ImportNamesRecovery, NEWER_KEY),
            (Condition::LostKeyIsStopped, NEWER_KEY),
            (Condition::RenameNamesRecovery, SHARED_KEY),
            (Condition::RestoredImportIsChecked, RESTORED),
            (Condition::MissingRecordKeepsStop, RESTORED_OF_FOUR),
            (Condition::FewWrongAnswers, WRONG_ANSWER),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
