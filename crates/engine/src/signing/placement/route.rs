//! The input for choosing the coordinator of a node's request. `placement` keeps it up to date from
//! the measured round trips, and `requests` reads it.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::types::MemberId;

use super::slow_route::VoteTimes;

/// Which cosigner should coordinate a chain's requests, and what each would cost.
#[derive(Debug, Default)]
pub(crate) struct ChainRoute {
    /// The cosigner that coordinates in place of the leader, by the leader's choice.
    pub(crate) assigned: Option<MemberId>,
    /// The cost of a request from here with each coordinator.
    pub(crate) costs: BTreeMap<MemberId, Duration>,
    /// The same if nothing added a delay. Timeouts use these, so that a coordinator cannot
    /// extend its own by reporting a delay.
    pub(crate) distances: BTreeMap<MemberId, Duration>,
    pub(crate) votes: VoteTimes,
}

/// What a cosigner tells a relay about the way from itself to a signature. It is a hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteReport {
    pub member: MemberId,
    /// The cost with the best coordinator, to which placement would move. `None` if unknown.
    pub best_cost: Option<Duration>,
    /// The distance with the current coordinator.
    pub distance: Option<Duration>,
    /// The number of denials that leave too few signers: n − t + 1.
    pub final_denials: u16,
}
