//! The clusters that the epoch model searches. Operators set and lift a limit on signing: a
//! handover to another signer, or a ceiling. Each safety rule (a [`Condition`]) is paired with a
//! case that must fail without it.

use super::{Condition, Limit, LimitEpochs};
use crate::runner::{self, Cases};

type Case = runner::Case<LimitEpochs>;

const TWO_OF_THREE: LimitEpochs = LimitEpochs {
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
const THREE_OF_FOUR: LimitEpochs =
    LimitEpochs { threshold: 3, members: 4, commands: 5, faults: 1, ..TWO_OF_THREE };
const THREE_OF_FIVE: LimitEpochs =
    LimitEpochs { threshold: 3, members: 5, commands: 6, faults: 0, ..TWO_OF_THREE };
const ONE_MALICIOUS: LimitEpochs =
    LimitEpochs { has_malicious: true, commands: 7, faults: 0, ..THREE_OF_FOUR };

const HANDOVER: Case = case("2-of-3, a handover, faults", TWO_OF_THREE);
const WRONG_CLOCKS: Case = case(
    "2-of-3, a handover, wrong clocks",
    LimitEpochs { has_wrong_clocks: true, commands: 5, ..TWO_OF_THREE },
);
const MIXED_RELEASES: Case = case(
    "2-of-3, a handover, mixed releases",
    LimitEpochs { has_mixed_releases: true, faults: 1, ..TWO_OF_THREE },
);
const POWER_CUTS: Case = case("3-of-5, a handover, power cuts", THREE_OF_FIVE);

const fn case(name: &'static str, protocol: LimitEpochs) -> Case {
    Case { name, protocol }
}

const fn ceiling(limits: LimitEpochs) -> LimitEpochs {
    LimitEpochs { limit: Limit::Ceiling, ..limits }
}

impl Cases for LimitEpochs {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        vec![
            HANDOVER,
            WRONG_CLOCKS,
            MIXED_RELEASES,
            POWER_CUTS,
            case("3-of-4, a handover, a fault", THREE_OF_FOUR),
            case("3-of-4, a handover, one malicious", ONE_MALICIOUS),
            case("2-of-3, a ceiling, faults", ceiling(LimitEpochs { commands: 5, ..TWO_OF_THREE })),
            case(
                "2-of-3, a ceiling, wrong clocks",
                ceiling(LimitEpochs { commands: 4, ..WRONG_CLOCKS.protocol }),
            ),
            case(
                "2-of-3, a ceiling, mixed releases",
                ceiling(LimitEpochs { commands: 5, ..MIXED_RELEASES.protocol }),
            ),
            case(
                "3-of-5, a ceiling, power cuts",
                ceiling(LimitEpochs { commands: 3, ..THREE_OF_FIVE }),
            ),
            case(
                "3-of-4, a ceiling, one malicious",
                ceiling(LimitEpochs { commands: 5, ..ONE_MALICIOUS }),
            ),
        ]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        vec![
            (Condition::LimitsHaveEpochs, HANDOVER),
            (Condition::OnlyLaterLiftSupersedes, HANDOVER),
            (Condition::LiftedByThreshold, HANDOVER),
            (Condition::RepeatRenewsEpoch, HANDOVER),
            (Condition::LimitWithoutEpochStays, MIXED_RELEASES),
            (Condition::WaitsIfLimitIsUnconfirmed, POWER_CUTS),
            (Condition::LimitSetOnAll, WRONG_CLOCKS),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
