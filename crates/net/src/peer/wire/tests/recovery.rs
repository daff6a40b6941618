//! Tests of the encoding of incarnations and state recovery messages.
//!
//! A peer answers a recovery request with its watermarks (`Given`), or with a conflicting
//! incarnation (`Refused`).

use std::sync::LazyLock;

use cosigner_core::types::{Cluster, Member};
use cosigner_core::watermark::ledger::{
    Binding, Ledger, Occasion, RecoveryStop, Stop, Stops, Unchecked,
};
use cosigner_core::watermark::{Epoch, Epochs, InactiveReason, Mark};
use cosigner_engine::protocol::{
    Identity, KnownSigners, KnownWatermark, MAX_CERTIFICATE_BYTES, PeerKnowledge, RecoveryAnswer,
    RecoveryBody, SignedIncarnation, SignedIncarnationError, Standing,
};

use super::*;

/// The identities of the largest possible cluster, and one more that belongs to no member.
static IDENTITIES: LazyLock<Vec<Identity>> =
    LazyLock::new(|| (0..=MAX_SIGNERS).map(|_| Identity::generate().unwrap()).collect());

static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| {
    let member = |number: u64| Member {
        id: id(number),
        address: format!("{number}:1"),
        certificate: IDENTITIES[number as usize - 1].pin(),
    };
    Cluster::new(1, (1..=15).map(member).collect(), vec![]).unwrap()
});

static MESSAGES: LazyLock<Vec<Message>> = LazyLock::new(|| {
    let incarnations: Vec<SignedIncarnation> =
        (1..=15).map(|member| signed_incarnation(member, member)).collect();
    let whole = given(every_watermark(), incarnations);
    let many = given(vec![longest_watermark(); MAX_KNOWN_WATERMARKS], vec![]);
    let answers = [
        RecoveryBody::Refused(signed_incarnation(2, u64::MAX)),
        given(vec![], vec![]),
        whole,
        many,
    ];

    let asked = incarnation(4);
    let mut all = vec![
        Message::AskRecovery(signed_incarnation(1, 7)),
        Message::Superseded(signed_incarnation(15, 8)),
        Message::KeyStates(vec![longest_watermark(); Message::MAX_KEY_STATES]),
    ];
    all.extend(answers.map(|body| Message::RecoveryAnswer(RecoveryAnswer { asked, body })));
    all.extend([(false, 0), (true, u64::MAX)].map(|(state_current, raft_generation)| {
        Message::Standing(Standing {
            incarnation: asked,
            state_current,
            raft_generation,
            recorded: Vec::new(),
        })
    }));
    all
});

pub(super) fn certificates() -> Certificates {
    Certificates::from_cluster(&CLUSTER)
}

pub(super) fn messages() -> Vec<Message> {
    MESSAGES.clone()
}

fn incarnation(number: u64) -> Incarnation {
    Incarnation { number, id: [7; 16] }
}

fn signed_incarnation(member: u64, number: u64) -> SignedIncarnation {
    let identity = &IDENTITIES[member as usize - 1];
    SignedIncarnation::sign(identity, id(member), incarnation(number)).unwrap()
}

fn given(watermarks: Vec<KnownWatermark>, incarnations: Vec<SignedIncarnation>) -> RecoveryBody {
    let signers = KnownSigners {
        members: [1, 4, 15].map(id).into(),
        is_changing: true,
        ..KnownSigners::default()
    };
    let replaced = BTreeMap::new();
    RecoveryBody::Given(PeerKnowledge {
        incarnation: incarnation(5),
        watermarks,
        incarnations,
        signers,
        replaced,
        predecessor: None,
        logs: [(id(1), incarnation(4).into()), (id(15), incarnation(5).into())].into(),
    })
}

fn every_watermark() -> Vec<KnownWatermark> {
    let marks = all_fields().into_iter().map(|fields| Some(Mark::signed(fields)));
    let marks = marks.chain([None, Some(Mark::bytes_unknown(hrs()))]);
    marks
        .map(|mark| KnownWatermark {
            is_idle: mark.is_none(),
            chain: chain(),
            key: key(),
            mark,
            ceiling: None,
            elsewhere: None,
            suspended_at: Height::new(9).ok(),
            resumed_through: Height::new(4).ok(),
            ledger: Some(Default::default()),
            epochs: Epochs { ceiling: Epoch(7), handover: Epoch(8) },
            min_generation: 0,
        })
        .collect()
}

