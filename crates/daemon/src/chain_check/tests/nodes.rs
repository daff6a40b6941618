//! The RPC of scripted nodes, without sockets.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use cosigner_core::types::{ChainId, PublicKey};
use cosigner_engine::chain::RpcUrls;
use cosigner_net::rpc::{ChainReader, Query, RpcClient};
use ed25519_dalek::SigningKey;
use tokio::time::sleep;

use super::CHAIN;
use super::chain::Chain;
use super::driver::SECRET;
use crate::chain_check::RPC_RETRY_TIMEOUT;

/// The name of the node that every test has.
pub(super) const MAIN: &str = "main";

pub(crate) fn chain_id() -> ChainId {
    ChainId::new(CHAIN).unwrap()
}

pub(crate) fn public_key() -> PublicKey {
    PublicKey::ed25519(SigningKey::from_bytes(&SECRET).verifying_key().to_bytes())
}

pub(super) fn urls(names: &[&str]) -> RpcUrls {
    let url = |name| format!("http://{name}.invalid:26657").parse().unwrap();
    RpcUrls::new(names.iter().map(url).collect()).unwrap()
}

/// Each node's chain, by the node's name.
pub(crate) struct Nodes(BTreeMap<&'static str, Arc<Mutex<Chain>>>);

impl Nodes {
    /// The main node, with one block.
    pub(crate) fn new() -> Self {
        let mut nodes = Self(BTreeMap::new());
        nodes.add(MAIN, Chain { letters: "a".to_owned(), ..Chain::default() });
        nodes
    }

    pub(super) fn add(&mut self, name: &'static str, chain: Chain) {
        self.0.insert(name, Arc::new(Mutex::new(chain)));
    }

    /// The chain of the main node.
    pub(crate) fn chain(&self) -> MutexGuard<'_, Chain> {
        self.0[MAIN].lock().unwrap()
    }

    /// A client of the main node that does not retry.
    pub(crate) fn client(&self) -> RpcClient {
        RpcClient::with_query(&urls(&[MAIN]), Duration::ZERO, self.query())
    }

    pub(super) fn reader(&self, urls: &RpcUrls) -> ChainReader {
        let client = RpcClient::with_query(urls, RPC_RETRY_TIMEOUT, self.query());
        ChainReader::with_client(client, &chain_id(), &public_key())
    }

    fn query(&self) -> Query {
        let chains = self.0.clone();
        let address = hex::encode_upper(public_key().address());
        Arc::new(move |url| {
            let (origin, path) = url.split_once(".invalid:26657").unwrap();
            let mut chain = chains[origin.trim_start_matches("http://")].lock().unwrap();
            let (response, latency) = (chain.respond(path, &address), chain.latency);
            Box::pin(async move {
                let Some(response) = response else { return pending().await };
                sleep(latency).await;
                response
            })
        })
    }
}
