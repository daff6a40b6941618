//! Merges the peers' records into this cosigner's. The same function serves every connection, state
//! recovery and resharing.
//!
//! A cosigner that adopts a lifting also adopts the watermarks of its peers. Every record that
//! knows a lifting therefore covers what its approvers said that the other signer had signed (I2).
//! The caller must reject implausible heights ([`Record::allows_rise_to`]).

use super::stops::{Quorums, Stop, is_laxer, reached_by};
use super::{Ledger, legacy};
use crate::types::{Height, Threshold, UnixMillis};
use crate::watermark::{InactiveReason, PeerReport, Record, Reports, merge};

/// How the reports have arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::watermark) enum Source {
    /// From connected peers whose disks are proven.
    Connection,
    /// From the share holders, for a cosigner that is getting its first share.
    FirstShare,
    /// From a state recovery or a reshare. A peer's disk may itself be stale.
    Recovery,
    /// The same, for a chain that this cosigner does not serve.
    Unserved,
}

/// One report from each peer that has answered.
#[derive(Clone, Copy)]
pub(in crate::watermark) struct Round<'a> {
    pub(super) peers: &'a [PeerReport],
    pub(super) source: Source,
    pub(super) quorums: Quorums,
    min_generation: u32,
}

fn quorums(threshold: Threshold) -> Quorums {
    let (t, n) = (usize::from(threshold.t()), usize::from(threshold.n()));
    Quorums {
        reports: threshold.required_limit_reports(),
        approvals: t,
        // One more than may be malicious. If t = n, that exceeds the number of peers, so all of
        // them suffice, unless there is only one.
        witnesses: (2 * t - n).min((n - 1).max(2)),
        peers: n - 1,
    }
}

impl<'a> Round<'a> {
    pub(in crate::watermark) fn new(reports: Reports<'a>, source: Source) -> Self {
        let Reports { peer_reports: peers, threshold, min_generation } = reports;
        Self { peers, source, quorums: quorums(threshold), min_generation }
    }

    /// The record after the merge. `own` is `None` if it is lost.
    pub(in crate::watermark) fn merge(self, own: Option<&Record>, now: UnixMillis) -> Record {
        let blank = Record::never_signed(now);
        let record = own.unwrap_or(&blank);
        let ledger = self.merge_ledgers(own, record);
        let (suspended_at, resumed_through) = self.suspension(own);
        let merged = ledger.applied_to(
            record.clone().with_suspension(suspended_at).with_resumed_through(resumed_through),
        );

        if self.source == Source::Connection {
            // The watermark of a staged key is no signature.
            let signers = self.records().filter(|peer| !peer.is_staged());
            let marks = signers.filter(|_| needs_floor(record, &merged)).map(Record::mark);
            return merge(Some(&merged), marks, now).unwrap_or(merged);
        }

        let merged = merge(Some(&merged), self.records().map(Record::mark), now).unwrap_or(merged);
        merged.with_min_generation(self.reported_generation().max(self.min_generation))
    }

    /// Whether the peers that have not answered could change the result.
    pub(in crate::watermark) fn is_unconfirmed(
        self,
        own: Option<&Record>,
        now: UnixMillis,
    ) -> bool {
        let trusting = Self { quorums: Quorums { reports: 1, ..self.quorums }, ..self };
        trusting.merge(own, now) != self.merge(own, now)
            || legacy::is_undecided(own.unwrap_or(&Record::never_signed(now)), self)
    }

