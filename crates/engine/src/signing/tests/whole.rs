//! Whole keys: cosigners give approvals instead of shares, and the key is used only with a complete
//! set of approvals (I7).
//!
//! A cosigner approves a vote by writing it to its watermark. The coordinator needs approvals from
//! a majority in one session, including its own. Any two majorities overlap, so conflicting votes
//! cannot both be approved.

use std::time::Duration;

use cosigner_core::privval::{Extension, Fields, extension_sign_bytes, sign_bytes};
use cosigner_core::types::{Incarnation, MemberId, SetupHash};
use cosigner_core::watermark::Denial;

use super::cluster::{Cluster, KeyBehaviour, chain, id, incarnation, precommit, prevote, proposal};
use crate::protocol::{
    Answer, AnswerBody, Approval, ApprovalRequest, CarriedExtension, Declined, Failure, Forward,
    Message, Outcome, RequestId, Signed, Standing,
};
use crate::signing::{Input, SignVerdict};

/// Verifies the vote's signature in the verdict, and returns its bytes.
fn verified_signature(cluster: &Cluster, verdict: &SignVerdict, fields: &Fields) -> Vec<u8> {
    let (SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = verdict else {
        panic!("{verdict:?}")
    };
    let Signed { signature, timestamp, .. } = signed;
    let bytes: &[u8; 64] = signature.as_bytes().try_into().unwrap();
    let signed = fields.with_timestamp(*timestamp);
    cluster.assert_verifies(&sign_bytes(&chain(), &signed), bytes);
    bytes.to_vec()
}

/// Requests a signature at the leader, and intercepts the approval requests that it sends.
fn intercept_approval_requests(
    cluster: &mut Cluster,
    fields: Fields,
) -> Vec<(MemberId, ApprovalRequest)> {
    cluster.ask(id(1), fields, None);
    let requests = cluster.wire.drain(..).filter_map(|(_, to, message)| match message {
        Message::ApprovalRequest(request) => Some((to, request)),
        _ => None,
    });
    requests.collect()
}

/// Delivers one approval request to a cosigner, and returns its answer, if there is one.
fn answer_to(cluster: &mut Cluster, to: MemberId, request: ApprovalRequest) -> Option<AnswerBody> {
    cluster.unresponsive.insert(id(1));
    cluster.held.clear();
    cluster.wire.push_back((id(1), to, Message::ApprovalRequest(request)));
    cluster.run();
    cluster.unresponsive.clear();
    cluster.held.drain(..).find_map(|(from, _, message)| match message {
        Message::Answer(answer) if from == to => Some(answer.body),
        _ => None,
    })
}

#[test]
fn whole_key_signs_standalone_and_in_clusters() {
    for n in [1, 2, 3, 4, 5, 15] {
        let mut cluster = Cluster::whole(n);
        for (height, at) in [(5, 1), (6, u64::from(n))] {
            let fields = prevote(height, 1, 6);
            let reply = cluster.answer(id(at), fields.clone(), None);
            assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{n}: {:?}", reply.verdict);
            verified_signature(&cluster, &reply.verdict, &fields);
        }
    }
}

#[test]
fn whole_key_cluster_signs_only_with_a_majority() {
    for (n, dead) in [(3_u64, 1_u64), (4, 1), (5, 2), (7, 3)] {
        let mut cluster = Cluster::whole(u16::try_from(n).unwrap());
        for dead in 0..dead {
            cluster.kill(id(n - dead));
        }
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{dead} of {n}");

        cluster.kill(id(n - dead));
        let ticket = cluster.ask(id(1), prevote(6, 1, 6), None);
        cluster.advance(Duration::from_millis(1100));
        let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
        assert!(matches!(verdict, SignVerdict::NotNow(_)), "{n}: {verdict:?}");
    }
}

#[test]
fn whole_key_signs_a_new_extension_for_a_repeated_precommit() {
    let mut cluster = Cluster::whole(3);
    let fields = precommit(5, 1, 6);
    let verify = |cluster: &Cluster, verdict: &SignVerdict, extension: &[u8]| {
        let (SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = verdict else {
            panic!("{verdict:?}")
        };
        let hrs = fields.hrs();
        let message = extension_sign_bytes(&chain(), hrs.height, hrs.round, extension);
        let signature = &signed.extension_signature.as_ref().unwrap().replay_protected;
        cluster.assert_verifies(&message, signature.as_bytes().try_into().unwrap());
    };

    let first = cluster.answer(id(2), fields.clone(), Some(b"one")).verdict;
    verify(&cluster, &first, b"one");

    let again = cluster.answer(id(3), fields.clone(), Some(b"two")).verdict;
    verify(&cluster, &again, b"two");
    assert!(matches!(again, SignVerdict::Repeated(_)));
    let vote = verified_signature(&cluster, &first, &fields);
    assert_eq!(vote, verified_signature(&cluster, &again, &fields));
}

#[test]
fn extension_over_the_backend_limit_is_refused_before_any_write() {
    let mut cluster = Cluster::whole(3);
    let reply = cluster.answer(id(1), precommit(5, 1, 6), Some(&[7; 4097]));
    let SignVerdict::GivenUp(reason) = reply.verdict else { panic!("{:?}", reply.verdict) };
    assert!(reason.contains("at most 4096 bytes"), "{reason}");
    let snapshot = cluster.cosigners[&id(1)].engine.snapshot();
    assert_eq!(snapshot.chains[&chain()].watermark, None);
    assert_eq!(snapshot.chains[&chain()].key_fault, None, "the key must stay healthy");
}

#[test]
fn extension_exactly_at_the_backend_limit_is_signed() {
    let mut cluster = Cluster::whole(3);
    let fields = precommit(5, 1, 6);
    let hrs = precommit(5, 1, 6).hrs();
    let length = |bytes: &[u8]| extension_sign_bytes(&chain(), hrs.height, hrs.round, bytes).len();
    let overhead = length(&[7; 4000]) - 4000;
    let longest = vec![7; 4096 - overhead];
    assert_eq!(length(&longest), 4096);

    let reply = cluster.answer(id(1), fields, Some(longest.as_slice()));
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn approval_is_sent_only_after_the_watermark_is_durable() {
    let mut cluster = Cluster::whole(3);
    let (to, request) = intercept_approval_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    cluster.cosigners.get_mut(&to).unwrap().slow_watermark_writes = true;
    assert_eq!(answer_to(&mut cluster, to, request.clone()), None);
    assert_eq!(answer_to(&mut cluster, to, request), None, "a duplicate must wait too");
    assert_eq!(cluster.cosigners[&to].writes.len(), 1, "one write covers both");

    cluster.unresponsive.insert(id(1));
    cluster.flush_watermark_writes(to);
    cluster.run();
    let approvals = cluster.held.iter().filter(|(from, _, message)| {
        *from == to
            && matches!(message, Message::Answer(Answer { body: AnswerBody::Approval(_), .. }))
    });
    assert_eq!(approvals.count(), 2);
}

#[test]
fn whole_key_is_used_only_after_the_local_watermark_is_durable() {
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(1)).unwrap().slow_watermark_writes = true;
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert!(
        cluster.cosigners[&id(1)].key_calls.is_empty(),
        "the key must wait for the local approval"
    );

    cluster.flush_watermark_writes(id(1));
    cluster.run();
    assert_eq!(cluster.cosigners[&id(1)].key_calls.len(), 1);
}

#[test]
fn whole_key_signing_fails_over_when_the_disk_hangs() {
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(1)).unwrap().slow_watermark_writes = true;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(400));
    let reply = cluster.reply(id(1), ticket).unwrap();
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.coordinator, id(2));
}

