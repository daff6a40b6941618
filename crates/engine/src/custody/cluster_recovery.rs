//! Decides what a *cluster recovery* writes. It is the way back when state recovery cannot finish,
//! and needs only a threshold of shares. This module does no I/O.
//!
//! Each participant makes an [`Offer`] of what its disk still has. All derive the same [`Plan`]
//! from the offers. It has three parts:
//!
//! - Every key gets a [stop](RecoveryStop), because nobody may know what it has signed (I2).
//! - Every member gets a new certificate, so that no previous machine can join a signing set (I8).
//! - Every key continues with one generation of shares (I1), if enough of them remain.
//!
//! Nothing here can stop a threshold of previous machines from signing among themselves.

mod participants;
mod shares;

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::types::{CertificatePin, ChainId, KeyId, MemberId, UnixMillis, name_members};
use cosigner_core::watermark::ledger::{RecoveryStop, SurvivingState};
use cosigner_core::watermark::{Record, Transition, recover_key};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use self::participants::{by_current_shares, divide, offers_of};
use self::shares::choose_generation;
use super::Generation;
pub use participants::{Machine, Machines, add_visitors, describe_shares, expected_members};
pub use shares::{OfferedShares, ShareState};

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
    /// The text of its `cluster.toml`, from which the others copy the keys that they lack.
    pub member_list: String,
    /// Whether its operator agrees to drop its [unmatched](ShareState::Unmatched) shares, and to
    /// leave machines out.
    pub drops_unmatched: bool,
}

impl Offer {
    /// The IDs in its member list.
    fn members(&self) -> BTreeSet<MemberId> {
        self.previous_certificates.iter().map(|(member, _)| *member).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyOffer {
    pub chain: ChainId,
    key: [u8; 32],
    pub surviving: SurvivingState,
    shares: OfferedShares,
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
        surviving.is_stopped = if shares.all().next().is_none() {
            // A member without a share leaves every chain out, whatever the holders do.
            surviving.is_stopped && record.is_some_and(|it| !it.ledger().handovers.held.is_empty())
        } else {
            // The settings are the only trace of a removal in a backup.
            surviving.is_stopped || !is_configured
        };
        Self { chain, key: *key.as_bytes(), surviving, shares }
    }

    /// Keeps the new ID above that of an `earlier` recovery, which a restored home has only in
    /// `recovery.json`. That recovery also used the next ID, for keys that were already stopped.
    #[must_use]
    pub fn after(mut self, earlier: Option<u64>) -> Self {
        let highest = earlier.map_or(0, |id| id.saturating_add(1));
        self.surviving.last_number = self.surviving.last_number.max(highest);
        self
    }
}

/// What all participants write.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The hash of all that the plan is derived from. Machines with the same hash have the same plan.
    pub hash: [u8; 32],
    /// The recovery ID, which `begin` must name.
    pub id: u64,
    pub keys: Vec<KeyPlan>,
    /// The offers of the machines that cannot take part. They may be unauthenticated.
    pub left_out: BTreeMap<MemberId, Offer>,
    offers: BTreeMap<MemberId, Offer>,
}

#[derive(Clone, Debug)]
pub struct KeyPlan {
    pub chain: ChainId,
    pub key: KeyId,
    /// The shares that sign from now on. `None` if no generation reaches its threshold.
    pub generation: Option<Generation>,
    /// What each participant has.
    pub shares: BTreeMap<MemberId, ShareState>,
    pub surviving: SurvivingState,
    /// The same as [`Plan::id`].
    pub id: u64,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error(
        "cosigner {0} was given --destroyed {1}, but another cosigner was not. If cosigner {1} has \
         a disk or a backup, omit the flag, and run this command there too. Otherwise pass the flag \
         on every cosigner whose cluster.toml lists cosigner {1}"
    )]
    OtherParticipants(MemberId, MemberId),
    #[error(
        "cosigner {0} holds newer shares than the others, or shares that too few of them have \
         ({chains}). Restore more backups, or newer ones. If there are none, run this command on \
         all cosigners again with --drop-unmatched-shares. Each chain then continues with its \
         usable generation, and is removed if it has none",
        chains = Vec::from_iter(.1.iter().map(ChainId::as_str)).join(", ")
    )]
    UnmatchedShares(MemberId, Vec<ChainId>),
    #[error(
        "{members} cannot take part, because the cluster's members have changed since a backup was \
         made. Restore newer backups. If there are none, run this command on all cosigners again \
         with --drop-unmatched-shares. The others then recover the usable shares, and print how to \
         bring {members} back. A chain without usable shares is removed",
        members = name_members(.0)
    )]
    LeftOut(BTreeSet<MemberId>),
    #[error(
        "{members} have another member list than the others, and enough shares to be a second \
         signer. Shut them down permanently. Then run this command on the others, with --destroyed \
         for each of them that cluster.toml lists",
        members = name_members(.0)
    )]
    SecondSigner(BTreeSet<MemberId>),
    #[error(
        "these cosigners have fewer matching shares of every key than its threshold. Restore more \
         backups of one generation, even an older one. If there are none, split the key again (see \
         docs/recovery.md)"
    )]
    TooFewShares,
}

