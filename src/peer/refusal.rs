//! Why there is no link to a member that runs: one side refuses the other. Found by a connection that is used for nothing else,
//! so that the member that is refused knows it, too, whichever of the two dials their link.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::dial::{DialError, Dialer};
use super::setup::Setup;
use super::tls::{self, FORMER_CERTIFICATE, PinError};
use crate::types::{MemberId, Refusal};

/// A member that refuses does so within two round trips.
const PATIENCE: Duration = Duration::from_secs(1);

/// `None` if the member accepts this node, or cannot be reached.
pub(super) async fn find(setup: &Setup, peer: MemberId) -> Option<Refusal> {
    let dialer = Dialer::new(setup, &setup.listed(peer)?).ok()?;
    let found = async {
        match dialer.connect().await {
            // In TLS 1.3 a server checks its caller last. It begins HTTP/2 then, or sends an alert.
            Ok(mut stream) => Some(match tls::alert(&stream.read_u8().await.err()?)? {
                FORMER_CERTIFICATE => Refusal::FormerThere,
                _ => Refusal::UnknownThere(setup.shown().pin()),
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
    timeout(PATIENCE, found).await.ok().flatten()
}
