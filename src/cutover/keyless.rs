//! Tells a starting node its public key, so that it can start before the key is active.
//!
//! A node exits unless a signer answers within 3 s, but a staged key dials no node. This signer has
//! only the public key. It never refuses a vote, because the node would not ask again, and a chain
//! that needs the vote would stay halted. It closes the connection instead, and the node retries.

use std::sync::Arc;
use std::time::Duration;

use cosigner_net::node::{Address, NodeActivity, Response, pass_on};
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use crate::privval::noise::Identity;
use crate::privval::proto::Message;
use crate::privval::proto::message::Sum;
use crate::privval::{Dialect, Reply};
use crate::types::{ChainId, PublicKey};

/// A starting node asks as soon as it has accepted the connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// A node asks several times before it dials its peers.
const LINGER: Duration = Duration::from_secs(1);

/// Dials once, and returns whether a node of the chain has asked for the key.
pub(crate) async fn answer_key(
    chain: ChainId,
    node: Address,
    key: PublicKey,
    identity: Arc<Identity>,
) -> bool {
    let (is_wanted, doubt) = (watch::Sender::new(true), watch::Sender::new(None));
    let (sender, mut activity) = mpsc::unbounded_channel();
    let connection = pass_on(chain.clone(), node, identity, is_wanted.subscribe(), doubt, sender);

    let reply = Reply::PublicKey { key, version: Dialect::default().version }.encode();
    let mut has_asked = false;
    let answer = async {
        let mut deadline = Instant::now() + REQUEST_TIMEOUT;
        while let Ok(Some(event)) = timeout_at(deadline, activity.recv()).await {
            match event {
                NodeActivity::Waiting | NodeActivity::Connected => {}
                NodeActivity::Request { message, response, .. }
                    if asks_for_key(&message, &chain) =>
                {
                    if !std::mem::replace(&mut has_asked, true) {
                        deadline = Instant::now() + LINGER;
                    }
                    // The next event reports a connection that has ended.
                    let _ = response.send(Response::Reply(reply.clone()));
                }
                NodeActivity::Request { .. } | NodeActivity::Disconnected => break,
            }
        }
    };

    tokio::select! {
        () = connection => {}
        () = answer => {}
    }
    has_asked
}

fn asks_for_key(message: &[u8], chain: &ChainId) -> bool {
    let request = Message::decode(message).ok().and_then(|message| message.sum);
    matches!(request, Some(Sum::PubKeyRequest(request)) if request.chain_id == chain.as_str())
}
