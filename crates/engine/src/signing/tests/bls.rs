//! Threshold BLS: the coordinator asks all cosigners at once, and aggregates the first t valid
//! shares.
//!
//! The result must equal the signature of the whole key, from which the shares were dealt.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::privval::{Dialect, RawBytes, RawMessage, Version, sign_bytes};
use cosigner_core::types::{BlsSecret, Incarnation, MemberId};

use super::cheats::{assert_blamed_for, assert_is_signed, inject};
use super::cluster::{Cluster, chain, id, incarnation, prevote};
use crate::protocol::{
    Answer, AnswerBody, ApprovalRequest, Failure, Message, Misbehaviour, RawAnswer, RawAnswerBody,
    SessionId,
};
use crate::signing::{RawVerdict, SignVerdict};

fn cluster(t: u16, n: u16) -> Cluster {
    let dialect =
        Dialect { version: Version::V1, raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
    Cluster::bls(t, n, |_| dialect)
}

fn whole_key_signature(message: &[u8]) -> [u8; 96] {
    BlsSecret::from_bytes(&[3; 32]).unwrap().sign(message)
}

/// Negates the last share in each answer of cosigner 2. The result is still a point of the group.
fn corrupt_share(message: &mut Message, from: MemberId, _: MemberId) {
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

/// Any t cosigners produce the whole key's signature, without waiting for the silent ones.
#[test]
fn bls_threshold_signs_without_waiting_for_silent_peers() {
    for (t, n, silent) in [(2, 3, &[2][..]), (2, 3, &[3]), (3, 5, &[2, 3]), (3, 5, &[3, 5])] {
        let mut cluster = cluster(t, n);
        cluster.unresponsive.extend(silent.iter().copied().map(id));

        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        let SignVerdict::Signed(signed) = reply.verdict else { panic!("{:?}", reply.verdict) };
        assert_eq!(
            signed.signature.as_bytes(),
            whole_key_signature(&sign_bytes(&chain(), &prevote(5, 1, 6)))
        );
        assert_eq!(reply.trace.sets, 1);

        let raw = cluster.answer_raw(id(1), RawMessage::Plain(vec![7; 32])).verdict;
        assert!(
            matches!(raw, RawVerdict::Signed(signature) if signature.as_bytes() == whole_key_signature(&[7; 32]))
        );
    }
}

/// An invalid share is attributed to its sender, and the vote is signed without a second request.
#[test]
fn invalid_bls_share_is_attributed_without_a_second_request() {
    for (t, n) in [(2, 3), (3, 4)] {
        let mut cluster = cluster(t, n);
        cluster.tamper = Some(corrupt_share);

        for height in 1..6 {
            let fields = super::cluster::precommit(height, 1, 6);
            let reply = cluster.answer(id(1), fields, (height % 2 == 0).then_some(b"extension"));
            assert_is_signed(&reply.verdict);
            assert_eq!((reply.trace.culprits, reply.trace.sets), (vec![id(2)], 1));
        }

        let raw = cluster.answer_raw(id(1), RawMessage::Plain(vec![7; 32])).verdict;
        assert!(
            matches!(raw, RawVerdict::Signed(signature) if signature.as_bytes() == whole_key_signature(&[7; 32]))
        );
        assert_eq!(assert_blamed_for(&cluster, 1, 2, Misbehaviour::WrongShare), 6);
    }
}

#[test]
fn too_few_valid_bls_shares_produce_no_signature() {
    let mut cluster = cluster(2, 3);
    cluster.tamper = Some(corrupt_share);
    cluster.kill(id(3));

    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    cluster.advance(Duration::from_secs(4));
    let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
    assert!(matches!(verdict, SignVerdict::NotNow(_)), "{verdict:?}");
}

#[test]
fn bls_share_waits_for_the_watermark_write() {
    let mut cluster = cluster(2, 3);
    cluster.kill(id(3));
    cluster.cosigners.get_mut(&id(2)).unwrap().slow_watermark_writes = true;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert!(cluster.reply(id(1), ticket).is_none());

    cluster.flush_watermark_writes(id(2));
    cluster.run();
    assert_is_signed(&cluster.reply(id(1), ticket).unwrap().verdict);
}

#[test]
fn slow_leader_disk_does_not_delay_bls_signing() {
    let mut cluster = cluster(2, 3);
    cluster.cosigners.get_mut(&id(1)).unwrap().slow_watermark_writes = true;
    assert_eq!(cluster.answer(id(1), prevote(5, 1, 6), None).trace.signers, [id(2), id(3)]);
}

/// Signing and aggregation run in background tasks.
#[test]
fn bls_signing_and_aggregation_run_in_background_tasks() {
    let mut cluster = cluster(2, 3);
    cluster.cosigners.get_mut(&id(1)).unwrap().slow_tasks = true;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert_eq!(
        cluster.cosigners[&id(1)].tasks.len(),
        2,
        "expected one signing task and one aggregation task"
    );
    cluster.compute_all(id(1));
    assert_is_signed(&cluster.reply(id(1), ticket).unwrap().verdict);
}

/// Sends cosigner 2 a request from cosigner 3 that names the incarnations `asked`, and returns the
/// answer.
fn answer_to_request(
    cluster: &mut Cluster,
    block: u8,
    asked: BTreeMap<MemberId, Incarnation>,
) -> AnswerBody {
    let key = cluster.key.id;
    let setup = cluster.key.setup;
    let session = SessionId([block; 16]);
    let fields = prevote(5, block, 6);
    cluster.unresponsive.insert(id(3));

    let request =
        ApprovalRequest { session, chain: chain(), key, setup, fields, extension: None, asked };
    inject(cluster, 3, 2, Message::ApprovalRequest(request));

    let answer = cluster.held.drain(..).find_map(|(_, _, message)| match message {
        Message::Answer(answer) => Some(answer.body),
        _ => None,
    });
    answer.unwrap()
}

/// A cosigner gives shares for only one content, and only if the request names the cosigner itself
/// and no superseded incarnation.
#[test]
fn bls_shares_require_one_content_and_current_incarnations() {
    let mut cluster = cluster(2, 3);
    let all: BTreeMap<_, _> = [1, 2, 3].map(|member| (id(member), incarnation(id(member)))).into();
    assert!(matches!(answer_to_request(&mut cluster, 1, all.clone()), AnswerBody::BlsShares(_)));
    assert!(matches!(answer_to_request(&mut cluster, 2, all.clone()), AnswerBody::Denied(_)));

    let mut others = all.clone();
    others.remove(&id(2));
    assert_eq!(answer_to_request(&mut cluster, 1, others), AnswerBody::Failed(Failure::Malformed));

    let next = Incarnation { number: incarnation(id(1)).number + 1, ..incarnation(id(1)) };
    cluster.ask_recovery(id(1), next, id(2));
    cluster.run();
    assert_eq!(
        answer_to_request(&mut cluster, 1, all),
        AnswerBody::Failed(Failure::SupersededSigner)
    );
}
