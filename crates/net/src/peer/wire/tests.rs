//! Tests that every message survives a round trip, and that invalid messages are refused.

mod outline;
mod recovery;

use std::collections::BTreeMap;

use cosigner_core::frost::{RawCommitment, RawShare};
use cosigner_core::privval::{
    BlockId, Extension, ExtensionSignature, Fields, MAX_EXTENSION_BYTES, MAX_RAW_BYTES, Proposal,
    RawMessage, Vote, VoteKind,
};
use cosigner_core::types::{
    Algorithm, ChainId, Height, Hrs, Incarnation, KeyId, MemberId, Round, SetupHash, Signature,
    Step, Timestamp, UnixMillis,
};
use cosigner_core::watermark::Denial;
use cosigner_engine::protocol::{
    Answer, AnswerBody, Approval, ApprovalRequest, CarriedExtension, Declined, Forward, Forwarded,
    Part, PeerKnowledge, RawAnswer, RawAnswerBody, RawShareRequest, RecoveryBody, Report,
    RequestId, SessionId, SetShare, ShareRequest, SignVerdict, Signed, Signer, SigningSet,
};
use pb::envelope::Body;
use proptest::prelude::*;
use prost::Message as _;

use super::*;

fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

fn chain() -> ChainId {
    ChainId::new("cosmoshub-4").unwrap()
}

fn key() -> KeyId {
    KeyId::from_bytes([3; 32])
}

fn hrs() -> Hrs {
    Hrs { height: Height::new(7).unwrap(), round: Round::new(2).unwrap(), step: Step::Prevote }
}

fn all_fields() -> Vec<Fields> {
    let timestamp = Timestamp::new(-5, 999_999_999).unwrap();
    let whole = BlockId { hash: Some([1; 32]), parts_total: 4, parts_hash: Some([2; 32]) };
    let incomplete = BlockId { hash: None, parts_total: u32::MAX, parts_hash: None };

    let mut all = Vec::new();
    for block_id in [None, Some(whole), Some(incomplete)] {
        for kind in [VoteKind::Prevote, VoteKind::Precommit] {
            let height = Height::new(i64::MAX).unwrap();
            let round = Round::MAX;
            let block_id = block_id.clone();
            all.push(Fields::Vote(Vote { kind, height, round, block_id, timestamp }));
        }
        for pol_round in [-1, 0, i32::MIN, i32::MAX] {
            all.push(Fields::Proposal(Proposal {
                height: Height::default(),
                round: Round::default(),
                pol_round,
                block_id: block_id.clone(),
                timestamp: Timestamp::GO_ZERO,
            }));
        }
    }

    all
}

fn signer(byte: u8) -> Signer {
    let incarnation = Incarnation { number: u64::MAX, id: [byte; 16] };
    Signer { incarnation, commitment: RawCommitment([byte; 64]) }
}

fn set(number: u32, members: u64) -> SigningSet {
    let signers = (1..=members).map(|member| (id(member), signer(member as u8)));
    SigningSet { id: number, part: Part::Vote, signers: signers.collect() }
}

fn whole(length: usize) -> Option<CarriedExtension> {
    Some(CarriedExtension::Whole(Extension::new(vec![1; length])))
}

/// An extension with both a replay-protected part and a part without replay protection.
fn two_parts(length: usize) -> Extension {
    Extension::new(vec![1; length]).with_non_rp(vec![2; length])
}

fn share_request() -> ShareRequest {
    ShareRequest {
        session: SessionId([9; 16]),
        chain: chain(),
        key: key(),
        setup: SetupHash([8; 32]),
        fields: all_fields().remove(0),
        extension: whole(0),
        sets: vec![
            set(0, 2),
            set(u32::MAX, 15),
            SigningSet { part: Part::Extension, ..set(0, 1) },
            SigningSet { part: Part::NonRp, ..set(7, 2) },
        ],
    }
}

fn without_extension_sets() -> ShareRequest {
    ShareRequest { sets: share_request().sets[..2].to_vec(), ..share_request() }
}

fn approval_request(members: u64) -> ApprovalRequest {
    let ShareRequest { session, chain, key, setup, fields, extension, .. } = share_request();
    let asked = (1..=members).map(|member| (id(member), signer(member as u8).incarnation));
    ApprovalRequest { session, chain, key, setup, fields, extension, asked: asked.collect() }
}

