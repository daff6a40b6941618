//! Malicious cosigners. Each kind of misbehaviour is detected and attributed only to its author,
//! and the other cosigners still sign.
//!
//! Cosigner 1 is the leader. It asks a set of t cosigners for shares, and opens another set if that
//! one fails. With a whole key, it asks for approvals instead. Votes are written as
//! `prevote(height, block, seconds)`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cosigner_core::frost::{RawCommitment, RawShare};
use cosigner_core::privval::{Dialect, Fields, RawBytes, RawMessage, Version, sign_bytes};
use cosigner_core::types::{Algorithm, MemberId, Signature, Timestamp};
use curve25519_dalek::constants::{ED25519_BASEPOINT_POINT, EIGHT_TORSION};

use super::cluster::{Cluster, chain, id, precommit, prevote, proposal};
use crate::protocol::{
    Answer, AnswerBody, ApprovalRequest, Failure, Forward, Forwarded, Message, Misbehaviour, Part,
    RawAnswer, RawAnswerBody, Report, RequestId, SessionId, SetShare, ShareRequest, Signed,
};
use crate::signing::{RawVerdict, SignVerdict};

type Faults = BTreeMap<Misbehaviour, u64>;

/// The misbehaviour that cosigner `at` has recorded against cosigner `of`, counted by kind.
pub(super) fn faults(cluster: &Cluster, at: u64, of: u64) -> Faults {
    let faults = cluster.cosigners[&id(at)].engine.snapshot().faults;
    let of = faults.into_iter().filter(|((member, _), _)| *member == id(of));
    of.map(|((_, kind), count)| (kind, count)).collect()
}

/// Asserts that `at` has recorded only `kind` against `culprit`, and that no honest cosigner blames
/// anyone else. Returns the count.
#[track_caller]
pub(super) fn assert_blamed_for(
    cluster: &Cluster,
    at: u64,
    culprit: u64,
    kind: Misbehaviour,
) -> u64 {
    for (&seat, cosigner) in cluster.cosigners.iter().filter(|(seat, _)| **seat != id(culprit)) {
        for ((member, kind), count) in cosigner.engine.snapshot().faults {
            assert!(member == id(culprit), "{seat} blames {member}: {kind:?} {count}");
        }
    }
    let faults = faults(cluster, at, culprit);
    assert_eq!(faults.keys().copied().collect::<Vec<_>>(), [kind]);
    faults[&kind]
}

#[track_caller]
pub(super) fn assert_is_signed(verdict: &SignVerdict) {
    assert!(matches!(verdict, SignVerdict::Signed(_) | SignVerdict::Repeated(_)), "{verdict:?}");
}

/// Delivers a message, and runs until the cluster is idle.
pub(super) fn inject(cluster: &mut Cluster, from: u64, to: u64, message: Message) {
    cluster.deliver(id(from), id(to), message);
    cluster.run();
}

/// Requests a signature at cosigner 1, and intercepts the share requests that it sends.
pub(super) fn requests(cluster: &mut Cluster, fields: Fields) -> Vec<(MemberId, ShareRequest)> {
    cluster.ask(id(1), fields, None);
    let requests = cluster.wire.drain(..).filter_map(|(_, to, message)| match message {
        Message::ShareRequest(request) => Some((to, request)),
        _ => None,
    });
    requests.collect()
}

