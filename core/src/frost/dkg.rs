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

use curve25519_dalek::edwards::EdwardsPoint;
use curve25519_dalek::scalar::Scalar;
use rand_core::TryCryptoRng;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::deal::{all_distinct, evaluate};
pub use super::error::{DkgError, DkgFault};
use super::key::decode;
use super::lagrange::coefficient;
use super::{FrostError, PointKind, SigningShare, VerifyingKey, VerifyingShare, hash};
use crate::types::{MemberId, PublicKey, Threshold};

/// Who deals what to whom. All members begin with the same plan.
#[derive(Clone, Debug)]
pub struct Plan {
    /// What the shares are for, so that dealings of another occasion give another hash.
    context: [u8; 32],
    threshold: Threshold,
    receivers: BTreeSet<MemberId>,
    source: Source,
}

#[derive(Clone, Debug)]
enum Source {
    /// Every receiver deals a random secret.
    NewKey,
    /// The dealers hold this key. Each deals λᵢ·sᵢ, whose public half is known: λᵢ·Yᵢ.
    Key { key: [u8; 32], weighted: BTreeMap<MemberId, EdwardsPoint> },
}

/// What one dealer says to everybody: commitments to the coefficients of its polynomial (Feldman),
/// and a proof that it knows its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dealing {
    commitments: Vec<EdwardsPoint>,
    proof: [u8; 64],
}

/// What one dealer gives to one receiver, secretly: its polynomial at the receiver's id.
pub struct SharePart(SigningShare);

/// The dealings of all dealers, checked. Every member comes to the same one.
#[derive(Debug)]
pub struct Transcript {
    dealings: BTreeMap<MemberId, Dealing>,
    public_key: PublicKey,
    verifying_shares: BTreeMap<MemberId, VerifyingShare>,
    hash: [u8; 32],
}

impl Plan {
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

    /// `dealers`, enough of those that hold `key`, deal it to `receivers`.
    ///
    /// # Errors
    /// [`DkgError::Receivers`]; [`DkgError::NotTheKey`] if the dealers do not hold it together.
    pub fn reshare(
        context: [u8; 32],
        threshold: Threshold,
        receivers: BTreeSet<MemberId>,
        key: &VerifyingKey,
        dealers: &BTreeMap<MemberId, VerifyingShare>,
    ) -> Result<Self, DkgError> {
        let weight = |(&member, share): (&MemberId, &VerifyingShare)| {
            (member, share.point() * coefficient(member, dealers.keys()))
        };
        let weighted: BTreeMap<MemberId, EdwardsPoint> = dealers.iter().map(weight).collect();
        if weighted.values().sum::<EdwardsPoint>().compress().as_bytes() != key.as_bytes() {
            return Err(DkgError::NotTheKey(dealers.keys().copied().collect()));
        }
        Self::new(context, threshold, receivers, Source::Key { key: *key.as_bytes(), weighted })
    }

