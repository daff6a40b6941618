//! What keeps a signer from its node, in the terms that `status` and `doctor` explain.

use std::io::ErrorKind;

use cosigner_engine::code_enum;

use super::dial::DialError;
use super::error::ConnectionError;
use crate::transport::noise::NoiseError;

code_enum! {
    /// Why the last attempt did not reach a node of the chain.
    pub enum NodeFault {
        /// The connection was refused, or the socket file does not exist.
        NotListening,
        /// There is no route or no answer, or the name does not resolve.
        Unreachable,
        /// The other end of a `noise://` address speaks another protocol.
        OtherProtocol,
        /// The other end does not have the peer ID that its address pins.
        OtherIdentity,
        /// The other end does not accept this signer's peer ID.
        IdentityRefused,
        RelayWithoutNode,
        OtherChain,
    }
}

/// How far an attempt has come. A fault stays until an attempt passes the stage that had failed,
/// so that it does not flicker with each redial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Dial,
    Handshake,
    Request,
}

impl NodeFault {
    /// `None` if the connection has merely ended.
    pub(super) fn from_error(error: &ConnectionError) -> Option<Self> {
        Some(match error {
            ConnectionError::Dial(DialError::Io(error))
                if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) =>
            {
                Self::NotListening
            }
            ConnectionError::Dial(_) => Self::Unreachable,
            ConnectionError::Noise(NoiseError::OtherPeer { .. }) => Self::OtherIdentity,
            ConnectionError::Noise(NoiseError::TooLong(_) | NoiseError::TooShort(_)) => {
                Self::OtherProtocol
            }
            ConnectionError::IdentityRejected { .. } => Self::IdentityRefused,
            ConnectionError::RelayWithoutNode => Self::RelayWithoutNode,
            ConnectionError::OtherChain => Self::OtherChain,
            _ => return None,
        })
    }

    pub(super) const fn stage(&self) -> Stage {
        match self {
            Self::NotListening | Self::Unreachable => Stage::Dial,
            Self::OtherChain => Stage::Request,
            _ => Stage::Handshake,
        }
    }
}
