//! Models the chain check, which looks on the chain for foreign votes: votes with the validator's
//! key that the cluster did not sign.
//!
//! An RPC shows any vote that the cluster has ever signed, at any time, and the cosigners are asked
//! about it one by one. Meanwhile they sign, restart, are restored, change share holders and
//! thresholds, or forget all signatures with `state reset`.
//!
//! Two properties must hold. No vote of the cluster is ever judged foreign. And a vote above all
//! watermarks is judged foreign whenever the cluster could sign.
//!
//! The model runs the product's code for remembering votes, answering about them and judging the
//! answers. Members change their shares in one step here; `reshare` searches the steps in between.
//!
//! A cosigner denies a vote if it is sure that it took no part. Enough denials make the vote
//! foreign: another signer made it with our key.

mod steps;

use crate::runner::{self, Cases};

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// t cosigners must deny a vote. Without this, n − t + 1 are enough.
    ThresholdDenies,
    /// The cosigners are asked after the vote was seen.
    AsksAfterVoteIsSeen,
    /// A repetition with another timestamp is remembered, too.
    RemembersEveryTimestamp,
    /// A process denies nothing at or below the watermark with which it started.
    NoDenialBelowStartWatermark,
    /// A process denies nothing at or below a watermark that it has learnt from its peers.
    NoDenialBelowAdoptedWatermark,
    /// A cosigner whose disk is not proven denies nothing.
    NoDenialDuringRecovery,
    /// Votes from before a reset are not denied.
    NoDenialOfVotesBeforeReset,
}

#[derive(Clone, Copy, Debug)]
pub struct ChainCheck {
    threshold: usize,
    members: usize,
    votes: u8,
    /// Restarts and restored disks. One disk is restored at a time.
    faults: u8,
    /// Members that join or leave, and changes of the threshold.
    changes: u8,
    resets: u8,
    /// Member 0 takes part in signatures, and denies them all.
    has_malicious: bool,
    without: Option<Condition>,
}

type Case = runner::Case<ChainCheck>;

const TWO_OF_THREE: ChainCheck = ChainCheck {
    threshold: 2,
    members: 3,
    votes: 2,
    faults: 0,
    changes: 0,
    resets: 0,
    has_malicious: false,
    without: None,
};

const FAULTS: Case =
    case("2-of-3, restarts and restores", ChainCheck { faults: 2, ..TWO_OF_THREE });
const CHANGES: Case = case(
    "2-of-3, holders and thresholds change",
    ChainCheck { votes: 1, changes: 4, ..TWO_OF_THREE },
);
const RESET: Case = case("2-of-3, a reset", ChainCheck { resets: 1, faults: 1, ..TWO_OF_THREE });
const MALICIOUS: Case = case(
    "3-of-4, one malicious",
    ChainCheck { threshold: 3, members: 4, has_malicious: true, ..TWO_OF_THREE },
);

const fn case(name: &'static str, protocol: ChainCheck) -> Case {
    Case { name, protocol }
}

impl ChainCheck {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }
}

impl Cases for ChainCheck {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        let five = Self { threshold: 3, members: 5, votes: 1, faults: 2, ..TWO_OF_THREE };
        vec![
            FAULTS,
            CHANGES,
            RESET,
            MALICIOUS,
            case("3-of-5, restarts and restores", five),
            case(
                "2-of-3, changes and a fault",
                Self { votes: 1, changes: 3, faults: 1, ..TWO_OF_THREE },
            ),
            case(
                "standalone, restarts and a reset",
                Self { threshold: 1, members: 1, faults: 2, ..RESET.protocol },
            ),
        ]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        vec![
            (Condition::ThresholdDenies, CHANGES),
            (Condition::ThresholdDenies, MALICIOUS),
            (Condition::AsksAfterVoteIsSeen, FAULTS),
            (Condition::RemembersEveryTimestamp, FAULTS),
            (Condition::NoDenialBelowStartWatermark, FAULTS),
            (Condition::NoDenialBelowAdoptedWatermark, FAULTS),
            (Condition::NoDenialBelowAdoptedWatermark, CHANGES),
            (Condition::NoDenialDuringRecovery, FAULTS),
            (Condition::NoDenialOfVotesBeforeReset, RESET),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
