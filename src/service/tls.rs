//! TLS for the service: its own certificate, and the check of its callers' certificates.
//!
//! A caller is identified by its certificate's fingerprint. Issuers, names and dates are not
//! checked.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, Error, ServerConfig};
use webpki::{EndEntityCert, KeyUsage};

use super::callers::Callers;
use crate::backend::{SecretFileError, read_secret_file};
use crate::peer;
use crate::protocol::pin_of;
use crate::types::{CertificatePin, UnixMillis};

/// The maximum size of the private key file.
const MAX_KEY_FILE_BYTES: usize = 64 * 1024;

#[derive(Clone)]
pub struct Identity(Arc<CertifiedKey>);

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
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

impl Identity {
    /// Reads the certificate chain and the private key, both in PEM. An [`IdentityError`] never
    /// includes any part of the key.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, IdentityError> {
        let pem_error = |path: &Path, what| IdentityError::Pem { path: path.to_owned(), what };
        let text = std::fs::read(certificate)
            .map_err(|source| IdentityError::Read { path: certificate.to_owned(), source })?;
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
        let unusable = |source| IdentityError::Unusable { path: key.to_owned(), source };
        Ok(Self(Arc::new(certified.map_err(unusable)?)))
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

    /// Builds the server's TLS settings from the permitted callers of all keys.
    pub(super) fn server_config<'c>(
        &self,
        callers: impl IntoIterator<Item = &'c Callers>,
    ) -> Result<Arc<ServerConfig>, Error> {
        let mut known = KnownCallers::default();
        for callers in callers {
            match callers {
                Callers::Any => known.any_caller = true,
                Callers::Pinned(pins) => known.pins.extend(pins),
            }
        }

        peer::server_config(CertifiedKey::clone(&self.0), &[&TLS13, &TLS12], known)
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

/// Checks callers in the handshake. Each call then checks which keys its caller may use.
#[derive(Debug, Default)]
struct KnownCallers {
    pins: BTreeSet<CertificatePin>,
    /// Whether any key permits every caller, in which case unknown callers pass the handshake.
    any_caller: bool,
}

impl peer::CallerPolicy for KnownCallers {
    type Refused = CertificateError;

    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        _issuers: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        if self.any_caller || self.pins.contains(&pin_of(certificate)) {
            return Ok(());
        }
        Err(CertificateError::ApplicationVerificationFailure)
    }

    fn may_use_tls12(&self) -> bool {
        true
    }

    fn requests_certificate(&self) -> bool {
        !self.pins.is_empty()
    }

    fn requires_certificate(&self) -> bool {
        !self.any_caller
    }
}
