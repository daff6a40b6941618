//! This member's identity and member list, and the limits of all connections.

use std::sync::Arc;
use std::time::Duration;

use rustls::version::TLS13;
use tokio::sync::watch;
use tracing::info;

use super::tls::{self, Expected, Pinned};
use crate::protocol::{Certificates, Hello, Identity};
use crate::types::{CertificatePin, Cluster, Edition, Member, MemberId};

/// How often HTTP/2 pings are sent, also on an idle connection.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a ping may stay unanswered. A dead connection is noticed within 3 s.
pub(super) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of the TCP and TLS handshakes together, on either side.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Flow-control window, in bytes. A precommit with two extensions of the greatest length fits into
/// it, so it needs no extra round trip.
pub(super) const WINDOW_BYTES: u32 = 3 << 20;

#[derive(Debug)]
pub struct Setup {
    pub me: MemberId,
    /// The certificate and key that sign its incarnations: those of the member list, or what this machine began with
    /// when it took the place of a lost one.
    pub identity: Identity,
    /// What it shows the others instead, if it was renewed.
    pub renewed: Option<Identity>,
    /// The certificates that the others show now.
    pub certificates: watch::Sender<Certificates>,
    /// The member list, with the addresses that this one uses. Members join and leave while this one runs.
    pub cluster: watch::Sender<Arc<Cluster>>,
    /// This member's hello, when it began.
    pub hello: Hello,
}

/// Why this member cannot connect to the others at all.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("cosigner {0} is not in the member list")]
    NoSuchMember(MemberId),
    #[error(
        "this cosigner's certificate is {found}, but the member list has {expected} for cosigner \
         {me}. Its identity and cluster.toml belong to different cosigners or different key splits"
    )]
    OtherIdentity { me: MemberId, expected: CertificatePin, found: CertificatePin },
    #[error("the handshake was built from a different member list than the active one")]
    OtherHandshake,
    #[error("this cosigner's certificate and key cannot be used for TLS: {0}")]
    Tls(#[from] rustls::Error),
}

impl Setup {
    /// Refuses a setup that the other members would refuse.
    pub fn check(&self) -> Result<(), SetupError> {
        let me = self.me;
        let cluster = self.cluster.borrow();
        let listed = cluster.members().get(&me).ok_or(SetupError::NoSuchMember(me))?;
        let (expected, found) = (listed.certificate, self.identity.pin());
        // A machine that has replaced a lost one has an identity of its own.
        let is_own = |it: &Certificates| it.of(me).is_some_and(|own| own.has_had(found));
        if expected != found && !is_own(&self.certificates.borrow()) {
            return Err(SetupError::OtherIdentity { me, expected, found });
        }
        let hello = (self.hello.members, self.hello.serial);
        if hello != (cluster.members_hash(), cluster.serial()) {
            return Err(SetupError::OtherHandshake);
        }
        Ok(())
    }

    pub(super) fn listed(&self, peer: MemberId) -> Option<Member> {
        self.cluster.borrow().members().get(&peer).filter(|_| peer != self.me).cloned()
    }

    /// What it says first on a new stream. Members may have joined or left since this process began.
    pub(super) fn present_hello(&self) -> Hello {
        let Edition { serial, members: present } = Edition::of(&self.cluster.borrow());
        Hello { serial, present, ..self.hello.clone() }
    }

    pub(super) fn shown(&self) -> &Identity {
        self.renewed.as_ref().unwrap_or(&self.identity)
    }

    /// A member has greeted on a connection with this certificate, so its process uses it: one that
    /// it had before the renewal is refused from now on.
    pub(super) fn greeted(&self, member: MemberId, certificate: CertificatePin) {
        if self.certificates.send_if_modified(|known| known.used(member, certificate)) {
            info!(%member, %certificate,
                "peer is using its new certificate. Its previous certificate is no longer \
                 accepted");
        }
    }

    pub(super) fn server_tls(&self) -> Result<Arc<rustls::ServerConfig>, SetupError> {
        let certificates = self.certificates.subscribe();
        let pinned = Pinned { expected: Expected::OtherThan(self.me), certificates };
        Ok(tls::server_config(self.shown().certified_key(), &[&TLS13], pinned)?)
    }

    pub(super) fn client_tls(
        &self,
        peer: MemberId,
    ) -> Result<Arc<rustls::ClientConfig>, SetupError> {
        Ok(tls::client_config(self.shown(), peer, self.certificates.subscribe())?)
    }
}
