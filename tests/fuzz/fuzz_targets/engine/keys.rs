//! The key, the members and the random number generator, which are the same in every execution.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, LazyLock};

use cosigner::frost::RawCommitment;
use cosigner::frost::deal::deal;
use cosigner::privval::{Dialect, RawBytes};
use cosigner::protocol::{Identity, SignedIncarnation};
use cosigner::signing::ChainKey;
use cosigner::types::{
    ChainId, Cluster, ClusterKey, Incarnation, Member, MemberId, SetupHash, Threshold,
};
use ed25519_dalek::SigningKey;
use rand_core::{TryCryptoRng, TryRng};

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
    let threshold = Threshold::new(2, 3).unwrap();
    let mut dealt = deal(&[3; 32], threshold, &mut Rng(7)).unwrap();
    let shares = dealt.verifying_shares.iter();
    let listed = ClusterKey {
        chain: CHAIN.clone(),
        public_key: dealt.public_key.clone(),
        threshold: Some(threshold),
        generation: 1,
        verifying_shares: shares.map(|(&id, share)| (id, share.to_bytes().to_vec())).collect(),
    };

    let key = |number| {
        let share = dealt.shares.remove(&id(number)).unwrap();
        let key = ChainKey::new(id(number), &listed, SetupHash([1; 32]), share).unwrap();
        (id(number), Arc::new(key.with_dialect(DIALECT)))
    };
    (1..=3).map(key).collect()
});

pub const DIALECT: Dialect = Dialect {
    version: cosigner::privval::Version::V1,
    raw_bytes: RawBytes::SignBytes,
    non_rp_extensions: false,
};

pub fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

pub fn key(member: MemberId) -> &'static Arc<ChainKey> {
    &KEYS[&member]
}

pub fn incarnation(member: MemberId, number: u64) -> Incarnation {
    Incarnation { number, id: [u8::try_from(member.get()).unwrap(); 16] }
}

/// Only the malicious cosigner ever has an incarnation other than its first.
pub fn signed_incarnation(member: MemberId, number: u64) -> SignedIncarnation {
    SignedIncarnation::sign(&IDENTITIES[&member], member, incarnation(member, number)).unwrap()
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

/// SplitMix64. It is not used for any real secret.
pub struct Rng(pub u64);

impl TryRng for Rng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        self.try_next_u64().map(|word| (word >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        Ok(word ^ (word >> 31))
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Infallible> {
        for chunk in out.chunks_mut(8) {
            let word = self.try_next_u64()?.to_le_bytes();
            chunk.copy_from_slice(&word[..chunk.len()]);
        }
        Ok(())
    }
}

impl TryCryptoRng for Rng {}
