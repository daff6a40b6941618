//! Non-replay-protected vote extensions, and extensions of a megabyte.
//!
//! In this file, "raw bytes" are the non-replay-protected part of an extension (`non_rp`). That
//! part is signed without the height, round and chain ID, so it must never be a valid vote.

use std::time::Duration;

use cosigner_core::privval::{Extension, ExtensionSignature, Fields, VoteKind, sign_bytes};
use cosigner_core::types::{Algorithm, ChainId, MemberId, Signature};
use cosigner_core::watermark::Denial;

use super::cluster::{Cluster, chain, id, precommit, prevote};
use crate::protocol::{
    AnswerBody, ApprovalRequest, CarriedExtension, Failure, Message, Part, ShareRequest,
};
use crate::signing::{Input, SignVerdict};

const ALL: [u64; 3] = [1, 2, 3];
const MEGABYTE: usize = 1 << 20;

fn two_part_extension(bytes: &str, raw: &str) -> Extension {
    Extension::new(bytes.to_owned()).with_non_rp(raw.to_owned())
}

fn large_extension(byte: u8) -> Extension {
    Extension::new(vec![byte; MEGABYTE]).with_non_rp(vec![byte ^ 1; MEGABYTE])
}

fn answer(cluster: &mut Cluster, at: u64, fields: Fields, extension: &Extension) -> SignVerdict {
    let ticket = cluster.ask_for(id(at), fields, Some(extension.clone()));
    cluster.run();
    cluster.reply(id(at), ticket).expect("no reply").verdict
}

