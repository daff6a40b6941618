//! Merges a cosigner's own record with those of its peers (I8). Pure functions.

use std::cmp::Reverse;

use super::epoch::without_superseded_limits;
use super::rule::{Elsewhere, Mark, Record, is_same_content};
use crate::types::{Height, Threshold, UnixMillis};

/// What another member tells of one chain and key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Told {
    /// Its record.
    pub record: Record,
    /// Whether it signs for the chain. A member that has joined may know what was signed, and has no share yet.
    pub is_served: bool,
}

impl Told {
    /// What a holder of shares tells while these change. That does not say whether it signs for the chain, so a chain that was left
    /// out stays so.
    #[must_use]
    pub fn by_holder(record: Record, own: Option<&Record>) -> Self {
        Self { record, is_served: own.is_none_or(|own| own.elsewhere().is_none()) }
    }
}

impl From<Record> for Told {
    fn from(record: Record) -> Self {
        Self { record, is_served: true }
    }
}

/// Returns the record to write for one chain and key, or `None` if the own one stays as it is. As [`merge`], and what limits
/// a signature travels with what was signed: the ceiling, whether the chain was handed over, and the lowest generation of
/// shares that may be given.
///
/// A limit counts if enough peers tell it ([`Threshold::limit_tellers`]): no liar may stop this member where the others could sign
/// without it. It does not count if a threshold of cosigners have lifted it in a later [`Epoch`](super::Epoch).
#[must_use]
pub fn merge_records(
    own: Option<&Record>,
    told: &[Told],
    threshold: Threshold,
    now: UnixMillis,
) -> Option<Record> {
    let current = without_superseded_limits(own, told, threshold.t().into());
    merge_confirmed(own, &current, threshold, threshold.limit_tellers(), now)
}

/// Whether the peers that have not answered could confirm a limit, or show that one is superseded.
/// They have to be heard then. If each restored disk dropped an unconfirmed limit, soon no cosigner
/// would have it. And a superseded limit, once adopted, would stop the chain.
#[must_use]
pub fn has_unconfirmed_limit(
    own: Option<&Record>,
    told: &[Told],
    threshold: Threshold,
    now: UnixMillis,
) -> bool {
    let merged = merge_records(own, told, threshold, now);
    let differs = |lifters: usize, tellers: usize| {
        let current = without_superseded_limits(own, told, lifters);
        merge_confirmed(own, &current, threshold, tellers, now) != merged
    };

    let t = usize::from(threshold.t());
    let unheard = usize::from(threshold.n()).saturating_sub(told.len() + 1);
    differs(t, 1) || differs(t.saturating_sub(unheard).max(1), threshold.limit_tellers())
}

/// [`merge_records`], where a limit counts if `needed` peers tell it.
fn merge_confirmed(
    own: Option<&Record>,
    told: &[Told],
    threshold: Threshold,
    needed: usize,
    now: UnixMillis,
) -> Option<Record> {
    let merged = merge(own, told.iter().map(|it| it.record.mark()), now);
    let record = merged.or_else(|| own.cloned())?;
    let mut lowest: Vec<u32> = told.iter().map(|it| it.record.lowest()).collect();
    lowest.sort_unstable_by_key(|lowest| Reverse(*lowest));
    let tellers = tellers(told, needed, |record| record.lowest() > 0);
    let record = record.with_lowest(lowest.get(tellers - 1).copied().unwrap_or(0));
    let record = record.with_ceiling(ceiling(own, told, needed));
    let record = record.with_elsewhere(elsewhere(own, told, threshold, needed));
    (own != Some(&record)).then_some(record)
}

/// How many must tell a limit: of those that can know of it. Whoever does not serve the chain may have been left out when it was
/// set.
fn tellers(told: &[Told], needed: usize, has_limit: impl Fn(&Record) -> bool) -> usize {
    let know = told.iter().filter(|it| is_serving(it) || has_limit(&it.record)).count();
    needed.min(know).max(1)
}

fn is_serving(told: &Told) -> bool {
    told.is_served && told.record.elsewhere().is_none()
}

/// The lowest ceiling that was set (`state ceiling`).
fn ceiling(own: Option<&Record>, told: &[Told], needed: usize) -> Option<Height> {
    let tellers = tellers(told, needed, |record| record.set_ceiling().is_some());
    let mut told: Vec<Height> = told.iter().filter_map(|it| it.record.set_ceiling()).collect();
    told.sort_unstable();
    let told = told.get(tellers - 1).copied();
    own.and_then(Record::set_ceiling).into_iter().chain(told).min()
}

