//! The split and whole keys of the in-memory cosigners. They are the same in every run.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::key_share;
use cosigner_core::types::{
    Algorithm, ChainId, ClusterKey, MemberId, PublicKey, SetupHash, Signature, Threshold,
};
use cosigner_engine::signing::{ChainKey, WholeKeyInfo};
use ed25519_dalek::{Signer as _, SigningKey};

use super::{TestRng, id};

/// The private key of the validator.
pub const SECRET: [u8; 32] = [3; 32];

pub const SETUP: SetupHash = SetupHash([1; 32]);

/// Each member's view of one key.
pub type Keys = BTreeMap<MemberId, ChainKey>;

/// Splits `secret` t-of-n among the members 1 to n.
pub fn split_keys(
    chain: &ChainId,
    algorithm: Algorithm,
    secret: &[u8; 32],
    (t, n): (u16, u16),
) -> Keys {
    let threshold = Threshold::new(t, n).unwrap();
    let holders = (threshold, &members(n));
    let (public_key, shares) =
        key_share::split(algorithm, secret, holders, &mut TestRng(7, 0), |_, _| ()).unwrap();

    let verifying_shares = shares.iter().map(|(&me, share)| (me, share.public().clone()));
    let cluster_key = ClusterKey {
        chain: chain.clone(),
        public_key,
        threshold: Some(threshold),
        generation: 1,
        verifying_shares: verifying_shares.collect(),
    };

    shares
        .into_iter()
        .map(|(me, share)| (me, ChainKey::new(me, &cluster_key, SETUP, share).unwrap()))
        .collect()
}

/// Lets the members 1 to n use [`SECRET`] as a whole Ed25519 key.
pub fn whole_keys(chain: &ChainId, n: u16, message_limit: Option<usize>) -> Keys {
    let public_key = SigningKey::from_bytes(&SECRET).verifying_key().to_bytes();
    let info = || WholeKeyInfo {
        chain: chain.clone(),
        public_key: PublicKey::ed25519(public_key),
        approvals: Threshold::majority(n).unwrap(),
        setup: SETUP,
        members: members(n),
        message_limit,
    };
    members(n).into_iter().map(|me| (me, ChainKey::whole(info()).unwrap())).collect()
}

pub(super) fn sign_with_whole_key(bytes: &[u8]) -> Signature {
    Signature::new(Algorithm::Ed25519, SigningKey::from_bytes(&SECRET).sign(bytes).to_bytes())
}

fn members(n: u16) -> BTreeSet<MemberId> {
    (1..=n.into()).map(id).collect()
}
