//! New shares without a dealer: distributed key generation, and resharing.
//!
//! Some members, the dealers, each deal a random polynomial to the members of a new list, and each
//! of these adds up what it got. The constant terms decide what comes out. Random ones make a new
//! key, which no machine ever holds. Members that hold a key deal their weighted shares of it, and
//! the sum is the same key: so shares are renewed, moved to other members, and get another
//! threshold.
//!
//! A [`Dealing`] is public; each receiver also gets one secret [`SharePart`]. Shares fit together
//! only if all members have the same dealings: they must compare [`Transcript::hash`] before any of
//! them uses its share. The shares from before still sign. Who hands a key over has to see to it
//! that they are never used with the new ones.

use std::collections::{BTreeMap, BTreeSet};

use group::ff::{Field as _, PrimeField as _};
use rand_core::TryCryptoRng;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::curve::identifier;
use super::deal::{all_distinct, evaluate};
pub use super::error::{DkgError, DkgFault};
use super::lagrange::weight;
use super::{
    Curve, Ed25519, FrostError, PointKind, PublicShareIn, ShareIn, VerifyingKey, VerifyingShare,
};
use crate::types::{MemberId, PublicKey, Threshold};

/// [`PlanIn`] for Ed25519.
pub type Plan = PlanIn<Ed25519>;
/// [`DealingIn`] for Ed25519.
pub type Dealing = DealingIn<Ed25519>;
/// [`SharePartIn`] for Ed25519.
pub type SharePart = SharePartIn<Ed25519>;
/// [`TranscriptIn`] for Ed25519.
pub type Transcript = TranscriptIn<Ed25519>;
type Parts<C> = BTreeMap<MemberId, SharePartIn<C>>;

/// Who deals what to whom. All members begin with the same plan.
#[derive(Clone, Debug)]
pub struct PlanIn<C: Curve> {
    /// What the shares are for, so that dealings of another occasion give another hash.
    context: [u8; 32],
    threshold: Threshold,
    receivers: BTreeSet<MemberId>,
    source: Source<C>,
}

#[derive(Clone, Debug)]
enum Source<C: Curve> {
    /// Every receiver deals a random secret.
    NewKey,
    /// The dealers hold this key. Each deals λᵢ·sᵢ, whose public half is known: λᵢ·Yᵢ.
    Key { key: C::Bytes, weighted: BTreeMap<MemberId, C::Point> },
}

/// What one dealer says to everybody: commitments to the coefficients of its polynomial (Feldman),
/// and a proof that it knows its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DealingIn<C: Curve> {
    commitments: Vec<C::Point>,
    /// R and z.
    proof: (C::Bytes, [u8; 32]),
}

/// What one dealer gives to one receiver, secretly: its polynomial at the receiver's id.
pub struct SharePartIn<C: Curve>(ShareIn<C>);

/// The dealings of all dealers, checked. Every member comes to the same one.
#[derive(Debug)]
pub struct TranscriptIn<C: Curve> {
    dealings: BTreeMap<MemberId, DealingIn<C>>,
    public_key: PublicKey,
    verifying_shares: BTreeMap<MemberId, PublicShareIn<C>>,
    hash: [u8; 32],
}

impl<C: Curve> PlanIn<C> {
    /// All `receivers` make a new key together.
    ///
    /// # Errors
    /// [`DkgError::Receivers`].
    pub fn new_key(
        context: [u8; 32],
        threshold: Threshold,
        receivers: BTreeSet<MemberId>,
    ) -> Result<Self, DkgError> {
        Self::new(context, threshold, receivers, Source::NewKey)
    }

    /// `dealers`, enough of those that hold the key with this point, deal it to `receivers`.
    ///
    /// # Errors
    /// [`DkgError::Receivers`]; [`DkgError::NotTheKey`] if the dealers do not hold it together.
    pub fn of_key(
        context: [u8; 32],
        threshold: Threshold,
        receivers: BTreeSet<MemberId>,
        key: &C::Point,
        dealers: &BTreeMap<MemberId, PublicShareIn<C>>,
    ) -> Result<Self, DkgError> {
        let weigh = |(&member, share): (&MemberId, &PublicShareIn<C>)| {
            (member, *share.point() * weight::<C>(member, dealers.keys()))
        };
        let weighted: BTreeMap<MemberId, C::Point> = dealers.iter().map(weigh).collect();
        if weighted.values().sum::<C::Point>() != *key {
            return Err(DkgError::NotTheKey(dealers.keys().copied().collect()));
        }
        Self::new(context, threshold, receivers, Source::Key { key: C::encode(key), weighted })
    }