#[test]
fn slow_disk_gets_more_time_on_a_standalone_signer() {
    for (n, time) in [(3, 250), (1, 900)] {
        let mut cluster = Cluster::whole(n);
        cluster.cosigners.get_mut(&id(1)).unwrap().slow_watermark_writes = true;
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.advance(Duration::from_millis(time));
        cluster.flush_watermark_writes(id(1));
        cluster.run();
        let reply = cluster.reply(id(1), ticket).expect("no reply");
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
        assert_eq!(reply.coordinator, id(1));
    }
}

#[test]
fn approval_request_is_retried_soon_after_a_busy_answer() {
    let mut cluster = Cluster::whole(3);
    cluster.kill(id(3));
    cluster.tamper = Some(|message, _, _| {
        if let Message::Answer(answer) = message {
            answer.body = AnswerBody::Failed(Failure::Busy);
        }
    });
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(100));

    cluster.tamper = None;
    cluster.advance(Duration::from_millis(100));
    let reply = cluster.reply(id(1), ticket).expect("no reply");
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn cosigner_approves_only_one_content_per_step() {
    let mut cluster = Cluster::whole(3);
    let (to, request) = intercept_approval_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let conflict = ApprovalRequest { fields: prevote(5, 2, 6), ..request.clone() };
    assert!(matches!(answer_to(&mut cluster, to, request), Some(AnswerBody::Approval(_))));
    let refused = answer_to(&mut cluster, to, conflict);
    let conflicting = matches!(&refused, Some(AnswerBody::Denied(Denial::ConflictingData { .. })));
    assert!(conflicting, "{refused:?}");
}

