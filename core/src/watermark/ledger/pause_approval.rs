//! Records whether t operators have asked for a pause. Every pause stops signing, but only an
//! approved one may silence the alerts.
//!
//! A ceiling spreads from a single cosigner, and a restored disk can bring a lifted one back. The
//! number of its holders therefore says nothing about its approval. An approval names the numbers of
//! its stops instead, so that a lifting ends it. Earlier versions record no approval, so their pauses
//! are unapproved.
//!
//! An approval never affects what is signed, so one peer's report is enough.

use serde::{Deserialize, Serialize};

use super::stops::reached_by;
use super::{Ledger, Round, Stops};
use crate::types::Height;
use crate::watermark::Record;

/// How many heights a pause may have taken to reach all cosigners.
const MAX_PAUSE_DELAY: i64 = 1000;

/// Who has asked for one ceiling. It is stored as an array, because a ledger has little space left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "(i64, u64, u64)", into = "(i64, u64, u64)")]
pub enum PauseApproval {
    /// This cosigner's operator has set it.
    Operator {
        /// The ceiling.
        ceiling: i64,
        /// The number of the stop.
        number: u64,
    },
    /// A threshold of operators have set or approved it. If they have raised a ceiling one after
    /// another, their stops have different numbers.
    Threshold {
        /// The ceiling.
        ceiling: i64,
        /// The lowest number. Its lifting ends the approval.
        first: u64,
        /// The highest number. The approval ends once any cosigner has agreed to lift it.
        last: u64,
    },
}

impl From<(i64, u64, u64)> for PauseApproval {
    fn from((ceiling, first, last): (i64, u64, u64)) -> Self {
        match last {
            0 => Self::Operator { ceiling, number: first },
            _ => Self::Threshold { ceiling, first, last },
        }
    }
}

impl From<PauseApproval> for (i64, u64, u64) {
    fn from(approval: PauseApproval) -> Self {
        match approval {
            PauseApproval::Operator { ceiling, number } => (ceiling, number, 0),
            PauseApproval::Threshold { ceiling, first, last } => (ceiling, first, last),
        }
    }
}

impl PauseApproval {
    const fn ceiling(self) -> i64 {
        let (Self::Operator { ceiling, .. } | Self::Threshold { ceiling, .. }) = self;
        ceiling
    }

    /// Whether this is a threshold's approval that no lifting has ended. Unlike `lifted`, `contested`
    /// spreads from a single peer, so a restored cosigner has it too.
    const fn is_in_force(self, lifted: u64, contested: u64) -> bool {
        matches!(self, Self::Threshold { first, last, .. } if first > lifted && last > contested)
    }
}

impl Ledger {
    fn pause_number(&self, ceiling: i64) -> Option<u64> {
        self.pauses.held.iter().find(|stop| stop.level == ceiling).map(|stop| stop.number)
    }

    fn approval_of(&self, ceiling: i64) -> Option<PauseApproval> {
        self.pause_approval.filter(|approval| approval.ceiling() == ceiling)
    }

    /// The number under which the local operator has set this ceiling, if it is above `ended`.
    fn operator_number(&self, ceiling: i64, ended: u64) -> Option<u64> {
        match self.approval_of(ceiling)? {
            PauseApproval::Operator { number, .. } => (number > ended).then_some(number),
            PauseApproval::Threshold { .. } => None,
        }
    }

    /// Sets a ceiling on the local operator's command.
    pub(in crate::watermark) fn impose_pause(&mut self, ceiling: i64) {
        self.pauses.impose(ceiling);
        let approval = |number| PauseApproval::Operator { ceiling, number };
        self.pause_approval = self.pause_number(ceiling).map(approval).or(self.pause_approval);
    }

    /// Notes that a threshold of operators have approved the ceiling that was just imposed.
    pub(in crate::watermark) fn approve_pause(&mut self, ceiling: i64) {
        let approval = |number| PauseApproval::Threshold { ceiling, first: number, last: number };
        self.pause_approval = self.pause_number(ceiling).map(approval).or(self.pause_approval);
    }

    /// Forgets the approval of a pause that has ended.
    pub(super) fn prune_pause_approval(&mut self) {
        self.pause_approval =
            self.pause_approval.filter(|approval| self.pause_number(approval.ceiling()).is_some());
    }

    /// Adopts the approvals that `peers` know of, after their pauses were merged. `own` is this
    /// cosigner's record before the merge.
    pub(super) fn merge_pause_approval(&mut self, own: &Record, peers: &[Self], round: Round<'_>) {
        let before = own.ledger();
        let all = || peers.iter().chain([&before]);
        let lifted = all().map(|ledger| ledger.pauses.lifted).fold(self.pauses.lifted, u64::max);

        // A cluster recovery may have lost liftings, so the numbers from before it prove nothing.
        let recovery = all().filter_map(|ledger| ledger.recovery).max();
        let is_current = |ledger: &&Self| ledger.recovery == recovery;
        let current = || all().filter(is_current);

        // Raising a ceiling on one cosigner after another contests the earlier commands. An operator
        // therefore counts until the pause is lifted, or until that operator agrees to lift it.
        let agreed = |ceiling| {
            let number = |it: &Self| it.operator_number(ceiling, it.pauses.approved.max(lifted));
            let first = reached_by(round.quorums.approvals, current().filter_map(number))?;
            let last = current().filter_map(number).max()?;

            let is_overrun = round.records().chain([own]).any(|record| record.has_overrun(ceiling));
            (!is_overrun).then_some(PauseApproval::Threshold { ceiling, first, last })
        };
        let approved = self.pauses.strictest().and_then(|ceiling| {
            let reported = current().filter_map(|ledger| ledger.approval_of(ceiling));
            let known = reported.chain(agreed(ceiling));
            known.filter(|approval| approval.is_in_force(lifted, self.pauses.contested)).max()
        });

        let is_pending = |approval: &PauseApproval| {
            matches!(approval, PauseApproval::Operator { .. }) && is_current(&&before)
        };
        self.pause_approval = approved.or(before.pause_approval.filter(is_pending));
        self.prune_pause_approval();
    }
}

impl Record {
    /// Whether the key has a ceiling that a threshold of operators have approved.
    #[doc(hidden)]
    pub fn is_pause_approved(&self, threshold: u16) -> bool {
        let Some(ceiling) = self.configured_ceiling().map(Height::get) else { return false };
        let ledger = self.ledger();
        let Stops { lifted, contested, .. } = ledger.pauses;

        let is_operator_enough = threshold == 1 && !self.has_overrun(ceiling);
        ledger.approval_of(ceiling).is_some_and(|approval| approval.is_in_force(lifted, contested))
            || (is_operator_enough && ledger.operator_number(ceiling, contested).is_some())
    }

    /// Whether the watermark is so far above a ceiling that this was probably mistyped.
    fn has_overrun(&self, ceiling: i64) -> bool {
        self.hrs().is_some_and(|hrs| hrs.height.get().saturating_sub(ceiling) > MAX_PAUSE_DELAY)
    }
}
