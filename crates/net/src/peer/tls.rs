//! Mutual TLS 1.3 between cosigners. Both sides present a certificate, and only pinned certificates
//! are accepted.
//!
//! Issuers, names and dates are not checked. A certificate is valid if its fingerprint is accepted
//! for a member at the time of the connection, and the peer proves that it has the private key.
//! Sessions are never resumed, so every connection is checked.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use cosigner_core::types::{CertificatePin, MemberId};
use cosigner_engine::protocol::{Certificates, Identity, pin_of};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName,
    Error, OtherError, PeerIncompatible, ServerConfig, SignatureScheme, SupportedProtocolVersion,
};
use tokio::sync::watch;

const HTTP2: &[u8] = b"h2";

/// The alert for a replaced certificate. Other refused certificates get `certificate_unknown`.
pub(super) const REPLACED_CERTIFICATE_ALERT: AlertDescription = AlertDescription::HandshakeFailure;

/// Why a peer's certificate was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PinError {
    #[error(
        "the peer presented certificate {found}, expected {expected}. {}",
        remedy(*member, *owner, *found)
    )]
    OtherServer {
        member: MemberId,
        expected: CertificatePin,
        found: CertificatePin,
        owner: Option<MemberId>,
    },
    #[error(
        "the peer's certificate {0} does not belong to another cosigner in this cluster. If a \
         cosigner is joining or rotating its certificate, approve the change on this cosigner. \
         For a rotation without a pending proposal, use `cosigner certificate accept`. See \
         docs/membership.md#approve-a-change"
    )]
    UnknownPeer(CertificatePin),
    /// The member has rotated this certificate, or has left the cluster.
    #[error(
        "{found} is the former certificate of member {member} and has been rotated. Either the \
         peer is running from an old copy of that home directory, or someone else has the old \
         certificate's key"
    )]
    Former { member: MemberId, found: CertificatePin },
    /// More than one certificate was sent. A pinned certificate needs no issuers.
    #[error("the peer sent a certificate chain instead of a single certificate")]
    Chain,
}

fn remedy(member: MemberId, owner: Option<MemberId>, found: CertificatePin) -> String {
    match owner {
        Some(owner) => format!(
            "That certificate belongs to cosigner {owner}. Correct the address of cosigner {member}"
        ),
        None => format!(
            "If cosigner {member} itself shows the presented fingerprint, the certificate was \
             rotated. In that case, run `cosigner certificate accept {member} {found}` on this \
             cosigner. See docs/operation.md#rotate-a-certificate"
        ),
    }
}

/// Decides which certificates a server accepts from its callers.
pub trait CallerPolicy: Debug + Send + Sync + 'static {
    type Refused: Into<Error>;

    /// Checks a caller's certificate, and the issuer certificates that it sent.
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
    ) -> Result<(), Self::Refused>;

    /// Whether callers may use TLS 1.2.
    fn may_use_tls12(&self) -> bool {
        false
    }

    /// Whether callers are asked for a certificate.
    fn requests_certificate(&self) -> bool {
        true
    }

    /// Whether callers without a certificate are refused.
    fn requires_certificate(&self) -> bool {
        true
    }
}

/// Accepts the certificates that are currently valid for members, from both servers and clients.
#[derive(Debug)]
pub(super) struct PinnedCertificates {
    pub(super) expected: ExpectedPeer,
    pub(super) certificates: watch::Receiver<Certificates>,
}

/// Which member may be at the other end.
#[derive(Clone, Copy, Debug)]
pub(super) enum ExpectedPeer {
    Member(MemberId),
    /// Any member except this ID, which is the listening cosigner's own.
    OtherThan(MemberId),
}

/// Checks that the peer's certificate is accepted, and that the peer has its private key.
#[derive(Debug)]
struct Verifier<C> {
    policy: C,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Configures a server that authenticates its callers by their certificates.
pub fn server_config(
    key: CertifiedKey,
    versions: &[&'static SupportedProtocolVersion],
    callers: impl CallerPolicy,
) -> Result<Arc<ServerConfig>, Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_protocol_versions(versions)?
        .with_client_cert_verifier(Arc::new(Verifier::new(callers)))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));

    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config.alpn_protocols = vec![HTTP2.to_vec()];
    Ok(Arc::new(config))
}

/// Configures a client that accepts only the certificates of the member `server`.
pub fn client_config(
    identity: &Identity,
    server: MemberId,
    certificates: watch::Receiver<Certificates>,
) -> Result<Arc<ClientConfig>, Error> {
    let key = SingleCertAndKey::from(identity.certified_key());
    let pinned = PinnedCertificates { expected: ExpectedPeer::Member(server), certificates };

    let mut config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(pinned)))
        .with_client_cert_resolver(Arc::new(key));

    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = false;
    config.alpn_protocols = vec![HTTP2.to_vec()];
    Ok(Arc::new(config))
}

