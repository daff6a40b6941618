use super::*;
use crate::added_key::KeyOrigin::{LostIn, NewSince};
use crate::added_key::KnownRecovery::{Latest, NoRecords};
use crate::added_key::after_recovery::tests::{NOW, admitted, first, import, signed, stop_id};
use crate::added_key::{AddedBy, KnownRecovery, NewKey, lost_key};
use crate::types::Threshold;
use crate::watermark::{KeyEvent, transition};

/// What the peers report about one key, after the recovery 20.
#[derive(Debug)]
struct Answers {
    threshold: Threshold,
    peers: Vec<PeerReport>,
}

impl Answers {
    fn new(t: u16, n: u16, peers: &[Record]) -> Self {
        let peers =
            peers.iter().cloned().map(|peer| without_undecided_stop(peer.into(), NOW)).collect();
        Self { threshold: Threshold::new(t, n).unwrap(), peers }
    }

    fn reports(&self) -> Reports<'_> {
        Reports { peer_reports: &self.peers, threshold: self.threshold, min_generation: 0 }
    }

    /// The recovery stop that the key has after the state recovery.
    fn stop<'r>(&self, own: impl Into<Option<&'r Record>>) -> Option<u64> {
        let own = own.into();
        let confirmed = confirm(own, Some(20), self.reports(), NOW);
        let event = KeyEvent::Recover(self.reports());
        let next = transition(confirmed.as_ref().or(own), event, NOW).unwrap().record().clone();

        assert_eq!(confirm(Some(&next), Some(20), self.reports(), NOW), None, "it is decided once");
        let known = self.peers.iter().map(|peer| &peer.record).chain(own);
        assert!(next.hrs() >= known.filter_map(Record::hrs).max());
        stop_id(next)
    }
}

fn added_while_stopped(key: NewKey<'_>, known: &KnownRecovery) -> Record {
    first(NewKey { is_proven: false, ..key }, known).unwrap()
}

/// The imports of a stopped cosigner that do not declare the key new since the recovery 20.
fn imports() -> [Record; 4] {
    [
        added_while_stopped(import(None), &NoRecords),
        added_while_stopped(import(Some(NewSince(10))), &NoRecords),
        added_while_stopped(import(Some(LostIn(20))), &NoRecords),
        added_while_stopped(import(Some(LostIn(20))), &Latest(20)),
    ]
}

fn repaired() -> Record {
    added_while_stopped(NewKey { by: AddedBy::Repair, is_listed: true, ..import(None) }, &NoRecords)
}

/// A record that version 0.4.0 has created.
fn unmarked() -> Record {
    signed(6)
}

fn declared_new() -> Record {
    admitted(signed(6))
}

fn in_use(record: &Record) -> Record {
    Transition::of_use(record, 20).record().clone()
}

#[test]
fn import_of_a_key_that_too_few_cosigners_have_served_is_stopped() {
    let unchecked = |new_since| signed(5).with_admission(new_since, Some(Unchecked::Addition));
    let earlier_use = Transition::of_use(&unmarked(), 10).record().clone();
    for answers in [
        Answers::new(2, 3, &[]),
        Answers::new(2, 3, &[unmarked()]),
        Answers::new(2, 3, &[declared_new()]),
        Answers::new(2, 3, &[earlier_use]),
        Answers::new(2, 3, &[unchecked(None), unchecked(Some(20))]),
        Answers::new(2, 3, &[lost_key(20, NOW), lost_key(20, NOW)]),
        Answers::new(2, 2, &[unmarked()]),
        Answers::new(3, 4, &[declared_new(), unmarked()]),
    ] {
        for own in imports() {
            assert_eq!(answers.stop(&own), Some(20), "{own:?} {answers:?}");
        }
    }
}

#[test]
fn key_that_is_in_use_is_never_stopped() {
    for answers in [
        Answers::new(2, 3, &[declared_new(), unmarked()]),
        Answers::new(2, 3, &[in_use(&unmarked())]),
        Answers::new(2, 2, &[in_use(&declared_new())]),
        Answers::new(3, 4, &[in_use(&declared_new()), in_use(&unmarked())]),
        Answers::new(3, 5, &[in_use(&declared_new()), unmarked()]),
    ] {
        for own in imports().into_iter().chain([repaired()]) {
            assert_eq!(answers.stop(&own), None, "{own:?} {answers:?}");
        }
    }
}

#[test]
fn repaired_watermark_passes_only_if_a_peer_serves_its_key() {
    assert_eq!(Answers::new(3, 4, &[unmarked()]).stop(&repaired()), None);
    for peers in [vec![], vec![repaired()], vec![lost_key(20, NOW)]] {
        assert_eq!(Answers::new(2, 3, &peers).stop(&repaired()), Some(20), "{peers:?}");
    }
}

#[test]
fn missing_watermark_is_stopped_unless_a_peer_has_a_checked_one_without_the_stop() {
    let [undeclared, .., lost] = imports();
    for peer in [lost_key(20, NOW), undeclared, lost, repaired()] {
        assert_eq!(Answers::new(3, 4, &[peer]).stop(None), Some(20));
    }
    let handed_over = stopped_key(20, true, NOW);
    assert_eq!(Answers::new(3, 4, &[handed_over]).stop(None), Some(21));

    assert_eq!(Answers::new(3, 4, &[unmarked()]).stop(None), None);
    assert_eq!(Answers::new(3, 4, &[unmarked(), lost_key(20, NOW)]).stop(None), None);
}

#[test]
fn stop_of_an_unchecked_record_does_not_spread() {
    let [.., lost] = imports();
    let answers = Answers::new(2, 3, &[lost, unmarked()]);
    assert_eq!([answers.stop(&unmarked()), answers.stop(None)], [None, None]);
}

#[test]
fn one_peer_that_may_be_malicious_vouches_for_no_key() {
    for answers in [in_use(&unmarked()), lost_key(20, NOW)].map(|it| Answers::new(3, 4, &[it])) {
        for own in imports() {
            assert_eq!(answers.stop(&own), Some(20), "{own:?} {answers:?}");
        }
    }
}

#[test]
fn key_passes_if_it_is_declared_new_or_there_was_no_recovery() {
    let answers = Answers::new(2, 3, &[]);
    assert_eq!(answers.stop(&added_while_stopped(import(Some(NewSince(20))), &NoRecords)), None);

    let [import, ..] = imports();
    let checked = confirm(Some(&import), None, answers.reports(), NOW).unwrap();
    assert!(checked.state().is_active() && checked.ledger().unchecked.is_none());
}

#[test]
fn use_is_noted_once_a_threshold_serves_the_key_without_the_stop() {
    let noted = |own: &Record, latest, peers: &[Record]| {
        let next = note_use(own, latest, Answers::new(3, 4, peers).reports())?;
        next.record().ledger().in_use_since
    };
    let (peers, lost) = ([unmarked(), declared_new()], lost_key(20, NOW));

    assert_eq!(noted(&unmarked(), Some(20), &peers), Some(20));
    assert_eq!(noted(&declared_new(), None, &peers), Some(20));
    assert_eq!(noted(&unmarked(), None, &peers), None);
    assert_eq!(noted(&in_use(&unmarked()), Some(20), &peers), None);

    assert_eq!(noted(&declared_new(), Some(20), &[declared_new()]), None);
    assert_eq!(noted(&declared_new(), Some(20), &[declared_new(), lost.clone()]), None);
    assert_eq!(noted(&lost, Some(20), &peers), None);
}
