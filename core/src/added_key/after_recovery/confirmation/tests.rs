use super::*;
use crate::added_key::KeyOrigin::{LostIn, NewSince};
use crate::added_key::KnownRecovery::{Latest, NoRecords};
use crate::added_key::after_recovery::tests::{NOW, admitted, first, import, signed, stop_id};
use crate::added_key::{AddedBy, KnownRecovery, NewKey};
use crate::types::Threshold;
use crate::watermark::{KeyEvent, transition};

/// The answers of the smallest state recovery of a cluster, which report the recovery 20.
struct Answers {
    threshold: Threshold,
    peers: Vec<PeerReport>,
}

impl Answers {
    fn new(t: u16, n: u16, peers: &[Record]) -> Self {
        let peers = peers.iter().cloned().map(PeerReport::from).collect();
        Self { threshold: Threshold::new(t, n).unwrap(), peers }
    }

    fn reports(&self) -> Reports<'_> {
        Reports { peer_reports: &self.peers, threshold: self.threshold, min_generation: 0 }
    }

    fn recovery(&self) -> ReportedRecovery {
        let n = usize::from(self.threshold.n());
        let answers = n.div_ceil(2).max(self.peers.len());
        ReportedRecovery { id: 20, answers, unanswered: n - 1 - answers }
    }

    /// The recovery stop that the key has after the state recovery.
    fn stop(&self, own: Option<&Record>) -> Option<u64> {
        let confirm = |own| confirm(own, Some(self.recovery()), self.reports(), NOW);
        let confirmed = confirm(own);
        let event = KeyEvent::Recover(self.reports());
        let next = transition(confirmed.as_ref().or(own), event, NOW).unwrap();

        assert_eq!(confirm(Some(next.record())), None, "it is decided only once");
        assert!(next.record().hrs() >= own.and_then(Record::hrs));
        stop_id(next.record().clone())
    }

    fn is_undecided(&self, own: Option<&Record>) -> bool {
        self.recovery().is_undecided(own, self.reports())
    }
}

fn added_while_stopped(key: NewKey<'_>, known: &KnownRecovery) -> Option<Record> {
    first(NewKey { is_proven: false, ..key }, known).ok()
}

/// The records of a key about which the operator has said nothing that applies to the recovery 20.
fn undeclared() -> [Option<Record>; 4] {
    let repair = NewKey { by: AddedBy::Repair, is_listed: true, ..import(None) };
    [
        None,
        added_while_stopped(import(None), &NoRecords),
        added_while_stopped(import(Some(NewSince(10))), &NoRecords),
        added_while_stopped(repair, &Latest(20)),
    ]
}

fn declared_lost() -> Option<Record> {
    added_while_stopped(import(Some(LostIn(20))), &Latest(20))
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
fn key_that_too_few_cosigners_have_served_is_stopped() {
    let unchecked = |new_since| signed(5).with_admission(new_since, true);
    let earlier_use = Transition::of_use(&unmarked(), 10).record().clone();
    for answers in [
        Answers::new(2, 3, &[unmarked()]),
        Answers::new(2, 3, &[declared_new()]),
        Answers::new(2, 3, &[earlier_use]),
        Answers::new(2, 3, &[unchecked(None), unchecked(None)]),
        Answers::new(2, 3, &[unchecked(Some(20)), unchecked(Some(20))]),
        Answers::new(2, 2, &[declared_new()]),
        Answers::new(3, 4, &[declared_new(), declared_new()]),
        Answers::new(3, 4, &[declared_new(), unmarked()]),
    ] {
        for own in undeclared().into_iter().chain([declared_lost()]) {
            assert_eq!(answers.stop(own.as_ref()), Some(20), "{own:?} {:?}", answers.peers);
        }
    }
}

#[test]
fn key_that_no_peer_serves_passes_only_if_its_operator_has_declared_it_new() {
    let mut answers = Answers::new(2, 3, &[]);
    let [_, imports @ ..] = undeclared();
    for own in imports.into_iter().chain([declared_lost()]) {
        assert_eq!(answers.stop(own.as_ref()), Some(20), "{own:?}");
    }
    let declared = added_while_stopped(import(Some(NewSince(20))), &NoRecords);
    assert_eq!(answers.stop(declared.as_ref()), None);

    // A removed chain of a backup is not mistaken for a lost one.
    answers.peers = vec![PeerReport { record: Record::staged(NOW), is_served: false }; 2];
    assert_eq!(answers.stop(None), None);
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
        for own in undeclared().into_iter().chain([declared_lost()]) {
            assert_eq!(answers.stop(own.as_ref()), None, "{own:?} {:?}", answers.peers);
            assert!(!answers.is_undecided(own.as_ref()));
        }
    }
}

#[test]
fn key_of_the_previous_release_passes_unless_its_operator_calls_it_lost() {
    for answers in [
        Answers::new(2, 2, &[unmarked()]),
        Answers::new(3, 4, &[in_use(&declared_new()), unmarked()]),
    ] {
        for own in undeclared() {
            assert_eq!(answers.stop(own.as_ref()), None, "{own:?} {:?}", answers.peers);
        }
        assert_eq!(answers.stop(declared_lost().as_ref()), Some(20));
    }
}

#[test]
fn one_peer_that_may_be_malicious_vouches_for_no_key() {
    for claim in [in_use(&declared_new()), lost_key(20, NOW)] {
        for own in undeclared() {
            assert_eq!(
                Answers::new(3, 4, std::slice::from_ref(&claim)).stop(own.as_ref()),
                Some(20)
            );
        }
    }
}

#[test]
fn stop_waits_for_the_peers_that_could_be_signing_with_the_key() {
    let own = declared_lost();
    let is_undecided =
        |t, n, peers: &[Record]| Answers::new(t, n, peers).is_undecided(own.as_ref());

    assert!(is_undecided(3, 4, &[unmarked(), unmarked()]));
    assert!(is_undecided(3, 5, &[unmarked(), declared_new()]));
    assert!(!is_undecided(3, 4, &[unmarked()]));
    assert!(!is_undecided(3, 4, &[lost_key(20, NOW), lost_key(20, NOW)]));
    assert!(!is_undecided(2, 3, &[unmarked()]));
}

#[test]
fn without_a_recovery_every_record_passes() {
    let answers = Answers::new(2, 3, &[unmarked()]);
    let [missing, import, ..] = undeclared();
    let confirm = |own: Option<Record>| confirm(own.as_ref(), None, answers.reports(), NOW);

    assert_eq!(confirm(missing), None);
    let checked = confirm(import).unwrap();
    assert!(checked.state().is_active() && !is_unchecked(&checked));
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
