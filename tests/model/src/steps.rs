//! The steps of the main model: which are enabled in a state, and what each does.
//!
//! The main model searches signing and state recovery for a double sign. Its faults are kills,
//! reboots, disk rollbacks and clones. A `Slot` indexes a disk and its process: one for each
//! member, and a last one for a clone. This is why the loops run over `0..=self.members`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Instant;

use stateright::{Model, Property};

use crate::boot_record::WriteTarget;
use crate::mutation::Mutation;
use crate::protocol::{Fault, Protocol};
use crate::state::{
    Answer, BootRecord, Disk, Incarnation, MAX_MEMBERS, Member, OriginalIds, Process,
    RecoveryPhase, Slot, SlotState, State, Watermark, Write,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// A cosigner agrees to a vote that the double-sign rule permits, and raises its watermark.
    Agree(Slot, Watermark),
    /// A write to the disk or to the boot record finishes.
    Write(Slot, WriteTarget),
    /// A peer receives the state recovery request of this member and incarnation. It answers as
    /// soon as its own writes are on disk.
    Answer(Slot, Member, Incarnation),
    /// A recovering cosigner learns of a higher incarnation of itself, and restarts above it. The
    /// numbers are that incarnation's number and the new incarnation's ID.
    RestartRecovery(Slot, u8, u8),
    /// A recovering cosigner merges these answers into its state.
    AdoptAnswers(Slot, Vec<Answer>),
    /// The merged state is on disk, and state recovery ends.
    Prove(Slot),
    /// A process starts. The number is its new incarnation's ID, or 0 if it needs none.
    Start(Slot, u8),
    /// A process dies, and its machine keeps the boot record.
    Kill(Slot),
    /// A machine reboots, which ends its processes and erases its boot record.
    Reboot(Slot),
    /// A disk is copied for the fault with this index.
    Snapshot(usize),
    /// The copy from `Snapshot` replaces these files of a disk, or becomes the disk of a clone.
    Fault(Fault, RolledBackFiles),
}

/// The files of a disk that are rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RolledBackFiles {
    All,
    /// Only the watermark.
    Watermark,
    /// Only the recorded incarnations.
    Incarnations,
}

