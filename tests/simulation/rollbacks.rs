//! Knows which disks are stale, and checks the product's verdict on them (I8).
//!
//! An [`Act`] is a write that a cosigner must not forget. Acts are numbered, and each disk and each
//! machine remembers its last one. A disk is *stale* if its machine has seen a later act since it
//! booted. The product never sees these numbers.
//!
//! Few schedules would restore exactly the image that a missing check lets through. A *probe*
//! therefore asks for the verdict on the image from just before the last act, and on earlier
//! proven disks, in a scratch directory.

use std::collections::BTreeSet;
use std::sync::Arc;

use cosigner::types::Incarnation;
use cosigner_engine::signing::Start;
use cosigner_home::load::lock_state;
use cosigner_home::rollback::{DiskVerdict, StoppedDisk};

use super::home::DiskCopy;
use super::image::Image;
use super::keys::chain;
use super::launch::Launched;
use super::machine::Machine;
use super::random::Rng;
use super::world::World;

const MAX_PROVEN_DISKS: usize = 2;

/// What the product promises about the images from before a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// None of them is current.
    Uncounted,
    /// The boot record counts the write, so the previous image is found to be rolled back.
    Counted,
    /// A watermark of a proven disk. Every earlier image is found to be rolled back, even one that
    /// was written more often.
    Watermark,
}

/// What the simulation knows about a disk. An image includes it.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskHistory {
    last_act: u64,
    /// Whether the product has had evidence of a rollback, and has not recovered since.
    pub is_known_stale: bool,
    /// Whether the disk has a stop record or a waiting record.
    pub is_after_planned_stop: bool,
}

/// What has happened on a machine since it booted.
#[derive(Default)]
pub struct BootHistory {
    last_act: u64,
    last_watermark: u64,
    has_started: bool,
    /// Whether a process has started from a stale disk.
    pub has_started_stale: bool,
    /// The image from before the last act, until it is probed.
    stale_image: Option<(Image, Act)>,
    /// The last disks that processes have left while a boot record proved them.
    proven_disks: Vec<DiskCopy>,
}

#[derive(Default)]
pub struct Rollbacks {
    acts: u64,
    /// By machine.
    pub boots: Vec<BootHistory>,
    /// The incarnations that have completed a state recovery.
    recovered: BTreeSet<Incarnation>,
}

impl World {
    /// The image to pass to [`Self::note_act`], in the schedules that have probes.
    pub fn image_for_probe(&self, seat: usize) -> Option<Image> {
        let is_needed = self.plan.has_probes && !self.faults_ended;
        is_needed.then(|| Image::from_directory(self.home_at(seat).dir.root()))
    }

    pub fn note_act(&mut self, seat: usize, act: Act, before: Option<Image>) {
        self.rollbacks.acts += 1;
        let number = self.rollbacks.acts;
        self.homes[self.seats[seat].home].history.last_act = number;

        let boot = &mut self.rollbacks.boots[self.seats[seat].machine];
        (boot.last_act, boot.stale_image) = (number, before.map(|image| (image, act)));
        if act == Act::Watermark {
            boot.last_watermark = number;
        }
    }

    pub fn note_recovery(&mut self, seat: usize, incarnation: Incarnation) {
        self.stats.recoveries += 1;
        let recovered = self.home_at(seat).watermark().and_then(|stored| stored.record.hrs());
        self.oracle.note_recovery(self.seats[seat].member, recovered);
        self.homes[self.seats[seat].home].history.is_after_planned_stop = false;
        if !self.rollbacks.recovered.insert(incarnation) {
            self.report_violation("each state recovery has a new incarnation (I8)", None);
        }
    }

    /// Whether every start and command on this machine must find that the disk was rolled back.
    pub fn is_detectably_stale(&self, seat: usize, disk: DiskHistory) -> bool {
        let boot = &self.rollbacks.boots[self.seats[seat].machine];
        // A member compares its disk only with the boot records in two places.
        let finds_boot_record = self.plan.is_standalone() || self.plan.rates.other_launcher == 0;
        disk.is_known_stale || (finds_boot_record && disk.last_act < boot.last_watermark)
    }

    /// Whether a copy lacks a write of the seat's present disk.
    pub fn is_behind(&self, seat: usize, copy: &DiskCopy) -> bool {
        copy.history.last_act != self.home_at(seat).history.last_act
    }

    /// Call this when a start or a command has judged the seat's disk, and has not crashed.
    pub fn note_verdict(&mut self, seat: usize) {
        let is_stale = self.is_detectably_stale(seat, self.home_at(seat).history);
        self.homes[self.seats[seat].home].history.is_known_stale = is_stale;
    }