/// Verifies the signatures of the vote and of both parts of the extension. Returns the vote's
/// signature.
fn verify_signatures(
    cluster: &Cluster,
    verdict: &SignVerdict,
    fields: &Fields,
    extension: &Extension,
) -> Signature {
    let (SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = verdict else {
        panic!("{verdict:?}")
    };

    let accepts = |message: &[u8], signature| cluster.key.verifier.accepts(message, signature);
    let covered = fields.with_timestamp(signed.timestamp);
    assert!(accepts(&sign_bytes(&chain(), &covered), &signed.signature));

    let signature = signed.extension_signature.as_ref().unwrap();
    let message = extension.sign_bytes(&chain(), fields.hrs());
    assert!(accepts(&message, &signature.replay_protected));
    match (extension.non_rp(), &signature.non_rp) {
        (None, None) => {}
        (Some(raw), Some(signature)) => assert!(accepts(raw, signature)),
        other => panic!("non-rp part and signature must both be present: {other:?}"),
    }

    signed.signature.clone()
}

/// One cluster with a split key and one with a whole key. All cosigners are configured for v2.
fn clusters() -> [Cluster; 2] {
    [Cluster::v2(2, 3, &ALL), Cluster::whole_v2(3, &ALL)]
}

fn bls() -> Cluster {
    Cluster::bls(2, 3, |me| super::cluster::dialect(me, &ALL))
}

#[test]
fn both_extension_parts_are_signed_even_if_empty() {
    for mut cluster in clusters().into_iter().chain([bls()]) {
        for (height, at, raw) in [(1, 1, "raw"), (2, 2, "raw"), (3, 3, ""), (4, 1, "")] {
            let fields = precommit(height, 1, 6);
            let extension = two_part_extension("", raw);
            let verdict = answer(&mut cluster, at, fields.clone(), &extension);
            verify_signatures(&cluster, &verdict, &fields, &extension);
        }

        // A request without an extension gets no extension signature. A v1 request gets only the
        // replay-protected one.
        let verdict = cluster.answer(id(2), precommit(5, 1, 6), None).verdict;
        let SignVerdict::Signed(signed) = verdict else { panic!("{verdict:?}") };
        assert_eq!(signed.extension_signature, None);

        let fields = precommit(6, 1, 6);
        let extension = Extension::new("x");
        let verdict = answer(&mut cluster, 2, fields.clone(), &extension);
        verify_signatures(&cluster, &verdict, &fields, &extension);
    }
}

#[test]
fn repeat_with_a_new_non_rp_extension_reuses_the_vote_signature() {
    for mut cluster in clusters() {
        let fields = precommit(5, 1, 6);
        let one = two_part_extension("same", "one");
        let two = two_part_extension("same", "two");
        let verdict = answer(&mut cluster, 2, fields.clone(), &one);
        let first = verify_signatures(&cluster, &verdict, &fields, &one);

        let verdict = answer(&mut cluster, 3, precommit(5, 1, 66), &two);
        assert!(matches!(verdict, SignVerdict::Repeated(_)));
        assert_eq!(verify_signatures(&cluster, &verdict, &fields, &two), first);
    }
}

#[test]
fn concurrent_extensions_each_get_their_own_signatures() {
    for (mut cluster, peers_asked) in clusters().into_iter().zip([1, 2]) {
        cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour =
            super::cluster::KeyBehaviour::Slow;
        let fields = precommit(5, 1, 6);
        let one = two_part_extension("one", "1");
        let two = two_part_extension("two", "2");
        // The first pass signs the extensions with their vote, and the second with a repeat of it.
        for _ in 0..2 {
            cluster.observer.carried.clear();
            let tickets = [&one, &two, &one].map(|extension| {
                (extension, cluster.ask_for(id(1), fields.clone(), Some(extension.clone())))
            });
            cluster.run();
            while cluster.run_key_call(id(1)) {
                cluster.run();
            }

            for (extension, ticket) in tickets {
                let verdict = cluster.reply(id(1), ticket).expect("no reply").verdict;
                verify_signatures(&cluster, &verdict, &fields, extension);
            }
            assert_eq!(
                cluster.observer.carried.len(),
                2 * peers_asked,
                "duplicates are signed once"
            );
        }
    }
}

/// If one of a cosigner's three shares is invalid, one further set replaces only that signature.
#[test]
fn one_invalid_share_of_three_retries_only_that_signature() {
    fn corrupt_share(message: &mut Message, from: MemberId, part_index: usize) {
        if from == id(2)
            && let Message::Answer(answer) = message
            && let AnswerBody::Shares(shares) = &mut answer.body
        {
            for share in
                shares.iter_mut().filter(|candidate| candidate.part == Part::ALL[part_index])
            {
                share.share.0[0] ^= 1;
            }
        }
    }

    let tampers: [fn(&mut Message, MemberId, MemberId); 3] = [
        |message, from, _| corrupt_share(message, from, 0),
        |message, from, _| corrupt_share(message, from, 1),
        |message, from, _| corrupt_share(message, from, 2),
    ];

    for tamper in tampers {
        let mut cluster = Cluster::v2(2, 3, &ALL);
        cluster.tamper = Some(tamper);

        let fields = precommit(5, 1, 6);
        let extension = two_part_extension("x", "raw");
        let ticket = cluster.ask_for(id(1), fields.clone(), Some(extension.clone()));
        cluster.run();
        let reply = cluster.reply(id(1), ticket).expect("no reply");
        verify_signatures(&cluster, &reply.verdict, &fields, &extension);
        assert_eq!((reply.trace.sets, reply.trace.culprits), (2, vec![id(2)]));
    }
}

#[test]
fn distinct_non_rp_parts_count_towards_the_extension_limit() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    for number in 0..16 {
        let extension = two_part_extension("same", &number.to_string());
        let verdict = answer(&mut cluster, 1, precommit(5, 1, 6), &extension);
        verify_signatures(&cluster, &verdict, &precommit(5, 1, 6), &extension);
        cluster.fill_pools();
    }

    let verdict = answer(&mut cluster, 1, precommit(5, 1, 6), &two_part_extension("same", "16"));
    let denied =
        matches!(verdict, SignVerdict::Denied(Denial::TooManyExtensions { limit: 16, .. }));
    assert!(denied, "{verdict:?}");
}

