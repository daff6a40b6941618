//! Round one: nonces and their commitments (RFC 9591 §5.1).
//!
//! Signing twice with the same nonces can reveal the share, so a nonce is used at most once (I4).
//! [`Nonces`] cannot be cloned or serialized, and signing consumes it. Each nonce is derived from
//! fresh randomness, a per-process secret and a counter, so it stays unique even if the random
//! number generator repeats itself. The secret and the counter do not protect against a copy of the
//! process's memory, such as a resumed VM snapshot.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use rand_core::TryCryptoRng;
use zeroize::Zeroizing;

use super::{FrostError, PointFault, PointKind, RawCommitment, hash};
use crate::wipe::with_wiped_signing_stack;

/// A per-process secret that is hashed into every nonce, so that a later failure of the system's
/// random number generator cannot reveal a share (RFC 9591 §4.1). Wiped when dropped.
///
/// The RFC uses the signing share as this secret. A cosigner generates nonces before it knows which
/// key will use them, so it has one separate secret for all its keys. A counter is hashed in too,
/// so that even a generator that repeats itself cannot produce a nonce twice (I4).
pub struct HedgeSecret {
    secret: Box<Zeroizing<[u8; 32]>>,
    used: AtomicU64,
}

/// The secret nonces behind one commitment. They can be used only once (I4).
///
/// `sign` takes them by value. They are wiped when dropped, even if signing fails:
///
/// ```
/// # use cosigner_core::frost::{Nonces, SigningPackage, SigningShare, sign};
/// # fn with(nonces: Nonces, me: cosigner_core::types::MemberId, share: &SigningShare, package: &SigningPackage) {
/// sign(nonces, me, share, package);
/// # }
/// ```
///
/// They cannot be used twice, cloned or printed:
///
/// ```compile_fail
/// # use cosigner_core::frost::{Nonces, SigningPackage, SigningShare, sign};
/// # fn with(nonces: Nonces, me: cosigner_core::types::MemberId, share: &SigningShare, package: &SigningPackage) {
/// sign(nonces, me, share, package); sign(nonces, me, share, package);
/// # }
/// ```
/// ```compile_fail
/// # use cosigner_core::frost::{Nonces, SigningPackage, SigningShare, sign};
/// # fn with(nonces: Nonces, me: cosigner_core::types::MemberId, share: &SigningShare, package: &SigningPackage) {
/// sign(nonces.clone(), me, share, package);
/// # }
/// ```
/// ```compile_fail
/// # use cosigner_core::frost::{Nonces, SigningPackage, SigningShare, sign};
/// # fn with(nonces: Nonces, me: cosigner_core::types::MemberId, share: &SigningShare, package: &SigningPackage) {
/// println!("{nonces:?}"); sign(nonces, me, share, package);
/// # }
/// ```
pub struct Nonces {
    hiding: Box<Zeroizing<Scalar>>,
    binding: Box<Zeroizing<Scalar>>,
    commitment: RawCommitment,
}

/// A validated nonce commitment. Both points are of prime order.
#[derive(Clone, PartialEq, Eq)]
pub struct NonceCommitment {
    hiding: EdwardsPoint,
    binding: EdwardsPoint,
    encoded: [u8; 64],
    raw: RawCommitment,
}

/// The inverse of 8 modulo the group order, little-endian.
const EIGHTH: [u8; 32] = [
    0x79, 0x2f, 0xdc, 0xe2, 0x29, 0xe5, 0x06, 0x61, 0xd0, 0xda, 0x1c, 0x7d, 0xb3, 0x9d, 0xd3, 0x07,
    0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x06,
];

/// Generates a pair of nonces and their commitment (RFC 9591 §5.1, `commit`).
///
/// # Errors
/// [`FrostError::Randomness`] if the generator fails.
pub fn commit(
    hedge: &HedgeSecret,
    rng: &mut impl TryCryptoRng,
) -> Result<(Nonces, NonceCommitment), FrostError> {
    // A used nonce and its signature share reveal the key share.
    with_wiped_signing_stack(|| {
        let hiding = random(rng)?;
        let binding = random(rng)?;
        Ok(Nonces::generate((&hiding, &*hedge.next()), (&binding, &*hedge.next())))
    })
}

impl HedgeSecret {
    /// Generates a secret, usually once per process.
    ///
    /// # Errors
    /// [`FrostError::Randomness`] if the generator fails.
    pub fn random(rng: &mut impl TryCryptoRng) -> Result<Self, FrostError> {
        Ok(Self { secret: Box::new(random(rng)?), used: AtomicU64::new(0) })
    }

    /// Returns the secret followed by the next counter value, so no two calls return the same
    /// bytes.
    fn next(&self) -> Zeroizing<[u8; 40]> {
        let count = self.used.fetch_add(1, Ordering::Relaxed);
        let mut bytes = Zeroizing::new([0; 40]);
        let (secret, counter) = bytes.split_at_mut(32);
        secret.copy_from_slice(self.secret.as_slice());
        counter.copy_from_slice(&count.to_le_bytes());
        bytes
    }
}

impl Nonces {
    /// Derives both nonces and their commitment. Each argument is a pair of random bytes and a
    /// secret.
    pub(super) fn generate(
        hiding: (&[u8; 32], &[u8]),
        binding: (&[u8; 32], &[u8]),
    ) -> (Self, NonceCommitment) {
        let hiding = Box::new(Zeroizing::new(hash::nonce(hiding.0, hiding.1)));
        let binding = Box::new(Zeroizing::new(hash::nonce(binding.0, binding.1)));

        let eighth = Scalar::from_bytes_mod_order(EIGHTH);
        let eighth_of = |nonce: &Scalar| EdwardsPoint::mul_base(&Zeroizing::new(nonce * eighth));
        let public = NonceCommitment::from_eighths([eighth_of(&hiding), eighth_of(&binding)]);
        (Self { hiding, binding, commitment: public.raw }, public)
    }