    fn new(
        context: [u8; 32],
        threshold: Threshold,
        receivers: BTreeSet<MemberId>,
        source: Source,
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
        share: Option<&SigningShare>,
        rng: &mut impl TryCryptoRng,
    ) -> Result<(Dealing, BTreeMap<MemberId, SharePart>), DkgError> {
        // The constant term, then random coefficients up to the degree t − 1.
        let mut polynomial = Zeroizing::new(Vec::with_capacity(self.threshold.t().into()));
        polynomial.push(match (&self.source, share) {
            (Source::NewKey, None) => random_scalar(rng)?,
            (Source::Key { weighted, .. }, Some(share)) => {
                *share.scalar() * coefficient(me, weighted.keys())
            }
            _ => return Err(DkgError::NotADealer(me)),
        });
        for _ in 1..self.threshold.t() {
            polynomial.push(random_scalar(rng)?);
        }
        let commitments: Vec<EdwardsPoint> =
            polynomial.iter().map(EdwardsPoint::mul_base).collect();
        if !all_distinct(&commitments) {
            return Err(DkgError::NotRandom);
        }

        let proof = prove(me, polynomial.first().unwrap_or(&Scalar::ZERO), rng)?;
        let dealing = Dealing { commitments, proof };
        if !self.dealers().contains(&me) || self.fault(me, &dealing).is_some() {
            return Err(DkgError::NotADealer(me));
        }
        let part = |&receiver: &MemberId| {
            let x = Scalar::from(receiver.get());
            let value = polynomial.iter().rev().fold(Scalar::ZERO, |sum, term| sum * x + term);
            let part = SigningShare::from_scalar(value).map_err(|_| DkgError::NotRandom)?;
            Ok((receiver, SharePart(part)))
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
        dealings: BTreeMap<MemberId, Dealing>,
    ) -> Result<Transcript, DkgError> {
        same_members(&self.dealers(), &dealings)?;
        let fault = |(&dealer, dealing)| Some((dealer, self.fault(dealer, dealing)?));
        let culprits: BTreeMap<_, _> = dealings.iter().filter_map(fault).collect();
        if !culprits.is_empty() {
            return Err(DkgError::Invalid { culprits });
        }

        // The sum of all polynomials is the one on which the new shares lie.
        let all = || dealings.values();
        let degrees = 0..usize::from(self.threshold.t());
        let sum: Vec<EdwardsPoint> = degrees
            .map(|degree| all().filter_map(|dealing| dealing.commitments.get(degree)).sum())
            .collect();
        let share = |&receiver: &MemberId| {
            let point = evaluate(&sum, receiver.get()).compress().to_bytes();
            Ok((receiver, VerifyingShare::from_bytes(&point)?))
        };
        let shares: Result<_, FrostError> = self.receivers.iter().map(share).collect();
        let key = evaluate(&sum, 0).compress().to_bytes();
        // Only dealers who have agreed on it can make their secrets cancel out.
        let verifying_shares = shares.map_err(|_| DkgError::NotRandom)?;
        let public_key = PublicKey::ed25519(key);
        VerifyingKey::from_public_key(&public_key).map_err(|_| DkgError::NotRandom)?;
        let hash = self.hash(&dealings);
        Ok(Transcript { dealings, public_key, verifying_shares, hash })
    }

    /// What is wrong with a dealing.
    fn fault(&self, dealer: MemberId, dealing: &Dealing) -> Option<DkgFault> {
        let Dealing { commitments, proof } = dealing;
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
        (!knows(dealer, constant, proof)).then_some(DkgFault::Proof)
    }

    /// Over the plan and all dealings. Every list comes with its length.
    fn hash(&self, dealings: &BTreeMap<MemberId, Dealing>) -> [u8; 32] {
        let mut hash = Sha256::new_with_prefix(b"cosigner: dealings, 1");
        let members = |hash: &mut Sha256, members: &BTreeSet<MemberId>| {
            hash.update(Scalar::from(members.len() as u64).as_bytes());
            members.iter().for_each(|member| hash.update(member.get().to_be_bytes()));
        };
        hash.update(self.context);
        hash.update(self.threshold.t().to_be_bytes());
        members(&mut hash, &self.receivers);
        members(&mut hash, &self.dealers());
        match &self.source {
            Source::NewKey => hash.update([0]),
            Source::Key { key, .. } => hash.update([&[1], key.as_slice()].concat()),
        }
        dealings.values().for_each(|dealing| hash.update(dealing.to_bytes()));
        hash.finalize().into()
    }
}

impl Dealing {
    /// The commitments, 32 bytes each, then the proof, 64 bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        let points = self.commitments.iter().flat_map(|point| point.compress().to_bytes());
        points.chain(self.proof).collect()
    }