/// Requests for only the non-replay-protected part count towards the limit on extensions.
#[test]
fn non_rp_only_requests_count_towards_the_extension_limit() {
    let mut cluster = Cluster::v2(2, 2, &ALL);
    let mut answers = Vec::new();
    for number in 0..17 {
        // Take fresh nonces from an honest request, and rewrite it into a malicious one.
        cluster.ask(id(1), prevote(10 + number, 1, 6), None);
        let request = cluster.wire.drain(..).find_map(|(_, _, message)| match message {
            Message::ShareRequest(request) => Some(request),
            _ => None,
        });
        let mut request = request.expect("member 2 is in every set");

        request.fields = precommit(5, 1, 6);
        request.sets.iter_mut().for_each(|set| set.part = Part::NonRp);
        request.extension =
            Some(CarriedExtension::Whole(two_part_extension("", &number.to_string())));
        answers.extend(answer_to(&mut cluster, id(2), Message::ShareRequest(request)));
    }

    let denied = answers.pop().unwrap();
    let too_many =
        matches!(denied, AnswerBody::Denied(Denial::TooManyExtensions { limit: 16, .. }));
    assert!(too_many, "{denied:?}");
    assert_eq!(answers.len(), 16);
    assert!(answers.iter().all(|answer| matches!(answer, AnswerBody::Shares(_))));
}

/// Requests a precommit at the leader, and intercepts its requests for shares or approvals.
fn intercept_requests(cluster: &mut Cluster, extension: Extension) -> Vec<(MemberId, Message)> {
    cluster.ask_for(id(1), precommit(5, 1, 6), Some(extension));
    let requests = cluster.wire.drain(..).filter_map(|(_, to, message)| {
        matches!(message, Message::ShareRequest(_) | Message::ApprovalRequest(_))
            .then_some((to, message))
    });
    requests.collect()
}

/// Delivers a message from cosigner 1, and returns the answer, if there is one.
fn answer_to(cluster: &mut Cluster, to: MemberId, message: Message) -> Option<AnswerBody> {
    cluster.unresponsive.insert(id(1));
    cluster.held.clear();
    cluster.wire.push_back((id(1), to, message));
    cluster.run();
    cluster.unresponsive.clear();
    cluster.held.drain(..).find_map(|(from, _, message)| match message {
        Message::Answer(answer) if from == to => Some(answer.body),
        _ => None,
    })
}

fn with_extension(message: Message, extension: Extension) -> Message {
    let extension = Some(CarriedExtension::Whole(extension));
    match message {
        Message::ShareRequest(request) => {
            Message::ShareRequest(ShareRequest { extension, ..request })
        }
        Message::ApprovalRequest(ask) => {
            Message::ApprovalRequest(ApprovalRequest { extension, ..ask })
        }
        other => other,
    }
}

/// A cosigner without `non_rp_extensions` refuses such an extension, even if its coordinator allows
/// it.
#[test]
fn disabled_non_rp_extensions_are_refused_despite_the_coordinator() {
    // Only cosigner 1, the coordinator, is configured to allow it.
    for mut cluster in [Cluster::v2(2, 3, &[1]), Cluster::whole_v2(3, &[1])] {
        for raw in ["raw bytes", ""] {
            let (to, request) =
                intercept_requests(&mut cluster, two_part_extension("", raw)).remove(0);
            let refused = answer_to(&mut cluster, to, request);
            assert_eq!(refused, Some(AnswerBody::Failed(Failure::RefusedExtension)));
            let mark = cluster.cosigners[&to].engine.snapshot().chains[&chain()].watermark;
            assert_eq!(mark, None, "nothing was recorded");
            cluster.fill_pools();
            cluster.advance(Duration::from_secs(2));
        }
    }
}

#[test]
fn disabled_non_rp_extension_error_names_the_setting() {
    for mut cluster in [Cluster::new(2, 3), Cluster::whole(3)] {
        let verdict = answer(&mut cluster, 2, precommit(5, 1, 6), &two_part_extension("", ""));
        let SignVerdict::GivenUp(reason) = verdict else { panic!("{verdict:?}") };
        assert!(reason.contains("non_rp_extensions = true"), "{reason}");
        assert_eq!(cluster.cosigners[&id(1)].file.record().mark(), None);
    }
}

