//! The clusters that the key activation model (`cosigner begin`) searches. Each case is a cluster
//! with a number of restarts and at most one [`Fault`]. Each safety rule (a [`Condition`]) is
//! paired with a case that must fail without it.

use super::{Begin, CONTESTED_HEIGHT, Condition, Fault};
use crate::runner::{self, Cases};

type Case = runner::Case<Begin>;

/// The smallest cluster can also be searched one height above the one that both sides might sign.
const TWO_OF_THREE: Begin = Begin {
    threshold: 2,
    members: 3,
    has_malicious: false,
    max_height: CONTESTED_HEIGHT + 1,
    max_restarts: 2,
    fault: None,
    without: None,
};
/// Stops at the contested height, which keeps the searches with a new machine small.
const SHORT_TWO_OF_THREE: Begin = Begin { max_height: CONTESTED_HEIGHT, ..TWO_OF_THREE };
const THREE_OF_FIVE: Begin = Begin {
    threshold: 3,
    members: 5,
    max_height: CONTESTED_HEIGHT,
    max_restarts: 1,
    ..TWO_OF_THREE
};
/// One of the five is malicious.
const FOUR_OF_FIVE: Begin = Begin { threshold: 4, has_malicious: true, ..THREE_OF_FIVE };

// These cases have names because `cases_without_a_condition` uses them too.
const RESTARTS: Case = Case { name: "2-of-3, restarts", protocol: TWO_OF_THREE };
const STATE_LOST: Case = with_fault("2-of-3, a state is lost", TWO_OF_THREE, Fault::StateLost);
const MEMBER_REPLACED: Case =
    with_fault("2-of-3, one replaced", TWO_OF_THREE, Fault::MemberReplaced);
const REPLACED_IN_STEPS: Case = with_fault(
    "2-of-3, one dies, replaced in steps",
    SHORT_TWO_OF_THREE,
    Fault::MemberReplacedInSteps,
);
const MALICIOUS: Case = Case { name: "4-of-5, one malicious, a restart", protocol: FOUR_OF_FIVE };
const MALICIOUS_AND_STATE_LOST: Case =
    with_fault("4-of-5, one malicious, a state is lost", FOUR_OF_FIVE, Fault::StateLost);

/// A case in which a fault replaces one of the restarts.
const fn with_fault(name: &'static str, cluster: Begin, fault: Fault) -> Case {
    Case {
        name,
        protocol: Begin { fault: Some(fault), max_restarts: cluster.max_restarts - 1, ..cluster },
    }
}

impl Cases for Begin {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        vec![
            RESTARTS,
            with_fault("2-of-3, a disk rolled back", TWO_OF_THREE, Fault::RolledBack),
            STATE_LOST,
            with_fault("2-of-3, one joins", SHORT_TWO_OF_THREE, Fault::MemberJoins),
            MEMBER_REPLACED,
            REPLACED_IN_STEPS,
            with_fault("2-of-3, one joins in steps", SHORT_TWO_OF_THREE, Fault::MemberJoinsInSteps),
            Case { name: "3-of-5, a restart", protocol: THREE_OF_FIVE },
            with_fault("3-of-5, a disk rolled back", THREE_OF_FIVE, Fault::RolledBack),
            with_fault("3-of-5, a state is lost", THREE_OF_FIVE, Fault::StateLost),
            with_fault("3-of-5, one joins", THREE_OF_FIVE, Fault::MemberJoins),
            with_fault("3-of-5, one replaced", THREE_OF_FIVE, Fault::MemberReplaced),
            with_fault(
                "3-of-5, one dies, replaced in steps",
                THREE_OF_FIVE,
                Fault::MemberReplacedInSteps,
            ),
            MALICIOUS,
            with_fault(
                "4-of-5, one malicious, a disk rolled back",
                FOUR_OF_FIVE,
                Fault::RolledBack,
            ),
            MALICIOUS_AND_STATE_LOST,
            with_fault("4-of-5, one malicious, one joins", FOUR_OF_FIVE, Fault::MemberJoins),
            with_fault("4-of-5, one malicious, one replaced", FOUR_OF_FIVE, Fault::MemberReplaced),
        ]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        vec![
            (Condition::OwnOperatorApproves, RESTARTS),
            (Condition::ThresholdApproves, MALICIOUS_AND_STATE_LOST),
            (Condition::AdoptsActivePeerWatermarks, MALICIOUS_AND_STATE_LOST),
            (Condition::AtomicActivation, RESTARTS),
            (Condition::FollowingNeedsThreshold, MALICIOUS),
            (Condition::LostStateStaysStaged, STATE_LOST),
            (Condition::NewShareStaysStaged, MEMBER_REPLACED),
            (Condition::NewMachineStaysStaged, REPLACED_IN_STEPS),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
