//! The clusters that the model of planned stops searches.

use super::steps::RESTART_WAITS_FOR_PEER;
use super::{Condition, Disturbance, PlannedStop};
use crate::runner::{Case, Cases};

const TWO_OF_THREE: PlannedStop = PlannedStop {
    peers: 2,
    threshold: 2,
    incarnations: 4,
    disk_faults: 2,
    copies: false,
    disturbance: None,
    restarts_alone: false,
    without: None,
};
const THREE_OF_FIVE: PlannedStop =
    PlannedStop { peers: 4, threshold: 3, incarnations: 3, disk_faults: 1, ..TWO_OF_THREE };
const WITH_COPY: PlannedStop = PlannedStop { copies: true, disk_faults: 1, ..TWO_OF_THREE };

const fn case(name: &'static str, protocol: PlannedStop) -> Case<PlannedStop> {
    Case { name, protocol }
}

const fn with(
    name: &'static str,
    protocol: PlannedStop,
    disturbance: Disturbance,
) -> Case<PlannedStop> {
    case(name, PlannedStop { disturbance: Some(disturbance), ..protocol })
}

const RESTORED: Case<PlannedStop> = case("2-of-3, stops and restores", TWO_OF_THREE);
const RESTORED_FIVE: Case<PlannedStop> = case("3-of-5, stops and a restore", THREE_OF_FIVE);
const PEER_RESTORED: Case<PlannedStop> =
    with("2-of-3, stops, a copy, a peer is restored", WITH_COPY, Disturbance::PeerRestore);
const PEER_RESTARTED: Case<PlannedStop> =
    with("2-of-3, stops, a copy, a peer restarts", WITH_COPY, Disturbance::PeerRestart);
const LIMIT: Case<PlannedStop> =
    with("2-of-3, stops, restores and a limit", TWO_OF_THREE, Disturbance::Limit);
const TRUSTED: Case<PlannedStop> =
    with("2-of-3, stops, a trusted disk, restores", TWO_OF_THREE, Disturbance::TrustDisk);

impl Cases for PlannedStop {
    type Condition = Condition;

    fn cases() -> Vec<Case<Self>> {
        let four_of_five = Self { threshold: 4, disk_faults: 0, ..THREE_OF_FIVE };
        vec![
            RESTORED,
            RESTORED_FIVE,
            PEER_RESTORED,
            LIMIT,
            TRUSTED,
            case("3-of-5, stops and a copy", Self { copies: true, ..THREE_OF_FIVE }),
            PEER_RESTARTED,
            with("2-of-3, stops, a copy, a peer is removed", WITH_COPY, Disturbance::Removal),
            with("3-of-5, stops, a restore and a limit", THREE_OF_FIVE, Disturbance::Limit),
            with(
                "3-of-5, stops, a restore, a peer is removed",
                THREE_OF_FIVE,
                Disturbance::Removal,
            ),
            with("4-of-5, stops, a malicious peer", four_of_five, Disturbance::Malicious),
        ]
    }

    fn known_faults() -> Vec<(&'static str, Case<Self>)> {
        let protocol = Self { restarts_alone: true, disk_faults: 0, ..TWO_OF_THREE };
        vec![(
            RESTART_WAITS_FOR_PEER,
            case("2-of-3, a stop, then the confirmer is offline", protocol),
        )]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case<Self>)> {
        vec![
            (Condition::StopEndsIncarnation, RESTORED),
            (Condition::NoStopRecordDuringRecovery, RESTORED),
            (Condition::NamesConfirmers, RESTORED),
            (Condition::HalfOfPeersConfirm, RESTORED_FIVE),
            (Condition::WatermarksUnchanged, RESTORED),
            (Condition::OnlyNextIncarnation, RESTORED),
            (Condition::ConfirmerRunningSinceStop, LIMIT),
            (Condition::ConfirmerDiskIsCurrent, PEER_RESTORED),
            (Condition::AdoptsWatermarks, PEER_RESTORED),
            (Condition::NoResumeWithNewLimit, LIMIT),
            (Condition::AllLimitedOrStopped, LIMIT),
            (Condition::PeersRestartAfterTrustDisk, TRUSTED),
            (Condition::ContinuesOnlyWithBootRecord, RESTORED),
            (Condition::WaitingProvesNoDisk, LIMIT),
            (Condition::ProofEndsWithBootRecord, LIMIT),
            (Condition::KeepsRecordWhileWaiting, RESTORED),
            (Condition::StoresPredecessor, PEER_RESTARTED),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