    fn new(
        context: [u8; 32],
        threshold: Threshold,
        receivers: BTreeSet<MemberId>,
        source: Source<C>,
    ) -> Result<Self, DkgError> {
        // One member alone would hold the whole key.
        if receivers.len() != usize::from(threshold.n()) || receivers.len() < 2 {
            return Err(DkgError::Receivers { threshold, receivers });
        }
        Ok(Self { context, threshold, receivers, source })
    }

    /// The members that deal.
    pub fn dealers(&self) -> BTreeSet<MemberId> {
        match &self.source {
            Source::NewKey => self.receivers.clone(),
            Source::Key { weighted, .. } => weighted.keys().copied().collect(),
        }
    }

    /// Deals for `me`, once: what everybody gets, and one part for each receiver. `share` is the
    /// present share of the key, or `None` for a new key.
    ///
    /// # Errors
    /// [`DkgError::Randomness`], [`DkgError::NotRandom`]; [`DkgError::NotADealer`] also for a share
    /// that is not this member's.
    pub fn deal(
        &self,
        me: MemberId,
        share: Option<&ShareIn<C>>,
        rng: &mut impl TryCryptoRng,
    ) -> Result<(DealingIn<C>, Parts<C>), DkgError> {
        // The constant term, then random coefficients up to the degree t − 1.
        let mut polynomial = Zeroizing::new(Vec::with_capacity(self.threshold.t().into()));
        polynomial.push(match (&self.source, share) {
            (Source::NewKey, None) => random_scalar::<C>(rng)?,
            (Source::Key { weighted, .. }, Some(share)) => {
                *share.scalar() * weight::<C>(me, weighted.keys())
            }
            _ => return Err(DkgError::NotADealer(me)),
        });
        for _ in 1..self.threshold.t() {
            polynomial.push(random_scalar::<C>(rng)?);
        }
        let commitments: Vec<C::Point> = polynomial.iter().map(C::mul_base).collect();
        if !all_distinct::<C>(&commitments) {
            return Err(DkgError::NotRandom);
        }

        let proof = prove::<C>(me, polynomial.first().unwrap_or(&C::Scalar::ZERO), rng)?;
        let dealing = DealingIn { commitments, proof };
        if !self.dealers().contains(&me) || self.fault(me, &dealing).is_some() {
            return Err(DkgError::NotADealer(me));
        }
        let part = |&receiver: &MemberId| {
            let x = identifier::<C>(receiver);
            let value = polynomial.iter().rev().fold(C::Scalar::ZERO, |sum, term| sum * x + term);
            let part = ShareIn::from_scalar(value).map_err(|_| DkgError::NotRandom)?;
            Ok((receiver, SharePartIn(part)))
        };
        Ok((dealing, self.receivers.iter().map(part).collect::<Result<_, DkgError>>()?))
    }

    /// Takes the dealings of all dealers.
    ///
    /// # Errors
    /// [`DkgError::WrongDealers`]; [`DkgError::Invalid`] names everyone whose dealing is not valid,
    /// which all members see alike.
    pub fn transcript(
        &self,
        dealings: BTreeMap<MemberId, DealingIn<C>>,
    ) -> Result<TranscriptIn<C>, DkgError> {
        same_members(&self.dealers(), &dealings)?;
        let fault = |(&dealer, dealing)| Some((dealer, self.fault(dealer, dealing)?));
        let culprits: BTreeMap<_, _> = dealings.iter().filter_map(fault).collect();
        if !culprits.is_empty() {
            return Err(DkgError::Invalid { culprits });
        }

        // The sum of all polynomials is the one on which the new shares lie.
        let all = || dealings.values();
        let degrees = 0..usize::from(self.threshold.t());
        let sum: Vec<C::Point> = degrees
            .map(|degree| all().filter_map(|dealing| dealing.commitments.get(degree)).sum())
            .collect();
        let share = |&receiver: &MemberId| {
            let point = evaluate::<C>(&sum, receiver.get());
            Ok((receiver, PublicShareIn::from_bytes(&C::encode(&point))?))
        };
        let shares: Result<_, FrostError> = self.receivers.iter().map(share).collect();
        let key = evaluate::<C>(&sum, 0);
        // Only dealers who have agreed on it can make their secrets cancel out.
        let verifying_shares = shares.map_err(|_| DkgError::NotRandom)?;
        let public_key = C::public_key(&key);
        C::point_of(&public_key).map_err(|_| DkgError::NotRandom)?;
        let hash = self.hash(&dealings);
        Ok(TranscriptIn { dealings, public_key, verifying_shares, hash })
    }