    pub(super) fn records(self) -> impl Iterator<Item = &'a Record> {
        self.peers.iter().map(|peer| &peer.record)
    }

    fn merge_ledgers(self, own: Option<&Record>, record: &Record) -> Ledger {
        let before = &record.ledger();
        let peers: Vec<Ledger> = self.records().map(Record::ledger).collect();
        let mut ledger = Ledger {
            pauses: legacy::PAUSES.merge(record, self),
            handovers: legacy::HANDOVERS.merge(record, self),
            ..before.clone()
        };
        peers.iter().for_each(|peer| ledger.merge_first_uses(peer));

        ledger.left_out = ledger.left_out.max(self.waits_for_peers(own, &ledger, &peers));

        if self.is_back_in(&ledger, &peers) {
            ledger.left_out = None;
        }
        if let Some(number) = self.removal(before, &ledger, &peers) {
            ledger.handovers.insert(Stop { number, level: InactiveReason::LeftOut });
        }
        ledger
    }

    /// The number under which the key must stay left out until the peers are seen active, if any.
    /// They may have removed the chain since the lifting that this cosigner is adopting.
    fn waits_for_peers(
        self,
        own: Option<&Record>,
        merged: &Ledger,
        peers: &[Ledger],
    ) -> Option<u64> {
        let next = merged.handovers.next_number();
        let left_out = |counts: fn(&PeerReport) -> bool| {
            let reports = self.peers.iter().zip(peers).filter(|(report, _)| counts(report));
            reports.filter_map(|(_, peer)| peer.left_out).max().map(|number| number.min(next))
        };
        if self.suspension(own).0.is_some()
            && own.is_none_or(|own| own.ledger().handovers.held.is_empty())
        {
            return None;
        }

        // A lost record may have been staged or left out, like those of its peers. One peer's
        // missing settings do not count while another is signing, unless only that one
        // has activated the key.
        let Some(own) = own else {
            let may_be_alone =
                |peer: &Ledger| peer.handovers.is_undecided() || peer.handovers.is_legacy;
            let is_in_use = self
                .peers
                .iter()
                .zip(peers)
                .any(|(report, peer)| is_signing(report) && !may_be_alone(peer));
            let inherited =
                left_out(if is_in_use { |peer| peer.record.is_staged() } else { |_| true });
            return match self.source {
                Source::Recovery => inherited.filter(|number| *number > merged.handovers.lifted),
                _ => left_out(|_| true).max(Some(merged.handovers.lifted.max(1))),
            };
        };

        let before = own.ledger();
        let has_resumed = |peer: &Record| {
            peer.state().is_active() && peer.resumed_through() >= own.suspended_at()
        };
        if self.source == Source::Unserved && !own.state().is_active() {
            before.inactive_since().or(Some(next))
        } else if own.suspended_at().is_some()
            && before.handovers.held.is_empty()
            && !self.records().any(has_resumed)
        {
            left_out(|_| true)
        } else {
            let unapproved = before.handovers.latest().filter(|it| *it > before.handovers.approved);
            unapproved.filter(|_| merged.handovers.held.is_empty())
        }
    }

    /// Whether the peers show that the cluster still has a key that is left out here. Only proven
    /// disks can, because a stale one may date from before the chain was removed everywhere.
    fn is_back_in(self, own: &Ledger, peers: &[Ledger]) -> bool {
        if !matches!(self.source, Source::Connection | Source::FirstShare) {
            return false;
        }

        let serving = self.peers.iter().zip(peers).filter(|(report, _)| report.is_served);
        let present = serving.map(|(_, peer)| peer).filter(|peer| peer.inactive_since().is_none());
        let witnesses = present.clone().filter(|peer| Some(peer.handovers.lifted) >= own.left_out);
        witnesses.count() >= self.quorums.witnesses
            || present.count() >= self.quorums.approvals.min(self.quorums.peers).max(2)
    }

    /// The number of the handover that results if so many cosigners have left the chain out that
    /// the others cannot sign. A restored disk cannot tell that from a removal on all of them.
    fn removal(self, before: &Ledger, merged: &Ledger, peers: &[Ledger]) -> Option<u64> {
        // Such a cosigner is inactive anyway, and may only have heard of the chain.
        let own = match self.source {
            Source::Unserved | Source::FirstShare => return None,
            Source::Connection | Source::Recovery => before,
        };

        let next = merged.handovers.next_number();
        let number = |ledger: &Ledger| {
            ledger.inactive_since().and_then(|it| legacy::number(ledger, it, next, self))
        };
        let absent =
            peers.iter().filter_map(number).count() + usize::from(own.inactive_since().is_some());
        let blocking = (self.quorums.peers + 2 - self.quorums.approvals).max(2);

        // A peer without a share does not show that the chain is still served.
        let mut reports = self.peers.iter().zip(peers);
        let is_abandoned = peers.len() >= blocking.min(self.quorums.peers)
            && reports.all(|(report, peer)| !report.is_served || number(peer).is_some());
        if absent < blocking && !is_abandoned {
            return None;
        }

        let left_out = peers.iter().chain([own]).filter(|ledger| ledger.left_out.is_some());

        // A malicious peer must not turn a handover that is being lifted into a later one.
        let confirmed =
            reached_by(self.quorums.reports, peers.iter().filter_map(number)).max(number(own));
        left_out.filter_map(number).max().min(confirmed).map(|number| number.min(next))
    }

    /// The height of the suspension in force, and the height through which all are lifted. One peer's
    /// report lifts a suspension, because one operator can resume the key anyway.
    fn suspension(self, own: Option<&Record>) -> (Option<Height>, Option<Height>) {
        let lifted = self
            .records()
            .filter_map(Record::resumed_through)
            .max()
            .max(own.and_then(Record::resumed_through));
        let reported =
            reached_by(self.quorums.reports, self.records().filter_map(Record::suspended_at));
        let latest = own.and_then(Record::suspended_at).max(reported);
        (latest.filter(|_| latest > lifted), lifted)
    }

    /// The highest minimum share generation that enough peers report. A peer that does not sign for
    /// the chain may have missed the reshare, so it is not waited for.
    fn reported_generation(self) -> u32 {
        let is_informed = |peer: &&PeerReport| is_signing(peer) || peer.record.min_generation() > 0;
        let needed = self.quorums.reports.min(self.peers.iter().filter(is_informed).count());
        reached_by(needed, self.records().map(Record::min_generation)).unwrap_or(0)
    }
}

fn is_signing(peer: &PeerReport) -> bool {
    peer.is_served && peer.record.state().is_active()
}

/// Whether a merge has ended a stop, or has learned of a lifting or of another signer's vote.
fn needs_floor(before: &Record, after: &Record) -> bool {
    let liftings = |record: &Record| {
        let ledger = record.ledger();
        (
            ledger.pauses.lifted,
            ledger.handovers.lifted,
            record.resumed_through(),
            record.suspended_at(),
        )
    };
    liftings(before) != liftings(after) || is_laxer(after.ceiling(), before.ceiling())
}