fn raw_share_request(message: RawMessage) -> RawShareRequest {
    let ShareRequest { session, chain, key, setup, sets, .. } = without_extension_sets();
    RawShareRequest { session, chain, key, setup, message, sets }
}

fn celestia(raw_bytes: usize, unique_id: usize) -> RawMessage {
    let raw_bytes = vec![1; raw_bytes];
    let unique_id = "ä".repeat(unique_id / 2);
    RawMessage::Celestia { raw_bytes, unique_id }
}

fn raw_messages() -> Vec<Message> {
    let messages = [
        RawMessage::Plain(Vec::new()),
        RawMessage::Plain(vec![7; MAX_RAW_BYTES]),
        celestia(0, 0),
        celestia(MAX_RAW_BYTES, MAX_RAW_BYTES),
    ];
    let requests = messages.map(|message| Message::RawShareRequest(raw_share_request(message)));

    let share = |set| SetShare { set, part: Part::Vote, share: RawShare([7; 32]) };
    let mut bodies = vec![
        RawAnswerBody::Shares(vec![]),
        RawAnswerBody::Shares(vec![share(0), share(u32::MAX)]),
        RawAnswerBody::Refused("raw_bytes = \"off\"".into()),
    ];
    bodies.extend(cosigner_engine::protocol::ALL_FAILURES.map(RawAnswerBody::Failed));

    let answer = |body| RawAnswer { session: SessionId([2; 16]), sets: vec![0, u32::MAX], body };
    let answers = bodies.into_iter().map(|body| Message::RawAnswer(answer(body)));
    requests.into_iter().chain(answers).collect()
}

fn signed(extension: bool) -> Signed {
    let signature = Signature::new(Algorithm::Ed25519, vec![5; 64]);
    let replay_protected = signature.clone();
    let extension_signature =
        extension.then_some(ExtensionSignature { replay_protected, non_rp: None });
    Signed { signature, timestamp: Timestamp::GO_ZERO, extension_signature }
}

/// A result with a signature for each kind of extension.
fn signed_both() -> Signed {
    let mut signed = signed(true);
    let non_rp = Some(Signature::new(Algorithm::Ed25519, vec![6; 64]));
    signed.extension_signature.as_mut().unwrap().non_rp = non_rp;
    signed
}

fn denials() -> Vec<Denial> {
    let low = Height::new(1).unwrap();
    let high = Height::new(i64::MAX).unwrap();
    let first = Round::default();
    let last = Round::MAX;
    vec![
        Denial::HeightRegression { asked: low, recorded: high },
        Denial::RoundRegression { height: high, asked: first, recorded: last },
        Denial::StepRegression {
            height: low,
            round: last,
            asked: Step::Propose,
            recorded: Step::Precommit,
        },
        Denial::ConflictingData { hrs: hrs(), recorded: vec![1, 2, 3] },
        Denial::BytesUnknown { hrs: hrs() },
        Denial::HeightJump { asked: high, recorded: low, allowed: Height::new(9).unwrap() },
        Denial::TooManyExtensions { hrs: hrs(), limit: 16 },
        Denial::CeilingReached { asked: high, ceiling: low },
    ]
}

fn every_outcome() -> Vec<Message> {
    let mut outcomes = vec![
        Ok(SignVerdict::Signed(signed(false))),
        Ok(SignVerdict::Repeated(signed(true))),
        Ok(SignVerdict::Signed(signed_both())),
        Ok(SignVerdict::NotNow("no quorum".into())),
        Err(Declined::KeyUnavailable("throttled".into())),
        Err(Declined::NotLeader(None)),
        Err(Declined::NotLeader(Some(id(15)))),
    ];
    outcomes.extend(denials().into_iter().map(|denial| Ok(SignVerdict::Denied(denial))));
    let forwarded = |outcome| Message::Forwarded(Forwarded { id: RequestId(u64::MAX), outcome });
    outcomes.into_iter().map(forwarded).collect()
}

