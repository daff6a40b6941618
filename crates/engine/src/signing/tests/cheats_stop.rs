//! Liveness with a malicious cosigner. It cannot stop the others through its answers, as the
//! leader, or by inventing a height.
//!
//! Watermarks do not go down, so an invented height would block signing until the chain reached it.
//! The credit for height jumps (`JumpLimit`) limits that outage.
//!
//! Cosigner 1 starts as the leader.

use std::time::Duration;

use cosigner_core::privval::{Dialect, Fields, RawBytes, RawMessage, Version};
use cosigner_core::types::MemberId;
use cosigner_core::watermark::Denial;
use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;

use super::cheats::{
    assert_blamed_for, assert_is_signed, commitment_from_points, faults, inject, requests,
};
use super::cluster::{Cluster, chain, id, precommit, prevote};
use crate::protocol::{
    Answer, AnswerBody, Failure, Forward, Message, Misbehaviour, RawAnswer, RawAnswerBody,
    RequestId, SettledSignature,
};
use crate::signing::{RawVerdict, SignVerdict};

/// The simulated wall clock's start in seconds, used as the timestamp of a current vote.
const NOW: i64 = 1_700_000_000;

fn current_prevote(height: i64, block: u8) -> Fields {
    prevote(height, block, NOW)
}

/// Modifies a message in flight. It is given the sender and the receiver.
type Tamper = fn(&mut Message, MemberId, MemberId);

/// Replaces each answer of cosigner 2 with `failure`.
fn replace_answer(message: &mut Message, from: MemberId, failure: Failure) {
    match message {
        Message::Answer(Answer { body, .. }) if from == id(2) => {
            *body = AnswerBody::Failed(failure);
        }
        Message::RawAnswer(RawAnswer { body, .. }) if from == id(2) => {
            *body = RawAnswerBody::Failed(failure);
        }
        _ => {}
    }
}

const FALSE_FAILURES: [Tamper; 11] = [
    |message, from, _| replace_answer(message, from, Failure::UnknownNonce),
    |message, from, _| replace_answer(message, from, Failure::OtherIncarnation),
    |message, from, _| replace_answer(message, from, Failure::SupersededSigner),
    |message, from, _| replace_answer(message, from, Failure::UnknownKey),
    |message, from, _| replace_answer(message, from, Failure::OtherSetup),
    |message, from, _| replace_answer(message, from, Failure::Malformed),
    |message, from, _| replace_answer(message, from, Failure::State),
    |message, from, _| replace_answer(message, from, Failure::Busy),
    |message, from, _| replace_answer(message, from, Failure::UnknownExtension),
    |message, from, _| replace_answer(message, from, Failure::Fenced),
    |message, from, _| replace_answer(message, from, Failure::RefusedExtension),
];

/// The other cosigners sign promptly, whichever failure one cosigner keeps answering with.
#[test]
fn votes_are_signed_despite_a_persistently_failing_peer() {
    for (number, &false_failure) in FALSE_FAILURES.iter().enumerate() {
        for cluster in [|| Cluster::new(2, 3), || Cluster::new(3, 4), || Cluster::whole(3)] {
            let mut cluster = cluster();
            cluster.tamper = Some(false_failure);
            for height in 1..30 {
                let extension = (height % 2 == 0).then_some([7; 2000]);
                let extension = extension.as_ref().map(<[u8; 2000]>::as_slice);
                let ticket = cluster.ask(id(1), precommit(height, 1, 6), extension);
                cluster.advance(Duration::from_millis(80));
                let reply = cluster.reply(id(1), ticket).expect("no reply within 80 ms");
                assert_is_signed(&reply.verdict);
                assert!(!reply.trace.signers.contains(&id(2)), "failure {number}");
                cluster.fill_pools();
            }
        }
    }
}

/// A cosigner that reports a failure is retried a bounded number of times, and only if no other
/// cosigner is available.
#[test]
fn failing_peer_gets_bounded_retries_only_if_irreplaceable() {
    let unknown: Tamper =
        |message, from, _| replace_answer(message, from, Failure::UnknownExtension);
    let superseded: Tamper =
        |message, from, _| replace_answer(message, from, Failure::SupersededSigner);
    for (false_failure, has_alternative, sets) in
        [(unknown, true, 2), (unknown, false, 5), (superseded, false, 2)]
    {
        let mut cluster = Cluster::new(2, 3);
        if !has_alternative {
            cluster.cut(id(1), id(3));
        }
        cluster.tamper = Some(false_failure);

        let ticket = cluster.ask(id(1), current_prevote(5, 1), None);
        cluster.run();
        if !has_alternative {
            cluster.connect(id(1), id(3));
            cluster.run();
        }

        let reply = cluster.reply(id(1), ticket).expect("no reply");
        assert_is_signed(&reply.verdict);
        assert_eq!(reply.trace.sets, sets);
    }
}