#[test]
fn non_rp_extension_resembling_a_consensus_message_is_refused() {
    let other_chain = ChainId::new("another-chain").unwrap();
    let vote = super::cluster::vote(VoteKind::Precommit, 9, 7, 6);
    let forbidden = [
        sign_bytes(&other_chain, &vote),
        sign_bytes(&chain(), &prevote(6, 2, 6)),
        sign_bytes(&chain(), &super::cluster::proposal(6, 2, 6)),
        Extension::new("x").sign_bytes(&other_chain, vote.hrs()),
    ];

    for raw in forbidden {
        for mut cluster in clusters() {
            let extension = Extension::new("").with_non_rp(raw.clone());
            let verdict = answer(&mut cluster, 1, precommit(5, 1, 6), &extension);
            assert!(matches!(verdict, SignVerdict::GivenUp(_)), "{verdict:?}");

            // A malicious coordinator substitutes the bytes into a harmless request.
            let (to, request) =
                intercept_requests(&mut cluster, two_part_extension("", "harmless")).remove(0);
            let request = with_extension(request, extension);
            let refused = answer_to(&mut cluster, to, request);
            assert_eq!(refused, Some(AnswerBody::Failed(Failure::RefusedExtension)));
        }
    }
}

/// A request is malformed if it has sets for a non-replay-protected part that its extension lacks.
#[test]
fn non_rp_sets_without_a_non_rp_extension_are_malformed() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    let (to, request) = intercept_requests(&mut cluster, two_part_extension("x", "raw")).remove(0);
    let answer = answer_to(&mut cluster, to, with_extension(request, Extension::new("x")));
    assert_eq!(answer, Some(AnswerBody::Failed(Failure::Malformed)));
}

/// A request is malformed if it has an extension with a prevote or a nil precommit.
#[test]
fn extension_with_a_prevote_or_nil_precommit_is_malformed() {
    for fields in [prevote(5, 1, 6), precommit(5, 0, 6)] {
        let mut cluster = Cluster::v2(2, 3, &ALL);
        let (to, request) =
            intercept_requests(&mut cluster, two_part_extension("", "raw")).remove(0);
        let Message::ShareRequest(request) = request else { panic!("expected a share request") };
        let request = Message::ShareRequest(ShareRequest { fields, ..request });
        let answer = answer_to(&mut cluster, to, request);
        assert_eq!(answer, Some(AnswerBody::Failed(Failure::Malformed)));
    }
}

/// A forwarding cosigner rejects an answer whose non-replay-protected signature is missing or
/// invalid.
#[test]
fn missing_or_invalid_non_rp_signature_is_not_relayed() {
    type Tamper = fn(&mut Message, MemberId, MemberId);
    fn signature(message: &mut Message, from: MemberId) -> Option<&mut ExtensionSignature> {
        let Message::Forwarded(forwarded) = message else { return None };
        let Ok(SignVerdict::Signed(signed)) = &mut forwarded.outcome else { return None };
        (from == id(1)).then_some(signed.extension_signature.as_mut()?)
    }

    let tampers: [Tamper; 2] = [
        |message, from, _| {
            if let Some(both) = signature(message, from) {
                both.non_rp = None;
            }
        },
        |message, from, _| {
            if let Some(both) = signature(message, from) {
                both.non_rp = Some(Signature::new(Algorithm::Ed25519, [7; 64]));
            }
        },
    ];

    for tamper in tampers {
        for extension in [two_part_extension("x", "raw"), large_extension(1)] {
            let mut cluster = Cluster::v2(2, 3, &ALL);
            cluster.tamper = Some(tamper);
            let fields = precommit(5, 1, 6);
            let ticket = cluster.ask_for(id(2), fields.clone(), Some(extension.clone()));
            cluster.run();
            let reply = cluster.reply(id(2), ticket).unwrap();
            assert_eq!(reply.coordinator, id(2), "an honest coordinator must take over");
            verify_signatures(&cluster, &reply.verdict, &fields, &extension);
        }
    }
}

#[test]
fn whole_key_result_without_the_non_rp_signature_is_rejected() {
    let mut cluster = Cluster::whole_without_limit(1, &[1]);
    for (height, extension) in [(5, two_part_extension("x", "raw")), (6, large_extension(1))] {
        cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour =
            super::cluster::KeyBehaviour::OmitsNonRp;
        let verdict = answer(&mut cluster, 1, precommit(height, 1, 6), &extension);
        assert!(!matches!(verdict, SignVerdict::Signed(_)), "{verdict:?}");

        cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour =
            super::cluster::KeyBehaviour::Healthy;
        let verdict = answer(&mut cluster, 1, precommit(height, 1, 6), &extension);
        verify_signatures(&cluster, &verdict, &precommit(height, 1, 6), &extension);
    }
}