impl Plan {
    /// Derives the plan from the machines that have answered so far, which must include `me`.
    /// Returns `None` while one is missing, or while `me` takes part with one that is unverified.
    pub fn new(me: MemberId, machines: &Machines) -> Result<Option<Self>, PlanError> {
        let Some((participants, left_out)) = divide(machines)? else { return Ok(None) };
        if participants.contains_key(&me) && !participants.values().all(|it| it.is_verified) {
            return Ok(None);
        }
        let offers = offers_of(&participants);

        // The new certificates make the hash random, even if the same backups are restored again.
        let hash: [u8; 32] = Sha256::digest(serde_json::to_vec(&offers).unwrap_or_default()).into();
        let random = hash.first_chunk().copied().map_or(0, u64::from_be_bytes) % ID_RANGE;
        let numbers = offers.values().flat_map(|it| &it.keys).map(|key| key.surviving.last_number);
        let id = numbers.max().unwrap_or(0).saturating_add(random + 1);

        let mut keys = plan_keys(&offers, id);
        if keys.iter().all(|key| key.generation.is_none()) {
            return Err(PlanError::TooFewShares);
        }
        if !left_out.is_empty() && !machines.values().all(|it| it.offer.drops_unmatched) {
            return Err(PlanError::LeftOut(left_out.into_keys().collect()));
        }
        for (member, _) in offers.iter().filter(|(_, offer)| !offer.drops_unmatched) {
            let unmatched =
                keys.iter().filter(|key| key.share_of(*member) == ShareState::Unmatched);
            let chains = Vec::from_iter(unmatched.map(|key| key.chain.clone()));
            if !chains.is_empty() {
                return Err(PlanError::UnmatchedShares(*member, chains));
            }
        }

        let left_out = offers_of(&left_out);
        let hash = if left_out.is_empty() { hash } else { add_stops(&mut keys, &left_out, hash) };
        Ok(Some(Self { hash, id, keys, left_out, offers }))
    }

    /// The members of the recovered cluster: those in the list that belongs to its shares.
    pub fn members(&self) -> BTreeSet<MemberId> {
        let ranked = by_current_shares(self.offers.keys(), &self.keys);
        ranked.first().and_then(|it| self.offers.get(it)).map(Offer::members).unwrap_or_default()
    }

    /// The machines that must join again with an empty home directory. A reshare cannot repair a
    /// participant whose list has other members.
    pub fn mismatched(&self) -> BTreeSet<MemberId> {
        let members = self.members();
        let can_sign =
            |member| self.keys.iter().any(|it| it.share_of(member) == ShareState::Current);
        let unusable =
            self.offers.iter().filter(|(it, offer)| offer.members() != members && !can_sign(**it));
        unusable.chain(&self.left_out).map(|(member, _)| *member).collect()
    }

    pub fn participants(&self) -> BTreeSet<MemberId> {
        self.offers.keys().copied().collect()
    }

    pub fn member_lists(&self) -> impl Iterator<Item = &str> {
        self.offers.values().map(|offer| offer.member_list.as_str())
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
    pub fn share_of(&self, member: MemberId) -> ShareState {
        self.shares.get(&member).copied().unwrap_or(ShareState::Missing)
    }

    pub fn stop(&self) -> RecoveryStop {
        self.surviving.stop(self.id)
    }

    /// The record of the key. It retires all older shares.
    pub fn record(&self, now: UnixMillis) -> Transition {
        let reshared = self.generation.map(|chosen| chosen.number).filter(|number| *number > 1);
        recover_key(self.surviving, self.id, reshared.unwrap_or(0), now)
    }
}

/// Adds the pauses and handovers of the machines that are left out, and returns the hash of the
/// resulting plan. An impostor's stop can be lifted, but its watermark could not, and is ignored.
fn add_stops(
    keys: &mut [KeyPlan],
    left_out: &BTreeMap<MemberId, Offer>,
    hash: [u8; 32],
) -> [u8; 32] {
    let mut hash = Sha256::new_with_prefix(hash);
    for key in keys {
        let offered = left_out.values().flat_map(|offer| &offer.keys);
        let own = offered.filter(|it| it.chain == key.chain && it.key == *key.key.as_bytes());
        let stops =
            own.map(|it| SurvivingState { watermark: None, last_number: 0, ..it.surviving });
        key.surviving = stops.fold(key.surviving, SurvivingState::merge);
        hash.update(serde_json::to_vec(&key.surviving).unwrap_or_default());
    }
    hash.finalize().into()
}

/// The offers of each chain and key.
fn offers_by_key(
    offers: &BTreeMap<MemberId, Offer>,
) -> BTreeMap<(&ChainId, [u8; 32]), BTreeMap<MemberId, &KeyOffer>> {
    let mut by_key: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (member, offer) in offers {
        for key in &offer.keys {
            by_key.entry((&key.chain, key.key)).or_default().insert(*member, key);
        }
    }
    by_key
}

/// Plans every key that any participant knows. One that has left only its watermark behind gets a
/// stop too, because it may be imported again.
fn plan_keys(offers: &BTreeMap<MemberId, Offer>, id: u64) -> Vec<KeyPlan> {
    let by_key = offers_by_key(offers);
    let choose = |offered: &BTreeMap<MemberId, &KeyOffer>| {
        choose_generation(&Vec::from_iter(offered.values().map(|key| &key.shares)))
    };

    let mut keys = Vec::new();
    for (&(chain, key), offered) in &by_key {
        let generation = choose(offered);
        let state = |member: &MemberId| {
            let under_all_ids = by_key.iter().filter(|((_, other), _)| *other == key);
            let usable = under_all_ids.filter_map(|(_, offered)| {
                let own = &offered.get(member)?.shares;
                choose(offered).filter(|chosen| own.holds(*chosen))
            });
            offered
                .get(member)
                .map_or(ShareState::Missing, |own| own.shares.state(generation, usable))
        };
        let surviving = offered.values().map(|key| key.surviving);
        keys.push(KeyPlan {
            chain: chain.clone(),
            key: KeyId::from_bytes(key),
            generation,
            shares: offers.keys().map(|member| (*member, state(member))).collect(),
            surviving: surviving.fold(SurvivingState::default(), SurvivingState::merge),
            id,
        });
    }
    keys
}

#[cfg(test)]
mod tests;
