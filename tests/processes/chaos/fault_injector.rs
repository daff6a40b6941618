//! Injects faults into a cluster under load: kills, pauses, reboots, disk rollbacks and wrong
//! clocks. All choices come from one seed. The injector stays within what the design tolerates: it
//! rolls a disk back only after all cosigners have finished their state recovery.
//!
//! A simulated reboot erases the boot record, so that a state recovery follows, as it does after a
//! rollback.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, thread};

use support::clock::Clocks;
use support::cluster::Cluster;
use support::rng::Rng;
use support::wait::TIMEOUT;
use support::{disk, wait};

use crate::chaos::figures::Figures;
use crate::chaos::limits::RunLimits;
use crate::chaos::load::{Load, Position};
use crate::chaos::log_gap::LogGap;
use crate::chaos::oracle::{self, History};

/// How soon signing must resume after the faults end, even on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

const MAX_CLOCK_OFFSET_SECONDS: u32 = 12 * 3600;

/// Owns a running cluster and injects random faults into it.
pub struct FaultInjector<'l> {
    pub cluster: Cluster,
    pub figures: Figures,
    pub history: History,
    rng: Rng,
    load: &'l Load,
    clocks: Clocks,
    /// The paused cosigners, each with the time at which it resumes.
    paused: Vec<(Instant, usize)>,
    /// The killed cosigners, each with the time at which it restarts.
    killed: Vec<(Instant, usize)>,
    /// The latest snapshot of each cosigner's `state/`.
    snapshots: BTreeMap<usize, PathBuf>,
    /// The highest watermark of each cosigner since its last rollback.
    highest_watermarks: BTreeMap<usize, Position>,
}

impl<'l> FaultInjector<'l> {
    /// The cluster must already be running and under `load`.
    pub fn new(cluster: Cluster, load: &'l Load, figures: Figures, rng: Rng) -> Self {
        let clocks = Clocks::new(cluster.directory());
        Self {
            cluster,
            figures,
            history: History::default(),
            rng,
            load,
            clocks,
            paused: Vec::new(),
            killed: Vec::new(),
            snapshots: BTreeMap::new(),
            highest_watermarks: BTreeMap::new(),
        }
    }

    /// Injects faults until the limits are reached. On return, all cosigners are running and
    /// signing.
    pub fn run(&mut self, limits: &RunLimits) {
        let started_at = Instant::now();
        let mut last_recovery = started_at;

        while !limits.are_reached(started_at.elapsed(), self.figures.get("kills")) {
            self.inject_random_fault();
            self.check_invariants();
            if last_recovery.elapsed() > Duration::from_secs(10) {
                self.assert_signing_resumes();
                last_recovery = Instant::now();
            }
            let delay: u64 = self.rng.below(120);
            thread::sleep(Duration::from_millis(delay));
        }

        self.assert_signing_resumes();
        self.figures.add("seconds", started_at.elapsed().as_secs());

        let count_skewed_lines = |log: &String| self.clocks.lines_of_wrong_clocks(log);
        let lines = self.cluster.logs().iter().map(count_skewed_lines).sum();
        self.figures.add("log lines by a wrong clock", lines);
        let few_clocks_set = self.figures.get("clocks set") < 5;
        assert!(few_clocks_set || lines > 0, "the clocks of the members were not set");
    }

    fn inject_random_fault(&mut self) {
        match self.rng.below::<u8>(100) {
            0..33 => self.kill_one(),
            33..37 => self.stop_while_degraded(),
            37..45 => self.kill_during_startup(),
            45..53 => self.kill_several(),
            53..57 => self.kill_all(),
            57..78 => self.pause_one(),
            78..83 => self.reboot(),
            83..85 => self.reboot_all(),
            85..89 => self.take_snapshot(),
            89..93 => self.restore_snapshot(),
            _ => self.skew_clock(),
        }
    }

    // ---- Kills and pauses ----

    fn start(&mut self, id: usize) {
        let mut start = self.cluster.start_command(id, self.cluster.home(id));
        self.clocks.apply(id, &mut start);
        self.cluster.start_by(id, start);
        self.clocks.started(self.cluster.pid(id));
    }

    /// Sends SIGKILL, which also ends a paused process.
    fn kill(&mut self, id: usize) {
        self.paused.retain(|(_, paused_id)| *paused_id != id);
        self.cluster.kill(id);
        self.history.log_gaps.push(LogGap::after_kill(&self.cluster, id));
        self.figures.increment("kills");
    }

    /// Kills a cosigner and restarts it after `downtime`.
    fn kill_for(&mut self, id: usize, downtime: Duration) {
        self.kill(id);
        if downtime.is_zero() {
            if !self.paused.is_empty() {
                self.figures.increment("restarts while another sleeps");
            }
            self.start(id);
        } else {
            self.killed.push((Instant::now() + downtime, id));
        }
    }

