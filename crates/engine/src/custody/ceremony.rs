//! One cosigner's cryptographic state during a [run](crate::custody): its own dealing, and those of
//! its peers.
//!
//! A [dealing](DealingIn) is public. A dealer releases a secret [part](SharePartIn) only to a
//! holder that has seen the same [transcript](TranscriptIn) of all dealings.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::bls::Bls12381;
use cosigner_core::frost::dkg::{DealingIn, DkgError, DkgFault, PlanIn, SharePartIn, TranscriptIn};
use cosigner_core::frost::{Curve, Ed25519, PublicShareIn};
use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{Algorithm, ChainId, Cluster, ClusterKey, MemberId, Threshold};
use cosigner_core::wipe::with_wiped_stack;
use getrandom::SysRng;
use sha2::{Digest as _, Sha256};

use super::adopt::{SigningHistory, check_shards};
use super::call::Proposal;
use super::error::CustodyError;
use super::holders::Holders;
use super::secret::{Bytes, Secret};

pub(super) struct Ceremony {
    pub(super) run: Bytes,
    pub(super) chain: ChainId,
    pub(super) holders: Holders,
    /// What an imported key has signed. `None` unless the key is imported.
    pub(super) past: Option<SigningHistory>,
    pub(super) dealings: Box<dyn Dealings>,
}

/// The arithmetic of a run, independent of the key's curve.
pub(super) trait Dealings: Send {
    /// This cosigner's public dealing, if it is a dealer.
    fn own(&self) -> Option<Bytes>;

    /// Accepts the dealings of all dealers, and returns their hash.
    fn agree(&mut self, dealings: &BTreeMap<MemberId, Bytes>) -> Result<Bytes, CustodyError>;

    /// The hash of the accepted dealings, and the dealers.
    fn agreed(&self) -> Result<(Bytes, BTreeSet<MemberId>), CustodyError>;

    /// The part that this cosigner has dealt for `member`, if `member` has the same dealings.
    fn part(&self, member: MemberId, transcript: &Bytes) -> Result<Secret, CustodyError>;

    /// Sums the parts of all dealers. Returns the key's new entry for the member list, and this
    /// cosigner's share.
    fn finish(
        &self,
        parts: &BTreeMap<MemberId, Secret>,
    ) -> Result<(ClusterKey, KeyShare), CustodyError>;
}

type Parts<C> = BTreeMap<MemberId, SharePartIn<C>>;

struct CurveDealings<C: Curve> {
    me: MemberId,
    chain: ChainId,
    threshold: Threshold,
    generation: u32,
    plan: PlanIn<C>,
    /// This cosigner's dealing and its secret parts, if it is a dealer.
    own_contribution: Option<(DealingIn<C>, Parts<C>)>,
    transcript: Option<TranscriptIn<C>>,
}

impl Ceremony {
    /// Checks a proposal, and deals if this cosigner is a dealer. `share` is the share to deal, and
    /// is `None` for a new key.
    pub(super) fn new(
        me: MemberId,
        cluster: &Cluster,
        proposal: &Proposal,
        share: Option<&KeyShare>,
    ) -> Result<Self, CustodyError> {
        let chain = proposal.chain.clone();
        let holders = Holders::from_proposal(proposal)?;

        let imported = proposal.shards.as_ref();
        let imported =
            imported.map(|shards| check_shards(&chain, &holders.members, shards)).transpose()?;
        let existing_key = match (&imported, cluster.keys().get(&chain)) {
            (Some(_), Some(_)) => return Err(CustodyError::HasKey(chain)),
            (Some((key, _)), None) => Some(key),
            (None, existing_key) => existing_key,
        };

        let is_bls = existing_key
            .map_or(proposal.is_bls, |key| key.public_key.algorithm() == Algorithm::Bls12381);
        let dealings = with_wiped_stack(|| -> Result<Box<dyn Dealings>, CustodyError> {
            Ok(if is_bls {
                Box::new(CurveDealings::<Bls12381>::new(me, proposal, existing_key, share)?)
            } else {
                Box::new(CurveDealings::<Ed25519>::new(me, proposal, existing_key, share)?)
            })
        })?;

        let past = imported.map(|(_, past)| past);
        Ok(Self { run: proposal.run.clone(), chain, holders, past, dealings })
    }
}

