//! The TLS certificate and private key of the gRPC service.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::UnixMillis;
use rustls::Error;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use webpki::{EndEntityCert, KeyUsage};

use crate::backend::{SecretFileError, read_secret_file};

/// The maximum size of the private key file.
const MAX_KEY_FILE_BYTES: usize = 64 * 1024;

#[derive(Clone)]
pub struct ServiceIdentity(Arc<CertifiedKey>);

#[derive(Debug, thiserror::Error)]
pub enum ServiceIdentityError {
    #[error("{path}: {source}", path = path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Key(#[from] SecretFileError),
    #[error(
        "{path}: no PEM {what} found. Put the service's {what} there, in the PEM format that \
         openssl writes",
        path = path.display()
    )]
    Pem { path: PathBuf, what: &'static str },
    #[error(
        "{path}: this key cannot be used for TLS with the service's certificate: \
         {source}",
        path = path.display()
    )]
    Unusable { path: PathBuf, source: Error },
}

impl ServiceIdentity {
    /// Reads the certificate chain and the private key, both in PEM. An [`ServiceIdentityError`] never
    /// includes any part of the key.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, ServiceIdentityError> {
        let pem_error =
            |path: &Path, what| ServiceIdentityError::Pem { path: path.to_owned(), what };
        let text = std::fs::read(certificate).map_err(|source| ServiceIdentityError::Read {
            path: certificate.to_owned(),
            source,
        })?;
        let chain: Vec<_> = CertificateDer::pem_slice_iter(&text)
            .collect::<Result<_, _>>()
            .map_err(|_| pem_error(certificate, "certificate"))?;
        if chain.is_empty() {
            return Err(pem_error(certificate, "certificate"));
        }

        let secret = read_secret_file(key, "service's private key", MAX_KEY_FILE_BYTES)?;
        let secret = PrivateKeyDer::from_pem_slice(&secret);
        let secret = secret.map_err(|_| pem_error(key, "private key"))?;

        let certified = CertifiedKey::from_der(chain, secret, &ring::default_provider());
        let unusable = |source| ServiceIdentityError::Unusable { path: key.to_owned(), source };
        Ok(Self(Arc::new(certified.map_err(unusable)?)))
    }

    pub fn certified_key(&self) -> CertifiedKey {
        CertifiedKey::clone(&self.0)
    }

    /// Returns a warning for the operator if the certificate has expired or expires within 30 days.
    pub fn expiry_warning(&self, now: UnixMillis) -> Option<String> {
        const DAY: u64 = 86_400;
        let certificate = EndEntityCert::try_from(self.0.cert.first()?).ok()?;
        let now = now.0 / 1000;
        let soon = UnixTime::since_unix_epoch(Duration::from_secs(now.saturating_add(30 * DAY)));

        // webpki checks the dates before it searches for an issuer, so no trust anchors are needed.
        let checked =
            certificate.verify_for_usage(&[], &[], &[], soon, KeyUsage::server_auth(), None, None);
        let Err(webpki::Error::CertExpired { not_after, .. }) = checked else { return None };

        Some(match not_after.as_secs().checked_sub(now) {
            Some(left) => format!(
                "the [service] certificate expires in {} days, after which clients will reject it",
                left / DAY
            ),
            None => "the [service] certificate has expired, so clients are rejecting it".to_owned(),
        })
    }
}

impl std::fmt::Debug for ServiceIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServiceIdentity").finish_non_exhaustive()
    }
}
