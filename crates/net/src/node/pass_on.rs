//! Serves a node for a relay: answers its pings, and passes every other request on unchanged.

use std::convert::Infallible;
use std::sync::Arc;

use cosigner_core::privval::Reply;
use cosigner_core::privval::proto::Message;
use cosigner_core::privval::proto::message::Sum;
use cosigner_core::types::ChainId;
use cosigner_engine::log::info;
use cosigner_engine::signing::NodeEvent;
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{oneshot, watch};
use tokio::task::yield_now;

use super::connection_log::ConnectionLog;
use super::control::{Commands, Entry};
use super::error::ConnectionError;
use super::give_way::{Doubt, give_way};
use super::let_go::{NodeChain, Response};
use super::messages::read;
use super::run::maintain;
use super::serve::Serve;
use super::{Address, Control};
use crate::transport::MessageReader;
use crate::transport::noise::Identity;

/// What a relay learns from its node.
#[derive(Debug)]
pub enum NodeActivity {
    /// The node is listening, but is using another signer.
    Waiting,
    Connected,
    Disconnected,
    /// The node sends no other request until this one is answered.
    Request {
        /// Valid protobuf, without its length prefix.
        message: Vec<u8>,
        needs_signature: bool,
        /// Whether the request names the chain that the node belongs to.
        names_own_chain: bool,
        response: oneshot::Sender<Response>,
    },
}

/// Maintains a connection to a node as `run` does, but only while `is_wanted`. Reports to
/// `activity`, and updates `doubt` whenever the cosigners show whose node it is.
pub async fn pass_on(
    chain: ChainId,
    address: Address,
    identity: Arc<Identity>,
    mut is_wanted: watch::Receiver<bool>,
    doubt: watch::Sender<Option<Doubt>>,
    activity: UnboundedSender<NodeActivity>,
) {
    let control = Control::new();
    let new_log = || ConnectionLog::new(chain.clone(), address.clone());
    let mut server = PassOn { log: new_log(), activity, doubt };
    loop {
        info!(%chain, validator = %address, "not dialling the node until a cosigner is connected");
        if let Some(doubt) = server.doubt() {
            give_way(&address, doubt, || *is_wanted.borrow()).await;
        }
        if is_wanted.wait_for(|is_wanted| *is_wanted).await.is_err() {
            return;
        }

        server.log = new_log();
        let identity = Some(Arc::clone(&identity));
        tokio::select! {
            () = maintain(&chain, address.clone(), identity, &mut server, &control) => {}
            _ = is_wanted.wait_for(|is_wanted| !is_wanted) => {}
        }
        server.report(NodeEvent::Closed);
    }
}

struct PassOn {
    log: ConnectionLog,
    activity: UnboundedSender<NodeActivity>,
    doubt: watch::Sender<Option<Doubt>>,
}

impl PassOn {
    fn set_doubt(&self, doubt: Option<Doubt>) {
        self.doubt.send_if_modified(|old| std::mem::replace(old, doubt) != doubt);
    }

    async fn answer<R: AsyncRead + Unpin>(
        &mut self,
        message: Vec<u8>,
        node_chain: &mut NodeChain,
        reader: &mut MessageReader<R>,
    ) -> Result<Response, ConnectionError> {
        // A cosigner closes the connection on invalid protobuf, so that must not reach one.
        let decoded = Message::decode(message.as_slice())
            .map_err(|error| ConnectionError::Malformed(error.into()))?;
        let (needs_signature, chain) = match decoded.sum {
            Some(Sum::PingRequest(_)) => return Ok(Response::Reply(Reply::Ping.encode())),
            Some(Sum::PubKeyRequest(request)) => (false, Some(request.chain_id)),
            Some(Sum::SignVoteRequest(request)) => (true, Some(request.chain_id)),
            Some(Sum::SignProposalRequest(request)) => (true, Some(request.chain_id)),
            Some(Sum::SignBytesRequest(_)) => (true, None),
            _ => (false, None),
        };
        let chain = chain.and_then(|chain| ChainId::new(chain).ok());
        let names_own_chain = chain.is_some_and(|chain| node_chain.observe(chain.as_str()));

        let (response, mut answer) = oneshot::channel();
        let request = NodeActivity::Request { message, needs_signature, names_own_chain, response };
        // If the relay is stopping, `response` is dropped, which is handled below.
        let _ = self.activity.send(request);

        // A node that restarts waits only 3 s for its signer, so notice its exit at once.
        let answer = tokio::select! {
            answer = &mut answer => answer,
            has_more = reader.begun() => match has_more? {
                true => answer.await,
                false => return Err(ConnectionError::Closed),
            },
        };
        let response = answer.map_err(|_| ConnectionError::Shutdown)?;
        match response {
            Response::OtherChain { .. } => self.set_doubt(Some(Doubt::OtherChain)),
            Response::Reply(_) if names_own_chain => self.set_doubt(None),
            Response::Reply(_) | Response::LetGo => {}
        }
        Ok(response)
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

    fn doubt(&self) -> Option<Doubt> {
        *self.doubt.borrow()
    }

    fn on_waiting(&mut self) {
        self.log.waiting();

        // Do not report `waiting` while the node at this address belongs to another chain.
        if self.doubt() != Some(Doubt::OtherChain) {
            let _ = self.activity.send(NodeActivity::Waiting);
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
        let mut node_chain = NodeChain::default();
        loop {
            self.answer(message, &mut node_chain, reader).await?.send(writer).await?;
            self.log.answered();

            yield_now().await;
            message = read(commands, reader).await?;
        }
    }
}
