//! Merges a cosigner's own record with its peers' reports, so that a rolled-back disk regains its
//! watermark and its [limits] (I8).
//!
//! The highest watermark wins. Its content is kept only if all watermarks at that step agree,
//! because a cosigner may sign only one content per step (I1). A limit is adopted if enough peers
//! report it. The reports can also make the key [inactive].
//!
//! The functions are pure, and judge only the reports that they are given. The caller must collect
//! reports from enough peers, and reject implausible heights ([`Record::allows_rise_to`]).
//!
//! [limits]: crate::watermark::Record#limits
//! [inactive]: crate::watermark::KeyState

use std::cmp::Reverse;

use super::epoch::without_superseded_limits;
use super::peer_report::PeerReport;
use super::rule::{InactiveReason, Mark, Record, is_same_content};
use crate::types::{Height, Threshold, UnixMillis};

/// Returns the record to write for one chain and key, or `None` if the local record is unchanged.
/// It merges the watermarks as [`merge`] does, and also the limits: the ceiling, the handover and
/// the minimum share generation.
///
/// A limit counts only if enough peers report it ([`Threshold::required_limit_reports`]), so that a
/// malicious peer cannot stop this cosigner where the others could sign without that peer. A limit
/// does not count if a threshold of cosigners have lifted it in a later [`Epoch`](super::Epoch).
#[must_use]
pub fn merge_records(
    own: Option<&Record>,
    reports: &[PeerReport],
    threshold: Threshold,
    now: UnixMillis,
) -> Option<Record> {
    let current = without_superseded_limits(own, reports, threshold.t().into());
    merge_confirmed(own, &current, threshold, threshold.required_limit_reports(), now)
}

/// Whether the peers that have not answered could confirm a limit, or show that one is superseded.
/// If so, the caller must wait for them. If each restored disk dropped an unconfirmed limit, soon
/// no cosigner would have it. A superseded limit, once adopted, would stop the chain.
#[must_use]
pub fn has_unconfirmed_limit(
    own: Option<&Record>,
    reports: &[PeerReport],
    threshold: Threshold,
    now: UnixMillis,
) -> bool {
    let merged = merge_records(own, reports, threshold, now);
    let differs = |lifters: usize, reporters: usize| {
        let current = without_superseded_limits(own, reports, lifters);
        merge_confirmed(own, &current, threshold, reporters, now) != merged
    };

    let t = usize::from(threshold.t());
    let unanswered = usize::from(threshold.n()).saturating_sub(reports.len() + 1);
    // Would the result change if one report confirmed a limit, or if every peer that has not
    // answered had lifted it?
    differs(t, 1)
        || differs(t.saturating_sub(unanswered).max(1), threshold.required_limit_reports())
}

/// Like [`merge_records`], but a limit counts if `needed` peers report it.
fn merge_confirmed(
    own: Option<&Record>,
    reports: &[PeerReport],
    threshold: Threshold,
    needed: usize,
    now: UnixMillis,
) -> Option<Record> {
    let merged = merge(own, reports.iter().map(|peer| peer.record.mark()), now);
    let record = merged.or_else(|| own.cloned())?;

    // Adopt the highest minimum generation that the required number of peers have reached.
    let mut reported: Vec<u32> = reports.iter().map(|peer| peer.record.min_generation()).collect();
    reported.sort_unstable_by_key(|generation| Reverse(*generation));
    let required = required_reports(reports, needed, |record| record.min_generation() > 0);
    let record = record.with_min_generation(reported.get(required - 1).copied().unwrap_or(0));

    let record = record.with_ceiling(merged_ceiling(own, reports, needed));
    let record =
        record.with_inactive_reason(merged_inactive_reason(own, reports, threshold, needed));
    (own != Some(&record)).then_some(record)
}

/// How many peers must report a limit: `needed`, but no more than can know of it, and at least one.
/// A peer that does not serve the chain may have been left out when the limit was set.
fn required_reports(
    reports: &[PeerReport],
    needed: usize,
    has_limit: impl Fn(&Record) -> bool,
) -> usize {
    let informed_peers =
        reports.iter().filter(|peer| is_serving(peer) || has_limit(&peer.record)).count();
    needed.min(informed_peers).max(1)
}