fn longest_watermark() -> KnownWatermark {
    let chain = ChainId::new("x".repeat(50)).unwrap();
    let block_id =
        BlockId { hash: Some([1; 32]), parts_total: u32::MAX, parts_hash: Some([1; 32]) };
    let fields = Fields::Proposal(Proposal {
        height: Height::new(i64::MAX).unwrap(),
        round: Round::MAX,
        pol_round: i32::MIN,
        block_id: Some(block_id),
        timestamp: Timestamp::new(-62_135_596_800, 999_999_999).unwrap(),
    });

    KnownWatermark {
        is_idle: true,
        chain,
        key: key(),
        mark: Some(Mark::signed(fields)),
        ceiling: None,
        elsewhere: None,
        suspended_at: Height::new(i64::MAX).ok(),
        resumed_through: Height::new(i64::MAX).ok(),
        ledger: Some(longest_ledger().into()),
        epochs: Epochs { ceiling: Epoch(u64::MAX), handover: Epoch(u64::MAX) },
        min_generation: 0,
    }
}

/// The numbers differ, so that a round trip detects swapped fields.
fn longest_ledger() -> Ledger {
    fn stops<L>(levels: [L; 3], is_legacy: bool) -> Stops<L> {
        Stops {
            held: levels.map(|level| Stop { number: u64::MAX, level }).into(),
            approved: u64::MAX - 1,
            contested: u64::MAX - 2,
            lifted: u64::MAX - 3,
            is_provisional: true,
            is_withdrawable: !is_legacy,
            is_legacy,
            approved_date: u64::MAX - 4,
        }
    }

    let reasons = [InactiveReason::HandedOver, InactiveReason::LeftOut, InactiveReason::LeftOut];
    let occasion = Occasion { pause: u64::MAX, handover: u64::MAX - 1, suspension: i64::MIN };
    Ledger {
        recovery: Some(RecoveryStop { id: u64::MAX, was_stopped: true }),
        pauses: stops([i64::MAX; 3], true),
        pause_approval: Some((i64::MAX, u64::MAX - 2, u64::MAX - 1, u64::MAX, 8).into()),
        handovers: stops(reasons, false),
        left_out: Some(u64::MAX),
        is_dropped: true,
        new_since: None,
        in_use_since: Some(u64::MAX - 1),
        unchecked: Some(Unchecked::Addition),
        first_uses: [2, 3, 4].map(|n| Some(Binding { occasion, at_unix_ms: u64::MAX - n })),
    }
}

/// Applies `change` to a state recovery request from cosigner 1, and returns the decoding error.
fn bad_recovery_request(change: impl FnOnce(&mut pb::SignedIncarnation)) -> WireError {
    let Some(Body::RecoveryRequest(mut ask)) =
        encode(Message::AskRecovery(signed_incarnation(1, 7))).unwrap().0.body
    else {
        panic!("expected a recovery request");
    };
    change(ask.signed.as_mut().unwrap());
    bad(Body::RecoveryRequest(ask))
}

/// Applies `change` to an encoded answer with every kind of watermark, and decodes it.
fn decode_changed_answer(change: impl FnOnce(&mut pb::Given)) -> Result<RecoveryBody, WireError> {
    let body = given(every_watermark(), vec![]);
    let answer = Message::RecoveryAnswer(RecoveryAnswer { asked: incarnation(4), body });
    let Some(Body::RecoveryAnswer(mut answer)) = encode(answer).unwrap().0.body else {
        panic!("expected a recovery answer");
    };
    let Some(pb::recovery_answer::Body::Given(given)) = answer.body.as_mut() else {
        panic!("expected Given");
    };

    change(given);
    match decode(Envelope::from(Body::RecoveryAnswer(answer)))? {
        Message::RecoveryAnswer(answer) => Ok(answer.body),
        other => panic!("expected a recovery answer, got {other:?}"),
    }
}

fn decode_incarnations(incarnations: Vec<pb::SignedIncarnation>) -> Vec<SignedIncarnation> {
    match decode_changed_answer(|given| given.incarnations = incarnations) {
        Ok(RecoveryBody::Given(PeerKnowledge { incarnations, .. })) => incarnations,
        other => panic!("expected Given, got {other:?}"),
    }
}

fn on_the_wire(member: u64, number: u64) -> pb::SignedIncarnation {
    super::super::recovery::encode_signed_incarnation(&signed_incarnation(member, number)).unwrap()
}

#[test]
fn invalid_ledger_is_refused() {
    let stops = |levels: &[i64]| {
        let held = levels.iter().map(|&level| pb::HeldStop { number: 1, level }).collect();
        Some(pb::Stops { held, ..pb::Stops::default() })
    };
    let is_accepted = |pauses, handovers| {
        let ledger = pb::Ledger { pauses, handovers, ..pb::Ledger::default() };
        decode_changed_answer(|given| given.watermarks[0].ledger = Some(ledger)).is_ok()
    };

    assert!(is_accepted(stops(&[7, 8, 9]), stops(&[1, 2])));
    assert!(!is_accepted(stops(&[6, 7, 8, 9]), stops(&[])));
    assert!(!is_accepted(stops(&[0]), stops(&[])));
    assert!(!is_accepted(stops(&[]), stops(&[3])));
    assert!(!is_accepted(None, stops(&[])));
}

