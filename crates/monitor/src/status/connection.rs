//! The JSON types that describe a connection to a node.

use std::net::SocketAddr;

use cosigner_net::node::NodeFault;
use serde::{Deserialize, Serialize};

use super::NodeState;

/// The connection to one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConnectionStatus {
    pub chain_id: String,
    pub address: String,
    /// Whether the handshake is complete.
    pub connected: bool,
    pub state: NodeState,
    /// How long the connection has been in that state.
    #[serde(default)]
    pub state_seconds: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<NodeFault>,
    /// Whether the address is that of a relay. Absent until it has answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_relay: Option<bool>,
    /// Whether the other end has accepted this connection: it has finished the handshake, or has
    /// sent a message. Absent in the status of 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered: Option<bool>,
    /// The IP address and port that this connection has reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<SocketAddr>,
    /// Identifies the cosigner's machine, if the address is a Unix socket or on loopback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The height of the last request, while the node is using this cosigner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub height: Option<i64>,
    /// The address that the node's last vote named, if it is another validator's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_validator: Option<String>,
    /// When the connection was established, in seconds since the Unix epoch.
    pub since: Option<u64>,
    /// How many connections the node has accepted since this cosigner started.
    pub connects: u64,
    /// How many of those connections were lost.
    pub losses: u64,
    /// How many log lines about the node were suppressed by rate limiting.
    pub lines_left_out: u64,
    /// Present if another cosigner should serve the node, but the handover could stall it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub misplaced: Option<MisplacedStatus>,
}

impl ConnectionStatus {
    pub(crate) fn has_answered(&self) -> bool {
        self.answered.unwrap_or(self.connected || self.is_relay == Some(true))
    }

    /// Whether both lead to the same listener, with the same transport and for the same chain.
    pub(crate) fn has_same_end(&self, other: &Self) -> bool {
        let is_other_spelling = || {
            self.remote.is_some()
                && self.remote == other.remote
                && self.transport() == other.transport()
        };
        let machines = self.machine.as_ref().zip(other.machine.as_ref());
        self.chain_id == other.chain_id
            && (self.address == other.address || is_other_spelling())
            && machines.is_none_or(|(one, other)| one == other)
    }

    /// The scheme, with the peer ID if there is one.
    fn transport(&self) -> Option<&str> {
        let parts = self.address.split_once('@').or_else(|| self.address.split_once("://"));
        parts.map(|(transport, _)| transport)
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct MisplacedStatus {
    /// The cosigner that should serve the node.
    pub successor: u16,
    /// The estimated time of a vote on the network, now and with the successor.
    pub vote_ms: u64,
    pub successor_vote_ms: u64,
    /// The cosigner that may have a dead connection in the node's backlog.
    pub blocked_by: u16,
    /// Whether that is only because it is offline.
    pub is_unreported: bool,
}
