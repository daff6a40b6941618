//! The JSON types that describe a connection to a node.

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
