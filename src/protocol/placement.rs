//! What cosigners tell each other about their distances and their nodes. All of it is a hint: a wrong
//! report can only make votes slower.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::types::{ChainId, MemberId};

/// Sent to every peer once a second. Earlier releases take it for a ping.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementReport {
    /// The round trip to each peer that the sender has measured for long enough.
    pub distances: BTreeMap<MemberId, Duration>,
    pub chains: BTreeMap<ChainId, ChainReport>,
    /// An operator has just made the receiver the leader.
    pub holds_leader: bool,
}

impl PlacementReport {
    /// Further chains are left out of a report, and so are never placed.
    pub const MAX_CHAINS: usize = 200;
    /// The same for the nodes of one chain.
    pub const MAX_NODES: usize = 16;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainReport {
    /// Whether the sender can sign and coordinate for the chain without a known handicap.
    pub is_fit: bool,
    /// The cosigner to which the leader has assigned the chain.
    pub assigned: Option<MemberId>,
    pub nodes: BTreeMap<NodeId, NodeReport>,
}

/// Identifies a node by the address at which a cosigner dials it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(pub u64);

impl NodeId {
    pub fn from_address(address: &str) -> Self {
        let digest = Sha256::digest(address);
        Self(u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default()))
    }
}

/// The sender's connection to one node. Times are ages, because the clocks may differ.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// `None` while the sender is dialling.
    pub connection: Option<ConnectionReport>,
    /// How long ago the sender dialled the last connection that broke while it was in the backlog.
    pub lost_age: Option<Duration>,
    /// The standbys that should redial, because they may be ahead of the sender's successor.
    pub step_back: BTreeSet<MemberId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionReport {
    /// Whether the node is using the connection. Otherwise it is waiting in the backlog.
    pub is_accepted: bool,
    /// The round trip to the node.
    pub distance: Duration,
    /// How long ago it was dialled.
    pub age: Duration,
}
