//! State recovery (I8) in random walks. No height, round and step may ever get two signed contents.
//!
//! Each walk is a seeded sequence of events. Messages are delayed, duplicated, lost and reordered,
//! and disks are slow. Processes crash at any point, and return with a boot record or through state
//! recovery. One cosigner is rolled back and cloned any number of times.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cosigner_core::types::{Hrs, MemberId};
use rand_core::TryRng as _;

use super::cluster::{Cluster, TestRng, id, prevote};
use super::process::{Disk, clone_of};
use crate::protocol::Message;
use crate::signing::Input;

/// Above this number of messages in flight, random ones are dropped.
const MAX_IN_FLIGHT: usize = 60;

struct Walk {
    cluster: Cluster,
    rng: TestRng,
    faulty: MemberId,
    /// The copies that have been taken of the faulty cosigner's disk.
    copies: Vec<Disk>,
    signed: BTreeMap<Hrs, BTreeSet<Vec<u8>>>,
    /// Counts, at every step, the faulty cosigner's processes that have completed a state recovery.
    recoveries_observed: usize,
}

impl Walk {
    fn new(cluster: Cluster, seed: u64) -> Self {
        let faulty = id(2);
        let copies = vec![cluster.disk(faulty)];
        let rng = TestRng(seed, 0);
        let signed = BTreeMap::new();
        Self { cluster, rng, faulty, copies, signed, recoveries_observed: 0 }
    }

    fn random_below(&mut self, limit: usize) -> usize {
        usize::try_from(self.rng.try_next_u32().unwrap()).unwrap() % limit
    }

    fn seat(&mut self) -> MemberId {
        let seats: Vec<MemberId> = self.cluster.cosigners.keys().copied().collect();
        seats[self.random_below(seats.len())]
    }

    fn step(&mut self) {
        match self.random_below(1000) {
            0..=699 => self.deliver(),
            700..=799 => {
                let seat = self.seat();
                if self.cluster.cosigners[&seat].alive {
                    self.cluster.flush_watermark_writes(seat);
                    self.cluster.run_key_calls(seat);
                }
            }
            800..=899 => {
                let seat = self.seat();
                if self.cluster.cosigners[&seat].alive {
                    self.cluster.complete_recovery_write(seat);
                }
            }
            900..=939 => {
                let seat = self.seat();
                let height = 5 + i64::try_from(self.random_below(2)).unwrap();
                let block = if self.random_below(2) == 0 { 1 } else { 2 };
                self.cluster.ask(seat, prevote(height, block, 6), None);
            }
            940..=964 => {
                let one = self.seat();
                let other = self.seat();
                self.connect(one, other);
            }
            965..=969 => {
                let seat = self.seat();
                if self.cluster.is_state_current(seat) {
                    let disk = self.cluster.disk(seat);
                    self.cluster.start_without_recovery(seat, disk);
                    self.connect_all(seat);
                }
            }
            970..=973 => {
                let seat = self.seat();
                let disk = self.cluster.disk(seat);
                self.boot(seat, disk);
            }
            974..=979 => {
                let copy = self.random_below(self.copies.len());
                let disk = self.copies[copy].clone();
                let seat =
                    if self.random_below(2) == 0 { self.faulty } else { clone_of(self.faulty) };
                self.boot(seat, disk);
            }
            980..=989 => {
                let clone = clone_of(self.faulty);
                let has_clone = self.cluster.cosigners.contains_key(&clone);
                let of = if has_clone && self.random_below(2) == 0 { clone } else { self.faulty };
                self.copies.push(self.cluster.disk(of));
            }
            _ => {
                let seat = self.seat();
                self.cluster.now += Duration::from_millis(60);
                self.cluster.wall.0 += 60;
                self.cluster.input(seat, Input::Timer);
            }
        }

        // Placement reports would only crowd out the messages that matter here.
        self.cluster.wire.retain(|(_, _, message)| !matches!(message, Message::Placement(_)));
        while self.cluster.wire.len() > MAX_IN_FLIGHT {
            let lost = self.random_below(self.cluster.wire.len());
            self.cluster.wire.remove(lost);
        }
        self.check_invariants();
    }

    fn deliver(&mut self) {
        if self.cluster.wire.is_empty() {
            return;
        }

        // Mostly in order.
        let length = self.cluster.wire.len();
        let index = if self.random_below(4) == 0 { self.random_below(length) } else { 0 };
        let Some((from, to, message)) = self.cluster.wire.remove(index) else { return };
        if self.random_below(8) == 0 {
            self.cluster.wire.push_back((from, to, message.clone()));
        }
        self.cluster.deliver(from, to, message);
    }

    fn connect(&mut self, one: MemberId, other: MemberId) {
        let cosigner = |seat| &self.cluster.cosigners[&seat];
        if cosigner(one).member != cosigner(other).member
            && cosigner(one).alive
            && cosigner(other).alive
        {
            self.cluster.connect(one, other);
        }
    }

    fn connect_all(&mut self, seat: MemberId) {
        let seats: Vec<MemberId> = self.cluster.cosigners.keys().copied().collect();
        for other in seats {
            if self.random_below(3) > 0 {
                self.connect(seat, other);
            }
        }
    }

    fn boot(&mut self, seat: MemberId, disk: Disk) {
        let of = match self.cluster.cosigners.get(&seat) {
            Some(cosigner) => cosigner.member,
            None => self.faulty,
        };
        self.cluster.start_with_recovery(seat, of, disk);
        self.connect_all(seat);
    }

    /// Collects the signatures that any process has completed, and checks that none conflict.
    fn check_invariants(&mut self) {
        for cosigner in self.cluster.cosigners.values_mut() {
            for settled in cosigner.replicated.drain(..) {
                let contents = self.signed.entry(settled.hrs().unwrap()).or_default();
                contents.insert(settled.sign_bytes);
            }
        }

        let faulty = self.faulty;
        let clone = clone_of(self.faulty);
        let recovered = [faulty, clone].into_iter().filter(|seat| {
            self.cluster.cosigners.get(seat).is_some_and(|cosigner| cosigner.disk.own.number > 1)
                && self.cluster.is_state_current(*seat)
        });
        self.recoveries_observed += recovered.count();

        for (hrs, contents) in &self.signed {
            assert!(contents.len() < 2, "two contents at {hrs}");
        }
    }
}

fn walk(cluster: fn() -> Cluster, seeds: std::ops::Range<u64>, steps: usize) {
    let mut signed = 0;
    let mut walks_with_recovery = 0;
    for seed in seeds.clone() {
        let mut walk = Walk::new(cluster(), seed);
        for step in 0..steps {
            let stepped = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| walk.step()));
            assert!(stepped.is_ok(), "in walk {seed}, at step {step}");
        }
        signed += walk.signed.len();
        walks_with_recovery += usize::from(walk.recoveries_observed > 0);
    }

    // The walks prove nothing unless enough of them sign and recover.
    let walks = usize::try_from(seeds.end - seeds.start).unwrap();
    assert!(
        signed * 2 > walks && walks_with_recovery * 2 > walks,
        "{signed} signed, {walks_with_recovery} recovering"
    );
}

#[test]
fn random_walks_of_three_whole_key_cosigners_never_double_sign() {
    walk(|| Cluster::whole_all_leaders(3), 0..100, 1500);
}

#[test]
fn random_walks_of_three_cosigners_with_shares_never_double_sign() {
    walk(|| Cluster::all_leaders(2, 3), 0..15, 1500);
}

#[test]
fn random_walks_of_five_whole_key_cosigners_never_double_sign() {
    walk(|| Cluster::whole_all_leaders(5), 0..30, 4500);
}
