//! What befalls the members of one cluster while validators ask: death, sleep, reboots, disks of the past,
//! wrong clocks. All of it drawn from one seed; what the runbook forbids is never done.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::chaos::figures::Figures;
use crate::chaos::limits::Limits;
use crate::chaos::load::{Load, Place};
use crate::chaos::oracle::{self, Eras};
use crate::support::clock::Clocks;
use crate::support::cluster::Cluster;
use crate::support::rng::Rng;
use crate::support::wait::TIMEOUT;
use crate::support::{disk, wait};

/// After all trouble validators have signatures again within this time, on a busy machine, too.
const SIGNS_AGAIN: Duration = Duration::from_secs(30);

/// Half a day: no clock is further off.
const FURTHEST_CLOCK_SECONDS: u32 = 12 * 3600;

/// A cluster in trouble.
pub struct Trouble<'l> {
    pub cluster: Cluster,
    pub figures: Figures,
    /// Where each member's disk went back.
    pub eras: Eras,
    rng: Rng,
    load: &'l Load,
    clocks: Option<Clocks>,
    asleep: Vec<(Instant, usize)>,
    dead: Vec<(Instant, usize)>,
    copies: BTreeMap<usize, PathBuf>,
    highest: BTreeMap<usize, Place>,
}

impl<'l> Trouble<'l> {
    /// Of a cluster that runs and is asked.
    pub fn new(cluster: Cluster, load: &'l Load, figures: Figures, rng: Rng) -> Self {
        let clocks = Clocks::new(cluster.directory());
        Self {
            cluster,
            figures,
            eras: Eras::new(),
            rng,
            load,
            clocks,
            asleep: Vec::new(),
            dead: Vec::new(),
            copies: BTreeMap::new(),
            highest: BTreeMap::new(),
        }
    }

    /// Until the limits are reached; ends with all members running and signing.
    pub fn run(&mut self, limits: &Limits) {
        let began = Instant::now();
        let mut calm_at = began;
        while !limits.reached(began.elapsed(), self.figures.get("kills")) {
            self.one();
            self.look();
            if calm_at.elapsed() > Duration::from_secs(10) {
                self.calm();
                calm_at = Instant::now();
            }
            let pause: u64 = self.rng.below(120);
            thread::sleep(Duration::from_millis(pause));
        }
        self.calm();
        self.figures.add("seconds", began.elapsed().as_secs());
        if let Some(clocks) = &self.clocks {
            let wrong = |log: &String| clocks.lines_of_wrong_clocks(log);
            let lines = self.cluster.logs().iter().map(wrong).sum();
            self.figures.add("log lines by a wrong clock", lines);
            let few = self.figures.get("clocks set") < 5;
            assert!(few || lines > 0, "the clocks of the members were not set");
        }
    }

    /// One thing that happens.
    fn one(&mut self) {
        match self.rng.below::<u8>(100) {
            0..37 => self.kill_one(),
            37..45 => self.kill_as_it_starts(),
            45..53 => self.kill_several(),
            53..57 => self.kill_all(),
            57..78 => self.stop_one(),
            78..83 => self.reboot(),
            83..85 => self.power_cut(),
            85..89 => self.keep_a_copy(),
            89..93 => self.put_a_copy_back(),
            _ => self.set_a_clock(),
        }
    }

    // ---- death and sleep ---------------------------------------------------------------------------

    fn start(&mut self, id: usize) {
        let mut start = self.cluster.start_command(id, self.cluster.home(id));
        if let Some(clocks) = &self.clocks {
            clocks.apply(id, &mut start);
        }
        self.cluster.start_by(id, start);
        if let Some(clocks) = &mut self.clocks {
            clocks.started(self.cluster.pid(id));
        }
    }

    /// `kill -9`, also of one that sleeps.
    fn kill(&mut self, id: usize) {
        self.asleep.retain(|(_, asleep)| *asleep != id);
        self.cluster.kill(id);
        self.figures.count("kills");
    }