/// Corrupts every share that cosigner 2 sends.
pub(super) fn corrupt_shares(message: &mut Message, from: MemberId, _: MemberId) {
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

/// A cosigner that sends invalid shares is blamed, and is avoided for a longer period each time.
#[test]
fn invalid_share_sender_is_blamed_and_avoided_with_backoff() {
    for (t, n) in [(2, 3), (3, 4), (3, 5)] {
        let mut cluster = Cluster::new(t, n);
        cluster.tamper = Some(corrupt_shares);

        let mut blamed_at = Vec::new();
        for second in 1..120 {
            let reply = cluster.answer(id(1), prevote(second, 1, 6), None);
            assert_is_signed(&reply.verdict);
            assert!(!reply.trace.signers.contains(&id(2)));
            if !reply.trace.culprits.is_empty() {
                assert_eq!(reply.trace.culprits, [id(2)]);
                blamed_at.push(second);
            }
            cluster.advance(Duration::from_secs(1));
            cluster.fill_pools();
        }

        let blame_count = assert_blamed_for(&cluster, 1, 2, Misbehaviour::WrongShare);
        assert_eq!(blame_count, blamed_at.len() as u64);
        let gaps: Vec<i64> = blamed_at.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(gaps.windows(2).all(|pair| pair[0] < pair[1]), "{blamed_at:?}");
        assert!((3..=7).contains(&blamed_at.len()), "{blamed_at:?}");
    }
}

/// Reconnecting does not end the penalty for an invalid share.
#[test]
fn reconnecting_does_not_clear_the_invalid_share_penalty() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(corrupt_shares);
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
fn invalid_raw_bytes_share_is_attributed_to_its_sender() {
    let dialect =
        Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    let mut cluster = Cluster::with_dialects(2, 3, |_| dialect);
    cluster.tamper = Some(corrupt_shares);
    let reply = cluster.answer_raw(id(1), RawMessage::Plain(b"hello, world".to_vec()));
    assert!(matches!(reply.verdict, RawVerdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::WrongShare), 1);
}

#[test]
fn unsolicited_answers_do_not_affect_a_vote() {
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
    let asked = to.get().into();
    let other = if to == id(2) { 3 } else { 2 };

    let shares = |session, set| {
        let shares = vec![SetShare { set, part: Part::Vote, share: RawShare([1; 32]) }];
        let body = AnswerBody::Shares(shares);
        Message::Answer(Answer { session, sets: vec![set], body })
    };
    // The second session ID contains a counter value that this coordinator has also used.
    let unknown_session = SessionId([9; 16]);
    let colliding_session = SessionId(1_u128.to_be_bytes());
    let raw = |session| {
        let body = RawAnswerBody::Shares(vec![]);
        Message::RawAnswer(RawAnswer { session, sets: vec![], body })
    };
    let forwarded =
        Forwarded { id: RequestId(77), outcome: Ok(SignVerdict::NotNow(String::new())) };

    for message in [
        shares(unknown_session, 0),
        shares(session, 0),
        raw(colliding_session),
        Message::Forwarded(forwarded),
        Message::Answer(Answer {
            session,
            sets: vec![],
            body: AnswerBody::Denied(cosigner_core::watermark::Denial::BytesUnknown {
                hrs: prevote(5, 1, 6).hrs(),
            }),
        }),
    ] {
        inject(&mut cluster, other, 1, message);
    }
    assert_eq!(assert_blamed_for(&cluster, 1, other, Misbehaviour::UnaskedAnswer), 5);

    // A cosigner that was asked cannot contribute to a set that it is not in, either.
    inject(&mut cluster, asked, 1, shares(session, 7));
    assert_eq!(faults(&cluster, 1, asked)[&Misbehaviour::UnaskedAnswer], 1);

    cluster.wire.extend(in_flight);
    cluster.run();
    let reply = cluster.reply(id(1), ticket).expect("no reply");
    assert_is_signed(&reply.verdict);
    assert_eq!((reply.trace.sets, reply.trace.culprits.len()), (1, 0));
}

/// A failure aborts only the signing sets that contain its sender.
#[test]
fn failure_aborts_only_the_sets_containing_its_sender() {
    for failure in [Failure::State, Failure::Busy] {
        let mut cluster = Cluster::new(3, 5);
        cluster.unresponsive = [2, 4].map(id).into();
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        // Cosigner 2 is late, so the leader opens a second set with cosigner 4.
        cluster.advance(Duration::from_millis(15));

        let session = cluster.held.iter().find_map(|(_, _, message)| match message {
            Message::ShareRequest(request) => Some(request.session),
            _ => None,
        });
        let session = session.unwrap();
        let body = AnswerBody::Failed(failure);
        let answer = Message::Answer(Answer { session, sets: vec![0, 1], body });
        inject(&mut cluster, 2, 1, answer.clone());
        inject(&mut cluster, 2, 1, answer);

        cluster.unresponsive = [id(2)].into();
        cluster.wire.extend(std::mem::take(&mut cluster.held));
        cluster.run();
        let reply = cluster.reply(id(1), ticket).expect("no reply");
        assert_is_signed(&reply.verdict);
        assert_eq!((reply.trace.sets, reply.trace.signers), (2, [1, 3, 4].map(id).to_vec()));
    }
}

/// After `UnknownNonce`, the coordinator discards that cosigner's commitments and requests new
/// ones.
#[test]
fn unknown_nonce_failure_refreshes_the_peers_commitments() {
    let mut cluster = Cluster::new(2, 3);
    let ready = |cluster: &Cluster| {
        cluster.cosigners[&id(1)].engine.snapshot().chains[&chain()].nonces_ready
    };
    let (from, request) = requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    assert!(ready(&cluster) > 1);

    let body = AnswerBody::Failed(Failure::UnknownNonce);
    let answer = Answer { session: request.session, sets: vec![0], body };
    cluster.deliver(from, id(1), Message::Answer(answer));
    assert_eq!(ready(&cluster), 0, "queued commitments must be discarded");

    cluster.run();
    assert!(ready(&cluster) > 1);
}

#[test]
fn forwarded_answer_from_the_wrong_peer_is_rejected() {
    let mut cluster = Cluster::new(2, 3);
    let ticket = cluster.ask(id(2), prevote(5, 1, 6), None);
    let forward = cluster.wire.iter().find_map(|(_, _, message)| match message {
        Message::Forward(forward) => Some(forward.id),
        _ => None,
    });

    let outcome = Ok(SignVerdict::NotNow("made up".to_owned()));
    let forgery = Message::Forwarded(Forwarded { id: forward.unwrap(), outcome });
    inject(&mut cluster, 3, 2, forgery);
    assert_eq!(assert_blamed_for(&cluster, 2, 3, Misbehaviour::UnaskedAnswer), 1);
    assert_is_signed(&cluster.reply(id(2), ticket).expect("no reply").verdict);
}

/// A late answer counts as late, and not as unsolicited.
#[test]
fn late_answer_is_not_counted_as_unsolicited() {
    let mut cluster = Cluster::new(2, 3);
    cluster.hold_filter =
        Some(Box::new(|from, _, message| from == id(2) && matches!(message, Message::Answer(_))));
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(100));
    assert_is_signed(&cluster.reply(id(1), ticket).expect("no reply").verdict);

    cluster.hold_filter = None;
    let held: Vec<_> = cluster.held.drain(..).collect();
    assert!(!held.is_empty());
    cluster.wire.extend(held);
    cluster.run();
    assert!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::Late) >= 1);
}

