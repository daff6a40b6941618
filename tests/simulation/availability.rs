//! Runs the node phase, the optional last part of a schedule, in which one realistic CometBFT node
//! needs votes while faults persist. The phase is a series of stages, each with its own faults.
//!
//! The node must get a vote signed within [`World::vote_bound`] if t cosigners that can sign reach
//! each other in both directions, and one of them reaches the node or its relay.

use super::keys::chain;
use super::node::{HANDSHAKE_ROUND_TRIPS, MAX_TRIES, READ_TIMEOUT, RETRY_DELAY, Tries};
use super::node_plan::{MAX_ROUND_TRIP, NodePlan, Route};
use super::plan::{MS, Micros, SECOND};
use super::relay::RELAY_PID;
use super::world::{Pid, Process, World};

/// The time that cosigners may need to notice a change: 3 s until a link times out, 2.5 s until
/// both ends know, and the rest to redial and to exchange their status.
const DETECTION_TIME: Micros = 7 * SECOND;
/// The longest time that the node may spend on one cosigner without getting its vote.
const TURN: Micros = HANDSHAKE_ROUND_TRIPS * MAX_ROUND_TRIP + READ_TIMEOUT + RETRY_DELAY;
/// The lower limit on the average duration of a try that reaches a cosigner. The node gives up a
/// request after 50 tries, and these must last 200 s.
const MIN_TRY_DURATION: Micros = 200 * SECOND / MAX_TRIES;

const CHECK_INTERVAL: Micros = 500 * MS;
/// The number of signed votes that ends a stage.
const VOTES_PER_STAGE: u64 = 3;

/// The progress of the node phase.
#[derive(Default)]
pub struct Availability {
    pub has_started: bool,
    stages_left: u64,
    stage: Stage,
    /// The last fault, signed vote or moment without a quorum.
    waiting_since: Micros,
    /// How many connections from unreachable machines the node has accepted from its backlog since
    /// then. Each costs it a read timeout.
    dead_entries: u64,
}

/// A period in which the faults do not change.
#[derive(Default)]
struct Stage {
    earliest_end: Micros,
    /// Whether an outage lasts until the node loses a vote. That takes minutes, so it is rare.
    is_patient: bool,
    signed_votes: u64,
    lost_votes: u64,
}

impl World {
    pub fn node_plan(&self) -> &NodePlan {
        self.node_plan.as_ref().expect("only the node phase has a node")
    }

    /// Starts the node phase, or ends a schedule that has none.
    pub fn start_node_phase(&mut self) {
        let Some(plan) = &self.node_plan else {
            self.done = true;
            return;
        };
        self.trace.log(self.now, 0, || format!("the node phase begins: {plan:?}"));
        self.stats.node_phases += 1;
        self.availability.has_started = true;
        self.availability.stages_left = plan.stages;
        // A node that may use a relay or a direct connection has no single best route.
        if plan.hiccups > 0 && plan.route != Route::Both && self.processes.values().all(can_sign) {
            self.begin_hiccups(plan.hiccups);
        }

        for pid in self.processes.keys().copied().collect::<Vec<Pid>>() {
            self.start_dialling(pid);
        }
        // Requests of the earlier nodes may still be open, a few heights ahead of the watermarks.
        self.start_node(self.highest_height() + 10);
        self.begin_stage();
        self.check_availability();
    }

    fn begin_stage(&mut self) {
        self.availability.stage = Stage {
            earliest_end: self.now + self.rng.below(DETECTION_TIME),
            is_patient: self.rng.per_mille(100),
            ..Stage::default()
        };
        self.restart_wait();
    }

    fn restart_wait(&mut self) {
        self.availability.waiting_since = self.now;
        self.availability.dead_entries = 0;
    }

    /// The longest time that the node may wait for a signed vote while it has a quorum.
    ///
    /// The backlog is first in, first out. Once the cosigners have noticed the faults, each of the
    /// others therefore gets at most one turn before a member of the quorum gets its own. Each dead
    /// entry adds a timeout, and the node may be between two blocks.
    fn vote_bound(&self) -> Micros {
        let relays = u64::from(self.node_plan().route == Route::Both);
        DETECTION_TIME
            + (u64::from(self.plan.key_setup.n()) + relays) * TURN
            + self.availability.dead_entries * READ_TIMEOUT
            + self.node_plan().block_interval
    }

