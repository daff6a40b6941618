//! Threshold signing with FROST(Ed25519, SHA-512), as specified in RFC 9591.
//!
//! Any t holders of a key's shares produce an ordinary Ed25519 signature in two rounds. Each signer
//! publishes a nonce commitment ([`commit`]), and later signs a [`SigningPackage`] with that nonce
//! ([`sign()`]). Only group elements of prime order enter the arithmetic, and only signatures that
//! pass strict verification are returned. All verification rules in use (RFC 8032, and ZIP-215 as
//! in CometBFT) therefore accept the result.
//!
//! This module signs any message. The caller must prevent double signs and check the number of
//! signers. The module has no clock and does no I/O, except that [`deal`] draws system randomness
//! to test its shares.
//!
//! Splitting and resharing are generic over [`Curve`], because BLS keys use them too.
//!
//! ```
//! use std::collections::BTreeMap;
//! use cosigner_core::frost::{self, HedgeSecret, SigningPackage, VerifyingKey};
//! use cosigner_core::types::Threshold;
//! use getrandom::SysRng;
//!
//! let dealt = frost::deal::deal(&[7; 32], Threshold::new(2, 3)?, &mut SysRng)?;
//! let key = VerifyingKey::from_public_key(&dealt.public_key)?;
//!
//! // Round one: each signer commits ahead of time.
//! let hedge = HedgeSecret::random(&mut SysRng)?;
//! let (mut nonces, mut commitments) = (BTreeMap::new(), BTreeMap::new());
//! for member in dealt.shares.keys().take(2) {
//!     let (secret, public) = frost::commit(&hedge, &mut SysRng)?;
//!     nonces.insert(*member, secret);
//!     commitments.insert(*member, public);
//! }
//!
//! // Round two: each signer signs the package.
//! let package = SigningPackage::new(&key, &commitments, b"message")?;
//! let mut shares = BTreeMap::new();
//! for (member, secret) in nonces {
//!     shares.insert(member, frost::sign(secret, member, &dealt.shares[&member], &package)?);
//! }
//! let signature = package.aggregate(&shares, &dealt.verifying_shares)?;
//! key.verify(b"message", &signature)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod aggregate;
mod curve;
pub mod deal;
pub mod dkg;
mod error;
mod hash;
mod key;
mod lagrange;
mod nonce;
mod sign;
#[cfg(test)]
mod tests;
mod vsss;

pub use aggregate::SigningPackage;
pub use curve::{Curve, Ed25519};
pub use error::{FrostError, PointFault, PointKind};
pub use key::{PublicShareIn, ShareIn, SigningShare, VerifyingKey, VerifyingShare};
pub use lagrange::{combine, threshold_of};
pub(crate) use lagrange::{threshold_in, weight};
pub use nonce::{HedgeSecret, NonceCommitment, Nonces, commit};
pub use sign::sign;

/// A nonce commitment in wire format, not yet validated. It consists of two compressed points: one
/// eighth of the hiding commitment and one eighth of the binding commitment.
///
/// The receiver multiplies each point by the cofactor 8, which removes any small-order component
/// that the sender may have added. Testing the points for prime order would take several times as
/// long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RawCommitment(pub [u8; 64]);

/// A signature share in wire format: a little-endian scalar, not yet validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RawShare(pub [u8; 32]);