#[test]
fn raw_bytes_are_signed_despite_a_persistently_failing_peer() {
    let dialect =
        Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    for &false_failure in &FALSE_FAILURES {
        let mut cluster = Cluster::with_dialects(2, 3, |_| dialect);
        cluster.tamper = Some(false_failure);
        for _ in 0..10 {
            let reply = cluster.answer_raw(id(1), RawMessage::Plain(b"hello, world".to_vec()));
            assert!(matches!(reply.verdict, RawVerdict::Signed(_)), "{:?}", reply.verdict);
            cluster.fill_pools();
        }
    }
}

#[test]
fn repeated_unknown_nonce_failures_do_not_exhaust_raw_bytes_sets() {
    let dialect =
        Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    let mut cluster = Cluster::with_dialects(2, 3, |_| dialect);
    cluster.hold_filter = Some(Box::new(|from, _, message| {
        from == id(2) && matches!(message, Message::RawAnswer(_))
    }));

    let ticket = cluster.ask_raw(id(1), RawMessage::Plain(b"hello, world".to_vec()));
    cluster.run();

    let mut last = ED25519_BASEPOINT_POINT;
    while let Some((_, _, mut message)) = cluster.held.pop() {
        let fresh = (0..40).map(|_| {
            last += ED25519_BASEPOINT_POINT;
            commitment_from_points(last, ED25519_BASEPOINT_POINT)
        });
        let fresh = fresh.collect();
        replace_answer(&mut message, id(2), Failure::UnknownNonce);
        inject(&mut cluster, 2, 1, message);
        inject(&mut cluster, 2, 1, Message::Commitments(fresh));
        cluster.advance(Duration::from_millis(110));
    }

    let reply = cluster.raw_reply(id(1), ticket).expect("no reply");
    assert!(matches!(reply.verdict, RawVerdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.trace.sets, 2);
}

/// Requests one vote per second at cosigner 3, and returns the heights that were not signed.
fn unsigned_heights(cluster: &mut Cluster, seconds: i64) -> Vec<i64> {
    let unsigned = (1..=seconds).filter(|&height| {
        let ticket = cluster.ask(id(3), current_prevote(height, 1), None);
        cluster.advance(Duration::from_millis(1000));
        cluster.fill_pools();
        let reply = cluster.reply(id(3), ticket).expect("no reply in time");
        !matches!(reply.verdict, SignVerdict::Signed(_) | SignVerdict::Repeated(_))
    });
    unsigned.collect()
}

/// Makes the leader deny every forwarded request.
fn deny_all(message: &mut Message, from: MemberId, _: MemberId) {
    if from == id(1)
        && let Message::Forwarded(forwarded) = message
    {
        let hrs = prevote(5, 1, 6).hrs();
        forwarded.outcome = Ok(SignVerdict::Denied(Denial::BytesUnknown { hrs }));
    }
}

/// Makes the leader fail every forwarded request.
fn fail_all(message: &mut Message, from: MemberId, _: MemberId) {
    if from == id(1)
        && let Message::Forwarded(forwarded) = message
    {
        forwarded.outcome = Ok(SignVerdict::NotNow("no".to_owned()));
    }
}

/// Every vote is signed through a deputy if the leader denies all requests.
#[test]
fn leader_that_denies_everything_is_bypassed_without_missed_votes() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(deny_all);
    assert_eq!(unsigned_heights(&mut cluster, 60), [0; 0], "another member is asked each time");
    assert!(faults(&cluster, 3, 1)[&Misbehaviour::Refusal] >= 3);
}

/// A leader that denies everything cannot block most votes, even at two requests per second.
#[test]
fn denying_leader_cannot_block_most_votes_at_two_per_second() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(deny_all);

    let mut unsigned = 0;
    for height in 1..=20 {
        let ticket = cluster.ask(id(3), current_prevote(height, 1), None);
        cluster.advance(Duration::from_millis(500));
        let verdict = cluster.reply(id(3), ticket).expect("no reply in time").verdict;
        unsigned += i32::from(matches!(verdict, SignVerdict::Denied(_)));
    }

    assert!(unsigned <= 8, "{unsigned}");
}

/// A denial that a replicated signature confirms does not count against the leader.
#[test]
fn denial_confirmed_by_raft_does_not_count_against_the_leader() {
    let mut cluster = Cluster::new(2, 3);
    for height in 1..20 {
        // Each time, another node with the same key has had a different block signed first.
        assert_is_signed(&cluster.answer(id(1), current_prevote(height, 1), None).verdict);
        let reply = cluster.answer(id(3), current_prevote(height, 2), None);
        assert!(matches!(reply.verdict, SignVerdict::Denied(_)), "{:?}", reply.verdict);
        // The replicated signature that confirms the denial may arrive a little later.
        if height % 4 == 0 {
            replicate(&mut cluster, 3);
            cluster.advance(Duration::from_millis(1100));
        }
    }
    assert_eq!(cluster.answer(id(3), current_prevote(20, 1), None).coordinator, id(1));
}

