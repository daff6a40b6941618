//! Checks that votes take the best route, and return to it after a *hiccup*: a fault on that route
//! that lasts one to five seconds. Some node phases begin with this, before any fault persists.

use cosigner::types::MemberId;

use super::faults::MAX_ELECTION_NEWS_DELAY;
use super::plan::{MS, Micros, SECOND};
use super::world::World;

/// The cosigners need this long to measure the distances, and to move the leader and the connection.
const PLACEMENT_TIME: Micros = 40 * SECOND;
/// Votes must be fast again after this time or two blocks.
const RECOVERY_TIME: Micros = 5 * SECOND;
/// The number of votes that are checked each time.
const CHECKED_VOTES: u64 = 9;
/// The longest time that a simulated disk and whole key add to a vote.
const WRITE_TIME: Micros = MS;
const KEY_TIME: Micros = 20 * MS;

#[derive(Clone, Copy, Debug)]
enum Hiccup {
    LinkDrop,
    DiskStall,
    /// A machine is silent towards its peers and the relay, and loses leadership.
    Pause,
}

#[derive(Default)]
pub struct Hiccups {
    left: u64,
    /// Votes that are requested from this time on must take the best route.
    fast_from: Option<Micros>,
    fast_votes: u64,
    /// When the latest hiccup ends.
    until: Micros,
    stalled_machine: Option<usize>,
    paused_machine: Option<usize>,
    /// When placement last transferred leadership.
    transferred_at: Option<Micros>,
}

impl World {
    pub fn begin_hiccups(&mut self, count: u64) {
        let leader = self.random_member();
        // The news of an earlier election must not overtake this one.
        self.run_after(SECOND, move |world| world.elect(Some(leader)));
        self.hiccups.left = count;
        self.hiccups.fast_from = Some(self.now + PLACEMENT_TIME);
    }

    pub const fn has_hiccups(&self) -> bool {
        self.hiccups.fast_from.is_some()
    }

    /// How long a machine's disk is still stalled.
    pub fn disk_stall(&self, machine: usize) -> Micros {
        self.time_left_if(self.hiccups.stalled_machine == Some(machine))
    }

    /// How long a machine is still paused.
    pub fn pause(&self, machine: usize) -> Micros {
        self.time_left_if(self.hiccups.paused_machine == Some(machine))
    }

    const fn time_left_if(&self, is_affected: bool) -> Micros {
        if is_affected { self.hiccups.until.saturating_sub(self.now) } else { 0 }
    }

    /// Allows time for handovers, if the node has changed its signer because of the hiccup. Repeated
    /// ones are spaced out.
    pub fn note_new_signer(&mut self) {
        if let Some(from) = self.hiccups.fast_from.as_mut().filter(|from| self.now < **from) {
            *from = (*from).max(self.hiccups.until + PLACEMENT_TIME);
        }
    }

    /// Allows time for the coordinator to follow, if the relay has left an acceptable route for a
    /// shorter one. That can happen at any time, because jitter can hide a small gain.
    pub fn note_new_primary(&mut self, primary: MemberId) {
        let Some(previous) = self.relay.primary.replace(primary) else { return };
        let [new, old] = [primary, previous].map(|member| self.route_through(member).0);
        if new < old && old <= self.acceptable_distance() {
            let followed_at = self.now + RECOVERY_TIME;
            self.hiccups.fast_from = self.hiccups.fast_from.map(|from| from.max(followed_at));
        }
    }

    pub const fn note_transfer(&mut self) {
        self.hiccups.transferred_at = Some(self.now);
    }

