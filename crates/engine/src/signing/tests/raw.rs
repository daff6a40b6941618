//! Raw bytes with a split key. Each cosigner checks the bytes itself, and votes take priority.
//!
//! No watermark covers raw bytes, so a vote that was signed as raw bytes could be a double sign.

use std::time::Duration;

use cosigner_core::frost::RawCommitment;
use cosigner_core::privval::{
    Dialect, Fields, RawAllowed, RawBytes, RawMessage, VoteKind, extension_sign_bytes, sign_bytes,
};
use cosigner_core::types::{ChainId, MemberId, SetupHash, UnixMillis};
use cosigner_core::watermark::{InactiveReason, Record};
use proptest::prelude::*;

use super::cluster::{Cluster, chain, id, incarnation, precommit, prevote, proposal, vote};
use crate::protocol::{
    AnswerBody, Failure, Message, RawAnswer, RawAnswerBody, RawShareRequest, SessionId,
    ShareRequest, Signer, SigningSet,
};
use crate::signing::{Input, KeyCommand, RawReply, RawVerdict, SignVerdict};

const RAW_ENABLED: Dialect = Dialect {
    version: cosigner_core::privval::Version::V1,
    non_rp_extensions: false,
    raw_bytes: RawBytes::SignBytes,
};

fn raw_cluster() -> Cluster {
    Cluster::with_dialects(2, 3, |_| RAW_ENABLED)
}

fn plain(bytes: &[u8]) -> RawMessage {
    RawMessage::Plain(bytes.to_vec())
}

fn assert_signed(cluster: &Cluster, reply: &RawReply, bytes: &[u8]) {
    let RawVerdict::Signed(signature) = &reply.verdict else { panic!("{:?}", reply.verdict) };
    cluster.assert_verifies(bytes, signature.as_bytes().try_into().unwrap());
}

fn refused(reply: RawReply) -> String {
    match reply.verdict {
        RawVerdict::Refused(reason) => reason,
        other => panic!("not refused: {other:?}"),
    }
}

fn not_now(reply: RawReply) -> String {
    match reply.verdict {
        RawVerdict::NotNow(reason) => reason,
        other => panic!("expected NotNow, got {other:?}"),
    }
}

/// Requests raw bytes at cosigner 1, and intercepts the share requests that it sends.
fn intercept_share_requests(
    cluster: &mut Cluster,
    message: RawMessage,
) -> Vec<(MemberId, RawShareRequest)> {
    cluster.ask_raw(id(1), message);
    let requests = cluster.wire.drain(..).filter_map(|(_, to, message)| match message {
        Message::RawShareRequest(request) => Some((to, request)),
        _ => None,
    });
    requests.collect()
}

/// Delivers a share request from cosigner 1, and returns the answer.
fn answer_to(cluster: &mut Cluster, to: MemberId, request: RawShareRequest) -> RawAnswerBody {
    cluster.unresponsive.insert(id(1));
    cluster.held.clear();
    cluster.wire.push_back((id(1), to, Message::RawShareRequest(request)));
    cluster.run();
    cluster.unresponsive.clear();
    let answer = cluster.held.drain(..).find_map(|(from, _, message)| match message {
        Message::RawAnswer(answer) if from == to => Some(answer.body),
        _ => None,
    });
    answer.expect("no answer")
}

/// A share request with valid nonces for arbitrary bytes, which an honest coordinator might refuse
/// to send.
fn malicious_request(cluster: &mut Cluster, message: RawMessage) -> (MemberId, RawShareRequest) {
    let (to, mut request) = intercept_share_requests(cluster, plain(b"hello, world")).remove(0);
    request.message = message;
    (to, request)
}