#[test]
fn recovery_request_must_be_signed_by_its_sender() {
    let forged = WireError::SignedIncarnation(SignedIncarnationError::NotSigned { member: id(1) });
    let higher = |signed_incarnation: &mut pb::SignedIncarnation| {
        signed_incarnation.incarnation.as_mut().unwrap().number += 1
    };
    assert_eq!(bad_recovery_request(higher), forged);
    assert_eq!(
        bad_recovery_request(|signed_incarnation| signed_incarnation.signature.clear()),
        forged
    );

    let other = |signed_incarnation: &mut pb::SignedIncarnation| {
        signed_incarnation.certificate = on_the_wire(2, 7).certificate
    };
    assert!(matches!(
        bad_recovery_request(other),
        WireError::SignedIncarnation(SignedIncarnationError::OtherCertificate { .. })
    ));

    // The signature is valid, but the incarnation is not the sender's own.
    let relayed =
        bad_recovery_request(|signed_incarnation| *signed_incarnation = on_the_wire(2, 7));
    assert_eq!(relayed, WireError::OtherMember { peer: id(1), found: id(2) });
}

#[test]
fn incarnation_with_an_unknown_certificate_marks_the_member_as_replaced() {
    let new = Identity::generate().unwrap();
    let signed = |member, identity: &Identity| {
        SignedIncarnation::sign(identity, id(member), incarnation(4)).unwrap()
    };
    let incarnations = vec![signed(2, &new), signed(1, &IDENTITIES[0])];
    let body = RecoveryBody::Given(PeerKnowledge {
        incarnation: incarnation(5),
        watermarks: Vec::new(),
        incarnations: incarnations.clone(),
        signers: KnownSigners::default(),
        replaced: BTreeMap::new(),
        predecessor: None,
        logs: BTreeMap::new(),
    });

    let sent = encode(Message::RecoveryAnswer(RecoveryAnswer { asked: incarnation(7), body }));
    let Ok(Message::RecoveryAnswer(answer)) = decode(sent.unwrap().0) else { panic!("refused") };
    let RecoveryBody::Given(PeerKnowledge { incarnations: known, replaced, .. }) = answer.body
    else {
        panic!()
    };
    assert_eq!((known.as_slice(), replaced), (&incarnations[1..], [(id(2), new.pin())].into()));
}

#[test]
fn incarnation_with_an_unknown_member_or_invalid_fields_is_refused() {
    assert!(matches!(
        bad_recovery_request(|signed_incarnation| signed_incarnation.member = 16),
        WireError::Member(_)
    ));
    assert!(matches!(
        bad_recovery_request(|signed_incarnation| signed_incarnation.member = 0),
        WireError::Member(_)
    ));
    assert_eq!(
        bad_recovery_request(|signed_incarnation| signed_incarnation.incarnation = None),
        WireError::Missing("incarnation")
    );
    assert_eq!(
        bad(Body::RecoveryRequest(pb::RecoveryRequest { signed: None })),
        WireError::Missing("incarnation")
    );

    let limit = MAX_CERTIFICATE_BYTES;
    let found = MAX_CERTIFICATE_BYTES + 1;
    let long =
        bad_recovery_request(|signed_incarnation| signed_incarnation.certificate.resize(found, 0));
    assert_eq!(long, WireError::TooMany { field: "certificate", limit, found });
    let field = "signature of an incarnation";
    let long = bad_recovery_request(|signed_incarnation| signed_incarnation.signature.push(0));
    assert_eq!(long, WireError::TooMany { field, limit: 64, found: 65 });

    let small: Vec<Member> = CLUSTER.members().values().take(2).cloned().collect();
    let small = Cluster::new(1, small, vec![]).unwrap();
    let envelope = encode(Message::Superseded(signed_incarnation(3, 1))).unwrap().0;
    assert_eq!(
        super::super::decode(envelope, &Certificates::from_cluster(&small), id(1)),
        Err(WireError::UnknownPeer(id(3)))
    );
}

#[test]
fn recovery_refusal_and_superseded_message_require_a_valid_signature() {
    let mut forged = on_the_wire(3, 9);
    forged.signature[0] ^= 1;
    let expected =
        WireError::SignedIncarnation(SignedIncarnationError::NotSigned { member: id(3) });
    assert_eq!(bad(Body::Superseded(forged.clone())), expected);
    let asked = None;
    let body = Some(pb::recovery_answer::Body::Refused(forged));
    assert_eq!(bad(Body::RecoveryAnswer(pb::RecoveryAnswer { asked, body })), expected);
}