    /// Takes a dealing for this plan.
    ///
    /// # Errors
    /// [`DkgFault::Threshold`] for another length, [`DkgFault::Point`].
    pub fn from_bytes(plan: &Plan, bytes: &[u8]) -> Result<Self, DkgFault> {
        let (points, proof) = bytes
            .split_at_checked(usize::from(plan.threshold.t()) * 32)
            .ok_or(DkgFault::Threshold)?;
        let proof = proof.try_into().map_err(|_| DkgFault::Threshold)?;
        let point = |bytes: &[u8; 32]| decode(bytes, PointKind::DealtCommitment);
        let commitments = points.as_chunks().0.iter().map(point).collect::<Result<_, _>>();
        Ok(Self { commitments: commitments.map_err(DkgFault::Point)?, proof })
    }
}

impl SharePart {
    /// Takes a part: 32 bytes, little-endian.
    ///
    /// # Errors
    /// [`FrostError`] as for [`SigningShare::from_bytes`].
    pub fn from_bytes(bytes: &[u8; 32]) -> Result<Self, FrostError> {
        SigningShare::from_bytes(bytes).map(Self)
    }

    /// The part's 32 bytes, wiped when dropped.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        self.0.to_bytes()
    }
}

impl Transcript {
    /// The key that the new shares are of.
    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// The public half of every new share.
    pub const fn verifying_shares(&self) -> &BTreeMap<MemberId, VerifyingShare> {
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
        parts: &BTreeMap<MemberId, SharePart>,
    ) -> Result<SigningShare, DkgError> {
        same_members(&self.dealings.keys().copied().collect(), parts)?;
        let false_parts = parts.iter().filter(|(dealer, part)| !self.accepts(**dealer, me, part));
        let culprits: BTreeMap<_, _> =
            false_parts.map(|(&dealer, _)| (dealer, DkgFault::Part)).collect();
        if !culprits.is_empty() {
            return Err(DkgError::Invalid { culprits });
        }
        let sum = Zeroizing::new(parts.values().map(|part| part.0.scalar()).sum::<Scalar>());
        SigningShare::from_scalar(*sum).map_err(|_| DkgError::NotRandom)
    }

    /// Whether this is the part that `dealer` has committed to for `receiver`.
    pub fn accepts(&self, dealer: MemberId, receiver: MemberId, part: &SharePart) -> bool {
        self.dealings.get(&dealer).is_some_and(|dealing| {
            *part.0.verifying_share().point() == evaluate(&dealing.commitments, receiver.get())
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

fn random_scalar(rng: &mut impl TryCryptoRng) -> Result<Scalar, DkgError> {
    let mut wide = Zeroizing::new([0; 64]);
    rng.try_fill_bytes(wide.as_mut_slice())
        .map_err(|error| DkgError::Randomness(error.to_string()))?;
    Ok(Scalar::from_bytes_mod_order_wide(&wide))
}

/// Proves knowledge of a secret, so that nobody can choose its own after those of the others and
/// decide the sum: a Schnorr signature R ‖ z over the dealer and the public half.
fn prove(
    dealer: MemberId,
    secret: &Scalar,
    rng: &mut impl TryCryptoRng,
) -> Result<[u8; 64], DkgError> {
    let nonce = Zeroizing::new(random_scalar(rng)?);
    let public = EdwardsPoint::mul_base(secret).compress().to_bytes();
    let commitment = EdwardsPoint::mul_base(&nonce).compress().to_bytes();
    let response = *nonce + secret * hash::proof_challenge(dealer, &public, &commitment);
    let mut proof = [0; 64];
    let (first, second) = proof.split_at_mut(32);
    first.copy_from_slice(&commitment);
    second.copy_from_slice(response.as_bytes());
    Ok(proof)
}

fn knows(dealer: MemberId, public: &EdwardsPoint, proof: &[u8; 64]) -> bool {
    let ([commitment, response], _) = proof.as_chunks::<32>() else { return false };
    let Some(response) = Option::<Scalar>::from(Scalar::from_canonical_bytes(*response)) else {
        return false;
    };
    let challenge = hash::proof_challenge(dealer, &public.compress().to_bytes(), commitment);
    let found = EdwardsPoint::vartime_double_scalar_mul_basepoint(&challenge, &-public, &response);
    found.compress().as_bytes() == commitment
}