#[test]
fn every_cosigner_signs_raw_bytes_without_a_leader() {
    for (t, n) in [(2, 3), (3, 5), (8, 15)] {
        let mut cluster = Cluster::with_dialects(t, n, |_| RAW_ENABLED);
        cluster.set_leader(None);
        for at in 1..=u64::from(n) {
            let reply = cluster.answer_raw(id(at), plain(b"hello, world"));
            assert_signed(&cluster, &reply, b"hello, world");
            assert_eq!(reply.trace.signers.len(), usize::from(t));
            cluster.fill_pools();
        }

        let records =
            cluster.cosigners.values().filter(|cosigner| cosigner.file.record().mark().is_some());
        assert_eq!(records.count(), 0, "no watermark is written");
        assert!(cluster.cosigners.values().all(|cosigner| cosigner.replicated.is_empty()));
    }
}

#[test]
fn celestia_raw_bytes_are_signed_in_the_celestia_encoding() {
    let celestia = |_| Dialect { raw_bytes: RawBytes::Celestia, ..RAW_ENABLED };
    let mut cluster = Cluster::with_dialects(2, 3, celestia);
    let raw_bytes = b"data".to_vec();
    let unique_id = "job".to_owned();
    let reply = cluster.answer_raw(id(2), RawMessage::Celestia { raw_bytes, unique_id });
    let expected = b"COMET::RAW_BYTES::SIGN\x19\x0a\x0ctest-chain-1\x12\x04data\x1a\x03job";
    assert_signed(&cluster, &reply, expected);
    assert_eq!(reply.trace.length, expected.len());

    let other = refused(cluster.answer_raw(id(2), plain(b"data")));
    assert!(other.contains("raw_bytes = \"celestia\""), "{other}");
}

#[test]
fn disabled_raw_bytes_are_refused_without_asking_peers() {
    let mut cluster = Cluster::new(2, 3);
    let ticket = cluster.ask_raw(id(1), plain(b"hello, world"));
    assert!(
        !cluster.wire.iter().any(|(_, _, message)| matches!(message, Message::RawShareRequest(_)))
    );
    let reason = refused(cluster.raw_reply(id(1), ticket).unwrap());
    assert!(reason.starts_with("raw bytes are not signed"), "{reason}");
}

#[test]
fn raw_bytes_are_signed_without_a_peer_that_disables_them() {
    let mut cluster = Cluster::with_dialects(2, 3, |me| match me.get() {
        2 => Dialect::default(),
        _ => RAW_ENABLED,
    });
    for at in [1, 3, 1, 3] {
        let reply = cluster.answer_raw(id(at), plain(b"hello, world"));
        assert_signed(&cluster, &reply, b"hello, world");
        assert_eq!(reply.trace.signers, [id(1), id(3)]);
        cluster.fill_pools();
    }
    refused(cluster.answer_raw(id(2), plain(b"hello, world")));
}

#[test]
fn raw_bytes_refusal_names_the_cosigners_that_disable_them() {
    let mut cluster = Cluster::with_dialects(2, 3, |me| match me.get() {
        1 => RAW_ENABLED,
        _ => Dialect::default(),
    });
    let reason = refused(cluster.answer_raw(id(1), plain(b"hello, world")));
    let off = "(raw_bytes = \"off\" for this chain)";
    assert_eq!(reason.matches(off).count(), 2, "{reason}");
    assert!(
        reason.starts_with("cosigner 2: raw bytes are not signed")
            && reason.contains("cosigner 3: ")
    );
}

/// The verdict is `NotNow`, not a refusal, if an offline cosigner might allow raw bytes.
#[test]
fn raw_bytes_get_not_now_if_an_offline_peer_might_allow_them() {
    let mut cluster = Cluster::with_dialects(3, 5, |me| match me.get() {
        2 | 3 => Dialect::default(),
        _ => RAW_ENABLED,
    });
    cluster.kill(id(5));
    not_now(cluster.answer_raw(id(1), plain(b"hello, world")));
}

/// Makes a cosigner adopt `record`, as if both of its peers had reported it.
fn adopt_record(cluster: &mut Cluster, member: u64, record: &Record) {
    let records = vec![record.clone(); 2];
    cluster.command(id(member), KeyCommand::Adopt { records, min_generation: 0 });
    cluster.run();
}