/// Requests for shares and approvals with extensions of every form.
fn every_extension() -> Vec<Message> {
    let forms = [
        None,
        whole(0),
        whole(1 << 20),
        Some(CarriedExtension::Whole(two_parts(0))),
        Some(CarriedExtension::Whole(two_parts(1 << 20))),
        Some(CarriedExtension::Named([4; 32])),
    ];

    let both = |extension: Option<CarriedExtension>| {
        let request = ShareRequest { extension: extension.clone(), ..share_request() };
        [
            Message::ShareRequest(request),
            Message::ApprovalRequest(ApprovalRequest { extension, ..approval_request(15) }),
        ]
    };
    forms.into_iter().flat_map(both).collect()
}

fn every_message() -> Vec<Message> {
    let share = |set| SetShare { set, part: Part::Vote, share: RawShare([7; 32]) };
    let session = SessionId([1; 16]);
    let nothing = ShareRequest { sets: vec![], extension: None, ..without_extension_sets() };
    let mut all = vec![
        Message::ShareRequest(nothing),
        Message::ApprovalRequest(approval_request(1)),
        Message::Commitments(vec![]),
        Message::Commitments((0..=255).map(|byte| RawCommitment([byte; 64])).collect()),
        Message::NeedCommitments(0),
        Message::NeedCommitments(u32::MAX),
        Message::AskWatermark { chain: chain(), key: key() },
        Message::Watermark(Report {
            key_ready: false,
            mismatch: Some("other chain".to_owned()),
            unable: Some("no share".to_owned()),
            unserved: true,
            is_activated: true,
            now: UnixMillis(7),
            ..Report::new(chain(), key())
        }),
        Message::Ping(0),
        Message::Ping(u64::MAX),
        Message::Pong(0),
        Message::Pong(1),
    ];

    let mut bodies = vec![
        AnswerBody::Shares(vec![
            SetShare { part: Part::Extension, ..share(0) },
            SetShare { part: Part::NonRp, ..share(1) },
        ]),
        AnswerBody::Shares(vec![share(0), share(9)]),
    ];
    let incarnation = Incarnation { number: 7, id: [3; 16] };
    bodies.push(AnswerBody::Approval(Approval {
        coordinator: id(15),
        content: [6; 32],
        incarnation,
    }));
    bodies.extend(denials().into_iter().map(AnswerBody::Denied));
    bodies.extend(cosigner_engine::protocol::ALL_FAILURES.map(AnswerBody::Failed));
    all.extend(
        bodies
            .into_iter()
            .map(|body| Message::Answer(Answer { session, sets: vec![0, 9, u32::MAX], body })),
    );

    all.extend(every_extension());
    all.extend(every_outcome());
    all.extend(raw_messages().into_iter().chain(recovery::messages()));

    for fields in all_fields() {
        all.push(Message::ShareRequest(ShareRequest { fields: fields.clone(), ..share_request() }));
        all.push(Message::Watermark(Report {
            fields: Some(fields.clone()),
            signature: Some(signed(false).signature),
            setups: vec![SetupHash([8; 32]), SetupHash([9; 32])],
            ..Report::new(chain(), key())
        }));
        let ask = ApprovalRequest { fields: fields.clone(), ..approval_request(15) };
        all.push(Message::ApprovalRequest(ask));
        all.push(Message::Forward(Forward {
            id: RequestId(0),
            chain: chain(),
            fields,
            extension: Some(two_parts(3)),
            deadline_ms: 900,
            deputy: true,
        }));
    }
    all
}

/// Decodes an envelope as if cosigner 1 had sent it.
fn decode(envelope: Envelope) -> Result<Message, WireError> {
    super::decode(envelope, &recovery::certificates(), id(1))
}

fn round_trip(message: Message) -> Result<Message, WireError> {
    let (envelope, bytes) = encode(message)?;
    let encoded = envelope.encode_to_vec();
    assert_eq!(encoded.len(), bytes);
    <Envelope as codec::Outlined>::check(&encoded)?;
    decode(Envelope::decode(encoded.as_slice()).unwrap())
}

#[test]
fn every_peer_message_round_trips() {
    for message in every_message() {
        assert_eq!(round_trip(message.clone()), Ok(message));
    }
}

#[test]
fn hello_round_trips_and_is_distinct_from_other_messages() {
    let hello = Hello {
        protocol: 1,
        software: "0.1.0".into(),
        serial: 4,
        member_ids: [1, 15].map(|id| MemberId::new(id).unwrap()).into(),
        members_hash: SetupHash([6; 32]),
        incarnation: Incarnation { number: 3, id: [1; 16] },
    };

    let envelope = encode_hello(&hello);
    assert_eq!(decode_hello(envelope.clone()), Ok(hello));
    assert_eq!(decode(envelope), Err(WireError::Hello));
    assert_eq!(decode_hello(encode(Message::Ping(1)).unwrap().0), Err(WireError::Hello));
}

