//! State recovery (I8): when a cosigner's disk counts as current, and what happens to a superseded
//! process.
//!
//! After a reboot, a cosigner signs only once it has announced a higher incarnation and adopted its
//! peers' watermarks. That supersedes its earlier processes. The boot record then shows that the
//! disk is current, until the next reboot.
//!
//! `process.rs` has the helpers that start, reboot and clone a process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cosigner_core::privval::{Dialect, RawBytes, RawMessage, Version};
use cosigner_core::types::{CertificatePin, Incarnation, MemberId};

use super::cluster::{Cluster, chain, id, prevote};
use super::process::clone_of;
use crate::protocol::{
    AnswerBody, Failure, Message, PeerKnowledge, RecoveryBody, SignedIncarnation,
};
use crate::signing::RawVerdict;

/// Clusters of three and of five, with a split key and with a whole key.
fn all_kinds() -> [Cluster; 4] {
    [
        Cluster::all_leaders(2, 3),
        Cluster::all_leaders(3, 5),
        Cluster::whole_all_leaders(3),
        Cluster::whole_all_leaders(5),
    ]
}

fn others(cluster: &Cluster, except: MemberId) -> Vec<MemberId> {
    cluster.members.iter().copied().filter(|&member| member != except).collect()
}

#[test]
fn restart_with_a_valid_boot_record_skips_state_recovery() {
    for mut cluster in all_kinds() {
        let b = id(2);
        assert!(cluster.signs(b, prevote(5, 1, 6)));
        let original = cluster.incarnation_of(b);

        cluster.crash(b);
        let disk = cluster.disk(b);
        cluster.start_without_recovery(b, disk);
        assert!(cluster.is_state_current(b), "before any link is up");
        assert_eq!(cluster.incarnation_of(b), original);

        cluster.hold_back(|_, _, message| matches!(message, Message::AskRecovery(_)));
        let peers = others(&cluster, b);
        cluster.join(b, &peers);
        assert!(cluster.signs(b, prevote(6, 1, 6)));
        assert_eq!(cluster.take_held(), []);
    }
}

/// A cosigner whose operator vouches for its disk waits only briefly for answers, and supersedes
/// its previous process.
#[test]
fn trusted_disk_starts_after_a_short_wait_and_supersedes_the_old_process() {
    for mut cluster in all_kinds() {
        let b = id(2);
        let copy = clone_of(id(2));
        assert!(cluster.signs(b, prevote(5, 1, 6)));
        let original = cluster.incarnation_of(b);

        let disk = cluster.disk(b);
        cluster.trust_disk(copy, b, disk);
        cluster.advance(Duration::from_secs(4));
        assert!(!cluster.is_state_current(copy), "others may be about to answer");
        cluster.advance(Duration::from_secs(2));
        assert!(cluster.is_state_current(copy));
        assert!(cluster.incarnation_of(copy) > original);

        let peers = others(&cluster, b);
        cluster.join(copy, &peers);
        assert!(cluster.signs(copy, prevote(6, 1, 6)));
        assert!(cluster.cosigners[&copy].superseded.is_none());

        // The original process reconnects.
        cluster.join(b, &peers);
        assert!(cluster.cosigners[&b].superseded.is_some());
        assert!(!cluster.is_state_current(b));
    }
}

/// A cosigner whose operator vouches for its disk still adopts the watermarks of reachable peers.
#[test]
fn trusted_disk_still_adopts_watermarks_from_reachable_peers() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [a, b, c] = [1, 2, 3].map(id);
    let old = cluster.disk(b);
    assert!(cluster.signs(b, prevote(5, 1, 6)));

    for member in [b, c] {
        cluster.crash(member);
    }
    cluster.trust_disk(b, b, old);
    cluster.join(b, &[a]);

    cluster.advance(Duration::from_secs(6));
    assert!(cluster.is_state_current(b));
    let known = cluster.cosigners[&b].engine.snapshot().chains[&chain()].watermark;
    assert_eq!(known, Some(prevote(5, 1, 6).hrs()), "the lost watermark must be recovered");
}

