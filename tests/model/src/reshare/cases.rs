//! The sequences of member lists that are searched, and the case that needs each condition.
//!
//! A case of the reshare model has one member list for each generation of shares, and a choice of
//! faults. Only member 0 reboots or is rolled back. A [`Condition`] is a safety rule, and the
//! search of its case must find a violation once the rule is removed.

use super::protocol::{Condition, MemberList, Reshare, RolledBackFiles};
use super::state::Member;

pub struct Case {
    pub name: &'static str,
    pub protocol: Reshare,
}

const fn list(members: &'static [Member], threshold: usize) -> MemberList {
    MemberList { members, threshold }
}

/// No cosigner stops, reboots or is malicious.
const fn no_faults(member_lists: &'static [MemberList]) -> Reshare {
    Reshare {
        member_lists,
        is_atomic: false,
        reboots: 0,
        rollback: None,
        peer_may_stop: false,
        malicious: None,
        joined: None,
        is_older_release: false,
        without: None,
        deadline: None,
    }
}

const fn one_stops(member_lists: &'static [MemberList]) -> Reshare {
    Reshare { peer_may_stop: true, ..no_faults(member_lists) }
}

const fn disk_rolled_back(member_lists: &'static [MemberList]) -> Reshare {
    Reshare { reboots: 1, rollback: Some(RolledBackFiles::All), ..no_faults(member_lists) }
}

const fn watermark_rolled_back(member_lists: &'static [MemberList]) -> Reshare {
    Reshare { rollback: Some(RolledBackFiles::Watermark), ..disk_rolled_back(member_lists) }
}

/// Changes are atomic, and a disk is rolled back across them.
const fn atomic(member_lists: &'static [MemberList]) -> Reshare {
    Reshare { is_atomic: true, ..disk_rolled_back(member_lists) }
}

/// Like [`atomic`], but member 2 has joined and does not serve the chain yet.
const fn one_joined(member_lists: &'static [MemberList]) -> Reshare {
    Reshare { joined: Some(2), ..atomic(member_lists) }
}

/// Member 3 is malicious, and member 0 reboots with its disk intact.
const fn one_malicious(member_lists: &'static [MemberList]) -> Reshare {
    Reshare { reboots: 1, malicious: Some(3), ..no_faults(member_lists) }
}

const TWO_OF_THREE: MemberList = list(&[0, 1, 2], 2);
const THREE_OF_FOUR: MemberList = list(&[0, 1, 2, 3], 3);
const FOUR_OF_FIVE: MemberList = list(&[0, 1, 2, 3, 4], 4);
const THREE_OF_FIVE: MemberList = list(&[0, 1, 2, 3, 4], 3);

// As in the product, the threshold rises when a member joins. When a member leaves, the threshold
// stays the same, and is lowered afterwards.
const RESHARED: &[MemberList] = &[TWO_OF_THREE, TWO_OF_THREE];
const RESHARED_TWICE: &[MemberList] = &[TWO_OF_THREE, TWO_OF_THREE, TWO_OF_THREE];
const ONE_JOINS: &[MemberList] = &[TWO_OF_THREE, THREE_OF_FOUR];
const ONE_LEAVES: &[MemberList] = &[THREE_OF_FOUR, list(&[0, 1, 2], 3), TWO_OF_THREE];
const GROWS_TO_FIVE: &[MemberList] = &[THREE_OF_FOUR, FOUR_OF_FIVE, THREE_OF_FIVE];
const LEAVES_AND_REJOINS: &[MemberList] =
    &[THREE_OF_FOUR, list(&[0, 1, 2], 3), TWO_OF_THREE, THREE_OF_FOUR];
const REPLACED: &[MemberList] =
    &[TWO_OF_THREE, THREE_OF_FOUR, list(&[0, 1, 3], 3), list(&[0, 1, 3], 2)];
const MEMBER_0_REPLACED: &[MemberList] =
    &[TWO_OF_THREE, THREE_OF_FOUR, list(&[1, 2, 3], 3), list(&[1, 2, 3], 2)];
const JOINS_WITH_MALICIOUS: &[MemberList] = &[THREE_OF_FOUR, FOUR_OF_FIVE];
const MALICIOUS_REPLACED: &[MemberList] =
    &[THREE_OF_FOUR, FOUR_OF_FIVE, list(&[0, 1, 2, 4], 4), list(&[0, 1, 2, 4], 3)];
const MALICIOUS_STAYS: &[MemberList] =
    &[THREE_OF_FOUR, FOUR_OF_FIVE, list(&[0, 2, 3, 4], 4), list(&[0, 2, 3, 4], 3)];
// An offline member leaves before its replacement joins.
const OFFLINE_REPLACED: &[MemberList] = &[TWO_OF_THREE, list(&[0, 1], 2), list(&[0, 1, 3], 2)];
const TWO_OFFLINE_IN_TURN: &[MemberList] =
    &[TWO_OF_THREE, list(&[0, 1], 2), list(&[0, 1, 3], 2), list(&[0, 3], 2)];
const TWO_OFFLINE: &[MemberList] = &[THREE_OF_FIVE, list(&[0, 1, 2], 3), TWO_OF_THREE];

// Sequences for the searches that remove a condition.
const QUORUMS_DISJOINT: &[MemberList] = &[TWO_OF_THREE, list(&[0, 1, 3], 2)];
const TOO_FEW_STAY: &[MemberList] = &[list(&[0, 1], 2), list(&[0, 2], 2)];
const SHRINKS_IN_ONE_CHANGE: &[MemberList] = &[THREE_OF_FOUR, TWO_OF_THREE];
const JOINED_STAYS: &[MemberList] = &[TWO_OF_THREE, list(&[0, 2], 2), list(&[0, 2, 3], 2)];

