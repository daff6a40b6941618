//! Creates shares without a trusted dealer: distributed key generation (DKG) and resharing.
//!
//! Some cosigners act as dealers. Each dealer picks a random polynomial and sends one evaluation of
//! it to each receiver. A receiver's new share is the sum of the evaluations that it gets. The
//! constant terms determine the key:
//!
//! - In a DKG they are random, which creates a new key that no machine ever holds.
//! - In a reshare they are the dealers' weighted shares, which sum to the existing key. The new
//!   shares can have other holders and another threshold.
//!
//! A [`Dealing`] is public. Each receiver also gets one secret [`SharePart`] from each dealer.
//!
//! The caller has two duties. The new shares are consistent only if all cosigners saw the same
//! dealings, so they must compare [`Transcript::hash`] before any of them uses its share. And the
//! previous shares can still sign, so the caller must ensure that they are never used together with
//! the new ones.

use std::collections::{BTreeMap, BTreeSet};

use group::ff::{Field as _, PrimeField as _};
use rand_core::TryCryptoRng;
use sha2::{Digest as _, Sha256, Sha512};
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

/// The dealers, receivers and threshold of one DKG or reshare. All cosigners start from the same
/// plan.
#[derive(Clone, Debug)]
pub struct PlanIn<C: Curve> {
    /// Identifies the operation, so that dealings from another operation give a different hash.
    context: [u8; 32],
    threshold: Threshold,
    receivers: BTreeSet<MemberId>,
    source: Source<C>,
}

/// Where the dealers' secrets come from.
#[derive(Clone, Debug)]
enum Source<C: Curve> {
    /// Every receiver deals a random secret.
    NewKey,
    /// The dealers hold shares of this key. Each deals λᵢ·sᵢ, whose public value λᵢ·Yᵢ is in
    /// `weighted`.
    Key { key: C::Bytes, weighted: BTreeMap<MemberId, C::Point> },
}

/// A dealer's public message: Feldman commitments to the coefficients of its polynomial, and a
/// proof that it knows its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DealingIn<C: Curve> {
    commitments: Vec<C::Point>,
    /// The Schnorr proof (R, z).
    proof: (C::Bytes, [u8; 32]),
}

/// A dealer's secret message to one receiver: its polynomial evaluated at the receiver's ID.
pub struct SharePartIn<C: Curve>(ShareIn<C>);

/// The verified dealings of all dealers. Every cosigner should arrive at the same transcript.
#[derive(Debug)]
pub struct TranscriptIn<C: Curve> {
    dealings: BTreeMap<MemberId, DealingIn<C>>,
    public_key: PublicKey,
    verifying_shares: BTreeMap<MemberId, PublicShareIn<C>>,
    hash: [u8; 32],
}

impl<C: Curve> PlanIn<C> {
    /// Plans a DKG, in which all `receivers` create a new key together.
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

    /// Plans a reshare, in which `dealers` deal `key` to `receivers`. The dealers must be at least
    /// a threshold of the key's current holders.
    ///
    /// # Errors
    /// [`DkgError::Receivers`]; [`DkgError::NotTheKey`] if the dealers' public shares do not
    /// reconstruct the key.
    pub fn from_key(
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
        // A single receiver would hold the whole key.
        if receivers.len() != usize::from(threshold.n()) || receivers.len() < 2 {
            return Err(DkgError::Receivers { threshold, receivers });
        }
        Ok(Self { context, threshold, receivers, source })
    }

    /// The cosigners that act as dealers.
    pub fn dealers(&self) -> BTreeSet<MemberId> {
        match &self.source {
            Source::NewKey => self.receivers.clone(),
            Source::Key { weighted, .. } => weighted.keys().copied().collect(),
        }
    }