/// A cluster in which the leader has received only these commitments from cosigner 2.
fn with_injected_commitments(bad: Vec<RawCommitment>) -> Cluster {
    let mut cluster = Cluster::new(2, 3);
    cluster.cut(id(1), id(2));
    cluster.drop_filter = Some(|message| matches!(message, Message::Commitments(_)));
    cluster.connect(id(1), id(2));
    cluster.run();
    inject(&mut cluster, 2, 1, Message::Commitments(bad));
    cluster
}

pub(super) fn commitment_from_points(
    hiding: curve25519_dalek::EdwardsPoint,
    binding: curve25519_dalek::EdwardsPoint,
) -> RawCommitment {
    let bytes = [hiding.compress().to_bytes(), binding.compress().to_bytes()].concat();
    RawCommitment(bytes.try_into().unwrap())
}

/// Invalid commitments are attributed to their sender, and the vote is signed without that
/// cosigner.
#[test]
fn invalid_commitment_sender_is_blamed_and_excluded() {
    let good = ED25519_BASEPOINT_POINT;
    for bad in [
        commitment_from_points(EIGHT_TORSION[0], good),
        commitment_from_points(good, EIGHT_TORSION[0]),
        commitment_from_points(EIGHT_TORSION[1], good),
        commitment_from_points(good, EIGHT_TORSION[4]),
        RawCommitment([0xff; 64]),
    ] {
        let mut cluster = with_injected_commitments(vec![bad]);
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        assert_is_signed(&reply.verdict);
        assert_eq!(reply.trace.signers, [id(1), id(3)]);
        assert_eq!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::BadCommitment), 1);
    }
}

