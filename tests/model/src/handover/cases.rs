//! The sequences of member lists that are searched, and the case that needs each condition.
//!
//! This is the reshare model. A [`Condition`] is a safety rule, and its case must fail without it.
//! Only member 0 reboots or is rolled back. In case names, "renewed" means reshared among the same
//! members, and "away" means offline.

use super::protocol::{Condition, Files, Handover, List};
use super::state::Member;

pub struct Case {
    pub name: &'static str,
    pub protocol: Handover,
}

const fn list(members: &'static [Member], threshold: usize) -> List {
    List { members, threshold }
}

/// Nothing fails.
const fn no_faults(lists: &'static [List]) -> Handover {
    Handover {
        lists,
        at_once: false,
        reboots: 0,
        rollback: None,
        stops: false,
        malicious: None,
        joined: None,
        is_older_release: false,
        without: None,
        deadline: None,
    }
}

const fn one_stops(lists: &'static [List]) -> Handover {
    Handover { stops: true, ..no_faults(lists) }
}

const fn disk_rolled_back(lists: &'static [List]) -> Handover {
    Handover { reboots: 1, rollback: Some(Files::All), ..no_faults(lists) }
}

const fn watermark_rolled_back(lists: &'static [List]) -> Handover {
    Handover { rollback: Some(Files::Mark), ..disk_rolled_back(lists) }
}

/// Changes are atomic, and a disk is rolled back across them.
const fn at_once(lists: &'static [List]) -> Handover {
    Handover { at_once: true, ..disk_rolled_back(lists) }
}

/// Like [`at_once`], but member 2 has joined and does not serve the chain yet.
const fn one_joined(lists: &'static [List]) -> Handover {
    Handover { joined: Some(2), ..at_once(lists) }
}

/// Member 3 is malicious, and member 0 reboots with its disk intact.
const fn one_malicious(lists: &'static [List]) -> Handover {
    Handover { reboots: 1, malicious: Some(3), ..no_faults(lists) }
}

const TWO_OF_THREE: List = list(&[0, 1, 2], 2);
const THREE_OF_FOUR: List = list(&[0, 1, 2, 3], 3);
const FOUR_OF_FIVE: List = list(&[0, 1, 2, 3, 4], 4);
const THREE_OF_FIVE: List = list(&[0, 1, 2, 3, 4], 3);

// As in the product, the threshold rises when a member joins. When a member leaves, the threshold
// stays the same, and is lowered afterwards.
const RESHARED: &[List] = &[TWO_OF_THREE, TWO_OF_THREE];
const RESHARED_TWICE: &[List] = &[TWO_OF_THREE, TWO_OF_THREE, TWO_OF_THREE];
const JOINS: &[List] = &[TWO_OF_THREE, THREE_OF_FOUR];
const LEAVES: &[List] = &[THREE_OF_FOUR, list(&[0, 1, 2], 3), TWO_OF_THREE];
const ONE_MORE: &[List] = &[THREE_OF_FOUR, FOUR_OF_FIVE, THREE_OF_FIVE];
const OUT_AND_IN: &[List] = &[THREE_OF_FOUR, list(&[0, 1, 2], 3), TWO_OF_THREE, THREE_OF_FOUR];
const REPLACED: &[List] = &[TWO_OF_THREE, THREE_OF_FOUR, list(&[0, 1, 3], 3), list(&[0, 1, 3], 2)];
const FAULTY_REPLACED: &[List] =
    &[TWO_OF_THREE, THREE_OF_FOUR, list(&[1, 2, 3], 3), list(&[1, 2, 3], 2)];
const LIAR_JOINED: &[List] = &[THREE_OF_FOUR, FOUR_OF_FIVE];
const LIAR_REPLACED: &[List] =
    &[THREE_OF_FOUR, FOUR_OF_FIVE, list(&[0, 1, 2, 4], 4), list(&[0, 1, 2, 4], 3)];
const LIAR_STAYS: &[List] =
    &[THREE_OF_FOUR, FOUR_OF_FIVE, list(&[0, 2, 3, 4], 4), list(&[0, 2, 3, 4], 3)];
// An offline member leaves before its replacement joins.
const OFFLINE_REPLACED: &[List] = &[TWO_OF_THREE, list(&[0, 1], 2), list(&[0, 1, 3], 2)];
const OFFLINE_TWICE: &[List] =
    &[TWO_OF_THREE, list(&[0, 1], 2), list(&[0, 1, 3], 2), list(&[0, 3], 2)];
const TWO_OFFLINE: &[List] = &[THREE_OF_FIVE, list(&[0, 1, 2], 3), TWO_OF_THREE];

// Sequences for the searches that remove a condition.
const NO_NEIGHBOURS: &[List] = &[TWO_OF_THREE, list(&[0, 1, 3], 2)];
const TOO_FEW_STAY: &[List] = &[list(&[0, 1], 2), list(&[0, 2], 2)];
const SHRINKS_AT_ONCE: &[List] = &[THREE_OF_FOUR, TWO_OF_THREE];
const JOINED_STAYS: &[List] = &[TWO_OF_THREE, list(&[0, 2], 2), list(&[0, 2, 3], 2)];

