//! The clusters that the key activation model (`cosigner begin`) searches. Each safety rule (a
//! [`Condition`]) is paired with a case that must fail without it. `CONTESTED` is the height that
//! both the old signer and the cluster might sign.

use super::{Begin, CONTESTED, Condition, Fault};
use crate::small::{self, Cases};

type Case = small::Case<Begin>;

const THREE: Begin = Begin {
    threshold: 2,
    members: 3,
    has_malicious: false,
    highest: CONTESTED + 1,
    restarts: 2,
    fault: None,
    without: None,
};
const SHORT: Begin = Begin { highest: CONTESTED, ..THREE };
const FIVE: Begin = Begin { threshold: 3, members: 5, highest: CONTESTED, restarts: 1, ..THREE };
const WITH_LIAR: Begin = Begin { threshold: 4, has_malicious: true, ..FIVE };

const RESTARTS: Case = Case { name: "2-of-3, restarts", protocol: THREE };
const LOST: Case = with_fault("2-of-3, a state is lost", THREE, Fault::Lost);
const REPLACED: Case = with_fault("2-of-3, one replaced", THREE, Fault::Replaced);
const DIES: Case = with_fault("2-of-3, one dies, replaced in steps", SHORT, Fault::ReplacedInSteps);
const LIES: Case = Case { name: "4-of-5, one lies, a restart", protocol: WITH_LIAR };
const LIES_AND_LOST: Case = with_fault("4-of-5, one lies, a state is lost", WITH_LIAR, Fault::Lost);

/// A case in which a fault replaces one of the restarts.
const fn with_fault(name: &'static str, cluster: Begin, fault: Fault) -> Case {
    Case { name, protocol: Begin { fault: Some(fault), restarts: cluster.restarts - 1, ..cluster } }
}

impl Cases for Begin {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        vec![
            RESTARTS,
            with_fault("2-of-3, a disk goes back", THREE, Fault::Older),
            LOST,
            with_fault("2-of-3, one joins", SHORT, Fault::Joins),
            REPLACED,
            DIES,
            with_fault("2-of-3, one joins in steps", SHORT, Fault::JoinsInSteps),
            Case { name: "3-of-5, a restart", protocol: FIVE },
            with_fault("3-of-5, a disk goes back", FIVE, Fault::Older),
            with_fault("3-of-5, a state is lost", FIVE, Fault::Lost),
            with_fault("3-of-5, one joins", FIVE, Fault::Joins),
            with_fault("3-of-5, one replaced", FIVE, Fault::Replaced),
            with_fault("3-of-5, one dies, replaced in steps", FIVE, Fault::ReplacedInSteps),
            LIES,
            with_fault("4-of-5, one lies, a disk goes back", WITH_LIAR, Fault::Older),
            LIES_AND_LOST,
            with_fault("4-of-5, one lies, one joins", WITH_LIAR, Fault::Joins),
            with_fault("4-of-5, one lies, one replaced", WITH_LIAR, Fault::Replaced),
        ]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        vec![
            (Condition::OwnOperator, RESTARTS),
            (Condition::EnoughMembers, LIES_AND_LOST),
            (Condition::MarksOfSigners, LIES_AND_LOST),
            (Condition::OneWrite, RESTARTS),
            (Condition::FollowsEnough, LIES),
            (Condition::LostWaits, LOST),
            (Condition::JoinsWaiting, REPLACED),
            (Condition::NewcomerWaits, DIES),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