    /// Creates `me`'s public dealing and one secret part for each receiver. Call it only once per
    /// plan. `share` is `me`'s current share of the key, or `None` for a new key.
    ///
    /// # Errors
    /// [`DkgError::Randomness`], [`DkgError::NotRandom`]; [`DkgError::NotADealer`], also if `share`
    /// does not belong to `me`.
    pub fn deal(
        &self,
        me: MemberId,
        share: Option<&ShareIn<C>>,
        rng: &mut impl TryCryptoRng,
    ) -> Result<(DealingIn<C>, Parts<C>), DkgError> {
        // The constant term comes first, followed by random coefficients up to degree t − 1.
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

        let proof =
            prove::<C>(&self.context, me, polynomial.first().unwrap_or(&C::Scalar::ZERO), rng)?;
        let dealing = DealingIn { commitments, proof };
        if !self.dealers().contains(&me) || self.find_fault(me, &dealing).is_some() {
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

    /// Verifies the dealings of all dealers and combines them into a transcript.
    ///
    /// # Errors
    /// [`DkgError::WrongDealers`]; [`DkgError::Invalid`] names every dealer whose dealing is
    /// invalid. Any cosigner that has the same dealings gets the same result.
    pub fn transcript(
        &self,
        dealings: BTreeMap<MemberId, DealingIn<C>>,
    ) -> Result<TranscriptIn<C>, DkgError> {
        check_dealers(&self.dealers(), &dealings)?;
        let fault = |(&dealer, dealing)| Some((dealer, self.find_fault(dealer, dealing)?));
        let culprits: BTreeMap<_, _> = dealings.iter().filter_map(fault).collect();
        if !culprits.is_empty() {
            return Err(DkgError::Invalid { culprits });
        }

        // The new shares lie on the sum of all polynomials.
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

        // The secrets can cancel out only if the dealers collude.
        let verifying_shares = shares.map_err(|_| DkgError::NotRandom)?;
        let public_key = C::public_key(&key);
        C::point_of(&public_key).map_err(|_| DkgError::NotRandom)?;

        let hash = self.hash(&dealings);
        Ok(TranscriptIn { dealings, public_key, verifying_shares, hash })
    }

    /// Returns what is wrong with a dealing, or `None` if it is valid.
    fn find_fault(&self, dealer: MemberId, dealing: &DealingIn<C>) -> Option<DkgFault> {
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

        // Without the proof, a dealer could name the key itself as its share, and deal a secret
        // that it does not know.
        (!is_valid_proof::<C>(dealer, constant, proof)).then_some(DkgFault::Proof)
    }

    /// Hashes the plan and all dealings. Each list of members is prefixed with its length.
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
    /// Like [`Self::from_key`], but takes a decoded Ed25519 key.
    ///
    /// # Errors
    /// The same as for [`Self::from_key`].
    pub fn reshare(
        context: [u8; 32],
        threshold: Threshold,
        receivers: BTreeSet<MemberId>,
        key: &VerifyingKey,
        dealers: &BTreeMap<MemberId, VerifyingShare>,
    ) -> Result<Self, DkgError> {
        Self::from_key(context, threshold, receivers, &key.point, dealers)
    }
}

impl<C: Curve> DealingIn<C> {
    /// Encodes the dealing: the compressed commitments, followed by the proof's point and scalar.
    pub fn to_bytes(&self) -> Vec<u8> {
        let points = self.commitments.iter().map(C::encode).chain([self.proof.0]);
        points.flat_map(|point| point.as_ref().to_vec()).chain(self.proof.1).collect()
    }

    /// Decodes a dealing for this plan.
    ///
    /// # Errors
    /// [`DkgFault::Threshold`] if the length is wrong, [`DkgFault::Point`].
    pub fn from_bytes(plan: &PlanIn<C>, bytes: &[u8]) -> Result<Self, DkgFault> {
        let (points, response) = bytes.split_last_chunk().ok_or(DkgFault::Threshold)?;
        let points = points.chunks(size_of::<C::Bytes>()).map(|point| point.try_into().ok());
        let points: Vec<C::Bytes> = points.collect::<Option<_>>().ok_or(DkgFault::Threshold)?;

        let has_t_points =
            |(_, points): &(_, &[C::Bytes])| points.len() == usize::from(plan.threshold.t());
        let (commitment, points) =
            points.split_last().filter(has_t_points).ok_or(DkgFault::Threshold)?;

        let commitments = points.iter().map(|point| C::decode(point, PointKind::DealtCommitment));
        let commitments = commitments.collect::<Result<_, _>>().map_err(DkgFault::Point)?;
        Ok(Self { commitments, proof: (*commitment, *response) })
    }
}

impl<C: Curve> SharePartIn<C> {
    /// Decodes a part from 32 little-endian bytes.
    ///
    /// # Errors
    /// [`FrostError`] as for [`ShareIn::from_bytes`].
    pub fn from_bytes(bytes: &[u8; 32]) -> Result<Self, FrostError> {
        ShareIn::from_bytes(bytes).map(Self)
    }

    /// The part's 32 bytes, wiped when dropped.
    #[expect(clippy::disallowed_methods, reason = "secret exit: its callers are checked")]
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        self.0.to_bytes()
    }
}

impl<C: Curve> TranscriptIn<C> {
    /// The key that the new shares belong to.
    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// The new public share of every receiver.
    pub const fn verifying_shares(&self) -> &BTreeMap<MemberId, PublicShareIn<C>> {
        &self.verifying_shares
    }

