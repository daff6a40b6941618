//! Decides what a *cluster recovery* writes. It is the way back when state recovery cannot finish,
//! and needs only a threshold of shares. This module does no I/O.
//!
//! Each participant makes an [`Offer`] of what its disk still has. All derive the same [`Plan`]
//! from the offers. It has three parts:
//!
//! - Every key gets a [stop](RecoveryStop), because nobody may know what it has signed (I2).
//! - Every member gets a new certificate, so that no previous machine can join a signing set (I8).
//! - Every key continues with one generation of shares (I1).
//!
//! Nothing here can stop a threshold of previous machines from signing among themselves.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Generation;
use crate::types::{CertificatePin, ChainId, KeyId, MemberId, UnixMillis, name_members};
use crate::watermark::ledger::{RecoveryStop, SurvivingState};
use crate::watermark::{Record, Transition, recover_key};

/// How many values the random part of a recovery ID can have.
const ID_RANGE: u64 = 1_000_000_000;

/// What one participant brings to a cluster recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Offer {
    /// All members except those that its operator has declared destroyed.
    pub participants: BTreeSet<MemberId>,
    /// Its new certificate. Each attempt generates another one.
    pub certificate: CertificatePin,
    /// All certificates that it knows each member to have had.
    pub previous_certificates: BTreeSet<(MemberId, CertificatePin)>,
    pub keys: Vec<KeyOffer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyOffer {
    chain: ChainId,
    key: [u8; 32],
    surviving: SurvivingState,
    shares: OfferedShares,
}

/// A participant's shares of one key. A whole key counts as one generation that all members hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OfferedShares {
    /// The generation in its member list, if that has the key.
    pub listed: Option<Generation>,
    /// The generations of which it has a share, each with its threshold.
    pub held: BTreeSet<(Generation, u16)>,
}

impl KeyOffer {
    /// `record` is `None` if the watermark is lost.
    pub fn new(
        chain: ChainId,
        key: KeyId,
        record: Option<&Record>,
        shares: OfferedShares,
        is_configured: bool,
    ) -> Self {
        let mut surviving = record.map(SurvivingState::from_record).unwrap_or_default();
        surviving.is_stopped = if shares.held.is_empty() {
            // A member without a share leaves every chain out, whatever the holders do.
            surviving.is_stopped && record.is_some_and(|it| !it.ledger().handovers.held.is_empty())
        } else {
            // The settings are the only trace of a removal in a backup.
            surviving.is_stopped || !is_configured
        };
        Self { chain, key: *key.as_bytes(), surviving, shares }
    }

    fn holds(&self, generation: Generation) -> bool {
        self.shares.held.iter().any(|(held, _)| *held == generation)
    }
}

/// What all participants write.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The hash of all offers. Participants with the same hash have the same plan.
    pub hash: [u8; 32],
    /// The recovery ID, which `begin` must name.
    pub id: u64,
    pub keys: Vec<KeyPlan>,
    offers: BTreeMap<MemberId, Offer>,
}

#[derive(Clone, Debug)]
pub struct KeyPlan {
    pub chain: ChainId,
    pub key: KeyId,
    /// The shares that sign from now on. `None` if no generation reaches its threshold.
    pub generation: Option<Generation>,
    /// The participants that have only older shares, or none.
    pub without_share: BTreeSet<MemberId>,
    pub surviving: SurvivingState,
    id: u64,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error(
        "cosigner {0} is recovering with {expected}. On each cosigner, pass --destroyed for every \
         member in its cluster.toml that does not take part",
        expected = name_members(.1)
    )]
    OtherParticipants(MemberId, BTreeSet<MemberId>),
    #[error(
        "cosigner {0} holds newer shares of chain {1}, so the other cosigners' backups are \
         obsolete. Restore newer ones. If there are none, see \"A chain is newer than a backup\" in \
         docs/recovery.md. Destroy nothing yet, because other chains may need that cosigner"
    )]
    NewerShares(MemberId, ChainId),
    #[error(
        "these cosigners have fewer matching shares of every key than its threshold. Restore more \
         backups, or newer ones. If there are none, split the key again (see docs/recovery.md)"
    )]
    TooFewShares,
}