impl<C: Curve> CurveDealings<C> {
    fn new(
        me: MemberId,
        proposal: &Proposal,
        existing_key: Option<&ClusterKey>,
        share: Option<&KeyShare>,
    ) -> Result<Self, CustodyError> {
        let chain = proposal.chain.clone();
        #[expect(clippy::disallowed_methods, reason = "secret exit: dealt in an approved reshare")]
        let share = share.map(KeyShare::to_curve_share).transpose()?;
        let Holders { members: receivers, threshold } = Holders::from_proposal(proposal)?;

        // Bind the transcript to the proposal, so that another proposal's dealings hash
        // differently.
        let context = Sha256::digest(serde_json::to_vec(proposal).unwrap_or_default()).into();
        let plan = match (&proposal.dealers, existing_key) {
            (None, None) => PlanIn::new_key(context, threshold, receivers)?,
            (None, Some(_)) => return Err(CustodyError::HasKey(chain)),
            (Some(_), None) => return Err(CustodyError::NoSplitKey(chain)),
            (Some(_), Some(existing_key)) if existing_key.threshold.is_none() => {
                return Err(CustodyError::NoSplitKey(chain));
            }
            (Some(dealers), Some(existing_key)) => {
                let shares = decode_verifying_shares::<C>(dealers)?;
                let key = C::point_of(&existing_key.public_key)?;
                PlanIn::from_key(context, threshold, receivers, &key, &shares)?
            }
        };

        let is_dealer = plan.dealers().contains(&me);
        let own_contribution =
            is_dealer.then(|| plan.deal(me, share.as_ref(), &mut SysRng)).transpose()?;
        Ok(Self {
            me,
            chain,
            threshold,
            generation: proposal.generation,
            plan,
            own_contribution,
            transcript: None,
        })
    }
}

impl<C: Curve> Dealings for CurveDealings<C> {
    fn own(&self) -> Option<Bytes> {
        self.own_contribution.as_ref().map(|(dealing, _)| Bytes(dealing.to_bytes()))
    }

    fn agree(&mut self, dealings: &BTreeMap<MemberId, Bytes>) -> Result<Bytes, CustodyError> {
        let mut decoded = BTreeMap::new();
        let mut culprits = BTreeMap::new();
        for (&member, bytes) in dealings {
            match DealingIn::from_bytes(&self.plan, &bytes.0) {
                Ok(dealing) => drop(decoded.insert(member, dealing)),
                Err(fault) => drop(culprits.insert(member, fault)),
            }
        }
        if !culprits.is_empty() {
            return Err(DkgError::Invalid { culprits }.into());
        }

        // This cosigner's own dealing must have come back unchanged.
        let own = self.own_contribution.as_ref().map(|(dealing, _)| dealing);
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

    #[expect(clippy::disallowed_methods, reason = "secret exit: a part, only for its receiver")]
    fn part(&self, member: MemberId, transcript: &Bytes) -> Result<Secret, CustodyError> {
        if self.agreed()?.0 != *transcript {
            return Err(CustodyError::DifferentDealings);
        }
        let parts = self.own_contribution.as_ref().map(|(_, parts)| parts);
        let part = parts.and_then(|parts| parts.get(&member));
        Ok(Secret::new(&part.ok_or(DkgError::NotADealer(self.me))?.to_bytes()))
    }

    fn finish(
        &self,
        parts: &BTreeMap<MemberId, Secret>,
    ) -> Result<(ClusterKey, KeyShare), CustodyError> {
        let transcript = self.transcript.as_ref().ok_or(CustodyError::NoSuchRun)?;

        let mut decoded = BTreeMap::new();
        let mut culprits = BTreeMap::new();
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

/// Decodes the dealers' verifying shares. [`PlanIn::from_key`] checks that they combine to the key,
/// so they need not match the local member list. A cosigner with an earlier generation, or without
/// a share, can therefore get a new share like any other.
fn decode_verifying_shares<C: Curve>(
    dealers: &BTreeMap<MemberId, Bytes>,
) -> Result<BTreeMap<MemberId, PublicShareIn<C>>, CustodyError> {
    let mut shares = BTreeMap::new();
    for (&dealer, share) in dealers {
        let share = share.0.as_slice().try_into().map_err(|_| DkgError::NotADealer(dealer))?;
        shares.insert(dealer, PublicShareIn::from_bytes(&share)?);
    }
    Ok(shares)
}
