//! One run at one member: what it has dealt, and what the others have.

use std::collections::{BTreeMap, BTreeSet};

use getrandom::SysRng;
use sha2::{Digest as _, Sha256};

use super::adopt::{Past, split_elsewhere};
use super::call::Proposal;
use super::error::CustodyError;
use super::holders::Holders;
use super::secret::{Bytes, Secret};
use crate::bls::Bls12381;
use crate::frost::dkg::{DealingIn, DkgError, DkgFault, PlanIn, SharePartIn, TranscriptIn};
use crate::frost::{Curve, Ed25519, PublicShareIn};
use crate::key_share::KeyShare;
use crate::types::{Algorithm, ChainId, Cluster, ClusterKey, MemberId, Threshold};

pub(super) struct Ceremony {
    pub(super) run: Bytes,
    pub(super) chain: ChainId,
    pub(super) holders: Holders,
    /// What was signed with a key that comes from outside.
    pub(super) past: Past,
    pub(super) dealings: Box<dyn Dealings>,
}

/// The arithmetic of a run, in the group of its key.
pub(super) trait Dealings: Send {
    /// What everybody may know of this member's dealing.
    fn own(&self) -> Option<Bytes>;

    /// Takes the dealings of all dealers, and gives their hash.
    fn agree(&mut self, dealings: &BTreeMap<MemberId, Bytes>) -> Result<Bytes, CustodyError>;

    /// The hash of the dealings, and who has dealt.
    fn agreed(&self) -> Result<(Bytes, BTreeSet<MemberId>), CustodyError>;

    /// A member's part of what this one has dealt, if that member has the same dealings.
    fn part(&self, member: MemberId, transcript: &Bytes) -> Result<Secret, CustodyError>;

    /// Adds up the parts of all dealers: the key as the member list will have it, and this member's share.
    fn finish(
        &self,
        parts: &BTreeMap<MemberId, Secret>,
    ) -> Result<(ClusterKey, KeyShare), CustodyError>;
}

type Parts<C> = BTreeMap<MemberId, SharePartIn<C>>;

struct InGroup<C: Curve> {
    me: MemberId,
    chain: ChainId,
    threshold: Threshold,
    generation: u32,
    plan: PlanIn<C>,
    /// What this member deals; the parts are secret.
    dealt: Option<(DealingIn<C>, Parts<C>)>,
    transcript: Option<TranscriptIn<C>>,
}

impl Ceremony {
    /// Checks a proposal, and deals if this member is a dealer. `share` is the one that it deals; a new key
    /// has none.
    pub(super) fn begin(
        me: MemberId,
        cluster: &Cluster,
        proposal: &Proposal,
        share: Option<&KeyShare>,
    ) -> Result<Self, CustodyError> {
        let chain = proposal.chain.clone();
        let holders = Holders::proposed(proposal)?;
        let elsewhere = proposal.shards.as_ref();
        let elsewhere = elsewhere
            .map(|shards| split_elsewhere(&chain, &holders.members, shards))
            .transpose()?;
        let listed = match (&elsewhere, cluster.keys().get(&chain)) {
            (Some(_), Some(_)) => return Err(CustodyError::HasKey(chain)),
            (Some((key, _)), None) => Some(key),
            (None, listed) => listed,
        };
        let is_bls =
            listed.map_or(proposal.is_bls, |key| key.public_key.algorithm() == Algorithm::Bls12381);
        let dealings: Box<dyn Dealings> = match is_bls {
            true => Box::new(InGroup::<Bls12381>::begin(me, proposal, listed, share)?),
            false => Box::new(InGroup::<Ed25519>::begin(me, proposal, listed, share)?),
        };
        let past = elsewhere.map_or(Past::Nothing, |(_, past)| past);
        Ok(Self { run: proposal.run.clone(), chain, holders, past, dealings })
    }
}

impl<C: Curve> InGroup<C> {
    fn begin(
        me: MemberId,
        proposal: &Proposal,
        listed: Option<&ClusterKey>,
        share: Option<&KeyShare>,
    ) -> Result<Self, CustodyError> {
        let (chain, share) = (proposal.chain.clone(), share.map(KeyShare::of).transpose()?);
        let Holders { members: receivers, threshold } = Holders::proposed(proposal)?;
        // Dealings of another proposal give another hash.
        let context = Sha256::digest(serde_json::to_vec(proposal).unwrap_or_default()).into();
        let plan = match (&proposal.dealers, listed) {
            (None, None) => PlanIn::new_key(context, threshold, receivers)?,
            (None, Some(_)) => return Err(CustodyError::HasKey(chain)),
            (Some(_), None) => return Err(CustodyError::NoSplitKey(chain)),
            (Some(_), Some(listed)) if listed.threshold.is_none() => {
                return Err(CustodyError::NoSplitKey(chain));
            }
            (Some(dealers), Some(listed)) => {
                let shares = decoded::<C>(dealers)?;
                let key = C::point_of(&listed.public_key)?;
                PlanIn::of_key(context, threshold, receivers, &key, &shares)?
            }
        };
        let is_dealer = plan.dealers().contains(&me);
        let dealt = is_dealer.then(|| plan.deal(me, share.as_ref(), &mut SysRng)).transpose()?;
        Ok(Self {
            me,
            chain,
            threshold,
            generation: proposal.generation,
            plan,
            dealt,
            transcript: None,
        })
    }
}

