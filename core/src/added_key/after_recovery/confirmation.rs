//! Decides in a state recovery whether a key may be one that the cluster has lost (I2).
//!
//! This concerns the watermarks that are unchecked or missing. Such a key gets the stop of the
//! latest cluster recovery, unless this cosigner's operator has declared it new, or it is *in use*:
//! t cosigners have served it since that recovery. Fewer than t wrong imports thus sign nothing.
//!
//! The stop spreads, so it is imposed only once the answers rule out that t peers serve the key.
//!
//! Version 0.4.0 notes neither an operator's answer nor a key's use. If all answering peers serve a
//! key without such notes, it therefore passes too, unless this cosigner's operator calls it lost.

#[cfg(test)]
mod tests;

use super::{is_recovered, lost_key, stop_existing};
use crate::types::UnixMillis;
use crate::watermark::{PeerReport, Record, Reports, Transition};

/// The latest cluster recovery that the answers of a state recovery show.
#[derive(Clone, Copy, Debug)]
pub struct ReportedRecovery {
    /// Its ID.
    pub id: u64,
    /// The number of answers, but no less than a stale disk needs.
    pub answers: usize,
    /// The number of peers that may still answer.
    pub unanswered: usize,
}

#[derive(PartialEq, Eq)]
enum Verdict {
    /// The record needs no further stop.
    Keep,
    /// The operator has called a key lost that is in use.
    DropStop,
    /// The key may be lost.
    Stop,
}

/// Returns the record that a state recovery continues with, if that is not `own`.
pub fn confirm(
    own: Option<&Record>,
    recovery: Option<ReportedRecovery>,
    reports: Reports<'_>,
    now: UnixMillis,
) -> Option<Record> {
    let checked = |own: &Record| {
        let new_since = own.ledger().new_since.filter(|id| recovery.is_some_and(|it| it.id == *id));
        own.clone().with_admission(new_since, false)
    };
    let Some(recovery) = recovery else { return own.filter(|own| is_unchecked(own)).map(checked) };

    match (recovery.verdict(own, reports), own) {
        (Verdict::Keep, _) => own.filter(|own| is_unchecked(own)).map(checked),
        // The peers report the key's other stops.
        (Verdict::DropStop, _) => own.map(|own| own.without_stops(now)),
        (Verdict::Stop, None) => Some(lost_key(recovery.id, now)),
        (Verdict::Stop, Some(own)) if is_recovered(own, recovery.id) => Some(checked(own)),
        (Verdict::Stop, Some(own)) => {
            Some(stop_existing(own, recovery.id, 0, now).record().clone())
        }
    }
}

/// Notes that the key is in use, once a running cosigner and its connected peers add up to t.
/// `latest` is the cluster recovery that its other keys show.
pub fn note_use(own: &Record, latest: Option<u64>, reports: Reports<'_>) -> Option<Transition> {
    let id =
        latest.or_else(|| own.stored_ledger()?.new_since).filter(|id| !is_recovered(own, *id))?;

    let is_in_use = serving(reports.peer_reports, id).count() + 1 >= reports.threshold.t().into();
    (is_in_use && own.ledger().in_use_since != Some(id)).then(|| Transition::of_use(own, id))
}

impl ReportedRecovery {
    /// Whether [`confirm`] would stop a key with which the peers may be signing.
    pub fn is_undecided(self, own: Option<&Record>, reports: Reports<'_>) -> bool {
        let serving = serving(reports.peer_reports, self.id).count();
        // The answers include one cosigner of every signing set.
        let may_be_signing =
            serving > 0 && serving + self.unanswered >= reports.threshold.t().into();
        may_be_signing && self.verdict(own, reports) == Verdict::Stop
    }

    fn verdict(self, own: Option<&Record>, reports: Reports<'_>) -> Verdict {
        let needs_check = match own {
            Some(own) => is_unchecked(own) && own.ledger().new_since != Some(self.id),
            // A key that no peer serves stays inactive, and may have been removed.
            None => reports.peer_reports.iter().any(|peer| peer.is_served),
        };
        let has_stop = own.is_some_and(|own| own.recovery_stop().is_some());

        if !needs_check {
            Verdict::Keep
        } else if self.is_in_use(reports) {
            if has_stop { Verdict::DropStop } else { Verdict::Keep }
        } else if is_reported(reports, |peer| is_recovered(peer, self.id)) {
            // The merge adopts the stop, or its lifting.
            Verdict::Keep
        } else if !has_stop && self.is_from_previous_release(reports) {
            Verdict::Keep
        } else {
            Verdict::Stop
        }
    }

    fn is_in_use(self, reports: Reports<'_>) -> bool {
        is_reported(reports, |peer| peer.ledger().in_use_since == Some(self.id))
            || serving(reports.peer_reports, self.id).count() >= reports.threshold.t().into()
    }

    fn is_from_previous_release(self, reports: Reports<'_>) -> bool {
        let is_only_declared = |peer: &&Record| {
            let ledger = peer.ledger();
            ledger.new_since == Some(self.id) && ledger.in_use_since != Some(self.id)
        };
        let serving = serving(reports.peer_reports, self.id);
        serving.filter(|peer| !is_only_declared(peer)).count() >= self.answers
    }
}

fn is_unchecked(record: &Record) -> bool {
    record.stored_ledger().is_some_and(|ledger| ledger.is_unchecked)
}

/// Whether more peers show something than may be malicious.
fn is_reported(reports: Reports<'_>, shows: impl Fn(&Record) -> bool) -> bool {
    let peers = reports.peer_reports.iter().filter(|peer| shows(&peer.record));
    peers.count() >= reports.threshold.required_limit_reports()
}

/// The checked records of the peers that serve the key as one that the recovery `id` has not seen.
fn serving(peers: &[PeerReport], id: u64) -> impl Iterator<Item = &Record> {
    let served = peers.iter().filter(|peer| peer.is_served).map(|peer| &peer.record);
    served.filter(move |record| !is_unchecked(record) && !is_recovered(record, id))
}
