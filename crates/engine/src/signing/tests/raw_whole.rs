//! Raw bytes with a whole key. Each cosigner uses its own access to the key, and votes take
//! priority.
//!
//! Raw bytes cannot be a vote, so they need no approvals. The key handles one call at a time.

use std::time::Duration;

use cosigner_core::privval::{Dialect, RawBytes, RawMessage, sign_bytes};

use super::cluster::{Cluster, KeyBehaviour, chain, id, prevote};
use crate::signing::{RawReply, RawVerdict, SignVerdict};

const RAW_ENABLED: Dialect = Dialect {
    version: cosigner_core::privval::Version::V1,
    non_rp_extensions: false,
    raw_bytes: RawBytes::SignBytes,
};

fn hello() -> RawMessage {
    RawMessage::Plain(b"hello, world".to_vec())
}

fn assert_signed(cluster: &Cluster, reply: &RawReply) {
    let RawVerdict::Signed(signature) = &reply.verdict else { panic!("{:?}", reply.verdict) };
    cluster.assert_verifies(b"hello, world", signature.as_bytes().try_into().unwrap());
}

/// Each cosigner signs raw bytes by itself, without a leader or approvals.
#[test]
fn each_cosigner_signs_raw_bytes_alone_with_a_whole_key() {
    for n in [1, 3] {
        let mut cluster = Cluster::whole_with_dialects(n, |_| RAW_ENABLED);
        cluster.set_leader(None);
        for at in 1..=u64::from(n) {
            let reply = cluster.answer_raw(id(at), hello());
            assert_signed(&cluster, &reply);
            assert_eq!(reply.trace.signers, [id(at)]);
        }
    }
}

#[test]
fn whole_key_refuses_disabled_or_vote_like_raw_bytes() {
    let mut cluster = Cluster::whole(1);
    let reply = cluster.answer_raw(id(1), hello());
    assert!(matches!(&reply.verdict, RawVerdict::Refused(reason) if reason.contains("\"off\"")));

    let mut cluster = Cluster::whole_with_dialects(1, |_| RAW_ENABLED);
    let vote = sign_bytes(&chain(), &prevote(5, 1, 6));
    let reply = cluster.answer_raw(id(1), RawMessage::Plain(vote));
    let RawVerdict::Refused(reason) = reply.verdict else { panic!("{:?}", reply.verdict) };
    assert!(reason.contains("canonical vote"), "{reason}");
    assert!(cluster.cosigners[&id(1)].raw_key_calls.is_empty());
}

/// An invalid signature from the key is not released.
#[test]
fn invalid_raw_signature_from_a_whole_key_is_not_released() {
    let mut cluster = Cluster::whole_with_dialects(1, |_| RAW_ENABLED);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::SignsWrongBytes;
    let reply = cluster.answer_raw(id(1), hello());
    let RawVerdict::NotNow(reason) = reply.verdict else { panic!("{:?}", reply.verdict) };
    assert!(reason.contains("invalid signature"), "{reason}");
}

#[test]
fn broken_key_reports_a_fault_and_is_retried_for_raw_bytes() {
    let mut cluster = Cluster::whole_with_dialects(3, |_| RAW_ENABLED);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Broken;
    let reply = cluster.answer_raw(id(1), hello());
    assert!(matches!(&reply.verdict, RawVerdict::NotNow(reason) if reason.contains("gone")));

    let fault = |cluster: &Cluster| {
        cluster.cosigners[&id(1)].engine.snapshot().chains[&chain()].key_fault.clone()
    };
    assert_eq!(fault(&cluster).unwrap().reason_code(), "unreachable");

    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Healthy;
    let reply = cluster.answer_raw(id(1), hello());
    assert_signed(&cluster, &reply);
    assert_eq!(fault(&cluster), None);
}

