//! Where a chain that is being added can be reached, so that its typed ID can be verified.

use cosigner_core::types::ChainId;
use cosigner_engine::chain::RpcUrls;
use cosigner_net::node::Address;
use serde::Deserialize;

use crate::config::NewChain;

pub struct AddedChain {
    pub id: ChainId,
    pub rpc: Option<RpcUrls>,
    pub nodes: Vec<Address>,
    pub is_staged: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Tables {
    chain: Vec<ChainTable>,
    validator: Vec<NodeTable>,
}

#[derive(Deserialize)]
struct ChainTable {
    rpc: Option<RpcUrls>,
}

#[derive(Deserialize)]
struct NodeTable {
    address: String,
}

impl AddedChain {
    pub fn from_settings(settings: &NewChain, is_staged: bool) -> Self {
        let NewChain { chain, rpc, validators, .. } = settings;
        Self { id: chain.clone(), rpc: rpc.clone(), nodes: validators.clone(), is_staged }
    }

    /// Reads one chain's tables for `cosigner.toml`. The addition itself refuses invalid ones.
    pub(crate) fn from_tables(id: &ChainId, tables: &str, is_staged: bool) -> Self {
        let Tables { chain, validator } = toml::from_str(tables).unwrap_or_default();
        let rpc = chain.into_iter().find_map(|table| table.rpc);
        let nodes = validator.iter().filter_map(|table| table.address.parse().ok()).collect();
        Self { id: id.clone(), rpc, nodes, is_staged }
    }
}
