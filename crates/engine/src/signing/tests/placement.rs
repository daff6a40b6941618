//! Tests of automatic placement, which moves the coordinator and the node's connection to the
//! cosigners where votes are fastest.
//!
//! The cosigners measure their distances with pings, so only the answers to pings are delayed. The
//! engines are real, and the tests play the node and Raft.

use std::time::{Duration, Instant};

use cosigner_core::types::MemberId;

use super::cluster::{Cluster, SimCosigner, chain, id, incarnation, link, prevote};
use crate::protocol::{
    ChainReport, ConnectionReport, Delays, LinkTimes, Message, NodeId, NodeReport, PlacementReport,
};
use crate::signing::{Bottleneck, Input, NodeEvent, Obstacle, SignVerdict};

const NODE: &str = "tcp://10.0.0.1:26659";
const STEP: Duration = Duration::from_millis(10);

/// A 2-of-3 cluster. Cosigner 1 is beside the node, 2 is 20 ms away, and 3 is 130 ms from both.
struct Sites {
    cluster: Cluster,
    delayed: Vec<(Instant, MemberId, MemberId, Message)>,
    /// A cosigner whose messages are lost in both directions.
    silent: Option<MemberId>,
    /// What a queue adds to the link between cosigners 1 and 2.
    queue: Duration,
}

fn distance(one: MemberId, other: MemberId) -> Duration {
    Duration::from_millis(match (one.get().min(other.get()), one.get().max(other.get())) {
        (one, other) if one == other => 0,
        (1, 2) => 20,
        _ => 130,
    })
}

impl Sites {
    /// The cosigners dial a second apart, in this order, and the node accepts the first.
    fn new(leader: u64, order: &[u64]) -> Self {
        let mut cluster = Cluster::new(2, 3);
        cluster.set_leader(Some(id(leader)));
        let mut sites = Self { cluster, delayed: Vec::new(), silent: None, queue: Duration::ZERO };
        sites.lose_messages_of(None);

        for &member in order {
            sites.dial(member, NODE);
            sites.run(1);
        }
        sites.event(order[0], NODE, NodeEvent::Accepted);
        sites
    }

    fn lose_messages_of(&mut self, silent: Option<MemberId>) {
        self.silent = silent;
        self.cluster.hold_back(move |from, to, message| {
            matches!(message, Message::Pong(_)) || [Some(from), Some(to)].contains(&silent)
        });
    }

    fn event(&mut self, member: u64, address: &str, event: NodeEvent) {
        let input = Input::Node { chain: chain(), address: address.to_owned(), event };
        self.cluster.input(id(member), input);
    }

    fn dial(&mut self, member: u64, address: &str) {
        self.event(member, address, NodeEvent::Closed);
        self.event(member, address, NodeEvent::Dialled { distance: distance(id(1), id(member)) });
    }

    fn run(&mut self, seconds: u64) {
        let end = self.cluster.now + Duration::from_secs(seconds);
        while self.cluster.now < end {
            let sent = self.cluster.now;
            self.cluster.advance(Duration::ZERO);
            for (from, to, message) in std::mem::take(&mut self.cluster.held) {
                if ![Some(from), Some(to)].contains(&self.silent) {
                    let queue = if from.max(to) == id(2) { self.queue } else { Duration::ZERO };
                    self.delayed.push((sent + distance(from, to) + queue, from, to, message));
                }
            }

            self.cluster.advance(STEP);
            let now = self.cluster.now;
            let due: Vec<_> = self.delayed.extract_if(.., |(at, ..)| *at <= now).collect();
            for (_, from, to, message) in due {
                self.cluster.deliver(from, to, message);
            }
        }
    }

    /// Runs for 20 s while the node votes at this interval, and returns the first cosigner that
    /// leaves it.
    fn first_to_leave(&mut self, holder: u64, block_seconds: u64) -> Option<u16> {
        for _ in 0..20 / block_seconds {
            self.vote(holder);
            for _ in 0..block_seconds {
                self.run(1);
                let cosigners = self.cluster.cosigners.values_mut();
                let mut leaving = cosigners.filter_map(|at| at.left.pop().map(|_| at.member.get()));
                if let Some(member) = leaving.next() {
                    return Some(member);
                }
            }
        }
        None
    }