impl<C: Curve> Dealings for InGroup<C> {
    fn own(&self) -> Option<Bytes> {
        self.dealt.as_ref().map(|(dealing, _)| Bytes(dealing.to_bytes()))
    }

    fn agree(&mut self, dealings: &BTreeMap<MemberId, Bytes>) -> Result<Bytes, CustodyError> {
        let (mut decoded, mut culprits) = (BTreeMap::new(), BTreeMap::new());
        for (&member, bytes) in dealings {
            match DealingIn::from_bytes(&self.plan, &bytes.0) {
                Ok(dealing) => drop(decoded.insert(member, dealing)),
                Err(fault) => drop(culprits.insert(member, fault)),
            }
        }
        if !culprits.is_empty() {
            return Err(DkgError::Invalid { culprits }.into());
        }
        // Its own must have come back as it was.
        let own = self.dealt.as_ref().map(|(dealing, _)| dealing);
        if own.is_some_and(|own| decoded.get(&self.me) != Some(own)) {
            return Err(CustodyError::DifferentDealings);
        }
        let transcript = self.plan.transcript(decoded)?;
        let hash = Bytes(transcript.hash().to_vec());
        self.transcript = Some(transcript);
        Ok(hash)
    }

    fn agreed(&self) -> Result<(Bytes, BTreeSet<MemberId>), CustodyError> {
        let transcript = self.transcript.as_ref().ok_or(CustodyError::NoSuchRun)?;
        Ok((Bytes(transcript.hash().to_vec()), self.plan.dealers()))
    }

    fn part(&self, member: MemberId, transcript: &Bytes) -> Result<Secret, CustodyError> {
        if self.agreed()?.0 != *transcript {
            return Err(CustodyError::DifferentDealings);
        }
        let parts = self.dealt.as_ref().map(|(_, parts)| parts);
        let part = parts.and_then(|parts| parts.get(&member));
        Ok(Secret::new(&part.ok_or(DkgError::NotADealer(self.me))?.to_bytes()))
    }

    fn finish(
        &self,
        parts: &BTreeMap<MemberId, Secret>,
    ) -> Result<(ClusterKey, KeyShare), CustodyError> {
        let transcript = self.transcript.as_ref().ok_or(CustodyError::NoSuchRun)?;
        let (mut decoded, mut culprits) = (BTreeMap::new(), BTreeMap::new());
        for (&dealer, part) in parts {
            match SharePartIn::from_bytes(part.expose()).ok() {
                Some(part) => drop(decoded.insert(dealer, part)),
                None => drop(culprits.insert(dealer, DkgFault::Part)),
            }
        }
        if !culprits.is_empty() {
            return Err(DkgError::Invalid { culprits }.into());
        }
        let share = transcript.signing_share(self.me, &decoded)?;
        let shares = transcript.verifying_shares().iter();
        let key = ClusterKey {
            chain: self.chain.clone(),
            public_key: transcript.public_key().clone(),
            threshold: Some(self.threshold),
            generation: self.generation,
            verifying_shares: shares
                .map(|(&member, share)| (member, share.to_bytes().as_ref().to_vec()))
                .collect(),
        };
        Ok((key, share.into()))
    }
}

/// Together they must be the key, which [`PlanIn::of_key`] checks. So they need not be those in this member's list: it may
/// have an earlier generation, or no share at all, and gets one like all others.
fn decoded<C: Curve>(
    dealers: &BTreeMap<MemberId, Bytes>,
) -> Result<BTreeMap<MemberId, PublicShareIn<C>>, CustodyError> {
    let mut shares = BTreeMap::new();
    for (&dealer, share) in dealers {
        let share = share.0.as_slice().try_into().map_err(|_| DkgError::NotADealer(dealer))?;
        shares.insert(dealer, PublicShareIn::from_bytes(&share)?);
    }
    Ok(shares)
}
