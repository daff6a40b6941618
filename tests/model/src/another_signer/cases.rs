//! The clusters that the handover model searches. In each, another signer takes the key over,
//! either above a ceiling or after `state export`. Each safety rule (a [`Condition`]) is paired
//! with a case that must fail without it.

use super::{AnotherSigner, Condition, HandoverMethod, MemberList};
use crate::runner::{self, Cases};

type Case = runner::Case<AnotherSigner>;

const fn list(members: &'static [usize], threshold: usize) -> MemberList {
    MemberList { members, threshold }
}

const fn with_ceiling(member_lists: &'static [MemberList], max_recoveries: u8) -> AnotherSigner {
    let method = HandoverMethod::Ceiling(1);
    AnotherSigner {
        method,
        member_lists,
        max_recoveries,
        may_lose_state: true,
        malicious: None,
        without: None,
    }
}

const fn with_exports(member_lists: &'static [MemberList], max_recoveries: u8) -> AnotherSigner {
    AnotherSigner { method: HandoverMethod::Exports, ..with_ceiling(member_lists, max_recoveries) }
}

const fn one_malicious(protocol: AnotherSigner) -> AnotherSigner {
    AnotherSigner { malicious: Some(0), may_lose_state: false, ..protocol }
}

const TWO_OF_TWO: &[MemberList] = &[list(&[0, 1], 2)];
const TWO_OF_THREE: &[MemberList] = &[list(&[0, 1, 2], 2)];
const THREE_OF_THREE: &[MemberList] = &[list(&[0, 1, 2], 3)];
const THREE_OF_FOUR: &[MemberList] = &[list(&[0, 1, 2, 3], 3)];
const THREE_OF_FIVE: &[MemberList] = &[list(&[0, 1, 2, 3, 4], 3)];
const FOUR_OF_FIVE: &[MemberList] = &[list(&[0, 1, 2, 3, 4], 4)];
const TWO_REPLACED: &[MemberList] = &[
    list(&[0, 1, 2], 2),
    list(&[0, 1, 2, 3], 3),
    list(&[0, 1, 3], 3),
    list(&[0, 1, 3], 2),
    list(&[0, 1, 3, 4], 3),
    list(&[0, 3, 4], 3),
    list(&[0, 3, 4], 2),
];

impl Cases for AnotherSigner {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        let case = |name, protocol| Case { name, protocol };
        vec![
            case("2-of-2, a ceiling", with_ceiling(TWO_OF_TWO, 5)),
            case("2-of-3, a ceiling", with_ceiling(TWO_OF_THREE, 5)),
            case("3-of-3, a ceiling", with_ceiling(THREE_OF_THREE, 5)),
            case("3-of-4, a ceiling", with_ceiling(THREE_OF_FOUR, 5)),
            case("3-of-4, a ceiling, one malicious", one_malicious(with_ceiling(THREE_OF_FOUR, 5))),
            case("3-of-5, a ceiling", with_ceiling(THREE_OF_FIVE, 5)),
            case("4-of-5, a ceiling", with_ceiling(FOUR_OF_FIVE, 5)),
            case("2-of-3, a ceiling, two replaced", with_ceiling(TWO_REPLACED, 5)),
            case("2-of-3, exported, two replaced", with_exports(TWO_REPLACED, 1)),
            case("2-of-3, exported", with_exports(TWO_OF_THREE, 4)),
            case("3-of-4, exported", with_exports(THREE_OF_FOUR, 3)),
            case("3-of-5, exported", with_exports(THREE_OF_FIVE, 2)),
        ]
    }

    /// Each condition, with the smallest case that fails without it.
    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        use Condition::{
            ExportFromAll, ExportSetsHandedOver, HandoverIgnoresPeerHeights,
            LostStateAdoptsCeiling, NewMemberAdoptsCeiling, NoExportDuringRecovery,
            RaiseAboveOtherSigner, ReportQuorumIsReachable, ReportsOutnumberMalicious,
            RolledBackDiskAdoptsCeiling, TrustDiskForOneStart,
        };
        let without = |condition, name, protocol| (condition, Case { name, protocol });
        let ceiling_case = "2-of-3, a ceiling";
        let export_case = "2-of-3, exported";
        let with_malicious = one_malicious(with_ceiling(THREE_OF_FOUR, 3));

        vec![
            without(
                NewMemberAdoptsCeiling,
                "2-of-3, a ceiling, two replaced",
                with_ceiling(TWO_REPLACED, 0),
            ),
            without(RolledBackDiskAdoptsCeiling, ceiling_case, with_ceiling(TWO_OF_THREE, 2)),
            without(LostStateAdoptsCeiling, ceiling_case, with_ceiling(TWO_OF_THREE, 2)),
            without(ReportsOutnumberMalicious, "3-of-4, a ceiling, one malicious", with_malicious),
            without(ReportQuorumIsReachable, "2-of-2, a ceiling", with_ceiling(TWO_OF_TWO, 2)),
            without(TrustDiskForOneStart, ceiling_case, with_ceiling(TWO_OF_THREE, 2)),
            without(NoExportDuringRecovery, export_case, with_exports(TWO_OF_THREE, 1)),
            without(ExportFromAll, "3-of-4, exported", with_exports(THREE_OF_FOUR, 2)),
            without(ExportSetsHandedOver, export_case, with_exports(TWO_OF_THREE, 0)),
            without(HandoverIgnoresPeerHeights, export_case, with_exports(TWO_OF_THREE, 1)),
            without(RaiseAboveOtherSigner, export_case, with_exports(TWO_OF_THREE, 0)),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