fn is_serving(peer: &PeerReport) -> bool {
    peer.is_served && peer.record.inactive_reason().is_none()
}

/// The lowest ceiling (`state ceiling`) that is set locally or confirmed by enough peers. A peer's
/// ceiling also confirms every higher one.
fn merged_ceiling(own: Option<&Record>, reports: &[PeerReport], needed: usize) -> Option<Height> {
    let required =
        required_reports(reports, needed, |record| record.configured_ceiling().is_some());
    let mut ceilings: Vec<Height> =
        reports.iter().filter_map(|peer| peer.record.configured_ceiling()).collect();
    ceilings.sort_unstable();

    let confirmed = ceilings.get(required - 1).copied();
    own.and_then(Record::configured_ceiling).into_iter().chain(confirmed).min()
}

/// Why the key must be inactive, or `None` if it may sign. It is inactive if another signer may
/// have signed since the highest record. The first rule that applies decides.
fn merged_inactive_reason(
    own: Option<&Record>,
    reports: &[PeerReport],
    threshold: Threshold,
    needed: usize,
) -> Option<InactiveReason> {
    // Only the local operator can undo a local handover. Peer reports never do.
    if own.is_some_and(|own| own.inactive_reason() == Some(InactiveReason::HandedOver)) {
        return Some(InactiveReason::HandedOver);
    }

    let records = || reports.iter().map(|peer| &peer.record);
    let inactive: Vec<&Record> =
        records().filter(|record| record.inactive_reason().is_some()).collect();
    let serving: Vec<&Record> =
        reports.iter().filter(|peer| is_serving(peer)).map(|peer| &peer.record).collect();
    let t = usize::from(threshold.t());
    let peer_count = usize::from(threshold.n()).saturating_sub(1);

    // The key is active if a threshold of peers serve the chain, or all peers do. A single peer is
    // never enough, because its disk may date from before the chain was removed.
    if serving.len() >= t.min(peer_count).max(2) {
        return None;
    }

    let required = required_reports(reports, needed, |record| record.inactive_reason().is_some());
    let is_confirmed = |count: usize| count >= required;
    let handed_over =
        |record: &&&Record| record.inactive_reason() == Some(InactiveReason::HandedOver);
    if is_confirmed(inactive.iter().filter(handed_over).count()) {
        return Some(InactiveReason::HandedOver);
    }

    // Each cosigner suspends its key by itself, so an active peer may just have missed the vote.
    let suspended = inactive.iter().filter(|record| record.suspended_at().is_some());
    if is_confirmed(suspended.count()) {
        return Some(InactiveReason::LeftOut);
    }

    // An inactive key stays inactive. A cosigner that has lost its state may have been staged or
    // left out too, so it is inactive if any peer is. A peer's higher watermark does not prove that
    // the cluster has signed.
    if own.map_or(!inactive.is_empty(), |own| own.inactive_reason().is_some()) {
        return Some(InactiveReason::LeftOut);
    }

    // Another signer may start only when all cosigners have left the chain out, and then every peer
    // reports that. Watermarks do not show when a peer left: an idle peer lags, and state recovery
    // raises its watermark.
    let can_sign = usize::from(threshold.n()).saturating_sub(inactive.len()) >= t;
    let peers_continue = !serving.is_empty() && can_sign;
    (is_confirmed(inactive.len()) && !peers_continue).then_some(InactiveReason::LeftOut)
}

