//! State recovery (I8) in walks that nobody has thought out: messages late, doubled, lost, out of order; slow disks;
//! processes that die at any point and come back by their boot record or by a state recovery; and one member whose disk goes
//! back and which runs twice, as often as it likes. Of no height, round and step are two contents ever signed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand_core::TryRng as _;

use super::cluster::{Cluster, TestRng, id, prevote};
use super::process::{Disk, clone_of};
use crate::signing::Input;
use crate::types::{Hrs, MemberId};

/// More messages in flight than this, and one is lost for each new one.
const MOST_IN_FLIGHT: usize = 60;

struct Walk {
    cluster: Cluster,
    rng: TestRng,
    faulty: MemberId,
    /// Every disk that the faulty member has ever had, as far as somebody has copied it.
    copies: Vec<Disk>,
    signed: BTreeMap<Hrs, BTreeSet<Vec<u8>>>,
    /// State recoveries that the faulty member has finished on a copy.
    is_recovering: usize,
}

impl Walk {
    fn new(cluster: Cluster, seed: u64) -> Self {
        let faulty = id(2);
        let copies = vec![cluster.disk(faulty)];
        let (rng, signed) = (TestRng(seed, 0), BTreeMap::new());
        Self { cluster, rng, faulty, copies, signed, is_recovering: 0 }
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.rng.try_next_u32().unwrap()).unwrap() % limit
    }

    fn seat(&mut self) -> MemberId {
        let seats: Vec<MemberId> = self.cluster.nodes.keys().copied().collect();
        seats[self.below(seats.len())]
    }

    fn step(&mut self) {
        match self.below(1000) {
            0..=699 => self.deliver(),
            700..=799 => {
                let seat = self.seat();
                if self.cluster.nodes[&seat].alive {
                    self.cluster.write_all(seat);
                    self.cluster.use_all(seat);
                }
            }
            800..=899 => {
                let seat = self.seat();
                if self.cluster.nodes[&seat].alive {
                    self.cluster.keep_one(seat);
                }
            }
            900..=939 => {
                let (seat, height) = (self.seat(), 5 + i64::try_from(self.below(2)).unwrap());
                let block = if self.below(2) == 0 { 1 } else { 2 };
                self.cluster.ask(seat, prevote(height, block, 6), None);
            }
            940..=964 => {
                let (one, other) = (self.seat(), self.seat());
                self.connect(one, other);
            }
            965..=969 => {
                let seat = self.seat();
                if self.cluster.is_state_current(seat) {
                    let disk = self.cluster.disk(seat);
                    self.cluster.restart(seat, disk);
                    self.connect_all(seat);
                }
            }
            970..=973 => {
                let seat = self.seat();
                let disk = self.cluster.disk(seat);
                self.boot(seat, disk);
            }
            974..=979 => {
                let copy = self.below(self.copies.len());
                let disk = self.copies[copy].clone();
                let seat = if self.below(2) == 0 { self.faulty } else { clone_of(self.faulty) };
                self.boot(seat, disk);
            }
            980..=989 => {
                let clone = clone_of(self.faulty);
                let has_clone = self.cluster.nodes.contains_key(&clone);
                let of = if has_clone && self.below(2) == 0 { clone } else { self.faulty };
                self.copies.push(self.cluster.disk(of));
            }
            _ => {
                let seat = self.seat();
                self.cluster.now += Duration::from_millis(60);
                self.cluster.wall.0 += 60;
                self.cluster.input(seat, Input::Timer);
            }
        }
        while self.cluster.wire.len() > MOST_IN_FLIGHT {
            let lost = self.below(self.cluster.wire.len());
            self.cluster.wire.remove(lost);
        }
        self.look();
    }

    fn deliver(&mut self) {
        if self.cluster.wire.is_empty() {
            return;
        }
        // Mostly in order.
        let length = self.cluster.wire.len();
        let index = if self.below(4) == 0 { self.below(length) } else { 0 };
        let Some((from, to, message)) = self.cluster.wire.remove(index) else { return };
        if self.below(8) == 0 {
            self.cluster.wire.push_back((from, to, message.clone()));
        }
        self.cluster.deliver(from, to, message);
    }

    fn connect(&mut self, one: MemberId, other: MemberId) {
        let node = |seat| &self.cluster.nodes[&seat];
        if node(one).member != node(other).member && node(one).alive && node(other).alive {
            self.cluster.connect(one, other);
        }
    }

    fn connect_all(&mut self, seat: MemberId) {
        let seats: Vec<MemberId> = self.cluster.nodes.keys().copied().collect();
        for other in seats {
            if self.below(3) > 0 {
                self.connect(seat, other);
            }
        }
    }

    fn boot(&mut self, seat: MemberId, disk: Disk) {
        let of = match self.cluster.nodes.get(&seat) {
            Some(node) => node.member,
            None => self.faulty,
        };
        self.cluster.boot(seat, of, disk);
        self.connect_all(seat);
    }

    /// Every signature that was ever complete, in whichever process.
    fn look(&mut self) {
        for node in self.cluster.nodes.values_mut() {
            for settled in node.replicated.drain(..) {
                let of = self.signed.entry(settled.hrs().unwrap()).or_default();
                of.insert(settled.sign_bytes);
            }
        }
        let (faulty, clone) = (self.faulty, clone_of(self.faulty));
        let begun = [faulty, clone].into_iter().filter(|seat| {
            self.cluster.nodes.get(seat).is_some_and(|node| node.disk.own.number > 1)
                && self.cluster.is_state_current(*seat)
        });
        self.is_recovering += begun.count();
        for (hrs, contents) in &self.signed {
            assert!(contents.len() < 2, "two contents at {hrs}");
        }
    }
}

fn walk(cluster: fn() -> Cluster, seeds: std::ops::Range<u64>, steps: usize) {
    let (mut signed, mut is_recovering) = (0, 0);
    for seed in seeds.clone() {
        let mut walk = Walk::new(cluster(), seed);
        for step in 0..steps {
            let stepped = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| walk.step()));
            assert!(stepped.is_ok(), "in walk {seed}, at step {step}");
        }
        signed += walk.signed.len();
        is_recovering += usize::from(walk.is_recovering > 0);
    }
    // Where nothing happens nothing is shown.
    let walks = usize::try_from(seeds.end - seeds.start).unwrap();
    assert!(
        signed * 2 > walks && is_recovering * 2 > walks,
        "{signed} signed, {is_recovering} recovering"
    );
}

#[test]
fn no_walk_of_three_members_with_approvals_signs_two_contents() {
    walk(|| Cluster::whole_of_leaders(3), 0..100, 1500);
}

#[test]
fn no_walk_of_three_members_with_shares_signs_two_contents() {
    walk(|| Cluster::of_leaders(2, 3), 0..15, 1500);
}

#[test]
fn no_walk_of_five_members_signs_two_contents() {
    walk(|| Cluster::whole_of_leaders(5), 0..30, 2500);
}
