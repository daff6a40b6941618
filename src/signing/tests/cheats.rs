//! Members that cheat: each kind of misbehaviour is named, is put down to who did it and to nobody else, and
//! the others sign all the same.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use curve25519_dalek::constants::{ED25519_BASEPOINT_POINT, EIGHT_TORSION};

use super::cluster::{Cluster, chain, id, precommit, prevote, proposal};
use crate::frost::{RawCommitment, RawShare};
use crate::privval::{Dialect, Fields, RawBytes, RawMessage, Version, sign_bytes};
use crate::protocol::{
    Answer, AnswerBody, ApprovalRequest, Failure, Forward, Forwarded, Message, Misbehaviour, Part,
    RawAnswer, RawAnswerBody, Report, RequestId, SessionId, SetShare, ShareRequest, Signed,
};
use crate::signing::{RawVerdict, Verdict};
use crate::types::{Algorithm, MemberId, Signature, Timestamp};

type Faults = BTreeMap<Misbehaviour, u64>;

/// What a member says that another one did wrong; how often an honest one is merely late is no matter here.
pub(super) fn faults(cluster: &Cluster, at: u64, of: u64) -> Faults {
    let faults = cluster.nodes[&id(at)].engine.snapshot().faults;
    let of = faults.into_iter().filter(|((member, _), _)| *member == id(of));
    of.map(|((_, kind), count)| (kind, count)).collect()
}

/// The cheat is known for just this at `at`, and nobody else is known for anything anywhere.
#[track_caller]
pub(super) fn known_for(cluster: &Cluster, at: u64, cheat: u64, kind: Misbehaviour) -> u64 {
    for (&seat, node) in cluster.nodes.iter().filter(|(seat, _)| **seat != id(cheat)) {
        for ((member, kind), count) in node.engine.snapshot().faults {
            assert!(member == id(cheat), "{seat} on {member}: {kind:?} {count}");
        }
    }
    let faults = faults(cluster, at, cheat);
    assert_eq!(faults.keys().copied().collect::<Vec<_>>(), [kind]);
    faults[&kind]
}

#[track_caller]
pub(super) fn is_signed(verdict: &Verdict) {
    assert!(matches!(verdict, Verdict::Signed(_) | Verdict::Repeated(_)), "{verdict:?}");
}

/// A message of the cheat arrives, and all that follows from it.
pub(super) fn say(cluster: &mut Cluster, from: u64, to: u64, message: Message) {
    cluster.deliver(id(from), id(to), message);
    cluster.run();
}

/// Share requests of member 1 that no member has received.
pub(super) fn requests(cluster: &mut Cluster, fields: Fields) -> Vec<(MemberId, ShareRequest)> {
    cluster.ask(id(1), fields, None);
    let requests = cluster.wire.drain(..).filter_map(|(_, to, message)| match message {
        Message::ShareRequest(request) => Some((to, request)),
        _ => None,
    });
    requests.collect()
}

/// Bends every share that member 2 gives.
pub(super) fn bend(message: &mut Message, from: MemberId, _: MemberId) {
    match message {
        Message::Answer(Answer { body: AnswerBody::Shares(shares), .. })
        | Message::RawAnswer(RawAnswer { body: RawAnswerBody::Shares(shares), .. })
            if from == id(2) =>
        {
            shares.iter_mut().for_each(|share| share.share.0[0] ^= 1);
        }
        _ => {}
    }
}

