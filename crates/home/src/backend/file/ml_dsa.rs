//! An ML-DSA-65 private key in the packed form of FIPS 204: ρ, K, tr, s1, s2, t0.

use cosigner_core::types::{Algorithm, PublicKey};
use ml_dsa::{ExpandedSigningKey, ExpandedSigningKeyBytes, MlDsa65};
use zeroize::Zeroize as _;

pub(super) const PACKED_BYTES: usize = 4032;

/// The offset of s1 and s2, after ρ, K and tr.
const COEFFICIENTS_OFFSET: usize = 32 + 32 + 64;
/// The size of s1 and s2: five and six polynomials, each with 256 coefficients of 4 bits.
const COEFFICIENTS_BYTES: usize = (5 + 6) * 128;
/// A coefficient x from −4 to 4 is stored as 4 − x.
const MAX_COEFFICIENT: u8 = 8;

/// A private key. It is wiped when dropped (ml-dsa, feature `zeroize`).
pub(super) struct MlDsaSecret(ExpandedSigningKey<MlDsa65>);

impl MlDsaSecret {
    /// Returns `None` if the bytes cannot be a key. A tr or t0 that does not match the rest is not
    /// detected here, and shows only when a signature fails to verify.
    pub(super) fn from_packed(packed: &[u8]) -> Option<Self> {
        let coefficients = packed.get(COEFFICIENTS_OFFSET..)?.get(..COEFFICIENTS_BYTES)?;
        // The arithmetic relies on this range, so check it first.
        if coefficients
            .iter()
            .any(|byte| byte & 15 > MAX_COEFFICIENT || byte >> 4 > MAX_COEFFICIENT)
        {
            return None;
        }

        let mut array = ExpandedSigningKeyBytes::<MlDsa65>::try_from(packed).ok()?;
        #[expect(deprecated, reason = "CometBFT keeps the packed key, and not its seed")]
        let key = ExpandedSigningKey::from_expanded(&array);
        array.as_mut_slice().zeroize();
        Some(Self(key))
    }

    pub(super) fn public_key(&self) -> Option<PublicKey> {
        let encoded = self.0.verifying_key().encode();
        PublicKey::new(Algorithm::MlDsa65, encoded.as_slice()).ok()
    }

    /// Signs with the deterministic variant and an empty context. Returns `None` if the parts of
    /// the key do not belong together.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let signature = self.0.sign_deterministic(message, &[]).ok()?;
        Some(signature.encode().as_slice().to_vec())
    }
}
