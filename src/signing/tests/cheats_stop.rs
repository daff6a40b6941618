//! No member can stop the others: not by what it says when it is asked, not as the leader, not by a height that
//! it makes up.

use std::time::Duration;

use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;

use super::cheats::{faults, is_signed, known_for, raw, requests, say};
use super::cluster::{Cluster, chain, id, precommit, prevote};
use crate::privval::{Dialect, Fields, RawBytes, RawMessage, Version};
use crate::protocol::{
    Answer, AnswerBody, Failure, Forward, Message, Misbehaviour, RawAnswer, RawAnswerBody,
    RequestId,
};
use crate::raft::Settled;
use crate::signing::{RawVerdict, Verdict};
use crate::types::MemberId;
use crate::watermark::Denial;

/// Seconds of the tests' wall clock: a vote of now.
const NOW: i64 = 1_700_000_000;

fn now(height: i64, block: u8) -> Fields {
    prevote(height, block, NOW)
}

/// What a cheat answers in place of its shares.
type Tamper = fn(&mut Message, MemberId, MemberId);

fn instead(message: &mut Message, from: MemberId, failure: Failure) {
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

const EXCUSES: [Tamper; 11] = [
    |message, from, _| instead(message, from, Failure::UnknownNonce),
    |message, from, _| instead(message, from, Failure::OtherIncarnation),
    |message, from, _| instead(message, from, Failure::SupersededSigner),
    |message, from, _| instead(message, from, Failure::UnknownKey),
    |message, from, _| instead(message, from, Failure::OtherSetup),
    |message, from, _| instead(message, from, Failure::Malformed),
    |message, from, _| instead(message, from, Failure::State),
    |message, from, _| instead(message, from, Failure::Busy),
    |message, from, _| instead(message, from, Failure::UnknownExtension),
    |message, from, _| instead(message, from, Failure::Fenced),
    |message, from, _| instead(message, from, Failure::RefusedExtension),
];

#[test]
fn whatever_excuse_a_member_makes_every_time_the_others_sign_without_it() {
    for (number, &excuse) in EXCUSES.iter().enumerate() {
        for cluster in [|| Cluster::new(2, 3), || Cluster::new(3, 4), || Cluster::whole(3)] {
            let mut cluster = cluster();
            cluster.tamper = Some(excuse);
            for height in 1..30 {
                let extension = (height % 2 == 0).then_some([7; 2000]);
                let extension = extension.as_ref().map(<[u8; 2000]>::as_slice);
                let ticket = cluster.ask(id(1), precommit(height, 1, 6), extension);
                cluster.pass(Duration::from_millis(80));
                let reply = cluster.reply(id(1), ticket).expect("no reply within 80 ms");
                is_signed(&reply.verdict);
                assert!(!reply.trace.signers.contains(&id(2)), "excuse {number}");
                cluster.fill_pools();
            }
        }
    }
}

#[test]
fn who_makes_an_excuse_is_asked_again_a_few_times_and_only_where_nobody_else_can() {
    let unknown: Tamper = |message, from, _| instead(message, from, Failure::UnknownExtension);
    let superseded: Tamper = |message, from, _| instead(message, from, Failure::SupersededSigner);
    for (excuse, is_another_there, sets) in
        [(unknown, true, 2), (unknown, false, 5), (superseded, false, 2)]
    {
        let mut cluster = Cluster::new(2, 3);
        if !is_another_there {
            cluster.cut(id(1), id(3));
        }
        cluster.tamper = Some(excuse);
        let ticket = cluster.ask(id(1), now(5, 1), None);
        cluster.run();
        if !is_another_there {
            cluster.connect(id(1), id(3));
            cluster.run();
        }
        let reply = cluster.reply(id(1), ticket).expect("no sets are left");
        is_signed(&reply.verdict);
        assert_eq!(reply.trace.sets, sets);
    }
}

#[test]
fn whatever_excuse_a_member_makes_every_time_the_others_sign_raw_bytes_without_it() {
    let dialect =
        Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    for &excuse in &EXCUSES {
        let mut cluster = Cluster::speaking(2, 3, |_| dialect);
        cluster.tamper = Some(excuse);
        for _ in 0..10 {
            let reply = cluster.answer_raw(id(1), RawMessage::Plain(b"hello, world".to_vec()));
            assert!(matches!(reply.verdict, RawVerdict::Signed(_)), "{:?}", reply.verdict);
            cluster.fill_pools();
        }
    }
}

#[test]
fn a_member_that_never_knows_its_own_nonces_does_not_use_up_the_sets_of_raw_bytes() {
    let dialect =
        Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    let mut cluster = Cluster::speaking(2, 3, |_| dialect);
    cluster.catch = Some(Box::new(|from, _, message| {
        from == id(2) && matches!(message, Message::RawAnswer(_))
    }));
    let ticket = cluster.ask_raw(id(1), RawMessage::Plain(b"hello, world".to_vec()));
    cluster.run();
    let mut last = ED25519_BASEPOINT_POINT;
    while let Some((_, _, mut message)) = cluster.held.pop() {
        let fresh = (0..40).map(|_| {
            last += ED25519_BASEPOINT_POINT;
            raw(last, ED25519_BASEPOINT_POINT)
        });
        let fresh = fresh.collect();
        instead(&mut message, id(2), Failure::UnknownNonce);
        say(&mut cluster, 2, 1, message);
        say(&mut cluster, 2, 1, Message::Commitments(fresh));
        cluster.pass(Duration::from_millis(110));
    }
    let reply = cluster.raw_reply(id(1), ticket).expect("no reply");
    assert!(matches!(reply.verdict, RawVerdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.trace.sets, 2);
}

/// Asks at member 3 for a vote of each second, as long as a leader that cheats leads. How many were not signed.
fn unsigned(cluster: &mut Cluster, seconds: i64) -> Vec<i64> {
    let unsigned = (1..=seconds).filter(|&height| {
        let ticket = cluster.ask(id(3), now(height, 1), None);
        cluster.pass(Duration::from_millis(1000));
        cluster.fill_pools();
        let reply = cluster.reply(id(3), ticket).expect("no reply in time");
        !matches!(reply.verdict, Verdict::Signed(_) | Verdict::Repeated(_))
    });
    unsigned.collect()
}

/// The leader says no to every request of others.
fn deny_all(message: &mut Message, from: MemberId, _: MemberId) {
    if let (Message::Forwarded(forwarded), true) = (message, from == id(1)) {
        let hrs = prevote(5, 1, 6).hrs();
        forwarded.outcome = Ok(Verdict::Denied(Denial::BytesUnknown { hrs }));
    }
}

/// It fails every request of others.
fn fail_all(message: &mut Message, from: MemberId, _: MemberId) {
    if let (Message::Forwarded(forwarded), true) = (message, from == id(1)) {
        forwarded.outcome = Ok(Verdict::NotNow("no".to_owned()));
    }
}

#[test]
fn a_leader_that_denies_everything_costs_no_vote_and_is_gone_around() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(deny_all);
    assert_eq!(unsigned(&mut cluster, 60), [0; 0], "another member is asked each time");
    assert!(faults(&cluster, 3, 1)[&Misbehaviour::Refusal] >= 3);
}

#[test]
fn nor_does_it_help_a_leader_that_denies_everything_to_be_asked_twice_a_second() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(deny_all);
    let mut unsigned = 0;
    for height in 1..=20 {
        let ticket = cluster.ask(id(3), now(height, 1), None);
        cluster.pass(Duration::from_millis(500));
        let verdict = cluster.reply(id(3), ticket).expect("no reply in time").verdict;
        unsigned += i32::from(matches!(verdict, Verdict::Denied(_)));
    }
    assert!(unsigned <= 8, "{unsigned}");
}