/// The (sender, receiver) of each delivered message that carried the bytes of an extension.
fn extension_transfers(cluster: &Cluster) -> Vec<(MemberId, MemberId)> {
    let carried = cluster.observer.carried.iter().filter(|(_, _, bytes)| *bytes > 0);
    carried.map(|&(from, to, _)| (from, to)).collect()
}

#[test]
fn large_extension_is_sent_once_and_only_to_the_signing_set() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    let fields = precommit(5, 1, 6);
    let extension = large_extension(1);
    let verdict = answer(&mut cluster, 1, fields.clone(), &extension);
    verify_signatures(&cluster, &verdict, &fields, &extension);
    assert_eq!(cluster.observer.carried.len(), 1, "{:?}", cluster.observer.carried);

    // Through a follower, the bytes go to the leader, and to the third cosigner only if it is in
    // the signing set.
    cluster.observer.carried.clear();
    let fields = precommit(6, 1, 6);
    let extension = large_extension(2);
    let verdict = answer(&mut cluster, 2, fields.clone(), &extension);
    verify_signatures(&cluster, &verdict, &fields, &extension);
    let carried = extension_transfers(&cluster);
    assert_eq!(carried[0], (id(2), id(1)));
    assert!(carried.len() <= 2 && carried[1..].iter().all(|&way| way == (id(1), id(3))));
}

/// The transfer time of a large extension does not count as lateness.
#[test]
fn large_extension_transfer_time_does_not_count_as_lateness() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    cluster.measure_distances();
    cluster.unresponsive = [id(2)].into();
    let ticket = cluster.ask_for(id(1), precommit(5, 1, 6), Some(large_extension(4)));
    cluster.advance(Duration::from_millis(100));

    cluster.unresponsive.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    cluster.run();
    let trace = cluster.reply(id(1), ticket).expect("no reply").trace;
    assert_eq!((trace.sets, trace.signers), (1, vec![id(1), id(2)]));

    let trace = cluster.answer(id(1), prevote(6, 1, 6), None).trace;
    assert_eq!(trace.signers, [id(1), id(2)], "cosigner 2 must still be preferred");
}

#[test]
fn leader_timeout_allows_for_a_large_extension() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    cluster.unresponsive = [id(1)].into();
    cluster.ask_for(id(2), precommit(5, 1, 6), Some(large_extension(4)));
    cluster.advance(Duration::from_millis(400));
    let record = cluster.cosigners[&id(2)].file.record();
    assert_eq!(record.hrs(), None, "cosigner 2 must still be waiting for the leader");
}

/// A second signing set refers to the extension by digest for cosigners that already have the
/// bytes.
#[test]
fn second_set_refers_to_a_sent_extension_by_digest() {
    for hung in [2, 3] {
        let mut cluster = Cluster::v2(3, 5, &[1, 2, 3, 4, 5]);
        cluster.unresponsive = [id(hung)].into();
        let fields = precommit(5, 1, 6);
        let extension = large_extension(3);
        let ticket = cluster.ask_for(id(1), fields.clone(), Some(extension.clone()));
        cluster.advance(Duration::from_millis(400));

        let reply = cluster.reply(id(1), ticket).expect("signed in time");
        verify_signatures(&cluster, &reply.verdict, &fields, &extension);
        assert!(reply.trace.sets > 1, "a further set was opened");

        let mut digest_only_count = 0;
        for member in 2..=5 {
            let carried = cluster.observer.carried.iter().filter(|(_, to, _)| *to == id(member));
            let bytes = carried.map(|(_, _, bytes)| *bytes).collect::<Vec<_>>();
            let with_bytes = bytes.iter().filter(|bytes| **bytes > 0).count();
            assert!(with_bytes <= 1, "member {member} was sent {bytes:?}");
            digest_only_count += bytes.len() - with_bytes;
        }
        assert!(
            digest_only_count >= 1,
            "no request used the digest: {:?}",
            cluster.observer.carried
        );
    }
}

