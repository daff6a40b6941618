//! The key and the members, which are the same in every execution.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use cosigner::frost::RawCommitment;
use cosigner::privval::{Dialect, RawBytes};
use cosigner::types::{Algorithm, ChainId, Cluster, Incarnation, Member, MemberId};
use cosigner_engine::protocol::{Identity, SignedIncarnation};
use cosigner_engine::signing::ChainKey;
use ed25519_dalek::SigningKey;

use crate::support::driver::{self, SECRET, id, split_keys};

/// The member ID of the malicious cosigner.
pub const ATTACKER: u64 = 3;

pub static CHAIN: LazyLock<ChainId> = LazyLock::new(|| ChainId::new("fuzzed-1").unwrap());

/// The list that incarnations are checked against.
pub static MEMBERS: LazyLock<Cluster> = LazyLock::new(|| {
    let member = |(&id, identity): (&MemberId, &Identity)| Member {
        id,
        address: format!("{id}:1"),
        certificate: identity.pin(),
    };
    Cluster::new(1, IDENTITIES.iter().map(member).collect(), vec![]).unwrap()
});

static IDENTITIES: LazyLock<BTreeMap<MemberId, Identity>> =
    LazyLock::new(|| (1..=3).map(|number| (id(number), Identity::generate().unwrap())).collect());

static KEYS: LazyLock<BTreeMap<MemberId, Arc<ChainKey>>> = LazyLock::new(|| {
    let keys = split_keys(&CHAIN, Algorithm::Ed25519, &SECRET, (2, 3));
    keys.into_iter().map(|(me, key)| (me, Arc::new(key.with_dialect(DIALECT)))).collect()
});

pub const DIALECT: Dialect = Dialect {
    version: cosigner::privval::Version::V1,
    raw_bytes: RawBytes::SignBytes,
    non_rp_extensions: false,
};

pub fn key(member: MemberId) -> &'static Arc<ChainKey> {
    &KEYS[&member]
}

pub fn incarnation(member: MemberId, number: u64) -> Incarnation {
    Incarnation { number, ..driver::incarnation(member) }
}

/// Only the malicious cosigner ever has an incarnation other than its first.
pub fn signed_incarnation(member: MemberId, number: u64) -> SignedIncarnation {
    sign_incarnation(member, incarnation(member, number))
}

pub fn sign_incarnation(member: MemberId, incarnation: Incarnation) -> SignedIncarnation {
    SignedIncarnation::sign(&IDENTITIES[&member], member, incarnation).unwrap()
}

/// A well-formed nonce commitment that is unique to `number`.
pub fn commitment(number: u64) -> RawCommitment {
    let point = |half: u8| {
        let mut secret = [half; 32];
        secret[..8].copy_from_slice(&number.to_le_bytes());
        SigningKey::from_bytes(&secret).verifying_key().to_bytes()
    };
    RawCommitment([point(1), point(2)].concat().try_into().unwrap())
}