    /// Checks how a process has started from the seat's disk.
    pub fn check_verdict(&mut self, seat: usize, launched: &Launched) {
        let (member, disk) = (self.seats[seat].member, self.home_at(seat).history);
        let is_detectable = self.is_detectably_stale(seat, disk);
        let boot = &mut self.rollbacks.boots[self.seats[seat].machine];
        let is_stale = is_detectable || disk.last_act < boot.last_act;
        boot.has_started_stale |= is_stale;
        let is_first = !std::mem::replace(&mut boot.has_started, true);

        let mut records = launched.records.values().flatten();
        let has_pause_approval = records.any(|record| record.ledger().pause_approval.is_some());

        let property = match launched.start {
            Start::StateCurrent(_) if is_stale => "does not sign from a stale disk (I8)",
            Start::StateRecovery(plan) if is_detectable && !plan.is_lost() => {
                "answers no peer from a disk that is known to be stale (I8)"
            }
            _ if has_pause_approval && (is_detectable || is_first) => {
                "pages for a pause that a restore may have brought back"
            }
            _ => return self.note_verdict(seat),
        };
        self.report_violation(format!("member {member} {property}"), None);
    }

    /// Checks two verdicts, while no process is running at the seat.
    pub fn probe(&mut self, seat: usize) {
        let (member, index) = (self.seats[seat].member, self.seats[seat].machine);

        if let Some((image, act)) = self.rollbacks.boots[index].stale_image.take() {
            let verdict = self.verdict_on(&image, self.machines[index].clone());
            let is_wrong = verdict.as_ref().is_some_and(|verdict| match act {
                Act::Uncounted => verdict.proves(chain()),
                Act::Counted | Act::Watermark => !matches!(verdict, DiskVerdict::RolledBack(_)),
            });
            if is_wrong {
                let property = format!(
                    "the image of member {member} from before its last write ({act:?}) is not \
                     {verdict:?} (I8)"
                );
                self.report_violation(property, None);
            }
        }

        for disk in self.rollbacks.boots[index].proven_disks.clone() {
            if disk.history.last_act < self.rollbacks.boots[index].last_act {
                self.probe_proven_disk(seat, &disk);
            }
        }

        if self.home_at(seat).history.is_known_stale {
            let verdict = self.verdict_after_reboot(seat);
            if verdict.as_ref().is_some_and(|it| !matches!(it, DiskVerdict::RolledBack(_))) {
                let property =
                    format!("the known rollback of member {member} survives a reboot (I8)");
                self.report_violation(property, None);
            }
        }
    }

    /// Keeps the disk of a proven process that has ended, because a later disk may be older.
    pub fn keep_for_probes(&mut self, seat: usize) {
        if self.plan.has_probes {
            let disk = self.home_at(seat).copy();
            let disks = &mut self.rollbacks.boots[self.seats[seat].machine].proven_disks;
            disks.insert(0, disk);
            disks.truncate(MAX_PROVEN_DISKS);
        }
    }

    fn probe_proven_disk(&mut self, seat: usize, disk: &DiskCopy) {
        let machine = self.machines[self.seats[seat].machine].clone();
        let Some(verdict) = self.verdict_on(&disk.image, machine) else { return };

        let is_missed = self.is_detectably_stale(seat, disk.history)
            && !matches!(verdict, DiskVerdict::RolledBack(_));
        if is_missed || verdict == DiskVerdict::Current {
            let member = self.seats[seat].member;
            self.report_violation(
                format!("an earlier disk of member {member} is not {verdict:?} (I8)"),
                None,
            );
        }
    }

    pub fn verdict_after_reboot(&mut self, seat: usize) -> Option<DiskVerdict> {
        let image = Image::from_directory(self.home_at(seat).dir.root());
        let machine = Machine::new(&self.root, "probe", &self.clock, 0, Rng::new(0));
        machine.reboot();
        self.verdict_on(&image, machine)
    }

    /// Returns `None` if a command could not open the disk, as while a clone is running.
    fn verdict_on(&mut self, image: &Image, machine: Arc<Machine>) -> Option<DiskVerdict> {
        let home = cosigner_home::Home::on(machine, self.root.join("probe"));
        image.write_to(&home);

        let locked = lock_state(&home).ok()?;
        let verdict = StoppedDisk::open(&home, &locked).ok()?.verdict().clone();
        self.stats.probes += 1;
        Some(verdict)
    }
}
