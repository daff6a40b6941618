//! The one place that knows `vsss-rs`: Shamir's sharing with Feldman's commitments.
//!
//! Its values can be copied and printed and do not wipe themselves. So it is made to keep them in
//! storage of ours that does, and none of them leaves this file; what remains are copies on the
//! stack of a process that ends soon. Nothing of it is trusted: `deal` checks all that it returns.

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

/// A secret, split.
pub(super) struct Split<C: Curve> {
    shares: Wiped<C>,
    /// The polynomial's coefficients times the base point, that of the secret first.
    pub(super) commitments: Vec<C::Point>,
}

impl<C: Curve> Split<C> {
    /// Identifier and value of each share.
    pub(super) fn shares(&self) -> impl Iterator<Item = (&C::Scalar, &C::Scalar)> {
        self.shares.0.iter().map(|share| (&share.identifier.0, &share.value.0))
    }
}

/// Splits `secret` among these members, and has the library check its own shares against its own commitments.
pub(super) fn split<C: Curve>(
    secret: &C::Scalar,
    t: u16,
    members: &BTreeSet<MemberId>,
    rng: &mut impl TryCryptoRng,
) -> Result<Split<C>, DealError> {
    let mut rng = Latch { rng, failed: None };
    let mut intercept = IdentifierPrimeField(*secret);
    let ids = members.iter().map(|member| IdentifierPrimeField(identifier::<C>(*member)));
    // The default generator is the group's base point, and the set that comes back says so.
    let split = Dealer::<C>::split_secret_with_participant_ids_iter_and_verifiers(
        t.into(),
        members.len(),
        &intercept,
        None,
        &mut rng,
        ids,
    );
    intercept.0.zeroize();
    if let Some(error) = rng.failed {
        return Err(DealError::Randomness(error));
    }
    let (shares, verifiers) = split.map_err(DealError::Sharing)?;
    let commitments = commitments(&shares, &verifiers).map_err(DealError::Sharing)?;
    Ok(Split { shares, commitments })
}

fn commitments<C: Curve>(
    shares: &Wiped<C>,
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

/// Feldman's scheme of `vsss-rs` over storage that wipes itself.
struct Dealer<C>(PhantomData<C>);

impl<C: Curve> Shamir<Share<C>> for Dealer<C> {
    type InnerPolynomial = Wiped<C>;
    type ShareSet = Wiped<C>;
}

impl<C: Curve> Feldman<Share<C>, Verifier<C>> for Dealer<C> {
    type VerifierSet = Vec<Verifier<C>>;
}

/// The polynomial's coefficients or the shares.
struct Wiped<C: Curve>(Vec<Share<C>>);

impl<C: Curve> Polynomial<Share<C>> for Wiped<C> {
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

impl<C: Curve> WriteableShareSet<Share<C>> for Wiped<C> {
    fn create(size_hint: usize) -> Self {
        Self(vec![Share::<C>::default(); size_hint])
    }
}

impl<C: Curve> AsRef<[Share<C>]> for Wiped<C> {
    fn as_ref(&self) -> &[Share<C>] {
        &self.0
    }
}

impl<C: Curve> AsMut<[Share<C>]> for Wiped<C> {
    fn as_mut(&mut self) -> &mut [Share<C>] {
        &mut self.0
    }
}

impl<C: Curve> Drop for Wiped<C> {
    fn drop(&mut self) {
        for share in &mut self.0 {
            // The library keeps the polynomial's higher coefficients in the identifiers.
            share.identifier.0.zeroize();
            share.value.0.zeroize();
        }
    }
}

/// Lets a generator that can fail serve a library that takes none: remembers the failure, and what
/// was made after it is thrown away.
struct Latch<'a, R> {
    rng: &'a mut R,
    failed: Option<String>,
}

impl<R: TryCryptoRng> Latch<'_, R> {
    fn keep<T: Default>(&mut self, drawn: Result<T, R::Error>) -> T {
        drawn.unwrap_or_else(|error| {
            self.failed = Some(error.to_string());
            T::default()
        })
    }
}

impl<R: TryCryptoRng> TryRng for Latch<'_, R> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        let drawn = self.rng.try_next_u32();
        Ok(self.keep(drawn))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        let drawn = self.rng.try_next_u64();
        Ok(self.keep(drawn))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        let drawn = self.rng.try_fill_bytes(bytes);
        self.keep(drawn);
        Ok(())
    }
}

impl<R: TryCryptoRng> TryCryptoRng for Latch<'_, R> {}
