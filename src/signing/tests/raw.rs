//! Raw bytes where the key is split: every member decides for itself, and votes come first.

use std::time::Duration;

use proptest::prelude::*;

use super::cluster::{Cluster, chain, id, incarnation, precommit, prevote, proposal, vote};
use crate::frost::RawCommitment;
use crate::privval::{
    Dialect, Fields, RawAllowed, RawBytes, RawMessage, VoteKind, extension_sign_bytes, sign_bytes,
};
use crate::protocol::{
    AnswerBody, Failure, Message, RawAnswer, RawAnswerBody, RawShareRequest, SessionId,
    ShareRequest, Signer, SigningSet,
};
use crate::signing::{Input, RawReply, RawVerdict, Verdict};
use crate::types::{ChainId, MemberId, SetupHash, UnixMillis};
use crate::watermark::{Elsewhere, Record};

const ON: Dialect = Dialect {
    version: crate::privval::Version::V1,
    non_rp_extensions: false,
    raw_bytes: RawBytes::SignBytes,
};

fn on() -> Cluster {
    Cluster::speaking(2, 3, |_| ON)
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
        RawVerdict::Refused(why) => why,
        other => panic!("not refused: {other:?}"),
    }
}

fn not_now(reply: RawReply) -> String {
    match reply.verdict {
        RawVerdict::NotNow(why) => why,
        other => panic!("not put off: {other:?}"),
    }
}