    /// The commitment that these nonces belong to.
    pub const fn commitment(&self) -> RawCommitment {
        self.commitment
    }

    pub(super) fn hiding(&self) -> &Scalar {
        &self.hiding
    }

    pub(super) fn binding(&self) -> &Scalar {
        &self.binding
    }
}

impl NonceCommitment {
    fn from_eighths(eighths: [EdwardsPoint; 2]) -> Self {
        let points = with_full_points(eighths);
        Self::from_parts(&points, EdwardsPoint::compress_batch(&points))
    }

    /// Builds a commitment from the four points of `with_full_points` and their encodings.
    fn from_parts(
        &[_, _, hiding, binding]: &[EdwardsPoint; 4],
        encoded: [CompressedEdwardsY; 4],
    ) -> Self {
        let [first, second, third, fourth] = encoded.map(|point| point.to_bytes());
        let raw = RawCommitment(join(&[first, second]));
        Self { hiding, binding, encoded: join(&[third, fourth]), raw }
    }

    /// The commitment in wire format.
    pub const fn raw(&self) -> RawCommitment {
        self.raw
    }

    /// Hiding ‖ binding, two compressed points, as RFC 9591 hashes them (§4.3).
    pub(super) const fn encoded(&self) -> &[u8; 64] {
        &self.encoded
    }

    pub(super) const fn hiding(&self) -> &EdwardsPoint {
        &self.hiding
    }

    pub(super) const fn binding(&self) -> &EdwardsPoint {
        &self.binding
    }
}

impl RawCommitment {
    /// Decodes both points and multiplies them by the cofactor, so that only elements of prime
    /// order enter the arithmetic. RFC 9591 §6.1 requires this of `DeserializeElement`.
    ///
    /// A small-order component would otherwise produce signatures that CometBFT accepts and other
    /// verifiers reject.
    ///
    /// # Errors
    /// [`FrostError::Point`] if a point is not on the curve, is not canonical, or is of small
    /// order.
    pub fn decode(&self) -> Result<NonceCommitment, FrostError> {
        self.check_canonical(NonceCommitment::from_eighths(self.decompress()?))
    }

    /// Like [`Self::decode`] for a batch of commitments, which share one field inversion.
    ///
    /// # Errors
    /// The same as for [`Self::decode`]. Only the first error that is found is returned.
    pub fn decode_all(list: &[Self]) -> Result<Vec<NonceCommitment>, FrostError> {
        let points = list.iter().map(|raw| Ok(with_full_points(raw.decompress()?)));
        let points = points.collect::<Result<Vec<_>, FrostError>>()?;

        let encoded = EdwardsPoint::compress_batch_alloc(points.as_flattened());
        let (encoded, _) = encoded.as_chunks();

        let decoded = points.iter().zip(encoded);
        let decoded =
            decoded.map(|(points, encoded)| NonceCommitment::from_parts(points, *encoded));
        list.iter().zip(decoded).map(|(raw, decoded)| raw.check_canonical(decoded)).collect()
    }

    fn decompress(&self) -> Result<[EdwardsPoint; 2], FrostError> {
        let (hiding, binding) = self.0.split_at(32);
        let hiding = decompress(hiding, PointKind::HidingCommitment)?;
        Ok([hiding, decompress(binding, PointKind::BindingCommitment)?])
    }

    /// Returns `decoded` if its canonical encoding is exactly these bytes.
    fn check_canonical(&self, decoded: NonceCommitment) -> Result<NonceCommitment, FrostError> {
        if decoded.raw != *self {
            let (hiding, _) = self.0.split_at(32);
            let kind = if decoded.raw.0.starts_with(hiding) {
                PointKind::BindingCommitment
            } else {
                PointKind::HidingCommitment
            };
            return Err(FrostError::Point { kind, fault: PointFault::NotCanonical });
        }

        Ok(decoded)
    }
}

/// Returns the two wire points, followed by the same points multiplied by the cofactor.
fn with_full_points([hiding, binding]: [EdwardsPoint; 2]) -> [EdwardsPoint; 4] {
    [hiding, binding, hiding.mul_by_cofactor(), binding.mul_by_cofactor()]
}

fn decompress(bytes: &[u8], kind: PointKind) -> Result<EdwardsPoint, FrostError> {
    let point = CompressedEdwardsY::from_slice(bytes).ok().and_then(|bytes| bytes.decompress());
    let refuse = |fault| FrostError::Point { kind, fault };
    let point = point.ok_or(refuse(PointFault::NotOnCurve))?;

    // Multiplying such a point by the cofactor gives the identity.
    if point.is_small_order() {
        return Err(refuse(PointFault::Identity));
    }
    Ok(point)
}

fn join(halves: &[[u8; 32]; 2]) -> [u8; 64] {
    let mut bytes = [0; 64];
    bytes.copy_from_slice(halves.as_flattened());
    bytes
}

fn random(rng: &mut impl TryCryptoRng) -> Result<Zeroizing<[u8; 32]>, FrostError> {
    let mut bytes = Zeroizing::new([0; 32]);
    rng.try_fill_bytes(&mut *bytes).map_err(|error| FrostError::Randomness(error.to_string()))?;
    Ok(bytes)
}

impl fmt::Debug for NonceCommitment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NonceCommitment({})", hex::encode(self.raw.0))
    }
}
