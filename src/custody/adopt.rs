//! A key that another program has split: its shards become shares, each on the member that has it.
//!
//! A shard of Horcrux is a share like ours. But copies of it may lie in backups, and that program could sign
//! with them. So a shard is never stored: once all members have theirs, they deal them as in a renewal, and
//! the shares that come out do not fit the shards.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::error::CustodyError;
use super::secret::{Bytes, Secret};
use crate::frost::{SigningShare, VerifyingKey, VerifyingShare, threshold_of};
use crate::types::{ChainId, ClusterKey, Hrs, MemberId, PublicKey, Threshold};

/// A shard as its operator brings it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shard {
    chain: ChainId,
    /// The member with this number has to take it.
    member: MemberId,
    share: Secret,
    public: PublicShard,
}

/// What everybody may know of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublicShard {
    pub(super) public_key: Bytes,
    pub(super) verifying_share: Bytes,
    /// How many sign together, as the operator says.
    threshold: u16,
    /// The last signature that its cosigner knows of.
    last_signed: Option<Hrs>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Adoption {
    /// These members have no shard yet, or do not answer.
    Waits(Vec<(MemberId, String)>),
    /// All members have new shares of the key.
    Done(ClusterKey),
}

/// A shard while it waits for those of the other members.
pub(super) struct KeptShard {
    pub(super) share: SigningShare,
    pub(super) public: PublicShard,
}

impl Shard {
    /// The shard of `member`. `last_signed` is the highest that the program before knows of.
    pub fn new(
        chain: &ChainId,
        member: MemberId,
        threshold: u16,
        public_key: &PublicKey,
        share: &SigningShare,
        last_signed: Option<Hrs>,
    ) -> Self {
        let public = PublicShard {
            public_key: Bytes(public_key.as_bytes().to_vec()),
            verifying_share: Bytes(share.verifying_share().to_bytes().to_vec()),
            threshold,
            last_signed,
        };
        let (chain, share) = (chain.clone(), Secret::new(&share.to_bytes()));
        Self { chain, member, share, public }
    }

    pub(super) fn open(self, me: MemberId) -> Result<(ChainId, KeptShard), CustodyError> {
        let of = self.member;
        if of != me {
            return Err(CustodyError::ShardOf { of, me });
        }
        let share = SigningShare::from_bytes(self.share.expose())?;
        let verifying_share = Bytes(share.verifying_share().to_bytes().to_vec());
        let public = PublicShard { verifying_share, ..self.public };
        Ok((self.chain, KeptShard { share, public }))
    }
}

/// The key whose shards these are, as a member list would have it, and its last signature. Shards of different
/// keys or chains, swapped ones, and a threshold that is not theirs are refused.
pub(super) fn split_elsewhere(
    chain: &ChainId,
    members: &BTreeSet<MemberId>,
    shards: &BTreeMap<MemberId, PublicShard>,
) -> Result<(ClusterKey, Hrs), CustodyError> {
    let mut shares = BTreeMap::new();
    let (mut keys, mut thresholds) = (Vec::new(), Vec::new());
    for (&member, shard) in shards {
        let share = shard.verifying_share.0.as_slice().try_into();
        let share = share.map_err(|_| CustodyError::UnfitShard(Some(member)))?;
        shares.insert(member, VerifyingShare::from_bytes(share)?);
        let key = shard.public_key.0.as_slice().try_into();
        let key = key.map_err(|_| CustodyError::UnfitShard(Some(member)))?;
        keys.push((member, PublicKey::ed25519(key)));
        thresholds.push((member, shard.threshold));
    }
    if !shares.keys().eq(members) {
        let missing = members.iter().filter(|member| !shares.contains_key(member));
        return Err(CustodyError::NotAtAll(missing.copied().collect()));
    }
    let public_key = match keys.first() {
        Some((_, first)) if keys.iter().all(|(_, key)| key == first) => first.clone(),
        _ => {
            let named = keys.iter().map(|(member, key)| (*member, key.base64())).collect();
            return Err(CustodyError::DifferentKeys(named));
        }
    };

    let key = VerifyingKey::from_public_key(&public_key)?;
    let t = threshold_of(&key, &shares).ok_or_else(|| {
        // If the others fit together without one member, it is that one's.
        let fits_without = |member: &&MemberId| {
            let mut others = shares.clone();
            others.remove(member);
            threshold_of(&key, &others).is_some()
        };
        let mut culprits = shares.keys().filter(fits_without);
        let only = culprits.next().filter(|_| culprits.next().is_none());
        CustodyError::UnfitShard(only.copied())
    })?;
    let misled = thresholds.iter().filter(|(_, told)| *told != t);
    let misled: Vec<MemberId> = misled.map(|(member, _)| *member).collect();
    if !misled.is_empty() {
        return Err(CustodyError::OtherThreshold { t, members: misled });
    }
    let threshold = Threshold::new(t, u16::try_from(members.len()).unwrap_or(u16::MAX))?;
    let last_signed = shards.values().filter_map(|shard| shard.last_signed).max();
    let last_signed = last_signed.ok_or(CustodyError::NeverSigned)?;
    let verifying_shares = shares.iter().map(|(&id, share)| (id, share.to_bytes())).collect();
    let key = ClusterKey {
        chain: chain.clone(),
        public_key,
        threshold: Some(threshold),
        generation: 0,
        verifying_shares,
    };
    Ok((key, last_signed))
}
