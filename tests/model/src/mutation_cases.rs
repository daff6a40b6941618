//! For each mutation, the smallest cluster that shows what goes wrong without the condition.
//!
//! A [`Mutation`] removes one rule of the protocol. `scripts/model mutations` searches the named
//! cluster with it, and requires the [`Expected`] outcome.

use crate::mutation::Mutation;

/// The expected consequence of a missing condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    DoubleSign,
    Stuck,
    /// No property fails. `README.md` explains why the product keeps the condition.
    Holds,
}

pub struct MutationCase {
    pub mutation: Mutation,
    pub cluster: &'static str,
    pub expected: Expected,
}

/// One entry for each mutation, in the order of `Mutation`.
pub fn mutation_cases() -> Vec<MutationCase> {
    use Expected::{DoubleSign, Holds, Stuck};
    let case = |mutation, cluster, expected| MutationCase { mutation, cluster, expected };
    vec![
        case(Mutation::NoDoubleSignRule, "2-of-3, nothing fails", DoubleSign),
        case(Mutation::StartsWithoutWatermark, "2-of-3, one killed", DoubleSign),
        case(Mutation::ReleasesBeforeWrite, "2-of-3, one killed", DoubleSign),
        case(Mutation::ThresholdIsHalf, "2-of-4, nothing fails", DoubleSign),
        case(
            Mutation::CombinesApprovalSessions,
            "whole key of 3, rolled back after a kill",
            DoubleSign,
        ),
        case(Mutation::SignsDuringRecovery, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::IgnoresOwnIncarnation, "whole key of 3, cloned", DoubleSign),
        case(Mutation::IgnoresPeerIncarnations, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::AnswerOmitsPendingWrite, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::RecoveryQuorumTooSmall, "2-of-3, rolled back after a kill", DoubleSign),
        case(
            Mutation::AcceptsLowerIncarnation,
            "2-of-3, cloned, the original rebooted",
            DoubleSign,
        ),
        case(Mutation::ReusesIncarnation, "2-of-3, rolled back after a kill", DoubleSign),
        case(
            Mutation::AnswersBeforeIncarnationWrite,
            "whole key of 3, rolled back, each killed",
            DoubleSign,
        ),
        case(Mutation::AnswersBeforeWatermarkWrite, "2-of-3, cloned, a peer killed", Holds),
        case(
            Mutation::CountsSupersededAnswer,
            "2-of-3, cloned, then a peer rolled back",
            DoubleSign,
        ),
        case(Mutation::FirstAnswerWins, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::LocalWatermarkWinsTies, "2-of-3, cloned, both rebooted *", DoubleSign),
        case(
            Mutation::IncarnationsNotAdopted,
            "2-of-3, cloned, then a peer rolled back",
            DoubleSign,
        ),
        case(Mutation::RecoveryEndsBeforeWrite, "2-of-3, rolled back, killed twice", DoubleSign),
        case(
            Mutation::ReleasesBeforeBootRecordWrite,
            "2-of-3, rolled back after a kill",
            DoubleSign,
        ),
        case(Mutation::BootRecordDuringRecovery, "2-of-3, rolled back, killed twice", DoubleSign),
        case(Mutation::TagNotCleared, "2-of-3, rolled back, killed twice", DoubleSign),
        case(Mutation::TagNotRenewed, "2-of-3, cloned on its machine, one killed", Holds),
        case(Mutation::TagNotChecked, "2-of-3, cloned on its machine, both killed", DoubleSign),
        case(
            Mutation::BootRecordNotLocked,
            "2-of-3, cloned on its machine, one killed",
            DoubleSign,
        ),
        case(
            Mutation::SharedSequenceNumber,
            "2-of-3, rolled back after a kill, a peer rebooted",
            DoubleSign,
        ),
        case(Mutation::SequenceNotChecked, "2-of-3, rolled back after a kill", DoubleSign),
        case(
            Mutation::NewIncarnationWithoutRecovery,
            "2-of-3, rolled back, killed twice",
            DoubleSign,
        ),
        case(Mutation::OverlappingRollbacks, "2-of-3, two rolled back", DoubleSign),
        case(Mutation::NoAnswerDuringRecovery, "2-of-3, two rebooted", Stuck),
        case(
            Mutation::RecoveryNeedsAllPeers,
            "3-of-4, one offline, one rebooted, one block",
            Stuck,
        ),
        case(
            Mutation::SequenceMustMatchExactly,
            "2-of-3, one offline, one killed, one block",
            Stuck,
        ),
        case(Mutation::BootRecordWrittenFirst, "2-of-3, one offline, one killed, one block", Stuck),
    ]
}