#[test]
fn a_key_that_is_staged_or_handed_over_signs_no_raw_bytes() {
    let staged = Record::staged(UnixMillis(1));
    let handed_over =
        Record::never_signed(UnixMillis(1)).with_inactive_reason(Some(InactiveReason::HandedOver));
    for record in [staged, handed_over] {
        for mut cluster in [
            raw_cluster(),
            Cluster::bls(2, 3, |_| RAW_ENABLED),
            Cluster::whole_with_dialects(3, |_| RAW_ENABLED),
        ] {
            adopt_record(&mut cluster, 1, &record);
            let reason = refused(cluster.answer_raw(id(1), plain(b"hello, world")));
            assert!(reason.contains("staged or handed over"), "{reason}");
        }

        // A coordinator whose own key is active gets no share either.
        let mut cluster = raw_cluster();

        let (recipient, request) =
            intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
        cluster
            .command(recipient, KeyCommand::Adopt { records: vec![record; 2], min_generation: 0 });
        let answer = answer_to(&mut cluster, recipient, request);
        assert!(matches!(answer, RawAnswerBody::Failed(Failure::State)), "{answer:?}");
    }
}

#[test]
fn every_cosigner_refuses_consensus_messages_as_raw_bytes() {
    let other_chain = ChainId::new("another-chain-7").unwrap();
    let canonical: Vec<Vec<u8>> = [chain(), other_chain]
        .iter()
        .flat_map(|chain| {
            let fields = [prevote(5, 1, 6), precommit(5, 0, 6), proposal(9, 2, 6)];
            let hrs = fields[0].hrs();
            let extension = extension_sign_bytes(chain, hrs.height, hrs.round, b"extension");
            fields.map(|fields| sign_bytes(chain, &fields)).into_iter().chain([extension])
        })
        .collect();

    for bytes in canonical {
        for to in [2, 3] {
            let mut cluster = raw_cluster();
            // Stop the other peer, so that cosigner 1 must ask `to`.
            cluster.kill(id(if to == 2 { 3 } else { 2 }));
            let (recipient, request) = malicious_request(&mut cluster, plain(&bytes));
            assert_eq!(recipient, id(to));
            let answer = answer_to(&mut cluster, recipient, request);
            let RawAnswerBody::Refused(reason) = answer else { panic!("{answer:?}") };
            assert!(reason.contains("never signed as raw bytes"), "{reason}");
        }

        let mut cluster = raw_cluster();
        let reason = refused(cluster.answer_raw(id(1), plain(&bytes)));
        assert!(reason.contains("never signed as raw bytes"), "{reason}");
    }
}

#[test]
fn disabled_raw_bytes_are_refused_despite_the_coordinator() {
    let mut cluster = Cluster::with_dialects(2, 2, |me| match me.get() {
        1 => RAW_ENABLED,
        _ => Dialect::default(),
    });
    let (to, request) = intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
    let answer = answer_to(&mut cluster, to, request);
    let RawAnswerBody::Refused(reason) = answer else { panic!("{answer:?}") };
    assert!(reason.contains("raw_bytes = \"off\""), "{reason}");
}

#[test]
fn raw_bytes_nonce_is_never_reused() {
    let mut cluster = raw_cluster();
    let (to, request) = intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
    assert!(matches!(answer_to(&mut cluster, to, request.clone()), RawAnswerBody::Shares(_)));

    let again = answer_to(&mut cluster, to, request.clone());
    assert_eq!(again, RawAnswerBody::Failed(Failure::UnknownNonce));
    let other = RawShareRequest { message: plain(b"other bytes"), ..request.clone() };
    let again = answer_to(&mut cluster, to, other);
    assert_eq!(again, RawAnswerBody::Failed(Failure::UnknownNonce), "reused for other bytes");

    let answer = vote_answer(&mut cluster, to, vote_request_from(&request, prevote(5, 1, 6)));
    assert_eq!(answer, AnswerBody::Failed(Failure::UnknownNonce), "reused for a vote");
}

