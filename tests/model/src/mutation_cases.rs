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
        case(Mutation::NoRule, "2-of-3, nothing fails", DoubleSign),
        case(Mutation::BeginsAtZero, "2-of-3, one killed", DoubleSign),
        case(Mutation::NoWait, "2-of-3, one killed", DoubleSign),
        case(Mutation::HalfIsEnough, "2-of-4, nothing fails", DoubleSign),
        case(Mutation::ApprovalsAddUp, "whole key of 3, rolled back after a kill", DoubleSign),
        case(Mutation::NoProof, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::NoOwnIncarnation, "whole key of 3, cloned", DoubleSign),
        case(Mutation::NoOtherIncarnations, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::AnswersFromDisk, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::OneAnswerFewer, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::LatestCounts, "2-of-3, cloned, the original rebooted", DoubleSign),
        case(Mutation::SameIncarnation, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::VolatileRecord, "whole key of 3, rolled back, each killed", DoubleSign),
        case(Mutation::AnswersBeforeWrites, "2-of-3, cloned, a peer killed", Holds),
        case(Mutation::SupersededCounts, "2-of-3, cloned, then a peer rolled back", DoubleSign),
        case(Mutation::FirstAnswerWins, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::OwnDiskWins, "2-of-3, cloned, both rebooted *", DoubleSign),
        case(Mutation::LivesNotAdopted, "2-of-3, cloned, then a peer rolled back", DoubleSign),
        case(Mutation::ProvenBeforeWrites, "2-of-3, rolled back, killed twice", DoubleSign),
        case(Mutation::NoWitnessWait, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::UnprovenWitness, "2-of-3, rolled back, killed twice", DoubleSign),
        case(Mutation::TagStays, "2-of-3, rolled back, killed twice", DoubleSign),
        case(Mutation::TagNotRenewed, "2-of-3, cloned on its machine, one killed", Holds),
        case(Mutation::NoTag, "2-of-3, cloned on its machine, both killed", DoubleSign),
        case(Mutation::NoLock, "2-of-3, cloned on its machine, one killed", DoubleSign),
        case(
            Mutation::OneSequence,
            "2-of-3, rolled back after a kill, a peer rebooted",
            DoubleSign,
        ),
        case(Mutation::NoSequence, "2-of-3, rolled back after a kill", DoubleSign),
        case(Mutation::NewLifeIfProven, "2-of-3, rolled back, killed twice", DoubleSign),
        case(Mutation::TwoDisksBack, "2-of-3, two rolled back", DoubleSign),
        case(Mutation::UnprovenSilent, "2-of-3, two rebooted", Stuck),
        case(Mutation::AllAnswers, "3-of-4, one offline, one rebooted, one block", Stuck),
        case(Mutation::WitnessExact, "2-of-3, one offline, one killed, one block", Stuck),
        case(Mutation::WitnessFirst, "2-of-3, one offline, one killed, one block", Stuck),
    ]
}