impl Plan {
    /// Derives the plan from the offers so far, which must include that of `me`. Returns `None`
    /// while an offer is missing.
    pub fn new(
        me: MemberId,
        offers: &BTreeMap<MemberId, Offer>,
    ) -> Result<Option<Self>, PlanError> {
        let Some(Offer { participants, .. }) = offers.get(&me) else { return Ok(None) };
        if let Some((member, other)) =
            offers.iter().find(|(_, it)| it.participants != *participants)
        {
            return Err(PlanError::OtherParticipants(*member, other.participants.clone()));
        }
        if !offers.keys().eq(participants) {
            return Ok(None);
        }

        let mut by_key: BTreeMap<_, BTreeMap<MemberId, &KeyOffer>> = BTreeMap::new();
        for (member, offer) in offers {
            for key in &offer.keys {
                by_key.entry((&key.chain, key.key)).or_default().insert(*member, key);
            }
        }
        // A dropped key has left only its watermarks behind.
        by_key.retain(|_, offered| offered.values().any(|key| key.shares.listed.is_some()));

        // The new certificates make the hash random, even if the same backups are restored again.
        let hash: [u8; 32] = Sha256::digest(serde_json::to_vec(offers).unwrap_or_default()).into();
        let random = hash.first_chunk().copied().map_or(0, u64::from_be_bytes) % ID_RANGE;
        let numbers = offers.values().flat_map(|it| &it.keys).map(|key| key.surviving.last_number);
        let id = numbers.max().unwrap_or(0).saturating_add(random + 1);

        let mut keys = Vec::new();
        for ((chain, key), offered) in by_key {
            let generation = choose_generation(chain, &offered)?;
            let has_share = |member: &MemberId| {
                offered.get(member).zip(generation).is_some_and(|(key, chosen)| key.holds(chosen))
            };
            let surviving = offered.values().map(|key| key.surviving);
            keys.push(KeyPlan {
                chain: chain.clone(),
                key: KeyId::from_bytes(key),
                generation,
                without_share: participants.iter().copied().filter(|it| !has_share(it)).collect(),
                surviving: surviving.fold(SurvivingState::default(), SurvivingState::merge),
                id,
            });
        }

        // One chain that is newer than a backup must not keep the others from signing.
        if keys.iter().all(|key| key.generation.is_none()) {
            return Err(PlanError::TooFewShares);
        }
        Ok(Some(Self { hash, id, keys, offers: offers.clone() }))
    }

    pub fn participants(&self) -> BTreeSet<MemberId> {
        self.offers.keys().copied().collect()
    }

    /// The only certificate to accept for a member. That of a destroyed member is the hash of no
    /// certificate, so nobody can present it.
    pub fn certificate(&self, member: MemberId) -> CertificatePin {
        let unusable = || {
            Sha256::new()
                .chain_update(self.hash)
                .chain_update(member.get().to_be_bytes())
                .finalize()
        };
        self.offers
            .get(&member)
            .map_or_else(|| CertificatePin(unusable().into()), |offer| offer.certificate)
    }

    /// All participants record the same ones, because a joining machine compares their lists.
    pub fn previous_certificates(&self, member: MemberId) -> impl Iterator<Item = CertificatePin> {
        let all = self.offers.values().flat_map(|offer| &offer.previous_certificates);
        all.filter(move |(owner, _)| *owner == member).map(|(_, certificate)| *certificate)
    }
}

impl KeyPlan {
    pub fn stop(&self) -> RecoveryStop {
        self.surviving.stop(self.id)
    }

    /// The record of the key. It retires all older shares.
    pub fn record(&self, now: UnixMillis) -> Transition {
        let reshared = self.generation.map(|chosen| chosen.number).filter(|number| *number > 1);
        recover_key(self.surviving, self.id, reshared.unwrap_or(0), now)
    }
}

/// Chooses the newest generation that reaches its threshold. One that no participant has activated
/// is the last choice, because its reshare may have been abandoned.
fn choose_generation(
    chain: &ChainId,
    offered: &BTreeMap<MemberId, &KeyOffer>,
) -> Result<Option<Generation>, PlanError> {
    let is_complete = |held: &&(Generation, u16)| {
        offered.values().filter(|key| key.shares.held.contains(held)).count() >= held.1.into()
    };
    let is_listed =
        |held: &Generation| offered.values().any(|key| key.shares.listed == Some(*held));

    let complete = offered.values().flat_map(|key| &key.shares.held).filter(is_complete);
    let Some(chosen) = complete.map(|(held, _)| *held).max_by_key(|held| (is_listed(held), *held))
    else {
        return Ok(None);
    };

    // The newer shares may have holders that the obsolete member lists do not name.
    let is_newer = |key: &KeyOffer| {
        !key.holds(chosen) && key.shares.held.iter().any(|(held, _)| *held > chosen)
    };
    match offered.iter().find(|(_, key)| is_newer(key)) {
        Some((member, _)) => Err(PlanError::NewerShares(*member, chain.clone())),
        None => Ok(Some(chosen)),
    }
}

#[cfg(test)]
mod tests;
