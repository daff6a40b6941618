//! The parameters of a schedule's node phase, in which one realistic CometBFT node needs votes from
//! distant cosigners while faults persist. The phase starts after the liveness check has passed.

use std::time::Duration;

use super::plan::{FaultKind, MS, Micros, Plan, SECOND};
use super::random::Rng;
use super::relay::NODE_MACHINE;

/// The longest round trip between two machines.
pub const MAX_ROUND_TRIP: Micros = 400 * MS;
/// The round trip within one site.
const LOCAL_ROUND_TRIP: Micros = 400;

/// A location on a map whose unit is round-trip time.
type Site = [Micros; 2];

/// What the cosigners dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Direct,
    Relay,
    /// The node and its relay, as while a relay is being added.
    Both,
}

#[derive(Clone, Debug)]
pub struct NodePlan {
    pub route: Route,
    /// The cosigners' setting, for the whole schedule.
    pub give_up_after: Option<Duration>,
    /// The duration of one height, without the time that the node waits for its signer.
    pub block_interval: Micros,
    /// How many short faults come before the persistent ones.
    pub hiccups: u64,
    /// How many times the faults change.
    pub stages: u64,
    /// Whether the last faults stay until automatic placement has stopped moving the leader and the
    /// node's connection.
    pub ends_steady: bool,
    /// The site of each member's machine.
    sites: Vec<Site>,
    node_site: Site,
}

impl NodePlan {
    /// Returns `None` for most schedules, because the phase costs more than the rest of a schedule.
    pub fn draw(plan: &Plan) -> Option<Self> {
        // A generator of its own leaves the rest of the plan independent of this one.
        let mut rng = Rng::new(plan.seed ^ 0x0de5).fork();
        let changes_signers = [
            FaultKind::HolderChanges,
            FaultKind::HandOver,
            FaultKind::LeaveOut,
            FaultKind::OldSigner,
            FaultKind::Playbook,
            FaultKind::Operations,
        ];
        let is_suitable = plan.key_setup.n() > 1
            && !plan.is_bls()
            && !changes_signers.iter().any(|fault| plan.faults.contains(fault));
        if !is_suitable || !rng.per_mille(200) {
            return None;
        }

        let width = rng.pick(&[2 * MS, 20 * MS, 130 * MS, 250 * MS, MAX_ROUND_TRIP]);
        let mut site = || [0, 1].map(|_| rng.pick(&[0, 0, width / 6, width / 2, width]));
        let sites: Vec<Site> = plan.members().iter().map(|_| site()).collect();
        let own_site = site();

        Some(Self {
            give_up_after: rng.per_mille(250).then_some(Duration::from_secs(3)),
            block_interval: rng.pick(&[400 * MS, SECOND, 2 * SECOND, 6 * SECOND]),
            stages: rng.between(3, 8),
            node_site: if rng.per_mille(700) { rng.pick(&sites) } else { own_site },
            ends_steady: rng.per_mille(400),
            route: rng.pick(&[Route::Direct, Route::Direct, Route::Relay, Route::Both]),
            hiccups: if rng.per_mille(if plan.key_setup.is_whole() { 150 } else { 500 }) {
                4
            } else {
                0
            },
            sites,
        })
    }

    pub fn round_trip(&self, one: usize, other: usize) -> Micros {
        round_trip(self.sites[one], self.sites[other])
    }

    pub fn round_trip_to_node(&self, machine: usize) -> Micros {
        let site = if machine == NODE_MACHINE { self.node_site } else { self.sites[machine] };
        round_trip(site, self.node_site)
    }
}

/// The larger of the distances along the two axes, and at least the round trip within one site.
fn round_trip(one: Site, other: Site) -> Micros {
    one[0].abs_diff(other[0]).max(one[1].abs_diff(other[1])).max(LOCAL_ROUND_TRIP)
}

/// The delay of one message, with up to 10 % of jitter.
pub fn one_way(round_trip: Micros, rng: &mut Rng) -> Micros {
    round_trip / 2 - rng.below(round_trip / 20)
}
