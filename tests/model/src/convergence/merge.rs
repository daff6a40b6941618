//! Calls the product's code. A condition is removed by distorting what that code is given.

use std::cell::RefCell;
use std::collections::HashMap;

use cosigner_core::types::UnixMillis;
use cosigner_core::watermark::ledger::{Ledger, Stop, Stops};
use cosigner_core::watermark::{
    Epochs, FileCondition, InactiveReason, KeyEvent, PeerReport, Record, converge, execute,
    has_unconfirmed_limit, transition,
};

use super::state::{Disk, SIGNED, State};
use super::{Condition, Convergence, Kind, Scenario};
use crate::key::{Height, Key, height, reports, threshold};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    Stop,
    /// Approves a lifting above this height.
    Lift(Height),
    Converge,
    Recover,
    RecoverUnserved,
    JoinHolders,
    LeaveOut,
}

/// What the malicious cosigner reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lie {
    Holds(u64),
    Lifted(u64),
}

/// Everything on which the result of a change depends.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Call {
    model: Convergence,
    change: Change,
    own: Option<Disk>,
    /// Each with whether it serves the chain. `None` on a stopped cosigner.
    peers: Option<Vec<(Disk, bool)>>,
    lie: Option<Lie>,
    cluster: (usize, usize),
    now: u8,
}

thread_local! {
    /// The same calls recur in many states.
    static RESULTS: RefCell<HashMap<Call, Option<Disk>>> = RefCell::default();
}

impl Convergence {
    /// The disk after a change. `None` if the product refuses it, or waits for more answers.
    pub(super) fn changed(
        &self,
        state: &State,
        own: Option<Disk>,
        change: Change,
        peers: Option<&[usize]>,
        lie: Option<Lie>,
    ) -> Option<Disk> {
        let describe = |index: &usize| (state.members[*index].disk, state.members[*index].serves);
        let peers = peers.map(|peers| peers.iter().map(describe).collect());
        let cluster = (state.threshold, state.members.len() + self.malicious());
        let now = if self.scenario == Scenario::MixedReleases { 10 * state.commands } else { 0 };

        let call = Call { model: *self, change, own, peers, lie, cluster, now };
        RESULTS.with_borrow_mut(|results| *results.entry(call).or_insert_with_key(Call::run))
    }
}

fn edit(record: Record, change: impl FnOnce(&mut Ledger)) -> Record {
    let mut ledger = record.ledger();
    change(&mut ledger);
    record.with_ledger(Some(ledger.into()))
}

impl Lie {
    fn stops<L>(self, level: L) -> Stops<L> {
        match self {
            Self::Holds(number) => Stops { held: vec![Stop { number, level }], ..Stops::default() },
            Self::Lifted(lifted) => {
                Stops { approved: lifted, contested: lifted, lifted, ..Stops::default() }
            }
        }
    }

    fn record(self, kind: Kind) -> Record {
        let (record, holds) = (Disk::NEW.record(), matches!(self, Self::Holds(_)));
        let reason = InactiveReason::HandedOver;
        match kind {
            Kind::Pause => edit(record, |ledger| ledger.pauses = self.stops(SIGNED.into()))
                .with_ceiling(holds.then(|| height(SIGNED))),
            Kind::Handover => edit(record, |ledger| ledger.handovers = self.stops(reason))
                .with_inactive_reason(holds.then_some(reason)),
        }
    }
}