    /// What is wrong with a dealing.
    fn fault(&self, dealer: MemberId, dealing: &DealingIn<C>) -> Option<DkgFault> {
        let DealingIn { commitments, proof } = dealing;
        if commitments.len() != usize::from(self.threshold.t()) {
            return Some(DkgFault::Threshold);
        }
        let constant = commitments.first()?;
        if let Source::Key { weighted, .. } = &self.source
            && weighted.get(&dealer) != Some(constant)
        {
            return Some(DkgFault::NotItsShare);
        }
        // Without it, a dealer could name the key itself as its share, and deal what nobody knows.
        (!knows::<C>(dealer, constant, proof)).then_some(DkgFault::Proof)
    }

    /// Over the plan and all dealings. Every list comes with its length.
    fn hash(&self, dealings: &BTreeMap<MemberId, DealingIn<C>>) -> [u8; 32] {
        let mut hash = Sha256::new_with_prefix(b"cosigner: dealings, 1");
        let members = |hash: &mut Sha256, members: &BTreeSet<MemberId>| {
            hash.update(C::Scalar::from(members.len() as u64).to_repr());
            members.iter().for_each(|member| hash.update(member.get().to_be_bytes()));
        };
        hash.update(self.context);
        hash.update(self.threshold.t().to_be_bytes());
        members(&mut hash, &self.receivers);
        members(&mut hash, &self.dealers());
        match &self.source {
            Source::NewKey => hash.update([0]),
            Source::Key { key, .. } => hash.update([&[1], key.as_ref()].concat()),
        }
        dealings.values().for_each(|dealing| hash.update(dealing.to_bytes()));
        hash.finalize().into()
    }
}

impl PlanIn<Ed25519> {
    /// [`Self::of_key`] for a key that is decoded.
    ///
    /// # Errors
    /// As there.
    pub fn reshare(
        context: [u8; 32],
        threshold: Threshold,
        receivers: BTreeSet<MemberId>,
        key: &VerifyingKey,
        dealers: &BTreeMap<MemberId, VerifyingShare>,
    ) -> Result<Self, DkgError> {
        Self::of_key(context, threshold, receivers, &key.point, dealers)
    }
}

impl<C: Curve> DealingIn<C> {
    /// The commitments, compressed, then the proof: one more point, and a scalar.
    pub fn to_bytes(&self) -> Vec<u8> {
        let points = self.commitments.iter().map(C::encode).chain([self.proof.0]);
        points.flat_map(|point| point.as_ref().to_vec()).chain(self.proof.1).collect()
    }

    /// Takes a dealing for this plan.
    ///
    /// # Errors
    /// [`DkgFault::Threshold`] for another length, [`DkgFault::Point`].
    pub fn from_bytes(plan: &PlanIn<C>, bytes: &[u8]) -> Result<Self, DkgFault> {
        let (points, response) = bytes.split_last_chunk().ok_or(DkgFault::Threshold)?;
        let points = points.chunks(size_of::<C::Bytes>()).map(|point| point.try_into().ok());
        let points: Vec<C::Bytes> = points.collect::<Option<_>>().ok_or(DkgFault::Threshold)?;
        let fits = |(_, points): &(_, &[C::Bytes])| points.len() == usize::from(plan.threshold.t());
        let (commitment, points) = points.split_last().filter(fits).ok_or(DkgFault::Threshold)?;
        let commitments = points.iter().map(|point| C::decode(point, PointKind::DealtCommitment));
        let commitments = commitments.collect::<Result<_, _>>().map_err(DkgFault::Point)?;
        Ok(Self { commitments, proof: (*commitment, *response) })
    }
}