#[test]
fn state_recovery_takes_one_round_trip_with_all_peers_online() {
    for mut cluster in all_kinds() {
        let b = id(2);
        assert!(cluster.signs(b, prevote(5, 1, 6)));
        let original = cluster.incarnation_of(b);

        cluster.reboot(b);
        assert!(!cluster.is_state_current(b));

        let peers = others(&cluster, b);
        cluster.join(b, &peers);
        assert!(cluster.is_state_current(b), "recovery must not wait for a timer");
        assert!(cluster.incarnation_of(b) > original);
        assert!(!cluster.signs(b, prevote(5, 2, 6)));
        assert!(cluster.signs(b, prevote(6, 2, 6)));
    }
}

/// Makes cosigner 2 report that cosigner 3 was replaced, with a certificate that cosigner 1 does
/// not know.
fn report_member_3_replaced(message: &mut Message, from: MemberId) {
    if let Message::RecoveryAnswer(answer) = message
        && let RecoveryBody::Given(PeerKnowledge { replaced, .. }) = &mut answer.body
        && from == id(2)
    {
        replaced.insert(id(3), CertificatePin([9; 32]));
    }
}

#[test]
fn replaced_cosigner_counts_once_its_certificate_is_accepted() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(|message, from, _| report_member_3_replaced(message, from));
    cluster.reboot(id(1));
    cluster.join(id(1), &[id(2), id(3)]);
    cluster.advance(Duration::from_secs(5));
    assert!(!cluster.is_state_current(id(1)));

    cluster.tamper = None;
    cluster.advance(Duration::from_secs(5));
    assert!(cluster.is_state_current(id(1)), "without a restart");
}

/// If too few peers report that a cosigner was replaced, its answer counts only once all peers have
/// answered.
#[test]
fn cosigner_reported_replaced_by_too_few_counts_once_all_answer() {
    let mut cluster = Cluster::new(3, 4);
    cluster.tamper = Some(|message, from, _| report_member_3_replaced(message, from));
    cluster.reboot(id(1));
    cluster.join(id(1), &[id(2), id(3)]);
    cluster.advance(Duration::from_secs(5));
    assert!(!cluster.is_state_current(id(1)));

    cluster.join(id(1), &[id(4)]);
    assert!(cluster.is_state_current(id(1)), "a single report must not block recovery");
}

/// With one peer offline, state recovery stalls in a cluster of three, and completes in a cluster
/// of five.
#[test]
fn one_offline_peer_stalls_recovery_with_three_cosigners_but_not_five() {
    for mut cluster in all_kinds() {
        let b = id(1);
        let offline = *cluster.members.last().unwrap();
        cluster.kill(offline);
        cluster.reboot(b);

        let peers = others(&cluster, b);
        let up: Vec<MemberId> = peers.into_iter().filter(|&peer| peer != offline).collect();
        cluster.join(b, &up);
        cluster.advance(Duration::from_secs(5));
        assert_eq!(cluster.is_state_current(b), cluster.members.len() == 5);
        if let Some(recovery) = cluster.cosigners[&b].engine.snapshot().recovery {
            assert_eq!(recovery.counted.into_iter().collect::<Vec<_>>(), up);
            assert_eq!(recovery.missing.into_iter().collect::<Vec<_>>(), [(offline, None)]);
            assert_eq!((recovery.needed, recovery.failed), (2, false));
        }

        let disk = cluster.disk(offline);
        cluster.start_without_recovery(offline, disk);
        cluster.join(offline, &[b]);
        assert!(cluster.is_state_current(b));
    }
}

#[test]
fn all_peers_are_reported_missing_while_a_higher_incarnation_is_stored() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [b, offline, x] = [1, 2, 3].map(id);
    cluster.kill(offline);
    cluster.reboot(b);
    cluster.join(b, &[x]);
    cluster.run();

    cluster.at(b).slow_recovery_writes = true;
    let later = Incarnation { number: 9, id: [0; 16] };
    cluster.wire.push_back((x, b, Message::Superseded(SignedIncarnation::unsigned(b, later))));
    cluster.run();

    assert!(!cluster.at(b).recovery_writes.is_empty());
    let recovery = cluster.at(b).engine.snapshot().recovery.unwrap();
    assert_eq!(Vec::from_iter(recovery.missing.into_keys()), [offline, x]);
}