impl Call {
    fn run(&self) -> Option<Disk> {
        let own = self.own.map(|own| self.distort_own(own.record()));
        let (own, now) = (own.as_ref(), UnixMillis(self.now.into()));
        let (answers, threshold) = (self.answers(), threshold(self.cluster.0, self.cluster.1));
        let reports = reports(&answers, threshold);

        let local = |own: Option<&Record>, event| transition(own, event, now).ok();
        let command = |own: &Record, event| match self.peers {
            Some(_) => execute(own, event, reports, now).ok(),
            None => transition(Some(own), event, now).ok(),
        };
        let raise = |floor| KeyEvent::Raise(height(floor), FileCondition::Current);
        let is_complete = answers.len() + 1 >= self.cluster.1;
        let records: Vec<Record> = answers.iter().map(|peer| peer.record.clone()).collect();

        let next = match (self.change, self.model.kind) {
            (Change::Stop, Kind::Pause) => {
                command(own?, KeyEvent::SetCeiling(Some(height(SIGNED))))
            }
            (Change::Stop, Kind::Handover) => command(own?, KeyEvent::HandOver),
            (Change::Lift(floor), Kind::Handover) => {
                let last = Key::above(floor).record();
                command(own?, KeyEvent::Activate { last: last.mark()?, active: &[] })
            }
            (Change::Lift(floor), Kind::Pause) => {
                let raised = local(own, raise(floor));
                command(
                    raised.as_ref().map_or(own?, |next| next.record()),
                    KeyEvent::SetCeiling(None),
                )
            }
            (Change::Converge, _) => converge(own?, reports, now),
            (Change::Recover, _)
                if !is_complete && has_unconfirmed_limit(own, &answers, threshold, now) =>
            {
                None
            }
            (Change::Recover, _) => local(own, KeyEvent::Recover(reports)),
            (Change::RecoverUnserved, _) => local(own, KeyEvent::RecoverUnserved(reports)),
            (Change::JoinHolders, _) => local(
                own,
                KeyEvent::JoinHolders {
                    records: &records,
                    threshold,
                    min_generation: 0,
                    has_share: false,
                },
            ),
            (Change::LeaveOut, _) => local(own, KeyEvent::LeaveOut),
        }?;

        let Epochs { ceiling, handover } = next.record().epochs();
        let epochs = [ceiling, handover].map(|epoch| u8::try_from(epoch.0).unwrap().min(self.now));
        Some(Disk { key: Key::from_record(next.record()), epochs })
    }

    fn distort_own(&self, own: Record) -> Record {
        match self.model.without {
            Some(Condition::ProvisionalStopWaits) => {
                edit(own, |ledger| ledger.pauses.is_provisional = false)
            }
            Some(Condition::StopAboveOwnApproval) if self.change == Change::Stop => {
                forget_approval(own)
            }
            _ => own,
        }
    }

    fn answers(&self) -> Vec<PeerReport> {
        let mut answers = Vec::new();
        for (disk, serves) in self.peers.iter().flatten() {
            let report = self.distort_peer(*disk).report(*serves);
            let is_doubled = !serves && !self.model.enforces(Condition::MissingSettingsStayLocal);
            answers.extend(vec![report; 1 + usize::from(is_doubled)]);
        }

        if let Some(lie) = self.lie {
            let is_doubled = !self.model.enforces(match lie {
                Lie::Holds(_) => Condition::ReportsOutnumberMalicious,
                Lie::Lifted(_) => Condition::WitnessesOutnumberMalicious,
            });
            answers.extend(vec![
                PeerReport::from(lie.record(self.model.kind));
                1 + usize::from(is_doubled)
            ]);
        }
        answers
    }

    /// The conditions of both kinds are the same code, so they are removed only for pauses.
    fn distort_peer(&self, mut disk: Disk) -> Disk {
        let record = disk.record();
        let record = match self.model.without {
            Some(Condition::StopsSpread) => {
                edit(record, |ledger| ledger.pauses.held.clear()).with_ceiling(None)
            }
            Some(Condition::LiftingsSpread) => edit(record, |ledger| ledger.pauses.lifted = 0),
            Some(Condition::ThresholdApproves) => {
                edit(record, |ledger| ledger.pauses.lifted = ledger.pauses.approved)
            }
            Some(Condition::FirstUseSpreads) => {
                edit(record, |ledger| ledger.first_uses = Default::default())
            }
            Some(Condition::StopAbovePeerApprovals) => forget_approval(record),
            _ => record,
        };

        disk.key = Key::from_record(&record);
        match self.model.without {
            Some(Condition::LiftingCarriesFloor) if self.change == Change::Converge => {
                disk.key.watermark = SIGNED
            }
            Some(Condition::LegacyLeftoverIsDropped) if disk.is_stopped() => disk.epochs = [0; 2],
            _ => {}
        }
        disk
    }
}

fn forget_approval(record: Record) -> Record {
    edit(record, |ledger| ledger.pauses.contested = ledger.pauses.lifted)
}
