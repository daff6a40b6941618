//! A key that comes from outside enters members that run: each operator brings his member's part, and the last one completes it.
//!
//! A shard is what a dealer has made for one member: `split-key`, or Horcrux. Copies of it may lie in backups, and another
//! program could sign with them. So a shard is never stored: once all members have theirs, they deal them as in a renewal, and
//! the shares that come out do not fit the shards. Of a whole key there is nothing to deal: all name the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::error::CustodyError;
use super::last_signed::LastSigned;
use super::secret::{Bytes, Secret};
use crate::key_share::{KeyShare, threshold_of};
use crate::types::{
    Algorithm, ChainId, ClusterKey, Hrs, MemberId, PublicKey, Threshold, UnixMillis,
};
use crate::watermark::{Mark, Record};

/// A shard as its operator brings it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shard {
    chain: ChainId,
    /// The member with this number has to take it.
    member: MemberId,
    /// `None` if the key is whole.
    share: Option<Secret>,
    public: PublicShard,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    own: Option<Brought>,
}

/// What comes with a shard for its own member alone.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Brought {
    /// The chain and its validators, for the end of `cosigner.toml`.
    pub tables: String,
    /// The last signature, with what was signed there.
    pub last: Option<LastSigned>,
}

/// What everybody may know of a shard. Members of 0.2.0 and before refuse one with the last two fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublicShard {
    pub(super) public_key: Bytes,
    pub(super) verifying_share: Bytes,
    /// How many sign together, as the operator says.
    threshold: u16,
    /// The last signature that its cosigner knows of.
    last_signed: Option<Hrs>,
    /// What its operator says instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    past: Option<Past>,
    /// The algorithm of a key that stays whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    whole: Option<String>,
}

/// What was signed with a key before it came here. Where members differ, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Past {
    Nothing,
    UpTo(Hrs),
    /// Its old signer still signs.
    ToldLater,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Adoption {
    /// These members have no shard yet, or do not answer.
    Waits(Vec<(MemberId, String)>),
    /// All members have the key, or new shares of it.
    Done(ClusterKey),
}

/// A shard while it waits for those of the other members.
pub(super) struct KeptShard {
    pub(super) share: Option<KeyShare>,
    pub(super) public: PublicShard,
}

impl Past {
    pub fn of(record: &Record) -> Self {
        if record.awaits_begin() {
            Self::ToldLater
        } else {
            record.hrs().map_or(Self::Nothing, Self::UpTo)
        }
    }

    /// Whether a record permits nothing of it.
    pub fn is_covered_by(self, record: &Record) -> bool {
        !record.state().is_active() || Self::of(record) >= self
    }

    /// The record that the key begins with. `known` may have what was signed last.
    pub fn record(self, known: Option<Mark>, now: UnixMillis) -> Record {
        match self {
            Self::Nothing => Record::never_signed(now),
            Self::UpTo(hrs) => Record::moved_in(
                known.filter(|it| it.hrs() == hrs).unwrap_or(Mark::bytes_unknown(hrs)),
                now,
            ),
            Self::ToldLater => Record::before_begin(now),
        }
    }
}

impl fmt::Debug for Brought {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Brought").finish_non_exhaustive()
    }
}

impl Shard {
    /// The shard of `member`. `past` is `None` if state files know of no signature: they may have been reset.
    pub fn new(
        chain: &ChainId,
        member: MemberId,
        threshold: u16,
        public_key: &PublicKey,
        share: &KeyShare,
        past: Option<Past>,
    ) -> Self {
        let verifying_share = Bytes(share.public().clone());
        let public =
            PublicShard { verifying_share, threshold, ..PublicShard::of(public_key, past) };
        let (chain, share) = (chain.clone(), Some(Secret::new(&share.to_bytes())));
        Self { chain, member, share, public, own: None }
    }

    /// A key that `member` can use as it is.
    pub fn whole(chain: &ChainId, member: MemberId, public_key: &PublicKey, past: Past) -> Self {
        let whole = Some(public_key.algorithm().name().to_owned());
        let public = PublicShard { whole, ..PublicShard::of(public_key, Some(past)) };
        Self { chain: chain.clone(), member, share: None, public, own: None }
    }

    pub const fn chain(&self) -> &ChainId {
        &self.chain
    }

    pub fn public_key(&self) -> &[u8] {
        &self.public.public_key.0
    }

    #[must_use]
    pub fn with(self, own: Brought) -> Self {
        Self { own: Some(own), ..self }
    }