/// A cosigner refuses a request with an invalid member list, incarnation, extension or setup, and
/// writes nothing.
#[test]
fn invalid_approval_request_is_refused_without_a_write() {
    let mut cluster = Cluster::whole(3);
    let (to, request) = intercept_approval_requests(&mut cluster, prevote(5, 1, 6)).remove(0);

    let other = Incarnation { number: 0, id: [0; 16] };
    let mut not_me = request.clone();
    not_me.asked.remove(&to);
    let mut not_the_coordinator = request.clone();
    not_the_coordinator.asked.remove(&id(1));
    let mut stranger = request.clone();
    stranger.asked.insert(id(9), other);
    let mut earlier_incarnation = request.clone();
    earlier_incarnation.asked.insert(to, other);
    let extension_of_a_prevote = ApprovalRequest {
        extension: Some(CarriedExtension::Whole(Extension::new("x"))),
        ..request.clone()
    };
    let other_setup = ApprovalRequest { setup: SetupHash([9; 32]), ..request.clone() };

    let cases = [
        (not_me, Failure::Malformed),
        (not_the_coordinator, Failure::Malformed),
        (stranger, Failure::Malformed),
        (earlier_incarnation, Failure::OtherIncarnation),
        (extension_of_a_prevote, Failure::Malformed),
        (other_setup, Failure::OtherSetup),
    ];

    for (case, failure) in cases {
        assert_eq!(answer_to(&mut cluster, to, case), Some(AnswerBody::Failed(failure)));
    }
    let mark = cluster.cosigners[&to].engine.snapshot().chains[&chain()].watermark;
    assert_eq!(mark, None, "none of them has moved the watermark");
}

#[test]
fn approval_request_naming_a_superseded_peer_is_refused() {
    let mut cluster = Cluster::whole(3);
    let (to, request) = intercept_approval_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let third =
        request.asked.keys().copied().find(|&member| member != to && member != id(1)).unwrap();
    let newer = Incarnation { number: 2, id: [0; 16] };
    cluster.ask_recovery(third, newer, to);
    let answer = answer_to(&mut cluster, to, request);
    assert_eq!(answer, Some(AnswerBody::Failed(Failure::SupersededSigner)));
}

#[test]
fn approval_request_for_a_split_key_is_malformed() {
    let mut split = Cluster::new(2, 3);
    let mut whole = Cluster::whole(3);
    let (to, request) = intercept_approval_requests(&mut whole, prevote(5, 1, 6)).remove(0);
    let request = ApprovalRequest { key: split.key.id, ..request };
    assert_eq!(answer_to(&mut split, to, request), Some(AnswerBody::Failed(Failure::Malformed)));
}

/// Requests a vote while `tamper` corrupts the peers' approvals, and returns the verdict.
fn verdict_with_tampering(
    cluster: &mut Cluster,
    tamper: fn(&mut Message, MemberId, MemberId),
) -> SignVerdict {
    cluster.tamper = Some(tamper);
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(1100));
    cluster.reply(id(1), ticket).unwrap().verdict
}

fn approval_of(message: &mut Message) -> Option<(&mut Answer, Approval)> {
    match message {
        Message::Answer(answer) => match answer.body {
            AnswerBody::Approval(approval) => Some((answer, approval)),
            _ => None,
        },
        _ => None,
    }
}