#[test]
fn who_sends_wrong_shares_is_named_and_asked_last_for_longer_each_time() {
    for (t, n) in [(2, 3), (3, 4), (3, 5)] {
        let mut cluster = Cluster::new(t, n);
        cluster.tamper = Some(bend);
        let mut spoiled = Vec::new();
        for second in 1..120 {
            let reply = cluster.answer(id(1), prevote(second, 1, 6), None);
            is_signed(&reply.verdict);
            assert!(!reply.trace.signers.contains(&id(2)));
            if !reply.trace.culprits.is_empty() {
                assert_eq!(reply.trace.culprits, [id(2)]);
                spoiled.push(second);
            }
            cluster.pass(Duration::from_secs(1));
            cluster.fill_pools();
        }
        let known = known_for(&cluster, 1, 2, Misbehaviour::WrongShare);
        assert_eq!(known, spoiled.len() as u64);
        let gaps: Vec<i64> = spoiled.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(gaps.windows(2).all(|pair| pair[0] < pair[1]), "{spoiled:?}");
        assert!((3..=7).contains(&spoiled.len()), "{spoiled:?}");
    }
}

#[test]
fn who_connects_again_is_asked_last_all_the_same() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(bend);
    let reply = cluster.answer(id(1), prevote(1, 1, 6), None);
    assert_eq!(reply.trace.culprits, [id(2)]);
    cluster.cut(id(1), id(2));
    cluster.connect(id(1), id(2));
    cluster.run();
    cluster.fill_pools();
    let reply = cluster.answer(id(1), prevote(2, 1, 6), None);
    assert_eq!((reply.trace.culprits.len(), reply.trace.sets), (0, 1));
}