#[test]
fn extension_is_resent_to_a_peer_that_lacks_it() {
    for mut cluster in [Cluster::v2(3, 3, &ALL), Cluster::v2(2, 2, &ALL)] {
        // Messages that carry the bytes are lost. Messages that only name the digest arrive.
        cluster.drop_filter = Some(|message| message.extension().is_some());
        let fields = precommit(5, 1, 6);
        let extension = large_extension(5);
        let ticket = cluster.ask_for(id(1), fields.clone(), Some(extension.clone()));
        cluster.run();
        cluster.drop_filter = None;

        // Fail the lost requests, so that the coordinator opens another set that only names the
        // digest.
        let unknown = |from: MemberId| {
            let session = lost_session(&cluster, from);
            session.map(|session| (from, session))
        };
        let sessions: Vec<_> = cluster.cosigners.keys().copied().filter_map(unknown).collect();
        for (from, (session, sets)) in sessions {
            let body = AnswerBody::Failed(Failure::UnknownNonce);
            let message = Message::Answer(crate::protocol::Answer { session, sets, body });
            cluster.wire.push_back((from, id(1), message));
        }
        cluster.run();

        cluster.fill_pools();
        cluster.advance(Duration::from_millis(900));
        let verdict = cluster.reply(id(1), ticket).expect("signed in time").verdict;
        verify_signatures(&cluster, &verdict, &fields, &extension);
        let failures = cluster
            .observer
            .failures
            .iter()
            .filter(|failure| **failure == Failure::UnknownExtension);
        assert!(failures.count() >= 1, "a peer must report the unknown extension");
    }
}

/// The session and set IDs of the last lost share request to `member`.
fn lost_session(
    cluster: &Cluster,
    member: MemberId,
) -> Option<(crate::protocol::SessionId, Vec<u32>)> {
    cluster.lost.iter().rev().find_map(|(_, to, message)| match message {
        Message::ShareRequest(request) if *to == member => {
            Some((request.session, request.sets.iter().map(|set| set.id).collect()))
        }
        _ => None,
    })
}

/// A cosigner discards the extensions that it has cached for a link when the link closes.
#[test]
fn cached_extensions_are_discarded_when_the_link_closes() {
    let mut cluster = Cluster::v2(2, 2, &ALL);
    let extension = large_extension(6);
    let (to, request) = intercept_requests(&mut cluster, extension.clone()).remove(0);
    let shares = answer_to(&mut cluster, to, request);
    assert!(matches!(shares, Some(AnswerBody::Shares(_))));

    cluster.kill(id(1));
    cluster.cosigners.get_mut(&id(1)).unwrap().alive = true;
    // Drop the messages in which the coordinator would send the bytes again.
    cluster.drop_filter = Some(|message| message.extension().is_some());
    cluster.connect_all();
    cluster.advance(Duration::from_secs(2));
    cluster.drop_filter = None;

    let mut requests = intercept_requests(&mut cluster, extension.clone());
    let (to, request) = requests.pop().expect("a fresh attempt");
    let Message::ShareRequest(request) = request else { panic!("expected a share request") };
    let named =
        ShareRequest { extension: Some(CarriedExtension::Named(extension.digest())), ..request };
    let answer = answer_to(&mut cluster, to, Message::ShareRequest(named));
    assert_eq!(answer, Some(AnswerBody::Failed(Failure::UnknownExtension)));
}

/// After a reconnect, the coordinator sends the extension's bytes again instead of its digest.
#[test]
fn extension_is_resent_in_full_after_a_reconnect() {
    let mut cluster = Cluster::v2(2, 2, &ALL);
    cluster.drop_filter = Some(|message| matches!(message, Message::ShareRequest(_)));
    let fields = precommit(5, 1, 6);
    let extension = large_extension(6);
    let ticket = cluster.ask_for(id(1), fields.clone(), Some(extension.clone()));
    cluster.run();

    cluster.drop_filter = None;
    cluster.cut(id(1), id(2));
    cluster.connect(id(1), id(2));
    cluster.run();

    let verdict = cluster.reply(id(1), ticket).expect("expected an immediate reply").verdict;
    verify_signatures(&cluster, &verdict, &fields, &extension);
    assert!(cluster.observer.failures.is_empty(), "{:?}", cluster.observer.failures);
}