#[test]
fn mismatched_approvals_do_not_count() {
    let corruptions: [fn(&mut Message, MemberId, MemberId); 3] = [
        |message, _, _| {
            if let Some((answer, approval)) = approval_of(message) {
                answer.body = AnswerBody::Approval(Approval { content: [9; 32], ..approval });
            }
        },
        |message, from, _| {
            if let Some((answer, approval)) = approval_of(message) {
                answer.body = AnswerBody::Approval(Approval { coordinator: from, ..approval });
            }
        },
        |message, from, _| {
            if let Some((answer, approval)) = approval_of(message) {
                let incarnation = Incarnation { number: 9, ..incarnation(from) };
                answer.body = AnswerBody::Approval(Approval { incarnation, ..approval });
            }
        },
    ];

    for corruption in corruptions {
        let mut cluster = Cluster::whole(3);
        cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
        let verdict = verdict_with_tampering(&mut cluster, corruption);
        assert!(matches!(verdict, SignVerdict::NotNow(_)), "{verdict:?}");
        assert!(cluster.cosigners[&id(1)].key_calls.is_empty(), "the key was used");
    }
}

#[test]
fn approvals_from_different_sessions_are_not_combined() {
    // Cosigner 2 approves only in the first session, and cosigner 3 only in the second.
    let mut cluster = Cluster::whole(5);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    for dead in [4, 5] {
        cluster.kill(id(dead));
    }

    cluster.unresponsive = [id(3)].into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert!(cluster.cosigners[&id(1)].key_calls.is_empty(), "two approvals are too few");
    let (_, _, first) = cluster.held.remove(0);

    // Cosigner 3 reconnects, which opens a new session. Cosigner 2 does not receive it.
    cluster.unresponsive = [id(2)].into();
    let three = id(3);
    let one = id(1);
    cluster.cut(one, three);
    cluster.connect(one, three);
    cluster.run();
    assert!(
        cluster.cosigners[&id(1)].key_calls.is_empty(),
        "approvals from two sessions must not be combined"
    );

    // The late answer for the first session does not count either.
    cluster.deliver(one, three, first);
    cluster.run();
    assert!(cluster.cosigners[&id(1)].key_calls.is_empty());
}

#[test]
fn invalid_vote_signature_from_a_whole_key_is_not_released() {
    let mut standalone = Cluster::whole(1);
    standalone.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::SignsWrongBytes;
    let reply = standalone.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, SignVerdict::NotNow(_)), "{:?}", reply.verdict);
    let fault = standalone.cosigners[&id(1)].engine.snapshot().chains[&chain()].key_fault.clone();
    assert_eq!(fault.unwrap().reason_code(), "bad_signature");

    // In a cluster, another cosigner's key signs instead.
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::SignsWrongBytes;
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    verified_signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    assert_eq!(reply.coordinator, id(2));
}