    /// Checks the bound, starts the next stage if this one is over, and reschedules itself.
    fn check_availability(&mut self) {
        let has_quorum = self.node_has_quorum();
        if !has_quorum {
            self.restart_wait();
        }
        if self.now > self.availability.waiting_since + self.vote_bound() {
            return self.report_stall();
        }

        let stage = &self.availability.stage;
        let is_outage_over = !has_quorum && (!stage.is_patient || stage.lost_votes > 0);
        let is_stage_over = self.now >= stage.earliest_end
            && !self.has_hiccups()
            && (stage.signed_votes >= VOTES_PER_STAGE || is_outage_over);
        if is_stage_over && self.availability.stages_left > 0 {
            self.availability.stages_left -= 1;
            self.stats.stages += 1;
            self.add_persistent_faults(!has_quorum);
            self.begin_stage();
        } else if is_stage_over {
            self.done = !has_quorum || !self.node_plan().ends_steady || self.has_settled();
        }

        self.run_after(CHECK_INTERVAL, Self::check_availability);
    }

    fn report_stall(&mut self) {
        let holder = self.node.connection().map(|socket| self.node.sockets[socket].pid);
        let holder = match holder.and_then(|pid| self.processes.get(&pid)) {
            None if holder == Some(RELAY_PID) => "it is connected to the relay".to_owned(),
            None => "it has no connection".to_owned(),
            Some(process) => format!(
                "it is connected to member {}, which reaches {} peers and {} sign",
                process.member,
                process.links.len(),
                if can_sign(process) { "can" } else { "cannot" }
            ),
        };
        let bound = self.vote_bound() / SECOND;
        let property = format!("a node with a quorum gets a vote within {bound} s ({holder})");
        self.report_violation(property, None);
    }

    fn node_has_quorum(&self) -> bool {
        let able: Vec<&Process> =
            self.processes.values().filter(|process| can_sign(process)).collect();
        let reaches_node = |process: &&Process| {
            let machine = self.seats[process.seat].machine;
            match self.node_plan().route {
                Route::Relay => self.reaches_relay(machine),
                Route::Direct | Route::Both => !self.node.unreachable.contains(&machine),
            }
        };
        // `set` is a bit mask over `able`.
        let is_quorum = |set: u32| {
            let members = able.iter().enumerate().filter(|(index, _)| set >> index & 1 == 1);
            let members: Vec<&Process> = members.map(|(_, process)| *process).collect();
            let reaches_all =
                |one: &&Process| members.iter().all(|other| !self.is_blocked(one.pid, other.pid));
            members.iter().all(reaches_all) && members.iter().any(reaches_node)
        };

        let threshold = u32::from(self.plan.key_setup.t());
        let mut sets = (0..1_u32 << able.len()).filter(|set| set.count_ones() == threshold);
        !self.has_stale_share() && sets.any(is_quorum)
    }

    pub fn note_vote(&mut self, is_signed: bool, duration: Micros) {
        self.placement.vote_duration = duration;
        if !is_signed {
            self.placement.quiet_since = self.now;
            self.stats.node_lost_votes += 1;
            self.availability.stage.lost_votes += 1;
            return;
        }

        self.check_route(duration);
        self.stats.node_votes += 1;
        self.availability.stage.signed_votes += 1;
        self.restart_wait();
    }

    pub fn note_dead_entry(&mut self) {
        self.stats.dead_entries += 1;
        self.availability.dead_entries += 1;
    }

    /// Checks a request that has used up its tries. A chain that needs this validator's vote halts
    /// then, so the cosigners must not use them up quickly by passing the node around.
    pub fn check_pacing(&mut self, tries: Tries) {
        self.stats.exhausted_requests += 1;
        let duration = self.now - tries.since;
        if duration < tries.sent * MIN_TRY_DURATION {
            let (sent, seconds) = (tries.sent, duration / SECOND);
            let property = format!("a node's 50 tries last 200 s ({sent} lasted {seconds} s)");
            self.report_violation(property, None);
        }
    }
}

fn can_sign(process: &Process) -> bool {
    let snapshot = process.engine.snapshot();
    let own = snapshot.chains.get(chain());
    snapshot.recovery.is_none()
        && own.is_some_and(|own| own.unable.is_none() && own.ceiling.is_none())
}