#[test]
fn request_with_an_unknown_extension_digest_consumes_its_nonces() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    let (to, request) = intercept_requests(&mut cluster, large_extension(7)).remove(0);
    let Message::ShareRequest(request) = request else { panic!("expected a share request") };
    let named =
        ShareRequest { extension: Some(CarriedExtension::Named([9; 32])), ..request.clone() };
    let unknown = answer_to(&mut cluster, to, Message::ShareRequest(named));
    assert_eq!(unknown, Some(AnswerBody::Failed(Failure::UnknownExtension)));

    let again = answer_to(&mut cluster, to, Message::ShareRequest(request));
    assert_eq!(again, Some(AnswerBody::Failed(Failure::UnknownNonce)));
}

/// A large extension is signed in a background task, and does not delay other votes.
#[test]
fn large_extension_is_signed_in_the_background_without_delaying_votes() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    for cosigner in cluster.cosigners.values_mut() {
        cosigner.slow_tasks = true;
    }

    let fields = precommit(5, 1, 6);
    let extension = large_extension(8);
    let ticket = cluster.ask_for(id(1), fields.clone(), Some(extension.clone()));
    cluster.run();
    assert!(cluster.reply(id(1), ticket).is_none());

    let next = cluster.answer(id(1), prevote(6, 1, 6), None).verdict;
    assert!(matches!(next, SignVerdict::Signed(_)), "{next:?}");

    for cosigner in cluster.cosigners.values_mut() {
        cosigner.slow_tasks = false;
    }
    cluster.run();
    let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
    verify_signatures(&cluster, &verdict, &fields, &extension);
}

/// Shares from a background task are not sent before the watermark write is durable (I3).
#[test]
fn background_shares_wait_for_the_watermark_write() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    let (to, request) = intercept_requests(&mut cluster, large_extension(9)).remove(0);
    cluster.cosigners.get_mut(&to).unwrap().slow_watermark_writes = true;
    assert_eq!(answer_to(&mut cluster, to, request), None);

    cluster.unresponsive.insert(id(1));
    cluster.flush_watermark_writes(to);
    cluster.run();
    let has_sent_shares = cluster.held.iter().any(|(from, _, message)| {
        *from == to
            && matches!(message, Message::Answer(answer)
                if matches!(answer.body, AnswerBody::Shares(_)))
    });
    assert!(has_sent_shares);
}

/// A coordinator outside the signing set also leaves the work on a large extension to a background
/// task.
#[test]
fn coordinator_outside_the_set_aggregates_in_the_background() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    let leader = cluster.cosigners.get_mut(&id(1)).unwrap();
    (leader.slow_watermark_writes, leader.slow_tasks) = (true, true);

    let fields = precommit(5, 1, 6);
    let extension = large_extension(10);
    let ticket = cluster.ask_for(id(1), fields.clone(), Some(extension.clone()));
    cluster.advance(Duration::from_millis(400));
    assert!(cluster.reply(id(1), ticket).is_none(), "the engine itself does not compute it");

    let short = cluster.answer(id(1), prevote(6, 1, 6), None).verdict;
    assert!(matches!(short, SignVerdict::Signed(_)), "{short:?}");

    cluster.compute_all(id(1));
    let reply = cluster.reply(id(1), ticket).expect("signed by the others");
    assert_eq!(reply.trace.signers, [id(2), id(3)]);
    verify_signatures(&cluster, &reply.verdict, &fields, &extension);
}

/// A 2-of-2 cluster in which the background tasks of cosigner 2 are stalled, after a request with a
/// large extension at each of `heights`.
fn with_slow_tasks(heights: std::ops::Range<i64>) -> Cluster {
    let mut cluster = Cluster::v2(2, 2, &ALL);
    cluster.cosigners.get_mut(&id(2)).unwrap().slow_tasks = true;
    for height in heights {
        cluster.ask_for(id(1), precommit(height, 1, 6), Some(large_extension(11)));
        cluster.run();
        cluster.fill_pools();
    }
    cluster
}

