//! The rule for everything that dials a node: **if it cannot get the node's votes signed, it does
//! not keep the connection.** A node uses one signer at a time, and tries the next one in its
//! backlog only when that connection ends.
//!
//! A cosigner and a relay each decide on a [`Response`], and this module carries it out.

use tokio::io::AsyncWrite;
use tokio::time::sleep;

use super::error::ConnectionError;
use super::messages::{REPLY_LINGER, write};

/// What becomes of a node's request. Messages have their length prefix.
#[derive(Debug, PartialEq, Eq)]
pub enum Response {
    Reply(Vec<u8>),
    /// The connection is closed without a reply, so the node retries with its next signer.
    LetGo,
    /// The connection is closed because the node belongs to another chain.
    OtherChain {
        /// The reply to send before closing. See [`Self::other_chain`].
        error: Option<Vec<u8>>,
    },
}

impl Response {
    /// Only a request for the public key gets the error, which a starting node prints. A vote would
    /// be lost, because a node does not retry after an error.
    pub fn other_chain(error: Vec<u8>, needs_signature: bool) -> Self {
        Self::OtherChain { error: (!needs_signature).then_some(error) }
    }

    /// An error means that the connection must be closed.
    pub(super) async fn send(
        self,
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), ConnectionError> {
        match self {
            Self::Reply(reply) => write(writer, &reply).await,
            Self::LetGo => Err(ConnectionError::CannotSign),
            Self::OtherChain { error } => {
                if let Some(error) = error {
                    write(writer, &error).await?;
                    sleep(REPLY_LINGER).await;
                }
                Err(ConnectionError::OtherChain)
            }
        }
    }
}

/// The chain of the node on one connection, which is the first chain that it names. A later request
/// for another chain is merely invalid, and no reason to let go.
#[derive(Default)]
pub(super) struct NodeChain(Option<String>);

impl NodeChain {
    /// Notes that a request names `chain`, and returns whether that is the node's own.
    pub(super) fn observe(&mut self, chain: &str) -> bool {
        self.0.get_or_insert_with(|| chain.to_owned()) == chain
    }
}