#[test]
fn wrong_shares_of_raw_bytes_are_named_too() {
    let dialect =
        Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    let mut cluster = Cluster::speaking(2, 3, |_| dialect);
    cluster.tamper = Some(bend);
    let reply = cluster.answer_raw(id(1), RawMessage::Plain(b"hello, world".to_vec()));
    assert!(matches!(reply.verdict, RawVerdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(known_for(&cluster, 1, 2, Misbehaviour::WrongShare), 1);
}

#[test]
fn answers_to_what_was_never_asked_change_nothing() {
    let mut cluster = Cluster::new(2, 3);
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    let in_flight: Vec<_> = cluster.wire.drain(..).collect();
    let (to, session) = in_flight
        .iter()
        .find_map(|(_, to, message)| match message {
            Message::ShareRequest(request) => Some((*to, request.session)),
            _ => None,
        })
        .unwrap();
    let (asked, other) = (to.get().into(), if to == id(2) { 3 } else { 2 });
    let shares = |session, set| {
        let shares = vec![SetShare { set, part: Part::Vote, share: RawShare([1; 32]) }];
        let body = AnswerBody::Shares(shares);
        Message::Answer(Answer { session, sets: vec![set], body })
    };
    // The second has a number that this coordinator has used, too.
    let (nobody, another) = (SessionId([9; 16]), SessionId(1_u128.to_be_bytes()));
    let raw = |session| {
        let body = RawAnswerBody::Shares(vec![]);
        Message::RawAnswer(RawAnswer { session, sets: vec![], body })
    };
    let forwarded = Forwarded { id: RequestId(77), outcome: Ok(Verdict::NotNow(String::new())) };
    for message in [
        shares(nobody, 0),
        shares(session, 0),
        raw(another),
        Message::Forwarded(forwarded),
        Message::Answer(Answer {
            session,
            sets: vec![],
            body: AnswerBody::Denied(crate::watermark::Denial::BytesUnknown {
                hrs: prevote(5, 1, 6).hrs(),
            }),
        }),
    ] {
        say(&mut cluster, other, 1, message);
    }
    assert_eq!(known_for(&cluster, 1, other, Misbehaviour::UnaskedAnswer), 5);
    // Nor a share for a set that it is not in, by one that was asked.
    say(&mut cluster, asked, 1, shares(session, 7));
    assert_eq!(faults(&cluster, 1, asked)[&Misbehaviour::UnaskedAnswer], 1);
    cluster.wire.extend(in_flight);
    cluster.run();
    let reply = cluster.reply(id(1), ticket).expect("no reply");
    is_signed(&reply.verdict);
    assert_eq!((reply.trace.sets, reply.trace.culprits.len()), (1, 0));
}

#[test]
fn a_member_that_fails_ends_no_set_that_it_is_not_in() {
    for failure in [Failure::State, Failure::Busy] {
        let mut cluster = Cluster::new(3, 5);
        cluster.deaf = [2, 4].map(id).into();
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        // Member 2 is late, so that there is a set with member 4, too.
        cluster.pass(Duration::from_millis(15));
        let session = cluster.held.iter().find_map(|(_, _, message)| match message {
            Message::ShareRequest(request) => Some(request.session),
            _ => None,
        });
        let (session, body) = (session.unwrap(), AnswerBody::Failed(failure));
        let answer = Message::Answer(Answer { session, sets: vec![0, 1], body });
        say(&mut cluster, 2, 1, answer.clone());
        say(&mut cluster, 2, 1, answer);
        cluster.deaf = [id(2)].into();
        cluster.wire.extend(std::mem::take(&mut cluster.held));
        cluster.run();
        let reply = cluster.reply(id(1), ticket).expect("no reply");
        is_signed(&reply.verdict);
        assert_eq!((reply.trace.sets, reply.trace.signers), (2, [1, 3, 4].map(id).to_vec()));
    }
}

#[test]
fn who_does_not_know_its_nonces_is_asked_for_new_ones() {
    let mut cluster = Cluster::new(2, 3);
    let ready =
        |cluster: &Cluster| cluster.nodes[&id(1)].engine.snapshot().chains[&chain()].nonces_ready;
    let (from, request) = requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    assert!(ready(&cluster) > 1);
    let body = AnswerBody::Failed(Failure::UnknownNonce);
    let answer = Answer { session: request.session, sets: vec![0], body };
    cluster.deliver(from, id(1), Message::Answer(answer));
    assert_eq!(ready(&cluster), 0, "those that wait are forgotten");
    cluster.run();
    assert!(ready(&cluster) > 1);
}

#[test]
fn an_answer_to_another_members_forwarded_request_is_not_taken() {
    let mut cluster = Cluster::new(2, 3);
    let ticket = cluster.ask(id(2), prevote(5, 1, 6), None);
    let forward = cluster.wire.iter().find_map(|(_, _, message)| match message {
        Message::Forward(forward) => Some(forward.id),
        _ => None,
    });
    let outcome = Ok(Verdict::NotNow("made up".to_owned()));
    let lie = Message::Forwarded(Forwarded { id: forward.unwrap(), outcome });
    say(&mut cluster, 3, 2, lie);
    assert_eq!(known_for(&cluster, 2, 3, Misbehaviour::UnaskedAnswer), 1);
    is_signed(&cluster.reply(id(2), ticket).expect("no reply").verdict);
}

#[test]
fn an_answer_that_comes_late_is_no_answer_to_nothing() {
    let mut cluster = Cluster::new(2, 3);
    cluster.catch =
        Some(Box::new(|from, _, message| from == id(2) && matches!(message, Message::Answer(_))));
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(100));
    is_signed(&cluster.reply(id(1), ticket).expect("no reply").verdict);
    cluster.catch = None;
    let held: Vec<_> = cluster.held.drain(..).collect();
    assert!(!held.is_empty());
    cluster.wire.extend(held);
    cluster.run();
    assert!(known_for(&cluster, 1, 2, Misbehaviour::Late) >= 1);
}

/// Commitments that member 2 sends to the leader, which has none of it.
fn commitments_of_the_cheat(bad: Vec<RawCommitment>) -> Cluster {
    let mut cluster = Cluster::new(2, 3);
    cluster.cut(id(1), id(2));
    cluster.lose = Some(|message| matches!(message, Message::Commitments(_)));
    cluster.connect(id(1), id(2));
    cluster.run();
    say(&mut cluster, 2, 1, Message::Commitments(bad));
    cluster
}

pub(super) fn raw(
    hiding: curve25519_dalek::EdwardsPoint,
    binding: curve25519_dalek::EdwardsPoint,
) -> RawCommitment {
    let bytes = [hiding.compress().to_bytes(), binding.compress().to_bytes()].concat();
    RawCommitment(bytes.try_into().unwrap())
}

#[test]
fn commitments_that_are_none_are_named_and_their_sender_done_without() {
    let good = ED25519_BASEPOINT_POINT;
    for bad in [
        raw(EIGHT_TORSION[0], good),
        raw(good, EIGHT_TORSION[0]),
        raw(EIGHT_TORSION[1], good),
        raw(good, EIGHT_TORSION[4]),
        RawCommitment([0xff; 64]),
    ] {
        let mut cluster = commitments_of_the_cheat(vec![bad]);
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        is_signed(&reply.verdict);
        assert_eq!(reply.trace.signers, [id(1), id(3)]);
        assert_eq!(known_for(&cluster, 1, 2, Misbehaviour::BadCommitment), 1);
    }
}

#[test]
fn one_bad_commitment_costs_its_sender_all_that_wait_and_nobody_time() {
    let bad = (0..=255).map(|byte| RawCommitment([byte; 64])).collect();
    let mut cluster = commitments_of_the_cheat(bad);
    cluster.fill_pools();
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    is_signed(&reply.verdict);
    assert_eq!(known_for(&cluster, 1, 2, Misbehaviour::BadCommitment), 1);
}

#[test]
fn commitments_that_have_come_before_are_not_taken_again() {
    let mut cluster = Cluster::new(2, 3);
    let request = requests(&mut cluster, prevote(5, 1, 6)).remove(0).1;
    let used: Vec<RawCommitment> =
        request.sets[0].signers.values().map(|signer| signer.commitment).collect();
    // Its own and the leader's, which it has learned from the share request.
    say(&mut cluster, 2, 1, Message::Commitments(used[1..].to_vec()));
    assert_eq!(known_for(&cluster, 1, 2, Misbehaviour::ReplayedCommitment), 1);
    let fresh = raw(ED25519_BASEPOINT_POINT, ED25519_BASEPOINT_POINT);
    say(&mut cluster, 2, 1, Message::Commitments(vec![fresh, fresh]));
    assert_eq!(known_for(&cluster, 1, 2, Misbehaviour::ReplayedCommitment), 2);
    say(&mut cluster, 3, 1, Message::Commitments(vec![fresh]));
    assert_eq!(faults(&cluster, 1, 3)[&Misbehaviour::ReplayedCommitment], 1);
}

#[test]
fn commitments_beyond_what_is_kept_are_dropped() {
    let mut cluster = Cluster::new(2, 3);
    for number in 0..40_u8 {
        let many = (0..=255_u8)
            .map(|byte| RawCommitment([[number, byte]; 32].concat().try_into().unwrap()));
        let many = many.collect();
        cluster.deliver(id(2), id(1), Message::Commitments(many));
    }
    assert_eq!(faults(&cluster, 1, 2)[&Misbehaviour::TooManyCommitments], 40);
    assert!(cluster.nodes[&id(1)].engine.snapshot().chains[&chain()].nonces_ready <= 256);
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    is_signed(&reply.verdict);
}

#[test]
fn who_asks_for_many_nonces_gets_a_few_at_a_time_and_no_more_than_two_pools_hold() {
    let mut cluster = Cluster::new(2, 3);
    let mut made = Vec::new();
    for _ in 0..20 {
        cluster.deliver(id(2), id(1), Message::NeedCommitments(u32::MAX));
        made.extend(cluster.wire.drain(..).map(|(_, _, message)| match message {
            Message::Commitments(list) => list.len(),
            other => panic!("{other:?}"),
        }));
    }
    assert_eq!(made, [8; 9]);
}

#[test]
fn an_approval_of_other_bytes_is_named_and_the_others_approvals_suffice() {
    let mut cluster = Cluster::whole(3);
    cluster.tamper = Some(|message, from, _| {
        if let (Message::Answer(answer), true) = (message, from == id(2))
            && let AnswerBody::Approval(approval) = &mut answer.body
        {
            approval.content[0] ^= 1;
        }
    });
    for height in 1..5 {
        let reply = cluster.answer(id(1), prevote(height, 1, 6), None);
        is_signed(&reply.verdict);
        assert_eq!(reply.trace.signers, [id(1), id(3)]);
    }
    assert_eq!(known_for(&cluster, 1, 2, Misbehaviour::WrongApproval), 4);
}

#[test]
fn a_leader_that_passes_on_wrong_signatures_is_gone_around_for_a_while() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(|message, from, _| {
        if let (Message::Forwarded(forwarded), true) = (message, from == id(1))
            && let Ok(Verdict::Signed(Signed { timestamp, .. })) = &mut forwarded.outcome
        {
            *timestamp = Timestamp::GO_ZERO;
        }
    });
    for height in 1..10 {
        let reply = cluster.answer(id(3), prevote(height, 1, 6), None);
        is_signed(&reply.verdict);
        assert_eq!(reply.coordinator, id(2), "the deputy");
    }
    assert_eq!(known_for(&cluster, 3, 1, Misbehaviour::WrongSignature), 1, "asked once");
    cluster.pass(Duration::from_secs(11));
    cluster.tamper = None;
    let reply = cluster.answer(id(3), prevote(50, 1, 6), None);
    is_signed(&reply.verdict);
    assert_eq!(reply.coordinator, id(1), "it is tried again");
}

