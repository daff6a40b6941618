//! The clusters that the chain removal model searches. Operators take a chain out of the settings
//! (`edits`) while machines reboot and are restored. Each safety rule (a [`Condition`]) is paired
//! with a case that must fail without it.

use super::{Condition, Removal};
use crate::runner::{self, Cases};

type Case = runner::Case<Removal>;

const TWO_OF_THREE: Removal = Removal {
    threshold: 2,
    members: 3,
    max_height: 3,
    edits: 0,
    reboots: 0,
    restores: 0,
    has_legacy_image: false,
    without: None,
};
const THREE_OF_FOUR: Removal = Removal { threshold: 3, members: 4, max_height: 2, ..TWO_OF_THREE };
const THREE_OF_FIVE: Removal = Removal { threshold: 3, members: 5, max_height: 2, ..TWO_OF_THREE };

const RESTORED: Case =
    case("2-of-3, removed, restores", Removal { edits: 5, restores: 3, ..TWO_OF_THREE });
const LEGACY: Case = case(
    "2-of-3, removed, an image of 0.2.0",
    Removal { has_legacy_image: true, ..RESTORED.protocol },
);

const fn case(name: &'static str, protocol: Removal) -> Case {
    Case { name, protocol }
}

impl Cases for Removal {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        vec![
            case("2-of-3, removed, power cuts", Removal { edits: 5, reboots: 6, ..TWO_OF_THREE }),
            case("3-of-4, removed, power cuts", Removal { edits: 5, reboots: 5, ..THREE_OF_FOUR }),
            case("3-of-5, removed, power cuts", Removal { edits: 5, reboots: 6, ..THREE_OF_FIVE }),
            case(
                "2-of-3, removed, power cuts, restores",
                Removal { reboots: 3, ..RESTORED.protocol },
            ),
            RESTORED,
            LEGACY,
            case("3-of-4, removed, restores", Removal { edits: 5, restores: 3, ..THREE_OF_FOUR }),
            case("3-of-5, removed, restores", Removal { edits: 5, restores: 3, ..THREE_OF_FIVE }),
        ]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        vec![
            (Condition::StartRecordsRemoval, RESTORED),
            (Condition::RecoveryAdoptsRemoval, RESTORED),
            (Condition::RemovedFromAll, RESTORED),
            (Condition::UpgradeForcesRecovery, LEGACY),
            (Condition::UpgradeBeforeNextRestore, LEGACY),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
