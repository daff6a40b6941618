//! The clusters that the epoch model searches. Operators set and lift a limit on signing: a
//! handover to another signer, or a ceiling (a maximum height). Each safety rule (a [`Condition`])
//! is paired with a case that must fail without it.

use super::{Condition, Limit, Limits};
use crate::small::{self, Cases};

type Case = small::Case<Limits>;

const THREE: Limits = Limits {
    limit: Limit::Handover,
    threshold: 2,
    members: 3,
    commands: 6,
    faults: 2,
    has_wrong_clocks: false,
    has_mixed_releases: false,
    has_malicious: false,
    without: None,
};
const FOUR: Limits = Limits { threshold: 3, members: 4, commands: 5, faults: 1, ..THREE };
const FIVE: Limits = Limits { threshold: 3, members: 5, commands: 6, faults: 0, ..THREE };
const LIAR: Limits = Limits { has_malicious: true, commands: 7, faults: 0, ..FOUR };

const HANDOVER: Case = case("2-of-3, a handover, faults", THREE);
const CLOCKS: Case = case(
    "2-of-3, a handover, wrong clocks",
    Limits { has_wrong_clocks: true, commands: 5, ..THREE },
);
const MIXED: Case = case(
    "2-of-3, a handover, mixed releases",
    Limits { has_mixed_releases: true, faults: 1, ..THREE },
);
const POWER_CUTS: Case = case("3-of-5, a handover, power cuts", FIVE);

const fn case(name: &'static str, protocol: Limits) -> Case {
    Case { name, protocol }
}

const fn ceiling(limits: Limits) -> Limits {
    Limits { limit: Limit::Ceiling, ..limits }
}

impl Cases for Limits {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        vec![
            HANDOVER,
            CLOCKS,
            MIXED,
            POWER_CUTS,
            case("3-of-4, a handover, a fault", FOUR),
            case("3-of-4, a handover, one lies", LIAR),
            case("2-of-3, a ceiling, faults", ceiling(Limits { commands: 5, ..THREE })),
            case(
                "2-of-3, a ceiling, wrong clocks",
                ceiling(Limits { commands: 4, ..CLOCKS.protocol }),
            ),
            case(
                "2-of-3, a ceiling, mixed releases",
                ceiling(Limits { commands: 5, ..MIXED.protocol }),
            ),
            case("3-of-5, a ceiling, power cuts", ceiling(Limits { commands: 3, ..FIVE })),
            case("3-of-4, a ceiling, one lies", ceiling(Limits { commands: 5, ..LIAR })),
        ]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        vec![
            (Condition::HasEpochs, HANDOVER),
            (Condition::LiftedLater, HANDOVER),
            (Condition::LiftedByThreshold, HANDOVER),
            (Condition::RepeatRenews, HANDOVER),
            (Condition::UnversionedStays, MIXED),
            (Condition::WaitsForLifters, POWER_CUTS),
            (Condition::AllLimited, CLOCKS),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
