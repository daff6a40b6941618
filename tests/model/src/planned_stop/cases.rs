//! The clusters that the model of planned stops searches.

use super::steps::STRANDED;
use super::{Condition, Event, PlannedStop};
use crate::small::{Case, Cases};

const THREE: PlannedStop = PlannedStop {
    peers: 2,
    threshold: 2,
    incarnations: 4,
    disk_faults: 2,
    copies: false,
    event: None,
    restarts_alone: false,
    without: None,
};
const FIVE: PlannedStop =
    PlannedStop { peers: 4, threshold: 3, incarnations: 3, disk_faults: 1, ..THREE };
const COPY: PlannedStop = PlannedStop { copies: true, disk_faults: 1, ..THREE };

const fn case(name: &'static str, protocol: PlannedStop) -> Case<PlannedStop> {
    Case { name, protocol }
}

const fn with(name: &'static str, protocol: PlannedStop, event: Event) -> Case<PlannedStop> {
    case(name, PlannedStop { event: Some(event), ..protocol })
}

const RESTORED: Case<PlannedStop> = case("2-of-3, stops and restores", THREE);
const RESTORED_FIVE: Case<PlannedStop> = case("3-of-5, stops and a restore", FIVE);
const PEER_RESTORED: Case<PlannedStop> =
    with("2-of-3, stops, a copy, a peer is restored", COPY, Event::PeerRestore);
const LIMIT: Case<PlannedStop> = with("2-of-3, stops, restores and a limit", THREE, Event::Limit);
const TRUSTED: Case<PlannedStop> =
    with("2-of-3, stops, a trusted disk, restores", THREE, Event::TrustDisk);
const MIXED: Case<PlannedStop> =
    with("2-of-3, stops, restores, an earlier release", THREE, Event::EarlierRelease);

impl Cases for PlannedStop {
    type Condition = Condition;

    fn cases() -> Vec<Case<Self>> {
        let four_of_five = Self { threshold: 4, disk_faults: 0, ..FIVE };
        vec![
            RESTORED,
            RESTORED_FIVE,
            PEER_RESTORED,
            LIMIT,
            TRUSTED,
            MIXED,
            case("3-of-5, stops and a copy", Self { copies: true, ..FIVE }),
            with("2-of-3, stops, a copy, a peer restarts", COPY, Event::PeerRestart),
            with("2-of-3, stops, a copy, a peer is removed", COPY, Event::Removal),
            with("3-of-5, stops, a restore and a limit", FIVE, Event::Limit),
            with("3-of-5, stops, a restore, a peer is removed", FIVE, Event::Removal),
            with("4-of-5, stops, a malicious peer", four_of_five, Event::Malicious),
        ]
    }

    fn known_faults() -> Vec<(&'static str, Case<Self>)> {
        let protocol = Self { restarts_alone: true, disk_faults: 0, ..THREE };
        vec![(STRANDED, case("2-of-3, a stop, then the confirmer is offline", protocol))]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case<Self>)> {
        vec![
            (Condition::EndsIncarnation, RESTORED),
            (Condition::ProvenStops, RESTORED),
            (Condition::NamesConfirmers, RESTORED),
            (Condition::HalfOfPeers, RESTORED_FIVE),
            (Condition::SameWatermarks, RESTORED),
            (Condition::FirstSuccessor, RESTORED),
            (Condition::RunningSince, LIMIT),
            (Condition::CurrentConfirmer, PEER_RESTORED),
            (Condition::AdoptsWatermarks, PEER_RESTORED),
            (Condition::NoNewLimit, LIMIT),
            (Condition::AllStopForLimit, LIMIT),
            (Condition::RestartAfterTrust, TRUSTED),
            (Condition::NamesOnlyAble, MIXED),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