/// Merges the watermarks, and keeps the local limits. Returns the record to write for one chain and
/// key, or `None` if the local record is unchanged.
///
/// `own` is the record in the local file. It is `None` if the file is missing or unreadable, and
/// then there is always a record to write. `reported` has each peer's watermark, or `None` for a
/// peer that knows no signature of this key.
///
/// The local watermark has no precedence over the reports. At an equal height, round and step, a
/// signature share may already exist for either content.
#[must_use]
pub fn merge<'m>(
    own: Option<&'m Record>,
    reported: impl IntoIterator<Item = Option<&'m Mark>>,
    now: UnixMillis,
) -> Option<Record> {
    let own_mark = own.and_then(Record::mark);
    let marks: Vec<&Mark> = own_mark.into_iter().chain(reported.into_iter().flatten()).collect();
    let Some(mark) = highest_by(marks.into_iter().cloned(), agree) else {
        return own.is_none().then(|| Record::never_signed(now));
    };
    if own_mark == Some(&mark) {
        return None;
    }

    let min_generation = own.map_or(0, Record::min_generation);
    let record = Record::at_mark(mark, now).with_min_generation(min_generation);
    let record = record.with_ceiling(own.and_then(Record::configured_ceiling));
    let record = record.with_epochs(own.map(Record::epochs).unwrap_or_default());
    let record = record.with_resumed_through(own.and_then(Record::resumed_through));
    Some(record.with_inactive_reason(own.and_then(Record::inactive_reason)))
}

/// Returns the highest of several watermarks. At an equal height, round and step the content is
/// kept only if all of them agree on it, so that no second content is signed there (I1).
#[must_use]
pub fn highest(marks: impl IntoIterator<Item = Option<Mark>>) -> Option<Mark> {
    highest_by(marks.into_iter().flatten(), |one, other| one.fields() == other.fields())
}

fn highest_by(marks: impl Iterator<Item = Mark>, agree: fn(&Mark, &Mark) -> bool) -> Option<Mark> {
    marks.reduce(|one, other| match one.hrs().cmp(&other.hrs()) {
        std::cmp::Ordering::Less => other,
        std::cmp::Ordering::Equal if !agree(&one, &other) => Mark::bytes_unknown(one.hrs()),
        std::cmp::Ordering::Equal | std::cmp::Ordering::Greater => one,
    })
}

