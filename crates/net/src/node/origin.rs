//! What a connection knows about a signing request beyond its signed fields. It affects the status,
//! the statistics and the history, but never what is signed.

use std::fmt;

use cosigner_core::types::{Algorithm, PublicKey};

use super::Relayed;

#[derive(Clone, Debug, Default)]
pub struct Origin {
    pub relayed: Option<Relayed>,
    pub other_validator: Option<OtherValidator>,
}

/// The address in a vote, if it belongs to another key. The node has that key from another signer,
/// and will reject our signature. The vote is still signed, so that a fork with its own form of
/// address cannot lose votes over this check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherValidator([u8; 20]);

impl OtherValidator {
    pub(super) fn detect(address: [u8; 20], key: &PublicKey) -> Option<Self> {
        let is_comparable = match key.algorithm() {
            Algorithm::Ed25519 | Algorithm::MlDsa65 => true,
            // These keys have several encodings, and chains differ in how they hash them.
            Algorithm::Secp256k1 | Algorithm::Secp256k1Eth | Algorithm::Bls12381 => false,
        };
        // Programs that are not nodes fill the field with one repeated byte.
        let is_placeholder = address == [address[0]; 20];

        (is_comparable && !is_placeholder && address != key.address()).then_some(Self(address))
    }
}

impl fmt::Display for OtherValidator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode_upper(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_cannot_be_ours_is_reported() {
        let key = PublicKey::ed25519([1; 32]);
        let other = PublicKey::ed25519([2; 32]).address();
        assert_eq!(OtherValidator::detect(other, &key), Some(OtherValidator(other)));
        for address in [key.address(), [0; 20], [0xad; 20]] {
            assert_eq!(OtherValidator::detect(address, &key), None);
        }

        let ambiguous = PublicKey::new(Algorithm::Secp256k1Eth, vec![2; 33]).unwrap();
        assert_eq!(OtherValidator::detect(other, &ambiguous), None);
    }
}
