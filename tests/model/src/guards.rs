//! For each mutation, the smallest cluster that shows what goes wrong without the condition.

use crate::mutation::Mutation;

/// The expected consequence of a missing condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    DoubleSign,
    Stuck,
    /// No property fails. `README.md` explains why the product keeps the condition.
    NotMissed,
}

pub struct Guard {
    pub mutation: Mutation,
    pub cluster: &'static str,
    pub expected: Expected,
}

/// One entry for each mutation, in the order of `Mutation`.
pub fn guards() -> Vec<Guard> {
    use Expected::{DoubleSign, NotMissed, Stuck};
    let guard = |mutation, cluster, expected| Guard { mutation, cluster, expected };
    vec![
        guard(Mutation::NoRule, "2-of-3, nothing fails", DoubleSign),
        guard(Mutation::BeginsAtZero, "2-of-3, one killed", DoubleSign),
        guard(Mutation::NoWait, "2-of-3, one killed", DoubleSign),
        guard(Mutation::HalfIsEnough, "2-of-4, nothing fails", DoubleSign),
        guard(Mutation::ApprovalsAddUp, "whole key of 3, rolled back after a kill", DoubleSign),
        guard(Mutation::NoProof, "2-of-3, rolled back after a kill", DoubleSign),
        guard(Mutation::NoOwnIncarnation, "whole key of 3, cloned", DoubleSign),
        guard(Mutation::NoOtherIncarnations, "2-of-3, rolled back after a kill", DoubleSign),
        guard(Mutation::AnswersFromDisk, "2-of-3, rolled back after a kill", DoubleSign),
        guard(Mutation::OneAnswerFewer, "2-of-3, rolled back after a kill", DoubleSign),
        guard(Mutation::LatestCounts, "2-of-3, cloned, the original rebooted", DoubleSign),
        guard(Mutation::SameIncarnation, "2-of-3, rolled back after a kill", DoubleSign),
        guard(Mutation::VolatileRecord, "whole key of 3, rolled back, each killed", DoubleSign),
        guard(Mutation::AnswersBeforeWrites, "2-of-3, cloned, a peer killed", NotMissed),
        guard(Mutation::SupersededCounts, "2-of-3, cloned, then a peer rolled back", DoubleSign),
        guard(Mutation::FirstAnswerWins, "2-of-3, rolled back after a kill", DoubleSign),
        guard(Mutation::OwnDiskWins, "2-of-3, cloned, both rebooted *", DoubleSign),
        guard(Mutation::LivesNotAdopted, "2-of-3, cloned, then a peer rolled back", DoubleSign),
        guard(Mutation::ProvenBeforeWrites, "2-of-3, rolled back, killed twice", DoubleSign),
        guard(Mutation::NoWitnessWait, "2-of-3, rolled back after a kill", DoubleSign),
        guard(Mutation::UnprovenWitness, "2-of-3, rolled back, killed twice", DoubleSign),
        guard(Mutation::TagStays, "2-of-3, rolled back, killed twice", DoubleSign),
        guard(Mutation::TagNotRenewed, "2-of-3, cloned on its machine, one killed", NotMissed),
        guard(Mutation::NoTag, "2-of-3, cloned on its machine, both killed", DoubleSign),
        guard(Mutation::NoLock, "2-of-3, cloned on its machine, one killed", DoubleSign),
        guard(
            Mutation::OneSequence,
            "2-of-3, rolled back after a kill, a peer rebooted",
            DoubleSign,
        ),
        guard(Mutation::NoSequence, "2-of-3, rolled back after a kill", DoubleSign),
        guard(Mutation::NewLifeIfProven, "2-of-3, rolled back, killed twice", DoubleSign),
        guard(Mutation::TwoDisksBack, "2-of-3, two rolled back", DoubleSign),
        guard(Mutation::UnprovenSilent, "2-of-3, two rebooted", Stuck),
        guard(Mutation::AllAnswers, "3-of-4, one away, one rebooted, one block", Stuck),
        guard(Mutation::WitnessExact, "2-of-3, one away, one killed, one block", Stuck),
        guard(Mutation::WitnessFirst, "2-of-3, one away, one killed, one block", Stuck),
    ]
}