/// A cosigner queues at most four background tasks, and then answers `Busy`.
#[test]
fn background_task_queue_is_bounded() {
    let mut cluster = with_slow_tasks(1..40);
    assert_eq!(cluster.cosigners[&id(2)].tasks.len(), 4);
    let busy =
        cluster.observer.failures.iter().filter(|failure| **failure == Failure::Busy).count();
    assert!(busy > 0);

    // The cosigner signs again once its background tasks run.
    cluster.cosigners.get_mut(&id(2)).unwrap().slow_tasks = false;
    cluster.run();
    cluster.advance(Duration::from_secs(2));
    let fields = precommit(50, 1, 6);
    let extension = large_extension(12);
    let verdict = answer(&mut cluster, 1, fields.clone(), &extension);
    verify_signatures(&cluster, &verdict, &fields, &extension);
}

/// A finished background task frees exactly one slot.
#[test]
fn finished_background_task_frees_exactly_one_slot() {
    let mut cluster = with_slow_tasks(1..5);
    let task = cluster.cosigners.get_mut(&id(2)).unwrap().tasks.pop_front().unwrap();
    cluster.input(id(2), Input::Computed(Box::new(task.run())));

    for height in 5..7 {
        cluster.ask_for(id(1), precommit(height, 1, 6), Some(large_extension(11)));
        cluster.run();
    }
    assert_eq!(cluster.cosigners[&id(2)].tasks.len(), 4);
}

#[test]
fn peer_with_a_full_task_queue_is_retried() {
    let mut cluster = with_slow_tasks(1..5);
    let fields = precommit(5, 1, 6);
    let extension = large_extension(12);
    let ticket = cluster.ask_for(id(1), fields.clone(), Some(extension.clone()));
    cluster.run();
    assert!(cluster.observer.failures.contains(&Failure::Busy));

    cluster.cosigners.get_mut(&id(2)).unwrap().slow_tasks = false;
    cluster.compute_all(id(2));
    cluster.advance(Duration::from_millis(50));
    let reply = cluster.reply(id(1), ticket).expect("not asked again");
    verify_signatures(&cluster, &reply.verdict, &fields, &extension);
}

#[test]
fn background_shares_for_a_closed_link_are_discarded() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    let (to, request) = intercept_requests(&mut cluster, large_extension(13)).remove(0);
    cluster.cosigners.get_mut(&to).unwrap().slow_tasks = true;
    assert_eq!(answer_to(&mut cluster, to, request), None);

    cluster.kill(id(1));
    cluster.wire.clear();
    cluster.compute_all(to);
    let answers = cluster.wire.iter().any(|(_, _, message)| matches!(message, Message::Answer(_)));
    assert!(!answers);
    let up = Input::Leader(Some(to));
    cluster.input(to, up);
}

#[test]
fn large_extension_is_sent_to_each_approver_once() {
    let mut cluster = Cluster::whole_without_limit(3, &ALL);
    let fields = precommit(5, 1, 6);
    let extension = large_extension(14);
    let verdict = answer(&mut cluster, 2, fields.clone(), &extension);
    verify_signatures(&cluster, &verdict, &fields, &extension);
    let carried = extension_transfers(&cluster);
    let expected = [(id(2), id(1)), (id(1), id(3))];
    assert_eq!(carried, expected, "cosigner 2 already has the extension");
}

/// Prints the time that a one-megabyte extension takes on the engine's thread and in the
/// background.
#[test]
#[ignore = "measures, judges nothing; step: slow-unit"]
fn measure_engine_and_background_time_for_a_megabyte_extension() {
    let mut cluster = Cluster::v2(2, 3, &ALL);
    let extension = Extension::new(vec![7; MEGABYTE]);
    let started = std::time::Instant::now();
    let _ = extension.digest();
    let digest = started.elapsed();

    for cosigner in cluster.cosigners.values_mut() {
        cosigner.slow_tasks = true;
    }

    let started = std::time::Instant::now();
    let fields = precommit(5, 1, 6);
    let ticket = cluster.ask_for(id(1), fields, Some(extension));
    cluster.run();
    let engine = started.elapsed();

    let started = std::time::Instant::now();
    cluster.compute_all(id(1));
    let own = started.elapsed();

    cluster.compute_all(id(2));
    cluster.compute_all(id(3));
    let started = std::time::Instant::now();
    cluster.run();
    let end = started.elapsed();

    assert!(cluster.reply(id(1), ticket).is_some());
    println!("beside: digest {digest:?}, shares of one node {own:?}");
    println!("engines of all nodes: {engine:?} until the shares are asked for, {end:?} after");
}