#[test]
fn leader_with_a_broken_key_fails_over_and_steps_down() {
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Broken;
    for (height, at) in [(5, 1), (6, 2), (7, 3)] {
        let reply = cluster.answer(id(at), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
        assert_ne!(reply.coordinator, id(1));
    }

    cluster.advance(Duration::from_millis(900));
    assert_eq!(cluster.cosigners[&id(1)].stepped_down, 0, "a brief fault is tolerated");
    cluster.advance(Duration::from_millis(1600));
    assert_eq!(cluster.cosigners[&id(1)].stepped_down, 1);

    // Once its key recovers, the leader signs again.
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Healthy;
    cluster.input(id(1), Input::KeyHealth { chain: chain(), health: Ok(()) });
    let reply = cluster.answer(id(1), prevote(8, 1, 6), None);
    assert_eq!(reply.coordinator, id(1));
}

#[test]
fn reply_gives_the_cause_when_every_key_backend_is_broken() {
    for n in [1, 3] {
        let mut cluster = Cluster::whole(n);
        for member in 1..=u64::from(n) {
            cluster.cosigners.get_mut(&id(member)).unwrap().key_behaviour = KeyBehaviour::Broken;
        }
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        let SignVerdict::NotNow(reason) = reply.verdict else { panic!("{:?}", reply.verdict) };
        assert!(reason.contains("cannot be reached: gone"), "{reason}");

        cluster.advance(Duration::from_secs(3));
        let stays = cluster.cosigners.values().all(|cosigner| cosigner.stepped_down == 0);
        assert!(stays, "no other leader could sign");
    }
}

/// A repeated request waits for the running call to the key, instead of making another.
#[test]
fn repeated_request_joins_the_running_key_call() {
    let mut cluster = Cluster::whole(1);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    let first = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(1100));
    let SignVerdict::NotNow(reason) = cluster.reply(id(1), first).unwrap().verdict else {
        panic!()
    };
    assert!(reason.contains("did not answer in time"), "expected a timeout: {reason}");

    let second = cluster.ask(id(1), prevote(5, 1, 9), None);
    cluster.run();
    assert_eq!(cluster.cosigners[&id(1)].key_calls.len(), 1, "one call for both");

    assert!(cluster.run_key_call(id(1)));
    assert!(cluster.cosigners[&id(1)].key_calls.is_empty(), "no second call may follow");
    let verdict = cluster.reply(id(1), second).unwrap().verdict;
    verified_signature(&cluster, &verdict, &prevote(5, 1, 6));
}

/// Only the highest vote waits for a busy key. The votes that it overtakes get `NotNow`.
#[test]
fn only_the_highest_vote_waits_for_a_busy_key() {
    let mut cluster = Cluster::whole(1);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    let tickets = [5, 6, 7].map(|height| cluster.ask(id(1), prevote(height, 1, 6), None));
    cluster.run();

    let overtaken = cluster.reply(id(1), tickets[1]).expect("no reply").verdict;
    let SignVerdict::NotNow(reason) = overtaken else { panic!("{overtaken:?}") };
    assert!(reason.contains("a later request overtook"), "{reason}");

    cluster.run_key_calls(id(1));
    for (ticket, height) in [(tickets[0], 5), (tickets[2], 7)] {
        let verdict = cluster.reply(id(1), ticket).expect("no reply").verdict;
        verified_signature(&cluster, &verdict, &prevote(height, 1, 6));
    }
}

#[test]
fn repeated_vote_keeps_its_place_in_the_key_queue() {
    let mut cluster = Cluster::whole(1);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.ask(id(1), prevote(6, 1, 6), None);
    cluster.advance(Duration::from_millis(1100));

    let again = cluster.ask(id(1), prevote(6, 1, 6), None);
    cluster.run();
    assert!(cluster.reply(id(1), again).is_none(), "the request must stay queued");

    cluster.run_key_calls(id(1));
    let verdict = cluster.reply(id(1), again).expect("no reply").verdict;
    verified_signature(&cluster, &verdict, &prevote(6, 1, 6));
}

#[test]
fn unproven_cosigner_lets_a_peer_use_the_whole_key() {
    let mut cluster = Cluster::whole_all_leaders(3);
    cluster
        .hold_back(|_, to, message| to == id(1) && matches!(message, Message::RecoveryAnswer(_)));
    cluster.reboot_into_pending_recovery(id(1), &[id(2), id(3)]);
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    verified_signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    assert_ne!(reply.coordinator, id(1));
}

/// An unproven cosigner forwards its request. Its one connected peer is not enough for state
/// recovery, but can reach the third cosigner.
#[test]
fn unproven_cosigner_forwards_to_a_peer_that_has_a_quorum() {
    for mut cluster in [Cluster::whole_all_leaders(3), Cluster::new(2, 3)] {
        cluster.set_leader(Some(id(2)));
        cluster.reboot_into_pending_recovery(id(1), &[id(2)]);
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        verified_signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
        assert_eq!(reply.coordinator, id(2));
    }
}

#[test]
fn unproven_cosigner_does_not_blame_a_peer_without_a_quorum() {
    for mut cluster in [Cluster::whole_all_leaders(3), Cluster::new(2, 3)] {
        cluster.kill(id(3));
        cluster.reboot_into_pending_recovery(id(1), &[id(2)]);
        for height in 5..10 {
            let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
            cluster.advance(Duration::from_millis(1100));
            assert!(cluster.reply(id(1), ticket).is_some());
        }
        assert!(cluster.cosigners[&id(1)].engine.snapshot().faults.is_empty());
    }
}

