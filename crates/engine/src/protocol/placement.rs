//! The reports from which cosigners work out where votes are fastest: which cosigner should
//! coordinate each chain, and which should hold each node's connection.
//!
//! A report has the sender's round-trip times and the state of its connections to the nodes. All of
//! it is a hint: a wrong report can only make votes slower.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cosigner_core::types::{ChainId, MemberId};
use sha2::{Digest as _, Sha256};

/// Sent to every peer once a second, and soon after a connection has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementReport {
    /// The round trip to each peer that the sender has measured for long enough.
    pub distances: BTreeMap<MemberId, Duration>,
    pub delays: Delays,
    pub chains: BTreeMap<ChainId, ChainReport>,
    /// An operator has just made the receiver the leader, so the receiver should not transfer
    /// leadership to a faster peer for a while.
    pub holds_leader: bool,
}

impl PlacementReport {
    /// The maximum number of chains in a report. Further chains are left out, so their coordinators
    /// and connections are never moved.
    pub const MAX_CHAINS: usize = 200;
    /// The maximum number of nodes per chain in a report.
    pub const MAX_NODES: usize = 16;
}

/// What the sender's machine and links add to a vote, beyond the distances.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delays {
    /// The time of a watermark write, if there was one recently.
    pub disk: Option<Duration>,
    /// The wait for a CPU, including the wait behind the sender's own work.
    pub cpu: Duration,
    /// The length of the recurring periods in which the sender does not run at all.
    pub stall: Duration,
    pub links: BTreeMap<MemberId, LinkTimes>,
}

/// The pings to one peer. A standing queue raises the distance too, so it shows only against `best`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkTimes {
    /// The shortest of the last half hour or more.
    pub best: Duration,
    /// The median of the last few.
    pub typical: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainReport {
    /// Whether the sender can sign and coordinate for the chain.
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
    /// The standbys that should redial, which moves them to the back of the node's backlog. They
    /// may be ahead of the cosigner to which the sender wants to hand the connection over.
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