    pub fn check_route(&mut self, took: Micros) {
        if self.hiccups.fast_from.is_none_or(|from| self.now - took < from) {
            return;
        }

        let route = self.acceptable_distance();
        let work = WRITE_TIME + if self.plan.key_setup.is_whole() { KEY_TIME } else { 0 };

        // A new leader collects its peers' watermarks, and a vote that arrives meanwhile waits.
        let ready_at = self.hiccups.transferred_at.map(|at| at + MAX_ELECTION_NEWS_DELAY + route);
        let wait = ready_at.unwrap_or(0).saturating_sub(self.now - took).min(route);
        // The best route may lead through a malicious member that its peers no longer ask.
        if took > wait + route + work && !self.adversary.has_superseded_itself {
            let (took, best) = (took / MS, self.best_route().0 / MS);
            let property = format!("votes take the best route ({took} ms instead of {best} ms)");
            return self.report_violation(property, None);
        }

        self.hiccups.fast_votes += 1;
        if self.hiccups.fast_votes == CHECKED_VOTES {
            self.begin_next_hiccup();
        }
    }

    fn machine(&self, member: MemberId) -> usize {
        self.seats[self.own_seat(member)].machine
    }

    /// The way from the node to a cosigner, and from there to t signers. Returns its distance and
    /// the signers, nearest first.
    fn route_through(&self, coordinator: MemberId) -> (Micros, Vec<MemberId>) {
        let (plan, from) = (self.node_plan(), self.machine(coordinator));
        let distance = |signer: &MemberId| plan.round_trip(from, self.machine(*signer));
        let mut signers = Vec::from_iter(self.plan.members());
        signers.sort_by_key(distance);
        signers.truncate(self.plan.key_setup.t().into());
        (plan.round_trip_to_node(from) + distance(signers.last().unwrap()), signers)
    }

    fn best_route(&self) -> (Micros, Vec<MemberId>) {
        self.plan.members().into_iter().map(|member| self.route_through(member)).min().unwrap()
    }

    /// The holder and the coordinator may each be 5 % plus 2 ms worse than the best, and jitter can
    /// hide a further 10 %.
    fn acceptable_distance(&self) -> Micros {
        let (best, _) = self.best_route();
        best + best / 5 + 4 * MS
    }

    fn begin_next_hiccup(&mut self) {
        let Some(left) = self.hiccups.left.checked_sub(1) else {
            self.hiccups.fast_from = None;
            return;
        };

        let hiccup = self.rng.pick(&[Hiccup::LinkDrop, Hiccup::DiskStall, Hiccup::Pause]);
        let (_, mut signers) = self.best_route();
        let member = self.rng.pick(&signers);
        signers.retain(|signer| *signer != member);
        let machine = self.machine(member);
        let duration = self.rng.between(SECOND, 5 * SECOND);
        self.trace
            .log(self.now, 0, || format!("hiccup: {hiccup:?}, member {member}, {duration} µs"));
        self.stats.hiccups += 1;
        self.hiccups = Hiccups { left, until: self.now + duration, ..Hiccups::default() };

        let recovery = RECOVERY_TIME.max(2 * self.node_plan().block_interval);
        match hiccup {
            Hiccup::LinkDrop => {
                self.drop_links(machine, &[self.machine(signers[0])], duration);
            }
            Hiccup::DiskStall => self.hiccups.stalled_machine = Some(machine),
            Hiccup::Pause => {
                self.hiccups.paused_machine = Some(machine);
                let peers: Vec<_> =
                    (0..self.machines.len()).filter(|peer| *peer != machine).collect();
                self.drop_links(machine, &peers, duration);
                if self.validators.leader == Some(member) {
                    let successor = self.random_member();
                    self.run_after(SECOND, move |world| world.elect(Some(successor)));
                }
            }
        }
        self.hiccups.fast_from = Some(self.hiccups.until + recovery);
    }

    fn drop_links(&mut self, machine: usize, peers: &[usize], duration: Micros) {
        let pairs: Vec<_> =
            peers.iter().flat_map(|&peer| [(machine, peer), (peer, machine)]).collect();
        self.cut(&pairs);
        self.run_after(duration, move |world| world.heal(&pairs));
    }
}