#[test]
fn a_wrong_signature_that_is_passed_on_again_and_again_sends_the_request_elsewhere_once() {
    let mut cluster = Cluster::new(2, 3);
    cluster.hold_back(|_, to, message| {
        (to == id(3) && matches!(message, Message::Forwarded(_)))
            || (to == id(2) && matches!(message, Message::Forward(_)))
    });
    cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.run();
    let (_, _, mut answer) = cluster.held.pop().unwrap();
    let Message::Forwarded(forwarded) = &mut answer else { panic!("{answer:?}") };
    let Ok(Verdict::Signed(signed)) = &mut forwarded.outcome else { panic!("{forwarded:?}") };
    signed.timestamp = Timestamp::GO_ZERO;
    for _ in 0..5 {
        cluster.deliver(id(1), id(3), answer.clone());
        cluster.run();
    }
    assert_eq!(cluster.held.len(), 1, "to the deputy: {:?}", cluster.held);
}

#[test]
fn a_reported_signature_that_does_not_verify_is_named() {
    let mut cluster = Cluster::new(2, 3);
    let signature = Some(Signature::new(Algorithm::Ed25519, [7; 64]));
    let (chain, key, fields) = (chain(), cluster.key.id, Some(prevote(5, 1, 6)));
    let report = Report { fields, signature, ..Report::of(chain, key) };
    say(&mut cluster, 2, 1, Message::Watermark(report));
    assert_eq!(known_for(&cluster, 1, 2, Misbehaviour::WrongSignature), 1);
}