#[test]
fn invalid_incarnations_are_dropped_from_a_recovery_answer() {
    let mut forged = on_the_wire(3, 9);
    forged.incarnation.as_mut().unwrap().number += 1;
    let mut stranger = on_the_wire(4, 9);
    stranger.member = 16;
    // Signed with a key that is not this member's.
    let wrong_key = SignedIncarnation::sign(&IDENTITIES[15], id(5), incarnation(9)).unwrap();
    let wrong_key = super::super::recovery::encode_signed_incarnation(&wrong_key).unwrap();
    let long = pb::SignedIncarnation { certificate: vec![0; 2000], ..on_the_wire(6, 9) };
    let good = on_the_wire(7, 9);

    assert_eq!(
        decode_incarnations(vec![forged, stranger, wrong_key, long, good]),
        [signed_incarnation(7, 9)]
    );
}

#[test]
fn highest_reported_incarnation_of_a_member_is_kept() {
    for incarnations in [[(2, 9), (2, 8)], [(2, 8), (2, 9)], [(2, 9), (2, 9)]] {
        let incarnations = incarnations.map(|(member, number)| on_the_wire(member, number));
        assert_eq!(decode_incarnations(incarnations.to_vec()), [signed_incarnation(2, 9)]);
    }
}

#[test]
fn refuses_invalid_recovery_answers() {
    let bad_watermark = |change: fn(&mut pb::KnownWatermark)| {
        decode_changed_answer(|given| change(&mut given.watermarks[0])).unwrap_err()
    };
    assert!(matches!(bad_watermark(|known| known.chain.clear()), WireError::Chain(_)));
    assert_eq!(bad_watermark(|known| known.key.truncate(31)), length("key", 32, 31));

    // A malformed watermark must not be read as "never signed".
    let without_fields = |known: &mut pb::KnownWatermark| {
        known.mark = Some(pb::known_watermark::Mark::Fields(pb::Fields { kind: None }));
    };
    assert_eq!(bad_watermark(without_fields), WireError::Missing("fields"));
    let invalid_step = |known: &mut pb::KnownWatermark| {
        let hrs = pb::Hrs { height: 1, round: 0, step: 0 };
        known.mark = Some(pb::known_watermark::Mark::BytesUnknown(hrs));
    };
    assert_eq!(bad_watermark(invalid_step), WireError::Hrs(HrsError::UnknownStep(0)));

    let limit = MAX_KNOWN_WATERMARKS;
    let found = MAX_KNOWN_WATERMARKS + 1;
    let many =
        decode_changed_answer(|given| given.watermarks.resize(found, given.watermarks[0].clone()));
    let too_many = WireError::TooMany { field: "known watermarks", limit, found };
    assert_eq!(many, Err(too_many.clone()));

    let incarnations = decode_changed_answer(|given| {
        given.incarnations = vec![pb::SignedIncarnation::default(); 16]
    });
    assert_eq!(
        incarnations,
        Err(WireError::TooMany { field: "incarnations", limit: 15, found: 16 })
    );
    let without = decode_changed_answer(|given| given.incarnation = None);
    assert_eq!(without, Err(WireError::Missing("incarnation")));

    let answer = |asked, body| bad(Body::RecoveryAnswer(pb::RecoveryAnswer { asked, body }));
    assert_eq!(answer(None, None), WireError::Missing("body of an answer"));
    let refused = Some(pb::recovery_answer::Body::Refused(on_the_wire(2, 1)));
    assert_eq!(answer(None, refused), WireError::Missing("incarnation"));

    let asked = incarnation(1);
    let unsendable =
        |body| encode(Message::RecoveryAnswer(RecoveryAnswer { asked, body })).unwrap_err();
    let many = given(vec![longest_watermark(); found], vec![]);
    assert_eq!(unsendable(many), too_many, "the encoder must refuse it too");
    let many = given(vec![], vec![signed_incarnation(1, 1); 16]);
    assert!(matches!(unsendable(many), WireError::TooMany { field: "incarnations", .. }));
}

#[test]
fn refuses_a_standing_message_without_an_incarnation() {
    let standing = pb::Standing { incarnation: None, proven: true, birth: 1, ..Default::default() };
    assert_eq!(bad(Body::Standing(standing)), WireError::Missing("incarnation"));
}

#[test]
fn standing_message_lets_0_4_0_confirm_planned_stops() {
    let incarnation = signed_incarnation(1, 7).incarnation();
    let standing =
        Standing { incarnation, state_current: true, raft_generation: 1, recorded: vec![] };
    assert!(crate::peer::wire::recovery::encode_standing(&standing).unwrap().confirms_stops);
}
