//! One run at one member: what it has dealt, and what the others have.

use std::collections::{BTreeMap, BTreeSet};

use getrandom::SysRng;
use sha2::{Digest as _, Sha256};

use super::adopt::{Past, split_elsewhere};
use super::call::Proposal;
use super::error::CustodyError;
use super::holders::Holders;
use super::secret::{Bytes, Secret};
use crate::frost::dkg::{Dealing, DkgError, DkgFault, Plan, SharePart, Transcript};
use crate::frost::{SigningShare, VerifyingKey, VerifyingShare};
use crate::types::{ChainId, Cluster, ClusterKey, MemberId};

pub(super) struct Ceremony {
    pub(super) run: Bytes,
    me: MemberId,
    pub(super) chain: ChainId,
    pub(super) holders: Holders,
    generation: u32,
    plan: Plan,
    /// What this member deals; the parts are secret.
    dealt: Option<(Dealing, BTreeMap<MemberId, SharePart>)>,
    transcript: Option<Transcript>,
    /// What was signed with a key that comes from outside.
    pub(super) past: Past,
}

impl Ceremony {
    /// Checks a proposal, and deals if this member is a dealer. `share` is the one that it deals; a new key
    /// has none.
    pub(super) fn begin(
        me: MemberId,
        cluster: &Cluster,
        proposal: &Proposal,
        share: Option<&SigningShare>,
    ) -> Result<Self, CustodyError> {
        let chain = proposal.chain.clone();
        let holders = Holders::proposed(proposal)?;
        let (receivers, threshold) = (holders.members.clone(), holders.threshold);
        let elsewhere = proposal.shards.as_ref();
        let elsewhere =
            elsewhere.map(|shards| split_elsewhere(&chain, &receivers, shards)).transpose()?;
        let listed = match (&elsewhere, cluster.keys().get(&chain)) {
            (Some(_), Some(_)) => return Err(CustodyError::HasKey(chain)),
            (Some((key, _)), None) => Some(key),
            (None, listed) => listed,
        };
        // Dealings of another proposal give another hash.
        let context = Sha256::digest(serde_json::to_vec(proposal).unwrap_or_default()).into();
        let plan = match (&proposal.dealers, listed) {
            (None, None) => Plan::new_key(context, threshold, receivers)?,
            (None, Some(_)) => return Err(CustodyError::HasKey(chain)),
            (Some(_), None) => return Err(CustodyError::NoSplitKey(chain)),
            (Some(_), Some(listed)) if listed.threshold.is_none() => {
                return Err(CustodyError::NoSplitKey(chain));
            }
            (Some(dealers), Some(listed)) => {
                let shares = decoded(dealers)?;
                let key = VerifyingKey::from_public_key(&listed.public_key)?;
                Plan::reshare(context, threshold, receivers, &key, &shares)?
            }
        };
        let is_dealer = plan.dealers().contains(&me);
        let dealt = is_dealer.then(|| plan.deal(me, share, &mut SysRng)).transpose()?;
        let (run, generation) = (proposal.run.clone(), proposal.generation);
        let past = elsewhere.map_or(Past::Nothing, |(_, past)| past);
        let transcript = None;
        Ok(Self { run, me, chain, holders, generation, plan, dealt, transcript, past })
    }

    /// What everybody may know of this member's dealing.
    pub(super) fn dealing(&self) -> Option<Bytes> {
        self.dealt.as_ref().map(|(dealing, _)| Bytes(dealing.to_bytes()))
    }

    /// Takes the dealings of all dealers, and gives their hash.
    pub(super) fn agree(
        &mut self,
        dealings: &BTreeMap<MemberId, Bytes>,
    ) -> Result<Bytes, CustodyError> {
        let (mut decoded, mut culprits) = (BTreeMap::new(), BTreeMap::new());
        for (&member, bytes) in dealings {
            match Dealing::from_bytes(&self.plan, &bytes.0) {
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

    /// The hash of the dealings, and who has dealt.
    pub(super) fn agreed(&self) -> Result<(Bytes, BTreeSet<MemberId>), CustodyError> {
        let transcript = self.transcript.as_ref().ok_or(CustodyError::NoSuchRun)?;
        Ok((Bytes(transcript.hash().to_vec()), self.plan.dealers()))
    }

    /// A member's part of what this one has dealt, if that member has the same dealings.
    pub(super) fn part(
        &self,
        member: MemberId,
        transcript: &Bytes,
    ) -> Result<Secret, CustodyError> {
        if self.agreed()?.0 != *transcript {
            return Err(CustodyError::DifferentDealings);
        }
        let parts = self.dealt.as_ref().map(|(_, parts)| parts);
        let part = parts.and_then(|parts| parts.get(&member));
        Ok(Secret::new(&part.ok_or(DkgError::NotADealer(self.me))?.to_bytes()))
    }

    /// Adds up the parts of all dealers: the key as the member list will have it, and this member's share.
    pub(super) fn finish(
        &self,
        parts: &BTreeMap<MemberId, Secret>,
    ) -> Result<(ClusterKey, SigningShare), CustodyError> {
        let transcript = self.transcript.as_ref().ok_or(CustodyError::NoSuchRun)?;
        let (mut decoded, mut culprits) = (BTreeMap::new(), BTreeMap::new());
        for (&dealer, part) in parts {
            match SharePart::from_bytes(part.expose()).ok() {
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
            threshold: Some(self.holders.threshold),
            generation: self.generation,
            verifying_shares: shares.map(|(&member, share)| (member, share.to_bytes())).collect(),
        };
        Ok((key, share))
    }
}

/// Together they must be the key, which [`Plan::reshare`] checks. So they need not be those in this member's list: it may
/// have an earlier generation, or no share at all, and gets one like all others.
fn decoded(
    dealers: &BTreeMap<MemberId, Bytes>,
) -> Result<BTreeMap<MemberId, VerifyingShare>, CustodyError> {
    let mut shares = BTreeMap::new();
    for (&dealer, share) in dealers {
        let share = share.0.as_slice().try_into().map_err(|_| DkgError::NotADealer(dealer))?;
        shares.insert(dealer, VerifyingShare::from_bytes(share)?);
    }
    Ok(shares)
}