/// The cases that take a second or two.
pub fn quick() -> Vec<Case> {
    let case = |name, protocol| Case { name, protocol };
    let early = Handover { is_older_release: true, ..one_joined(TWO_OFFLINE) };
    let lies_at_once = |lists| Handover { at_once: true, ..one_malicious(lists) };
    vec![
        case("renewed twice, one stops", one_stops(RESHARED_TWICE)),
        case("one replaced, one stops", one_stops(REPLACED)),
        case("one more, one stops", one_stops(ONE_MORE)),
        case("renewed, rebooted twice", Handover { reboots: 2, ..disk_rolled_back(RESHARED) }),
        case("one replaced, all at once", at_once(REPLACED)),
        case("the faulty one replaced, all at once", at_once(FAULTY_REPLACED)),
        case("one out and in again, all at once", at_once(OUT_AND_IN)),
        case("one more, all at once", at_once(ONE_MORE)),
        case("two away, one after the other, all at once", at_once(OFFLINE_TWICE)),
        case("one lies and is replaced", Handover { reboots: 0, ..one_malicious(LIAR_REPLACED) }),
        case("one lies, another replaced", Handover { reboots: 0, ..one_malicious(LIAR_STAYS) }),
        case("one lies and is replaced, all at once", lies_at_once(LIAR_REPLACED)),
        case("one lies, another replaced, all at once", lies_at_once(LIAR_STAYS)),
        case("one joined, one away", one_joined(JOINED_STAYS)),
        case("one joined, two away", one_joined(TWO_OFFLINE)),
        case("one joined with an earlier release, two away", early),
    ]
}

/// The cases that take up to a minute or two.
pub fn long() -> Vec<Case> {
    let case = |name, protocol| Case { name, protocol };
    vec![
        case("renewed twice", disk_rolled_back(RESHARED_TWICE)),
        case("one joins", disk_rolled_back(JOINS)),
        case("one joins, a watermark goes back", watermark_rolled_back(JOINS)),
        case("one joins, one lies", one_malicious(LIAR_JOINED)),
        case("one leaves", disk_rolled_back(LEAVES)),
        case("one leaves, a watermark goes back", watermark_rolled_back(LEAVES)),
        case("one that is away replaced", disk_rolled_back(OFFLINE_REPLACED)),
        case("the same, a watermark goes back", watermark_rolled_back(OFFLINE_REPLACED)),
    ]
}

/// Each condition, with the smallest case that fails without it.
pub fn cases_without_a_condition() -> Vec<(Condition, Case)> {
    use Condition::{
        AllAnswer, AllHold, AllUse, EmptyDisagrees, EnoughAnswers, EnoughStay, FormerAsked,
        FormerOver, JoinedTells, MarksLearnt, Neighbours, NoMoreThanNeeded, OneChange,
        OneMoreThanLie, ProvenTakesPart, ProvenTellsMark,
    };
    let without = |condition, name, protocol| (condition, Case { name, protocol });
    let renewed = "2-of-3 renewed";
    let away = "one that is away replaced";
    let mark = "the same, a watermark goes back";
    let early = Handover { is_older_release: true, ..one_joined(TWO_OFFLINE) };

    vec![
        without(Neighbours, "2-of-3, one replaced in one change", no_faults(NO_NEIGHBOURS)),
        without(EnoughStay, "2-of-2, one replaced in one change", disk_rolled_back(TOO_FEW_STAY)),
        without(OneChange, away, disk_rolled_back(OFFLINE_REPLACED)),
        without(MarksLearnt, away, disk_rolled_back(OFFLINE_REPLACED)),
        without(ProvenTakesPart, away, disk_rolled_back(OFFLINE_REPLACED)),
        without(ProvenTellsMark, mark, watermark_rolled_back(OFFLINE_REPLACED)),
        without(AllHold, "3-of-4 to 2-of-3", disk_rolled_back(SHRINKS_AT_ONCE)),
        without(AllUse, renewed, one_stops(RESHARED)),
        without(EnoughAnswers, renewed, disk_rolled_back(RESHARED)),
        without(AllAnswer, "one joins", disk_rolled_back(JOINS)),
        without(FormerAsked, mark, watermark_rolled_back(OFFLINE_REPLACED)),
        without(EmptyDisagrees, "one joined with an earlier release, two away", early),
        without(JoinedTells, "one joined, one away", one_joined(JOINED_STAYS)),
        without(FormerOver, away, disk_rolled_back(OFFLINE_REPLACED)),
        without(NoMoreThanNeeded, away, disk_rolled_back(OFFLINE_REPLACED)),
        without(OneMoreThanLie, "one joins, one lies", one_malicious(LIAR_JOINED)),
    ]
}
