//! When a peer's limit is superseded, and how epochs are stored.

use super::slot::{decode, encode};
use super::{
    Epoch, Epochs, Event, FileCondition, KeyState, Record, Reports, Stored, Told,
    has_unconfirmed_limit, transition, without_limits_lifted_here,
};
use crate::types::{ChainId, Height, KeyId, Threshold, UnixMillis};

const NOW: UnixMillis = UnixMillis(100);

fn height(height: i64) -> Height {
    Height::new(height).unwrap()
}

fn after(own: &Record, event: Event<'_>, time: u64) -> Record {
    transition(Some(own), event, UnixMillis(time)).unwrap().record().clone()
}

fn untouched() -> Record {
    Record::floor(height(5), UnixMillis(0))
}

/// A command that sets a limit, and the command that lifts it.
fn limits() -> [(Event<'static>, Event<'static>); 3] {
    let ceiling = |at| Event::SetCeiling(Some(height(at)));
    [
        (Event::HandOver, Event::Raise(height(5), FileCondition::Current)),
        (ceiling(9), Event::SetCeiling(None)),
        (ceiling(9), ceiling(50)),
    ]
}

fn served(peers: &[&Record]) -> Vec<Told> {
    peers.iter().map(|&record| record.clone().into()).collect()
}

fn recovered(own: &Record, told: &[Told], (t, n): (u16, u16)) -> Record {
    let reports = Reports { told, threshold: Threshold::new(t, n).unwrap(), lowest: 0 };
    after(own, Event::Learn(reports), NOW.0)
}

/// Whether a cosigner of 2-of-3 signs above the limit after a state recovery.
fn signs(own: &Record, told: &[Told]) -> bool {
    recovered(own, told, (2, 3)).check_ceiling(height(10)).is_ok()
}

#[test]
fn a_limit_is_ignored_only_if_a_threshold_has_lifted_it_later() {
    for (set, lift) in limits() {
        let stale = after(&untouched(), set, 10);
        let lifted = after(&stale, lift, 20);
        assert!(signs(&lifted, &served(&[&lifted, &stale])), "{lift:?}");

        assert!(!signs(&lifted, &served(&[&stale, &stale])), "lifted on one only");
        assert!(!signs(&lifted, &served(&[&untouched(), &stale])), "the other never had it");
        assert!(!signs(&lifted, &served(&[&lifted, &after(&stale, set, 30)])), "set again");
        assert!(!signs(&lifted, &served(&[&lifted, &after(&stale, set, 20)])), "at the same time");

        let unversioned = stale.clone().with_epochs(Epochs::NONE);
        assert!(!signs(&lifted, &served(&[&lifted, &unversioned])), "from an earlier release");

        let idle = Told { record: lifted.clone(), is_served: false };
        assert!(!signs(&lifted, &[idle, stale.clone().into()]), "the other has no share");
        assert!(!signs(&stale, &served(&[&lifted, &lifted])), "the own limit stays");
    }
}

#[test]
fn a_limit_that_all_hold_survives_a_restore_whatever_the_clocks_say() {
    for (set, lift) in limits() {
        let image = after(&after(&untouched(), set, 10), lift, u64::MAX);
        let [early, late] = [1, 50].map(|time| after(&untouched(), set, time));
        assert!(!signs(&image, &served(&[&early, &late])), "{set:?}");

        // A peer that holds the limit in a later epoch has not lifted it. In 3-of-4 two must report it.
        let of_four = recovered(&image, &served(&[&image, &early, &late]), (3, 4));
        assert!(of_four.check_ceiling(height(10)).is_err(), "{set:?}");
    }
}

#[test]
fn a_recovery_waits_for_peers_that_could_show_a_limit_to_be_superseded() {
    let threshold = Threshold::new(3, 5).unwrap();
    for (set, lift) in limits() {
        let stale = after(&untouched(), set, 10);
        let lifted = after(&stale, lift, 20);
        let waits = |peers: &[&Record]| {
            has_unconfirmed_limit(Some(&lifted), &served(peers), threshold, NOW)
        };

        assert!(waits(&[&lifted, &stale, &stale]), "{lift:?}");
        assert!(!waits(&[&lifted, &lifted, &stale]), "three have lifted it");
        assert!(!waits(&[&stale, &stale, &stale]), "at most two have");
    }
}

#[test]
fn a_start_that_cannot_wait_ignores_only_a_limit_that_it_has_lifted_later() {
    let signs_after = |own: &Record, peer: &Record| {
        signs(own, &without_limits_lifted_here(own, &served(&[peer])))
    };
    for (set, lift) in limits() {
        let stale = after(&untouched(), set, 10);
        let lifted = after(&stale, lift, 20);
        assert!(signs_after(&lifted, &stale), "{lift:?}");

        assert!(!signs_after(&untouched(), &stale), "it never had the limit");
        assert!(!signs_after(&lifted, &after(&stale, set, 30)), "set again");
        assert!(!signs_after(&lifted, &stale.with_epochs(Epochs::NONE)), "from an earlier release");
    }
}

#[test]
fn an_adopted_limit_keeps_its_epoch() {
    let adopted = |epoch| {
        let exported = after(&untouched(), Event::HandOver, 1);
        let peer = exported.with_epochs(Epochs { handover: epoch, ..Epochs::NONE });
        let record = recovered(&untouched(), &served(&[&peer, &peer]), (2, 3));
        assert_eq!(record.state(), KeyState::HandedOver);
        record.epochs().handover
    };
    assert_eq!(adopted(Epoch(10)), Epoch(10));
    assert_eq!(adopted(Epoch::NONE), Epoch(NOW.0), "it may be new");
    assert_eq!(adopted(Epoch(u64::MAX)), Epoch(NOW.0), "a peer cannot make it permanent");
}

#[test]
fn an_epoch_rises_even_if_the_clock_goes_back() {
    let exported = after(&untouched(), Event::HandOver, 50);
    assert_eq!(after(&exported, Event::HandOver, 10).epochs().handover, Epoch(51));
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
    let limited = after(&untouched(), Event::SetCeiling(Some(height(9))), 10);
    let raised = after(&limited, Event::Raise(height(6), FileCondition::Current), 20);
    let exported = after(&limited, Event::HandOver, 30);
    let cleared = after(&limited, Event::SetCeiling(None), 30);

    assert_eq!(torn(&exported, &exported), exported);
    assert_eq!(torn(&raised, &limited), raised, "only the watermark differs");
    for changed in [exported, cleared] {
        assert_eq!(torn(&changed, &limited), changed.with_epochs(Epochs::NONE));
    }

    for byte in 512..560 {
        let mut slot = encode(&stored(&limited)).unwrap();
        slot[byte] ^= 1;
        assert_eq!(decode(&slot).unwrap().record, limited.clone().with_epochs(Epochs::NONE));
    }
}
