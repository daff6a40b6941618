//! The checks that must pass before a share or signature is released (I3, I4, I5, I8).
//!
//! The watermark must be durable, the nonce unused, the signature verified, and no signer's
//! incarnation superseded. Votes are written as `prevote(height, block, seconds)`.
//!
//! Without these checks, a crash could erase the record of a vote, a reused nonce could reveal a
//! key share, a node could get an invalid signature, or a process with a stale watermark could
//! double-sign.

use std::time::Duration;

use cosigner_core::key::ChainKey;
use cosigner_core::privval::{
    Extension, ExtensionSignature, Fields, extension_sign_bytes, sign_bytes,
};
use cosigner_core::types::{Algorithm, Height, MemberId, Signature};
use cosigner_core::verified::Verified;
use cosigner_core::watermark::Denial;

use super::cluster::{Cluster, chain, id, incarnation, precommit, prevote, proposal};
use crate::protocol::{
    AnswerBody, CarriedExtension, Failure, Message, Part, SettledSignature, ShareRequest, Signed,
};
use crate::signing::coordinator::chain_queue::ChainQueue;
use crate::signing::{Input, SignVerdict};

fn forged() -> Signature {
    Signature::new(Algorithm::Ed25519, [7; 64])
}

/// Asserts that the verdict is a new, valid signature, and not a repeated one.
fn assert_newly_signed(cluster: &Cluster, verdict: &SignVerdict, fields: &Fields) {
    let SignVerdict::Signed(Signed { signature, .. }) = verdict else { panic!("{verdict:?}") };
    let signature = signature.as_bytes().try_into().unwrap();
    cluster.assert_verifies(&sign_bytes(&chain(), fields), signature);
}

/// Requests a signature at the leader, and intercepts the share requests that it sends.
fn intercept_share_requests(
    cluster: &mut Cluster,
    fields: Fields,
) -> Vec<(MemberId, ShareRequest)> {
    cluster.ask(id(1), fields, None);
    let requests = cluster.wire.drain(..).filter_map(|(_, to, message)| match message {
        Message::ShareRequest(request) => Some((to, request)),
        _ => None,
    });
    requests.collect()
}

fn deliver(cluster: &mut Cluster, to: MemberId, request: ShareRequest) {
    cluster.wire.push_back((id(1), to, Message::ShareRequest(request)));
    cluster.run();
}

/// Delivers one share request to a cosigner, and returns its answer, if there is one.
fn answer_to(cluster: &mut Cluster, to: MemberId, request: ShareRequest) -> Option<AnswerBody> {
    cluster.unresponsive.insert(id(1));
    cluster.held.clear();
    deliver(cluster, to, request);
    cluster.unresponsive.clear();
    cluster.held.drain(..).find_map(|(from, _, message)| match message {
        Message::Answer(answer) if from == to => Some(answer.body),
        _ => None,
    })
}