#[test]
fn a_denial_that_raft_bears_out_is_no_reason_to_go_around_a_leader() {
    let mut cluster = Cluster::new(2, 3);
    for height in 1..20 {
        // Another validator of the same key was first, each time.
        is_signed(&cluster.answer(id(1), now(height, 1), None).verdict);
        let reply = cluster.answer(id(3), now(height, 2), None);
        assert!(matches!(reply.verdict, Verdict::Denied(_)), "{:?}", reply.verdict);
        // What bears it out may come a moment later.
        if height % 4 == 0 {
            replicate(&mut cluster, 3);
            cluster.pass(Duration::from_millis(1100));
        }
    }
    assert_eq!(cluster.answer(id(3), now(20, 1), None).coordinator, id(1));
}

#[test]
fn a_leader_that_fails_everything_costs_no_vote_and_is_gone_around() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(fail_all);
    assert_eq!(unsigned(&mut cluster, 3), [0; 0]);
    cluster.tamper = None;
    assert_ne!(cluster.answer(id(3), now(4, 1), None).coordinator, id(1));
}

#[test]
fn a_member_whose_disk_is_not_proven_goes_around_one_that_denies_everything() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(deny_all);
    // Nor is it told of signatures that would bear a denial out.
    cluster.hold_back(|_, to, it| {
        to == id(3) && matches!(it, Message::RecoveryAnswer(_) | Message::Watermark(_))
    });
    cluster.reboot_unproven(id(3), &[id(1), id(2)]);
    assert_eq!(unsigned(&mut cluster, 60), [0; 0]);
}

