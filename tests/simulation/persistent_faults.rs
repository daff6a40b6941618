//! The faults of the node phase (see `availability`), which stay in place instead of ending after a
//! delay. Each stage of that phase adds random faults to the earlier ones, or repairs the network.

use cosigner::types::Height;

use super::home::Home;
use super::node_link::KEEPALIVE_TIMEOUT;
use super::node_plan::Route;
use super::plan::{MS, Micros, SECOND};
use super::world::{QueuedEvent, World};

/// The time in which a cosigner learns that a peer's placement report has changed, or is missing.
const REPORT_DELAY: Micros = 3 * SECOND;

#[derive(Clone, Copy, Debug)]
enum PersistentFault {
    Partition,
    OneWay,
    /// A machine loses its routes to its peers and to the node.
    Vanish,
    CutFromNode,
    /// A firewall closes the relay's port to all machines, or to all but one.
    Firewall,
    RelayRestart,
    Restart,
    /// A machine loses power, so its cosigner cannot sign until it has recovered its state.
    Reboot,
    /// One cosigner has a ceiling that its peers do not have, as after a restored disk.
    Ceiling,
    NoLeader,
    /// Any cosigner becomes the leader, even one that is cut off.
    Leader,
    /// All routes work again.
    Repair,
}

impl World {
    /// Starts a stage. `is_outage` says that the earlier faults leave no quorum for the node.
    pub fn add_persistent_faults(&mut self, is_outage: bool) {
        if is_outage && self.rng.per_mille(800) {
            self.apply(PersistentFault::Repair);
        }

        if self.node_plan().route != Route::Direct && self.rng.per_mille(400) {
            let fault = self.rng.pick(&[PersistentFault::Firewall, PersistentFault::RelayRestart]);
            self.apply(fault);
        }

        for _ in 0..self.rng.pick(&[1, 1, 2]) {
            let fault = self.rng.pick(&[
                PersistentFault::Partition,
                PersistentFault::Partition,
                PersistentFault::OneWay,
                PersistentFault::Vanish,
                PersistentFault::CutFromNode,
                PersistentFault::Restart,
                PersistentFault::Restart,
                PersistentFault::Restart,
                PersistentFault::Reboot,
                PersistentFault::Ceiling,
                PersistentFault::NoLeader,
                PersistentFault::Leader,
                PersistentFault::Repair,
            ]);
            self.apply(fault);
        }
    }

    fn apply(&mut self, fault: PersistentFault) {
        let member = self.random_member();
        let seat = self.own_seat(member);
        let machine = self.seats[seat].machine;
        self.trace.log(self.now, 0, || format!("persistent fault: {fault:?}, member {member}"));

        match fault {
            PersistentFault::Partition => {
                let pairs = self.random_partition();
                self.cut(&pairs);
            }
            PersistentFault::OneWay => {
                let pairs = self.random_one_way_cuts();
                self.cut(&pairs);
            }
            PersistentFault::Vanish => {
                let others = (0..self.machines.len()).filter(|other| *other != machine);
                let pairs = others.flat_map(|other| [(machine, other), (other, machine)]);
                self.cut(&pairs.collect::<Vec<_>>());
                self.lose_node(machine, REPORT_DELAY);
            }
            PersistentFault::CutFromNode => {
                self.lose_node(machine, KEEPALIVE_TIMEOUT + REPORT_DELAY)
            }
            PersistentFault::Firewall => {
                let spared = self.rng.pick(&[None, Some(machine)]);
                let machines = 0..self.machines.len();
                self.relay.firewalled = machines.filter(|other| Some(*other) != spared).collect();
            }
            PersistentFault::RelayRestart => self.restart_relay(),
            PersistentFault::Restart => self.stop_briefly(seat, false),
            PersistentFault::Reboot => self.stop_briefly(seat, true),
            PersistentFault::Ceiling => {
                let has_ceiling = |home: &Home| {
                    home.watermark().and_then(|file| file.record.configured_ceiling()).is_some()
                };
                // Elsewhere, one cosigner's ceiling pauses the whole cluster.
                let stays_local = self.initial_key.key.threshold.required_limit_reports() > 1;
                if stays_local && !self.homes.iter().any(has_ceiling) {
                    let ceiling = Height::new(self.node.height).ok();
                    self.set_ceiling(member, ceiling);
                }
            }
            PersistentFault::NoLeader => self.elect(None),
            PersistentFault::Leader => self.elect(Some(member)),
            PersistentFault::Repair => {
                let blocked: Vec<(usize, usize)> = self.blocked.iter().copied().collect();
                self.heal(&blocked);
                self.node.unreachable.clear();
                self.relay.firewalled.clear();
                self.placement.known_unreachable.clear();
            }
        }
    }

    /// Cuts a machine off from the node. Its peers can know about that after `known_after`.
    fn lose_node(&mut self, machine: usize, known_after: Micros) {
        self.cut_from_node(machine);
        self.placement.known_unreachable.entry(machine).or_insert(self.now + known_after);
    }

    fn stop_briefly(&mut self, seat: usize, is_power_cut: bool) {
        let Some(pid) = self.seats[seat].process else { return };

        // Queue the start first, or `kill` would queue an immediate one.
        self.seats[seat].starting = true;
        let downtime = self.rng.between(100 * MS, 2 * SECOND);
        self.after(downtime, QueuedEvent::Start { seat });
        self.kill(pid, is_power_cut);
    }
}
