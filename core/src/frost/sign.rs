//! Round two: one cosigner's signature share (RFC 9591 §5.2).

use super::{FrostError, Nonces, RawShare, SigningPackage, SigningShare};
use crate::types::MemberId;
use crate::wipe::with_wiped_signing_stack;

/// Computes `me`'s signature share for the package. Consumes the nonces even if it fails (I4).
///
/// The share is z = d + ρe + λcs, with the nonces d and e, the binding factor ρ, the Lagrange
/// coefficient λ, the challenge c and the key share s. The secrets d, e and s are multiplied
/// and added in constant time, and then wiped. The caller must check the number of signers, because
/// this function does not know the threshold.
///
/// # Errors
/// [`FrostError::NotASigner`]; [`FrostError::OtherCommitment`] unless the package holds exactly
/// these nonces' commitment under `me`.
pub fn sign(
    nonces: Nonces,
    me: MemberId,
    share: &SigningShare,
    package: &SigningPackage,
) -> Result<RawShare, FrostError> {
    let signer = package.signer(me)?;
    let named = signer.commitment().raw();
    let own = nonces.commitment();
    if named != own {
        return Err(FrostError::OtherCommitment {
            member: me,
            named: Box::new(named),
            own: Box::new(own),
        });
    }

    Ok(with_wiped_signing_stack(|| {
        let nonce = nonces.binding() * signer.binding_factor() + nonces.hiding();
        RawShare((nonce + share.scalar() * signer.weight()).to_bytes())
    }))
}