/// Applies `change` to an encoded share request, and returns the decoding error.
fn bad_share_request(change: impl FnOnce(&mut pb::ShareRequest)) -> WireError {
    let Some(Body::ShareRequest(mut request)) =
        encode(Message::ShareRequest(share_request())).unwrap().0.body
    else {
        panic!("expected a share request");
    };
    change(&mut request);
    decode(Envelope::from(Body::ShareRequest(request))).unwrap_err()
}

fn bad_vote(change: impl FnOnce(&mut pb::Vote)) -> WireError {
    bad_share_request(|request| match request.fields.as_mut().unwrap().kind.as_mut().unwrap() {
        pb::fields::Kind::Vote(vote) => change(vote),
        pb::fields::Kind::Proposal(_) => panic!("expected a vote"),
    })
}

fn length(field: &'static str, expected: usize, found: usize) -> WireError {
    WireError::Length { field, expected, found }
}

#[test]
fn refuses_wrong_lengths_and_missing_fields() {
    assert_eq!(decode(Envelope::default()), Err(WireError::Missing("body")));
    assert_eq!(
        bad_share_request(|request| request.session.truncate(15)),
        length("session", 16, 15)
    );
    assert_eq!(bad_share_request(|request| request.key.push(0)), length("key", 32, 33));
    assert_eq!(bad_share_request(|request| request.setup.clear()), length("setup hash", 32, 0));
    assert_eq!(bad_share_request(|request| request.fields = None), WireError::Missing("fields"));
    let incomplete = Some(pb::Fields { kind: None });
    assert_eq!(
        bad_share_request(|request| request.fields = incomplete),
        WireError::Missing("fields")
    );

    let signer = |change: fn(&mut pb::Signer)| {
        bad_share_request(|request| change(&mut request.sets[0].signers[0]))
    };
    assert_eq!(signer(|entry| entry.commitment.truncate(63)), length("commitment", 64, 63));
    assert_eq!(signer(|entry| entry.incarnation = None), WireError::Missing("incarnation"));
    let short = |entry: &mut pb::Signer| entry.incarnation.as_mut().unwrap().id.truncate(8);
    assert_eq!(signer(short), length("incarnation id", 16, 8));

    for length in [1, 63, 65] {
        let odd = Body::Commitments(pb::Commitments { pairs: vec![0; length] });
        assert!(matches!(decode(Envelope::from(odd)), Err(WireError::Length { .. })));
    }
}

#[test]
fn refuses_invalid_vote_fields_and_chain_ids() {
    let negative = HrsError::NegativeHeight(-1);
    assert_eq!(bad_vote(|vote| vote.height = -1), WireError::Hrs(negative));
    let negative = HrsError::NegativeRound(-1);
    assert_eq!(bad_vote(|vote| vote.round = -1), WireError::Hrs(negative));

    for value in [0, 3, -1] {
        let unknown = WireError::UnknownValue { field: "vote kind", value };
        assert_eq!(bad_vote(|vote| vote.kind = value), unknown);
    }

    assert_eq!(bad_vote(|vote| vote.timestamp = None), WireError::Missing("timestamp"));
    let late = Some(pb::Timestamp { seconds: i64::MAX, nanos: 0 });
    assert!(matches!(bad_vote(|vote| vote.timestamp = late), WireError::Timestamp(_)));

    let block = pb::BlockId { hash: Some(vec![0; 20]), parts_total: 1, parts_hash: None };
    assert_eq!(bad_vote(|vote| vote.block_id = Some(block)), length("block hash", 32, 20));
    let block = pb::BlockId { hash: None, parts_total: 1, parts_hash: Some(vec![]) };
    assert_eq!(bad_vote(|vote| vote.block_id = Some(block)), length("part-set hash", 32, 0));

    assert!(matches!(bad_share_request(|request| request.chain.clear()), WireError::Chain(_)));
    assert!(matches!(
        bad_share_request(|request| request.chain = "x".repeat(51)),
        WireError::Chain(_)
    ));
}