#[test]
fn unproven_cosigner_declines_forwarded_requests_immediately() {
    for linked in [vec![id(2), id(3)], vec![id(2)]] {
        let mut cluster = Cluster::whole_all_leaders(3);
        cluster.hold_back(|from, to, message| match message {
            Message::RecoveryAnswer(_) => to == id(1),
            message => {
                from == id(1)
                    && matches!(message, Message::ApprovalRequest(_) | Message::Forwarded(_))
            }
        });
        cluster.reboot_into_pending_recovery(id(1), &linked);
        cluster.held.clear();

        let forward = Forward {
            id: RequestId(7),
            chain: chain(),
            fields: prevote(5, 1, 6),
            extension: None,
            deadline_ms: 1000,
            deputy: true,
        };
        cluster.deliver(id(2), id(1), Message::Forward(forward));
        cluster.run();

        let [(_, _, Message::Forwarded(answer))] = &cluster.held[..] else {
            panic!("linked to {linked:?}: {:?}", cluster.held)
        };
        let is_declined = |outcome: &Outcome| matches!(outcome, Err(Declined::KeyUnavailable(reason)) if reason.contains("state recovery has not completed"));
        assert!(is_declined(&answer.outcome), "{:?}", answer.outcome);
    }
}

#[test]
fn unproven_cosigner_does_not_forward_to_an_unproven_peer() {
    let mut cluster = Cluster::new(3, 5);
    cluster.set_leader(Some(id(3)));
    for rebooted in [1, 2] {
        cluster.kill(id(rebooted));
        cluster.reboot(id(rebooted));
        cluster.input(id(rebooted), Input::Leader(None));
    }

    cluster.hold_back(|_, _, message| matches!(message, Message::RecoveryAnswer(_)));
    cluster.join(id(1), &[id(2), id(3), id(4), id(5)]);
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    verified_signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    assert_eq!(reply.coordinator, id(3));
}

/// Cosigner 2 is silent, so cosigner 3 completes the quorum as soon as its disk is current.
#[test]
fn peer_joins_a_pending_request_once_its_disk_is_proven() {
    for mut cluster in [Cluster::whole_all_leaders(3), Cluster::new(2, 3)] {
        cluster.set_leader(Some(id(1)));
        cluster.reboot(id(3));
        cluster.hold_back(|_, to, message| match message {
            Message::ApprovalRequest(_) | Message::ShareRequest(_) => to == id(2),
            Message::RecoveryAnswer(_) => to == id(3),
            _ => false,
        });

        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.join(id(3), &[id(1), id(2)]);
        assert!(!cluster.is_state_current(id(3)));

        for (from, to, message) in cluster.take_held() {
            if matches!(message, Message::RecoveryAnswer(_)) {
                cluster.deliver(from, to, message);
            }
        }

        cluster.advance(Duration::from_millis(300));
        let reply = cluster.reply(id(1), ticket).expect("must not wait for cosigner 2");
        verified_signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    }
}

#[test]
fn late_approvals_for_a_lower_vote_do_not_displace_a_higher_one() {
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();

    cluster.hold_back(|_, _, message| matches!(message, Message::Answer(_)));
    cluster.ask(id(1), prevote(6, 1, 6), None);
    cluster.run();

    cluster.hold_filter = None;
    cluster.ask(id(1), prevote(7, 1, 6), None);
    cluster.run();

    cluster.deliver_held();
    assert!(cluster.run_key_call(id(1)), "expected the call for height 5");
    let next = cluster.cosigners[&id(1)].key_calls[0].vote();
    assert_eq!(next, Some(sign_bytes(&chain(), &prevote(7, 1, 6)).as_slice()));
}

#[test]
fn late_whole_key_signature_answers_the_repeated_request() {
    let mut cluster = Cluster::whole(1);
    cluster.answer(id(1), prevote(4, 1, 6), None);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    let first = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(1100));
    assert!(matches!(cluster.reply(id(1), first).unwrap().verdict, SignVerdict::NotNow(_)));

    cluster.run_key_calls(id(1));
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, SignVerdict::Repeated(_)), "{:?}", reply.verdict);
}