/// Whether another signer may have signed since the highest record.
fn elsewhere(
    own: Option<&Record>,
    told: &[Told],
    threshold: Threshold,
    needed: usize,
) -> Option<Elsewhere> {
    // What the operator of this member has handed over he takes back himself.
    if own.is_some_and(|own| own.elsewhere() == Some(Elsewhere::HandedOver)) {
        return Some(Elsewhere::HandedOver);
    }
    let records = || told.iter().map(|it| &it.record);
    let away: Vec<&Record> = records().filter(|record| record.elsewhere().is_some()).collect();
    let serving: Vec<&Record> =
        told.iter().filter(|it| is_serving(it)).map(|it| &it.record).collect();
    let (t, others) = (usize::from(threshold.t()), usize::from(threshold.n()).saturating_sub(1));
    // They sign without this one, or all of them wait for it. One alone may have a disk from before the chain was taken out.
    if serving.len() >= t.min(others).max(2) {
        return None;
    }
    let tellers = tellers(told, needed, |record| record.elsewhere().is_some());
    let is_told = |count: usize| count >= tellers;
    let handed_over = |it: &&&Record| it.elsewhere() == Some(Elsewhere::HandedOver);
    if is_told(away.iter().filter(handed_over).count()) {
        return Some(Elsewhere::HandedOver);
    }
    // Who has lost its state may have waited with those that do: a mark of another one shows no signature.
    if own.map_or(!away.is_empty(), |own| own.elsewhere().is_some()) {
        return Some(Elsewhere::LeftOut);
    }
    // Another signer may start only when all cosigners have left the chain out, and then every peer
    // says so. Watermarks cannot tell when a peer left: an idle one lags, and a recovery raises it.
    let can_sign = usize::from(threshold.n()).saturating_sub(away.len()) >= t;
    let go_on = !serving.is_empty() && can_sign;
    (is_told(away.len()) && !go_on).then_some(Elsewhere::LeftOut)
}

/// Returns the record to write for one chain and key, or `None` if the own one stays as it is.
/// `own` is the record of the own file, and `None` if that is missing or unreadable: then there is
/// always a record to write. `told` has the mark that each peer reports, `None` if it knows no
/// signature of this key.
///
/// The own mark has no precedence over the answers. At an equal height, round and step, either
/// content may already have a share of a signature.
#[must_use]
pub fn merge<'m>(
    own: Option<&'m Record>,
    told: impl IntoIterator<Item = Option<&'m Mark>>,
    now: UnixMillis,
) -> Option<Record> {
    let own_mark = own.and_then(Record::mark);
    let marks: Vec<&Mark> = own_mark.into_iter().chain(told.into_iter().flatten()).collect();
    let Some(mark) = highest_by(marks.into_iter().cloned(), agree) else {
        return own.is_none().then(|| Record::never_signed(now));
    };
    if own_mark == Some(&mark) {
        return None;
    }
    let lowest = own.map_or(0, Record::lowest);
    let record = Record::at_mark(mark, now).with_lowest(lowest);
    let record = record.with_ceiling(own.and_then(Record::set_ceiling));
    let record = record.with_epochs(own.map(Record::epochs).unwrap_or_default());
    Some(record.with_elsewhere(own.and_then(Record::elsewhere)))
}

/// Returns the highest of several marks. At an equal height, round and step the content is kept
/// only if all of them agree on it (I1).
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

