//! Compares [`transition`] with the code that each caller had before it, on all small values.

use super::{Event, FileCondition, Lifts, Reports, Transition, transition};
use crate::privval::{BlockId, Fields, Vote, VoteKind};
use crate::types::{Height, Round, Threshold, Timestamp, UnixMillis};
use crate::watermark::{Elsewhere, Mark, Record, Told, highest, merge, merge_records};

const THEN: UnixMillis = UnixMillis(7_000);
const NOW: UnixMillis = UnixMillis(9_000);

fn height(height: i64) -> Height {
    Height::new(height).unwrap()
}

fn vote(at: i64, block: u8) -> Mark {
    let hash = Some([block; 32]);
    Mark::signed(Fields::Vote(Vote {
        kind: VoteKind::Precommit,
        height: height(at),
        round: Round::new(0).unwrap(),
        block_id: Some(BlockId { hash, parts_total: 1, parts_hash: hash }),
        timestamp: Timestamp::new(1, 0).unwrap(),
    }))
}

fn floor(at: i64) -> Option<Mark> {
    Record::floor(height(at), NOW).mark().cloned()
}

fn marks() -> Vec<Option<Mark>> {
    let unknown = Mark::bytes_unknown(vote(5, 1).hrs());
    let votes = [vote(5, 1), vote(5, 2), unknown, vote(6, 1)].map(Some);
    [None, floor(1), floor(5)].into_iter().chain(votes).collect()
}

fn records_of(marks: &[Option<Mark>], generations: &[u32]) -> Vec<Record> {
    let mut records = Vec::new();
    for mark in marks {
        for ceiling in [None, Some(height(5))] {
            for elsewhere in [None, Some(Elsewhere::LeftOut), Some(Elsewhere::HandedOver)] {
                for &lowest in generations {
                    let record = Record::from_parts(mark.clone(), THEN, 3).with_lowest(lowest);
                    records.push(record.with_ceiling(ceiling).with_elsewhere(elsewhere));
                }
            }
        }
    }
    records
}

fn records() -> Vec<Record> {
    records_of(&marks(), &[0, 2])
}

/// Every answer of up to two peers.
fn answers() -> Vec<Vec<Told>> {
    let records = records_of(&[None, floor(1), Some(vote(5, 1)), Some(vote(6, 1))], &[1]);
    let told =
        |record: Record| [true, false].map(|is_served| Told { record: record.clone(), is_served });
    let peers: Vec<Told> = records.into_iter().flat_map(told).collect();
    let mut answers = vec![Vec::new()];
    for (index, first) in peers.iter().enumerate() {
        answers.push(vec![first.clone()]);
        answers.extend(peers[index..].iter().map(|second| vec![first.clone(), second.clone()]));
    }
    answers
}

/// `WatermarkFile::write`.
fn written(record: Record, own: Option<&Record>) -> Record {
    own.into_iter().fold(record, Record::keeping_limits_of)
}

#[track_caller]
fn assert_same(own: Option<&Record>, event: Event<'_>, before: Option<Record>) {
    let now = transition(own, event, NOW).ok().map(|next| next.record().clone());
    assert_eq!(now, before, "{own:?}, {event:?}");
}

#[test]
fn commands_write_what_they_wrote_before() {
    for record in &records() {
        let own = Some(record);
        let is_inactive = record.elsewhere().is_some();

        for ceiling in [None, Some(height(4)), Some(height(6))] {
            let is_refused = is_inactive && (ceiling.is_some() || record.set_ceiling().is_none());
            let before = (!is_refused).then(|| record.clone().with_ceiling(ceiling));
            assert_same(own, Event::SetCeiling(ceiling), before);
        }

        let is_staged = is_inactive && record.mark().cloned() == floor(1);
        let exported = record.clone().with_elsewhere(Some(Elsewhere::HandedOver));
        assert_same(own, Event::HandOver, (!is_staged).then_some(exported));
        let reset = Record::never_signed(NOW).with_lowest(record.lowest());
        assert_same(own, Event::Reset, (!is_staged).then_some(reset));
        let left_out = record.clone().with_elsewhere(Some(Elsewhere::LeftOut));
        assert_same(
            own,
            Event::LeaveOut,
            Some(if is_inactive { record.clone() } else { left_out }),
        );

        for found in marks() {
            assert_same(own, Event::Import(found.as_ref()), import(record, found.clone()));
        }
        for to in [1, 4, 5, 6].map(height) {
            use FileCondition::{Current, Damaged, RolledBack, Unverified};
            for file in [Current, Unverified, RolledBack, Damaged] {
                assert_same(own, Event::Raise(to, file), raise(record, to, file));
            }
        }
    }
}

fn import(recorded: &Record, found: Option<Mark>) -> Option<Record> {
    if found.as_ref().map(Mark::hrs) < recorded.hrs() {
        return None;
    }
    let merged = highest([recorded.mark().cloned(), found]);
    let Some(mark) = merged.filter(|mark| recorded.mark() != Some(mark)) else {
        let is_refused = recorded.elsewhere().is_some() && recorded.mark().is_none();
        return (!is_refused).then(|| recorded.clone().with_elsewhere(None));
    };
    Some(written(Record::moved_in(mark, NOW), Some(recorded)))
}