#[test]
fn raw_bytes_over_the_backend_limit_are_refused() {
    let mut cluster = Cluster::whole_with_dialects(1, |_| RAW_ENABLED);
    let reply = cluster.answer_raw(id(1), RawMessage::Plain(vec![b'x'; 5000]));
    let RawVerdict::Refused(reason) = reply.verdict else { panic!("{:?}", reply.verdict) };
    assert!(reason.contains("signs at most 4096 bytes"), "{reason}");
    let reply = cluster.answer_raw(id(1), RawMessage::Plain(vec![b'x'; 4096]));
    assert!(matches!(reply.verdict, RawVerdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn vote_takes_priority_over_raw_bytes_queued_for_the_key() {
    let mut cluster = Cluster::whole_with_dialects(1, |_| RAW_ENABLED);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    let raw = [cluster.ask_raw(id(1), hello()), cluster.ask_raw(id(1), hello())];
    let vote = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert_eq!(cluster.cosigners[&id(1)].raw_key_calls.len(), 1, "one key call at a time");
    assert!(cluster.cosigners[&id(1)].key_calls.is_empty());

    // When the first call ends, the vote goes ahead of the second request for raw bytes.
    let order = key_call_order(&mut cluster);
    assert_eq!(order, ["raw", "vote", "raw"]);
    assert!(matches!(cluster.reply(id(1), vote).unwrap().verdict, SignVerdict::Signed(_)));
    for ticket in raw {
        let reply = cluster.raw_reply(id(1), ticket).unwrap();
        assert_signed(&cluster, &reply);
    }
}

/// Completes the calls to the key one at a time, and returns their kinds in order.
fn key_call_order(cluster: &mut Cluster) -> Vec<&'static str> {
    let mut order = Vec::new();
    loop {
        let cosigner = &cluster.cosigners[&id(1)];
        let votes = cosigner.key_calls.len();
        let raw = cosigner.raw_key_calls.len();
        assert!(votes + raw <= 1, "one key call at a time");
        match (votes, raw) {
            (0, 0) => return order,
            (1, _) => order.push("vote"),
            _ => order.push("raw"),
        }
        cluster.run_key_call(id(1));
        cluster.run();
    }
}

#[test]
fn vote_fails_over_when_the_key_hangs_on_raw_bytes() {
    let mut cluster = Cluster::whole_with_dialects(3, |_| RAW_ENABLED);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    let raw = cluster.ask_raw(id(1), hello());
    let vote = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(900));
    let reply = cluster.raw_reply(id(1), raw).unwrap();
    assert!(
        matches!(&reply.verdict, RawVerdict::NotNow(reason) if reason.contains("not responded"))
    );
    let reply = cluster.reply(id(1), vote).unwrap();
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn expired_raw_requests_are_not_sent_to_the_key() {
    let mut cluster = Cluster::whole_with_dialects(1, |_| RAW_ENABLED);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    for _ in 0..3 {
        cluster.ask_raw(id(1), hello());
    }

    cluster.advance(Duration::from_millis(1100));
    assert_eq!(cluster.cosigners[&id(1)].raw_replies.len(), 3, "all requests must expire");
    assert_eq!(cluster.cosigners[&id(1)].raw_key_calls.len(), 1, "only the first call may start");
    cluster.run_key_call(id(1));
    assert!(cluster.cosigners[&id(1)].raw_key_calls.is_empty(), "no further call may start");
}

/// While the key hangs, the queue of raw bytes stays bounded, and new requests fail immediately.
#[test]
fn hung_key_bounds_the_raw_queue_and_fails_fast() {
    let mut cluster = Cluster::whole_with_dialects(1, |_| RAW_ENABLED);
    cluster.cosigners.get_mut(&id(1)).unwrap().key_behaviour = KeyBehaviour::Slow;
    let waiting = |cluster: &Cluster| cluster.cosigners[&id(1)].engine.waiting_raw(&chain());
    for _ in 0..5 {
        cluster.ask_raw(id(1), hello());
    }
    assert_eq!(waiting(&cluster), 3, "one is under way, three wait, one is too many");

    cluster.advance(Duration::from_millis(1100));
    let ticket = cluster.ask_raw(id(1), hello());
    let reply = cluster.raw_reply(id(1), ticket).expect("answered at once");
    assert!(
        matches!(&reply.verdict, RawVerdict::NotNow(reason) if reason.contains("not responded"))
    );
    assert_eq!(waiting(&cluster), 0);
}
