//! Merges a cosigner's own record with its peers' reports, so that a rolled-back disk regains its
//! watermark and its [limits] (I8).
//!
//! The highest watermark wins. Its content is kept only if all watermarks at that step agree,
//! because a cosigner may sign only one content per step (I1). `ledger` merges the limits.
//!
//! The functions are pure, and judge only the reports that they are given. The caller must collect
//! reports from enough peers, and reject implausible heights ([`Record::allows_rise_to`]).
//!
//! [limits]: crate::watermark::Record#limits

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::{Round, Source};
use super::peer_report::PeerReport;
use super::rule::{Mark, Record, is_same_content};
use super::transition::{Reports, without_implied_ledger};
use crate::types::{MemberId, Threshold, UnixMillis};

/// Returns the record to write for one chain and key, or `None` if the local record is unchanged.
/// It merges the watermarks as [`merge`] does, and also the limits: the ceiling, the handover and
/// the minimum share generation. The reports must come from disks that are known to be current.
///
/// A limit counts only if enough peers report it ([`Threshold::required_limit_reports`]), so that a
/// malicious peer cannot stop this cosigner where the others could sign without that peer. A limit
/// does not count if a threshold of cosigners have lifted it.
#[must_use]
pub fn merge_records(
    own: Option<&Record>,
    reports: &[PeerReport],
    threshold: Threshold,
    now: UnixMillis,
) -> Option<Record> {
    let reports = Reports { peer_reports: reports, threshold, min_generation: 0 };
    let recovered = Round::new(reports, Source::Recovery).merge(own, now);
    let merged = Round::new(reports, Source::Connection).merge(Some(&recovered), now);
    Some(without_implied_ledger(own, merged)).filter(|merged| own != Some(merged))
}

/// Whether the peers that have not answered could confirm a limit, or show that one is lifted. If
/// so, the caller must wait for them. If each restored disk dropped an unconfirmed limit, soon no
/// cosigner would have it.
#[must_use]
pub fn has_unconfirmed_limit(
    own: Option<&Record>,
    reports: &[PeerReport],
    threshold: Threshold,
    now: UnixMillis,
) -> bool {
    let reports = Reports { peer_reports: reports, threshold, min_generation: 0 };
    Round::new(reports, Source::Recovery).is_unconfirmed(own, now)
}

/// The share holders with a stop that too few of them report to spread it. Such a stop could end
/// all signing after a change of the holders or the threshold, because fewer reports may then be
/// enough, or its holder may be needed to sign.
#[must_use]
pub fn holders_stopped_alone(
    holders: &BTreeMap<MemberId, Record>,
    threshold: Threshold,
) -> BTreeSet<MemberId> {
    let mut stopped = BTreeSet::new();
    for (holder, own) in holders {
        let peers = || holders.iter().filter(|(peer, _)| *peer != holder);
        let reports: Vec<PeerReport> = peers().map(|(_, record)| record.clone().into()).collect();
        let round = |peer_reports| {
            Round::new(Reports { peer_reports, threshold, min_generation: 0 }, Source::Connection)
        };
        let now = own.at();
        let converged = round(&reports).merge(Some(own), now);
        let limits = |round: Round<'_>| {
            let merged = round.merge(Some(&converged), now);
            (merged.state().is_active(), merged.configured_ceiling())
        };

        for ((peer, _), report) in peers().zip(reports.chunks(1)) {
            if limits(round(report).trusting()) != limits(round(report)) {
                stopped.insert(*peer);
            }
        }
    }
    stopped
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

    Some(own.cloned().unwrap_or(Record::never_signed(now)).with_mark(mark, now))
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
    use crate::types::Height;
    use crate::types::{Hrs, Round, Timestamp};
    use crate::watermark::{InactiveReason, KeyEvent, transition};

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

    /// The result without its ledger, which the notation cannot express.
    fn merge_records(
        own: Option<&Record>,
        reports: &[PeerReport],
        threshold: Threshold,
        now: UnixMillis,
    ) -> Option<Record> {
        let merged = super::merge_records(own, reports, threshold, now)?.with_ledger(None);
        (own != Some(&merged)).then_some(merged)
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
            (3, 3, "-", &["-|o", "-"], "="),
            // Signing peers do not override a handover that they have not lifted.
            (2, 3, "5a|x", &["5a", "5a"], "="),
            (2, 3, "5a", &["5a|x", "5a", "5a"], "5a|x"),
            (3, 4, "5a|o", &["6a", "6a", "5a"], "6a"),
            // The only peer may have a rolled-back disk.
            (2, 2, "5a|o", &["5a"], "="),
        ];

        for (t, n, before, notations, expected) in table {
            let threshold = Threshold::new(t, n).unwrap();
            let own = record(before);
            let reports: Vec<PeerReport> =
                notations.iter().map(|notation| record(notation).into()).collect();
            let expected = (expected != "=").then(|| record(expected));
            assert_eq!(
                merge_records(Some(&own), &reports, threshold, NOW),
                expected,
                "{t}-of-{n}: {before} {notations:?}"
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
        let last = mark("5?");
        let event = KeyEvent::Import(last.as_ref());
        let raised = transition(Some(&Record::staged(NOW)), event, NOW).unwrap().record().clone();
        let reports = [raised.clone(), Record::staged(NOW)].map(PeerReport::from);
        assert_eq!(merge_records(None, &reports, threshold, NOW), Some(record("5?|o")));

        // The staged peer may have adopted the watermark of the active peer.
        let adopted = [raised.clone(), record("5?|o")].map(PeerReport::from);
        assert_eq!(merge_records(None, &adopted, threshold, NOW), Some(record("5?|o")));

        // The active peer may also have received more requests since.
        let advanced = [raised.clone().with_mark(mark("6a").unwrap(), NOW), record("5a|o")]
            .map(PeerReport::from);
        assert_eq!(merge_records(None, &advanced, threshold, NOW), Some(record("6a|o")));

        let active = record("5?");
        assert_eq!(
            merge_records(Some(&active), &reports, threshold, NOW),
            None,
            "an active cosigner must stay active"
        );
    }

    #[test]
    fn one_report_retires_shares_if_the_other_peer_lacks_the_chain() {
        let merged = |is_served| {
            let reports = [PeerReport { is_served, record: record("5a") }, record("5a/3").into()];
            merge_records(Some(&record("5a")), &reports, Threshold::new(3, 4).unwrap(), NOW)
        };
        assert_eq!([merged(false), merged(true)], [Some(record("5a/3")), None]);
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