/// The first invalid commitment discards the sender's whole queue, so the rest are never decoded.
#[test]
fn invalid_commitment_discards_the_senders_whole_queue() {
    let bad = (0..=255).map(|byte| RawCommitment([byte; 64])).collect();
    let mut cluster = with_injected_commitments(bad);
    cluster.fill_pools();
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert_is_signed(&reply.verdict);
    assert_eq!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::BadCommitment), 1);
}

#[test]
fn replayed_commitments_are_rejected() {
    let mut cluster = Cluster::new(2, 3);
    let request = requests(&mut cluster, prevote(5, 1, 6)).remove(0).1;
    let used: Vec<RawCommitment> =
        request.sets[0].signers.values().map(|signer| signer.commitment).collect();

    // Cosigner 2 replays its own commitment from the share request.
    inject(&mut cluster, 2, 1, Message::Commitments(used[1..].to_vec()));
    assert_eq!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::ReplayedCommitment), 1);

    let fresh = commitment_from_points(ED25519_BASEPOINT_POINT, ED25519_BASEPOINT_POINT);
    inject(&mut cluster, 2, 1, Message::Commitments(vec![fresh, fresh]));
    assert_eq!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::ReplayedCommitment), 2);

    inject(&mut cluster, 3, 1, Message::Commitments(vec![fresh]));
    assert_eq!(faults(&cluster, 1, 3)[&Misbehaviour::ReplayedCommitment], 1);
}

#[test]
fn commitments_beyond_the_pool_limit_are_dropped() {
    let mut cluster = Cluster::new(2, 3);
    for number in 0..40_u8 {
        let many = (0..=255_u8)
            .map(|byte| RawCommitment([[number, byte]; 32].concat().try_into().unwrap()));
        let many = many.collect();
        cluster.deliver(id(2), id(1), Message::Commitments(many));
    }

    assert_eq!(faults(&cluster, 1, 2)[&Misbehaviour::TooManyCommitments], 40);
    assert!(cluster.cosigners[&id(1)].engine.snapshot().chains[&chain()].nonces_ready <= 256);
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert_is_signed(&reply.verdict);
}

/// A peer that requests unlimited nonces gets them in small batches, up to a fixed total.
#[test]
fn nonce_requests_are_served_in_batches_up_to_a_limit() {
    let mut cluster = Cluster::new(2, 3);
    let mut batch_sizes = Vec::new();

    for _ in 0..20 {
        cluster.deliver(id(2), id(1), Message::NeedCommitments(u32::MAX));
        batch_sizes.extend(cluster.wire.drain(..).map(|(_, _, message)| match message {
            Message::Commitments(list) => list.len(),
            other => panic!("{other:?}"),
        }));
    }

    assert_eq!(batch_sizes, [8; 9]);
}

#[test]
fn approval_of_other_content_is_blamed_and_the_vote_is_signed() {
    let mut cluster = Cluster::whole(3);
    cluster.tamper = Some(|message, from, _| {
        if from == id(2)
            && let Message::Answer(answer) = message
            && let AnswerBody::Approval(approval) = &mut answer.body
        {
            approval.content[0] ^= 1;
        }
    });

    for height in 1..5 {
        let reply = cluster.answer(id(1), prevote(height, 1, 6), None);
        assert_is_signed(&reply.verdict);
        assert_eq!(reply.trace.signers, [id(1), id(3)]);
    }
    assert_eq!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::WrongApproval), 4);
}