#[test]
fn recovery_after_a_power_cut_needs_three_of_three_or_four_of_five() {
    for mut cluster in all_kinds() {
        let all: Vec<MemberId> = cluster.members.iter().copied().collect();
        assert!(cluster.signs(id(1), prevote(5, 1, 6)));
        for &member in &all {
            cluster.crash(member);
        }

        let enough = if all.len() == 5 { 4 } else { 3 };
        for count in 1..=all.len() {
            let rebooted = all[count - 1];
            let earlier = &all[..count - 1];
            let disk = cluster.disk(rebooted);
            cluster.start_with_recovery(rebooted, rebooted, disk);
            cluster.join(rebooted, earlier);
            let state_current =
                all[..count].iter().filter(|&&member| cluster.is_state_current(member)).count();
            assert_eq!(state_current, if count < enough { 0 } else { count }, "{count} are back");
            let height = 5 + i64::try_from(count).unwrap();
            assert_eq!(cluster.signs(id(1), prevote(height, 1, 6)), count >= enough);
        }

        assert!(!cluster.signs(id(2), prevote(5, 2, 6)));
    }
}

#[test]
fn clone_supersedes_the_original_until_the_original_reboots() {
    for (mut cluster, is_notified) in all_kinds().into_iter().zip([true, false, false, true]) {
        let b = id(2);
        let peers = others(&cluster, b);
        let clone = clone_of(b);
        let copy = cluster.disk(b);
        cluster.start_with_recovery(clone, b, copy);
        cluster.join(clone, &peers);
        assert!(cluster.is_state_current(clone));
        let clone_incarnation = cluster.incarnation_of(clone);

        // The original's links come up again.
        let is_superseded_notice: fn(&Message) -> bool =
            |message| matches!(message, Message::Superseded(_));
        cluster.drop_filter = (!is_notified).then_some(is_superseded_notice);
        cluster.join(b, &peers);
        cluster.drop_filter = None;
        if !is_notified {
            assert!(cluster.is_state_current(b), "b has not been notified yet");
            cluster.signs(b, prevote(5, 1, 6));
        }
        assert_eq!(cluster.cosigners[&b].superseded, Some(clone_incarnation));
        assert!(!cluster.is_state_current(b));
        assert!(cluster.cosigners[&b].engine.snapshot().recovery.unwrap().failed);

        cluster.reboot(b);
        cluster.join(b, &peers);
        assert!(cluster.is_state_current(b));
        assert!(cluster.incarnation_of(b) > clone_incarnation);
        assert!(cluster.signs(b, prevote(6, 1, 6)));

        cluster.join(clone, &peers);
        cluster.signs(clone, prevote(7, 1, 6));
        assert_eq!(cluster.cosigners[&clone].superseded, Some(cluster.incarnation_of(b)));
    }
}

/// A peer that learns of a new incarnation passes it on, which stops the previous process.
#[test]
fn peer_relays_a_new_incarnation_to_the_previous_process() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let a = id(1);
    let b = id(2);
    let moved = clone_of(a);
    let disk = cluster.disk(a);
    cluster.start_with_recovery(moved, a, disk);
    cluster.join(moved, &[b]);
    assert_eq!(cluster.cosigners[&a].superseded, Some(cluster.incarnation_of(moved)));
}

const RAW: Dialect =
    Dialect { version: Version::V1, non_rp_extensions: false, raw_bytes: RawBytes::SignBytes };

fn is_signing_request(message: &Message) -> bool {
    matches!(
        message,
        Message::ShareRequest(_) | Message::RawShareRequest(_) | Message::ApprovalRequest(_)
    )
}

/// Runs the cluster, and intercepts and returns the cosigner's answers to requests for shares and
/// approvals.
fn answers_of(cluster: &mut Cluster, member: MemberId) -> Vec<AnswerBody> {
    cluster
        .hold_back(move |from, _, message| from == member && matches!(message, Message::Answer(_)));
    cluster.run();
    let bodies = cluster.take_held().into_iter().filter_map(|(_, _, message)| match message {
        Message::Answer(answer) => Some(answer.body),
        _ => None,
    });
    bodies.collect()
}

