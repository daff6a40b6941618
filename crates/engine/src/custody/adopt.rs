//! The data and checks for importing a key into running cosigners. Each operator imports their own
//! cosigner's shard, and the last import completes the key.
//!
//! Copies of a [`Shard`] may remain in backups, and another program could sign with them, so a
//! shard is never stored. Once all cosigners have their shards, they deal them as in a reshare, and
//! the resulting shares cannot be combined with the shards. A whole key is not dealt: all cosigners
//! only have to name the same key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cosigner_core::added_key::{KeyOrigin, lost_key};
use cosigner_core::key_share::{KeyShare, threshold_of};
use cosigner_core::types::{
    Algorithm, ChainId, ClusterKey, Hrs, MemberId, PublicKey, Threshold, UnixMillis,
};
use cosigner_core::watermark::{Epoch, Mark, Record};
use serde::{Deserialize, Serialize};

use super::error::CustodyError;
use super::last_signed::LastSigned;
use super::secret::{Bytes, Secret};

/// A share that an external dealer (`split-key` or Horcrux) created for one cosigner, as the
/// operator imports it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shard {
    chain: ChainId,
    /// The only cosigner that may import this shard.
    member: MemberId,
    /// `None` if the key is whole.
    share: Option<Secret>,
    public: PublicShard,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    own: Option<ImportExtras>,
}

/// Data that comes with a shard and is meant only for the importing cosigner.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportExtras {
    /// The tables of the chain and its nodes, to be appended to `cosigner.toml`.
    pub tables: String,
    /// The last signature, including its content.
    pub last: Option<LastSigned>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<KeyOrigin>,
}

/// The public data of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublicShard {
    pub(super) public_key: Bytes,
    pub(super) verifying_share: Bytes,
    /// The threshold that the operator specified.
    threshold: u16,
    /// The last signature that is known for this shard.
    last_signed: Option<Hrs>,
    /// The history, except `UpTo`, which is sent as `last_signed` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    past: Option<SigningHistory>,
    /// The algorithm of a key that stays whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    whole: Option<String>,
}

/// What a key signed before it was imported. If cosigners disagree, the greatest value applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SigningHistory {
    Nothing,
    UpTo(Hrs),
    /// The old signer is still signing, so the key is staged and gets its state later.
    #[serde(rename = "told_later")]
    Staged,
    /// The history was lost in the cluster recovery with this ID.
    Lost(u64),
}

/// The outcome of one cosigner's import.
#[derive(Debug, PartialEq, Eq)]
pub enum Adoption {
    /// These cosigners have no shard yet or did not answer, for the given reasons.
    Waiting(Vec<(MemberId, String)>),
    /// All cosigners have the whole key, or new shares of the key.
    Done(ClusterKey),
}

/// A shard that is waiting in memory for those of the other cosigners.
pub(super) struct PendingShard {
    pub(super) share: Option<KeyShare>,
    pub(super) public: PublicShard,
}

impl SigningHistory {
    pub fn from_record(record: &Record) -> Self {
        if let Some(stop) = record.recovery_stop() {
            Self::Lost(stop.id)
        } else if record.is_staged() {
            Self::Staged
        } else {
            record.hrs().map_or(Self::Nothing, Self::UpTo)
        }
    }

    /// Whether `record` prevents signing anything that this history may contain.
    pub fn is_covered_by(self, record: &Record) -> bool {
        !record.state().is_active() || Self::from_record(record) >= self
    }

    /// Whether adding the key with this history only repeats an earlier addition, so that `record`
    /// needs no change.
    pub fn is_repeated_by(self, record: &Record) -> bool {
        // No import changes a recovered key. Only `begin --recovery` gives it a state.
        if record.recovery_stop().is_some() {
            return true;
        }

        match self {
            Self::Lost(_) => record.ledger().recovery.is_some(),
            // The key is still staged, or has been activated or handed over since. Only those two
            // events set the handover epoch.
            Self::Staged => record.is_staged() || record.epochs().handover != Epoch::NONE,
            _ => record.state().is_active() && Self::from_record(record) >= self,
        }
    }

    /// The key's initial watermark record. `last_mark` may supply the content of the last
    /// signature.
    pub fn record(self, last_mark: Option<Mark>, now: UnixMillis) -> Record {
        match self {
            Self::Nothing => Record::never_signed(now),
            Self::UpTo(hrs) => Record::imported(
                last_mark.filter(|mark| mark.hrs() == hrs).unwrap_or(Mark::bytes_unknown(hrs)),
                now,
            ),
            Self::Staged => Record::staged(now),
            Self::Lost(id) => lost_key(id, now),
        }
    }
}

