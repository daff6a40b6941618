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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixListener;

    use super::*;
    use crate::privval::delimited;
    use crate::privval::proto::{PubKeyRequest, SignVoteRequest};

    fn key() -> PublicKey {
        PublicKey::ed25519([7; 32])
    }

    fn key_request(chain: &str) -> Sum {
        Sum::PubKeyRequest(PubKeyRequest { chain_id: chain.into() })
    }

    async fn answer(node: Address) -> bool {
        let identity = Identity::generate().unwrap().into();
        answer_key(ChainId::new("c-1").unwrap(), node, key(), identity).await
    }

    /// Returns the result, and everything that a node with these requests has received.
    async fn exchange(requests: Vec<Sum>) -> (bool, Vec<u8>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let node = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut received = Vec::new();
            for request in requests {
                let message = Message { sum: Some(request) }.encode_to_vec();
                stream.write_all(&delimited(&message)).await.unwrap();
                stream.read_buf(&mut received).await.unwrap();
            }
            received
        };
        tokio::join!(answer(Address::Unix(path.clone())), node)
    }

    #[tokio::test]
    async fn node_gets_its_key_but_no_reply_to_a_vote() {
        let vote = SignVoteRequest { chain_id: "c-1".into(), ..SignVoteRequest::default() };
        let reply = Reply::PublicKey { key: key(), version: Dialect::default().version };
        let requests = vec![key_request("c-1"), Sum::SignVoteRequest(vote)];
        assert_eq!(exchange(requests).await, (true, reply.encode()));
    }

    #[tokio::test]
    async fn only_a_node_of_the_chain_counts() {
        assert_eq!(exchange(vec![key_request("other-1")]).await, (false, Vec::new()));

        let directory = tempfile::tempdir().unwrap();
        assert!(!answer(Address::Unix(directory.path().join("missing.sock"))).await);
    }
}