/// A leader that returns an invalid signature is avoided for a while, and then tried again.
#[test]
fn leader_returning_invalid_signatures_is_temporarily_bypassed() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(|message, from, _| {
        if from == id(1)
            && let Message::Forwarded(forwarded) = message
            && let Ok(SignVerdict::Signed(Signed { timestamp, .. })) = &mut forwarded.outcome
        {
            *timestamp = Timestamp::GO_ZERO;
        }
    });

    for height in 1..10 {
        let reply = cluster.answer(id(3), prevote(height, 1, 6), None);
        assert_is_signed(&reply.verdict);
        assert_eq!(reply.coordinator, id(2), "the deputy");
    }
    assert_eq!(assert_blamed_for(&cluster, 3, 1, Misbehaviour::WrongSignature), 1, "asked once");

    cluster.advance(Duration::from_secs(11));
    cluster.tamper = None;
    let reply = cluster.answer(id(3), prevote(50, 1, 6), None);
    assert_is_signed(&reply.verdict);
    assert_eq!(reply.coordinator, id(1), "the leader must be retried");
}

/// Duplicates of an invalid answer cause only one retry at the deputy.
#[test]
fn duplicate_invalid_signatures_cause_only_one_retry() {
    let mut cluster = Cluster::new(2, 3);
    cluster.hold_back(|_, to, message| {
        (to == id(3) && matches!(message, Message::Forwarded(_)))
            || (to == id(2) && matches!(message, Message::Forward(_)))
    });
    cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.run();

    let (_, _, mut answer) = cluster.held.pop().unwrap();
    let Message::Forwarded(forwarded) = &mut answer else { panic!("{answer:?}") };
    let Ok(SignVerdict::Signed(signed)) = &mut forwarded.outcome else { panic!("{forwarded:?}") };
    signed.timestamp = Timestamp::GO_ZERO;

    for _ in 0..5 {
        cluster.deliver(id(1), id(3), answer.clone());
        cluster.run();
    }
    assert_eq!(cluster.held.len(), 1, "to the deputy: {:?}", cluster.held);
}

#[test]
fn invalid_signature_in_a_report_is_attributed_to_its_sender() {
    let mut cluster = Cluster::new(2, 3);
    let signature = Some(Signature::new(Algorithm::Ed25519, [7; 64]));
    let chain = chain();
    let key = cluster.key.id;
    let fields = Some(prevote(5, 1, 6));
    let report = Report { fields, signature, ..Report::new(chain, key) };
    inject(&mut cluster, 2, 1, Message::Watermark(report));
    assert_eq!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::WrongSignature), 1);
}

/// A peer's report of an unfinished request cannot replace the requested block, or a proposal's
/// timestamp.
#[test]
fn peer_report_cannot_replace_the_requested_content() {
    for (reported, asked) in
        [(prevote(5, 2, 6), prevote(5, 1, 6)), (proposal(5, 1, 9), proposal(5, 1, 6))]
    {
        let mut cluster = Cluster::new(2, 3);
        let key = cluster.key.id;
        let fields = Some(reported);
        let signature = None;
        let report = Report { fields, signature, ..Report::new(chain(), key) };
        inject(&mut cluster, 2, 1, Message::Watermark(report));

        let verdict = cluster.answer(id(1), asked.clone(), None).verdict;
        let SignVerdict::Signed(signed) = verdict else { panic!("{verdict:?}") };
        assert_eq!(signed.timestamp, asked.timestamp());
        let signature = signed.signature.as_bytes().try_into().unwrap();
        cluster.assert_verifies(&sign_bytes(&chain(), &asked), signature);
    }
}

