//! Tests when a peer's limit is superseded, and how epochs are stored.
//!
//! In state recovery, a cosigner adopts the ceilings and handovers that its peers report. It
//! ignores one that a threshold of cosigners, including itself, have lifted in a later epoch.
//!
//! In these tests, `stale` is the record of a cosigner that missed the lifting of a limit, and
//! `lifted` is the record of one that lifted it.

use crate::types::{ChainId, Height, KeyId, Threshold, UnixMillis};
use crate::watermark::slot::{decode, encode};
use crate::watermark::{
    Epoch, Epochs, FileCondition, KeyEvent, KeyState, PeerReport, Record, Reports, Stored,
    has_unconfirmed_limit, merge_records, transition,
};

const NOW: UnixMillis = UnixMillis(100);

fn height(height: i64) -> Height {
    Height::new(height).unwrap()
}

/// The record after an event at `time`, in milliseconds, as version 0.3.0 stores it.
fn after_event(own: &Record, event: KeyEvent<'_>, time: u64) -> Record {
    transition(Some(own), event, UnixMillis(time)).unwrap().record().clone().with_ledger(None)
}

/// A record at height 5 that has never had a limit.
fn never_limited() -> Record {
    Record::floor(height(5), UnixMillis(0))
}

/// Pairs of a command that sets a limit and the command that lifts it. Each limit forbids height
/// 10.
fn limits() -> [(KeyEvent<'static>, KeyEvent<'static>); 3] {
    let ceiling = |at| KeyEvent::SetCeiling(Some(height(at)));
    [
        (KeyEvent::HandOver, KeyEvent::Raise(height(5), FileCondition::Current)),
        (ceiling(9), KeyEvent::SetCeiling(None)),
        (ceiling(9), ceiling(50)),
    ]
}

/// The reports of peers that have these records and sign for the chain.
fn reports_from(peers: &[&Record]) -> Vec<PeerReport> {
    peers.iter().map(|&record| record.clone().into()).collect()
}

/// The local record after a state recovery in a t-of-n cluster. `peer_reports` come from the
/// peers. `min_generation` is the minimum share generation, so 0 retires no key shares.
fn recovered(own: &Record, peer_reports: &[PeerReport], (t, n): (u16, u16)) -> Record {
    let reports =
        Reports { peer_reports, threshold: Threshold::new(t, n).unwrap(), min_generation: 0 };
    after_event(own, KeyEvent::Recover(reports), NOW.0)
}

/// Whether a cosigner of 2-of-3 signs above the limit after a state recovery.
fn signs(own: &Record, peer_reports: &[PeerReport]) -> bool {
    recovered(own, peer_reports, (2, 3)).check_ceiling(height(10)).is_ok()
}

#[test]
fn a_limit_is_ignored_only_if_a_threshold_has_lifted_it_later() {
    for (set, lift) in limits() {
        let stale = after_event(&never_limited(), set, 10);
        let lifted = after_event(&stale, lift, 20);
        assert!(signs(&lifted, &reports_from(&[&lifted, &stale])), "{lift:?}");

        assert!(
            !signs(&lifted, &reports_from(&[&stale, &stale])),
            "only one cosigner lifted the limit"
        );
        assert!(
            !signs(&lifted, &reports_from(&[&never_limited(), &stale])),
            "a peer that never had the limit has not lifted it"
        );
        assert!(
            !signs(&lifted, &reports_from(&[&lifted, &after_event(&stale, set, 30)])),
            "the limit was set again later"
        );
        assert!(
            !signs(&lifted, &reports_from(&[&lifted, &after_event(&stale, set, 20)])),
            "the limit was set and lifted in the same epoch"
        );

        let unversioned = stale.clone().with_epochs(Epochs::NONE);
        assert!(
            !signs(&lifted, &reports_from(&[&lifted, &unversioned])),
            "a limit without an epoch must be kept"
        );

        let idle = PeerReport { record: lifted.clone(), is_served: false };
        assert!(
            !signs(&lifted, &[idle, stale.clone().into()]),
            "a peer without a share must not count"
        );
        let (peers, threshold) = (reports_from(&[&lifted, &lifted]), Threshold::new(2, 3).unwrap());
        let caught_up = merge_records(Some(&stale), &peers, threshold, NOW).unwrap();
        assert_eq!(caught_up.state(), lifted.state(), "a local leftover ends too");
    }
}

