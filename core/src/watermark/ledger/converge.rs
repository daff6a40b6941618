//! Merges the peers' records into this cosigner's. The same function serves every connection, state
//! recovery and resharing.
//!
//! A cosigner that adopts a lifting also adopts the watermarks of its peers. Every record that
//! knows a lifting therefore covers what its approvers said that the other signer had signed (I2).
//! The caller must reject implausible heights ([`Record::allows_rise_to`]).

use super::pause_approval::required_holders;
use super::stops::{Quorums, is_laxer, reached_by};
use super::{Ledger, legacy};
use crate::types::{Height, Threshold, UnixMillis};
use crate::watermark::{PeerReport, Record, Reports, merge};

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
        holders: required_holders(threshold),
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
        let (suspended_at, mut resumed_through) = self.suspension(own);

        // A peer's approval of `begin` also counts as a resume. Adopting its floor before the lifting
        // would make the same approval look like a repeat here.
        let stays_inactive = record.suspended_at().is_none() && ledger.inactive_since().is_some();
        if self.source == Source::Connection && stays_inactive {
            resumed_through = record.resumed_through();
        }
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
        self.trusting().merge(own, now) != self.merge(own, now)
            || legacy::is_undecided(own.unwrap_or(&Record::never_signed(now)), self)
    }

    /// The same round, in which one peer's report is enough to adopt a stop.
    pub(in crate::watermark) const fn trusting(self) -> Self {
        Self { quorums: Quorums { reports: 1, ..self.quorums }, ..self }
    }

    pub(super) fn records(self) -> impl Iterator<Item = &'a Record> {
        self.peers.iter().map(|peer| &peer.record)
    }

    fn merge_ledgers(self, own: Option<&Record>, record: &Record) -> Ledger {
        let peers: Vec<Ledger> = self.records().map(Record::ledger).collect();
        let mut ledger = Ledger {
            pauses: legacy::PAUSES.merge(record, self),
            handovers: legacy::HANDOVERS.merge(record, self),
            ..record.ledger()
        };
        peers.iter().for_each(|peer| ledger.merge_first_uses(peer));
        let recoveries = peers.iter().filter_map(|peer| peer.recovery);
        ledger.recovery = ledger.recovery.max(reached_by(self.quorums.reports, recoveries));

        ledger.merge_pause_approval(record, &peers, self);
        self.merge_left_out(own, &mut ledger, &peers);
        ledger
    }

    /// The height of the suspension in force, and the height through which all are lifted. One
    /// peer's report lifts a suspension, because one operator can resume the key anyway.
    pub(super) fn suspension(self, own: Option<&Record>) -> (Option<Height>, Option<Height>) {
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

pub(super) fn is_signing(peer: &PeerReport) -> bool {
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