#[test]
fn vote_nonce_is_never_reused_for_raw_bytes() {
    let mut cluster = raw_cluster();
    let (to, request) = intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
    let answer = vote_answer(&mut cluster, to, vote_request_from(&request, prevote(5, 1, 6)));
    assert!(matches!(answer, AnswerBody::Shares(_)));
    let again = answer_to(&mut cluster, to, request);
    assert_eq!(again, RawAnswerBody::Failed(Failure::UnknownNonce));
}

/// A share request for a vote that reuses the signing sets, and so the nonces, of `request`.
fn vote_request_from(request: &RawShareRequest, fields: Fields) -> ShareRequest {
    let RawShareRequest { session, chain, key, setup, sets, .. } = request.clone();
    ShareRequest { session, chain, key, setup, fields, sets, extension: None }
}

fn vote_answer(cluster: &mut Cluster, to: MemberId, request: ShareRequest) -> AnswerBody {
    cluster.unresponsive.insert(id(1));
    cluster.wire.push_back((id(1), to, Message::ShareRequest(request)));
    cluster.run();
    cluster.unresponsive.clear();
    let answer = cluster.held.drain(..).find_map(|(from, _, message)| match message {
        Message::Answer(answer) if from == to => Some(answer.body),
        _ => None,
    });
    answer.expect("no answer")
}

#[test]
fn refused_raw_share_request_consumes_its_nonce() {
    let refusals: [fn(&mut RawShareRequest); 3] = [
        |request| request.setup = SetupHash([9; 32]),
        |request| request.chain = ChainId::new("nobodys-chain").unwrap(),
        |request| request.message = plain(&sign_bytes(&chain(), &prevote(5, 1, 6))),
    ];

    for corrupt in refusals {
        let mut cluster = raw_cluster();
        let (to, request) =
            intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
        let mut corrupted = request.clone();
        corrupt(&mut corrupted);
        assert!(!matches!(answer_to(&mut cluster, to, corrupted), RawAnswerBody::Shares(_)));
        let again = answer_to(&mut cluster, to, request);
        assert_eq!(again, RawAnswerBody::Failed(Failure::UnknownNonce));
    }
}

#[test]
fn raw_share_requests_are_validated_like_vote_requests() {
    type Corruption = fn(&mut RawShareRequest, MemberId);
    let cases: [(Corruption, Failure); 6] = [
        (|request, _| request.setup = SetupHash([9; 32]), Failure::OtherSetup),
        (
            |request, _| request.key = cosigner_core::types::KeyId::from_bytes([9; 32]),
            Failure::UnknownKey,
        ),
        (
            |request, to| request.sets[0].signers.retain(|&member, _| member == to),
            Failure::Malformed,
        ),
        (
            |request, to| request.sets[0].signers.retain(|&member, _| member != to),
            Failure::Malformed,
        ),
        (|request, _| request.sets.clear(), Failure::Malformed),
        (
            |request, to| request.sets[0].signers.get_mut(&to).unwrap().incarnation.number = 2,
            Failure::OtherIncarnation,
        ),
    ];

    for (corrupt, expected) in cases {
        let mut cluster = raw_cluster();
        let (to, mut request) =
            intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
        corrupt(&mut request, to);
        assert_eq!(answer_to(&mut cluster, to, request), RawAnswerBody::Failed(expected));
    }

    let mut cluster = raw_cluster();
    let mut later = incarnation(id(1));
    later.number = 7;
    for me in [2, 3] {
        cluster.ask_recovery(id(1), later, id(me));
    }
    let (to, request) = intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
    let answer = answer_to(&mut cluster, to, request);
    assert_eq!(answer, RawAnswerBody::Failed(Failure::SupersededSigner));
}

#[test]
fn invalid_commitment_fails_its_raw_bytes_set() {
    let mut cluster = raw_cluster();
    let (to, mut request) =
        intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
    request.sets[0].id = 7;
    // The commitment is not a curve point, which is detected only when the share is computed.
    let signer = request.sets[0].signers.get_mut(&id(1)).unwrap();
    signer.commitment = RawCommitment([0xff; 64]);

    cluster.unresponsive.insert(id(1));
    cluster.wire.push_back((id(1), to, Message::RawShareRequest(request)));
    cluster.run();

    let answer = cluster.held.drain(..).find_map(|(_, _, message)| match message {
        Message::RawAnswer(answer) => Some((answer.sets, answer.body)),
        _ => None,
    });
    assert_eq!(answer, Some((vec![7], RawAnswerBody::Failed(Failure::Malformed))));
}

