//! Records whether t operators have asked for a pause. Every pause stops signing, but only an
//! approved one may silence the alerts.
//!
//! A ceiling spreads from a single cosigner, and a restored disk can bring a lifted one back. The
//! number of its holders therefore says nothing about its approval. An approval names the numbers of
//! its stops instead, so that a lifting ends it. Earlier versions record no approval, so their pauses
//! are unapproved.
//!
//! A restore can also erase a lifting. A disk that may be restored therefore drops its approval, and
//! only the cosigners that have missed the lifting keep it. They are fewer than ⌈n/2⌉ for every
//! threshold, even one that a restored disk does not know yet. It takes that many holders to pass an
//! approval on, or to silence the alerts. If a removal lowers the number, the approval ends.

use serde::{Deserialize, Serialize};

use super::stops::reached_by;
use super::{Ledger, Round, Stops};
use crate::types::{Height, Threshold};
use crate::watermark::Record;

/// How many heights a pause may have taken to reach all cosigners.
const MAX_PAUSE_DELAY: i64 = 1000;

/// Who has asked for one ceiling, by the numbers of their stops. 0 stands for nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Fields", into = "Fields")]
pub struct PauseApproval {
    /// The ceiling.
    pub ceiling: i64,
    /// The stop with which this cosigner's operator has set it.
    pub by_operator: u64,
    /// The first and last stop with which a threshold of operators have set or approved it. They
    /// differ if the operators have raised a ceiling one after another.
    pub by_threshold: (u64, u64),
    /// ⌈n/2⌉ at the last merge, or 0 before the first.
    pub required_holders: u16,
}

/// An approval is stored as an array, because a ledger has little space left.
type Fields = (i64, u64, u64, u64, u16);

impl From<Fields> for PauseApproval {
    fn from((ceiling, by_operator, first, last, required_holders): Fields) -> Self {
        Self { ceiling, by_operator, by_threshold: (first, last), required_holders }
    }
}

impl From<PauseApproval> for Fields {
    fn from(approval: PauseApproval) -> Self {
        let PauseApproval { ceiling, by_operator, by_threshold: (first, last), required_holders } =
            approval;
        (ceiling, by_operator, first, last, required_holders)
    }
}

const NOBODY: (u64, u64) = (0, 0);

impl PauseApproval {
    const fn empty(ceiling: i64) -> Self {
        Self { ceiling, by_operator: 0, by_threshold: NOBODY, required_holders: 0 }
    }

    /// Whether the approval counts in a cluster that requires this many holders. After a removal it
    /// may not, because the cosigners that have missed a lifting could then be enough.
    fn applies_with(self, required_holders: u16) -> bool {
        self.required_holders <= required_holders
    }
}

/// How many cosigners must hold an approval: ⌈n/2⌉.
pub(super) fn required_holders(threshold: Threshold) -> u16 {
    u16::try_from(Threshold::in_every_set(threshold.n().into())).unwrap_or(u16::MAX)
}

/// Whether no lifting has ended a threshold's approval. Unlike `lifted`, `contested` spreads from a
/// single peer, so a restored cosigner has it too. Raising a ceiling contests the earlier stops.
fn is_in_force((first, last): (u64, u64), lifted: u64, contested: u64) -> bool {
    first > lifted && last > contested
}

impl Ledger {
    fn pause_number(&self, ceiling: i64) -> Option<u64> {
        self.pauses.held.iter().find(|stop| stop.level == ceiling).map(|stop| stop.number)
    }

    fn approval_of(&self, ceiling: i64) -> PauseApproval {
        let stored = self.pause_approval.filter(|approval| approval.ceiling == ceiling);
        stored.unwrap_or(PauseApproval::empty(ceiling))
    }

    /// Sets a ceiling on the local operator's command. This drops a threshold's approval, until the
    /// next merge takes it back from the peers.
    pub(in crate::watermark) fn impose_pause(&mut self, ceiling: i64) {
        self.pauses.impose(ceiling);
        if let Some(by_operator) = self.pause_number(ceiling) {
            self.pause_approval =
                Some(PauseApproval { by_operator, ..PauseApproval::empty(ceiling) });
        }
    }

