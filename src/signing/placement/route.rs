//! The input for choosing the coordinator of a node's request. `placement` keeps it up to date from
//! the measured round trips, and `requests` reads it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::MemberId;

/// Which cosigner should coordinate a chain's requests, and what each would cost.
#[derive(Debug, Default)]
pub(crate) struct ChainRoute {
    /// The cosigner that coordinates in place of the leader, by the leader's choice.
    pub(crate) assigned: Option<MemberId>,
    /// How long a request from here spends on the network with each coordinator.
    pub(crate) costs: BTreeMap<MemberId, Duration>,
    /// Whether a relay has connected for the chain.
    pub(crate) is_relayed: bool,
}