#[test]
fn raw_request_with_an_unknown_nonce_moves_to_another_peer() {
    let mut cluster = raw_cluster();
    cluster.tamper = Some(|message, _, to| {
        if to == id(2)
            && let Message::RawShareRequest(request) = message
        {
            let commitment = RawCommitment([7; 64]);
            for set in &mut request.sets {
                let Signer { incarnation, .. } = set.signers[&to];
                set.signers.insert(to, Signer { incarnation, commitment });
            }
        }
    });

    for _ in 0..4 {
        let reply = cluster.answer_raw(id(1), plain(b"hello, world"));
        assert_signed(&cluster, &reply, b"hello, world");
        assert_eq!(reply.trace.signers, [id(1), id(3)]);
        cluster.fill_pools();
    }
}

#[test]
fn raw_unknown_nonce_failure_discards_the_peers_commitments() {
    let mut cluster = raw_cluster();
    let (from, request) = intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
    let body = RawAnswerBody::Failed(Failure::UnknownNonce);
    let answer = RawAnswer { session: request.session, sets: vec![0], body };
    cluster.deliver(from, id(1), Message::RawAnswer(answer));
    assert_eq!(cluster.cosigners[&id(1)].engine.snapshot().chains[&chain()].nonces_ready, 0);
}

/// A cosigner that signs different bytes is blamed, and the request is signed without it.
#[test]
fn peer_signing_different_raw_bytes_is_blamed_and_replaced() {
    let mut cluster = raw_cluster();
    cluster.tamper = Some(|message, _, to| {
        if to == id(2)
            && let Message::RawShareRequest(request) = message
        {
            request.message = plain(b"other bytes");
        }
    });

    let mut blamed = 0;
    for _ in 0..6 {
        let reply = cluster.answer_raw(id(1), plain(b"hello, world"));
        assert_signed(&cluster, &reply, b"hello, world");
        assert!(reply.trace.culprits.iter().all(|&culprit| culprit == id(2)));
        blamed += reply.trace.culprits.len();
        cluster.fill_pools();
        cluster.advance(Duration::from_secs(3));
    }
    assert!(blamed > 0, "member 2 was asked and blamed");
}

#[test]
fn silent_peer_is_replaced_within_the_same_raw_request() {
    let mut cluster = raw_cluster();
    for hung in [2, 3] {
        cluster.unresponsive = [id(hung)].into();
        let ticket = cluster.ask_raw(id(1), plain(b"hello, world"));
        cluster.advance(Duration::from_millis(150));
        let reply = cluster.raw_reply(id(1), ticket).unwrap();
        assert_signed(&cluster, &reply, b"hello, world");
        assert!(!reply.trace.signers.contains(&id(hung)));
    }
}

/// A request fails after a second if the peers are silent, and immediately if they are
/// disconnected.
#[test]
fn raw_request_times_out_on_silent_peers_and_fails_fast_on_offline_ones() {
    let mut cluster = raw_cluster();
    cluster.unresponsive = [id(2), id(3)].into();
    let ticket = cluster.ask_raw(id(1), plain(b"hello, world"));
    cluster.advance(Duration::from_millis(1001));
    let reply = cluster.raw_reply(id(1), ticket).unwrap();
    assert_eq!(reply.trace.sets, 2, "none is opened twice");
    let reason = not_now(reply);
    assert!(reason.contains("no answer from cosigners 2 and 3"), "{reason}");

    cluster.kill(id(2));
    cluster.kill(id(3));
    not_now(cluster.answer_raw(id(1), plain(b"hello, world")));
}

