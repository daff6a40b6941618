//! TLS for the service: the check of its callers' certificates.
//!
//! A caller is identified by its certificate's fingerprint. Issuers, names and dates are not
//! checked.

use std::collections::BTreeSet;
use std::sync::Arc;

use cosigner_core::types::CertificatePin;
use cosigner_engine::protocol::pin_of;
use cosigner_home::config::Callers;
use cosigner_home::identities::ServiceIdentity;
use cosigner_net::peer;
use rustls::pki_types::CertificateDer;
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, Error, ServerConfig};

/// Builds the server's TLS settings from the permitted callers of all keys.
pub(super) fn server_config<'c>(
    identity: &ServiceIdentity,
    callers: impl IntoIterator<Item = &'c Callers>,
) -> Result<Arc<ServerConfig>, Error> {
    let mut known = KnownCallers::default();
    for callers in callers {
        match callers {
            Callers::Any => known.any_caller = true,
            Callers::Pinned(pins) => known.pins.extend(pins),
        }
    }

    peer::server_config(identity.certified_key(), &[&TLS13, &TLS12], known)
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
