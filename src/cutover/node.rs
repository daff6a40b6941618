//! Interprets a node's settings and its RPC's status.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cosigner_engine::chain::{NodeStatus, RpcUrl};
use cosigner_net::node::Address;
use cosigner_net::rpc::{Query, RpcClient, block_on};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Result;
use super::cluster::address;
use super::machine::Machine;
use super::request::Node;
use crate::types::{ChainId, HostPort, PublicKey};

/// The fields of `config.toml` that `node_settings` extracts.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct NodeSettings {
    priv_validator_laddr: Option<String>,
    priv_validator_key_file: Option<String>,
    priv_validator_state_file: Option<String>,
    /// Sei's table for these settings.
    #[serde(rename = "priv-validator")]
    priv_validator: Option<IgnoredAny>,
    #[serde(default)]
    rpc: Rpc,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Rpc {
    #[serde(default)]
    laddr: String,
}

impl NodeSettings {
    pub(super) fn parse(text: &str) -> Result<Self> {
        toml::from_str(text).map_err(|error| format!("config.toml is invalid: {}", error.message()))
    }

    /// Empty if the node signs with its own key file.
    pub(super) fn laddr(&self) -> &str {
        self.priv_validator_laddr.as_deref().unwrap_or_default()
    }

    pub(super) fn rpc_address(&self) -> Option<HostPort> {
        let mut addresses = self.rpc.laddr.split(',').map(str::trim);
        addresses.find_map(|address| HostPort::from_system_format(address.strip_prefix("tcp://")?))
    }

    /// Checks that a node with its own key file can be switched to `laddr`.
    pub(super) fn check_can_switch(&self, laddr: &Address) -> Result<()> {
        let current = match &self.priv_validator_laddr {
            _ if self.priv_validator.is_some() => {
                return Err(
                    "the node's setting is `laddr` in [priv-validator]. Cut over by hand".into()
                );
            }
            None => {
                return Err(
                    "add priv_validator_laddr = \"\" to config.toml, above all tables".into()
                );
            }
            Some(current) => current,
        };
        if !current.is_empty() && current.parse().as_ref() != Ok(laddr) {
            return Err(format!(
                "the node has a remote signer at {current}. Use --from and --signer"
            ));
        }

        for (kind, file, default) in [
            ("key", &self.priv_validator_key_file, "config/priv_validator_key.json"),
            ("state", &self.priv_validator_state_file, "data/priv_validator_state.json"),
        ] {
            if file.as_ref().is_some_and(|file| file != default) {
                return Err(format!(
                    "config.toml lacks the default priv_validator_{kind}_file. Cut over by hand"
                ));
            }
        }
        Ok(())
    }
}

/// A node, as it was before this run changed anything.
pub(super) struct NodeFacts {
    pub(super) node: Node,
    pub(super) settings: NodeSettings,
    pub(super) machine: Machine,
    /// The names and addresses under which other machines are known to reach its machine.
    pub(super) names: Vec<String>,
}

impl NodeFacts {
    pub(super) fn new(node: Node, settings: NodeSettings, machine: Machine) -> Self {
        let names = node.host.rsplit('@').take(1).map(str::to_owned).collect();
        Self { node, settings, machine, names }
    }

    /// Checks that a signer reaches the node by dialling `dialled`.
    pub(super) fn check_listens_at(&self, dialled: &Address) -> Result<()> {
        let laddr = self.settings.laddr();
        let result = match (laddr.parse::<Address>(), dialled) {
            (Ok(own), _) if own == *dialled => Ok(()),
            (Ok(ref own @ Address::Tcp(ref at)), Address::Tcp(to))
                if own.is_every_interface() && at.port() == to.port() =>
            {
                local_socket(dialled, &self.machine).map(drop)
            }
            _ if laddr.is_empty() => Err(format!(
                "config.toml has no priv_validator_laddr, but the new signer dials {dialled}. Use \
                 --node-unit for a node with its own key file, or cut over by hand"
            )),
            _ => Err(format!(
                "the node's priv_validator_laddr is {laddr}, but the new signer dials {dialled}. \
                 See `relay init --node`"
            )),
        };
        result.map_err(|error| format!("{}: {error}", self.node.host))
    }
}

/// Parses an address that will be written into `config.toml`, where it must need no escapes.
pub(super) fn parse_laddr(text: &str) -> Result<Address> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "_./:@[]-".contains(c));
    let address = text.parse().ok().filter(|_| is_plain);
    address.ok_or_else(|| format!("{text} is not a valid priv_validator_laddr"))
}

pub(super) fn local_socket(address: &Address, machine: &Machine) -> Result<SocketAddr> {
    let socket = address.socket_address().filter(|socket| machine.is_local(socket.ip()));
    socket.ok_or_else(|| format!("{address} is not an IP address of the node's machine"))
}

/// What a node's RPC says about the node.
pub(super) struct NodeReport {
    chain: String,
    /// The address of its signer's key.
    validator: Vec<u8>,
    /// `None` while it is catching up.
    pub(super) height: Option<i64>,
}

impl NodeReport {
    /// Parses the HTTP response to `/status`.
    pub(super) fn parse(response: &str) -> Option<Self> {
        let body: Arc<str> = response.split_once("\r\n\r\n")?.1.into();
        let query: Query = Arc::new(move |_| Box::pin(std::future::ready((200, body.clone()))));
        let url: RpcUrl = "http://node:26657".parse().ok()?;
        let client = RpcClient::with_query(&url.into(), Duration::ZERO, query);

        let read = async { (client.status().await.ok(), client.validator_address().await.ok()) };
        let (status, validator) = block_on(read).ok()?;
        let NodeStatus { chain, latest, is_catching_up, .. } = status?;
        Some(Self { chain, validator: validator?, height: (!is_catching_up).then_some(latest) })
    }

    pub(super) fn check(&self, chain: &ChainId, key: &PublicKey) -> Result<()> {
        if self.chain != chain.as_str() {
            return Err(format!("the node is on chain {}, not {chain}", self.chain));
        }
        if self.validator != key.address() {
            return Err(format!(
                "the node's validator {} does not have the cosigners' key, {}",
                hex::encode_upper(&self.validator),
                address(key)
            ));
        }
        Ok(())
    }
}
