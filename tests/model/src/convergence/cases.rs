//! The clusters that the model of convergence searches, and the case that fails without each
//! [`Condition`].

use super::Kind::{self, Handover, Pause};
use super::Scenario::{
    self, Malicious, Membership, MissingSettings, MixedReleases, OfflineCommands, Plain, Playbook,
};
use super::{Condition, Convergence};
use crate::runner::{self, Cases};

type Case = runner::Case<Convergence>;

/// The numbers are the threshold and the members, then the commands and the faults.
const fn case(
    name: &'static str,
    kind: Kind,
    scenario: Scenario,
    (threshold, members): (usize, usize),
    (commands, faults): (u8, u8),
) -> Case {
    Case {
        name,
        protocol: Convergence {
            kind,
            scenario,
            threshold,
            members,
            commands,
            faults,
            without: None,
        },
    }
}

const RESTORED: Case = case("2-of-3, pauses, restores", Pause, Plain, (2, 3), (4, 1));
const OFFLINE: Case =
    case("2-of-3, pauses, state commands", Pause, OfflineCommands, (2, 3), (4, 0));
const FIVE: Case = case("3-of-5, pauses, state commands", Pause, OfflineCommands, (3, 5), (3, 0));
const SETTINGS: Case =
    case("2-of-3, missing settings, a restore", Handover, MissingSettings, (2, 3), (4, 1));
const PLAYBOOK: Case =
    case("2-of-3, handovers, a playbook, restores", Handover, Playbook, (2, 3), (3, 2));
const MIXED: Case = case("2-of-3, pauses, version 0.3.0", Pause, MixedReleases, (2, 3), (4, 0));
const MALICIOUS: Case = case("3-of-4, pauses, one malicious", Pause, Malicious, (3, 4), (3, 0));

impl Cases for Convergence {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        vec![
            RESTORED,
            OFFLINE,
            FIVE,
            SETTINGS,
            PLAYBOOK,
            MIXED,
            MALICIOUS,
            case("2-of-3, handovers, restores", Handover, Plain, (2, 3), (4, 1)),
            case(
                "2-of-3, handovers, state commands, a restore",
                Handover,
                OfflineCommands,
                (2, 3),
                (4, 1),
            ),
            case("2-of-3, missing settings", Handover, MissingSettings, (2, 3), (5, 0)),
            case("3-of-4, missing settings", Handover, MissingSettings, (3, 4), (4, 0)),
            case("2-of-3, pauses, new machines", Pause, Membership, (2, 3), (3, 1)),
            case("2-of-3, handovers, new machines", Handover, Membership, (2, 3), (3, 1)),
            case("2-of-3, handovers, version 0.3.0", Handover, MixedReleases, (2, 3), (3, 0)),
            case("3-of-4, handovers, one malicious", Handover, Malicious, (3, 4), (2, 0)),
            case("3-of-4, pauses, a restore", Pause, Plain, (3, 4), (2, 1)),
            case("3-of-5, handovers, a restore", Handover, Plain, (3, 5), (2, 1)),
        ]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        vec![
            (Condition::StopsSpread, RESTORED),
            (Condition::LiftingsSpread, RESTORED),
            (Condition::ThresholdApproves, OFFLINE),
            (Condition::WitnessesOutnumberMalicious, MALICIOUS),
            (Condition::ReportsOutnumberMalicious, MALICIOUS),
            (Condition::LiftingCarriesFloor, RESTORED),
            (Condition::StopAboveOwnApproval, RESTORED),
            (Condition::StopAbovePeerApprovals, MALICIOUS),
            (Condition::ProvisionalStopWaits, OFFLINE),
            (Condition::MissingSettingsStayLocal, SETTINGS),
            (Condition::FirstUseSpreads, PLAYBOOK),
            (Condition::LegacyLeftoverIsDropped, MIXED),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