/// Requests for shares of raw bytes that member 1 has sent and that no member has received yet.
fn orders_in_flight(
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

/// What a member answers to an order of member 1.
fn answer_to(cluster: &mut Cluster, to: MemberId, request: RawShareRequest) -> RawAnswerBody {
    cluster.deaf.insert(id(1));
    cluster.held.clear();
    cluster.wire.push_back((id(1), to, Message::RawShareRequest(request)));
    cluster.run();
    cluster.deaf.clear();
    let answer = cluster.held.drain(..).find_map(|(from, _, message)| match message {
        Message::RawAnswer(answer) if from == to => Some(answer.body),
        _ => None,
    });
    answer.expect("no answer")
}

/// An order that an honest coordinator never sends: these bytes, with good nonces.
fn malicious_order(cluster: &mut Cluster, message: RawMessage) -> (MemberId, RawShareRequest) {
    let (to, mut request) = orders_in_flight(cluster, plain(b"hello, world")).remove(0);
    request.message = message;
    (to, request)
}

#[test]
fn signs_raw_bytes_at_every_member_without_a_leader_and_in_all_sizes() {
    for (t, n) in [(2, 3), (3, 5), (8, 15)] {
        let mut cluster = Cluster::speaking(t, n, |_| ON);
        cluster.lead(None);
        for at in 1..=u64::from(n) {
            let reply = cluster.answer_raw(id(at), plain(b"hello, world"));
            assert_signed(&cluster, &reply, b"hello, world");
            assert_eq!(reply.trace.signers.len(), usize::from(t));
            cluster.fill_pools();
        }
        let records = cluster.nodes.values().filter(|node| node.file.record().mark().is_some());
        assert_eq!(records.count(), 0, "no watermark is written");
        assert!(cluster.nodes.values().all(|node| node.replicated.is_empty()));
    }
}

#[test]
fn signs_exactly_celestias_bytes() {
    let celestia = |_| Dialect { raw_bytes: RawBytes::Celestia, ..ON };
    let mut cluster = Cluster::speaking(2, 3, celestia);
    let (raw_bytes, unique_id) = (b"data".to_vec(), "job".to_owned());
    let reply = cluster.answer_raw(id(2), RawMessage::Celestia { raw_bytes, unique_id });
    let expected = b"COMET::RAW_BYTES::SIGN\x19\x0a\x0ctest-chain-1\x12\x04data\x1a\x03job";
    assert_signed(&cluster, &reply, expected);
    assert_eq!(reply.trace.length, expected.len());
    let other = refused(cluster.answer_raw(id(2), plain(b"data")));
    assert!(other.contains("raw_bytes = \"celestia\""), "{other}");
}

#[test]
fn signs_nothing_where_it_is_off_and_asks_nobody() {
    let mut cluster = Cluster::new(2, 3);
    let ticket = cluster.ask_raw(id(1), plain(b"hello, world"));
    assert!(
        !cluster.wire.iter().any(|(_, _, message)| matches!(message, Message::RawShareRequest(_)))
    );
    let why = refused(cluster.raw_reply(id(1), ticket).unwrap());
    assert!(why.starts_with("raw bytes are not signed"), "{why}");
}

#[test]
fn signs_without_a_member_that_has_it_off() {
    let mut cluster = Cluster::speaking(2, 3, |me| match me.get() {
        2 => Dialect::default(),
        _ => ON,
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
fn names_the_members_that_have_it_off_where_too_few_have_it_on() {
    let mut cluster = Cluster::speaking(2, 3, |me| match me.get() {
        1 => ON,
        _ => Dialect::default(),
    });
    let why = refused(cluster.answer_raw(id(1), plain(b"hello, world")));
    let off = "(raw_bytes = \"off\" for this chain)";
    assert_eq!(why.matches(off).count(), 2, "{why}");
    assert!(
        why.starts_with("cosigner 2: raw bytes are not signed") && why.contains("cosigner 3: ")
    );
}

#[test]
fn says_to_ask_again_where_a_member_that_is_away_may_have_it_on() {
    let mut cluster = Cluster::speaking(3, 5, |me| match me.get() {
        2 | 3 => Dialect::default(),
        _ => ON,
    });
    cluster.kill(id(5));
    not_now(cluster.answer_raw(id(1), plain(b"hello, world")));
}

/// Has a cosigner learn from the two others that they have this record.
fn learn(cluster: &mut Cluster, member: u64, record: &Record) {
    let records = vec![record.clone(); 2];
    cluster.input(id(member), Input::TakeOver { chain: chain(), records, lowest: 0 });
    cluster.run();
}

#[test]
fn a_key_that_is_staged_or_handed_over_signs_no_raw_bytes() {
    let staged = Record::before_begin(UnixMillis(1));
    let handed_over =
        Record::never_signed(UnixMillis(1)).with_elsewhere(Some(Elsewhere::HandedOver));
    for record in [staged, handed_over] {
        for mut cluster in [on(), Cluster::bls(2, 3, |_| ON), Cluster::whole_speaking(3, |_| ON)] {
            learn(&mut cluster, 1, &record);
            let reason = refused(cluster.answer_raw(id(1), plain(b"hello, world")));
            assert!(reason.contains("staged or handed over"), "{reason}");
        }

        // A coordinator whose own key is active gets no share either.
        let mut cluster = on();
        learn(&mut cluster, 2, &record);
        learn(&mut cluster, 3, &record);
        let (asked, request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
        let answer = answer_to(&mut cluster, asked, request);
        assert!(matches!(answer, RawAnswerBody::Failed(Failure::State)), "{answer:?}");
    }
}

#[test]
fn each_member_refuses_a_canonical_vote_whatever_the_coordinator_says() {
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
            let mut cluster = on();
            // So that member 1 asks each of them.
            cluster.kill(id(if to == 2 { 3 } else { 2 }));
            let (asked, request) = malicious_order(&mut cluster, plain(&bytes));
            assert_eq!(asked, id(to));
            let answer = answer_to(&mut cluster, asked, request);
            let RawAnswerBody::Refused(why) = answer else { panic!("{answer:?}") };
            assert!(why.contains("never signed as raw bytes"), "{why}");
        }
        let mut cluster = on();
        let why = refused(cluster.answer_raw(id(1), plain(&bytes)));
        assert!(why.contains("never signed as raw bytes"), "{why}");
    }
}

#[test]
fn a_member_that_has_it_off_gives_nothing_to_a_coordinator_that_has_it_on() {
    let mut cluster = Cluster::speaking(2, 2, |me| match me.get() {
        1 => ON,
        _ => Dialect::default(),
    });
    let (to, request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
    let answer = answer_to(&mut cluster, to, request);
    let RawAnswerBody::Refused(why) = answer else { panic!("{answer:?}") };
    assert!(why.contains("raw_bytes = \"off\""), "{why}");
}

#[test]
fn a_nonce_of_raw_bytes_is_used_once_and_never_for_a_vote() {
    let mut cluster = on();
    let (to, request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
    assert!(matches!(answer_to(&mut cluster, to, request.clone()), RawAnswerBody::Shares(_)));
    let again = answer_to(&mut cluster, to, request.clone());
    assert_eq!(again, RawAnswerBody::Failed(Failure::UnknownNonce));
    let other = RawShareRequest { message: plain(b"other bytes"), ..request.clone() };
    let again = answer_to(&mut cluster, to, other);
    assert_eq!(again, RawAnswerBody::Failed(Failure::UnknownNonce), "nor for other bytes");
    let answer = vote_answer(&mut cluster, to, vote_order(&request, prevote(5, 1, 6)));
    assert_eq!(answer, AnswerBody::Failed(Failure::UnknownNonce), "nor for a vote");
}

#[test]
fn a_nonce_of_a_vote_is_never_used_for_raw_bytes() {
    let mut cluster = on();
    let (to, request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
    let answer = vote_answer(&mut cluster, to, vote_order(&request, prevote(5, 1, 6)));
    assert!(matches!(answer, AnswerBody::Shares(_)));
    let again = answer_to(&mut cluster, to, request);
    assert_eq!(again, RawAnswerBody::Failed(Failure::UnknownNonce));
}

/// The same sets, for a vote.
fn vote_order(request: &RawShareRequest, fields: Fields) -> ShareRequest {
    let RawShareRequest { session, chain, key, setup, sets, .. } = request.clone();
    ShareRequest { session, chain, key, setup, fields, sets, extension: None }
}

fn vote_answer(cluster: &mut Cluster, to: MemberId, request: ShareRequest) -> AnswerBody {
    cluster.deaf.insert(id(1));
    cluster.wire.push_back((id(1), to, Message::ShareRequest(request)));
    cluster.run();
    cluster.deaf.clear();
    let answer = cluster.held.drain(..).find_map(|(from, _, message)| match message {
        Message::Answer(answer) if from == to => Some(answer.body),
        _ => None,
    });
    answer.expect("no answer")
}

#[test]
fn a_refused_order_for_raw_bytes_has_spent_its_nonce_all_the_same() {
    let refusals: [fn(&mut RawShareRequest); 3] = [
        |request| request.setup = SetupHash([9; 32]),
        |request| request.chain = ChainId::new("nobodys-chain").unwrap(),
        |request| request.message = plain(&sign_bytes(&chain(), &prevote(5, 1, 6))),
    ];
    for spoil in refusals {
        let mut cluster = on();
        let (to, request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
        let mut spoilt = request.clone();
        spoil(&mut spoilt);
        assert!(!matches!(answer_to(&mut cluster, to, spoilt), RawAnswerBody::Shares(_)));
        let again = answer_to(&mut cluster, to, request);
        assert_eq!(again, RawAnswerBody::Failed(Failure::UnknownNonce));
    }
}

#[test]
fn orders_for_raw_bytes_are_checked_like_those_for_votes() {
    type Spoil = fn(&mut RawShareRequest, MemberId);
    let cases: [(Spoil, Failure); 6] = [
        (|request, _| request.setup = SetupHash([9; 32]), Failure::OtherSetup),
        (|request, _| request.key = crate::types::KeyId::from_bytes([9; 32]), Failure::UnknownKey),
        (|request, to| request.sets[0].signers.retain(|&it, _| it == to), Failure::Malformed),
        (|request, to| request.sets[0].signers.retain(|&it, _| it != to), Failure::Malformed),
        (|request, _| request.sets.clear(), Failure::Malformed),
        (
            |request, to| request.sets[0].signers.get_mut(&to).unwrap().incarnation.number = 2,
            Failure::OtherIncarnation,
        ),
    ];
    for (spoil, expected) in cases {
        let mut cluster = on();
        let (to, mut request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
        spoil(&mut request, to);
        assert_eq!(answer_to(&mut cluster, to, request), RawAnswerBody::Failed(expected));
    }
    let mut cluster = on();
    let mut later = incarnation(id(1));
    later.number = 7;
    for me in [2, 3] {
        cluster.ask_recovery(id(1), later, id(me));
    }
    let (to, request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
    let answer = answer_to(&mut cluster, to, request);
    assert_eq!(answer, RawAnswerBody::Failed(Failure::SupersededSigner));
}

#[test]
fn a_share_that_cannot_be_computed_ends_the_set_that_it_is_for() {
    let mut cluster = on();
    let (to, mut request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
    request.sets[0].id = 7;
    // No point: seen when the share is computed.
    let signer = request.sets[0].signers.get_mut(&id(1)).unwrap();
    signer.commitment = RawCommitment([0xff; 64]);
    cluster.deaf.insert(id(1));
    cluster.wire.push_back((id(1), to, Message::RawShareRequest(request)));
    cluster.run();
    let answer = cluster.held.drain(..).find_map(|(_, _, message)| match message {
        Message::RawAnswer(answer) => Some((answer.sets, answer.body)),
        _ => None,
    });
    assert_eq!(answer, Some((vec![7], RawAnswerBody::Failed(Failure::Malformed))));
}

#[test]
fn a_made_up_nonce_is_unknown_and_the_request_goes_elsewhere() {
    let mut cluster = on();
    cluster.tamper = Some(|message, _, to| {
        if let (Message::RawShareRequest(request), true) = (message, to == id(2)) {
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
fn the_nonces_of_a_member_that_does_not_know_them_are_forgotten() {
    let mut cluster = on();
    let (from, request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
    let body = RawAnswerBody::Failed(Failure::UnknownNonce);
    let answer = RawAnswer { session: request.session, sets: vec![0], body };
    cluster.deliver(from, id(1), Message::RawAnswer(answer));
    assert_eq!(cluster.nodes[&id(1)].engine.snapshot().chains[&chain()].nonces_ready, 0);
}

#[test]
fn a_member_that_signs_other_bytes_is_named_and_done_without() {
    let mut cluster = on();
    cluster.tamper = Some(|message, _, to| {
        if let (Message::RawShareRequest(request), true) = (message, to == id(2)) {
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
        cluster.pass(Duration::from_secs(3));
    }
    assert!(blamed > 0, "member 2 was asked and blamed");
}

#[test]
fn a_member_that_does_not_answer_is_replaced_within_the_same_request() {
    let mut cluster = on();
    for hung in [2, 3] {
        cluster.deaf = [id(hung)].into();
        let ticket = cluster.ask_raw(id(1), plain(b"hello, world"));
        cluster.pass(Duration::from_millis(150));
        let reply = cluster.raw_reply(id(1), ticket).unwrap();
        assert_signed(&cluster, &reply, b"hello, world");
        assert!(!reply.trace.signers.contains(&id(hung)));
    }
}

#[test]
fn ends_within_a_second_where_nobody_answers_and_at_once_where_nobody_is_there() {
    let mut cluster = on();
    cluster.deaf = [id(2), id(3)].into();
    let ticket = cluster.ask_raw(id(1), plain(b"hello, world"));
    cluster.pass(Duration::from_millis(1001));
    let reply = cluster.raw_reply(id(1), ticket).unwrap();
    assert_eq!(reply.trace.sets, 2, "none is opened twice");
    let why = not_now(reply);
    assert!(why.contains("no answer from cosigners 2 and 3"), "{why}");
    cluster.kill(id(2));
    cluster.kill(id(3));
    not_now(cluster.answer_raw(id(1), plain(b"hello, world")));
}

#[test]
fn a_link_that_drops_takes_its_set_with_it() {
    let mut cluster = on();
    cluster.deaf = [id(2), id(3)].into();
    let ticket = cluster.ask_raw(id(1), plain(b"hello, world"));
    cluster.run();
    let asked =
        cluster.held.iter().find(|(_, _, message)| matches!(message, Message::RawShareRequest(_)));
    let asked = asked.unwrap().1;
    cluster.deaf.clear();
    cluster.kill(asked);
    cluster.run();
    let reply = cluster.raw_reply(id(1), ticket).unwrap();
    assert_signed(&cluster, &reply, b"hello, world");
}

#[test]
fn only_a_few_requests_are_signed_at_a_time() {
    let mut cluster = on();
    cluster.deaf = [id(2), id(3)].into();
    let tickets: Vec<u64> =
        (0..5).map(|_| cluster.ask_raw(id(1), plain(b"hello, world"))).collect();
    let why = not_now(cluster.raw_reply(id(1), tickets[4]).unwrap());
    assert!(why.contains("too many"), "{why}");
    cluster.deaf.clear();
    let held: Vec<_> = cluster.held.drain(..).collect();
    cluster.wire.extend(held);
    cluster.run();
    for ticket in &tickets[..4] {
        let reply = cluster.raw_reply(id(1), *ticket).unwrap();
        assert_signed(&cluster, &reply, b"hello, world");
    }
}

#[test]
fn a_member_has_only_a_few_orders_waiting() {
    let mut cluster = on();
    let mut busy = 0;
    let mut requests = Vec::new();
    while requests.len() < 12 {
        requests.extend(orders_in_flight(&mut cluster, plain(b"hello, world")));
        // Their coordinator has forgotten them by now; the nonces are still good.
        cluster.pass(Duration::from_millis(1001));
        cluster.wire.clear();
        cluster.fill_pools();
    }
    let to = requests[0].0;
    let link = crate::protocol::LinkId(to.get() as u64 * 100 + 1);
    let engine = &mut cluster.nodes.get_mut(&to).unwrap().engine;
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

#[test]
fn raw_bytes_leave_votes_their_nonces() {
    let mut cluster = on();
    // Nobody has idle time: what is used is hardly replaced.
    let mut signed = 0;
    let why = loop {
        let reply = cluster.answer_raw(id(1), plain(b"hello, world"));
        match reply.verdict {
            RawVerdict::Signed(_) => signed += 1,
            RawVerdict::NotNow(why) => break why,
            RawVerdict::Refused(why) => panic!("{why}"),
        }
        assert!(signed < 1000, "raw bytes use what votes may need");
        // The other members answer, too: what is replaced is lost on the way.
        cluster.nodes.values_mut().for_each(|node| drop(node.engine.take_effects()));
        cluster.tamper = Some(|message, _, _| {
            if let Message::Commitments(list) = message {
                list.clear();
            }
        });
    };
    assert!(signed > 8 && why.contains("nonces"), "{signed}: {why}");
    for height in 1..=8 {
        let reply = cluster.answer(id(1), precommit(height, 1, 6), Some(b"extension"));
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
    }
}

#[test]
fn votes_are_computed_before_raw_bytes() {
    let mut cluster = on();
    let (to, raw) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
    let vote = vote_order_of(&mut cluster, to);
    let link = crate::protocol::LinkId(u64::from(to.get()) * 100 + 1);
    let (now, wall) = (cluster.now, cluster.wall);
    let engine = &mut cluster.nodes.get_mut(&to).unwrap().engine;
    for message in [Message::RawShareRequest(raw), Message::ShareRequest(vote)] {
        engine.handle(Input::Message { peer: id(1), link, message }, now, wall);
    }
    assert!(engine.has_raw_work());
    assert!(engine.work(now), "the vote");
    assert!(!engine.work(now), "nothing of raw bytes is done as a vote's work");
    assert!(engine.has_raw_work() && engine.work_raw(now) && !engine.has_raw_work());
}

/// The share request for a vote that member 1 sends to a member.
fn vote_order_of(cluster: &mut Cluster, to: MemberId) -> ShareRequest {
    for height in 5..50 {
        cluster.ask(id(1), vote(VoteKind::Prevote, height, 1, 6), None);
        let request = cluster.wire.drain(..).find_map(|(_, asked, message)| match message {
            Message::ShareRequest(request) if asked == to => Some(request),
            _ => None,
        });
        if let Some(request) = request {
            return request;
        }
    }
    panic!("member {to} was never asked")
}

#[test]
fn answers_that_nobody_asked_for_change_nothing() {
    let mut cluster = on();
    cluster.deaf = [id(2)].into();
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
    assert_eq!(reply.trace.signers, [id(1), id(3)], "member 3 is asked all the same");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn no_member_ever_gives_a_share_for_what_is_not_allowed(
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
        let mut cluster = on();
        let message = plain(&bytes);
        let allowed = RawAllowed::new(&chain(), &ON, &message).is_ok();
        let (to, request) = malicious_order(&mut cluster, message);
        let given = matches!(answer_to(&mut cluster, to, request), RawAnswerBody::Shares(_));
        prop_assert_eq!(given, allowed);
    }
}

#[test]
fn an_order_with_many_sets_is_bounded() {
    // One nonce does not do for sixteen, but so many are looked at.
    for (sets, failure) in [(16, Failure::UnknownNonce), (17, Failure::Malformed)] {
        let mut cluster = on();
        let (to, mut request) = orders_in_flight(&mut cluster, plain(b"hello, world")).remove(0);
        let first = request.sets[0].clone();
        request.sets = (0..sets).map(|id| SigningSet { id, ..first.clone() }).collect();
        let answer = answer_to(&mut cluster, to, request);
        assert_eq!(answer, RawAnswerBody::Failed(failure));
    }
}