#[test]
fn superseded_process_gives_no_shares_or_approvals() {
    for mut cluster in [Cluster::all_leaders(2, 2), Cluster::whole_all_leaders(3)] {
        let x = id(1);
        let b = id(2);
        cluster.hold_back(move |_, to, message| to == b && is_signing_request(message));
        cluster.ask(x, prevote(5, 1, 6), None);
        cluster.run();
        let requests = cluster.take_held();
        assert_eq!(requests.len(), 1);

        let newer = Incarnation { number: 2, id: [0; 16] };
        cluster.wire.push_back((x, b, Message::Superseded(SignedIncarnation::unsigned(b, newer))));
        cluster.run();
        assert_eq!(cluster.cosigners[&b].superseded, Some(newer));

        cluster.wire.extend(requests);
        let answers = answers_of(&mut cluster, b);
        assert_eq!(answers, [AnswerBody::Failed(Failure::Fenced)]);
        assert_eq!(cluster.cosigners[&b].file.record().hrs(), None);
    }
}

/// A process is superseded only by a higher incarnation of its own member.
#[test]
fn process_is_superseded_only_by_its_own_higher_incarnation() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let x = id(1);
    let b = id(2);
    let own = cluster.incarnation_of(b);
    let higher = Incarnation { number: own.number + 1, ..own };
    let lower = Incarnation { number: 0, ..own };

    for signed_incarnation in [
        SignedIncarnation::unsigned(x, higher),
        SignedIncarnation::unsigned(id(3), higher),
        SignedIncarnation::unsigned(b, own),
        SignedIncarnation::unsigned(b, lower),
    ] {
        cluster.wire.push_back((x, b, Message::Superseded(signed_incarnation)));
        cluster.run();
        assert_eq!(cluster.cosigners[&b].superseded, None);
        assert!(cluster.is_state_current(b));
    }

    let signed_incarnation = SignedIncarnation::unsigned(b, higher);
    cluster.wire.push_back((x, b, Message::Superseded(signed_incarnation)));
    cluster.run();
    assert_eq!(cluster.cosigners[&b].superseded, Some(higher));
}

#[test]
fn coordinator_signs_without_a_superseded_peer() {
    let raw = Cluster::with_dialects(3, 5, |_| RAW);
    for (mut cluster, is_raw) in
        [(Cluster::all_leaders(3, 5), false), (raw, true), (Cluster::whole_all_leaders(5), false)]
    {
        let x = id(1);
        let b = id(2);
        let signs = |cluster: &mut Cluster, height| {
            if is_raw {
                let message = RawMessage::Plain(b"hello, world".to_vec());
                let verdict = cluster.answer_raw(x, message).verdict;
                matches!(verdict, RawVerdict::Signed(_))
            } else {
                cluster.signs(x, prevote(height, 1, 6))
            }
        };

        let clone = clone_of(b);
        let copy = cluster.disk(b);
        cluster.start_with_recovery(clone, b, copy);
        cluster.join(clone, &[3, 4, 5].map(id));
        assert!(cluster.is_state_current(clone), "x was not needed");

        let sent = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&sent);
        cluster.hold_back(move |from, to, message| {
            count.fetch_add(
                usize::from(from == x && to == b && is_signing_request(message)),
                Ordering::SeqCst,
            );
            false
        });

        assert!(signs(&mut cluster, 5));
        assert_eq!(sent.load(Ordering::SeqCst), 0, "x must not ask the superseded process");
        for height in 6..10 {
            assert!(signs(&mut cluster, height));
        }
        assert_eq!(sent.load(Ordering::SeqCst), 0);

        cluster.join(clone, &[x]);
        cluster.kill(id(4));
        cluster.kill(id(5));
        if is_raw {
            // Refill the pools, because raw bytes cannot use the commitments reserved for votes.
            cluster.fill_pools();
        }
        assert!(signs(&mut cluster, 10), "the clone must take part in signing");
    }
}