/// A new leader signs the vote that its predecessor had approvals for, with the original timestamp.
#[test]
fn new_leader_signs_the_vote_approved_for_its_predecessor() {
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert_eq!(cluster.cosigners[&id(1)].key_calls.len(), 1, "approved, and not signed");

    cluster.kill(id(1));
    cluster.set_leader(Some(id(2)));
    let conflict = cluster.answer(id(3), prevote(5, 2, 6), None).verdict;
    assert!(
        matches!(conflict, SignVerdict::Denied(Denial::ConflictingData { .. })),
        "{conflict:?}"
    );

    let verdict = cluster.answer(id(3), prevote(5, 1, 9), None).verdict;
    let SignVerdict::Signed(signed) = &verdict else { panic!("{verdict:?}") };
    assert_eq!(signed.timestamp, prevote(5, 1, 6).timestamp());
}

#[test]
fn whole_key_applies_the_same_watermark_rules_as_shares() {
    for n in [1, 3] {
        let mut cluster = Cluster::whole(n);
        let first = cluster.answer(id(1), proposal(5, 1, 6), None).verdict;
        assert!(matches!(first, SignVerdict::Signed(_)));
        let again = cluster.answer(id(1), proposal(5, 1, 6), None).verdict;
        assert!(matches!(again, SignVerdict::Repeated(_)));
        let conflict = cluster.answer(id(1), proposal(5, 2, 6), None).verdict;
        assert!(matches!(conflict, SignVerdict::Denied(Denial::ConflictingData { .. })));
        let lower = cluster.answer(id(1), prevote(4, 1, 6), None).verdict;
        assert!(matches!(lower, SignVerdict::Denied(Denial::HeightRegression { .. })));
        let far = cluster.answer(id(1), prevote(1_000_000, 1, 6), None).verdict;
        assert!(matches!(far, SignVerdict::Denied(Denial::HeightJump { .. })));
    }
}

#[test]
fn leader_with_a_broken_key_declines_a_forwarded_request() {
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Broken;
    cluster.unresponsive = [id(3)].into();
    cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.run();
    let is_declined = cluster.held.iter().any(|(_, _, message)| {
        matches!(message, Message::Forwarded(forwarded)
            if matches!(forwarded.outcome, Err(Declined::KeyUnavailable(_))))
    });
    assert!(is_declined);
}

#[test]
fn leader_with_a_failed_watermark_write_fails_over_and_steps_down() {
    let mut cluster = Cluster::whole(3);
    cluster.input(id(1), Input::WriteFailed { chain: chain() });
    for (height, at) in [(5, 1), (6, 2), (7, 1)] {
        let reply = cluster.answer(id(at), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
        assert_eq!(reply.coordinator, id(2));
    }
    cluster.advance(Duration::from_millis(2500));
    assert_eq!(cluster.cosigners[&id(1)].stepped_down, 1);
}

/// A late signature from the leader is accepted even after the request was also sent to a deputy.
#[test]
fn late_leader_signature_is_accepted_after_failover_to_a_deputy() {
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    cluster.cosigners.get_mut(&id(2)).unwrap().key_behaviour = KeyBehaviour::Slow;
    let ticket = cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(450));
    assert_eq!(cluster.cosigners[&id(2)].key_calls.len(), 1, "it was sent to a deputy, too");
    assert!(cluster.reply(id(3), ticket).is_none());

    cluster.run_key_calls(id(1));
    cluster.run();
    let reply = cluster.reply(id(3), ticket).unwrap();
    verified_signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    assert_eq!(reply.coordinator, id(1));
}