#[test]
fn a_limit_that_all_hold_survives_a_restore_whatever_the_clocks_say() {
    for (set, lift) in limits() {
        // The restored disk lifted an earlier limit while its clock was far in the future.
        let restored = after_event(&after_event(&never_limited(), set, 10), lift, u64::MAX);
        let [early, late] = [1, 50].map(|time| after_event(&never_limited(), set, time));
        assert!(!signs(&restored, &reports_from(&[&early, &late])), "{set:?}");

        // A peer that holds the limit in a later epoch has not lifted it. In 3-of-4, two peers must
        // report the limit.
        let of_four = recovered(&restored, &reports_from(&[&restored, &early, &late]), (3, 4));
        assert!(of_four.check_ceiling(height(10)).is_err(), "{set:?}");
    }
}

#[test]
fn recovery_waits_for_peers_that_could_confirm_a_lifted_limit() {
    let threshold = Threshold::new(3, 5).unwrap();
    for (set, lift) in limits() {
        let stale = after_event(&never_limited(), set, 10);
        let lifted = after_event(&stale, lift, 20);
        let waits = |peers: &[&Record]| {
            has_unconfirmed_limit(Some(&lifted), &reports_from(peers), threshold, NOW)
        };

        // The local cosigner has lifted the limit, and one of its four peers has not answered. That
        // answer matters only if it could be the third lifting, which reaches the threshold.
        assert!(waits(&[&lifted, &stale, &stale]), "{lift:?}");
        assert!(!waits(&[&lifted, &lifted, &stale]), "three have lifted it");
        // Even with the missing answer, at most two cosigners would have lifted the limit.
        assert!(!waits(&[&stale, &stale, &stale]), "the threshold is out of reach");
    }
}

#[test]
fn start_without_waiting_ignores_only_limits_lifted_locally_later() {
    let signs_after = |own: &Record, peer: &Record| signs(own, &reports_from(&[peer]));
    for (set, lift) in limits() {
        let stale = after_event(&never_limited(), set, 10);
        let lifted = after_event(&stale, lift, 20);
        assert!(signs_after(&lifted, &stale), "{lift:?}");

        assert!(!signs_after(&never_limited(), &stale), "it never had the limit");
        assert!(
            !signs_after(&lifted, &after_event(&stale, set, 30)),
            "the limit was set again later"
        );
        assert!(
            !signs_after(&lifted, &stale.with_epochs(Epochs::NONE)),
            "a limit without an epoch must be kept"
        );
    }
}

#[test]
fn an_adopted_limit_keeps_its_epoch() {
    let adopted = |epoch| {
        let exported = after_event(&never_limited(), KeyEvent::HandOver, 1);
        let peer = exported.with_epochs(Epochs { handover: epoch, ..Epochs::NONE });
        let record = recovered(&never_limited(), &reports_from(&[&peer, &peer]), (2, 3));
        assert_eq!(record.state(), KeyState::HandedOver);
        record.epochs().handover
    };

    assert_eq!(adopted(Epoch(10)), Epoch(10));
    assert_eq!(adopted(Epoch::NONE), Epoch(NOW.0), "a limit without an epoch counts as new");
    assert_eq!(adopted(Epoch(u64::MAX)), Epoch(NOW.0), "a peer cannot make it permanent");
}

#[test]
fn epoch_increases_even_if_the_clock_goes_backwards() {
    let exported = after_event(&never_limited(), KeyEvent::HandOver, 50);
    assert_eq!(after_event(&exported, KeyEvent::HandOver, 10).epochs().handover, Epoch(51));
}

