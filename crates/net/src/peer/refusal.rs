//! Finds out whether a link is down because one side refuses the other's certificate.
//!
//! The check uses a separate probe connection, so the refused cosigner learns the reason too,
//! regardless of which side dials the link.

use std::time::Duration;

use cosigner_core::types::{MemberId, Refusal};
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::dial::{DialError, Dialer};
use super::setup::Setup;
use super::tls::{self, PinError, REPLACED_CERTIFICATE_ALERT};

/// A peer that refuses the connection does so within three round trips, including TCP's.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns `None` if both sides accept each other, or if the peer cannot be reached.
pub(super) async fn find(setup: &Setup, peer: MemberId) -> Option<Refusal> {
    let dialer = Dialer::new(setup, &setup.listed(peer)?).ok()?;

    let probe = async {
        match dialer.connect().await {
            // In TLS 1.3, the server checks the client's certificate after the client has finished
            // its handshake. It then either starts HTTP/2 or sends an alert.
            Ok(mut stream) => Some(match tls::alert(&stream.read_u8().await.err()?)? {
                REPLACED_CERTIFICATE_ALERT => Refusal::FormerThere,
                _ => Refusal::UnknownThere(setup.presented_identity().pin()),
            }),
            Err(DialError::Tls { error, .. }) => match tls::pin_error(&error)? {
                PinError::OtherServer { owner: Some(owner), .. } => {
                    Some(Refusal::OtherMember(owner))
                }
                PinError::OtherServer { found, .. } => Some(Refusal::UnknownHere(found)),
                PinError::Former { member, .. } => Some(Refusal::FormerHere(member)),
                PinError::UnknownPeer(_) | PinError::Chain => None,
            },
            Err(DialError::Tcp { .. } | DialError::Timeout { .. }) => None,
        }
    };

    timeout(PROBE_TIMEOUT, probe).await.ok().flatten()
}