impl fmt::Debug for ImportExtras {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ImportExtras").finish_non_exhaustive()
    }
}

impl Shard {
    /// Creates the shard of `member`. `past` is `None` if the state files show no signature, which
    /// proves nothing because they may have been reset.
    pub fn new(
        chain: &ChainId,
        member: MemberId,
        threshold: u16,
        public_key: &PublicKey,
        share: &KeyShare,
        past: Option<SigningHistory>,
    ) -> Self {
        let verifying_share = Bytes(share.public().clone());
        let public =
            PublicShard { verifying_share, threshold, ..PublicShard::new(public_key, past) };
        let chain = chain.clone();
        #[expect(
            clippy::disallowed_methods,
            reason = "secret exit: a shard, for the local cosigner"
        )]
        let share = Some(Secret::new(share.expose_secret()));
        Self { chain, member, share, public, own: None }
    }

    /// Creates the import of a whole key, which `member` uses without dealing.
    pub fn whole(
        chain: &ChainId,
        member: MemberId,
        public_key: &PublicKey,
        past: SigningHistory,
    ) -> Self {
        let whole = Some(public_key.algorithm().name().to_owned());
        let public = PublicShard { whole, ..PublicShard::new(public_key, Some(past)) };
        Self { chain: chain.clone(), member, share: None, public, own: None }
    }

    pub const fn chain(&self) -> &ChainId {
        &self.chain
    }

    pub fn public_key(&self) -> &[u8] {
        &self.public.public_key.0
    }

    pub fn past(&self) -> Option<SigningHistory> {
        self.public.past()
    }

    /// Replaces the history with that of `record`.
    #[must_use]
    pub fn with_history_of(mut self, record: &Record) -> Self {
        (self.public.last_signed, self.public.past) =
            wire_fields(Some(SigningHistory::from_record(record)));
        self
    }

    #[must_use]
    pub fn with_extras(self, own: ImportExtras) -> Self {
        Self { own: Some(own), ..self }
    }

    /// Checks that the shard is meant for `me`, and derives its verifying share from the secret.
    pub(super) fn open(
        self,
        me: MemberId,
    ) -> Result<(ChainId, PendingShard, Option<ImportExtras>), CustodyError> {
        let of = self.member;
        if of != me {
            return Err(CustodyError::WrongMemberForShard { of, me });
        }

        let algorithm = PublicKey::splittable(&self.public.public_key.0)
            .map_or(Algorithm::Ed25519, |key| key.algorithm());
        let share =
            self.share.map(|share| KeyShare::from_bytes(algorithm, share.expose())).transpose()?;

        let public = share.as_ref().map(|share| share.public().clone());
        let public =
            PublicShard { verifying_share: Bytes(public.unwrap_or_default()), ..self.public };
        Ok((self.chain, PendingShard { share, public }, self.own))
    }
}

impl PublicShard {
    /// The signing history, which the wire format spreads over two fields.
    pub(super) fn past(&self) -> Option<SigningHistory> {
        self.past.max(self.last_signed.map(SigningHistory::UpTo))
    }

    fn new(public_key: &PublicKey, past: Option<SigningHistory>) -> Self {
        let (last_signed, past) = wire_fields(past);

        let public_key = Bytes(public_key.as_bytes().to_vec());
        let verifying_share = Bytes(Vec::new());
        Self { public_key, verifying_share, threshold: 0, last_signed, past, whole: None }
    }

    /// The key, if it stays whole.
    fn whole_key(&self) -> Option<PublicKey> {
        PublicKey::new(Algorithm::from_name(self.whole.as_ref()?).ok()?, self.public_key.0.clone())
            .ok()
    }
}

/// The values of [`PublicShard::last_signed`] and [`PublicShard::past`].
const fn wire_fields(past: Option<SigningHistory>) -> (Option<Hrs>, Option<SigningHistory>) {
    match past {
        Some(SigningHistory::UpTo(hrs)) => (Some(hrs), None),
        other => (None, other),
    }
}

/// The latest signing history that any cosigner knows of.
fn latest_history(
    shards: &BTreeMap<MemberId, PublicShard>,
) -> Result<SigningHistory, CustodyError> {
    shards.values().filter_map(PublicShard::past).max().ok_or(CustodyError::NeverSigned)
}