#[test]
fn leader_that_fails_everything_is_bypassed_without_missed_votes() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(fail_all);
    assert_eq!(unsigned_heights(&mut cluster, 3), [0; 0]);
    cluster.tamper = None;
    assert_ne!(cluster.answer(id(3), current_prevote(4, 1), None).coordinator, id(1));
}

/// A cosigner in state recovery also bypasses a leader that denies everything.
#[test]
fn unproven_cosigner_bypasses_a_leader_that_denies_everything() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(deny_all);
    // Cosigner 3 also receives no reports of signatures that could confirm a denial.
    cluster.hold_back(|_, to, message| {
        to == id(3) && matches!(message, Message::RecoveryAnswer(_) | Message::Watermark(_))
    });
    cluster.reboot_into_pending_recovery(id(3), &[id(1), id(2)]);
    assert_eq!(unsigned_heights(&mut cluster, 60), [0; 0]);
}

/// Intermittent failures, or repeated failures at a single step, do not make a cosigner avoid the
/// leader.
#[test]
fn intermittent_or_single_step_failures_do_not_sideline_the_leader() {
    let mut cluster = Cluster::new(2, 3);
    for height in [1, 2, 3, 4, 5, 6, 7, 7, 7, 7, 8] {
        let fails = ![3, 6, 8].contains(&height);
        cluster.tamper = fails.then_some(fail_all as Tamper);
        let reply = cluster.answer(id(3), current_prevote(height, 1), None);
        assert_eq!(reply.coordinator != id(1), fails, "height {height}");
    }
}

/// A leader that was unreachable is used again as soon as it responds.
#[test]
fn unreachable_leader_is_used_again_once_it_responds() {
    // `before_ms` is the time between the last ping, which is unanswered, and each request.
    for before_ms in [0, 100] {
        let mut cluster = Cluster::new(2, 3);
        cluster.unresponsive = [id(1)].into();
        for height in 1..6 {
            cluster.advance(Duration::from_millis(before_ms));
            let ticket = cluster.ask(id(3), current_prevote(height, 1), None);
            cluster.advance(Duration::from_millis(1000 - before_ms));
            assert_is_signed(&cluster.reply(id(3), ticket).expect("no reply in time").verdict);
        }

        cluster.unresponsive.clear();
        cluster.wire.extend(std::mem::take(&mut cluster.held));
        cluster.run();
        let reply = cluster.answer(id(3), current_prevote(6, 1), None);
        assert_is_signed(&reply.verdict);
        assert_eq!(reply.coordinator, id(1));
    }
}

/// A silent leader delays three requests, and is then avoided.
#[test]
fn silent_leader_is_avoided_after_three_late_requests() {
    let mut cluster = Cluster::new(2, 3);
    cluster.hold_filter = Some(Box::new(|from, _, message| {
        from == id(1) && matches!(message, Message::Forwarded(_) | Message::ShareRequest(_))
    }));
    assert_eq!(unsigned_heights(&mut cluster, 9), [0; 0]);
    assert_eq!(faults(&cluster, 3, 1)[&Misbehaviour::Late], 3);
}

#[test]
fn silent_peer_delays_votes_only_briefly() {
    let mut cluster = Cluster::new(2, 3);
    cluster.hold_filter =
        Some(Box::new(|from, _, message| from == id(2) && matches!(message, Message::Answer(_))));

    for height in 1..20 {
        let ticket = cluster.ask(id(1), current_prevote(height, 1), None);
        cluster.advance(Duration::from_millis(60));
        assert_is_signed(&cluster.reply(id(1), ticket).expect("no reply within 60 ms").verdict);
        cluster.fill_pools();
    }

    assert!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::Late) < 19, "not waited for each time");
}

/// Copies the last signature that cosigner 1 has replicated into the Raft replica of `at`.
fn replicate(cluster: &mut Cluster, at: u64) {
    let last: Option<SettledSignature> = cluster.cosigners[&id(1)].replicated.last().cloned();
    *cluster.cosigners[&id(at)].replica.lock().unwrap() = last;
}