impl Step {
    /// Whether the step is a fault. Liveness must not depend on such steps.
    pub const fn is_fault(&self) -> bool {
        matches!(self, Self::Kill(_) | Self::Reboot(_) | Self::Snapshot(_) | Self::Fault(..))
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let initial = [Incarnation::FIRST; MAX_MEMBERS];
        let disk = Disk {
            watermark: None,
            watermark_seq: 0,
            own_incarnation: Incarnation::FIRST,
            incarnations: initial,
            incarnations_seq: 0,
            tag: Some(0),
        };
        let process = Process {
            phase: RecoveryPhase::Proven,
            has_lock: true,
            watermark: None,
            watermark_write: Write::Done,
            incarnations: initial,
            incarnations_write: Write::Done,
            withheld: BTreeSet::new(),
            pending_answers: BTreeSet::new(),
        };

        let slot_state = |member: Member| SlotState {
            disk: Some(disk.clone()),
            process: Some(process.clone()).filter(|_| self.offline != Some(member)),
            deaths: 0,
        };
        let mut slot_states: Vec<SlotState> = (0..self.members).map(slot_state).collect();
        slot_states.push(SlotState { disk: None, process: None, deaths: 0 });
        let mut boot_records =
            vec![Some(BootRecord { tag: 0, watermark_seq: 0, incarnations_seq: 0 }); self.members];
        boot_records.push(None);

        let mut state = State {
            slot_states,
            boot_records,
            snapshots: vec![None; self.faults.len()],
            faults: 0,
            recovery_requests: BTreeSet::new(),
            answers: BTreeSet::new(),
            shares: Default::default(),
            signed: BTreeSet::new(),
            released: BTreeSet::new(),
            violation: None,
            recovery_restarts: 0,
            deaths: 0,
            original_ids: OriginalIds(std::array::from_fn(|member| member)),
        };
        self.reduce(&mut state);
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if !self.is_past_deadline() {
            self.all_steps(state, steps);
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        self.apply(&mut state, step.clone());
        if !matches!(step, Step::Fault(..)) {
            self.check_no_regression(last, &mut state);
        }

        self.release_all(&mut state);
        self.sign(&mut state);
        for slot in 0..=self.members {
            self.send_answers(&mut state, slot);
        }

        self.reduce(&mut state);
        (state != *last).then_some(state)
    }

    /// Enforces the deadline, because the checker reads its own clock only between batches of work.
    fn within_boundary(&self, _: &State) -> bool {
        !self.is_past_deadline()
    }

    fn properties(&self) -> Vec<Property<Self>> {
        self.all_properties()
    }
}

impl Protocol {
    fn is_past_deadline(&self) -> bool {
        !self.search_ended.load(Ordering::Relaxed)
            && self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    pub fn all_steps(&self, state: &State, steps: &mut Vec<Step>) {
        for slot in 0..=self.members {
            match (state.disk(slot), state.process(slot)) {
                (None, _) => {}
                (Some(disk), None) => self.start_steps(state, slot, disk, steps),
                (Some(_), Some(process)) => self.process_steps(state, slot, process, steps),
            }
        }

        for (number, fault) in self.faults.iter().enumerate().skip(state.faults) {
            if state.snapshots[number].is_none() {
                steps.push(Step::Snapshot(number));
            }
            if number == state.faults
                && state.snapshots[number].is_some()
                && self.may_fault(state, number)
            {
                steps.push(Step::Fault(*fault, RolledBackFiles::All));
                if matches!(fault, Fault::RollBack(_)) {
                    steps.extend(
                        [RolledBackFiles::Watermark, RolledBackFiles::Incarnations]
                            .map(|files| Step::Fault(*fault, files)),
                    );
                }
            }
        }
    }

    fn start_steps(&self, state: &State, slot: Slot, disk: &Disk, steps: &mut Vec<Step>) {
        if self.offline == Some(slot) {
            return;
        }
        if self.boot_record_proves(state, slot)
            && !self.has_mutation(Mutation::NewIncarnationWithoutRecovery)
        {
            return steps.push(Step::Start(slot, 0));
        }

        let ids =
            self.new_incarnation_ids(state, self.member(slot), disk.own_incarnation.number + 1);
        steps.extend(ids.into_iter().map(|id| Step::Start(slot, id)));
    }

    fn process_steps(&self, state: &State, slot: Slot, process: &Process, steps: &mut Vec<Step>) {
        let member = self.member(slot);
        self.agree_steps(state, slot, process, steps);

        if process.watermark_write != Write::Done {
            steps.push(Step::Write(slot, WriteTarget::Watermark));
        }
        if process.incarnations_write != Write::Done {
            steps.push(Step::Write(slot, WriteTarget::Incarnations));
        }

        let others = state.recovery_requests.iter().filter(|(caller, _)| *caller != member);
        steps.extend(others.map(|(caller, asked)| Step::Answer(slot, *caller, *asked)));

        if process.phase == RecoveryPhase::Asking {
            if state.recovery_restarts < self.max_recovery_restarts {
                for above in self.higher_incarnation_numbers(state, slot) {
                    let ids = self.new_incarnation_ids(state, member, above + 1);
                    steps.extend(ids.into_iter().map(|id| Step::RestartRecovery(slot, above, id)));
                }
            }
            let enough = self.sufficient_answer_sets(state, slot);
            steps.extend(enough.into_iter().map(|answers| Step::AdoptAnswers(slot, answers)));
        }

        if self.may_prove(process) {
            steps.push(Step::Prove(slot));
        }

        if self.may_die(state, slot) {
            if self.kills {
                steps.push(Step::Kill(slot));
            }
            if self.reboots {
                steps.push(Step::Reboot(slot));
            }
        }
    }

    fn agree_steps(&self, state: &State, slot: Slot, process: &Process, steps: &mut Vec<Step>) {
        if process.phase != RecoveryPhase::Proven
            && !self.has_mutation(Mutation::SignsDuringRecovery)
        {
            return;
        }

        // The two blocks are symmetric, so the second is requested only after the first.
        let has_watermark = |slot_state: &SlotState| {
            slot_state.process.as_ref().is_some_and(|process| process.watermark.is_some())
                || slot_state.disk.as_ref().is_some_and(|disk| disk.watermark.is_some())
        };
        let was_requested =
            !state.released.is_empty() || state.slot_states.iter().any(has_watermark);

        for height in 0..self.heights {
            for content in (0..self.contents).filter(|content| *content == 0 || was_requested) {
                let asked = Watermark { height, content: Some(content) };
                if process.watermark != Some(asked) && self.rule(process.watermark, asked).is_some()
                {
                    steps.push(Step::Agree(slot, asked));
                }
            }
        }
    }

    /// Whether a fault may happen now. A fault of another member waits until the state recovery
    /// from the previous fault has finished.
    fn may_fault(&self, state: &State, number: usize) -> bool {
        let fault = self.faults[number];
        let last = number.checked_sub(1).map(|last| self.faults[last].member());
        let is_previous_fault_over = self.faults_may_overlap
            || last.is_none_or(|last| last == fault.member() || self.has_recovered(state, last));
        let is_slot_free = match fault {
            Fault::RollBack(member) => state.process(member).is_none(),
            Fault::Clone(_) => state.disk(self.clone_slot()).is_none(),
        };
        is_previous_fault_over && is_slot_free
    }

    /// Whether the newest incarnation of a member has finished its state recovery.
    fn has_recovered(&self, state: &State, member: Member) -> bool {
        let newest = self
            .slots_of(member)
            .max_by_key(|slot| state.disk(*slot).map(|disk| disk.own_incarnation));
        let process = newest.and_then(|slot| state.process(slot).map(|process| (slot, process)));
        process.is_some_and(|(slot, process)| {
            process.phase == RecoveryPhase::Proven
                && self.own_incarnation(state, slot) > Incarnation::FIRST
        })
    }

    fn apply(&self, state: &mut State, step: Step) {
        match step {
            Step::Agree(slot, asked) => self.agree(state, slot, asked),
            Step::Write(slot, what) => self.advance_write(state, slot, what),
            Step::Answer(slot, caller, asked) => self.answer(state, slot, caller, asked),
            Step::RestartRecovery(slot, above, id) => {
                state.recovery_restarts += 1;
                self.begin_incarnation(state, slot, above, id);
            }
            Step::AdoptAnswers(slot, answers) => self.adopt_answers(state, slot, &answers),
            Step::Prove(slot) => self.prove(state, slot),
            Step::Start(slot, id) => self.start(state, slot, id),
            Step::Kill(slot) => self.die(state, slot),
            Step::Reboot(slot) => {
                let machine = self.machine(slot);
                state.boot_records[machine] = None;
                self.die(state, slot);
                let others = (0..=self.members).filter(|other| self.machine(*other) == machine);
                others.for_each(|other| state.slot_states[other].process = None);
            }
            Step::Snapshot(number) => {
                let member = self.faults[number].member();
                state.snapshots[number] = state.disk(member).cloned();
            }
            Step::Fault(fault, files) => {
                let slot = match fault {
                    Fault::RollBack(member) => member,
                    Fault::Clone(_) => self.clone_slot(),
                };
                let old = state.snapshots[state.faults].take();
                let disk = &mut state.slot_states[slot].disk;
                *disk = roll_back(old, disk.take(), files);
                state.faults += 1;
            }
        }
    }

    fn die(&self, state: &mut State, slot: Slot) {
        state.deaths += 1;
        state.slot_states[slot].deaths += 1;
        state.slot_states[slot].process = None;
    }
}

/// The disk that results when `files` are rolled back from `new` to `old`.
fn roll_back(old: Option<Disk>, new: Option<Disk>, files: RolledBackFiles) -> Option<Disk> {
    let (watermarks, incarnations) = match files {
        RolledBackFiles::All => (old.clone()?, old?),
        RolledBackFiles::Watermark => (old?, new?),
        RolledBackFiles::Incarnations => (new?, old?),
    };
    Some(Disk {
        watermark: watermarks.watermark,
        watermark_seq: watermarks.watermark_seq,
        ..incarnations
    })
}
