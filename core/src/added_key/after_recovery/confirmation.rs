//! Decides in a state recovery whether an unchecked or missing watermark may be a lost key's (I2).
//!
//! An added key gets the stop of the latest cluster recovery, unless this cosigner's operator has
//! declared it new, or it is *in use*: t cosigners have served it since that recovery. Another
//! operator's declaration thus never answers for this cosigner. The answers need not include t
//! holders, so running cosigners note a key's use in their ledgers. Version 0.4.0 does not.
//!
//! An unchecked record is undecided, so to a peer it shows neither a stop nor that there is none.

#[cfg(test)]
mod tests;

use super::{is_recovered, stop_existing, stopped_key};
use crate::types::UnixMillis;
use crate::watermark::ledger::Unchecked;
use crate::watermark::{PeerReport, Record, Reports, Transition};

/// Decides on an unchecked or missing record, once the peers have reported theirs. `latest` is the
/// last cluster recovery. Returns the record that the state recovery continues with, if it differs.
pub fn confirm(
    own: Option<&Record>,
    latest: Option<u64>,
    reports: Reports<'_>,
    now: UnixMillis,
) -> Option<Record> {
    match own {
        Some(own) => confirm_unchecked(own, latest, reports, now),
        None => confirm_missing(latest?, reports, now),
    }
}

/// A peer's report in a state recovery, without a recovery stop that its owner may yet drop.
pub fn without_undecided_stop(peer: PeerReport, now: UnixMillis) -> PeerReport {
    let unchecked = peer.record.stored_ledger().and_then(|ledger| ledger.unchecked);
    if unchecked.is_none() || peer.record.recovery_stop().is_none() {
        return peer;
    }
    let record = peer.record.without_stops(now).with_admission(None, unchecked);
    PeerReport { record, is_served: false }
}

/// Whether no peer has a checked record of the key, so that it may not have been admitted yet.
pub fn is_undecided(peers: &[PeerReport]) -> bool {
    !peers.iter().any(|peer| is_checked(&peer.record))
}

/// Recreates a missing record with the stop, if it may have had one that the merge would not adopt.
/// Fewer than t cosigners may hold the stop of a lost key, because they add it one by one.
fn confirm_missing(id: u64, reports: Reports<'_>, now: UnixMillis) -> Option<Record> {
    let records = || reports.peer_reports.iter().map(|peer| &peer.record);
    let has_passed = records().any(|peer| is_checked(peer) && !is_recovered(peer, id));
    if has_passed || is_reported(reports, |peer| is_recovered(peer, id)) {
        return None;
    }

    let was_stopped = records().filter_map(Record::recovery_stop).any(|stop| stop.was_stopped);
    Some(stopped_key(id, was_stopped, now))
}

fn confirm_unchecked(
    own: &Record,
    latest: Option<u64>,
    reports: Reports<'_>,
    now: UnixMillis,
) -> Option<Record> {
    let ledger = own.stored_ledger()?;
    let unchecked = ledger.unchecked?;
    let new_since = ledger.new_since.filter(|id| Some(*id) == latest);
    let checked = own.clone().with_admission(new_since, None);
    let Some(id) = latest.filter(|_| new_since.is_none()) else { return Some(checked) };

    let serving = serving(reports.peer_reports, id);
    let is_in_use = serving >= reports.threshold.t().into()
        || is_reported(reports, |peer| peer.ledger().in_use_since == Some(id));
    if is_in_use && own.recovery_stop().is_some() {
        // The stop would spread to a key that is signing. The peers report its other stops.
        return Some(own.without_stops(now));
    }

    // The merge adopts the peers' stop, or its lifting.
    let has_stop = is_recovered(own, id) || is_reported(reports, |peer| is_recovered(peer, id));
    // Without the operator's repair, one peer's record would have replaced the lost file too.
    let is_restored = unchecked == Unchecked::Repair && serving > 0;
    Some(if is_in_use || has_stop || is_restored {
        checked
    } else {
        stop_existing(own, id, 0, now).record().clone()
    })
}

/// Notes that the key is in use, once a running cosigner and its connected peers add up to t.
/// `latest` is the cluster recovery that its other keys show.
pub fn note_use(own: &Record, latest: Option<u64>, reports: Reports<'_>) -> Option<Transition> {
    let id = latest.or_else(|| own.stored_ledger()?.new_since)?;
    let cosigners = serving(reports.peer_reports, id) + 1;

    let is_in_use = !is_recovered(own, id) && cosigners >= reports.threshold.t().into();
    (is_in_use && own.ledger().in_use_since != Some(id)).then(|| Transition::of_use(own, id))
}

/// Whether more peers show something than may be malicious.
fn is_reported(reports: Reports<'_>, shows: impl Fn(&Record) -> bool) -> bool {
    let peers = reports.peer_reports.iter().filter(|peer| shows(&peer.record));
    peers.count() >= reports.threshold.required_limit_reports()
}

/// Counts the peers that serve the key with a checked record that the recovery `id` has not seen.
fn serving(peers: &[PeerReport], id: u64) -> usize {
    let served = peers.iter().filter(|peer| peer.is_served).map(|peer| &peer.record);
    served.filter(|peer| is_checked(peer) && !is_recovered(peer, id)).count()
}

fn is_checked(record: &Record) -> bool {
    record.ledger().unchecked.is_none()
}
