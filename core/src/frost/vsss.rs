//! Shamir's secret sharing with Feldman commitments, as a wrapper around `vsss-rs`.
//!
//! The library's values can be copied and printed, and do not wipe themselves. This module gives it
//! storage that is wiped on drop, and does not let those values escape. Copies may remain on the
//! stack, but the process is short-lived. The library is not trusted: `deal` checks everything that
//! it returns.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::marker::PhantomData;

use group::Group as _;
use rand_core::{TryCryptoRng, TryRng};
use vsss_rs::{
    Error, Feldman, FeldmanVerifierSet, IdentifierPrimeField, Polynomial, PrimeFieldShare, Shamir,
    ValueGroup, WriteableShareSet,
};
use zeroize::Zeroize as _;

use super::curve::{Curve, identifier};
use super::error::DealError;
use crate::types::MemberId;

type Share<C> = PrimeFieldShare<<C as Curve>::Scalar>;
type Verifier<C> = ValueGroup<<C as Curve>::PrimePoint>;

/// The shares of a secret, and the commitments to their polynomial.
pub(super) struct Split<C: Curve> {
    shares: ZeroizingShares<C>,
    /// The polynomial's coefficients times the base point, starting with the secret.
    pub(super) commitments: Vec<C::Point>,
}

impl<C: Curve> Split<C> {
    /// Identifier and value of each share.
    pub(super) fn shares(&self) -> impl Iterator<Item = (&C::Scalar, &C::Scalar)> {
        self.shares.0.iter().map(|share| (&share.identifier.0, &share.value.0))
    }
}

/// Splits `secret` among `members`, and has the library verify the shares against its commitments.
pub(super) fn split<C: Curve>(
    secret: &C::Scalar,
    t: u16,
    members: &BTreeSet<MemberId>,
    rng: &mut impl TryCryptoRng,
) -> Result<Split<C>, DealError> {
    let mut rng = ErrorLatchingRng { rng, error: None };
    let mut intercept = IdentifierPrimeField(*secret);
    let ids = members.iter().map(|member| IdentifierPrimeField(identifier::<C>(*member)));

    // `None` selects the group's base point as the generator. `commitments` checks this.
    let split = Dealer::<C>::split_secret_with_participant_ids_iter_and_verifiers(
        t.into(),
        members.len(),
        &intercept,
        None,
        &mut rng,
        ids,
    );
    intercept.0.zeroize();

    if let Some(error) = rng.error {
        return Err(DealError::Randomness(error));
    }
    let (shares, verifiers) = split.map_err(DealError::Sharing)?;
    let commitments = commitments(&shares, &verifiers).map_err(DealError::Sharing)?;
    Ok(Split { shares, commitments })
}

/// Verifies the generator and every share, and returns the commitments.
fn commitments<C: Curve>(
    shares: &ZeroizingShares<C>,
    verifiers: &impl FeldmanVerifierSet<Share<C>, Verifier<C>>,
) -> Result<Vec<C::Point>, Error> {
    if verifiers.generator().0.into() != C::Point::generator() {
        return Err(Error::InvalidGenerator("not the base point of the group"));
    }

    for share in &shares.0 {
        verifiers.verify_share(share)?;
    }

    Ok(verifiers.verifiers().iter().map(|point| point.0.into()).collect())
}

/// Configures the Feldman scheme of `vsss-rs` to use storage that is wiped on drop.
struct Dealer<C>(PhantomData<C>);

impl<C: Curve> Shamir<Share<C>> for Dealer<C> {
    type InnerPolynomial = ZeroizingShares<C>;
    type ShareSet = ZeroizingShares<C>;
}

impl<C: Curve> Feldman<Share<C>, Verifier<C>> for Dealer<C> {
    type VerifierSet = Vec<Verifier<C>>;
}

/// Storage for the polynomial's coefficients or for the shares. Wiped when dropped.
struct ZeroizingShares<C: Curve>(Vec<Share<C>>);

impl<C: Curve> Polynomial<Share<C>> for ZeroizingShares<C> {
    fn create(size_hint: usize) -> Self {
        Self(vec![Share::<C>::default(); size_hint])
    }

    fn coefficients(&self) -> &[Share<C>] {
        &self.0
    }

    fn coefficients_mut(&mut self) -> &mut [Share<C>] {
        &mut self.0
    }
}

impl<C: Curve> WriteableShareSet<Share<C>> for ZeroizingShares<C> {
    fn create(size_hint: usize) -> Self {
        Self(vec![Share::<C>::default(); size_hint])
    }
}

impl<C: Curve> AsRef<[Share<C>]> for ZeroizingShares<C> {
    fn as_ref(&self) -> &[Share<C>] {
        &self.0
    }
}

impl<C: Curve> AsMut<[Share<C>]> for ZeroizingShares<C> {
    fn as_mut(&mut self) -> &mut [Share<C>] {
        &mut self.0
    }
}

impl<C: Curve> Drop for ZeroizingShares<C> {
    fn drop(&mut self) {
        for share in &mut self.0 {
            // The library keeps the polynomial's higher coefficients in the identifiers.
            share.identifier.0.zeroize();
            share.value.0.zeroize();
        }
    }
}

/// Adapts a fallible random number generator for a library that needs an infallible one. It records
/// any failure, and the caller must then discard the library's output.
struct ErrorLatchingRng<'a, R> {
    rng: &'a mut R,
    error: Option<String>,
}

impl<R: TryCryptoRng> ErrorLatchingRng<'_, R> {
    fn unwrap_or_record<T: Default>(&mut self, drawn: Result<T, R::Error>) -> T {
        drawn.unwrap_or_else(|error| {
            self.error = Some(error.to_string());
            T::default()
        })
    }
}

impl<R: TryCryptoRng> TryRng for ErrorLatchingRng<'_, R> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        let drawn = self.rng.try_next_u32();
        Ok(self.unwrap_or_record(drawn))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        let drawn = self.rng.try_next_u64();
        Ok(self.unwrap_or_record(drawn))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        let drawn = self.rng.try_fill_bytes(bytes);
        self.unwrap_or_record(drawn);
        Ok(())
    }
}

impl<R: TryCryptoRng> TryCryptoRng for ErrorLatchingRng<'_, R> {}