#[test]
fn refuses_invalid_signing_sets() {
    assert_eq!(
        bad_share_request(|request| request.sets[0].signers.clear()),
        WireError::Empty("signers")
    );

    let duplicate = |request: &mut pb::ShareRequest| {
        let signer = request.sets[0].signers[0].clone();
        request.sets[0].signers.push(signer);
    };
    assert_eq!(bad_share_request(duplicate), WireError::Duplicate { field: "signers", id: 1 });

    for member in [0, 16, u32::MAX] {
        let stranger = bad_share_request(|request| request.sets[0].signers[0].member = member);
        assert_eq!(stranger, WireError::Member(MemberIdError(member.into())));
    }

    let too_many_signers = |request: &mut pb::ShareRequest| {
        let signer = request.sets[0].signers[0].clone();
        request.sets[0].signers = vec![signer; 16];
    };
    let too_many = WireError::TooMany { field: "signers", limit: 15, found: 16 };
    assert_eq!(bad_share_request(too_many_signers), too_many);

    let numbered = |count: u32| {
        let Some(Body::ShareRequest(request)) =
            encode(Message::ShareRequest(share_request())).unwrap().0.body
        else {
            panic!("expected a share request");
        };
        (0..count).map(|id| pb::SigningSet { id, ..request.sets[0].clone() }).collect::<Vec<_>>()
    };
    let too_many = WireError::TooMany { field: "sets", limit: 16, found: 17 };
    assert_eq!(bad_share_request(|request| request.sets = numbered(17)), too_many);
    let too_many = WireError::TooMany { field: "extension sets", limit: 16, found: 17 };
    assert_eq!(bad_share_request(|request| request.extension_sets = numbered(17)), too_many);
    let too_many = WireError::TooMany { field: "non-rp sets", limit: 16, found: 17 };
    assert_eq!(bad_share_request(|request| request.non_rp_sets = numbered(17)), too_many);

    let duplicate = bad_share_request(|request| request.sets[1].id = request.sets[0].id);
    assert_eq!(duplicate, WireError::Duplicate { field: "sets", id: 0 });
}

#[test]
fn refuses_malformed_or_oversized_extensions() {
    use pb::carried::Form;
    let bad = |form| bad_share_request(|request| request.extension = Some(pb::Carried { form }));
    assert_eq!(bad(None), WireError::Missing("form of an extension"));
    assert_eq!(bad(Some(Form::Named(vec![0; 31]))), length("name of an extension", 32, 31));

    let limit = MAX_EXTENSION_BYTES;
    let found = MAX_EXTENSION_BYTES + 1;
    let long = pb::Extension { bytes: vec![0; found].into(), non_rp: None };
    let too_many = WireError::TooMany { field: "extension", limit, found };
    assert_eq!(bad(Some(Form::Whole(long))), too_many);
    let long = pb::Extension { bytes: vec![].into(), non_rp: Some(vec![0; found].into()) };
    let too_many = WireError::TooMany { field: "non-rp extension", limit, found };
    assert_eq!(bad(Some(Form::Whole(long))), too_many);
}

#[test]
fn refuses_a_non_rp_signature_without_an_extension_signature() {
    let signature = Some(pb::Signature { algorithm: 1, bytes: vec![0; 64] });
    let timestamp = Some(pb::Timestamp::default());
    let signed = pb::Signed {
        signature: signature.clone(),
        timestamp,
        extension_signature: None,
        non_rp_signature: signature,
    };

    let outcome = Some(pb::forwarded::Outcome::Signed(signed));
    let alone = bad(Body::Forwarded(pb::Forwarded { id: 1, outcome }));
    assert_eq!(alone, WireError::Missing("extension signature"));
}

fn bad(body: Body) -> WireError {
    decode(Envelope::from(body)).unwrap_err()
}

