//! Votes without a timestamp, and cosigners that disagree on the vote encoding.

use std::collections::BTreeSet;
use std::time::Duration;

use cosigner_core::privval::Fields;
use cosigner_core::privval::VoteEncoding::{self, NoTimestamp, Standard};
use cosigner_core::types::{Algorithm, Signature, Timestamp};
use ed25519_dalek::{Signer as _, SigningKey};

use super::cluster::{Cluster, chain, id, prevote};
use crate::protocol::{Message, SettledSignature, Signed};
use crate::signing::SignVerdict;

/// FROST, threshold BLS and a whole key.
const KEYS: [Option<Algorithm>; 3] = [Some(Algorithm::Ed25519), Some(Algorithm::Bls12381), None];

/// Requests a signature at a cosigner, and advances the clock until there is a verdict.
fn ask(cluster: &mut Cluster, member: u64, fields: &Fields) -> SignVerdict {
    let ticket = cluster.ask(id(member), fields.clone(), None);
    for _ in 0..100 {
        cluster.run();
        if let Some(reply) = cluster.reply(id(member), ticket) {
            return reply.verdict;
        }
        cluster.advance(Duration::from_millis(100));
    }
    panic!("member {member} gave no verdict");
}

fn signed(verdict: SignVerdict) -> Option<Signed> {
    match verdict {
        SignVerdict::Signed(signed) | SignVerdict::Repeated(signed) => Some(signed),
        SignVerdict::Denied(_) | SignVerdict::NotNow(_) | SignVerdict::GivenUp(_) => None,
    }
}

#[test]
fn no_timestamp_encoding_always_replies_with_the_zero_time() {
    for key in KEYS {
        let mut cluster = Cluster::with_vote_encodings(key, [NoTimestamp; 3]);
        let bytes = NoTimestamp.sign_bytes(&chain(), &prevote(5, 1, 0));
        // The first request is signed. The others repeat it, through the leader and forwarded.
        for (member, seconds) in [(1, 6), (1, 7), (2, 8)] {
            let reply = signed(ask(&mut cluster, member, &prevote(5, 1, seconds))).unwrap();
            assert_eq!(reply.timestamp, Timestamp::GO_ZERO);
            assert!(cluster.key.verifier.accepts(&bytes, &reply.signature));
        }
    }
}

#[test]
fn a_coordinator_cannot_put_an_unsigned_timestamp_into_a_reply() {
    let mut cluster = Cluster::with_vote_encodings(Some(Algorithm::Ed25519), [NoTimestamp; 3]);
    cluster.tamper = Some(|message, from, _| {
        if let Message::Forwarded(forwarded) = message
            && from == id(1)
            && let Ok(SignVerdict::Signed(signed)) = &mut forwarded.outcome
        {
            signed.timestamp = Timestamp::new(99, 0).unwrap();
        }
    });
    let reply = signed(ask(&mut cluster, 2, &prevote(5, 1, 6))).unwrap();
    assert_eq!(reply.timestamp, Timestamp::GO_ZERO);
}

#[test]
fn cosigners_that_disagree_on_the_encoding_sign_at_most_one_block() {
    let mixes = [
        [Standard, NoTimestamp, NoTimestamp],
        [NoTimestamp, Standard, NoTimestamp],
        [NoTimestamp, Standard, Standard],
    ];

    let mut signatures = 0;
    for (key, encodings) in KEYS.into_iter().flat_map(|key| mixes.map(|mix| (key, mix))) {
        for first in 1..=3 {
            let mut cluster = Cluster::with_vote_encodings(key, encodings);
            let mut blocks = BTreeSet::new();
            for (member, block) in [(first, 1), (1, 2), (2, 2), (3, 2), (3, 1)] {
                let fields = prevote(5, block, 6);
                let Some(reply) = signed(ask(&mut cluster, member, &fields)) else { continue };
                let own: VoteEncoding = encodings[usize::try_from(member).unwrap() - 1];
                let bytes = own.sign_bytes(&chain(), &fields);
                assert!(cluster.key.verifier.accepts(&bytes, &reply.signature));
                blocks.insert(block);
                signatures += 1;
            }
            assert!(blocks.len() <= 1, "{key:?}, {encodings:?}, first at member {first}");
        }
    }

    assert!(signatures > 0, "the members that agree still sign");
}

/// No watermark covers the signature, as after a rollback. Only Raft has it.
#[test]
fn a_replicated_signature_in_the_previous_encoding_still_rules_out_another_block() {
    for (previous, current) in [(Standard, NoTimestamp), (NoTimestamp, Standard)] {
        let mut cluster = Cluster::with_vote_encodings(None, [current; 3]);
        let sign_bytes = previous.sign_bytes(&chain(), &prevote(5, 1, 6));
        let signature = SigningKey::from_bytes(&[3; 32]).sign(&sign_bytes).to_bytes();
        let settled = SettledSignature {
            chain: chain(),
            key: cluster.key.id,
            sign_bytes,
            signature: Signature::new(Algorithm::Ed25519, signature),
        };
        for cosigner in cluster.cosigners.values() {
            *cosigner.replica.lock().unwrap() = Some(settled.clone());
        }

        let verdict = ask(&mut cluster, 1, &prevote(5, 2, 6));
        assert!(matches!(verdict, SignVerdict::Denied(_)), "{verdict:?}");
    }
}
