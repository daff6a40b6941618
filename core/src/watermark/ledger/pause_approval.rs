//! Records whether t operators have asked for a pause. Every pause stops signing, but only an
//! approved one may silence the alerts.
//!
//! A ceiling spreads from a single cosigner, and a restored disk can bring a lifted one back. The
//! number of its holders therefore says nothing about its approval. An approval names the number of
//! its stop instead, and ends once any cosigner has agreed to lift that number. Earlier versions
//! record no approval, so their pauses are unapproved.
//!
//! An approval never affects what is signed, so one peer's report is enough.

use serde::{Deserialize, Serialize};

use super::{Ledger, Round};
use crate::watermark::Record;

/// How many heights a pause may have taken to reach all cosigners.
const MAX_PAUSE_DELAY: i64 = 1000;

/// Who has asked for one ceiling. It is stored as an array, because a ledger has little space left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "(i64, u64, u64)", into = "(i64, u64, u64)")]
pub struct PauseApproval {
    /// The ceiling.
    pub ceiling: i64,
    /// The number of the stop with which this cosigner's operator has set it, or 0.
    pub by_operator: u64,
    /// The highest number under which a threshold of operators have approved it, or 0.
    pub by_threshold: u64,
}

impl From<(i64, u64, u64)> for PauseApproval {
    fn from((ceiling, by_operator, by_threshold): (i64, u64, u64)) -> Self {
        Self { ceiling, by_operator, by_threshold }
    }
}

impl From<PauseApproval> for (i64, u64, u64) {
    fn from(PauseApproval { ceiling, by_operator, by_threshold }: PauseApproval) -> Self {
        (ceiling, by_operator, by_threshold)
    }
}

impl Ledger {
    fn pause_number(&self, ceiling: i64) -> Option<u64> {
        self.pauses.held.iter().find(|stop| stop.level == ceiling).map(|stop| stop.number)
    }

    fn approval_of(&self, ceiling: i64) -> PauseApproval {
        let stored = self.pause_approval.filter(|approval| approval.ceiling == ceiling);
        stored.unwrap_or(PauseApproval { ceiling, by_operator: 0, by_threshold: 0 })
    }

    /// Sets a ceiling on the local operator's command.
    pub(in crate::watermark) fn impose_pause(&mut self, ceiling: i64) {
        self.pauses.impose(ceiling);
        if let Some(by_operator) = self.pause_number(ceiling) {
            self.pause_approval = Some(PauseApproval { by_operator, ..self.approval_of(ceiling) });
        }
    }

    /// Notes that a threshold of operators have approved the ceiling that was just imposed.
    pub(in crate::watermark) fn approve_pause(&mut self, ceiling: i64) {
        if let Some(number) = self.pause_number(ceiling) {
            let by_threshold = self.approval_of(ceiling).by_threshold.max(number);
            self.pause_approval = Some(PauseApproval { ceiling, by_operator: 0, by_threshold });
        }
    }

    /// Forgets the approval of a pause that has ended.
    pub(super) fn prune_pause_approval(&mut self) {
        self.pause_approval =
            self.pause_approval.filter(|it| self.pause_number(it.ceiling).is_some());
    }

    /// Adopts the approvals that `peers` know of, after their pauses and recoveries were merged.
    /// `own` is this cosigner's record before the merge.
    pub(super) fn merge_pause_approval(&mut self, own: &Record, peers: &[Self], round: Round<'_>) {
        // A cluster recovery may have lost liftings, so the numbers from before it prove nothing.
        let before = own.ledger();
        let all = || peers.iter().chain([&before]);
        let recovery = all().filter_map(|ledger| ledger.recovery).max();
        let current = || all().filter(|ledger| ledger.recovery == recovery);
        if before.recovery != recovery {
            self.pause_approval = None;
        }

        self.prune_pause_approval();
        let Some(ceiling) = self.pauses.strictest() else { return };

        // Raising a ceiling on one cosigner after another contests the earlier commands. An operator
        // therefore counts until the pause is lifted, or until that operator agrees to lift it.
        let lifted = all().map(|ledger| ledger.pauses.lifted).fold(self.pauses.lifted, u64::max);
        let request = |ledger: &Self| {
            let number = ledger.approval_of(ceiling).by_operator;
            (number > ledger.pauses.approved.max(lifted)).then_some(number)
        };
        let is_overrun = round.records().chain([own]).any(|record| record.has_overrun(ceiling));
        let is_agreed = current().filter_map(request).count() >= round.quorums.approvals;
        let agreed = current().filter_map(request).filter(|_| is_agreed && !is_overrun);

        let reported = current().map(|ledger| ledger.approval_of(ceiling).by_threshold);
        let by_threshold = reported.chain(agreed).max().unwrap_or(0);
        if by_threshold > self.pauses.contested {
            self.pause_approval = Some(PauseApproval { by_threshold, ..self.approval_of(ceiling) });
        }
    }
}

impl Record {
    /// Whether the key has a ceiling that a threshold of operators have approved.
    #[doc(hidden)]
    pub fn is_pause_approved(&self, threshold: u16) -> bool {
        let Some(ceiling) = self.configured_ceiling() else { return false };
        let ledger = self.ledger();
        let PauseApproval { ceiling, by_operator, by_threshold } =
            ledger.approval_of(ceiling.get());

        let is_operator_enough = threshold == 1 && !self.has_overrun(ceiling);
        let number = if is_operator_enough { by_operator.max(by_threshold) } else { by_threshold };

        // Unlike `lifted`, `contested` spreads from a single peer, so a restored cosigner has it too.
        number > ledger.pauses.contested
    }

    /// Whether the watermark is so far above a ceiling that this was probably mistyped.
    fn has_overrun(&self, ceiling: i64) -> bool {
        self.hrs().is_some_and(|hrs| hrs.height.get().saturating_sub(ceiling) > MAX_PAUSE_DELAY)
    }
}