/// The cases that take a second or two.
pub fn quick() -> Vec<Case> {
    let case = |name, protocol| Case { name, protocol };
    let older_release = Reshare { is_older_release: true, ..one_joined(TWO_OFFLINE) };
    let atomic_with_malicious =
        |member_lists| Reshare { is_atomic: true, ..one_malicious(member_lists) };
    vec![
        case("reshared twice, one stops", one_stops(RESHARED_TWICE)),
        case("one replaced, one stops", one_stops(REPLACED)),
        case("grows to five, one stops", one_stops(GROWS_TO_FIVE)),
        case("reshared, rebooted twice", Reshare { reboots: 2, ..disk_rolled_back(RESHARED) }),
        case("one replaced, atomic changes", atomic(REPLACED)),
        case("member 0 replaced, atomic changes", atomic(MEMBER_0_REPLACED)),
        case("one leaves and rejoins, atomic changes", atomic(LEAVES_AND_REJOINS)),
        case("grows to five, atomic changes", atomic(GROWS_TO_FIVE)),
        case("two offline, one after the other, atomic changes", atomic(TWO_OFFLINE_IN_TURN)),
        case(
            "the malicious one replaced",
            Reshare { reboots: 0, ..one_malicious(MALICIOUS_REPLACED) },
        ),
        case(
            "one malicious, another replaced",
            Reshare { reboots: 0, ..one_malicious(MALICIOUS_STAYS) },
        ),
        case(
            "the malicious one replaced, atomic changes",
            atomic_with_malicious(MALICIOUS_REPLACED),
        ),
        case(
            "one malicious, another replaced, atomic changes",
            atomic_with_malicious(MALICIOUS_STAYS),
        ),
        case("one joined, one offline", one_joined(JOINED_STAYS)),
        case("one joined, two offline", one_joined(TWO_OFFLINE)),
        case("one joined with an earlier release, two offline", older_release),
    ]
}

/// The cases that take up to a minute or two.
pub fn long() -> Vec<Case> {
    let case = |name, protocol| Case { name, protocol };
    vec![
        case("reshared twice", disk_rolled_back(RESHARED_TWICE)),
        case("one joins", disk_rolled_back(ONE_JOINS)),
        case("one joins, a watermark rolled back", watermark_rolled_back(ONE_JOINS)),
        case("one joins, one malicious", one_malicious(JOINS_WITH_MALICIOUS)),
        case("one leaves", disk_rolled_back(ONE_LEAVES)),
        case("one leaves, a watermark rolled back", watermark_rolled_back(ONE_LEAVES)),
        case("an offline one replaced", disk_rolled_back(OFFLINE_REPLACED)),
        case("the same, a watermark rolled back", watermark_rolled_back(OFFLINE_REPLACED)),
    ]
}

/// Each condition, with the smallest case that fails without it.
pub fn cases_without_a_condition() -> Vec<(Condition, Case)> {
    use Condition::{
        ActivateAfterAllStore, AdoptsHighestWatermark, AllAnswerDuringChange, AsksPreviousMembers,
        DiscardsRetiredShares, EmptyAnswerNotCounted, NewMemberReportsCurrentState,
        NoChangeDuringRecovery, NoReportDuringRecovery, OneChangeAtATime, QuorumsOverlap,
        RecoveryQuorum, ReportQuorumIsReachable, ReportsOutnumberMalicious,
        ThresholdOfMembersStays, WipeAfterAllActivate,
    };
    let without = |condition, name, protocol| (condition, Case { name, protocol });
    let reshared = "2-of-3 reshared";
    let offline = "an offline one replaced";
    let watermark_only = "the same, a watermark rolled back";
    let older_release = Reshare { is_older_release: true, ..one_joined(TWO_OFFLINE) };

    vec![
        without(QuorumsOverlap, "2-of-3, one replaced in one change", no_faults(QUORUMS_DISJOINT)),
        without(
            ThresholdOfMembersStays,
            "2-of-2, one replaced in one change",
            disk_rolled_back(TOO_FEW_STAY),
        ),
        without(OneChangeAtATime, offline, disk_rolled_back(OFFLINE_REPLACED)),
        without(AdoptsHighestWatermark, offline, disk_rolled_back(OFFLINE_REPLACED)),
        without(NoChangeDuringRecovery, offline, disk_rolled_back(OFFLINE_REPLACED)),
        without(NoReportDuringRecovery, watermark_only, watermark_rolled_back(OFFLINE_REPLACED)),
        without(ActivateAfterAllStore, "3-of-4 to 2-of-3", disk_rolled_back(SHRINKS_IN_ONE_CHANGE)),
        without(WipeAfterAllActivate, reshared, one_stops(RESHARED)),
        without(RecoveryQuorum, reshared, disk_rolled_back(RESHARED)),
        without(AllAnswerDuringChange, "one joins", disk_rolled_back(ONE_JOINS)),
        without(AsksPreviousMembers, watermark_only, watermark_rolled_back(OFFLINE_REPLACED)),
        without(
            EmptyAnswerNotCounted,
            "one joined with an earlier release, two offline",
            older_release,
        ),
        without(NewMemberReportsCurrentState, "one joined, one offline", one_joined(JOINED_STAYS)),
        without(DiscardsRetiredShares, offline, disk_rolled_back(OFFLINE_REPLACED)),
        without(ReportQuorumIsReachable, offline, disk_rolled_back(OFFLINE_REPLACED)),
        without(
            ReportsOutnumberMalicious,
            "one joins, one malicious",
            one_malicious(JOINS_WITH_MALICIOUS),
        ),
    ]
}