#[test]
fn share_is_sent_only_after_the_watermark_is_durable() {
    let mut cluster = Cluster::new(2, 3);
    let (to, request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    cluster.cosigners.get_mut(&to).unwrap().slow_watermark_writes = true;
    assert_eq!(answer_to(&mut cluster, to, request), None);

    cluster.unresponsive.insert(id(1));
    cluster.flush_watermark_writes(to);
    cluster.run();
    let shares = cluster.held.iter().any(|(from, _, message)| {
        *from == to
            && matches!(message, Message::Answer(answer)
                if matches!(&answer.body, AnswerBody::Shares(shares) if shares.len() == 1))
    });
    assert!(shares, "the share must be sent after the write");
}

#[test]
fn leader_share_is_aggregated_only_after_its_watermark_is_durable() {
    let mut cluster = Cluster::new(2, 2);
    cluster.cosigners.get_mut(&id(1)).unwrap().slow_watermark_writes = true;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert!(cluster.reply(id(1), ticket).is_none(), "the other member's share alone is not enough");

    cluster.flush_watermark_writes(id(1));
    cluster.run();
    let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
    assert!(matches!(verdict, SignVerdict::Signed(_)));
}

#[test]
fn cosigner_gives_no_shares_after_a_failed_write() {
    let mut cluster = Cluster::new(2, 3);
    let (to, mut request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    request.sets[0].id = 7;
    cluster.cosigners.get_mut(&to).unwrap().slow_watermark_writes = true;
    assert_eq!(answer_to(&mut cluster, to, request), None);

    cluster.cosigners.get_mut(&to).unwrap().writes.clear();
    cluster.unresponsive.insert(id(1));
    cluster.input(to, Input::WriteFailed { chain: chain() });
    cluster.run();
    cluster.unresponsive.clear();

    let mut answers = cluster.held.drain(..).filter_map(|(from, _, message)| match message {
        Message::Answer(answer) if from == to => Some((answer.sets, answer.body)),
        _ => None,
    });
    let failed = AnswerBody::Failed(Failure::State);
    assert_eq!(answers.next(), Some((vec![7], failed)), "the pending request must fail");
    drop(answers);

    let later = (6..20).find_map(|height| {
        let requests = intercept_share_requests(&mut cluster, prevote(height, 1, 6));
        requests.into_iter().find(|(member, _)| *member == to)
    });
    let answer = answer_to(&mut cluster, to, later.unwrap().1);
    assert_eq!(answer, Some(AnswerBody::Failed(Failure::State)), "later requests must fail");
}

#[test]
fn share_request_stays_pending_on_a_single_watermark_write() {
    let mut cluster = Cluster::new(2, 3);
    let first = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let to = first.0;
    cluster.cosigners.get_mut(&to).unwrap().slow_watermark_writes = true;
    assert_eq!(answer_to(&mut cluster, to, first.1), None);

    cluster.advance(Duration::from_millis(60));
    let mut second = None;
    for (_, receiver, message) in cluster.wire.drain(..).collect::<Vec<_>>() {
        if let (true, Message::ShareRequest(request)) = (receiver == to, message) {
            second = Some(request);
        }
    }

    if let Some(request) = second {
        assert_eq!(answer_to(&mut cluster, to, request), None);
    }
    assert_eq!(cluster.cosigners[&to].writes.len(), 1, "one write covers both");
}

#[test]
fn replayed_share_request_fails_with_unknown_nonce() {
    let mut cluster = Cluster::new(2, 3);
    let (to, request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let first = answer_to(&mut cluster, to, request.clone()).unwrap();
    assert!(matches!(first, AnswerBody::Shares(_)));
    let again = answer_to(&mut cluster, to, request).unwrap();
    assert_eq!(again, AnswerBody::Failed(Failure::UnknownNonce));
}

#[test]
fn refused_share_request_consumes_its_nonce() {
    let mut cluster = Cluster::new(2, 3);
    let (to, request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let mut foreign = request.clone();
    foreign.setup = cosigner_core::types::SetupHash([9; 32]);
    let refused = answer_to(&mut cluster, to, foreign).unwrap();

    assert_eq!(refused, AnswerBody::Failed(Failure::OtherSetup));
    let again = answer_to(&mut cluster, to, request).unwrap();
    assert_eq!(again, AnswerBody::Failed(Failure::UnknownNonce));
}

#[test]
fn different_processes_use_different_session_ids() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let sessions = [1, 2].map(|at| {
        cluster.ask(id(at), prevote(5, 1, 6), None);
        cluster.wire.drain(..).find_map(|(_, _, message)| match message {
            Message::ShareRequest(request) => Some(request.session),
            _ => None,
        })
    });
    assert!(sessions[0].is_some() && sessions[1].is_some() && sessions[0] != sessions[1]);
}

#[test]
fn nonces_are_discarded_when_their_link_closes() {
    let mut cluster = Cluster::new(2, 3);
    let (to, request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    cluster.kill(id(1));
    cluster.cosigners.get_mut(&id(1)).unwrap().alive = true;
    cluster.connect_all();
    let answer = answer_to(&mut cluster, to, request).unwrap();
    assert_eq!(answer, AnswerBody::Failed(Failure::UnknownNonce));
}

/// Closing a link discards only that link's shares among those that are waiting for a write.
#[test]
fn closing_a_link_discards_only_its_own_pending_shares() {
    let mut cluster = Cluster::all_leaders(3, 3);
    cluster.cosigners.get_mut(&id(3)).unwrap().slow_watermark_writes = true;
    for at in [1, 2] {
        cluster.ask(id(at), prevote(5, 1, 6), None);
    }
    cluster.run();

    cluster.cut(id(1), id(3));
    cluster.flush_watermark_writes(id(3));
    let answers =
        cluster.wire.iter().filter(|(_, _, message)| matches!(message, Message::Answer(_)));
    let answered: Vec<MemberId> = answers.map(|(_, to, _)| *to).collect();
    assert_eq!(answered, [id(2)]);
}

#[test]
fn share_request_for_another_incarnation_is_refused() {
    let mut cluster = Cluster::new(2, 3);
    let (to, mut request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    request.sets[0].signers.get_mut(&to).unwrap().incarnation.number = 2;
    let answer = answer_to(&mut cluster, to, request).unwrap();
    assert_eq!(answer, AnswerBody::Failed(Failure::OtherIncarnation));
    assert!(cluster.cosigners[&to].file.record().mark().is_none(), "nothing was recorded");
}

#[test]
fn set_with_a_superseded_signer_is_refused() {
    let mut cluster = Cluster::new(2, 3);
    // The coordinator does not learn that it is superseded.
    cluster.drop_filter = Some(|message| matches!(message, Message::Superseded(_)));
    let mut later = incarnation(id(1));
    later.number = 7;
    for me in [2, 3] {
        cluster.ask_recovery(id(1), later, id(me));
    }

    let (to, mut request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let answer = answer_to(&mut cluster, to, request.clone()).unwrap();
    assert_eq!(answer, AnswerBody::Failed(Failure::SupersededSigner));

    let (_, other) = intercept_share_requests(&mut cluster, prevote(6, 1, 6)).remove(0);
    request = other;
    request.sets[0].signers.get_mut(&id(1)).unwrap().incarnation = later;
    let answer = answer_to(&mut cluster, to, request).unwrap();
    assert!(matches!(answer, AnswerBody::Shares(_)), "the recorded incarnation is valid");
}

#[test]
fn recorded_incarnation_never_decreases() {
    let mut cluster = Cluster::new(2, 3);
    // The coordinator does not learn that it is superseded.
    cluster.drop_filter = Some(|message| matches!(message, Message::Superseded(_)));
    let mut later = incarnation(id(1));
    later.number = 7;
    for me in [2, 3] {
        cluster.ask_recovery(id(1), later, id(me));
        cluster.ask_recovery(id(1), incarnation(id(1)), id(me));
    }

    let (to, request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let answer = answer_to(&mut cluster, to, request).unwrap();
    assert_eq!(answer, AnswerBody::Failed(Failure::SupersededSigner));
}

#[test]
fn set_of_the_wrong_size_or_without_the_recipient_is_malformed() {
    let mut cluster = Cluster::new(2, 3);
    let (to, request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    let mut alone = request.clone();
    alone.sets[0].signers.retain(|&member, _| member == to);
    let answer = answer_to(&mut cluster, to, alone).unwrap();
    assert_eq!(answer, AnswerBody::Failed(Failure::Malformed));

    let mut without = request;
    without.sets[0].signers.remove(&to);
    let answer = answer_to(&mut cluster, to, without).unwrap();
    assert_eq!(answer, AnswerBody::Failed(Failure::Malformed));
}

#[test]
fn extension_share_request_for_a_prevote_is_malformed() {
    let mut cluster = Cluster::new(2, 3);
    let (to, mut request) = intercept_share_requests(&mut cluster, prevote(5, 1, 6)).remove(0);
    request.extension = Some(CarriedExtension::Whole(Extension::new("x")));
    request.sets.iter_mut().for_each(|set| set.part = Part::Extension);
    let answer = answer_to(&mut cluster, to, request).unwrap();
    assert_eq!(answer, AnswerBody::Failed(Failure::Malformed));
}

#[test]
fn extension_sets_without_an_extension_are_malformed() {
    let mut cluster = Cluster::new(2, 3);
    let (to, mut request) = intercept_share_requests(&mut cluster, precommit(5, 1, 6)).remove(0);
    request.sets.iter_mut().for_each(|set| set.part = Part::Extension);
    let answer = answer_to(&mut cluster, to, request).unwrap();
    assert_eq!(answer, AnswerBody::Failed(Failure::Malformed));
    assert!(cluster.cosigners[&to].file.record().mark().is_none(), "nothing was recorded");
}

#[test]
fn vote_is_signed_without_the_sender_of_an_invalid_share() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(|message, from, _| {
        if from == id(2)
            && let Message::Answer(answer) = message
            && let AnswerBody::Shares(shares) = &mut answer.body
        {
            for share in shares {
                share.share.0[0] ^= 1;
            }
        }
    });

    let mut blamed = 0;
    for height in 1..10 {
        let reply = cluster.answer(id(1), precommit(height, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
        assert!(reply.trace.culprits.iter().all(|&culprit| culprit == id(2)));
        blamed += reply.trace.culprits.len();
    }
    assert!(blamed > 0, "member 2 was asked and blamed");
}

#[test]
fn invalid_signature_from_the_leader_is_not_relayed() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(|message, from, _| {
        if from == id(1)
            && let Message::Forwarded(forwarded) = message
            && let Ok(SignVerdict::Signed(signed)) = &mut forwarded.outcome
        {
            signed.timestamp = cosigner_core::types::Timestamp::GO_ZERO;
        }
    });

    let reply = cluster.answer(id(2), prevote(5, 1, 6), None);
    match reply.verdict {
        SignVerdict::Signed(signed) | SignVerdict::Repeated(signed) => {
            assert_ne!(signed.timestamp, cosigner_core::types::Timestamp::GO_ZERO);
            assert_eq!(reply.coordinator, id(2), "an honest coordinator must take over");
        }
        other => panic!("{other:?}"),
    }
}

/// Watermark reports for unknown chains are not stored.
#[test]
fn watermark_reports_for_unknown_chains_are_not_stored() {
    let mut cluster = Cluster::new(2, 3);
    let key = cluster.key.id;
    for number in 0..100 {
        let chain = cosigner_core::types::ChainId::new(format!("nobodys-{number}")).unwrap();
        let fields = Some(prevote(5, 1, 6));
        let report = crate::protocol::Report { fields, ..crate::protocol::Report::new(chain, key) };
        cluster.wire.push_back((id(2), id(1), Message::Watermark(report)));
    }

    cluster.run();
    let snapshot = cluster.cosigners[&id(1)].engine.snapshot();
    assert!(snapshot.reachable[&id(2)].watermarks.len() <= 1);
}

#[test]
fn shares_queued_behind_a_hung_disk_are_bounded() {
    let mut cluster = Cluster::new(2, 2);
    cluster.cosigners.get_mut(&id(2)).unwrap().slow_watermark_writes = true;
    for height in 1..400 {
        cluster.ask(id(1), prevote(height, 1, 6), None);
        cluster.run();
    }

    cluster.unresponsive.insert(id(1));
    cluster.flush_watermark_writes(id(2));
    cluster.run();
    let shares = cluster.held.iter().filter(|(from, _, message)| {
        *from == id(2)
            && matches!(message, Message::Answer(answer)
                if matches!(answer.body, AnswerBody::Shares(_)))
    });
    assert_eq!(shares.count(), 256);
}

#[test]
fn missing_or_invalid_extension_signature_is_not_relayed() {
    for tamper in [
        (|message, from, _| {
            if from == id(1)
                && let Message::Forwarded(forwarded) = message
                && let Ok(SignVerdict::Signed(signed)) = &mut forwarded.outcome
            {
                let replay_protected = forged();
                let non_rp = None;
                signed.extension_signature = Some(ExtensionSignature { replay_protected, non_rp });
            }
        }) as fn(&mut Message, MemberId, MemberId),
        |message, from, _| {
            if from == id(1)
                && let Message::Forwarded(forwarded) = message
                && let Ok(SignVerdict::Signed(signed)) = &mut forwarded.outcome
            {
                signed.extension_signature = None;
            }
        },
    ] {
        let mut cluster = Cluster::new(2, 3);
        cluster.tamper = Some(tamper);
        let fields = precommit(5, 1, 6);
        let reply = cluster.answer(id(2), fields.clone(), Some(b"x"));
        assert_eq!(reply.coordinator, id(2), "an honest coordinator must take over");
        let (SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = reply.verdict else {
            panic!("{:?}", reply.verdict)
        };

        let hrs = fields.hrs();
        let signature = signed.extension_signature.unwrap();
        let message = extension_sign_bytes(&chain(), hrs.height, hrs.round, b"x");
        let signature = signature.replay_protected.as_bytes().try_into().unwrap();
        cluster.assert_verifies(&message, signature);
    }
}

fn height(number: i64) -> Height {
    Height::new(number).unwrap()
}

#[test]
fn cluster_denies_requests_above_a_shared_ceiling() {
    let mut cluster = Cluster::with_ceilings(2, 3, &[(id(1), 5), (id(2), 5), (id(3), 5)]);
    let fields = precommit(5, 1, 6);
    let reply = cluster.answer(id(1), fields.clone(), None);
    assert_newly_signed(&cluster, &reply.verdict, &fields);

    for at in 1..=3 {
        let reply = cluster.answer(id(at), prevote(6, 1, 7), None);
        let denial = Denial::CeilingReached { asked: height(6), ceiling: height(5) };
        assert_eq!(reply.verdict, SignVerdict::Denied(denial), "asked at member {at}");
    }

    for cosigner in cluster.cosigners.values() {
        assert!(cosigner.file.record().hrs() <= Some(fields.hrs()), "nothing above was recorded");
        let chain_snapshot = cosigner.engine.snapshot().chains[&chain()].clone();
        assert_eq!(chain_snapshot.ceiling, Some(height(5)));
    }
}

/// A cosigner does not repeat even a replicated signature if it is above the ceiling.
#[test]
fn replicated_signature_above_the_ceiling_is_not_repeated() {
    let fields = precommit(6, 1, 6);
    let mut before = Cluster::new(2, 3);
    before.answer(id(1), fields.clone(), None);
    let settled = before.cosigners[&id(1)].replicated[0].clone();

    let mut cluster = Cluster::with_ceilings(2, 3, &[(id(1), 5), (id(2), 5), (id(3), 5)]);
    for cosigner in cluster.cosigners.values() {
        *cosigner.replica.lock().unwrap() = Some(settled.clone());
    }

    let verdict = cluster.answer(id(1), fields, None).verdict;
    let denial = Denial::CeilingReached { asked: height(6), ceiling: height(5) };
    assert_eq!(verdict, SignVerdict::Denied(denial));
}

/// In 3-of-4, that cosigner may be malicious, so its peers do not adopt the ceiling.
#[test]
fn one_cosigners_ceiling_excludes_only_that_cosigner() {
    let mut cluster = Cluster::with_ceilings(3, 4, &[(id(2), 5)]);
    for number in 4..20 {
        let fields = prevote(number, 1, 6);
        let reply = cluster.answer(id(1), fields.clone(), None);
        assert_newly_signed(&cluster, &reply.verdict, &fields);
    }

    let recorded =
        |member| cluster.cosigners[&id(member)].file.record().hrs().map(|hrs| hrs.height);
    assert!(recorded(2) <= Some(height(5)), "{:?}", recorded(2));
    assert_eq!((recorded(1), recorded(3)), (Some(height(19)), Some(height(19))));

    // With cosigner 3 down, too few cosigners may sign at this height.
    cluster.kill(id(3));
    let ticket = cluster.ask(id(1), prevote(20, 1, 6), None);
    cluster.advance(Duration::from_secs(2));
    let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
    assert!(!matches!(verdict, SignVerdict::Signed(_) | SignVerdict::Repeated(_)), "{verdict:?}");
}

#[test]
fn a_replicated_signature_that_does_not_verify_is_not_repeated() {
    let mut cluster = Cluster::new(2, 3);
    let fields = prevote(5, 1, 6);
    let settled = SettledSignature {
        chain: chain(),
        key: cluster.key.id,
        sign_bytes: sign_bytes(&chain(), &fields),
        signature: forged(),
    };

    *cluster.cosigners[&id(1)].replica.lock().unwrap() = Some(settled);
    let reply = cluster.answer(id(1), fields.clone(), None);
    assert_newly_signed(&cluster, &reply.verdict, &fields);
}

#[test]
fn a_signature_in_a_report_that_does_not_verify_is_not_repeated() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(|message, _, _| {
        if let Message::Watermark(report) = message {
            report.fields = Some(prevote(5, 1, 6));
            report.signature = Some(forged());
        }
    });

    cluster.set_leader(Some(id(3)));
    let fields = prevote(5, 1, 6);
    let reply = cluster.answer(id(3), fields.clone(), None);
    assert_newly_signed(&cluster, &reply.verdict, &fields);
}

#[test]
fn a_replicated_signature_is_repeated_after_it_was_verified() {
    let mut first = Cluster::new(2, 3);
    first.answer(id(1), prevote(5, 1, 6), None);
    let settled = first.cosigners[&id(1)].replicated[0].clone();

    // A second cluster with the same key and members knows of the signature only through Raft.
    for has_signed_before in [false, true] {
        let mut second = Cluster::new(2, 3);
        second.set_leader(Some(id(2)));
        if has_signed_before {
            second.answer(id(2), prevote(4, 1, 6), None);
        }
        *second.cosigners[&id(2)].replica.lock().unwrap() = Some(settled.clone());

        let reply = second.answer(id(2), prevote(5, 1, 60), None);
        let SignVerdict::Repeated(signed) = reply.verdict else { panic!("{:?}", reply.verdict) };
        assert_eq!(signed.signature, settled.signature);
        assert_eq!(signed.timestamp.seconds(), 6);
    }
}

/// Signs `fields` with the whole key from which the test clusters' shares were dealt.
fn verified(key: &ChainKey, fields: &Fields) -> Verified {
    use ed25519_dalek::{Signer as _, SigningKey};
    let signature = SigningKey::from_bytes(&[3; 32]).sign(&sign_bytes(&key.chain, fields));
    Verified::check(key, fields, &Signature::new(Algorithm::Ed25519, signature.to_bytes())).unwrap()
}

#[test]
fn signature_is_reused_only_if_at_most_the_timestamp_differs() {
    let signed = verified(&Cluster::new(2, 3).key, &precommit(5, 1, 6));
    let time = |asked: &Fields| signed.answer_for(asked).map(|(_, timestamp)| timestamp);
    let signed_time = Some(precommit(5, 1, 6).timestamp());
    assert_eq!(time(&precommit(5, 1, 6)), signed_time);
    assert_eq!(time(&precommit(5, 1, 9)), signed_time, "with the time that was signed");
    for other in [precommit(5, 2, 6), precommit(6, 1, 6), prevote(5, 1, 6), proposal(5, 1, 6)] {
        assert_eq!(signed.answer_for(&other), None, "{other:?}");
    }
}

#[test]
fn first_signature_at_a_step_is_kept_for_repeats() {
    let mut chain_queue = ChainQueue::new(Cluster::new(2, 3).key);
    for fields in [prevote(5, 1, 6), prevote(5, 1, 9), prevote(4, 1, 6)] {
        chain_queue.learn(verified(&chain_queue.key, &fields));
    }
    assert_eq!(*chain_queue.settled.unwrap().fields(), prevote(5, 1, 6));
}