    /// Picks a running cosigner, preferring the leader and a cosigner that a node is connected to.
    fn pick_victim(&mut self) -> Option<usize> {
        let running = self.cluster.running();
        if running.is_empty() {
            return None;
        }

        let random_id = self.rng.pick(&running);
        let preferred = match self.rng.below::<u8>(4) {
            0 => self.cluster.leader_seen_by(random_id).filter(|id| running.contains(id)),
            1 => self.cluster.holder(),
            _ => None,
        };

        if preferred.is_some() {
            self.figures.increment("leaders and holders hit");
        }
        Some(preferred.unwrap_or(random_id))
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
        let victim = self.pick_victim();
        let downtime = self.down_time();
        if let Some(id) = victim {
            self.kill_for(id, downtime);
        }
    }

    fn kill_during_startup(&mut self) {
        let Some(id) = self.pick_victim() else { return };
        for _ in 0..=self.rng.below::<u8>(3) {
            self.kill_for(id, Duration::ZERO);
            let delay: u64 = self.rng.below(60);
            thread::sleep(Duration::from_millis(delay));
            self.figures.increment("kills as it starts");
        }
        self.kill_for(id, Duration::ZERO);
    }

    fn kill_several(&mut self) {
        for id in self.cluster.running() {
            if self.rng.below::<u8>(2) == 0 {
                let downtime = self.down_time();
                self.kill_for(id, downtime);
            }
        }
    }

    fn kill_all(&mut self) {
        self.figures.increment("all killed at once");
        let running = self.cluster.ids();
        let alive = |id: &usize| !self.killed.iter().any(|(_, killed_id)| killed_id == id);
        for id in running.into_iter().filter(alive).collect::<Vec<_>>() {
            self.kill(id);
            self.killed.push((Instant::now(), id));
        }
    }

    fn pause_one(&mut self) {
        let Some(id) = self.pick_victim() else { return };
        // From 10 ms to 5 s, on a logarithmic scale.
        let doublings: u32 = self.rng.below(9);
        let millis = (10_u64 << doublings) + self.rng.below::<u64>(10 << doublings);
        let duration = Duration::from_millis(millis.min(5000));

        self.cluster.pause(id);
        self.paused.push((Instant::now() + duration, id));
        self.figures.increment("stops");
        self.figures.record_max("longest stop, ms", millis.min(5000));
    }

    /// Resumes or restarts every cosigner whose time has come by `now`.
    fn revive_due(&mut self, now: Instant) {
        for (due_at, id) in std::mem::take(&mut self.paused) {
            if due_at <= now {
                self.cluster.resume(id);
            } else {
                self.paused.push((due_at, id));
            }
        }

        for (due_at, id) in std::mem::take(&mut self.killed) {
            if due_at <= now {
                if !self.paused.is_empty() {
                    self.figures.increment("restarts while another sleeps");
                }
                self.start(id);
            } else {
                self.killed.push((due_at, id));
            }
        }
    }

    /// Checks that no cosigner has exited by itself, nothing was double-signed, and no watermark
    /// has decreased. Revives the cosigners that are due first.
    fn check_invariants(&mut self) {
        self.revive_due(Instant::now());
        self.cluster.assert_running();

        {
            let results = self.load.results();
            assert!(
                results.invalid.is_empty(),
                "signatures that do not verify: {:#?}",
                results.invalid
            );
            let double_signs = results.double_signs();
            assert!(double_signs.is_empty(), "DOUBLE SIGN: {double_signs:#?}");
        }

        for id in self.cluster.ids() {
            let Some(current) = oracle::watermark_position(self.cluster.home(id)) else { continue };
            let highest = self.highest_watermarks.entry(id).or_insert(current);
            assert!(
                current >= *highest,
                "the watermark of member {id} went down, {highest:?} to {current:?}"
            );
            *highest = current;
        }
    }

    // ---- Reboots and rollbacks ----

    /// Revives all cosigners and waits for their state recovery. Only then may another cosigner be
    /// rebooted or rolled back.
    fn settle(&mut self) {
        let later = Instant::now() + TIMEOUT;
        self.revive_due(later);
        self.wait_for_state_recovery();
    }

    fn wait_for_state_recovery(&mut self) {
        for id in self.cluster.ids() {
            let is_recovered = || self.cluster.recovery_status(id).is_none();
            wait::until(
                TIMEOUT,
                || format!("cosigner {id} to finish state recovery"),
                is_recovered,
            );
        }
        self.check_invariants();
    }