#[test]
fn a_leader_that_signs_between_failures_or_fails_one_step_alone_is_not_gone_around() {
    let mut cluster = Cluster::new(2, 3);
    for height in [1, 2, 3, 4, 5, 6, 7, 7, 7, 7, 8] {
        let fails = ![3, 6, 8].contains(&height);
        cluster.tamper = fails.then_some(fail_all as Tamper);
        let reply = cluster.answer(id(3), now(height, 1), None);
        assert_eq!(reply.coordinator != id(1), fails, "height {height}");
    }
}

#[test]
fn a_leader_that_was_away_is_asked_again_as_soon_as_it_is_heard_of() {
    // The last ping was sent so long before each request, and is not answered.
    for before_ms in [0, 100] {
        let mut cluster = Cluster::new(2, 3);
        cluster.deaf = [id(1)].into();
        for height in 1..6 {
            cluster.pass(Duration::from_millis(before_ms));
            let ticket = cluster.ask(id(3), now(height, 1), None);
            cluster.pass(Duration::from_millis(1000 - before_ms));
            is_signed(&cluster.reply(id(3), ticket).expect("no reply in time").verdict);
        }
        cluster.deaf.clear();
        cluster.wire.extend(std::mem::take(&mut cluster.held));
        cluster.run();
        let reply = cluster.answer(id(3), now(6, 1), None);
        is_signed(&reply.verdict);
        assert_eq!(reply.coordinator, id(1));
    }
}

#[test]
fn a_leader_that_is_silent_costs_a_few_requests_a_moment_and_then_none() {
    let mut cluster = Cluster::new(2, 3);
    cluster.catch = Some(Box::new(|from, _, message| {
        from == id(1) && matches!(message, Message::Forwarded(_) | Message::ShareRequest(_))
    }));
    assert_eq!(unsigned(&mut cluster, 9), [0; 0]);
    assert_eq!(faults(&cluster, 3, 1)[&Misbehaviour::Late], 3);
}

#[test]
fn a_member_that_answers_nothing_costs_a_moment() {
    let mut cluster = Cluster::new(2, 3);
    cluster.catch =
        Some(Box::new(|from, _, message| from == id(2) && matches!(message, Message::Answer(_))));
    for height in 1..20 {
        let ticket = cluster.ask(id(1), now(height, 1), None);
        cluster.pass(Duration::from_millis(60));
        is_signed(&cluster.reply(id(1), ticket).expect("no reply within 60 ms").verdict);
        cluster.fill_pools();
    }
    assert!(known_for(&cluster, 1, 2, Misbehaviour::Late) < 19, "not waited for each time");
}

/// What the leader has replicated last arrives at a member.
fn replicate(cluster: &mut Cluster, at: u64) {
    let last: Option<Settled> = cluster.nodes[&id(1)].replicated.last().cloned();
    *cluster.nodes[&id(at)].replica.lock().unwrap() = last;
}