    fn kill_for(&mut self, id: usize, down: Duration) {
        self.kill(id);
        if down.is_zero() {
            if !self.asleep.is_empty() {
                self.figures.count("restarts while another sleeps");
            }
            self.start(id);
        } else {
            self.dead.push((Instant::now() + down, id));
        }
    }

    /// Mostly of interest are the leader and the one that a validator is connected to.
    fn victim(&mut self) -> Option<usize> {
        let running = self.cluster.running();
        if running.is_empty() {
            return None;
        }
        let any = self.rng.pick(&running);
        let of_interest = match self.rng.below::<u8>(4) {
            0 => self.cluster.leader_seen_by(any).filter(|id| running.contains(id)),
            1 => self.cluster.holder(),
            _ => None,
        };
        if of_interest.is_some() {
            self.figures.count("leaders and holders hit");
        }
        Some(of_interest.unwrap_or(any))
    }

    fn down_time(&mut self) -> Duration {
        let millis: u64 = match self.rng.below::<u8>(4) {
            0 => self.rng.below(1500),
            1 => self.rng.below(200),
            _ => 0,
        };
        Duration::from_millis(millis)
    }

    fn kill_one(&mut self) {
        let (victim, down) = (self.victim(), self.down_time());
        if let Some(id) = victim {
            self.kill_for(id, down);
        }
    }

    fn kill_as_it_starts(&mut self) {
        let Some(id) = self.victim() else { return };
        for _ in 0..=self.rng.below::<u8>(3) {
            self.kill_for(id, Duration::ZERO);
            let pause: u64 = self.rng.below(60);
            thread::sleep(Duration::from_millis(pause));
            self.figures.count("kills as it starts");
        }
        self.kill_for(id, Duration::ZERO);
    }

    fn kill_several(&mut self) {
        for id in self.cluster.running() {
            if self.rng.below::<u8>(2) == 0 {
                let down = self.down_time();
                self.kill_for(id, down);
            }
        }
    }

    fn kill_all(&mut self) {
        self.figures.count("all killed at once");
        let running = self.cluster.ids();
        let alive = |id: &usize| !self.dead.iter().any(|(_, dead)| dead == id);
        for id in running.into_iter().filter(alive).collect::<Vec<_>>() {
            self.kill(id);
            self.dead.push((Instant::now(), id));
        }
    }

    fn stop_one(&mut self) {
        let Some(id) = self.victim() else { return };
        // From 10 ms to 5 s, short ones as often as long ones.
        let doublings: u32 = self.rng.below(9);
        let millis = (10_u64 << doublings) + self.rng.below::<u64>(10 << doublings);
        let slept = Duration::from_millis(millis.min(5000));
        self.cluster.stop(id);
        self.asleep.push((Instant::now() + slept, id));
        self.figures.count("stops");
        self.figures.highest("longest stop, ms", millis.min(5000));
    }

    /// Whose time has come wakes up, or is started.
    fn due(&mut self, now: Instant) {
        for (at, id) in std::mem::take(&mut self.asleep) {
            if at <= now {
                self.cluster.cont(id);
            } else {
                self.asleep.push((at, id));
            }
        }
        for (at, id) in std::mem::take(&mut self.dead) {
            if at <= now {
                if !self.asleep.is_empty() {
                    self.figures.count("restarts while another sleeps");
                }
                self.start(id);
            } else {
                self.dead.push((at, id));
            }
        }
    }

    /// Nobody has ended by itself, nothing was signed twice, no watermark has gone down.
    fn look(&mut self) {
        self.due(Instant::now());
        self.cluster.assert_running();
        {
            let seen = self.load.seen();
            assert!(seen.invalid.is_empty(), "signatures that do not verify: {:#?}", seen.invalid);
            let double = seen.double_signs();
            assert!(double.is_empty(), "DOUBLE SIGN: {double:#?}");
        }
        for id in self.cluster.ids() {
            let Some(stored) = oracle::watermark(&self.cluster, id) else { continue };
            let now = stored.record.hrs().map_or((0, 0, 0), oracle::place);
            let highest = self.highest.entry(id).or_insert(now);
            assert!(
                now >= *highest,
                "the watermark of member {id} went down, {highest:?} to {now:?}"
            );
            *highest = now;
        }
    }