    /// The hash that all cosigners must compare before any of them uses its share.
    pub const fn hash(&self) -> &[u8; 32] {
        &self.hash
    }

    /// Computes `me`'s new share by summing the parts that it received from all dealers.
    ///
    /// # Errors
    /// [`DkgError::WrongDealers`]; [`DkgError::Invalid`] names the dealers whose parts do not match
    /// their commitments. Any cosigner that is shown such a part can check it with
    /// [`Self::accepts`].
    pub fn signing_share(
        &self,
        me: MemberId,
        parts: &BTreeMap<MemberId, SharePartIn<C>>,
    ) -> Result<ShareIn<C>, DkgError> {
        check_dealers(&self.dealings.keys().copied().collect(), parts)?;

        let invalid_parts = parts.iter().filter(|(dealer, part)| !self.accepts(**dealer, me, part));
        let culprits: BTreeMap<_, _> =
            invalid_parts.map(|(&dealer, _)| (dealer, DkgFault::Part)).collect();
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

/// Checks that `found` has an entry for exactly the expected dealers.
fn check_dealers<T>(
    expected: &BTreeSet<MemberId>,
    found: &BTreeMap<MemberId, T>,
) -> Result<(), DkgError> {
    let found: BTreeSet<MemberId> = found.keys().copied().collect();
    if *expected == found {
        return Ok(());
    }

    let missing = expected.difference(&found).copied().collect();
    Err(DkgError::WrongDealers { missing, foreign: found.difference(expected).copied().collect() })
}

fn random_scalar<C: Curve>(rng: &mut impl TryCryptoRng) -> Result<C::Scalar, DkgError> {
    let mut wide = Zeroizing::new([0; 64]);
    rng.try_fill_bytes(wide.as_mut_slice())
        .map_err(|error| DkgError::Randomness(error.to_string()))?;
    Ok(C::reduce(&wide))
}

/// Proves knowledge of a secret, with a Schnorr signature R ‖ z over the dealer's ID and the
/// secret's public value. This stops a dealer from deriving its commitment from those of the other
/// dealers in order to control the sum.
///
/// The proof names its dealer but not its run, because a replay achieves nothing. Only the same
/// member ID can reuse it. Each receiver also needs a matching part from that dealer itself, which
/// is released only for this run's [transcript](TranscriptIn::hash). If t receivers are honest, the
/// dealer therefore knows the secret. Otherwise it could block the key anyway, and a replayed value
/// cannot depend on the other dealings.
fn prove<C: Curve>(
    context: &[u8; 32],
    dealer: MemberId,
    secret: &C::Scalar,
    rng: &mut impl TryCryptoRng,
) -> Result<(C::Bytes, [u8; 32]), DkgError> {
    // A predictable nonce would reveal the secret, so it is hedged as in RFC 9591 §4.1.
    let mut wide = Zeroizing::new([0; 64]);
    Sha512::new_with_prefix(b"cosigner: nonce of a dealer's proof, 1")
        .chain_update(Zeroizing::new(random_scalar::<C>(rng)?.to_repr()).as_slice())
        .chain_update(Zeroizing::new(secret.to_repr()).as_slice())
        .chain_update(context)
        .chain_update(dealer.get().to_be_bytes())
        .finalize_into((&mut *wide).into());
    let nonce = Zeroizing::new(C::reduce(&wide));

    let [public, commitment] = [secret, &nonce].map(|scalar| C::encode(&C::mul_base(scalar)));
    let response = *nonce + *secret * C::proof_challenge(dealer, &public, &commitment);
    Ok((commitment, response.to_repr()))
}

/// Verifies a proof that was made by [`prove`].
fn is_valid_proof<C: Curve>(
    dealer: MemberId,
    public: &C::Point,
    (commitment, response): &(C::Bytes, [u8; 32]),
) -> bool {
    let Some(response) = Option::from(C::Scalar::from_repr(*response)) else { return false };
    let challenge = C::proof_challenge(dealer, &C::encode(public), commitment);
    C::encode(&(C::mul_base(&response) - *public * challenge)) == *commitment
}