impl<C: Curve> SharePartIn<C> {
    /// Takes a part: 32 bytes, little-endian.
    ///
    /// # Errors
    /// [`FrostError`] as for [`ShareIn::from_bytes`].
    pub fn from_bytes(bytes: &[u8; 32]) -> Result<Self, FrostError> {
        ShareIn::from_bytes(bytes).map(Self)
    }

    /// The part's 32 bytes, wiped when dropped.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        self.0.to_bytes()
    }
}

impl<C: Curve> TranscriptIn<C> {
    /// The key that the new shares are of.
    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// The public half of every new share.
    pub const fn verifying_shares(&self) -> &BTreeMap<MemberId, PublicShareIn<C>> {
        &self.verifying_shares
    }

    /// What all members compare before any of them uses its share.
    pub const fn hash(&self) -> &[u8; 32] {
        &self.hash
    }

    /// Adds up the parts that `me` got from all dealers.
    ///
    /// # Errors
    /// [`DkgError::WrongDealers`]; [`DkgError::Invalid`] names the dealers whose parts do not fit.
    /// Anybody who is shown such a part can check it with [`Self::accepts`].
    pub fn signing_share(
        &self,
        me: MemberId,
        parts: &BTreeMap<MemberId, SharePartIn<C>>,
    ) -> Result<ShareIn<C>, DkgError> {
        same_members(&self.dealings.keys().copied().collect(), parts)?;
        let false_parts = parts.iter().filter(|(dealer, part)| !self.accepts(**dealer, me, part));
        let culprits: BTreeMap<_, _> =
            false_parts.map(|(&dealer, _)| (dealer, DkgFault::Part)).collect();
        if !culprits.is_empty() {
            return Err(DkgError::Invalid { culprits });
        }
        let sum = Zeroizing::new(parts.values().map(|part| part.0.scalar()).sum::<C::Scalar>());
        ShareIn::from_scalar(*sum).map_err(|_| DkgError::NotRandom)
    }

    /// Whether this is the part that `dealer` has committed to for `receiver`.
    pub fn accepts(&self, dealer: MemberId, receiver: MemberId, part: &SharePartIn<C>) -> bool {
        self.dealings.get(&dealer).is_some_and(|dealing| {
            *part.0.verifying_share().point() == evaluate::<C>(&dealing.commitments, receiver.get())
        })
    }
}

fn same_members<T>(
    wanted: &BTreeSet<MemberId>,
    found: &BTreeMap<MemberId, T>,
) -> Result<(), DkgError> {
    let found: BTreeSet<MemberId> = found.keys().copied().collect();
    if *wanted == found {
        return Ok(());
    }
    let missing = wanted.difference(&found).copied().collect();
    Err(DkgError::WrongDealers { missing, foreign: found.difference(wanted).copied().collect() })
}

fn random_scalar<C: Curve>(rng: &mut impl TryCryptoRng) -> Result<C::Scalar, DkgError> {
    let mut wide = Zeroizing::new([0; 64]);
    rng.try_fill_bytes(wide.as_mut_slice())
        .map_err(|error| DkgError::Randomness(error.to_string()))?;
    Ok(C::reduce(&wide))
}

/// Proves knowledge of a secret, so that nobody can choose its own after those of the others and
/// decide the sum: a Schnorr signature R ‖ z over the dealer and the public half.
fn prove<C: Curve>(
    dealer: MemberId,
    secret: &C::Scalar,
    rng: &mut impl TryCryptoRng,
) -> Result<(C::Bytes, [u8; 32]), DkgError> {
    let nonce = Zeroizing::new(random_scalar::<C>(rng)?);
    let [public, commitment] = [secret, &nonce].map(|scalar| C::encode(&C::mul_base(scalar)));
    let response = *nonce + *secret * C::proof_challenge(dealer, &public, &commitment);
    Ok((commitment, response.to_repr()))
}

fn knows<C: Curve>(
    dealer: MemberId,
    public: &C::Point,
    (commitment, response): &(C::Bytes, [u8; 32]),
) -> bool {
    let Some(response) = Option::from(C::Scalar::from_repr(*response)) else { return false };
    let challenge = C::proof_challenge(dealer, &C::encode(public), commitment);
    C::encode(&(C::mul_base(&response) - *public * challenge)) == *commitment
}
