//! This cosigner's identity and member list, and the limits that apply to all peer connections.

use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::{CertificatePin, Cluster, Edition, Member, MemberId};
use cosigner_engine::log::info;
use cosigner_engine::protocol::{Certificates, Hello, Identity};
use rustls::version::TLS13;
use tokio::sync::watch;

use super::release::UnsupportedPeers;
use super::tls::{self, ExpectedPeer, PinnedCertificates};

/// An HTTP/2 ping is sent after this much silence. A healthy connection carries a message every
/// second, and so needs none.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(1100);
/// How long a ping may stay unanswered. A dead connection is noticed within 3 s.
pub(super) const KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1900);
/// Timeout of the TCP and TLS handshakes together, on either side.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The flow-control window. A precommit with two extensions of the maximum length fits into it, and
/// so needs no extra round trip.
pub(super) const WINDOW_BYTES: u32 = 3 << 20;

/// Everything that a cosigner needs to connect to its peers.
#[derive(Debug)]
pub struct Setup {
    pub me: MemberId,
    /// The certificate and key that sign this cosigner's incarnations. This is the identity in the
    /// member list, or the machine's own first identity if it replaced a lost machine.
    pub identity: Identity,
    /// The identity that is presented to peers instead, after a certificate rotation.
    pub rotated: Option<Identity>,
    /// The known certificates of all members.
    pub certificates: watch::Sender<Certificates>,
    /// The member list, with the addresses that this cosigner dials. Members can join and leave
    /// while it is running.
    pub cluster: watch::Sender<Arc<Cluster>>,
    /// This cosigner's hello, as of its startup.
    pub hello: Hello,
    pub unsupported: UnsupportedPeers,
}

/// Why this cosigner cannot connect to any peer.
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
    /// Refuses a setup that the peers would refuse.
    pub fn check(&self) -> Result<(), SetupError> {
        let me = self.me;
        let cluster = self.cluster.borrow();
        let listed = cluster.members().get(&me).ok_or(SetupError::NoSuchMember(me))?;
        let expected = listed.certificate;
        let found = self.identity.pin();

        // A machine that has replaced a lost one has its own identity, which is not in the list.
        let is_own = |known: &Certificates| known.get(me).is_some_and(|own| own.has_had(found));
        if expected != found && !is_own(&self.certificates.borrow()) {
            return Err(SetupError::OtherIdentity { me, expected, found });
        }

        let hello = (self.hello.members_hash, self.hello.serial);
        if hello != (cluster.members_hash(), cluster.serial()) {
            return Err(SetupError::OtherHandshake);
        }
        Ok(())
    }

    /// The member list entry of a peer. Returns `None` for this cosigner's own ID.
    pub(super) fn listed(&self, peer: MemberId) -> Option<Member> {
        if peer == self.me {
            return None;
        }
        self.cluster.borrow().members().get(&peer).cloned()
    }

    /// The hello for a new stream. It is rebuilt because members may have joined or left since
    /// startup.
    pub(super) fn current_hello(&self) -> Hello {
        let Edition { serial, members: member_ids } = Edition::from_cluster(&self.cluster.borrow());
        Hello { serial, member_ids, ..self.hello.clone() }
    }

    /// The identity that this cosigner presents in TLS handshakes.
    pub(super) fn presented_identity(&self) -> &Identity {
        self.rotated.as_ref().unwrap_or(&self.identity)
    }

    /// Records that a peer has sent its hello on a connection with this certificate, which proves
    /// that its running process uses the certificate. If that completes a rotation, the previous
    /// certificate is refused from now on.
    pub(super) fn record_hello(&self, member: MemberId, certificate: CertificatePin) {
        if self.certificates.send_if_modified(|known| known.record_use(member, certificate)) {
            info!(%member, %certificate,
                "peer is using its new certificate. Its previous certificate is no longer \
                 accepted");
        }
    }

    pub(super) fn server_tls(&self) -> Result<Arc<rustls::ServerConfig>, SetupError> {
        let certificates = self.certificates.subscribe();
        let pinned =
            PinnedCertificates { expected: ExpectedPeer::OtherThan(self.me), certificates };
        Ok(tls::server_config(self.presented_identity().certified_key(), &[&TLS13], pinned)?)
    }

    pub(super) fn client_tls(
        &self,
        peer: MemberId,
    ) -> Result<Arc<rustls::ClientConfig>, SetupError> {
        Ok(tls::client_config(self.presented_identity(), peer, self.certificates.subscribe())?)
    }
}