/// Share requests with used nonces or malformed sets are attributed to their coordinator.
#[test]
fn coordinator_is_blamed_for_used_nonces_and_malformed_requests() {
    let mut cluster = Cluster::new(2, 3);
    let (to, request) = requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let at = to.get().into();
    inject(&mut cluster, 1, at, Message::ShareRequest(request.clone()));
    inject(&mut cluster, 1, at, Message::ShareRequest(request));
    assert_eq!(assert_blamed_for(&cluster, at, 1, Misbehaviour::UnknownNonce), 1);

    let mut cluster = Cluster::new(2, 3);
    let (to, mut request) = requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let at: u64 = to.get().into();
    request.sets[0].signers.remove(&id(1));
    inject(&mut cluster, 1, at, Message::ShareRequest(request));
    assert_eq!(assert_blamed_for(&cluster, at, 1, Misbehaviour::InvalidRequest), 1);

    // Another signer's invalid commitment is detected only when the share is computed.
    let mut cluster = Cluster::new(2, 3);
    let (to, mut request) = requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let at: u64 = to.get().into();
    let signer = request.sets[0].signers.get_mut(&id(1)).unwrap();
    signer.commitment = commitment_from_points(EIGHT_TORSION[1], ED25519_BASEPOINT_POINT);
    inject(&mut cluster, 1, at, Message::ShareRequest(request));
    assert_eq!(assert_blamed_for(&cluster, at, 1, Misbehaviour::InvalidRequest), 1);
}

/// A share request far above the watermark is attributed to its coordinator, and does not raise the
/// watermark.
#[test]
fn share_request_height_jump_is_blamed_and_not_recorded() {
    let mut cluster = Cluster::new(2, 3);
    assert_is_signed(&cluster.answer(id(1), prevote(5, 1, 6), None).verdict);

    let (to, mut request) = requests(&mut cluster, prevote(6, 1, 6)).remove(0);
    let at = to.get().into();
    request.fields = prevote(5 + 10_001, 1, 6);
    inject(&mut cluster, 1, at, Message::ShareRequest(request));

    assert_eq!(assert_blamed_for(&cluster, at, 1, Misbehaviour::HeightJump), 1);
    let record = cluster.cosigners[&to].file.record();
    assert_eq!(record.hrs(), Some(prevote(5, 1, 6).hrs()));
}

#[test]
fn coordinator_is_blamed_for_forbidden_raw_bytes() {
    let on = Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    let mut cluster =
        Cluster::with_dialects(2, 3, |me| if me == id(1) { on } else { Dialect::default() });
    let reply = cluster.answer_raw(id(1), RawMessage::Plain(b"hello, world".to_vec()));
    assert!(matches!(reply.verdict, RawVerdict::Refused(_)), "{:?}", reply.verdict);
    for at in [2, 3] {
        assert_eq!(faults(&cluster, at, 1)[&Misbehaviour::ForbiddenBytes], 1);
    }
}

/// A peer that floods a cosigner with approval requests uses up only its own quota.
#[test]
fn approval_request_flood_uses_only_the_senders_quota() {
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(2)).unwrap().slow_watermark_writes = true;
    let fields = prevote(5, 1, 6);
    let asked: BTreeMap<_, _> = cluster
        .members
        .iter()
        .map(|&member| (member, super::cluster::incarnation(member)))
        .collect();
    let key = cluster.key.id;
    let setup = cluster.key.setup;

    for number in 0..300_u128 {
        let session = SessionId(number.to_be_bytes());
        let chain = chain();
        let fields = fields.clone();
        let asked = asked.clone();
        let ask = ApprovalRequest { session, chain, key, setup, fields, extension: None, asked };
        cluster.deliver(id(3), id(2), Message::ApprovalRequest(ask));
    }
    assert_eq!(faults(&cluster, 2, 3)[&Misbehaviour::TooManyRequests], 300 - 256);
    cluster.wire.clear();

    // Cosigner 3 falls silent. The leader's request waits for the same write as the flood.
    cluster.unresponsive.insert(id(3));
    let ticket = cluster.ask(id(1), fields, None);
    cluster.run();
    assert!(cluster.observer.failures.is_empty(), "{:?}", cluster.observer.failures);
    cluster.flush_watermark_writes(id(2));
    cluster.run();
    assert_is_signed(&cluster.reply(id(1), ticket).expect("no reply").verdict);
}