#[test]
fn refuses_unknown_answers_and_outcomes() {
    let answer = |body| Body::Answer(pb::Answer { session: vec![0; 16], sets: vec![], body });
    assert_eq!(bad(answer(None)), WireError::Missing("body of an answer"));

    for value in [0, 10, -1] {
        let failed = answer(Some(pb::answer::Body::Failed(value)));
        assert_eq!(bad(failed), WireError::UnknownValue { field: "failure", value });
    }

    let denied = answer(Some(pb::answer::Body::Denied(pb::Denial { reason: None })));
    assert_eq!(bad(denied), WireError::Missing("reason of a denial"));
    let hrs = pb::Hrs { height: 1, round: 0, step: 4 };
    let reason = Some(pb::denial::Reason::BytesUnknown(hrs));
    let denied = answer(Some(pb::answer::Body::Denied(pb::Denial { reason })));
    assert_eq!(bad(denied), WireError::Hrs(HrsError::UnknownStep(4)));

    let share = pb::SetShare { set: 1, share: vec![0; 32] };
    let duplicates = pb::Shares { shares: vec![share.clone(), share], ..pb::Shares::default() };
    let duplicates = answer(Some(pb::answer::Body::Shares(duplicates)));
    assert_eq!(bad(duplicates), WireError::Duplicate { field: "shares", id: 1 });

    let many = pb::Answer { session: vec![0; 16], sets: vec![0; 49], body: None };
    let too_many = WireError::TooMany { field: "answered sets", limit: 48, found: 49 };
    assert_eq!(bad(Body::Answer(many)), too_many);

    let forwarded = |outcome| Body::Forwarded(pb::Forwarded { id: 1, outcome });
    assert_eq!(bad(forwarded(None)), WireError::Missing("outcome"));
    let failed = forwarded(Some(pb::forwarded::Outcome::Failed("a\nb".into())));
    assert_eq!(bad(failed), WireError::ControlCharacter("reason"));
    let failed = forwarded(Some(pb::forwarded::Outcome::Failed("x".repeat(1025))));
    assert!(matches!(bad(failed), WireError::TooMany { field: "reason", .. }));

    let signature = |algorithm, length| {
        let signature = Some(pb::Signature { algorithm, bytes: vec![0; length] });
        let signed = pb::Signed { signature, ..pb::Signed::default() };
        bad(forwarded(Some(pb::forwarded::Outcome::Signed(signed))))
    };
    assert!(matches!(signature(0, 64), WireError::UnknownValue { value: 0, .. }));
    assert!(matches!(signature(1, 4097), WireError::TooMany { field: "signature", .. }));
    assert_eq!(signature(1, 64), WireError::Missing("timestamp"));
}

#[test]
fn encoder_enforces_the_limits_of_the_decoder() {
    let many = Message::Commitments(vec![RawCommitment([0; 64]); MAX_COMMITMENTS + 1]);
    assert!(matches!(encode(many), Err(WireError::TooMany { limit: 256, found: 257, .. })));
    let pairs = vec![0; 64 * (MAX_COMMITMENTS + 1)];
    let many = bad(Body::Commitments(pb::Commitments { pairs }));
    assert!(matches!(many, WireError::TooMany { limit: 256, found: 257, .. }));

    let empty = SigningSet { id: 0, part: Part::Vote, signers: BTreeMap::new() };
    let empty = Message::ShareRequest(ShareRequest { sets: vec![empty], ..share_request() });
    assert_eq!(encode(empty).unwrap_err(), WireError::Empty("signers"));
    let duplicates =
        Message::ShareRequest(ShareRequest { sets: vec![set(1, 2), set(1, 3)], ..share_request() });
    assert_eq!(encode(duplicates).unwrap_err(), WireError::Duplicate { field: "sets", id: 1 });

    let long = ShareRequest { extension: whole(MAX_EXTENSION_BYTES + 1), ..share_request() };
    assert!(matches!(encode(Message::ShareRequest(long)), Err(WireError::TooMany { .. })));

    let outcome = Ok(SignVerdict::NotNow(format!("two\nlines {}", "ä".repeat(2000))));
    let arrived = round_trip(Message::Forwarded(Forwarded { id: RequestId(1), outcome }));
    let Ok(Message::Forwarded(Forwarded { outcome: Ok(SignVerdict::NotNow(reason)), .. })) =
        arrived
    else {
        panic!("expected NotNow");
    };
    assert!(reason.starts_with("two lines ä") && reason.len() <= MAX_REASON_BYTES);
}

/// Applies `change` to an encoded share request for raw bytes, and returns the decoding error.
fn bad_raw_request(change: impl FnOnce(&mut pb::RawShareRequest)) -> WireError {
    let request = Message::RawShareRequest(raw_share_request(celestia(3, 4)));
    let Some(Body::RawShareRequest(mut request)) = encode(request).unwrap().0.body else {
        panic!("expected a raw share request");
    };
    change(&mut request);
    bad(Body::RawShareRequest(request))
}