/// Whether two marks have the same content. An unknown content does not agree with a known one,
/// because it could have been any.
fn agree(one: &Mark, other: &Mark) -> bool {
    match (one.fields(), other.fields()) {
        (Some(one), Some(other)) => is_same_content(one, other),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::pair::follows;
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

    /// `5a` is a vote at height 5 for block a, `5a'` the same at another time, `5?` anything there, `p` a
    /// proposal, `-` never signed.
    fn mark(word: &str) -> Option<Mark> {
        let fields = match word {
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

    fn own(word: &str) -> Record {
        let record = mark(word).map_or(Record::never_signed(UnixMillis(7)), |mark| {
            Record::at_mark(mark, UnixMillis(7))
        });
        record.with_ceiling(Height::new(70).ok())
    }

    fn adopted(own: Option<&Record>, told: &[&str]) -> Option<Record> {
        let told: Vec<Option<Mark>> = told.iter().map(|word| mark(word)).collect();
        merge(own, told.iter().map(Option::as_ref), NOW)
    }

    #[test]
    fn the_highest_counts_and_its_content_only_if_all_that_hold_it_agree() {
        let table: [(&str, &[&str], &str); 22] = [
            ("5a", &[], "="),
            ("-", &["-", "-"], "="),
            ("5a", &["-", "4b"], "="),
            ("5a", &["5a", "5a"], "="),
            // Votes may differ in time.
            ("5a", &["5a'"], "="),
            ("4a", &["5a'", "5a"], "5a'"),
            // Proposals may not.
            ("p", &["p"], "="),
            ("p", &["p'"], "p?"),
            ("4a", &["p", "p'"], "p?"),
            // The own content is compared like any other.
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
            // Below the highest nothing need agree.
            ("4a", &["4b", "4a'", "5b"], "5b"),
            ("5a", &["4a", "4b"], "="),
            ("5?", &["6a", "5b"], "6a"),
        ];
        for (before, told, expected) in table {
            let before = own(before);
            let expected = (expected != "=").then(|| {
                Record::at_mark(mark(expected).unwrap(), NOW).with_ceiling(before.ceiling())
            });
            assert_eq!(adopted(Some(&before), told), expected.clone(), "{before:?} and {told:?}");
            // The order of the answers never raises, lowers or brings back content.
            let reversed: Vec<&str> = told.iter().rev().copied().collect();
            let words = |record: Option<Record>| {
                let fields = |record: &Record| record.mark().and_then(Mark::fields).cloned();
                record.map(|it| (it.hrs(), fields(&it).map(|fields| fields.with_timestamp(time()))))
            };
            assert_eq!(words(adopted(Some(&before), &reversed)), words(expected), "{told:?}");
        }
    }

    fn time() -> Timestamp {
        Timestamp::new(1, 0).unwrap()
    }

    #[test]
    fn without_an_own_record_there_is_always_one_to_write() {
        assert_eq!(adopted(None, &[]), Some(Record::never_signed(NOW)));
        assert_eq!(adopted(None, &["-", "-"]), Some(Record::never_signed(NOW)));
        for (told, expected) in [(["-", "5a"], "5a"), (["5b", "5a"], "5?"), (["4a", "5?"], "5?")] {
            let expected = Record::at_mark(mark(expected).unwrap(), NOW);
            assert_eq!(adopted(None, &told), Some(expected));
        }
    }

    /// Like [`mark`], then a ceiling (`|70`), `|x` if the chain was handed over, `|o` if it was left out, and the lowest generation (`/2`).
    fn record(words: &str) -> Record {
        let (words, lowest) = words.split_once('/').unwrap_or((words, "0"));
        let (at, ceiling) = words.split_once('|').unwrap_or((words, ""));
        let record = mark(at).map_or(Record::never_signed(NOW), |mark| Record::at_mark(mark, NOW));
        let record = record.with_lowest(lowest.parse().unwrap());
        match ceiling {
            "" => record,
            words => {
                let height = words.trim_end_matches(['x', 'o']);
                let ceiling = height.parse().ok().and_then(|height| Height::new(height).ok());
                let elsewhere = match words.chars().last() {
                    Some('x') => Some(Elsewhere::HandedOver),
                    Some('o') => Some(Elsewhere::LeftOut),
                    _ => None,
                };
                record.with_ceiling(ceiling).with_elsewhere(elsewhere)
            }
        }
    }

    #[test]
    fn what_limits_a_signature_travels_with_what_was_signed() {
        // 2-of-3 and 3-of-5: nobody may lie. 3-of-4: one may. 3-of-3: there, two cannot tell anything where one has lost it.
        let table: [(u16, u16, &str, &[&str], &str); 47] = [
            (2, 3, "5a", &["5a|70"], "5a|70"),
            (2, 3, "5a|60", &["5a|70", "5a"], "="),
            (2, 3, "5a|80", &["6a|70", "5a|60"], "6a|60"),
            (2, 3, "5a|60", &["6a", "6a"], "6a|60"),
            (3, 3, "5a", &["5a|70", "5a"], "5a|70"),
            (3, 4, "5a", &["5a|60", "5a", "5a"], "="),
            (3, 4, "5a", &["5a|60", "5a|70"], "5a|70"),
            // Shares from before the last change.
            (2, 3, "5a", &["5a/3", "5a"], "5a/3"),
            (2, 3, "5a/2", &["5a/1"], "="),
            (3, 4, "5a", &["5a/3", "5a"], "="),
            (3, 4, "5a", &["5a/3", "5a/2", "5a"], "5a/2"),
            // Handed over, as enough of them know.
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
            // Left out by one, while the others go on, or by all.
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
            // A new chain, that not all serve yet.
            (2, 3, "-", &["-|o", "-"], "="),
            (2, 3, "-", &["-|o", "-|o"], "-|o"),
            (2, 3, "-|o", &["-|o", "-"], "="),
            (2, 3, "-|o", &["-", "-"], "-"),
            (2, 3, "5?|o", &["5?|o", "5?"], "="),
            (2, 3, "5?", &["5?|o", "5?"], "="),
            // Two of five do not serve it, and one that does has not answered yet.
            (3, 5, "6a", &["5a|o", "5a|o", "6a"], "="),
            (3, 5, "6a", &["5a|o", "5a|o", "5a|o"], "6a|o"),
            (3, 3, "-", &["-|o", "-"], "-|o"),
            // So many others sign without it; but what was handed over here stays so.
            (2, 3, "5a|x", &["5a", "5a"], "="),
            (2, 3, "5a", &["5a|x", "5a", "5a"], "="),
            (3, 4, "5a|o", &["6a", "6a", "5a"], "6a"),
            // The only other one may be the one whose disk went back.
            (2, 2, "5a|o", &["5a"], "="),
        ];
        for (t, n, before, told, expected) in table {
            let threshold = Threshold::new(t, n).unwrap();
            let own = record(before);
            let told: Vec<Told> = told.iter().map(|words| record(words).into()).collect();
            let expected = (expected != "=").then(|| record(expected));
            assert_eq!(
                merge_records(Some(&own), &told, threshold, NOW),
                expected,
                "{before} {told:?}"
            );
        }
        // Who has joined, and has no share yet, signs for nobody.
        let threshold = Threshold::new(2, 3).unwrap();
        let idle = |words| Told { record: record(words), is_served: false };
        let own = record("5a|o");
        assert_eq!(merge_records(Some(&own), &[idle("5a"), idle("5a")], threshold, NOW), None);
        // Holders of shares do not say who signs.
        let held = Told::by_holder(record("5a"), Some(&own));
        assert_eq!(merge_records(Some(&own), &[held.clone(), held], threshold, NOW), None);
        // A file that is lost gets all of it.
        let told = [record("5a|70/2"), record("4a")].map(Told::from);
        let threshold = Threshold::new(2, 3).unwrap();
        assert_eq!(merge_records(None, &told, threshold, NOW), Some(record("5a|70/2")));
    }

    #[test]
    fn a_lost_state_does_not_begin_a_key_behind_one_member() {
        let (threshold, raised) = (Threshold::new(2, 3).unwrap(), record("5?"));
        let told = [raised.clone(), Record::before_begin(NOW)].map(Told::from);
        assert_eq!(merge_records(None, &told, threshold, NOW), Some(record("5?|o")));
        // Who waits may have adopted the mark of the other.
        let adopted = [raised.clone(), record("5?|o")].map(Told::from);
        assert_eq!(merge_records(None, &adopted, threshold, NOW), Some(record("5?|o")));
        // And the other may have been asked for more since.
        let asked = [record("6a"), record("5a|o")].map(Told::from);
        assert_eq!(merge_records(None, &asked, threshold, NOW), Some(record("6a|o")));
        assert_eq!(
            merge_records(Some(&raised), &told, threshold, NOW),
            None,
            "who has begun goes on"
        );
    }

    #[test]
    fn who_does_not_serve_a_chain_cannot_know_its_limits_so_one_teller_is_enough() {
        let threshold = Threshold::new(3, 4).unwrap();
        for limit in ["5a|60", "5a/3", "5a|x"] {
            let told = [Told { is_served: false, ..record("5a").into() }, record(limit).into()];
            let own = record("5a");
            assert_eq!(merge_records(Some(&own), &told, threshold, NOW), Some(record(limit)));
            let told = [record("5a").into(), record(limit).into()];
            assert_eq!(merge_records(Some(&own), &told, threshold, NOW), None);
        }
    }

    #[test]
    fn nothing_that_is_told_lowers_a_watermark() {
        let words = ["-", "4a", "4b", "p", "p?", "5a", "5a'", "5b", "5?", "6a"];
        for before in words {
            for one in words {
                for other in words {
                    let own = own(before);
                    let Some(next) = adopted(Some(&own), &[one, other]) else { continue };
                    let highest: Option<Hrs> = [before, one, other]
                        .iter()
                        .filter_map(|word| mark(word)?.hrs().into())
                        .max();
                    assert_eq!(next.hrs(), highest);
                    assert!(follows(&own, &next).is_ok());
                }
            }
        }
    }
}