    // ---- reboots and disks of the past -------------------------------------------------------------

    /// All run and are proven: only then may another one be rebooted or go back in time.
    fn settle(&mut self) {
        let later = Instant::now() + TIMEOUT;
        self.due(later);
        self.wait_proven();
    }

    fn wait_proven(&mut self) {
        for id in self.cluster.ids() {
            let unfenced = || self.cluster.fenced(id).is_none();
            wait::until(TIMEOUT, || format!("member {id} to be proven"), unfenced);
        }
        self.look();
    }

    /// While one asks the others what it has signed, it and they may still die.
    fn prove(&mut self) {
        for _ in 0..self.rng.below::<u8>(3) {
            let pause: u64 = self.rng.below(150);
            thread::sleep(Duration::from_millis(pause));
            let id = self.rng.pick(&self.cluster.ids());
            self.kill_for(id, Duration::ZERO);
            self.figures.count("kills while one asks the others");
        }
        self.wait_proven();
    }

    fn reboot(&mut self) {
        self.settle();
        let id = self.rng.pick(&self.cluster.ids());
        self.kill(id);
        self.cluster.reboot(id);
        self.start(id);
        self.figures.count("reboots");
        self.prove();
    }

    /// All machines reboot at once, as far as their memory goes; what it does to disks is `power_cut`'s.
    fn power_cut(&mut self) {
        self.settle();
        for id in self.cluster.ids() {
            self.kill(id);
            self.cluster.reboot(id);
        }
        for id in self.cluster.ids() {
            let pause: u64 = self.rng.below(200);
            thread::sleep(Duration::from_millis(pause));
            self.start(id);
        }
        self.figures.count("all rebooted at once");
        self.prove();
    }

    fn keep_a_copy(&mut self) {
        let Some(id) = self.victim() else { return };
        let copy = disk::snapshot(&mut self.cluster, id, "state", &format!("copy-{id}"));
        self.copies.insert(id, copy);
    }

    fn put_a_copy_back(&mut self) {
        let kept: Vec<usize> = self.copies.keys().copied().collect();
        if kept.is_empty() {
            return self.keep_a_copy();
        }
        self.settle();
        let id = self.rng.pick(&kept);
        self.kill(id);
        disk::put_back(&self.cluster, id, &self.copies[&id]);
        let log = self.cluster.directory().join(format!("cosigner-{id}.log"));
        let length = usize::try_from(fs::metadata(log).unwrap().len()).unwrap();
        self.eras.entry(id).or_default().push(length);
        self.highest.remove(&id);
        if self.rng.below::<u8>(2) == 0 {
            self.cluster.reboot(id);
        }
        self.start(id);
        self.figures.count("disks that went back");
        self.prove();
    }

    fn set_a_clock(&mut self) {
        let Some(clocks) = &self.clocks else { return };
        let id = self.rng.pick(&self.cluster.ids());
        let off: i64 = self.rng.below(2 * FURTHEST_CLOCK_SECONDS);
        clocks.set(id, off - i64::from(FURTHEST_CLOCK_SECONDS));
        self.figures.count("clocks set");
    }

    // ---- calm --------------------------------------------------------------------------------------

    /// All is well for a moment: then votes are signed.
    fn calm(&mut self) {
        self.settle();
        self.cluster.wait_all_ready();
        let (began, before) = (Instant::now(), self.load.seen().signed);
        let signs = || self.load.seen().signed >= before + 3;
        wait::until(SIGNS_AGAIN, || "signatures after the trouble".into(), signs);
        let took = u64::try_from(began.elapsed().as_millis()).unwrap();
        self.figures.highest("longest wait for 3 signatures in calm, ms", took);
    }
}
