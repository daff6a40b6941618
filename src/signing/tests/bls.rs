//! A split BLS key: all members are asked at once, and the first right shares win.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cheats::{is_signed, known_for, say};
use super::cluster::{Cluster, chain, id, incarnation, prevote};
use crate::privval::{Dialect, RawBytes, RawMessage, Version, sign_bytes};
use crate::protocol::{
    Answer, AnswerBody, ApprovalRequest, Failure, Message, Misbehaviour, RawAnswer, RawAnswerBody,
    SessionId,
};
use crate::signing::{RawVerdict, Verdict};
use crate::types::{BlsSecret, Incarnation, MemberId};

fn cluster(t: u16, n: u16) -> Cluster {
    let dialect =
        Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    Cluster::bls(t, n, |_| dialect)
}

fn by_the_whole_key(message: &[u8]) -> [u8; 96] {
    BlsSecret::from_bytes(&[3; 32]).unwrap().sign(message)
}

/// Member 2 gives the opposite of each share: a point of the group, too.
fn bend(message: &mut Message, from: MemberId, _: MemberId) {
    match message {
        _ if from != id(2) => {}
        Message::Answer(Answer { body: AnswerBody::BlsShares(shares), .. }) => {
            shares.last_mut().unwrap().0[0] ^= 0x20
        }
        Message::RawAnswer(RawAnswer { body: RawAnswerBody::BlsShare(share), .. }) => {
            share.0[0] ^= 0x20
        }
        _ => {}
    }
}

#[test]
fn whoever_is_silent_the_others_give_the_signature_of_the_whole_key_without_waiting() {
    for (t, n, silent) in [(2, 3, &[2][..]), (2, 3, &[3]), (3, 5, &[2, 3]), (3, 5, &[3, 5])] {
        let mut cluster = cluster(t, n);
        cluster.deaf.extend(silent.iter().copied().map(id));
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        let Verdict::Signed(signed) = reply.verdict else { panic!("{:?}", reply.verdict) };
        assert_eq!(
            signed.signature.as_bytes(),
            by_the_whole_key(&sign_bytes(&chain(), &prevote(5, 1, 6)))
        );
        assert_eq!(reply.trace.sets, 1);
        let raw = cluster.answer_raw(id(1), RawMessage::Plain(vec![7; 32])).verdict;
        assert!(
            matches!(raw, RawVerdict::Signed(it) if it.as_bytes() == by_the_whole_key(&[7; 32]))
        );
    }
}

#[test]
fn a_wrong_share_is_named_and_costs_no_vote_and_no_round() {
    for (t, n) in [(2, 3), (3, 4)] {
        let mut cluster = cluster(t, n);
        cluster.tamper = Some(bend);
        for height in 1..6 {
            let fields = super::cluster::precommit(height, 1, 6);
            let reply = cluster.answer(id(1), fields, (height % 2 == 0).then_some(b"extension"));
            is_signed(&reply.verdict);
            assert_eq!((reply.trace.culprits, reply.trace.sets), (vec![id(2)], 1));
        }
        let raw = cluster.answer_raw(id(1), RawMessage::Plain(vec![7; 32])).verdict;
        assert!(
            matches!(raw, RawVerdict::Signed(it) if it.as_bytes() == by_the_whole_key(&[7; 32]))
        );
        assert_eq!(known_for(&cluster, 1, 2, Misbehaviour::WrongShare), 6);
    }
}

#[test]
fn too_few_right_shares_give_no_signature() {
    let mut cluster = cluster(2, 3);
    cluster.tamper = Some(bend);
    cluster.kill(id(3));
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    cluster.pass(Duration::from_secs(4));
    let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
    assert!(matches!(verdict, Verdict::NotNow(_)), "{verdict:?}");
}

#[test]
fn no_bls_share_leaves_before_its_write() {
    let mut cluster = cluster(2, 3);
    cluster.kill(id(3));
    cluster.nodes.get_mut(&id(2)).unwrap().slow_disk = true;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert!(cluster.reply(id(1), ticket).is_none());
    cluster.write_all(id(2));
    cluster.run();
    is_signed(&cluster.reply(id(1), ticket).unwrap().verdict);
}

#[test]
fn the_slow_disk_of_the_leader_delays_nothing() {
    let mut cluster = cluster(2, 3);
    cluster.nodes.get_mut(&id(1)).unwrap().slow_disk = true;
    assert_eq!(cluster.answer(id(1), prevote(5, 1, 6), None).trace.signers, [id(2), id(3)]);
}

#[test]
fn shares_and_sums_are_computed_beside_the_engine() {
    let mut cluster = cluster(2, 3);
    cluster.nodes.get_mut(&id(1)).unwrap().slow_arithmetic = true;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert_eq!(cluster.nodes[&id(1)].tasks.len(), 2, "its own share, and the sum of the others'");
    cluster.compute_all(id(1));
    is_signed(&cluster.reply(id(1), ticket).unwrap().verdict);
}

/// What member 2 answers to member 3, which asks these.
fn asked_with(
    cluster: &mut Cluster,
    block: u8,
    asked: BTreeMap<MemberId, Incarnation>,
) -> AnswerBody {
    let (key, setup) = (cluster.key.id, cluster.key.setup);
    let (session, fields) = (SessionId([block; 16]), prevote(5, block, 6));
    cluster.deaf.insert(id(3));
    let request =
        ApprovalRequest { session, chain: chain(), key, setup, fields, extension: None, asked };
    say(cluster, 3, 2, Message::ApprovalRequest(request));
    let answer = cluster.held.drain(..).find_map(|(_, _, message)| match message {
        Message::Answer(answer) => Some(answer.body),
        _ => None,
    });
    answer.unwrap()
}

#[test]
fn a_member_gives_bls_shares_of_one_content_and_only_beside_incarnations_that_go_on() {
    let mut cluster = cluster(2, 3);
    let all: BTreeMap<_, _> = [1, 2, 3].map(|it| (id(it), incarnation(id(it)))).into();
    assert!(matches!(asked_with(&mut cluster, 1, all.clone()), AnswerBody::BlsShares(_)));
    assert!(matches!(asked_with(&mut cluster, 2, all.clone()), AnswerBody::Denied(_)));
    let mut others = all.clone();
    others.remove(&id(2));
    assert_eq!(asked_with(&mut cluster, 1, others), AnswerBody::Failed(Failure::Malformed));
    let next = Incarnation { number: incarnation(id(1)).number + 1, ..incarnation(id(1)) };
    cluster.ask_recovery(id(1), next, id(2));
    cluster.run();
    assert_eq!(asked_with(&mut cluster, 1, all), AnswerBody::Failed(Failure::SupersededSigner));
}