/// Peers that flood the leader with forwarded requests do not crowd out the leader's own requests.
#[test]
fn forwarded_request_flood_does_not_block_local_requests() {
    let mut cluster = Cluster::new(2, 3);
    // No peer answers the leader, so all requests stay pending. Both peers exceed their quota.
    cluster.unresponsive.extend([id(2), id(3)]);

    for number in 0..200 {
        for from in [2, 3] {
            let forward = Forward {
                id: RequestId(number),
                chain: chain(),
                fields: precommit(5, 1, 6),
                extension: Some(cosigner_core::privval::Extension::new(
                    number.to_be_bytes().to_vec(),
                )),
                deadline_ms: 900,
                deputy: true,
            };
            cluster.deliver(id(from), id(1), Message::Forward(forward));
        }
    }

    for from in [2, 3] {
        assert!(faults(&cluster, 1, from)[&Misbehaviour::TooManyRequests] >= 200 - 64);
    }

    let ticket = cluster.ask(id(1), precommit(5, 1, 6), Some(b"mine"));
    cluster.run();
    assert!(cluster.reply(id(1), ticket).is_none(), "the local request must be queued");
}

#[test]
fn peer_that_denies_valid_requests_is_asked_last() {
    let mut cluster = Cluster::new(2, 3);
    cluster.answer(id(1), prevote(1, 1, 6), None);
    cluster.tamper = Some(|message, from, _| {
        if from == id(2)
            && let Message::Answer(answer) = message
        {
            let hrs = prevote(5, 1, 6).hrs();
            answer.body =
                AnswerBody::Denied(cosigner_core::watermark::Denial::BytesUnknown { hrs });
        }
    });

    let sets: Vec<u32> = (2..21)
        .map(|height| {
            let reply = cluster.answer(id(1), prevote(height, 1, 6), None);
            assert_is_signed(&reply.verdict);
            cluster.fill_pools();
            reply.trace.sets
        })
        .collect();

    assert_eq!(sets[3..], [1; 16], "{sets:?}");
    assert_eq!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::Refusal), 3);
}

/// Turns the answers of cosigners 2 to `last` into denials.
fn deny(message: &mut Message, from: MemberId, last: u64) {
    if let (Message::Answer(answer), true) = (message, (id(2)..=id(last)).contains(&from)) {
        let hrs = prevote(5, 1, 6).hrs();
        answer.body = AnswerBody::Denied(cosigner_core::watermark::Denial::BytesUnknown { hrs });
    }
}

/// A request is denied only if more than n − t peers deny it, because t signers remain otherwise.
/// This assumes that the coordinator itself allows it.
#[test]
fn request_is_denied_only_by_more_than_n_minus_t_cosigners() {
    for mut cluster in [Cluster::new(3, 5), Cluster::whole(5)] {
        cluster.tamper = Some(|message, from, _| deny(message, from, 3));
        assert_is_signed(&cluster.answer(id(1), prevote(5, 1, 6), None).verdict);
        cluster.tamper = Some(|message, from, _| deny(message, from, 4));
        let verdict = cluster.answer(id(1), prevote(6, 1, 6), None).verdict;
        assert!(matches!(verdict, SignVerdict::Denied(_)), "{verdict:?}");
    }
}

#[test]
fn honest_cosigners_are_never_blamed() {
    let blamed = |cluster: &Cluster| -> BTreeSet<(MemberId, Misbehaviour)> {
        let all = cluster.cosigners.values().flat_map(|cosigner| cosigner.engine.snapshot().faults);
        all.map(|(of, _)| of).collect()
    };

    for mut cluster in [Cluster::new(2, 3), Cluster::new(3, 5), Cluster::whole(3)] {
        for height in 1..20 {
            for at in [1, 2, 3] {
                let reply = cluster.answer(id(at), precommit(height, 1, at as i64), Some(b"ext"));
                assert_is_signed(&reply.verdict);
            }
            let reply = cluster.answer(id(2), prevote(height, 2, 6), None);
            assert!(matches!(reply.verdict, SignVerdict::Denied(_)));
            cluster.set_leader(Some(id(1 + u64::try_from(height).unwrap() % 3)));
            cluster.advance(Duration::from_millis(300));
        }
        assert_eq!(blamed(&cluster), BTreeSet::new());
    }
}
