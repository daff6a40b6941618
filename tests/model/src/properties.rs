//! The properties that the main model checks in every state.

use std::sync::atomic::Ordering;

use stateright::{Model as _, Property};

use crate::protocol::{Liveness, Protocol};
use crate::state::{Content, RecoveryPhase, Slot, State, Violation, Watermark};

/// Two different contents are never signed at one height.
pub const ONE_SIGNATURE: &str = "no two signatures at one height";
/// A watermark never goes down on a disk, except by the rollback itself. A process never has a
/// lower watermark than its disk (I2).
pub const NO_WATERMARK_REGRESSION: &str = "no watermark goes down";
/// A cosigner whose disk was never rolled back or cloned releases signature shares for at most one
/// content per height, even if it is killed or rebooted (I1).
pub const ONE_CONTENT: &str = "no intact cosigner releases shares for two contents";
/// While a state recovery or a signature is pending, some step other than a fault is possible.
pub const NOT_STUCK: &str = "no cosigner is stuck";
/// Some run produces a signature, so the other properties do not hold merely because nothing signs.
pub const SIGNED: &str = "something is signed";

impl Protocol {
    pub fn all_properties(&self) -> Vec<Property<Self>> {
        let all = [
            Property::always(ONE_SIGNATURE, |model: &Self, state: &State| {
                model.holds(|| !state.has_signed_twice())
            }),
            Property::always(NO_WATERMARK_REGRESSION, |model: &Self, state: &State| {
                model.holds(|| state.violation != Some(Violation::WatermarkRegressed))
            }),
            Property::always(ONE_CONTENT, |model: &Self, state: &State| {
                model.holds(|| state.violation != Some(Violation::ConflictingShares))
            }),
            Property::always(NOT_STUCK, |model: &Self, state: &State| {
                model.holds(|| !model.is_stuck(state))
            }),
            Property::sometimes(SIGNED, |_: &Self, state: &State| !state.signed.is_empty()),
        ];

        let only_property = |property: &Property<Self>| {
            self.only_property.is_none_or(|only_property| property.name == only_property)
        };
        all.into_iter().filter(only_property).collect()
    }

    /// Records a violation if a watermark has gone down (I2). Runs after every step except a
    /// rollback or a clone.
    pub fn check_no_regression(&self, last: &State, state: &mut State) {
        let watermark_on =
            |state: &State, slot: Slot| state.disk(slot).and_then(|disk| disk.watermark);
        let has_regressed = (0..=self.members).any(|slot| {
            let process_is_behind_disk = state
                .process(slot)
                .is_some_and(|process| is_below(process.watermark, watermark_on(state, slot)));
            process_is_behind_disk || is_below(watermark_on(state, slot), watermark_on(last, slot))
        });

        if has_regressed {
            state.violation = Some(Violation::WatermarkRegressed);
        }
    }

    /// Whether a cosigner is still waiting although only faults can happen from here.
    fn is_stuck(&self, state: &State) -> bool {
        if self.liveness == Liveness::NotRequired || !self.is_waiting(state) {
            return false;
        }

        let mut steps = Vec::new();
        self.all_steps(state, &mut steps);
        steps.retain(|step| !step.is_fault());
        steps.into_iter().all(|step| self.next_state(state, step).is_none())
    }

    /// Evaluates a property, but returns false only for the first violation of the search. Later
    /// states pass, so that the reported trace is the first one found.
    fn holds(&self, property: impl Fn() -> bool) -> bool {
        self.violation_found.load(Ordering::Relaxed)
            || property()
            || self.violation_found.swap(true, Ordering::Relaxed)
    }

    /// Whether a cosigner is down or has not finished state recovery, or a signature is still due.
    /// A cosigner is `Proven` once its disk is known to be current.
    fn is_waiting(&self, state: &State) -> bool {
        let runs = |slot: &Slot| state.disk(*slot).is_some() && self.offline != Some(*slot);
        let slots: Vec<Slot> = (0..=self.members).filter(runs).collect();
        let has_recovered = |slot: &Slot| {
            state.process(*slot).is_some_and(|process| process.phase == RecoveryPhase::Proven)
        };
        let contents =
            |slot: &Slot| state.process(*slot).and_then(|process| process.watermark)?.content;

        // A cosigner stops with an error if its peers know a later incarnation of it. That is
        // acceptable only after a fault.
        let is_superseded = |slot: &Slot| {
            let member = self.member(*slot);
            let others = (0..self.members).filter(|other| *other != member);
            let mut disks = others.filter_map(|other| state.disk(other));
            let own = self.own_incarnation(state, *slot);
            state.faults > 0 && disks.any(|disk| disk.incarnations[member] > own)
        };

        let running = slots.iter().filter(|slot| !is_superseded(slot));
        let held_contents: Vec<Option<Content>> = running.map(contents).collect();

        let holding =
            |content: Content| held_contents.iter().filter(|held| **held == Some(content)).count();
        // No signature is due if conflicting contents were requested, and too few cosigners hold
        // either one.
        let is_split = self.contents > 1
            && (0..self.contents).all(|content| holding(content) < self.threshold);

        !slots.iter().all(has_recovered) || (state.signed.is_empty() && !is_split)
    }
}

fn is_below(watermark: Option<Watermark>, other: Option<Watermark>) -> bool {
    match (watermark, other) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(watermark), Some(other)) if watermark.height != other.height => {
            watermark.height < other.height
        }
        // Unknown content is stricter than known content.
        (Some(watermark), Some(other)) => {
            watermark.content.is_some() && watermark.content != other.content
        }
    }
}
