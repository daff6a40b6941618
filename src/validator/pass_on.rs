//! Serves a node for a relay: answers its pings, and passes every other request on unchanged.

use std::convert::Infallible;
use std::sync::Arc;

use prost::Message as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::connection_log::ConnectionLog;
use super::control::{Commands, Entry};
use super::error::ConnectionError;
use super::run::maintain;
use super::serve::Serve;
use super::serve::{read, write};
use super::{Address, Control};
use crate::privval::noise::Identity;
use crate::privval::proto::{Message, message::Sum};
use crate::privval::{MessageReader, Reply};
use crate::signing::NodeEvent;
use crate::types::ChainId;

/// What a relay learns from its node.
#[derive(Debug)]
pub enum NodeActivity {
    Connected,
    Disconnected,
    /// The node sends no other request until this one is answered.
    Request {
        /// Valid protobuf, without its length prefix.
        message: Vec<u8>,
        needs_signature: bool,
        /// Takes the reply, with its length prefix.
        reply: oneshot::Sender<Vec<u8>>,
    },
}

/// Maintains a connection to a node as `run` does, and reports to `activity`.
pub async fn pass_on(
    chain: ChainId,
    address: Address,
    identity: Arc<Identity>,
    activity: UnboundedSender<NodeActivity>,
) {
    let log = ConnectionLog::new(chain.clone(), address.clone());
    maintain(&chain, address, Some(identity), PassOn { log, activity }, &Control::new()).await;
}

struct PassOn {
    log: ConnectionLog,
    activity: UnboundedSender<NodeActivity>,
}

impl PassOn {
    async fn answer<R: AsyncRead + Unpin>(
        &self,
        message: Vec<u8>,
        reader: &mut MessageReader<R>,
    ) -> Result<Vec<u8>, ConnectionError> {
        // A cosigner closes the connection on invalid protobuf, so that must not reach one.
        let decoded = Message::decode(message.as_slice());
        let needs_signature = match decoded
            .map_err(|error| ConnectionError::Malformed(error.into()))?
            .sum
        {
            Some(Sum::PingRequest(_)) => return Ok(Reply::Ping.encode()),
            Some(
                Sum::SignVoteRequest(_) | Sum::SignProposalRequest(_) | Sum::SignBytesRequest(_),
            ) => true,
            _ => false,
        };

        let (reply, mut answer) = oneshot::channel();
        // If the relay is stopping, `reply` is dropped, which is handled below.
        let _ = self.activity.send(NodeActivity::Request { message, needs_signature, reply });

        // A node that restarts waits only 3 s for its signer, so notice its exit at once.
        let answer = tokio::select! {
            answer = &mut answer => answer,
            has_more = reader.begun() => match has_more? {
                true => answer.await,
                false => return Err(ConnectionError::Closed),
            },
        };
        answer.map_err(|_| ConnectionError::Shutdown)
    }
}

impl Serve for PassOn {
    fn log(&mut self) -> &mut ConnectionLog {
        &mut self.log
    }

    fn report(&self, event: NodeEvent) {
        if event == NodeEvent::Closed {
            // The receiver is gone if the relay is stopping.
            let _ = self.activity.send(NodeActivity::Disconnected);
        }
    }

    async fn serve<R, W>(
        &mut self,
        (commands, _): (&mut Commands, &Entry),
        reader: &mut MessageReader<R>,
        writer: &mut W,
        first: Vec<u8>,
    ) -> Result<Infallible, ConnectionError>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        self.log.connected();
        self.activity.send(NodeActivity::Connected).map_err(|_| ConnectionError::Shutdown)?;

        let mut message = first;
        loop {
            let reply = self.answer(message, reader).await?;
            write(writer, &reply).await?;
            self.log.answered();

            yield_now().await;
            message = read(commands, reader).await?;
        }
    }
}
