//! Round one: nonces and the commitments to them (RFC 9591 §5.1).

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use rand_core::TryCryptoRng;
use zeroize::Zeroizing;

use super::{FrostError, PointFault, PointKind, RawCommitment, hash};

/// 32 secret bytes of this process that go into every nonce, so that bad outputs of the system's
/// generator later on do not give a share away (RFC 9591 §4.1 hashes randomness and a secret).
///
/// The RFC takes the signing share for it. A secret of its own serves all keys of a cosigner, whose
/// nonces are made before anyone knows what they will sign. A count goes in with it: even a
/// generator that repeats itself cannot make a nonce twice (I4). Wiped when dropped.
pub struct HedgeSecret {
    secret: Box<Zeroizing<[u8; 32]>>,
    used: AtomicU64,
}

/// The secret half of one commitment: to be used once, then gone (I4).
///
/// `sign` takes it by value, and it is wiped when dropped, also when signing fails:
///
/// ```
/// # use cosigner_core::frost::{Nonces, SigningPackage, SigningShare, sign};
/// # fn with(nonces: Nonces, me: cosigner_core::types::MemberId, share: &SigningShare, package: &SigningPackage) {
/// sign(nonces, me, share, package);
/// # }
/// ```
///
/// It cannot be used twice, copied or printed:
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

/// A commitment whose two points are of prime order.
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

/// Makes a pair of nonces and the commitment to it (RFC 9591 §5.1, `commit`).
///
/// # Errors
/// [`FrostError::Randomness`] if the generator fails.
pub fn commit(
    hedge: &HedgeSecret,
    rng: &mut impl TryCryptoRng,
) -> Result<(Nonces, NonceCommitment), FrostError> {
    let (hiding, binding) = (random(rng)?, random(rng)?);
    Ok(Nonces::generate((&hiding, &*hedge.next()), (&binding, &*hedge.next())))
}

impl HedgeSecret {
    /// Draws one, usually once per process.
    ///
    /// # Errors
    /// [`FrostError::Randomness`] if the generator fails.
    pub fn random(rng: &mut impl TryCryptoRng) -> Result<Self, FrostError> {
        Ok(Self { secret: Box::new(random(rng)?), used: AtomicU64::new(0) })
    }

    /// The secret and the next count: never the same bytes again.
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
    /// Both nonces, each from its random bytes and its secret, and the commitment to them.
    pub(super) fn generate(
        hiding: (&[u8; 32], &[u8]),
        binding: (&[u8; 32], &[u8]),
    ) -> (Self, NonceCommitment) {
        let hiding = Box::new(Zeroizing::new(hash::nonce(hiding.0, hiding.1)));
        let binding = Box::new(Zeroizing::new(hash::nonce(binding.0, binding.1)));
        let eighth = Scalar::from_bytes_mod_order(EIGHTH);
        let eighth_of = |nonce: &Scalar| EdwardsPoint::mul_base(&Zeroizing::new(nonce * eighth));
        let public = NonceCommitment::of([eighth_of(&hiding), eighth_of(&binding)]);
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
    fn of(eighths: [EdwardsPoint; 2]) -> Self {
        let points = with_wholes(eighths);
        Self::from_parts(&points, EdwardsPoint::compress_batch(&points))
    }

    /// From two eighths and their wholes, and the encodings of the four.
    fn from_parts(
        &[_, _, hiding, binding]: &[EdwardsPoint; 4],
        encoded: [CompressedEdwardsY; 4],
    ) -> Self {
        let [first, second, third, fourth] = encoded.map(|point| point.to_bytes());
        let raw = RawCommitment(join(&[first, second]));
        Self { hiding, binding, encoded: join(&[third, fourth]), raw }
    }

    /// The commitment as it travels.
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
    /// Decodes both points and multiplies them by the cofactor: only elements of prime order enter the
    /// arithmetic, as RFC 9591 §6.1 wants of `DeserializeElement`.
    ///
    /// A small-order part would otherwise give signatures that CometBFT accepts and other verifiers reject.
    ///
    /// # Errors
    /// [`FrostError::Point`] if one is not on the curve, not canonical, or nothing but such a part.
    pub fn decode(&self) -> Result<NonceCommitment, FrostError> {
        self.if_canonical(NonceCommitment::of(self.decompress()?))
    }

    /// [`Self::decode`] for many: they share one inversion in the field.
    ///
    /// # Errors
    /// As there, for the first that is refused.
    pub fn decode_all(list: &[Self]) -> Result<Vec<NonceCommitment>, FrostError> {
        let points = list.iter().map(|raw| Ok(with_wholes(raw.decompress()?)));
        let points = points.collect::<Result<Vec<_>, FrostError>>()?;
        let encoded = EdwardsPoint::compress_batch_alloc(points.as_flattened());
        let (encoded, _) = encoded.as_chunks();
        let made = points.iter().zip(encoded);
        let made = made.map(|(points, encoded)| NonceCommitment::from_parts(points, *encoded));
        list.iter().zip(made).map(|(raw, made)| raw.if_canonical(made)).collect()
    }

    fn decompress(&self) -> Result<[EdwardsPoint; 2], FrostError> {
        let (hiding, binding) = self.0.split_at(32);
        let hiding = decompress(hiding, PointKind::HidingCommitment)?;
        Ok([hiding, decompress(binding, PointKind::BindingCommitment)?])
    }

    fn if_canonical(&self, made: NonceCommitment) -> Result<NonceCommitment, FrostError> {
        if made.raw != *self {
            let (hiding, _) = self.0.split_at(32);
            let kind = match made.raw.0.starts_with(hiding) {
                true => PointKind::BindingCommitment,
                false => PointKind::HidingCommitment,
            };
            return Err(FrostError::Point { kind, fault: PointFault::NotCanonical });
        }
        Ok(made)
    }
}

/// The wholes last.
fn with_wholes([hiding, binding]: [EdwardsPoint; 2]) -> [EdwardsPoint; 4] {
    [hiding, binding, hiding.mul_by_cofactor(), binding.mul_by_cofactor()]
}

fn decompress(bytes: &[u8], kind: PointKind) -> Result<EdwardsPoint, FrostError> {
    let point = CompressedEdwardsY::from_slice(bytes).ok().and_then(|bytes| bytes.decompress());
    let refuse = |fault| FrostError::Point { kind, fault };
    let point = point.ok_or(refuse(PointFault::NotOnCurve))?;
    // Eight times it is the identity.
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