    /// Has the next height signed, and returns its coordinator.
    fn vote(&mut self, holder: u64) -> u16 {
        self.cluster.id_counter += 1;
        let height = i64::try_from(self.cluster.id_counter).unwrap();
        let reply = self.cluster.answer(id(holder), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
        reply.coordinator.get()
    }

    fn cosigner(&self, member: u64) -> &SimCosigner {
        &self.cluster.cosigners[&id(member)]
    }

    fn obstacle(&self, holder: u64) -> Option<Obstacle> {
        let snapshot = self.cosigner(holder).engine.snapshot();
        Some(snapshot.chains[&chain()].misplacements.get(NODE)?.obstacle)
    }

    fn set_links(&mut self, member: u64, is_up: bool) {
        for peer in [1, 2, 3].map(id).into_iter().filter(|peer| *peer != id(member)) {
            for (at, peer) in [(id(member), peer), (peer, id(member))] {
                let link = link(at, peer);
                let up = Input::Up { peer, link, incarnation: incarnation(peer) };
                self.cluster.input(at, if is_up { up } else { Input::Down { peer, link } });
            }
        }
    }

    /// The cosigner falls silent until its links time out, and then reconnects.
    fn vanish_and_return(&mut self, member: u64, meanwhile: impl FnOnce(&mut Self)) {
        self.lose_messages_of(Some(id(member)));
        self.run(3);
        self.set_links(member, false);
        meanwhile(self);
        self.lose_messages_of(None);
        self.set_links(member, true);
    }
}

#[test]
fn distant_leader_hands_over_to_the_holder_and_then_nothing_moves() {
    let mut sites = Sites::new(3, &[1, 2, 3]);
    assert_eq!(sites.vote(1), 3);
    sites.run(8);
    assert_eq!(sites.cosigner(3).transfers, [id(1)]);
    assert_eq!(sites.vote(1), 1, "the chain is assigned while the transfer is under way");

    sites.cluster.set_leader(Some(id(1)));
    assert_eq!(sites.first_to_leave(1, 2), None);
    assert!(sites.cosigner(1).transfers.is_empty());
    assert_eq!(sites.cosigner(2).engine.snapshot().chains[&chain()].coordinator, Some(id(1)));
}

#[test]
fn connection_and_coordination_return_without_confirmation_after_a_failover() {
    let mut sites = Sites::new(1, &[1, 2, 3]);
    sites.run(8);
    sites.vanish_and_return(1, |sites| {
        sites.cluster.set_leader(Some(id(2)));
        sites.event(1, NODE, NodeEvent::Closed);
        sites.event(2, NODE, NodeEvent::Accepted);
    });

    sites.dial(1, NODE);
    sites.run(1);
    assert_eq!(sites.cosigner(3).left.len(), 1, "the standby steps back");
    sites.dial(3, NODE);
    sites.run(1);
    assert_eq!(sites.cosigner(2).left.len(), 1, "the holder leaves");

    sites.dial(2, NODE);
    sites.event(1, NODE, NodeEvent::Accepted);
    sites.run(1);
    assert_eq!(sites.vote(1), 1);
    assert!(sites.cosigner(2).transfers.is_empty(), "leadership waits for confirmation");
}

#[test]
fn leader_that_an_operator_chose_stays_for_ten_minutes() {
    let mut sites = Sites::new(3, &[1, 2, 3]);
    sites.cluster.input(id(1), Input::HoldLeader(id(3)));
    sites.run(595);
    assert!(sites.cosigner(3).transfers.is_empty());
    assert_eq!(sites.vote(1), 3);

    sites.run(10);
    assert_eq!(sites.cosigner(3).transfers.first(), Some(&id(1)));
}

#[test]
fn standby_ahead_of_the_successor_steps_back_before_the_holder_leaves() {
    let mut sites = Sites::new(2, &[2, 3, 1]);
    assert_eq!(sites.first_to_leave(2, 2), Some(3));
    assert_eq!(sites.first_to_leave(2, 2), None, "cosigner 3 has not redialled yet");

    sites.dial(3, NODE);
    assert_eq!(sites.first_to_leave(2, 2), Some(2));
}

#[test]
fn holder_stays_if_a_standby_cannot_redial_after_it_stepped_back() {
    let mut sites = Sites::new(2, &[2, 3, 1]);
    assert_eq!(sites.first_to_leave(2, 2), Some(3));
    sites.event(3, NODE, NodeEvent::Closed);
    assert_eq!(sites.first_to_leave(2, 2), None);

    sites.event(3, NODE, NodeEvent::Closed);
    assert_eq!(sites.first_to_leave(2, 2), None);
    assert_eq!(sites.obstacle(2), Some(Obstacle::DeadEntry(id(3))));
}

#[test]
fn holder_stays_and_reports_if_a_standby_vanished_ahead_of_the_successor() {
    let mut sites = Sites::new(2, &[2, 3]);
    sites.vanish_and_return(3, |sites| {
        // A new process knows nothing of the old connection.
        sites.event(3, NODE, NodeEvent::Accepted);
        sites.event(3, NODE, NodeEvent::Closed);
    });
    sites.dial(1, NODE);

    assert_eq!(sites.first_to_leave(2, 2), None);
    assert_eq!(sites.obstacle(2), Some(Obstacle::DeadEntry(id(3))));
}

#[test]
fn holder_stays_if_a_standby_lost_its_connection_ahead_of_the_successor() {
    let mut sites = Sites::new(2, &[2, 3]);
    sites.event(3, NODE, NodeEvent::Closed);
    sites.dial(1, NODE);

    assert_eq!(sites.first_to_leave(2, 2), None);
    assert_eq!(sites.obstacle(2), Some(Obstacle::DeadEntry(id(3))));
}

#[test]
fn standby_that_only_lost_its_links_is_no_obstacle() {
    let mut sites = Sites::new(2, &[2, 3]);
    sites.vanish_and_return(3, |_| ());
    sites.dial(1, NODE);
    assert_eq!(sites.first_to_leave(2, 2), Some(3));
}

#[test]
fn dead_entry_behind_the_successor_is_no_obstacle() {
    let mut sites = Sites::new(2, &[2, 1, 3]);
    sites.event(3, NODE, NodeEvent::Closed);
    assert_eq!(sites.first_to_leave(2, 2), Some(2));
}

#[test]
fn holder_stays_if_a_cosigner_was_offline_when_the_successor_dialled() {
    let mut sites = Sites::new(2, &[2, 3]);
    sites.cluster.kill(id(3));
    sites.run(2);
    sites.dial(1, NODE);

    assert_eq!(sites.first_to_leave(2, 2), None);
    assert_eq!(sites.obstacle(2), Some(Obstacle::Unreported(id(3))));
}

#[test]
fn holder_leaves_despite_a_dead_entry_if_votes_are_too_slow_for_the_chain() {
    let mut sites = Sites::new(3, &[3, 2, 1]);
    sites.event(2, NODE, NodeEvent::Closed);
    assert_eq!(sites.first_to_leave(3, 2), None);
    // A vote takes 260 ms.
    assert_eq!(sites.first_to_leave(3, 1), Some(3));
}

#[test]
fn holder_does_not_reuse_the_block_interval_of_an_earlier_connection() {
    let mut sites = Sites::new(3, &[3]);
    for _ in 0..8 {
        sites.vote(3);
    }

    for member in [3, 2, 1] {
        sites.dial(member, NODE);
        sites.run(1);
    }
    sites.event(2, NODE, NodeEvent::Closed);
    sites.event(3, NODE, NodeEvent::Accepted);
    sites.run(10);
    assert!(sites.cosigner(3).left.is_empty());
    assert_eq!(sites.obstacle(3), Some(Obstacle::DeadEntry(id(2))));
}

#[test]
fn starved_holder_gives_up_the_node() {
    let mut sites = Sites::new(1, &[1, 2, 3]);
    sites.run(8);

    let cluster = &mut sites.cluster;
    cluster.hold_back(|_, to, _| to == id(1));
    for _ in 0..50 {
        cluster.cosigners.get_mut(&id(1)).unwrap().alive = false;
        cluster.advance(STEP * 19);
        cluster.cosigners.get_mut(&id(1)).unwrap().alive = true;
        for (from, to, message) in std::mem::take(&mut cluster.held) {
            cluster.deliver(from, to, message);
        }
        cluster.advance(STEP);
    }
    assert_eq!(sites.cosigner(1).left.len(), 1);
}

#[test]
fn holder_of_two_nodes_gives_one_away() {
    let other = "tcp://10.0.0.2:26659";
    let mut sites = Sites::new(1, &[1, 2, 3]);
    for member in 1..=3 {
        sites.dial(member, other);
        sites.run(1);
    }
    sites.event(1, other, NodeEvent::Accepted);

    sites.run(20);
    assert_eq!(sites.cosigner(1).left.len(), 1);
    assert!(sites.cosigner(2).left.is_empty() && sites.cosigner(3).left.is_empty());
}

#[test]
fn false_placement_reports_neither_crash_nor_stop_signing() {
    let mut sites = Sites::new(3, &[1, 2, 3]);
    for (extreme, assigned) in [(Duration::ZERO, 9), (Duration::from_micros(u64::MAX), 3)] {
        let distance = extreme.min(Duration::from_micros(u32::MAX.into()));
        let node = NodeReport {
            connection: Some(ConnectionReport { is_accepted: true, distance, age: extreme }),
            lost_age: Some(extreme),
            step_back: (1..=15).map(id).collect(),
        };
        let nodes = [(NodeId::from_address(NODE), node)].into();
        let report = PlacementReport {
            distances: (1..=15).map(|member| (id(member), distance)).collect(),
            chains: [(chain(), ChainReport { is_fit: true, assigned: Some(id(assigned)), nodes })]
                .into(),
            delays: Delays {
                disk: Some(distance),
                cpu: distance,
                stall: distance,
                links: [(id(1), LinkTimes { best: distance, typical: Duration::ZERO })].into(),
            },
            holds_leader: true,
        };

        sites.cluster.hold_back(|from, _, message| {
            from == id(3) && matches!(message, Message::Placement(_))
        });
        for _ in 0..10 {
            for to in [1, 2].map(id) {
                sites.cluster.deliver(id(3), to, Message::Placement(report.clone()));
            }
            sites.cluster.advance(Duration::from_secs(1));
            sites.vote(1);
        }
        assert!(sites.cosigner(1).left.is_empty(), "a holder never steps back");
    }
}

#[test]
fn connection_to_a_relay_is_never_given_up_and_leadership_follows_its_primary() {
    // Cosigner 1 looks like a standby in a node's backlog, and is much better placed.
    let mut sites = Sites::new(2, &[3, 1, 2]);
    sites.event(3, NODE, NodeEvent::Relayed { is_in_use: true });
    sites.event(2, NODE, NodeEvent::Relayed { is_in_use: false });
    sites.run(60);

    assert!((1..=3).all(|member| sites.cosigner(member).left.is_empty()));
    assert_eq!(sites.obstacle(3), None);
    assert_eq!(sites.cosigner(2).transfers.first(), Some(&id(3)));
}

#[test]
fn link_that_delays_most_pings_costs_their_time() {
    let mut sites = Sites::new(1, &[1, 2, 3]);
    for queue in [0, 80, 80, 80].repeat(4) {
        sites.queue = Duration::from_millis(queue);
        sites.run(1);
    }

    let route = sites.cosigner(1).engine.route_report(&chain()).unwrap();
    assert_eq!(route.distance, Some(Duration::from_millis(20)));
    assert_eq!(route.best_cost, Some(Duration::from_millis(100)));
}

#[test]
fn standing_queue_is_reported_as_a_slow_link_by_the_holder() {
    let mut sites = Sites::new(1, &[1, 2, 3]);
    sites.queue = Duration::from_millis(200);
    sites
        .cluster
        .hold_back(|_, _, message| matches!(message, Message::Pong(_) | Message::Answer(_)));
    for height in 1..45 {
        sites.cluster.ask(id(1), prevote(height, 1, 6), None);
        sites.run(1);
    }

    let slow_route =
        |sites: &Sites| sites.cosigner(1).engine.snapshot().chains[&chain()].slow_route;
    let slow = slow_route(&sites).unwrap();
    assert_eq!(slow.bottleneck, Bottleneck::Link(id(1), id(2)));
    assert_eq!([slow.vote, slow.best, slow.delay].map(|time| time.as_millis()), [130, 20, 200]);

    sites.event(1, NODE, NodeEvent::Closed);
    sites.run(1);
    assert_eq!(slow_route(&sites), None);
}
