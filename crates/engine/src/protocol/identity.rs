//! A cosigner's certificate and private key. Its peers pin the certificate's fingerprint, so no
//! certificate authority is needed.

use cosigner_core::types::CertificatePin;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ED25519, date_time_ymd};
use rustls::SignatureScheme;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

/// First byte of a saved identity.
const FORMAT: u8 = 1;

/// A self-signed Ed25519 certificate and its key. The certificate does not expire in practice,
/// because only a rotation or a membership change should end its validity.
pub struct Identity {
    certificate: CertificateDer<'static>,
    /// PKCS#8.
    key: Zeroizing<Vec<u8>>,
    /// The key in the form that rustls signs with. rustls does not wipe this copy.
    certified: CertifiedKey,
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot generate a new identity: {0}")]
    Generate(#[from] rcgen::Error),
    #[error("the saved identity is damaged. Restore it from a backup of the `keys` directory")]
    Damaged,
    #[error("the identity cannot be used for TLS: {0}")]
    Unusable(#[from] rustls::Error),
}

impl Identity {
    pub fn generate() -> Result<Self, IdentityError> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;

        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "cosigner");
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(4000, 1, 1);

        let certificate = params.self_signed(&key)?.der().clone();
        Self::new(certificate, Zeroizing::new(key.serialize_der()))
    }

    fn new(
        certificate: CertificateDer<'static>,
        key: Zeroizing<Vec<u8>>,
    ) -> Result<Self, IdentityError> {
        let chain = vec![certificate.clone()];
        let pkcs8 = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.to_vec()));
        let certified = CertifiedKey::from_der(chain, pkcs8, &ring::default_provider())?;
        Ok(Self { certificate, key, certified })
    }

    /// The certificate's fingerprint.
    pub fn pin(&self) -> CertificatePin {
        pin_of(&self.certificate)
    }

    /// The secret bytes for the keystore: format byte, length of the certificate (4 bytes,
    /// big-endian), certificate, PKCS#8 key.
    pub fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        let length = u32::try_from(self.certificate.len()).unwrap_or(u32::MAX);
        // Allocate the exact capacity: growing would leave copies of the key in memory.
        let total = 5 + self.certificate.len() + self.key.len();
        let mut bytes = Zeroizing::new(Vec::with_capacity(total));

        bytes.push(FORMAT);
        bytes.extend_from_slice(&length.to_be_bytes());
        bytes.extend_from_slice(&self.certificate);
        bytes.extend_from_slice(&self.key);
        bytes
    }

    /// Parses the output of [`Identity::to_bytes`]. Fails if the bytes are damaged, or if the key
    /// does not match the certificate.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, IdentityError> {
        let rest = bytes.strip_prefix(&[FORMAT]).ok_or(IdentityError::Damaged)?;
        let (length, rest) = rest.split_first_chunk::<4>().ok_or(IdentityError::Damaged)?;
        let length =
            usize::try_from(u32::from_be_bytes(*length)).map_err(|_| IdentityError::Damaged)?;
        let (certificate, key) = rest.split_at_checked(length).ok_or(IdentityError::Damaged)?;

        Self::new(CertificateDer::from(certificate.to_vec()), Zeroizing::new(key.to_vec()))
    }

    /// The certificate that the peers have pinned.
    pub(super) fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Signs with the certificate's key.
    pub(super) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let unusable = || rustls::Error::General("the identity is not an Ed25519 key".to_owned());
        let schemes = [SignatureScheme::ED25519];
        self.certified.key.choose_scheme(&schemes).ok_or_else(unusable)?.sign(message)
    }

    /// The form that rustls signs handshakes with.
    pub fn certified_key(&self) -> CertifiedKey {
        self.certified.clone()
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("pin", &self.pin()).finish_non_exhaustive()
    }
}

/// The fingerprint of a certificate, which is its SHA-256 hash.
pub fn pin_of(certificate: &CertificateDer<'_>) -> CertificatePin {
    CertificatePin(Sha256::digest(certificate).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trip_preserves_the_fingerprint() {
        let identity = Identity::generate().unwrap();
        let again = Identity::from_bytes(&identity.to_bytes()).unwrap();
        assert_eq!(again.pin(), identity.pin());
        assert_ne!(Identity::generate().unwrap().pin(), identity.pin());
    }

    #[test]
    fn truncated_identity_or_mismatched_key_is_rejected() {
        let one = Identity::generate().unwrap();
        let two = Identity::generate().unwrap();
        let bytes = one.to_bytes();

        for length in 0..bytes.len() {
            assert!(Identity::from_bytes(&bytes[..length]).is_err(), "{length} bytes");
        }

        let mixed = Identity { key: two.key, ..one };
        assert!(matches!(
            Identity::from_bytes(&mixed.to_bytes()),
            Err(IdentityError::Unusable(rustls::Error::InconsistentKeys(_)))
        ));
    }

    #[test]
    fn identity_debug_output_omits_the_private_key() {
        let identity = Identity::generate().unwrap();
        let printed = format!("{identity:?}");
        assert_eq!(printed, format!("Identity {{ pin: {}, .. }}", identity.pin()));
    }
}