/// A flapping link restarts an approval session only once.
#[test]
fn flapping_link_restarts_an_approval_session_only_once() {
    let mut cluster = Cluster::whole(5);
    cluster.unresponsive = [id(2), id(3), id(4), id(5)].into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();

    let link = crate::protocol::LinkId(100 + 5);
    let request_count = |cluster: &Cluster| {
        let requests = cluster
            .held
            .iter()
            .filter(|(_, _, message)| matches!(message, Message::ApprovalRequest(_)));
        requests.count()
    };
    let before = request_count(&cluster);

    cluster.input(id(1), Input::Down { peer: id(5), link });
    for _ in 0..5 {
        let peer = id(4);
        let link = crate::protocol::LinkId(100 + 4);
        let incarnation = incarnation(peer);
        cluster.input(id(1), Input::Up { peer, link, incarnation });
        let standing = Message::Standing(Standing {
            incarnation,
            state_current: true,
            raft_generation: 1,
            recorded: Vec::new(),
        });
        cluster.deliver(peer, id(1), standing);
        cluster.run();
    }

    assert_eq!(request_count(&cluster), before + 3, "members 2, 3 and 4, once more");
}

#[test]
fn hung_key_times_out_early_enough_for_a_peer_to_sign() {
    let mut cluster = Cluster::whole(3);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(600));
    let reply = cluster.reply(id(1), ticket).unwrap();
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.coordinator, id(2));
    let fault = cluster.cosigners[&id(1)].engine.snapshot().chains[&chain()].key_fault.clone();
    assert_eq!(fault.unwrap().reason_code(), "no_answer");

    // The key finally responds, which clears the fault.
    cluster.run_key_calls(id(1));
    assert!(cluster.cosigners[&id(1)].replicated.is_empty(), "the step is already signed");
    assert_eq!(cluster.cosigners[&id(1)].engine.snapshot().chains[&chain()].key_fault, None);
}

/// An extension signature that arrives after its request has timed out answers the retry.
#[test]
fn late_extension_signature_answers_the_retry() {
    for n in [1, 3] {
        let mut cluster = Cluster::whole(n);
        for cosigner in cluster.cosigners.values_mut() {
            cosigner.key_behaviour = KeyBehaviour::Slow;
        }
        let request = |cluster: &mut Cluster, extension: &'static [u8]| {
            let ticket = cluster.ask(id(1), precommit(5, 1, 6), Some(extension));
            cluster.run();
            ticket
        };

        for extension in [b"one", b"two"] {
            // The request times out before any key has signed.
            let ticket = request(&mut cluster, extension);
            cluster.advance(Duration::from_secs(2));
            let reply = cluster.reply(id(1), ticket).unwrap();
            assert!(matches!(reply.verdict, SignVerdict::NotNow(_)), "{:?}", reply.verdict);
            cluster.run_key_calls(id(1));
            cluster.run();

            // The retry does not call the key again. The signature must be for this extension, and
            // not for the previous one.
            let ticket = request(&mut cluster, extension);
            assert!(cluster.cosigners[&id(1)].key_calls.is_empty(), "{n} members");
            let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
            let (SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = &verdict else {
                panic!("{n} members: {verdict:?}")
            };

            let signature = &signed.extension_signature.as_ref().unwrap().replay_protected;
            let hrs = precommit(5, 1, 6).hrs();
            let message = extension_sign_bytes(&chain(), hrs.height, hrs.round, extension);
            cluster.assert_verifies(&message, signature.as_bytes().try_into().unwrap());
        }

        // At another height, the same extension needs a new call to the key.
        cluster.ask(id(1), precommit(6, 1, 6), None);
        cluster.run();
        cluster.run_key_calls(id(1));
        cluster.run();
        cluster.ask(id(1), precommit(6, 1, 6), Some(b"two"));
        cluster.run();
        assert_eq!(cluster.cosigners[&id(1)].key_calls.len(), 1, "{n} members");
    }
}

/// A `GivenUp` verdict gives the last failure's reason while the current attempt is still pending.
#[test]
fn given_up_verdict_reports_the_last_failure_during_a_retry() {
    let mut cluster = Cluster::whole(1);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Broken;
    cluster.answer(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_secs(3));
    let verdict = cluster.answer(id(1), prevote(5, 1, 6), None).verdict;
    assert!(
        matches!(&verdict, SignVerdict::GivenUp(reason) if reason.contains("gone")),
        "{verdict:?}"
    );

    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(150));
    let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
    assert!(
        matches!(&verdict, SignVerdict::GivenUp(reason) if reason.contains("gone")),
        "{verdict:?}"
    );
}