impl CallerPolicy for PinnedCertificates {
    type Refused = PinError;

    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
    ) -> Result<(), PinError> {
        let found = pin_of(certificate);
        if !issuers.is_empty() {
            return Err(PinError::Chain);
        }

        let certificates = self.certificates.borrow();
        if let Some(member) = certificates.previous_owner(found) {
            return Err(PinError::Former { member, found });
        }

        match self.expected {
            ExpectedPeer::Member(member) if certificates.accepts(member, found) => Ok(()),
            ExpectedPeer::Member(member) => Err(match certificates.current(member) {
                Some(expected) => {
                    let owner = certificates.member_by_pin(found);
                    PinError::OtherServer { member, expected, found, owner }
                }
                None => PinError::UnknownPeer(found),
            }),
            ExpectedPeer::OtherThan(me) => match certificates.member_by_pin(found) {
                Some(caller) if caller != me || certificates.accepts_visitors() => Ok(()),
                _ => Err(PinError::UnknownPeer(found)),
            },
        }
    }
}

impl<C> Verifier<C> {
    fn new(policy: C) -> Self {
        let algorithms = ring::default_provider().signature_verification_algorithms;
        Self { policy, algorithms }
    }
}

impl From<PinError> for Error {
    /// The error variant selects the TLS alert, which is all that the refused side receives. See
    /// [`REPLACED_CERTIFICATE_ALERT`].
    fn from(error: PinError) -> Self {
        let other = OtherError(Arc::new(error));
        match error {
            PinError::Former { .. } => Self::Other(other),
            _ => CertificateError::Other(other).into(),
        }
    }
}

impl ServerCertVerifier for Verifier<PinnedCertificates> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.policy.check(certificate, issuers)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls13_signature(self, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl<C: CallerPolicy> ClientCertVerifier for Verifier<C> {
    fn offer_client_auth(&self) -> bool {
        self.policy.requests_certificate()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.policy.requires_certificate()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.policy.check(certificate, issuers).map_err(Into::into)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !self.policy.may_use_tls12() {
            return Err(PeerIncompatible::Tls12NotOffered.into());
        }
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Fragments of the library errors that mean that the peer's process is gone.
const CONNECTION_LOST_MARKERS: [&str; 4] =
    ["close_notify", "connection reset", "broken pipe", "unexpected end of file"];

/// Replaces a library's message about a lost connection with a clearer one.
pub(super) fn simplify_message(text: String) -> String {
    let lowercase = text.to_ascii_lowercase();
    if CONNECTION_LOST_MARKERS.iter().any(|marker| lowercase.contains(marker)) {
        "connection lost (the peer stopped, was killed or became unreachable)".to_owned()
    } else {
        text
    }
}

/// Why this cosigner refused a certificate, if that is why the handshake failed.
pub(super) fn pin_error(error: &io::Error) -> Option<PinError> {
    match error.get_ref()?.downcast_ref()? {
        Error::InvalidCertificate(CertificateError::Other(cause)) | Error::Other(cause) => {
            cause.0.downcast_ref().copied()
        }
        _ => None,
    }
}

/// The alert with which the peer ended a connection.
pub(super) fn alert(error: &io::Error) -> Option<AlertDescription> {
    match error.get_ref()?.downcast_ref()? {
        Error::AlertReceived(alert) => Some(*alert),
        _ => None,
    }
}

/// The certificate that a dialled server presented instead of the pinned one, if that is why the
/// handshake failed.
pub fn other_certificate(error: &io::Error) -> Option<CertificatePin> {
    match pin_error(error)? {
        PinError::OtherServer { found, .. } | PinError::Former { found, .. } => Some(found),
        _ => None,
    }
}

/// Explains why a TLS handshake failed. The text includes the fingerprint of a refused certificate.
pub(super) fn explain(error: &io::Error) -> String {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match tls {
        Some(Error::InvalidCertificate(CertificateError::Other(cause)) | Error::Other(cause)) => {
            cause.0.to_string()
        }
        Some(Error::AlertReceived(alert)) => format!(
            "the peer rejected this cosigner's certificate or handshake (fatal alert {alert:?}). \
             Check that the peer's member list has this cosigner's certificate. If the peer missed \
             a certificate rotation, run `cosigner certificate accept` on the peer"
        ),
        Some(other) => other.to_string(),
        None => simplify_message(error.to_string()),
    }
}