#[test]
fn a_member_that_has_never_signed_believes_no_height_far_above_what_the_others_have() {
    for mut cluster in [Cluster::new(2, 3), Cluster::whole(3)] {
        if cluster.key.is_whole() {
            cluster.cut(id(1), id(3));
        }
        is_signed(&cluster.answer(id(1), now(100, 1), None).verdict);
        cluster.connect(id(1), id(3));
        cluster.run();
        cluster.fill_pools();
        assert_eq!(cluster.nodes[&id(3)].file.record().hrs(), None, "it was not asked");
        replicate(&mut cluster, 3);
        cluster.lead(Some(id(3)));
        for height in [100 + 10_001, 9_000_000_000, i64::MAX] {
            let reply = cluster.answer(id(3), now(height, 1), None);
            let Verdict::Denied(Denial::HeightJump { .. }) = reply.verdict else {
                panic!("{:?}", reply.verdict)
            };
        }
        for node in cluster.nodes.values() {
            assert!(node.file.record().hrs() <= Some(now(100, 1).hrs()));
        }
        is_signed(&cluster.answer(id(3), now(101, 1), None).verdict);
    }
}

#[test]
fn nor_does_one_that_a_cheat_orders_to() {
    let mut cluster = Cluster::new(2, 3);
    is_signed(&cluster.answer(id(1), now(100, 1), None).verdict);
    replicate(&mut cluster, 3);
    // Member 2 is silent, so that member 3 is asked.
    cluster.kill(id(2));
    let (to, mut request) = requests(&mut cluster, now(101, 1)).remove(0);
    assert_eq!(to, id(3));
    request.fields = now(9_000_000_000, 1);
    say(&mut cluster, 1, 3, Message::ShareRequest(request));
    assert_eq!(faults(&cluster, 3, 1)[&Misbehaviour::HeightJump], 1);
    assert_eq!(cluster.nodes[&id(3)].file.record().hrs(), None);
}

#[test]
fn a_record_that_is_old_believes_no_height_far_above_what_the_others_have() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(2));
    is_signed(&cluster.answer(id(1), now(50, 1), None).verdict);
    assert!(cluster.nodes[&id(3)].file.record().hrs().is_some());
    cluster.restart(id(2), cluster.disk(id(2)));
    cluster.join(id(2), &[id(1), id(3)]);
    cluster.fill_pools();
    // A day, in which members 1 and 2 alone have signed: by its own time member 3 would believe 1.7 million.
    cluster.wall.0 += 86_400_000;
    let today = |height| prevote(height, 1, NOW + 86_400);
    cluster.cut(id(1), id(3));
    is_signed(&cluster.answer(id(1), today(20_000), None).verdict);
    cluster.connect(id(1), id(3));
    cluster.run();
    cluster.fill_pools();
    replicate(&mut cluster, 3);
    cluster.lead(Some(id(3)));
    let reply = cluster.answer(id(3), today(1_000_000), None);
    assert!(
        matches!(reply.verdict, Verdict::Denied(Denial::HeightJump { .. })),
        "{:?}",
        reply.verdict
    );
    is_signed(&cluster.answer(id(3), today(20_001), None).verdict);
}

#[test]
fn a_key_that_has_never_signed_anywhere_begins_at_any_height() {
    let mut cluster = Cluster::new(2, 3);
    is_signed(&cluster.answer(id(1), now(9_000_000, 1), None).verdict);
}

#[test]
fn a_member_raises_others_by_the_credit_for_jumps_and_no_further_however_often_it_tries() {
    let mut cluster = Cluster::new(2, 3);
    for at in [1, 2] {
        is_signed(&cluster.answer(id(at), now(100 + at as i64, 1), None).verdict);
    }
    // Member 3 forwards made-up requests, each as high as it gets.
    let mut number = 0;
    for step in [5000, 3000, 1999, 1000, 100, 10, 1] {
        for _ in 0..50 {
            number += 1;
            let at = cluster.nodes[&id(1)].file.record().hrs().unwrap().height.get();
            let forward = Forward {
                id: RequestId(number),
                chain: chain(),
                fields: now(at + step, 9),
                extension: None,
                deadline_ms: 900,
                deputy: true,
            };
            say(&mut cluster, 3, 1, Message::Forward(forward));
            cluster.fill_pools();
        }
    }
    for at in [1, 2] {
        let height = cluster.nodes[&id(at)].file.record().hrs().unwrap().height.get();
        assert!(height <= 102 + 10_000, "{height}");
    }
}