    pub(super) fn open(
        self,
        me: MemberId,
    ) -> Result<(ChainId, KeptShard, Option<Brought>), CustodyError> {
        let of = self.member;
        if of != me {
            return Err(CustodyError::ShardOf { of, me });
        }
        let algorithm = PublicKey::splittable(&self.public.public_key.0)
            .map_or(Algorithm::Ed25519, |key| key.algorithm());
        let share =
            self.share.map(|share| KeyShare::from_bytes(algorithm, share.expose())).transpose()?;
        let public = share.as_ref().map(|share| share.public().clone());
        let public =
            PublicShard { verifying_share: Bytes(public.unwrap_or_default()), ..self.public };
        Ok((self.chain, KeptShard { share, public }, self.own))
    }
}

impl PublicShard {
    pub(super) fn past(&self) -> Option<Past> {
        self.past.max(self.last_signed.map(Past::UpTo))
    }

    fn of(public_key: &PublicKey, past: Option<Past>) -> Self {
        let (last_signed, past) = match past {
            Some(Past::UpTo(hrs)) => (Some(hrs), None),
            other => (None, other),
        };
        let (public_key, verifying_share) =
            (Bytes(public_key.as_bytes().to_vec()), Bytes(Vec::new()));
        Self { public_key, verifying_share, threshold: 0, last_signed, past, whole: None }
    }

    /// The key, if it stays whole.
    fn whole_key(&self) -> Option<PublicKey> {
        PublicKey::new(Algorithm::from_name(self.whole.as_ref()?).ok()?, self.public_key.0.clone())
            .ok()
    }
}

/// The most that any member knows to be signed.
fn past_of(shards: &BTreeMap<MemberId, PublicShard>) -> Result<Past, CustodyError> {
    shards.values().filter_map(PublicShard::past).max().ok_or(CustodyError::NeverSigned)
}

/// The key that all name.
fn the_same(keys: &[(MemberId, PublicKey)]) -> Result<PublicKey, CustodyError> {
    match keys.first() {
        Some((_, first)) if keys.iter().all(|(_, key)| key == first) => Ok(first.clone()),
        _ => Err(CustodyError::DifferentKeys(
            keys.iter().map(|(member, key)| (*member, key.base64())).collect(),
        )),
    }
}

/// The whole key that these members name, as a member list would have it, and what it has signed.
pub(super) fn whole_elsewhere(
    chain: &ChainId,
    shards: &BTreeMap<MemberId, PublicShard>,
) -> Result<(ClusterKey, Past), CustodyError> {
    let key = |(&member, shard): (&MemberId, &PublicShard)| {
        Ok((member, shard.whole_key().ok_or(CustodyError::UnfitShard(Some(member)))?))
    };
    let public_key = the_same(&shards.iter().map(key).collect::<Result<Vec<_>, CustodyError>>()?)?;
    let (chain, verifying_shares) = (chain.clone(), BTreeMap::new());
    Ok((
        ClusterKey { chain, public_key, threshold: None, generation: 1, verifying_shares },
        past_of(shards)?,
    ))
}

/// The key whose shards these are, as a member list would have it, and what it has signed. Shards of different
/// keys or chains, swapped ones, and a threshold that is not theirs are refused.
pub(super) fn split_elsewhere(
    chain: &ChainId,
    members: &BTreeSet<MemberId>,
    shards: &BTreeMap<MemberId, PublicShard>,
) -> Result<(ClusterKey, Past), CustodyError> {
    let mut shares = BTreeMap::new();
    let (mut keys, mut thresholds) = (Vec::new(), Vec::new());
    for (&member, shard) in shards {
        let key = PublicKey::splittable(&shard.public_key.0).filter(|_| shard.whole.is_none());
        keys.push((member, key.ok_or(CustodyError::UnfitShard(Some(member)))?));
        shares.insert(member, shard.verifying_share.0.clone());
        thresholds.push((member, shard.threshold));
    }
    if !shares.keys().eq(members) {
        let missing = members.iter().filter(|member| !shares.contains_key(member));
        return Err(CustodyError::NotAtAll(missing.copied().collect()));
    }
    let public_key = the_same(&keys)?;

    let t = threshold_of(&public_key, &shares).ok_or_else(|| {
        // If the others fit together without one member, it is that one's.
        let fits_without = |member: &&MemberId| {
            let mut others = shares.clone();
            others.remove(member);
            threshold_of(&public_key, &others).is_some()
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
    let key = ClusterKey {
        chain: chain.clone(),
        public_key,
        threshold: Some(threshold),
        generation: 0,
        verifying_shares: shares,
    };
    Ok((key, past_of(shards)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Height;

    #[test]
    fn a_watermark_of_an_earlier_run_covers_no_later_state_and_does_not_wait() {
        let floor = |height| Record::floor(Height::new(height).unwrap(), UnixMillis(1));
        let pasts = [Past::Nothing, Past::of(&floor(9)), Past::of(&floor(10)), Past::ToldLater];
        assert_eq!(pasts.map(|it| it.is_covered_by(&floor(9))), [true, true, false, false]);
        assert!(pasts.iter().all(|it| it.is_covered_by(&Record::before_begin(UnixMillis(1)))));
    }
}