/// Whether two watermarks have the same content. An unknown content does not agree with a known
/// one, because it could have been any.
fn agree(one: &Mark, other: &Mark) -> bool {
    match (one.fields(), other.fields()) {
        (Some(one), Some(other)) => is_same_content(one, other),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::pair::check_successor;
    use super::*;
    use crate::privval::{BlockId, Fields, Proposal, Vote, VoteKind};
    use crate::types::{Hrs, Round, Timestamp};

    const NOW: UnixMillis = UnixMillis(1_704_164_645_000);

    fn vote(height: i64, block: u8, nanos: i32) -> Fields {
        let hash = Some([block; 32]);
        Fields::Vote(Vote {
            kind: VoteKind::Precommit,
            height: Height::new(height).unwrap(),
            round: Round::new(0).unwrap(),
            block_id: Some(BlockId { hash, parts_total: 1, parts_hash: hash }),
            timestamp: Timestamp::new(1, nanos).unwrap(),
        })
    }

    fn proposal(nanos: i32) -> Fields {
        Fields::Proposal(Proposal {
            height: Height::new(5).unwrap(),
            round: Round::new(0).unwrap(),
            pol_round: -1,
            block_id: None,
            timestamp: Timestamp::new(1, nanos).unwrap(),
        })
    }

    /// Parses a watermark. `5a` is a vote at height 5 for block a, and `5a'` is the same vote with
    /// another timestamp. `5?` has unknown content, `p` is a proposal, and `-` means never signed.
    fn mark(notation: &str) -> Option<Mark> {
        let fields = match notation {
            "-" => return None,
            "5?" => return mark("5a").map(|mark| Mark::bytes_unknown(mark.hrs())),
            "p" => proposal(0),
            "p'" => proposal(1),
            "p?" => return Some(Mark::bytes_unknown(proposal(0).hrs())),
            vote_at => {
                let bytes = vote_at.as_bytes();
                vote(i64::from(bytes[0] - b'0'), bytes[1], i32::from(vote_at.ends_with('\'')))
            }
        };
        Some(Mark::signed(fields))
    }

    fn own(notation: &str) -> Record {
        let record = mark(notation).map_or(Record::never_signed(UnixMillis(7)), |mark| {
            Record::at_mark(mark, UnixMillis(7))
        });
        record.with_ceiling(Height::new(70).ok())
    }

    fn adopted(own: Option<&Record>, reported: &[&str]) -> Option<Record> {
        let reported: Vec<Option<Mark>> = reported.iter().map(|notation| mark(notation)).collect();
        merge(own, reported.iter().map(Option::as_ref), NOW)
    }

    #[test]
    fn merge_takes_the_highest_mark_and_keeps_only_undisputed_content() {
        // The local watermark, the reported ones, and the result (`=` for unchanged).
        let table: [(&str, &[&str], &str); 22] = [
            ("5a", &[], "="),
            ("-", &["-", "-"], "="),
            ("5a", &["-", "4b"], "="),
            ("5a", &["5a", "5a"], "="),
            // Votes may differ in their timestamp.
            ("5a", &["5a'"], "="),
            ("4a", &["5a'", "5a"], "5a'"),
            // Proposals may not.
            ("p", &["p"], "="),
            ("p", &["p'"], "p?"),
            ("4a", &["p", "p'"], "p?"),
            // The local content is compared like any other.
            ("5a", &["5b"], "5?"),
            ("5a", &["-", "5a", "5b"], "5?"),
            ("5a", &["5?"], "5?"),
            ("5?", &["5a"], "="),
            ("5?", &["5a", "5a"], "="),
            ("4a", &["5a", "5?"], "5?"),
            ("4a", &["5?", "5?"], "5?"),
            ("4a", &["5a", "5b"], "5?"),
            ("4a", &["4b", "5a"], "5a"),
            ("-", &["5a"], "5a"),
            // Watermarks below the highest need not agree.
            ("4a", &["4b", "4a'", "5b"], "5b"),
            ("5a", &["4a", "4b"], "="),
            ("5?", &["6a", "5b"], "6a"),
        ];

        for (before, reported, expected) in table {
            let before = own(before);
            let expected = (expected != "=").then(|| {
                Record::at_mark(mark(expected).unwrap(), NOW).with_ceiling(before.ceiling())
            });
            assert_eq!(
                adopted(Some(&before), reported),
                expected.clone(),
                "{before:?} and {reported:?}"
            );

            // The order of the reports changes neither the watermark nor its content.
            let reversed: Vec<&str> = reported.iter().rev().copied().collect();
            let normalized = |record: Option<Record>| {
                let fields = |record: &Record| record.mark().and_then(Mark::fields).cloned();
                record.map(|merged| {
                    (merged.hrs(), fields(&merged).map(|fields| fields.with_timestamp(time())))
                })
            };
            assert_eq!(
                normalized(adopted(Some(&before), &reversed)),
                normalized(expected),
                "{reported:?}"
            );
        }
    }

    fn time() -> Timestamp {
        Timestamp::new(1, 0).unwrap()
    }

    #[test]
    fn merge_without_a_local_record_always_returns_a_record() {
        assert_eq!(adopted(None, &[]), Some(Record::never_signed(NOW)));
        assert_eq!(adopted(None, &["-", "-"]), Some(Record::never_signed(NOW)));
        for (reported, expected) in
            [(["-", "5a"], "5a"), (["5b", "5a"], "5?"), (["4a", "5?"], "5?")]
        {
            let expected = Record::at_mark(mark(expected).unwrap(), NOW);
            assert_eq!(adopted(None, &reported), Some(expected));
        }
    }

    /// Parses a record: a [`mark`], then a ceiling (`|70`), `|x` if the chain was handed over or
    /// `|o` if it was left out, and the minimum share generation (`/2`).
    fn record(notation: &str) -> Record {
        let (notation, min_generation) = notation.split_once('/').unwrap_or((notation, "0"));
        let (at, ceiling) = notation.split_once('|').unwrap_or((notation, ""));

        let record = mark(at).map_or(Record::never_signed(NOW), |mark| Record::at_mark(mark, NOW));
        let record = record.with_min_generation(min_generation.parse().unwrap());

        match ceiling {
            "" => record,
            notation => {
                let height = notation.trim_end_matches(['x', 'o']);
                let ceiling = height.parse().ok().and_then(|height| Height::new(height).ok());
                let reason = match notation.chars().last() {
                    Some('x') => Some(InactiveReason::HandedOver),
                    Some('o') => Some(InactiveReason::LeftOut),
                    _ => None,
                };
                record.with_ceiling(ceiling).with_inactive_reason(reason)
            }
        }
    }

    #[test]
    fn merge_adopts_signing_limits_along_with_the_watermark() {
        // 2-of-3 and 3-of-5 tolerate no malicious cosigner, so one report confirms a limit. 3-of-4
        // tolerates one, and needs two reports. In 3-of-3, one report is enough, because a second
        // peer may have lost the limit.
        // Columns: t, n, the local record, the reports, and the result (`=` for unchanged).
        let table: [(u16, u16, &str, &[&str], &str); 47] = [
            (2, 3, "5a", &["5a|70"], "5a|70"),
            (2, 3, "5a|60", &["5a|70", "5a"], "="),
            (2, 3, "5a|80", &["6a|70", "5a|60"], "6a|60"),
            (2, 3, "5a|60", &["6a", "6a"], "6a|60"),
            (3, 3, "5a", &["5a|70", "5a"], "5a|70"),
            (3, 4, "5a", &["5a|60", "5a", "5a"], "="),
            (3, 4, "5a", &["5a|60", "5a|70"], "5a|70"),
            // Retired share generations.
            (2, 3, "5a", &["5a/3", "5a"], "5a/3"),
            (2, 3, "5a/2", &["5a/1"], "="),
            (3, 4, "5a", &["5a/3", "5a"], "="),
            (3, 4, "5a", &["5a/3", "5a/2", "5a"], "5a/2"),
            // Handed over, if enough peers report it.
            (2, 3, "5a", &["5a|x", "5a"], "5a|x"),
            (2, 3, "4a|70", &["5a|60x", "4a"], "5a|60x"),
            (2, 3, "5a|70o", &["5a", "5a"], "5a|70"),
            (2, 3, "-", &["-|x"], "-|x"),
            (2, 3, "5a|x", &["5a|x", "5a|70"], "5a|70x"),
            (2, 3, "5a|x", &["6a"], "6a|x"),
            (2, 3, "5a|x", &[], "="),
            (2, 3, "5a", &["4a|x", "5a"], "5a|x"),
            (3, 4, "5a", &["5a|x", "5a"], "="),
            (3, 4, "5a", &["5a|x", "5a|x"], "5a|x"),
            (3, 4, "5a|x", &["6a", "6a"], "6a|x"),
            // Left out by one cosigner while the others continue, or left out by all.
            (2, 3, "6a", &["5a|o", "6a"], "="),
            (2, 3, "5a", &["5a|o", "6a"], "6a"),
            (2, 3, "5a", &["5a|o", "5a"], "="),
            (2, 3, "5a", &["5a|o", "4a|o"], "5a|o"),
            (2, 3, "6a", &["5a|o", "5a|o"], "6a|o"),
            (3, 4, "6a", &["5a|o", "5a|o", "6a"], "6a|o"),
            (2, 3, "5a|o", &["5a", "5a|o"], "="),
            (2, 3, "5a|o", &["6a", "6a|o"], "6a|o"),
            (2, 3, "5a|o", &["6a", "5a|o"], "6a|o"),
            (3, 5, "5a|o", &["6a", "6a", "5a|o"], "6a|o"),
            (3, 5, "5a|o", &["6a", "6a", "5a|o", "5a|o"], "6a|o"),
            (3, 4, "5a|o", &["6a", "6a"], "6a|o"),
            // A new chain that not all cosigners serve yet.
            (2, 3, "-", &["-|o", "-"], "="),
            (2, 3, "-", &["-|o", "-|o"], "-|o"),
            (2, 3, "-|o", &["-|o", "-"], "="),
            (2, 3, "-|o", &["-", "-"], "-"),
            (2, 3, "5?|o", &["5?|o", "5?"], "="),
            (2, 3, "5?", &["5?|o", "5?"], "="),
            // Two of five do not serve the chain, and one that does has not answered yet.
            (3, 5, "6a", &["5a|o", "5a|o", "6a"], "="),
            (3, 5, "6a", &["5a|o", "5a|o", "5a|o"], "6a|o"),
            (3, 3, "-", &["-|o", "-"], "-|o"),
            // Enough peers are signing to override a reported handover, but not a local one.
            (2, 3, "5a|x", &["5a", "5a"], "="),
            (2, 3, "5a", &["5a|x", "5a", "5a"], "="),
            (3, 4, "5a|o", &["6a", "6a", "5a"], "6a"),
            // The only peer may have a rolled-back disk.
            (2, 2, "5a|o", &["5a"], "="),
        ];

        for (t, n, before, reports, expected) in table {
            let threshold = Threshold::new(t, n).unwrap();
            let own = record(before);
            let reports: Vec<PeerReport> =
                reports.iter().map(|notation| record(notation).into()).collect();
            let expected = (expected != "=").then(|| record(expected));
            assert_eq!(
                merge_records(Some(&own), &reports, threshold, NOW),
                expected,
                "{before} {reports:?}"
            );
        }

        // A newly joined member without a share does not count as signing.
        let threshold = Threshold::new(2, 3).unwrap();
        let idle = |notation| PeerReport { record: record(notation), is_served: false };
        let own = record("5a|o");
        assert_eq!(merge_records(Some(&own), &[idle("5a"), idle("5a")], threshold, NOW), None);

        // Reports during a reshare do not say which peers sign.
        let holder_report = PeerReport::by_holder(record("5a"), Some(&own));
        assert_eq!(
            merge_records(Some(&own), &[holder_report.clone(), holder_report], threshold, NOW),
            None
        );

        // A lost file adopts the watermark and all limits.
        let reports = [record("5a|70/2"), record("4a")].map(PeerReport::from);
        let threshold = Threshold::new(2, 3).unwrap();
        assert_eq!(merge_records(None, &reports, threshold, NOW), Some(record("5a|70/2")));
    }

    #[test]
    fn lost_state_stays_inactive_if_only_one_peer_is_active() {
        let threshold = Threshold::new(2, 3).unwrap();
        let raised = record("5?");
        let reports = [raised.clone(), Record::staged(NOW)].map(PeerReport::from);
        assert_eq!(merge_records(None, &reports, threshold, NOW), Some(record("5?|o")));

        // The staged peer may have adopted the watermark of the active peer.
        let adopted = [raised.clone(), record("5?|o")].map(PeerReport::from);
        assert_eq!(merge_records(None, &adopted, threshold, NOW), Some(record("5?|o")));

        // The active peer may also have received more requests since.
        let advanced = [record("6a"), record("5a|o")].map(PeerReport::from);
        assert_eq!(merge_records(None, &advanced, threshold, NOW), Some(record("6a|o")));

        assert_eq!(
            merge_records(Some(&raised), &reports, threshold, NOW),
            None,
            "an active cosigner must stay active"
        );
    }

    #[test]
    fn one_report_confirms_a_limit_if_the_other_peer_lacks_the_chain() {
        let threshold = Threshold::new(3, 4).unwrap();
        for limit in ["5a|60", "5a/3", "5a|x"] {
            let reports =
                [PeerReport { is_served: false, ..record("5a").into() }, record(limit).into()];
            let own = record("5a");
            assert_eq!(merge_records(Some(&own), &reports, threshold, NOW), Some(record(limit)));
            let reports = [record("5a").into(), record(limit).into()];
            assert_eq!(merge_records(Some(&own), &reports, threshold, NOW), None);
        }
    }

    #[test]
    fn peer_reports_never_lower_a_watermark() {
        let notations = ["-", "4a", "4b", "p", "p?", "5a", "5a'", "5b", "5?", "6a"];
        for before in notations {
            for one in notations {
                for other in notations {
                    let own = own(before);
                    let Some(next) = adopted(Some(&own), &[one, other]) else { continue };
                    let highest: Option<Hrs> = [before, one, other]
                        .iter()
                        .filter_map(|notation| mark(notation)?.hrs().into())
                        .max();
                    assert_eq!(next.hrs(), highest);
                    assert!(check_successor(&own, &next).is_ok());
                }
            }
        }
    }
}