#[test]
fn stored_epochs_count_only_with_the_limits_that_they_were_written_for() {
    let stored = |record: &Record| Stored {
        chain: ChainId::new("c").unwrap(),
        key: KeyId::from_bytes([1; 32]),
        seq: 2,
        record: record.clone(),
    };

    // The first 512 bytes of one write, and the rest of another.
    let torn = |first: &Record, rest: &Record| {
        let mut slot = encode(&stored(rest)).unwrap();
        slot[..512].copy_from_slice(&encode(&stored(first)).unwrap()[..512]);
        decode(&slot).unwrap().record
    };

    let limited = after_event(&never_limited(), KeyEvent::SetCeiling(Some(height(9))), 10);
    let raised = after_event(&limited, KeyEvent::Raise(height(6), FileCondition::Current), 20);
    let exported = after_event(&limited, KeyEvent::HandOver, 30);
    let cleared = after_event(&limited, KeyEvent::SetCeiling(None), 30);

    assert_eq!(torn(&exported, &exported), exported);
    assert_eq!(torn(&raised, &limited), raised, "only the watermark differs");
    for changed in [exported, cleared] {
        assert_eq!(torn(&changed, &limited), changed.with_epochs(Epochs::NONE));
    }

    // These bytes hold the epochs and their checksum.
    for byte in 512..560 {
        let mut slot = encode(&stored(&limited)).unwrap();
        slot[byte] ^= 1;
        assert_eq!(decode(&slot).unwrap().record, limited.clone().with_epochs(Epochs::NONE));
    }
}

/// Like [`after_event`], on this release.
fn upgraded(own: Option<&Record>, event: KeyEvent<'_>, time: u64) -> Record {
    transition(own, event, UnixMillis(time)).unwrap().record().clone()
}

fn upgraded_recovery(own: Option<&Record>, peers: &[&Record], time: u64) -> Record {
    let reports = Reports {
        peer_reports: &reports_from(peers),
        threshold: Threshold::new(2, 3).unwrap(),
        min_generation: 0,
    };
    upgraded(own, KeyEvent::Recover(reports), time)
}

#[test]
fn earlier_lifting_on_a_legacy_peer_is_no_approval() {
    for (set, lift) in limits() {
        let legacy = after_event(&after_event(&never_limited(), set, 10), lift, 20);
        let stopped = upgraded(Some(&never_limited()), set, 30);
        let approver = upgraded(Some(&stopped), lift, 40);

        assert!(!signs(&approver, &reports_from(&[&stopped, &legacy])), "{lift:?}");
    }
}

#[test]
fn liftings_add_up_during_an_upgrade_and_survive_a_restore() {
    for (set, lift) in limits().into_iter().take(2) {
        let [a, b, c] = [10, 11, 12].map(|time| after_event(&never_limited(), set, time));
        let a = upgraded_recovery(Some(&upgraded(Some(&a), lift, 20)), &[&b, &c], 21);
        let threshold = Threshold::new(2, 3).unwrap();
        let connected = merge_records(Some(&a), &reports_from(&[&b, &c]), threshold, NOW);
        assert_ne!(connected.as_ref().unwrap_or(&a).state(), KeyState::Active);

        let b = upgraded_recovery(Some(&upgraded(Some(&b), lift, 30)), &[&a, &c], 31);
        assert_eq!(b.state(), KeyState::Active);

        let restored = upgraded_recovery(None, &[&b, &b], 40);
        assert!(signs(&restored, &reports_from(&[&b, &c])), "{lift:?}");
    }
}

#[test]
fn handed_over_cosigners_still_know_that_a_ceiling_was_lifted() {
    let stale = after_event(&never_limited(), KeyEvent::SetCeiling(Some(height(9))), 10);
    let lifted = after_event(&stale, KeyEvent::SetCeiling(None), 20);
    let exported = after_event(&lifted, KeyEvent::HandOver, 30);

    assert_eq!(
        upgraded_recovery(Some(&stale), &[&exported, &exported], 40).configured_ceiling(),
        None
    );
}

/// A disk of version 0.3.0 with a stop, and its two peers after all have been upgraded.
fn image_and_upgraded_peers(set: KeyEvent<'_>) -> [Record; 3] {
    let [image, b, c] = [10, 11, 12].map(|time| after_event(&never_limited(), set, time));
    let upgraded_b = upgraded_recovery(Some(&b), &[&image, &c], 15);
    let upgraded_c = upgraded_recovery(Some(&c), &[&image, &upgraded_b], 16);
    [image, upgraded_b, upgraded_c]
}

/// The record of a cosigner that has lifted its stop together with an equal peer.
fn lifted_with_a_peer(own: &Record, lift: KeyEvent<'_>, offline: &Record, time: u64) -> Record {
    let approver = upgraded(Some(own), lift, time);
    upgraded_recovery(Some(&approver), &[&approver, offline], time)
}

