//! Interprets a node's settings and its RPC's status.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cosigner_engine::chain::RpcUrl;
use cosigner_net::node::Address;
use cosigner_net::rpc::{Query, RpcClient, block_on};
use serde::Deserialize;

use super::Result;
use super::machine::Machine;
use crate::types::HostPort;

/// The fields of `config.toml` that `node_settings` extracts.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct NodeSettings {
    priv_validator_laddr: Option<String>,
    priv_validator_key_file: Option<String>,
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
        let Some(current) = &self.priv_validator_laddr else {
            return Err("add priv_validator_laddr = \"\" to config.toml, above all tables".into());
        };
        if !current.is_empty() && current.parse().as_ref() != Ok(laddr) {
            return Err(format!(
                "the node has a remote signer at {current}. Use --from and --signer"
            ));
        }

        let key_file = self.priv_validator_key_file.as_deref();
        if key_file.is_some_and(|file| file != "config/priv_validator_key.json") {
            return Err(
                "config.toml lacks the default priv_validator_key_file. Cut over by hand".into()
            );
        }
        Ok(())
    }

    /// Checks that a signer on the node's machine reaches the node by dialling `dialled`.
    pub(super) fn check_listens_at(&self, dialled: &Address, machine: &Machine) -> Result<()> {
        match (self.laddr().parse::<Address>(), dialled) {
            (Ok(own), _) if own == *dialled => Ok(()),
            (Ok(ref own @ Address::Tcp(ref at)), Address::Tcp(to))
                if own.is_every_interface() && at.port() == to.port() =>
            {
                local_socket(dialled, machine).map(drop)
            }
            _ => Err(format!(
                "the node's priv_validator_laddr is \"{}\", but the new signer dials {dialled}. See \
                 `relay init --node`",
                self.laddr()
            )),
        }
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
    /// The address of its signer's key.
    pub(super) validator: Vec<u8>,
}

impl NodeReport {
    /// Parses the HTTP response to `/status`.
    pub(super) fn parse(response: &str) -> Option<Self> {
        let body: Arc<str> = response.split_once("\r\n\r\n")?.1.into();
        let query: Query = Arc::new(move |_| Box::pin(std::future::ready((200, body.clone()))));
        let url: RpcUrl = "http://node:26657".parse().ok()?;
        let client = RpcClient::with_query(&url.into(), Duration::ZERO, query);

        let read = async { Some(Self { validator: client.validator_address().await.ok()? }) };
        block_on(read).ok()?
    }
}