fn raise(record: &Record, to: Height, file: FileCondition) -> Option<Record> {
    let is_damaged = file == FileCondition::Damaged;
    let (floor, before) = (Record::floor(to, NOW).hrs(), record.hrs());
    if floor < before || (!is_damaged && floor == before && record.elsewhere().is_none()) {
        return None;
    }
    let stays = |it: &Elsewhere| match file {
        FileCondition::RolledBack => true,
        FileCondition::Unverified => *it == Elsewhere::HandedOver,
        FileCondition::Current | FileCondition::Damaged => is_damaged,
    };
    let floor = Record::floor(to, NOW).with_elsewhere(record.elsewhere().filter(stays));
    Some(written(floor, Some(record)))
}

#[test]
fn new_keys_write_what_they_wrote_before() {
    let firsts = marks().into_iter().flatten().map(|mark| Record::moved_in(mark, NOW));
    let firsts: Vec<Record> =
        firsts.chain([Record::never_signed(NOW), Record::before_begin(NOW)]).collect();
    for own in &records() {
        for lowest in [0, 3] {
            for first in firsts.iter().map(Some).chain([None]) {
                let record = match first {
                    Some(first) if first.awaits_begin() => {
                        let higher = if first.hrs() > own.hrs() { first } else { own };
                        higher.clone().with_elsewhere(own.elsewhere().or(first.elsewhere()))
                    }
                    Some(first) if first.hrs() > own.hrs() => first.clone(),
                    _ => own.clone(),
                };
                let before = written(record.with_lowest(lowest), Some(own));
                assert_same(Some(own), Event::AddChain { first, lowest }, Some(before));
            }
            for (first, is_first_generation) in
                firsts.iter().flat_map(|it| [(it, true), (it, false)])
            {
                let is_left_out =
                    is_first_generation && own.elsewhere() == Some(Elsewhere::LeftOut);
                let kept = own.elsewhere().filter(|_| !is_left_out || first.hrs() < own.hrs());
                let merged = merge(Some(own), [first.mark()], NOW).unwrap_or_else(|| own.clone());
                let record = merged.with_elsewhere(kept.or(first.elsewhere())).with_lowest(lowest);
                let event = Event::AddKey { first, is_first_generation, lowest };
                assert_same(Some(own), event, Some(written(record, Some(own))));
            }
        }
    }
}

#[test]
fn recovered_files_of_unserved_chains_are_written_as_before() {
    let records = records();
    for own in records.iter().map(Some).chain([None]) {
        for found in &records {
            let learnt = &Transition { record: found.clone(), lifts: Lifts::Nothing };

            let outdated = own.filter(|own| found.hrs() < own.hrs());
            let record = outdated.map_or(found.clone(), |own| own.clone().keeping_limits_of(found));
            let event = Event::StoreUnserved { learnt, is_damaged: false };
            assert_same(own, event, Some(written(record, own)));

            let elsewhere = own.and_then(Record::elsewhere).or(found.elsewhere());
            let merged = merge(own, [found.mark()], found.at());
            let record = merged.or(own.cloned()).unwrap_or_else(|| found.clone());
            let record = record.keeping_limits_of(found);
            let record = record.with_elsewhere(elsewhere.or(Some(Elsewhere::LeftOut)));
            let event = Event::StoreUnserved { learnt, is_damaged: true };
            assert_same(own, event, Some(written(record, own)));
        }
    }
}

#[test]
fn reports_of_peers_change_what_they_changed_before() {
    let (records, answers) = (records(), answers());
    for threshold in [(2, 3), (3, 4)].map(|(t, n)| Threshold::new(t, n).unwrap()) {
        for own in records.iter().map(Some).chain([None]) {
            answers.iter().for_each(|told| compare_reports(own, told, threshold));
        }
    }
}

fn compare_reports(own: Option<&Record>, told: &[Told], threshold: Threshold) {
    let reports = Reports { told, threshold, lowest: 0 };
    let merged = merge_records(own, told, threshold, NOW);
    let unchanged = || own.cloned().unwrap_or(Record::never_signed(NOW));

    let record = merged.clone().unwrap_or_else(unchanged).with_lowest(3);
    let elsewhere = record.elsewhere().or(own.and_then(Record::elsewhere));
    let event = Event::Learn(Reports { lowest: 3, ..reports });
    assert_same(own, event, Some(record.with_elsewhere(elsewhere)));

    let unserved = merged.clone().map_or_else(unchanged, |record| {
        let unknown = own.is_none().then_some(Elsewhere::LeftOut);
        let elsewhere = own.and_then(Record::elsewhere).or(record.elsewhere()).or(unknown);
        record.with_elsewhere(elsewhere)
    });
    assert_same(own, Event::LearnUnserved(reports), Some(unserved));

    let inactive = own.filter(|own| own.elsewhere().is_some());
    let followed = inactive.and(merged).filter(|record| record.elsewhere().is_none());
    assert_same(own, Event::Follow(reports), followed);

    let last = vote(5, 2);
    let begun = inactive.and_then(|own| {
        let known = told.iter().map(|it| &it.record).chain([own]);
        let mark = highest(known.map(|it| it.mark().cloned()).chain([Some(last.clone())]))?;
        Some(Record::moved_in(mark, NOW).keeping_limits_of(own))
    });
    assert_same(own, Event::Begin { last: &last, active: told }, begun);

    let records: Vec<Record> = told.iter().map(|it| it.record.clone()).collect();
    for has_share in [true, false] {
        let told = records.iter().map(|it| Told::by_holder(it.clone(), own.filter(|_| has_share)));
        let merged = merge_records(own, &told.collect::<Vec<_>>(), threshold, NOW);
        let before = written(merged.unwrap_or_else(unchanged).with_lowest(3), own);
        let event = Event::JoinHolders { records: &records, threshold, lowest: 3, has_share };
        assert_same(own, event, Some(before));
    }
}