#[test]
fn nothing_that_a_member_says_it_has_begun_is_signed_in_the_place_of_what_was_asked() {
    for (begun, asked) in
        [(prevote(5, 2, 6), prevote(5, 1, 6)), (proposal(5, 1, 9), proposal(5, 1, 6))]
    {
        let mut cluster = Cluster::new(2, 3);
        let (key, fields, signature) = (cluster.key.id, Some(begun), None);
        let report = Report { fields, signature, ..Report::of(chain(), key) };
        say(&mut cluster, 2, 1, Message::Watermark(report));
        let verdict = cluster.answer(id(1), asked.clone(), None).verdict;
        let Verdict::Signed(signed) = verdict else { panic!("{verdict:?}") };
        assert_eq!(signed.timestamp, asked.timestamp());
        let signature = signed.signature.as_bytes().try_into().unwrap();
        cluster.assert_verifies(&sign_bytes(&chain(), &asked), signature);
    }
}

#[test]
fn orders_with_used_nonces_and_orders_that_make_no_sense_are_put_down_to_their_coordinator() {
    let mut cluster = Cluster::new(2, 3);
    let (to, request) = requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let at = to.get().into();
    say(&mut cluster, 1, at, Message::ShareRequest(request.clone()));
    say(&mut cluster, 1, at, Message::ShareRequest(request));
    assert_eq!(known_for(&cluster, at, 1, Misbehaviour::UnknownNonce), 1);

    let mut cluster = Cluster::new(2, 3);
    let (to, mut request) = requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let at: u64 = to.get().into();
    request.sets[0].signers.remove(&id(1));
    say(&mut cluster, 1, at, Message::ShareRequest(request));
    assert_eq!(known_for(&cluster, at, 1, Misbehaviour::WrongOrder), 1);

    // Points of others in a set that are none: seen when the share is computed.
    let mut cluster = Cluster::new(2, 3);
    let (to, mut request) = requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let at: u64 = to.get().into();
    let signer = request.sets[0].signers.get_mut(&id(1)).unwrap();
    signer.commitment = raw(EIGHT_TORSION[1], ED25519_BASEPOINT_POINT);
    say(&mut cluster, 1, at, Message::ShareRequest(request));
    assert_eq!(known_for(&cluster, at, 1, Misbehaviour::WrongOrder), 1);
}

