//! The cases of the model of `chain rename`.

use super::{Condition, Goal, Rename};
use crate::runner::{Case, Cases};

const TWO_OF_THREE: Rename = Rename {
    threshold: 2,
    members: 3,
    last_height: 2,
    is_old_id: false,
    has_removals: false,
    has_restores: false,
    renames_during_recovery: false,
    goal: None,
    without: None,
};
const THREE_OF_FIVE: Rename = Rename { threshold: 3, members: 5, ..TWO_OF_THREE };

const OFFLINE: Case<Rename> = Case {
    name: "2-of-3, one is offline and catches up",
    protocol: Rename { goal: Some(Goal::OfflineCatchesUp), ..TWO_OF_THREE },
};
const RESTORED: Case<Rename> = Case {
    name: "2-of-3, one is restored and catches up",
    protocol: Rename { has_restores: true, goal: Some(Goal::RestoredCatchesUp), ..TWO_OF_THREE },
};
const REMOVED: Case<Rename> = Case {
    name: "2-of-3, removed and added again",
    protocol: Rename { has_removals: true, ..TWO_OF_THREE },
};
const RENAMED_BACK: Case<Rename> = Case {
    name: "2-of-3, renamed back",
    protocol: Rename { is_old_id: true, goal: Some(Goal::SignsAgain), ..REMOVED.protocol },
};

impl Cases for Rename {
    type Condition = Condition;

    fn cases() -> Vec<Case<Self>> {
        let case = |name, protocol| Case { name, protocol };
        let restored = Self { has_restores: true, ..REMOVED.protocol };
        vec![
            OFFLINE,
            RESTORED,
            REMOVED,
            RENAMED_BACK,
            case("2-of-3, removed, added again and restored", restored),
            case("2-of-3, renamed back and restored", Self { is_old_id: true, ..restored }),
            case(
                "2-of-3, renamed during state recovery",
                Self { renames_during_recovery: true, ..restored },
            ),
            case(
                "3-of-5, two are offline and catch up",
                Self { goal: Some(Goal::OfflineCatchesUp), ..THREE_OF_FIVE },
            ),
            case(
                "3-of-5, restored at height 1",
                Self { last_height: 1, has_restores: true, ..THREE_OF_FIVE },
            ),
        ]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case<Self>)> {
        vec![
            (Condition::KeepsWatermark, RENAMED_BACK),
            (Condition::StagesKey, OFFLINE),
            (Condition::LearnsUnknownIds, RESTORED),
            (Condition::StagedAtGenesis, REMOVED),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