    /// Notes that a threshold of operators have approved the ceiling that was just imposed.
    pub(in crate::watermark) fn approve_pause(&mut self, ceiling: i64) {
        if let Some(number) = self.pause_number(ceiling) {
            let by_threshold = (number, number);
            self.pause_approval =
                Some(PauseApproval { by_threshold, ..PauseApproval::empty(ceiling) });
        }
    }

    /// Forgets the approval of a pause that has ended.
    pub(super) fn prune_pause_approval(&mut self) {
        self.pause_approval =
            self.pause_approval.filter(|approval| self.pause_number(approval.ceiling).is_some());
    }

    /// Adopts an approval that enough of `peers` hold, after their pauses were merged. `own` is this
    /// cosigner's record before the merge.
    pub(super) fn merge_pause_approval(&mut self, own: &Record, peers: &[Self], round: Round<'_>) {
        let before = own.ledger();
        let all = || peers.iter().chain([&before]);
        let lifted = all().map(|ledger| ledger.pauses.lifted).fold(self.pauses.lifted, u64::max);

        // A cluster recovery may have lost liftings, so the numbers from before it prove nothing.
        let recovery = all().filter_map(|ledger| ledger.recovery).max();

        let required_holders = round.quorums.holders;
        let is_current = |ledger: &&Self| {
            ledger.recovery == recovery
                && ledger.pause_approval.is_some_and(|it| it.applies_with(required_holders))
        };
        let current = || all().filter(is_current);

        let kept = self.pause_approval.filter(|_| is_current(&&before));
        self.pause_approval = kept.map(|approval| PauseApproval { required_holders, ..approval });
        self.prune_pause_approval();
        let Some(ceiling) = self.pauses.strictest() else { return };

        // An operator stops counting after agreeing to lift the pause.
        let operator = |ledger: &Self| {
            let number = ledger.approval_of(ceiling).by_operator;
            (number > ledger.pauses.approved).then_some(number)
        };
        let first = reached_by(round.quorums.approvals, current().filter_map(operator));
        let is_overrun = round.records().chain([own]).any(|record| record.has_overrun(ceiling));
        let agreed = first.zip(current().filter_map(operator).max()).filter(|_| !is_overrun);

        let is_valid = |stops: &(u64, u64)| is_in_force(*stops, lifted, self.pauses.contested);
        let held = peers.iter().filter(is_current).map(|it| it.approval_of(ceiling).by_threshold);
        let reported = reached_by(required_holders.into(), held.filter(is_valid));

        let stored = self.approval_of(ceiling);
        let known = [Some(stored.by_threshold), reported, agreed].into_iter().flatten();
        let latest = known.filter(is_valid).max();
        if latest.is_some() || stored.by_threshold != NOBODY {
            let by_threshold = latest.unwrap_or(NOBODY);
            self.pause_approval = Some(PauseApproval { by_threshold, required_holders, ..stored });
        }
    }
}

impl Record {
    /// Whether this cosigner holds the approval of a threshold of operators for the key's ceiling.
    #[doc(hidden)]
    pub fn is_pause_approved(&self, threshold: Threshold) -> bool {
        let Some(ceiling) = self.configured_ceiling().map(Height::get) else { return false };
        let ledger = self.ledger();
        let Stops { lifted, contested, .. } = ledger.pauses;
        let approval = ledger.approval_of(ceiling);

        let is_operator_enough = threshold.t() == 1 && !self.has_overrun(ceiling);
        let is_approved = is_in_force(approval.by_threshold, lifted, contested)
            || (is_operator_enough && approval.by_operator > contested);
        is_approved && approval.applies_with(required_holders(threshold))
    }

    /// Whether the watermark is so far above a ceiling that this was probably mistyped.
    fn has_overrun(&self, ceiling: i64) -> bool {
        self.hrs().is_some_and(|hrs| hrs.height.get().saturating_sub(ceiling) > MAX_PAUSE_DELAY)
    }
}