/// The key that all cosigners name. Fails if they differ.
fn common_key(keys: &[(MemberId, PublicKey)]) -> Result<PublicKey, CustodyError> {
    match keys.first() {
        Some((_, first)) if keys.iter().all(|(_, key)| key == first) => Ok(first.clone()),
        _ => Err(CustodyError::DifferentKeys(
            keys.iter().map(|(member, key)| (*member, key.base64())).collect(),
        )),
    }
}

/// Checks that all cosigners name the same whole key. Returns its entry for the member list, and
/// its signing history.
pub(super) fn check_whole_key(
    chain: &ChainId,
    shards: &BTreeMap<MemberId, PublicShard>,
) -> Result<(ClusterKey, SigningHistory), CustodyError> {
    let key = |(&member, shard): (&MemberId, &PublicShard)| {
        Ok((member, shard.whole_key().ok_or(CustodyError::MismatchedShard(Some(member)))?))
    };
    let public_key =
        common_key(&shards.iter().map(key).collect::<Result<Vec<_>, CustodyError>>()?)?;

    let chain = chain.clone();
    let verifying_shares = BTreeMap::new();
    Ok((
        ClusterKey { chain, public_key, threshold: None, generation: 1, verifying_shares },
        latest_history(shards)?,
    ))
}

/// Checks that the shards form one key. Returns its entry for the member list, and its signing
/// history. Refuses shards of different keys or chains, swapped shards and a wrong threshold.
pub(super) fn check_shards(
    chain: &ChainId,
    members: &BTreeSet<MemberId>,
    shards: &BTreeMap<MemberId, PublicShard>,
) -> Result<(ClusterKey, SigningHistory), CustodyError> {
    let mut shares = BTreeMap::new();
    let mut keys = Vec::new();
    let mut thresholds = Vec::new();
    for (&member, shard) in shards {
        let key = PublicKey::splittable(&shard.public_key.0).filter(|_| shard.whole.is_none());
        keys.push((member, key.ok_or(CustodyError::MismatchedShard(Some(member)))?));
        shares.insert(member, shard.verifying_share.0.clone());
        thresholds.push((member, shard.threshold));
    }

    if !shares.keys().eq(members) {
        let missing = members.iter().filter(|member| !shares.contains_key(member));
        return Err(CustodyError::Unconfirmed(missing.copied().collect()));
    }
    let public_key = common_key(&keys)?;

    let t = threshold_of(&public_key, &shares).ok_or_else(|| {
        // If the shards are consistent without exactly one member, that member's shard is wrong.
        let is_consistent_without = |member: &&MemberId| {
            let mut others = shares.clone();
            others.remove(member);
            threshold_of(&public_key, &others).is_some()
        };
        let mut culprits = shares.keys().filter(is_consistent_without);
        let sole_culprit = match (culprits.next(), culprits.next()) {
            (Some(culprit), None) => Some(culprit),
            _ => None,
        };
        CustodyError::MismatchedShard(sole_culprit.copied())
    })?;

    let mismatched = thresholds.iter().filter(|(_, specified)| *specified != t);
    let mismatched: Vec<MemberId> = mismatched.map(|(member, _)| *member).collect();
    if !mismatched.is_empty() {
        return Err(CustodyError::WrongThreshold { t, members: mismatched });
    }

    let threshold = Threshold::new(t, u16::try_from(members.len()).unwrap_or(u16::MAX))?;
    let key = ClusterKey {
        chain: chain.clone(),
        public_key,
        threshold: Some(threshold),
        generation: 0,
        verifying_shares: shares,
    };
    Ok((key, latest_history(shards)?))
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::Height;

    use super::*;

    #[test]
    fn existing_watermark_covers_no_later_or_pending_history_unless_staged() {
        let floor = |height| Record::floor(Height::new(height).unwrap(), UnixMillis(1));
        let histories = [
            SigningHistory::Nothing,
            SigningHistory::from_record(&floor(9)),
            SigningHistory::from_record(&floor(10)),
            SigningHistory::Staged,
        ];
        assert_eq!(histories.map(|past| past.is_covered_by(&floor(9))), [true, true, false, false]);
        assert!(histories.iter().all(|past| past.is_covered_by(&Record::staged(UnixMillis(1)))));
    }
}