#[test]
fn raw_request_opens_a_new_set_when_a_link_drops() {
    let mut cluster = raw_cluster();
    cluster.unresponsive = [id(2), id(3)].into();
    let ticket = cluster.ask_raw(id(1), plain(b"hello, world"));
    cluster.run();
    let recipient =
        cluster.held.iter().find(|(_, _, message)| matches!(message, Message::RawShareRequest(_)));
    let recipient = recipient.unwrap().1;

    cluster.unresponsive.clear();
    cluster.kill(recipient);
    cluster.run();
    let reply = cluster.raw_reply(id(1), ticket).unwrap();
    assert_signed(&cluster, &reply, b"hello, world");
}

#[test]
fn concurrent_raw_requests_are_bounded() {
    let mut cluster = raw_cluster();
    cluster.unresponsive = [id(2), id(3)].into();
    let tickets: Vec<u64> =
        (0..5).map(|_| cluster.ask_raw(id(1), plain(b"hello, world"))).collect();
    let reason = not_now(cluster.raw_reply(id(1), tickets[4]).unwrap());
    assert!(reason.contains("too many"), "{reason}");

    cluster.unresponsive.clear();
    let held: Vec<_> = cluster.held.drain(..).collect();
    cluster.wire.extend(held);
    cluster.run();
    for ticket in &tickets[..4] {
        let reply = cluster.raw_reply(id(1), *ticket).unwrap();
        assert_signed(&cluster, &reply, b"hello, world");
    }
}

/// A cosigner answers `Busy` once too many requests for raw bytes are queued.
#[test]
fn full_raw_share_queue_answers_busy() {
    let mut cluster = raw_cluster();
    let mut busy = 0;
    let mut requests = Vec::new();
    while requests.len() < 12 {
        requests.extend(intercept_share_requests(&mut cluster, plain(b"hello, world")));
        // The coordinator times the request out, but its nonces remain valid.
        cluster.advance(Duration::from_millis(1001));
        cluster.wire.clear();
        cluster.fill_pools();
    }

    let to = requests[0].0;
    let link = crate::protocol::LinkId(to.get() as u64 * 100 + 1);
    let engine = &mut cluster.cosigners.get_mut(&to).unwrap().engine;
    for (member, request) in requests {
        if member == to {
            let message = Message::RawShareRequest(request);
            let input = Input::Message { peer: id(1), link, message };
            engine.handle(input, cluster.now, cluster.wall);
        }
    }

    for effect in engine.take_effects() {
        if let crate::signing::Effect::Send { message: Message::RawAnswer(answer), .. } = effect {
            assert_eq!(answer.body, RawAnswerBody::Failed(Failure::Busy));
            busy += 1;
        }
    }
    assert!(busy > 0);
}

/// Raw bytes cannot use up the commitments that are reserved for votes.
#[test]
fn raw_bytes_cannot_use_the_nonces_reserved_for_votes() {
    let mut cluster = raw_cluster();
    // No cosigner has idle time, so few of the used nonces are replaced.
    let mut signed = 0;
    let reason = loop {
        let reply = cluster.answer_raw(id(1), plain(b"hello, world"));
        match reply.verdict {
            RawVerdict::Signed(_) => signed += 1,
            RawVerdict::NotNow(reason) => break reason,
            RawVerdict::Refused(reason) => panic!("{reason}"),
        }
        assert!(signed < 1000, "raw bytes must not use the reserved nonces");

        // The peers replace some nonces as they answer. Drop those commitments in transit.
        cluster.cosigners.values_mut().for_each(|cosigner| drop(cosigner.engine.take_effects()));
        cluster.tamper = Some(|message, _, _| {
            if let Message::Commitments(list) = message {
                list.clear();
            }
        });
    };

    assert!(signed > 8 && reason.contains("nonces"), "{signed}: {reason}");
    for height in 1..=8 {
        let reply = cluster.answer(id(1), precommit(height, 1, 6), Some(b"extension"));
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
    }
}