    /// Kills up to two random cosigners during a state recovery, then waits for it to finish.
    fn disturb_state_recovery(&mut self) {
        for _ in 0..self.rng.below::<u8>(3) {
            let delay: u64 = self.rng.below(150);
            thread::sleep(Duration::from_millis(delay));
            let id = self.rng.pick(&self.cluster.ids());
            self.kill_for(id, Duration::ZERO);
            self.figures.increment("kills while one asks the others");
        }
        self.wait_for_state_recovery();
    }

    fn reboot(&mut self) {
        self.settle();
        let id = self.rng.pick(&self.cluster.ids());
        self.kill(id);
        self.cluster.reboot(id);
        self.start(id);
        self.figures.increment("reboots");
        self.disturb_state_recovery();
    }

    /// Stops a cosigner with SIGTERM while so many others are offline that only a quorum remains.
    /// It must finish its state recovery without them. A copy of its stopped disk becomes its
    /// snapshot, which a later fault may restore.
    fn stop_while_degraded(&mut self) {
        self.settle();
        self.cluster.wait_peers_connected();
        let mut online = self.cluster.ids();
        let mut offline = Vec::new();
        while online.len() > self.cluster.quorum() {
            offline.push(online.remove(self.rng.below(online.len().try_into().unwrap())));
        }
        offline.iter().for_each(|id| self.kill_for(*id, TIMEOUT / 2));

        let id = self.rng.pick(&online);
        self.cluster.wait_offline(id, &offline);
        self.cluster.terminate(id);
        let image = self.cluster.directory().join(format!("copy-{id}"));
        disk::copy(&self.cluster.home(id).join("state"), &image);
        self.snapshots.insert(id, image);
        if self.rng.below::<u8>(2) == 0 {
            self.cluster.reboot(id);
        }

        self.start(id);
        let has_resumed = || self.cluster.recovery_status(id).is_none();
        wait::until(TIMEOUT, || format!("cosigner {id} to resume"), has_resumed);
        self.figures.increment("planned stops while others are offline");
        self.settle();
    }

    /// Reboots all machines at once, which erases their boot records. The `power_cut` module tests
    /// the effect on disks.
    fn reboot_all(&mut self) {
        self.settle();
        for id in self.cluster.ids() {
            self.kill(id);
            self.cluster.reboot(id);
        }

        for id in self.cluster.ids() {
            let delay: u64 = self.rng.below(200);
            thread::sleep(Duration::from_millis(delay));
            self.start(id);
        }

        self.figures.increment("all rebooted at once");
        self.disturb_state_recovery();
    }

    fn take_snapshot(&mut self) {
        let Some(id) = self.pick_victim() else { return };
        let copy = disk::snapshot(&mut self.cluster, id, "state", &format!("copy-{id}"));
        self.snapshots.insert(id, copy);
    }

    fn restore_snapshot(&mut self) {
        let candidates: Vec<usize> = self.snapshots.keys().copied().collect();
        if candidates.is_empty() {
            return self.take_snapshot();
        }

        self.settle();
        let id = self.rng.pick(&candidates);
        self.kill(id);
        disk::restore_state(&self.cluster, id, &self.snapshots[&id]);

        // Start a new era for the oracle, because the watermark has legitimately decreased.
        let log = self.cluster.directory().join(format!("cosigner-{id}.log"));
        let length = usize::try_from(fs::metadata(log).unwrap().len()).unwrap();
        self.history.eras.entry(id).or_default().push(length);
        self.highest_watermarks.remove(&id);

        if self.rng.below::<u8>(2) == 0 {
            self.cluster.reboot(id);
        }
        self.start(id);
        self.figures.increment("disks that went back");
        self.disturb_state_recovery();
    }

    fn skew_clock(&mut self) {
        let id = self.rng.pick(&self.cluster.ids());
        let offset: i64 = self.rng.below(2 * MAX_CLOCK_OFFSET_SECONDS);
        self.clocks.set(id, offset - i64::from(MAX_CLOCK_OFFSET_SECONDS));
        self.figures.increment("clocks set");
    }

    // ---- Recovery ----

    /// Ends all kills and pauses, and checks that signing resumes.
    fn assert_signing_resumes(&mut self) {
        self.settle();
        self.cluster.wait_all_ready();

        let started_at = Instant::now();
        let before = self.load.results().signed;
        let has_signed = || self.load.results().signed >= before + 3;
        wait::until(RECOVERY_TIMEOUT, || "signatures after the faults".into(), has_signed);

        let took = u64::try_from(started_at.elapsed().as_millis()).unwrap();
        self.figures.record_max("longest wait for 3 signatures in calm, ms", took);
    }
}