#[test]
fn restored_legacy_disk_brings_no_stop_back_beside_a_peer_that_missed_the_lifting() {
    for (set, lift) in limits().into_iter().take(2) {
        let [image, b, c] = image_and_upgraded_peers(set);
        let b = lifted_with_a_peer(&b, lift, &c, 20);

        for (own, peers) in [(&image, [&b, &c]), (&b, [&image, &c]), (&c, [&image, &b])] {
            let ledger = upgraded_recovery(Some(own), &peers, 30).ledger();
            assert!(ledger.pauses.held.is_empty() && ledger.handovers.held.is_empty(), "{set:?}");
        }
    }
}

#[test]
fn legacy_stop_stays_unless_the_lifting_covers_the_peer_that_holds_it() {
    for (set, lift) in limits().into_iter().take(2) {
        // B lifts the first stop while its clock is ahead, and then misses the second.
        let [image, b, c] = image_and_upgraded_peers(set);
        let b = lifted_with_a_peer(&b, lift, &c, 90);
        let image = after_event(&image, set, 30);

        let approver = upgraded(Some(&c), lift, 20);
        let later = upgraded(Some(&approver), set, 30);
        let confirmed = upgraded_recovery(Some(&later), &[&later, &later], 31);
        let provisional = upgraded(Some(&c), set, 30);
        let legacy = after_event(&never_limited(), set, 30);
        let idle = PeerReport { record: c, is_served: false };

        for holder in [confirmed.into(), provisional.into(), legacy.into(), idle] {
            assert!(!signs(&image, &[b.clone().into(), holder]), "{set:?}");
        }
    }
}

#[test]
fn peer_follows_a_lifting_only_if_that_covers_its_numbered_stop() {
    let [_, b, c] = image_and_upgraded_peers(KeyEvent::SetCeiling(Some(height(9))));
    let b = lifted_with_a_peer(&b, KeyEvent::SetCeiling(None), &c, 20);
    let dated = super::PAUSES.0;
    assert!(dated(&c).will_follow(&dated(&b)));

    let mut earlier_lifting = dated(&b);
    earlier_lifting.stops.lifted = dated(&c).stops.latest().unwrap() - 1;
    assert!(!dated(&c).will_follow(&earlier_lifting));

    let mut unnumbered = dated(&c);
    unnumbered.stops.is_legacy = true;
    assert!(!unnumbered.will_follow(&dated(&b)));
}

#[test]
fn one_peer_that_may_be_malicious_does_not_make_a_legacy_stop_a_leftover() {
    for (set, lift) in limits().into_iter().take(2) {
        let [image, b, c] = image_and_upgraded_peers(set);
        let b = lifted_with_a_peer(&b, lift, &c, 20);

        let number = |record: &Record| {
            let ledger = record.ledger();
            ledger.pauses.latest().or(ledger.handovers.latest())
        };
        let peer_reports = &reports_from(&[&b, &c, &c]);
        let threshold = Threshold::new(3, 4).unwrap();
        let reports = Reports { peer_reports, threshold, min_generation: 0 };
        assert!(number(&upgraded(Some(&image), KeyEvent::Recover(reports), 30)) > number(&c));
    }
}

#[test]
fn lost_disk_regains_the_date_of_a_lifting_only_from_a_threshold() {
    for (set, lift) in limits().into_iter().take(2) {
        let image = after_event(&never_limited(), set, 10);
        let lifted = after_event(&image, lift, 20);

        for (third, is_dropped) in [(&lifted, true), (&never_limited(), false)] {
            let restored = upgraded_recovery(None, &[&lifted, third], 30);
            let ledger = upgraded_recovery(Some(&image), &[&lifted, &restored], 40).ledger();
            let has_no_stop = ledger.pauses.held.is_empty() && ledger.handovers.held.is_empty();
            assert_eq!(has_no_stop, is_dropped, "{set:?}");
        }
    }
}

#[test]
fn legacy_pause_is_not_approved() {
    let [image, b, c] = image_and_upgraded_peers(KeyEvent::SetCeiling(Some(height(9))));
    let restored = upgraded_recovery(Some(&image), &[&b, &c], 30);

    assert_eq!(restored.ceiling(), Some(height(9)));
    assert!(!restored.is_pause_approved(Threshold::new(2, 3).unwrap()));
    assert!(!image.is_pause_approved(Threshold::STANDALONE));
}