/// A cosigner with an empty watermark checks height jumps against the replicated signature.
#[test]
fn empty_watermark_checks_height_jumps_against_raft() {
    for mut cluster in [Cluster::new(2, 3), Cluster::whole(3)] {
        if cluster.key.is_whole() {
            cluster.cut(id(1), id(3));
        }
        assert_is_signed(&cluster.answer(id(1), current_prevote(100, 1), None).verdict);

        cluster.connect(id(1), id(3));
        cluster.run();
        cluster.fill_pools();
        assert_eq!(cluster.cosigners[&id(3)].file.record().hrs(), None, "must be empty");

        replicate(&mut cluster, 3);
        cluster.set_leader(Some(id(3)));
        for height in [100 + 10_001, 9_000_000_000, i64::MAX] {
            let reply = cluster.answer(id(3), current_prevote(height, 1), None);
            let SignVerdict::Denied(Denial::HeightJump { .. }) = reply.verdict else {
                panic!("{:?}", reply.verdict)
            };
        }

        for cosigner in cluster.cosigners.values() {
            assert!(cosigner.file.record().hrs() <= Some(current_prevote(100, 1).hrs()));
        }

        assert_is_signed(&cluster.answer(id(3), current_prevote(101, 1), None).verdict);
    }
}

/// A cosigner with an empty watermark also refuses a height jump in a malicious share request.
#[test]
fn empty_watermark_refuses_a_height_jump_in_a_share_request() {
    let mut cluster = Cluster::new(2, 3);
    assert_is_signed(&cluster.answer(id(1), current_prevote(100, 1), None).verdict);
    replicate(&mut cluster, 3);

    // Cosigner 2 is down, so the leader asks cosigner 3.
    cluster.kill(id(2));
    let (to, mut request) = requests(&mut cluster, current_prevote(101, 1)).remove(0);
    assert_eq!(to, id(3));
    request.fields = current_prevote(9_000_000_000, 1);
    inject(&mut cluster, 1, 3, Message::ShareRequest(request));

    assert_eq!(faults(&cluster, 3, 1)[&Misbehaviour::HeightJump], 1);
    assert_eq!(cluster.cosigners[&id(3)].file.record().hrs(), None);
}

/// A cosigner with an old watermark checks height jumps against the newer replicated signature.
#[test]
fn stale_watermark_checks_height_jumps_against_raft() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(2));
    assert_is_signed(&cluster.answer(id(1), current_prevote(50, 1), None).verdict);
    assert!(cluster.cosigners[&id(3)].file.record().hrs().is_some());
    cluster.start_without_recovery(id(2), cluster.disk(id(2)));
    cluster.join(id(2), &[id(1), id(3)]);
    cluster.fill_pools();

    // Cosigners 1 and 2 sign without cosigner 3 for a day. Judging by the age of its own watermark,
    // cosigner 3 would accept a jump of 1.7 million heights.
    cluster.wall.0 += 86_400_000;
    let today = |height| prevote(height, 1, NOW + 86_400);
    cluster.cut(id(1), id(3));
    assert_is_signed(&cluster.answer(id(1), today(20_000), None).verdict);

    cluster.connect(id(1), id(3));
    cluster.run();
    cluster.fill_pools();
    replicate(&mut cluster, 3);
    cluster.set_leader(Some(id(3)));

    let reply = cluster.answer(id(3), today(1_000_000), None);
    assert!(
        matches!(reply.verdict, SignVerdict::Denied(Denial::HeightJump { .. })),
        "{:?}",
        reply.verdict
    );
    assert_is_signed(&cluster.answer(id(3), today(20_001), None).verdict);
}

#[test]
fn unused_key_signs_its_first_vote_at_any_height() {
    let mut cluster = Cluster::new(2, 3);
    assert_is_signed(&cluster.answer(id(1), current_prevote(9_000_000, 1), None).verdict);
}

/// Repeated small jumps cannot raise the watermarks by more than the total credit for height jumps.
#[test]
fn repeated_height_jumps_cannot_exceed_the_total_credit() {
    let mut cluster = Cluster::new(2, 3);
    for at in [1, 2] {
        assert_is_signed(
            &cluster.answer(id(at), current_prevote(100 + at as i64, 1), None).verdict,
        );
    }

    // Cosigner 3 forwards invented requests, with smaller and smaller jumps.
    let mut number = 0;
    for step in [5000, 3000, 1999, 1000, 100, 10, 1] {
        for _ in 0..50 {
            number += 1;
            let at = cluster.cosigners[&id(1)].file.record().hrs().unwrap().height.get();
            let forward = Forward {
                id: RequestId(number),
                chain: chain(),
                fields: current_prevote(at + step, 9),
                extension: None,
                deadline_ms: 900,
                deputy: true,
            };
            inject(&mut cluster, 3, 1, Message::Forward(forward));
            cluster.fill_pools();
        }
    }

    for at in [1, 2] {
        let height = cluster.cosigners[&id(at)].file.record().hrs().unwrap().height.get();
        assert!(height <= 102 + 10_000, "{height}");
    }
}