#[test]
fn refuses_invalid_raw_share_requests() {
    assert_eq!(bad_raw_request(|request| request.session.truncate(15)), length("session", 16, 15));
    assert_eq!(bad_raw_request(|request| request.key.push(0)), length("key", 32, 33));
    assert_eq!(bad_raw_request(|request| request.setup.clear()), length("setup hash", 32, 0));
    assert!(matches!(bad_raw_request(|request| request.chain.clear()), WireError::Chain(_)));
    assert_eq!(bad_raw_request(|request| request.message = None), WireError::Missing("raw bytes"));

    let too_many = |field, found| WireError::TooMany { field, limit: MAX_RAW_BYTES, found };
    let found = MAX_RAW_BYTES + 1;
    let plain = Some(pb::raw_share_request::Message::Plain(vec![0; found]));
    assert_eq!(bad_raw_request(|request| request.message = plain), too_many("raw bytes", found));
    let long = pb::CelestiaRaw { raw_bytes: vec![], unique_id: "x".repeat(found) };
    let long = Some(pb::raw_share_request::Message::Celestia(long));
    assert_eq!(bad_raw_request(|request| request.message = long), too_many("unique id", found));

    let duplicate = bad_raw_request(|request| request.sets[1].id = request.sets[0].id);
    assert_eq!(duplicate, WireError::Duplicate { field: "sets", id: 0 });

    let long =
        encode(Message::RawShareRequest(raw_share_request(RawMessage::Plain(vec![0; found]))));
    assert_eq!(long.unwrap_err(), too_many("raw bytes", found), "the encoder must refuse it too");
}

#[test]
fn refuses_invalid_raw_answers() {
    let answer = |sets, body| Body::RawAnswer(pb::RawAnswer { session: vec![0; 16], sets, body });
    assert_eq!(bad(answer(vec![], None)), WireError::Missing("body of an answer"));

    let failed = answer(vec![], Some(pb::raw_answer::Body::Failed(10)));
    assert_eq!(bad(failed), WireError::UnknownValue { field: "failure", value: 10 });
    let multiline = answer(vec![], Some(pb::raw_answer::Body::Refused("a\nb".into())));
    assert_eq!(bad(multiline), WireError::ControlCharacter("reason"));

    let share = pb::SetShare { set: 1, share: vec![0; 32] };
    let shares = pb::RawShares { shares: vec![share.clone(), share] };
    let duplicates = answer(vec![], Some(pb::raw_answer::Body::Shares(shares)));
    assert_eq!(bad(duplicates), WireError::Duplicate { field: "shares", id: 1 });
    let shares = pb::RawShares { shares: vec![pb::SetShare { set: 1, share: vec![0; 31] }] };
    let short = answer(vec![], Some(pb::raw_answer::Body::Shares(shares)));
    assert_eq!(bad(short), length("share", 32, 31));

    let too_many = WireError::TooMany { field: "answered sets", limit: 16, found: 17 };
    assert_eq!(bad(answer(vec![0; 17], None)), too_many);
}

proptest! {
    #[test]
    fn corrupted_message_is_refused_or_round_trips(
        which in any::<prop::sample::Index>(),
        place in any::<prop::sample::Index>(),
        byte in any::<u8>(),
        cut in any::<bool>(),
    ) {
        let all = every_message();
        let message = all[which.index(all.len())].clone();
        let mut bytes = encode(message).unwrap().0.encode_to_vec();
        let place = place.index(bytes.len());
        if cut { bytes.truncate(place) } else { bytes[place] = byte }

        if let Ok(mut message) = Envelope::decode(bytes.as_slice()).map_err(drop).and_then(|envelope| {
            decode(envelope).map_err(drop)
        }) {
            // The decoder derives `replaced` from the certificates, and it is never encoded.
            if let Message::RecoveryAnswer(answer) = &mut message
                && let RecoveryBody::Given(PeerKnowledge { replaced, .. }) = &mut answer.body
            {
                replaced.clear();
            }
            prop_assert_eq!(round_trip(message.clone()), Ok(message));
        }
    }
}