#[test]
fn an_order_far_ahead_is_put_down_to_its_coordinator_and_burns_nothing() {
    let mut cluster = Cluster::new(2, 3);
    is_signed(&cluster.answer(id(1), prevote(5, 1, 6), None).verdict);
    let (to, mut request) = requests(&mut cluster, prevote(6, 1, 6)).remove(0);
    let at = to.get().into();
    request.fields = prevote(5 + 10_001, 1, 6);
    say(&mut cluster, 1, at, Message::ShareRequest(request));
    assert_eq!(known_for(&cluster, at, 1, Misbehaviour::HeightJump), 1);
    let record = cluster.nodes[&to].file.record();
    assert_eq!(record.hrs(), Some(prevote(5, 1, 6).hrs()));
}

#[test]
fn raw_bytes_that_are_forbidden_are_put_down_to_their_coordinator() {
    let on = Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    let mut cluster =
        Cluster::speaking(2, 3, |me| if me == id(1) { on } else { Dialect::default() });
    let reply = cluster.answer_raw(id(1), RawMessage::Plain(b"hello, world".to_vec()));
    assert!(matches!(reply.verdict, RawVerdict::Refused(_)), "{:?}", reply.verdict);
    for at in [2, 3] {
        assert_eq!(faults(&cluster, at, 1)[&Misbehaviour::ForbiddenBytes], 1);
    }
}

#[test]
fn a_member_that_floods_with_orders_takes_no_place_from_the_others() {
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(2)).unwrap().slow_disk = true;
    let fields = prevote(5, 1, 6);
    let asked: BTreeMap<_, _> =
        cluster.members.iter().map(|&it| (it, super::cluster::incarnation(it))).collect();
    let (key, setup) = (cluster.key.id, cluster.key.setup);
    for number in 0..300_u128 {
        let session = SessionId(number.to_be_bytes());
        let (chain, fields, asked) = (chain(), fields.clone(), asked.clone());
        let ask = ApprovalRequest { session, chain, key, setup, fields, extension: None, asked };
        cluster.deliver(id(3), id(2), Message::ApprovalRequest(ask));
    }
    assert_eq!(faults(&cluster, 2, 3)[&Misbehaviour::TooMuch], 300 - 256);
    cluster.wire.clear();
    // Member 3 does no more; the leader's request waits for the same write.
    cluster.deaf.insert(id(3));
    let ticket = cluster.ask(id(1), fields, None);
    cluster.run();
    assert!(cluster.failures.is_empty(), "{:?}", cluster.failures);
    cluster.write_all(id(2));
    cluster.run();
    is_signed(&cluster.reply(id(1), ticket).expect("no reply").verdict);
}