#[test]
fn votes_are_computed_before_raw_bytes() {
    let mut cluster = raw_cluster();
    let (to, raw) = intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
    let vote = intercept_vote_request(&mut cluster, to);

    let link = crate::protocol::LinkId(u64::from(to.get()) * 100 + 1);
    let now = cluster.now;
    let wall = cluster.wall;
    let engine = &mut cluster.cosigners.get_mut(&to).unwrap().engine;
    for message in [Message::RawShareRequest(raw), Message::ShareRequest(vote)] {
        engine.handle(Input::Message { peer: id(1), link, message }, now, wall);
    }

    assert!(engine.has_raw_work());
    assert!(engine.work(now), "the vote");
    assert!(!engine.work(now), "`work` must not process raw bytes");
    assert!(engine.has_raw_work() && engine.work_raw(now) && !engine.has_raw_work());
}

/// Requests votes at cosigner 1 until it sends a share request to `to`, and returns that request.
fn intercept_vote_request(cluster: &mut Cluster, to: MemberId) -> ShareRequest {
    for height in 5..50 {
        cluster.ask(id(1), vote(VoteKind::Prevote, height, 1, 6), None);
        let request = cluster.wire.drain(..).find_map(|(_, recipient, message)| match message {
            Message::ShareRequest(request) if recipient == to => Some(request),
            _ => None,
        });
        if let Some(request) = request {
            return request;
        }
    }
    panic!("member {to} was never asked")
}

#[test]
fn unsolicited_answers_do_not_affect_a_raw_request() {
    let mut cluster = raw_cluster();
    cluster.unresponsive = [id(2)].into();
    let ticket = cluster.ask_raw(id(1), plain(b"hello, world"));
    cluster.run();

    let request = cluster.held.iter().find_map(|(_, _, message)| match message {
        Message::RawShareRequest(request) => Some(request.clone()),
        _ => None,
    });
    let session = request.expect("member 2 is asked first").session;

    for (session, sets) in [(session, vec![]), (session, vec![9]), (SessionId([9; 16]), vec![0])] {
        for body in [RawAnswerBody::Refused("no".into()), RawAnswerBody::Failed(Failure::State)] {
            let answer = RawAnswer { session, sets: sets.clone(), body };
            cluster.wire.push_back((id(3), id(1), Message::RawAnswer(answer)));
        }
    }
    cluster.run();

    cluster.kill(id(2));
    cluster.run();
    let reply = cluster.raw_reply(id(1), ticket).unwrap();
    assert_signed(&cluster, &reply, b"hello, world");
    assert_eq!(reply.trace.signers, [id(1), id(3)], "cosigner 3 must still be asked");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn raw_share_is_given_only_for_allowed_bytes(
        bytes in prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..40),
            (1..1000_i64, 0..3_u8, any::<prop::sample::Index>(), any::<u8>()).prop_map(
                |(height, block, place, byte)| {
                    let mut bytes = sign_bytes(&chain(), &precommit(height, block, 6));
                    let place = place.index(bytes.len());
                    bytes[place] = byte;
                    bytes
                }
            ),
        ],
    ) {
        let mut cluster = raw_cluster();
        let message = plain(&bytes);
        let allowed = RawAllowed::new(&chain(), &RAW_ENABLED, &message).is_ok();
        let (to, request) = malicious_request(&mut cluster, message);
        let has_share = matches!(answer_to(&mut cluster, to, request), RawAnswerBody::Shares(_));
        prop_assert_eq!(has_share, allowed);
    }
}

#[test]
fn raw_share_request_is_limited_to_sixteen_sets() {
    // Sixteen sets pass the size check, and then fail because they all use the same nonce.
    for (sets, failure) in [(16, Failure::UnknownNonce), (17, Failure::Malformed)] {
        let mut cluster = raw_cluster();
        let (to, mut request) =
            intercept_share_requests(&mut cluster, plain(b"hello, world")).remove(0);
        let first = request.sets[0].clone();
        request.sets = (0..sets).map(|id| SigningSet { id, ..first.clone() }).collect();
        let answer = answer_to(&mut cluster, to, request);
        assert_eq!(answer, RawAnswerBody::Failed(failure));
    }
}