#[test]
fn a_member_that_floods_with_requests_takes_no_place_from_the_others() {
    let mut cluster = Cluster::new(2, 3);
    // Nobody answers the leader: all requests wait. Two flood it, with more than one may.
    cluster.deaf.extend([id(2), id(3)]);
    for number in 0..200 {
        for from in [2, 3] {
            let forward = Forward {
                id: RequestId(number),
                chain: chain(),
                fields: precommit(5, 1, 6),
                extension: Some(crate::privval::Extension::new(number.to_be_bytes().to_vec())),
                deadline_ms: 900,
                deputy: true,
            };
            cluster.deliver(id(from), id(1), Message::Forward(forward));
        }
    }
    for from in [2, 3] {
        assert!(faults(&cluster, 1, from)[&Misbehaviour::TooMuch] >= 200 - 64);
    }
    let ticket = cluster.ask(id(1), precommit(5, 1, 6), Some(b"mine"));
    cluster.run();
    assert!(cluster.reply(id(1), ticket).is_none(), "it has a place");
}

#[test]
fn a_member_that_refuses_what_the_others_sign_is_asked_last() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(|message, from, _| {
        if let (Message::Answer(answer), true) = (message, from == id(2)) {
            let hrs = prevote(5, 1, 6).hrs();
            answer.body = AnswerBody::Denied(crate::watermark::Denial::BytesUnknown { hrs });
        }
    });
    let sets: Vec<u32> = (1..20)
        .map(|height| {
            let reply = cluster.answer(id(1), prevote(height, 1, 6), None);
            is_signed(&reply.verdict);
            cluster.fill_pools();
            reply.trace.sets
        })
        .collect();
    assert_eq!(sets[3..], [1; 16], "{sets:?}");
    assert_eq!(known_for(&cluster, 1, 2, Misbehaviour::Refusal), 3);
}

/// Members 2 to `last` say no to everything.
fn deny(message: &mut Message, from: MemberId, last: u64) {
    if let (Message::Answer(answer), true) = (message, (id(2)..=id(last)).contains(&from)) {
        let hrs = prevote(5, 1, 6).hrs();
        answer.body = AnswerBody::Denied(crate::watermark::Denial::BytesUnknown { hrs });
    }
}

#[test]
fn as_many_members_as_can_be_done_without_deny_nothing_and_one_more_do() {
    for mut cluster in [Cluster::new(3, 5), Cluster::whole(5)] {
        cluster.tamper = Some(|message, from, _| deny(message, from, 3));
        is_signed(&cluster.answer(id(1), prevote(5, 1, 6), None).verdict);
        cluster.tamper = Some(|message, from, _| deny(message, from, 4));
        let verdict = cluster.answer(id(1), prevote(6, 1, 6), None).verdict;
        assert!(matches!(verdict, Verdict::Denied(_)), "{verdict:?}");
    }
}

#[test]
fn nobody_is_blamed_where_nobody_cheats() {
    let blamed = |cluster: &Cluster| -> BTreeSet<(MemberId, Misbehaviour)> {
        let all = cluster.nodes.values().flat_map(|node| node.engine.snapshot().faults);
        all.map(|(of, _)| of).collect()
    };
    for mut cluster in [Cluster::new(2, 3), Cluster::new(3, 5), Cluster::whole(3)] {
        for height in 1..20 {
            for at in [1, 2, 3] {
                let reply = cluster.answer(id(at), precommit(height, 1, at as i64), Some(b"ext"));
                is_signed(&reply.verdict);
            }
            let reply = cluster.answer(id(2), prevote(height, 2, 6), None);
            assert!(matches!(reply.verdict, Verdict::Denied(_)));
            cluster.lead(Some(id(1 + u64::try_from(height).unwrap() % 3)));
            cluster.pass(Duration::from_millis(300));
        }
        assert_eq!(blamed(&cluster), BTreeSet::new());
    }
}
