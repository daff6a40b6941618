//! The steps of the reshare model: which are enabled in a state, and what each does.
//!
//! Each reshare creates a *generation* of shares. Only member 0 reboots. It then takes a higher
//! *incarnation* (an ID that signing sessions name), and is not *proven* until its state recovery
//! ends. A *content* is one of two conflicting blocks. Properties are named after their violation.

use std::fmt;
use std::time::Instant;

use stateright::{Model, Property};

use super::protocol::{Condition, Files, Handover};
use super::state::{
    Cosigner, Disk, GENERATIONS, Generation, Generations, Incarnation, Mark, Marks, Member, State,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// A cosigner that has agreed to nothing yet agrees to sign a content.
    Agree(Member, u8),
    /// A cosigner stores its share of a generation, and continues from a watermark.
    Store(Member, Generation, Mark),
    /// A cosigner activates a generation.
    Activate(Member, Generation),
    /// A cosigner wipes its shares from before a generation.
    Wipe(Member, Generation),
    /// A cosigner learns what was signed with the wiped shares, and continues from a watermark.
    Settle(Member, Mark),
    /// A cosigner that has joined restarts, and serves the chain.
    Serve(Member),
    /// All members of the new list complete a whole change in one step.
    Change(Generation, Mark),
    /// A cosigner stops permanently.
    Stop(Member),
    /// A snapshot of the disk of member 0 is taken.
    Copy,
    /// Member 0 reboots. If the flag is set, its disk is rolled back to the snapshot.
    Reboot(Incarnation, bool),
    /// Member 0 learns of a higher incarnation of itself, and restarts its state recovery above it.
    RestartRecovery(Incarnation),
    /// A peer records an incarnation of member 0, and answers its state recovery request.
    Answer(Member, Incarnation),
    /// State recovery ends: member 0 adopts a watermark, and drops shares before a generation.
    Prove(Mark, Generation),
}

impl Step {
    const fn is_fault(&self) -> bool {
        matches!(self, Self::Copy | Self::Reboot(..) | Self::Stop(_))
    }
}

impl Model for Handover {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let cosigner = |member: Member| {
            let is_first = self.lists[0].members.contains(&member);
            let held = if is_first { Generations::only(0) } else { Generations::default() };
            let is_in = |generation: &Generation| self.lists[*generation].members.contains(&member);
            let member_of =
                (0..self.lists.len()).filter(is_in).fold(Generations::default(), Generations::and);
            let disk = Disk {
                mark: Mark::Nothing,
                incarnation: Incarnation::FIRST,
                held,
                active: 0,
                is_settled: true,
            };
            let cosigner = Cosigner {
                member_of,
                disk,
                released: Default::default(),
                reported: [Marks::default(); GENERATIONS],
                has_held: held,
                has_activated: held,
                has_settled: held,
                answer: None,
                is_idle: self.joined == Some(member),
                has_stopped: false,
            };
            if self.malicious != Some(member) {
                return cosigner;
            }

            // The malicious cosigner has already reported everything that its peers wait for.
            let reported = [Marks::one(Mark::Nothing); GENERATIONS];
            Cosigner {
                reported,
                has_held: member_of,
                has_activated: member_of,
                has_settled: member_of,
                has_stopped: true,
                ..cosigner
            }
        };

        let mut state = State {
            cosigners: (0..self.members()).map(cosigner).collect(),
            is_state_current: true,
            copy: None,
            is_rolled_back: false,
            incarnations: vec![Incarnation::FIRST],
            signed: [false; 2],
        };
        self.propagate(&mut state);
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if self.deadline.is_none_or(|deadline| Instant::now() < deadline) {
            self.all_steps(state, steps);
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Agree(member, content) => {
                state.cosigners[member].disk.mark = Mark::Content(content);
            }
            Step::Store(member, generation, mark) => {
                let disk = &mut state.cosigners[member].disk;
                if disk.held.is_empty() {
                    disk.active = generation - 1;
                }
                disk.mark = mark;
                disk.held = disk.held.and(generation);
            }
            Step::Activate(member, generation) => {
                let disk = &mut state.cosigners[member].disk;
                let is_change = (disk.active + 1..=generation).any(|passed| self.is_change(passed));
                disk.active = generation;
                disk.is_settled &= !is_change;
            }
            Step::Wipe(member, generation) => {
                let disk = &mut state.cosigners[member].disk;
                disk.held = disk.held.drop_before(generation);
                disk.active = generation;
            }
            Step::Settle(member, mark) => {
                let disk = &mut state.cosigners[member].disk;
                disk.mark = mark;
                disk.is_settled = true;
            }
            Step::Change(generation, mark) => {
                for member in self.lists[generation].members {
                    let cosigner = &mut state.cosigners[*member];
                    let held = Generations::only(generation);
                    let mark = if self.is_change(generation) { mark } else { cosigner.disk.mark };
                    cosigner.disk = Disk { mark, held, active: generation, ..cosigner.disk };
                }
            }
            Step::Serve(member) => state.cosigners[member].is_idle = false,
            Step::Stop(member) => state.cosigners[member].has_stopped = true,
            Step::Copy => state.copy = Some(state.cosigners[0].disk),
            Step::Reboot(incarnation, rolls_back) => {
                if rolls_back {
                    let copy = state.copy.take()?;
                    let disk = &mut state.cosigners[0].disk;
                    *disk = match self.rollback? {
                        Files::All => copy,
                        Files::Mark => Disk { mark: copy.mark, ..*disk },
                    };
                    state.is_rolled_back = true;
                }
                begin_incarnation(&mut state, incarnation);
            }
            Step::RestartRecovery(incarnation) => begin_incarnation(&mut state, incarnation),
            Step::Answer(member, to) => {
                let is_present = state.incarnations.last() == Some(&to);
                let answer = self.answer(&state.cosigners[member]);
                let cosigner = &mut state.cosigners[member];
                cosigner.disk.incarnation = to;
                if is_present {
                    cosigner.answer = Some(answer);
                }
            }
            Step::Prove(mark, min_generation) => {
                let disk = &mut state.cosigners[0].disk;
                disk.mark = mark;
                disk.held = disk.held.drop_before(min_generation);
                disk.active = disk.active.max(min_generation.min(self.lists.len() - 1));
                state.is_state_current = true;
                state.cosigners.iter_mut().for_each(|cosigner| cosigner.answer = None);
            }
        }

        self.propagate(&mut state);
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("two signatures at one height", |_: &Self, state: &State| {
                state.signed != [true; 2]
            }),
            Property::always(
                "a member that finds too few signers",
                |model: &Self, state: &State| !model.is_stuck(state),
            ),
        ]
    }
}

impl Handover {
    fn all_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let is_asked = state.cosigners.iter().any(|cosigner| cosigner.disk.mark != Mark::Nothing);
        let has_stopped = state.cosigners.iter().any(|cosigner| cosigner.has_stopped);

        for (member, cosigner) in
            state.cosigners.iter().enumerate().filter(|(_, cosigner)| !cosigner.has_stopped)
        {
            let releases =
                (0..self.lists.len()).any(|generation| self.releases(state, member, generation));
            if cosigner.disk.mark == Mark::Nothing && releases {
                // The two contents are symmetric until one of them has been requested.
                steps.extend((0..=u8::from(is_asked)).map(|content| Step::Agree(member, content)));
            }

            if !self.at_once {
                self.reshare_steps(state, member, steps);
            }
            if cosigner.is_idle && !cosigner.disk.held.is_empty() {
                steps.push(Step::Serve(member));
            }

            if member != 0 {
                let may_answer = |asked: &&Incarnation| {
                    let is_present =
                        !state.is_state_current && state.incarnations.last() == Some(*asked);
                    **asked > cosigner.disk.incarnation
                        || (**asked == cosigner.disk.incarnation
                            && is_present
                            && cosigner.answer.is_none())
                };
                let asked = state.incarnations.iter().skip(1).filter(may_answer);
                steps.extend(asked.map(|asked| Step::Answer(member, *asked)));
                if self.stops && !has_stopped {
                    steps.push(Step::Stop(member));
                }
            }
        }

        if self.at_once {
            let changes = (1..self.lists.len())
                .filter_map(|index| Some((index, self.mark_after_change(state, index)?)));
            steps.extend(changes.map(|(generation, mark)| Step::Change(generation, mark)));
        }
        self.recovery_steps(state, steps);
    }

    /// The steps that a cosigner may take next in a reshare.
    fn reshare_steps(&self, state: &State, member: Member, steps: &mut Vec<Step>) {
        let Cosigner { disk, has_held, .. } = &state.cosigners[member];
        let takes_part = self.takes_part(state, member);
        for generation in 1..self.lists.len() {
            let is_listed = self.lists[generation].members.contains(&member);
            let may_change = takes_part || !self.is_change(generation);
            let is_later = disk.held.drop_before(generation).is_empty();
            if is_listed && is_later && !has_held.has(generation) && disk.active < generation {
                let marks = self.marks_for_storing(state, member, generation).each();
                steps.extend(marks.map(|mark| Step::Store(member, generation, mark)));
            }

            let all_hold = self.all(state, generation, |cosigner| cosigner.has_held)
                || !self.enforces(Condition::AllHold);
            if all_hold && may_change && disk.held.has(generation) && disk.active < generation {
                steps.push(Step::Activate(member, generation));
            }

            let uses = disk.held.has(generation) && disk.active == generation;
            let all_use = self.all(state, generation, |cosigner| cosigner.has_activated)
                || (uses && !self.enforces(Condition::AllUse));
            let may_wipe = takes_part || disk.is_settled;
            let leaves = !is_listed && disk.active < generation;
            if all_use && may_wipe && (uses || leaves) && !disk.held.none_before(generation) {
                steps.push(Step::Wipe(member, generation));
            }
        }

        let present = disk.active;
        if !disk.is_settled && takes_part && disk.held == Generations::only(present) {
            let marks = self.merged_marks(state, member, present).each();
            steps.extend(marks.map(|mark| Step::Settle(member, mark)));
        }
    }

    /// The steps that only member 0 takes: snapshots, reboots and state recovery.
    fn recovery_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let own = state.cosigners[0].disk.incarnation;
        let reboots = state.incarnations.len() - 1;
        let may_reboot = reboots < usize::from(self.reboots);
        if self.rollback.is_some() && state.copy.is_none() && !state.is_rolled_back && may_reboot {
            steps.push(Step::Copy);
        }

        // IDs are random, so a new one may be below or above others with the same number.
        let next_incarnations = |above: Incarnation| {
            let is_new = |incarnation: &Incarnation| !state.incarnations.contains(incarnation);
            let all = [2, 1, 3].map(|id| Incarnation(above.0 + 1, id)).into_iter().filter(is_new);
            let is_first =
                state.incarnations.iter().all(|incarnation| incarnation.0 != above.0 + 1);
            all.take(if is_first { 1 } else { 2 }).collect::<Vec<Incarnation>>()
        };

        if may_reboot {
            if state.is_rolled_back || self.rollback.is_none() {
                steps.extend(
                    next_incarnations(own)
                        .into_iter()
                        .map(|incarnation| Step::Reboot(incarnation, false)),
                );
            }
            if let Some(copy) = state.copy {
                let above = if self.rollback == Some(Files::All) { copy.incarnation } else { own };
                steps.extend(
                    next_incarnations(above)
                        .into_iter()
                        .map(|incarnation| Step::Reboot(incarnation, true)),
                );
            }
        }

        let known = state.cosigners.iter().skip(1).map(|cosigner| cosigner.disk.incarnation).max();
        if let Some(known) = known.filter(|known| *known > own) {
            steps.extend(next_incarnations(known).into_iter().map(Step::RestartRecovery));
        }

        if !state.is_state_current {
            let recovery_results = self.recovery_results(state).into_iter();
            steps.extend(
                recovery_results.map(|(mark, min_generation)| Step::Prove(mark, min_generation)),
            );
        }
    }

    /// Whether only faults can happen from here, and a remaining member finds too few signers for
    /// its active generation.
    fn is_stuck(&self, state: &State) -> bool {
        let is_usable = |generation: Generation| {
            let members = self.lists[generation].members.iter();
            let able = members.filter(|member| self.releases(state, **member, generation)).count();
            able >= self.lists[generation].threshold
        };
        // If all members must sign, losing one share loses the key.
        let all_sign = self.lists.iter().any(|list| list.threshold == list.members.len());
        let stays = |member: Member| self.lists.iter().all(|list| list.members.contains(&member));
        let is_served = |(member, cosigner): (Member, &Cosigner)| {
            let may_wait =
                if member == 0 { state.is_rolled_back } else { self.malicious.is_some() };
            let is_asked = stays(member) && !cosigner.has_stopped && !may_wait;
            !is_asked || is_usable(cosigner.disk.active)
        };

        if !state.is_state_current && self.malicious.is_some() {
            return false;
        }
        let may_fail = self.reboots > 0 || self.stops || self.malicious.is_some();
        if (may_fail && all_sign) || state.cosigners.iter().enumerate().all(is_served) {
            return false;
        }

        // The reports that a cosigner sent before it stopped may never have arrived.
        let mut silent = state.clone();
        for cosigner in silent.cosigners.iter_mut().filter(|cosigner| cosigner.has_stopped) {
            (cosigner.has_held, cosigner.has_activated, cosigner.has_settled) = Default::default();
            cosigner.reported = Default::default();
        }

        let mut steps = Vec::new();
        self.all_steps(&silent, &mut steps);
        steps.retain(|step| !step.is_fault());
        steps.into_iter().all(|step| self.next_state(&silent, step).is_none())
    }
}

/// Starts a new, unproven incarnation of member 0.
fn begin_incarnation(state: &mut State, incarnation: Incarnation) {
    state.cosigners[0].disk.incarnation = incarnation;
    state.is_state_current = false;
    state.incarnations.push(incarnation);
    state.cosigners.iter_mut().for_each(|cosigner| cosigner.answer = None);
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agree(member, content) => {
                write!(f, "member {member} agrees to block {}", content + 1)
            }
            Self::Store(member, generation, mark) => {
                write!(f, "member {member} takes its share of generation {generation}: {mark}")
            }
            Self::Activate(member, generation) => {
                write!(f, "member {member} activates generation {generation}")
            }
            Self::Wipe(member, generation) => {
                write!(f, "member {member} wipes its shares from before generation {generation}")
            }
            Self::Settle(member, mark) => {
                write!(f, "member {member} has settled the change: {mark}")
            }
            Self::Change(generation, mark) => {
                write!(f, "all members of generation {generation} have it in force alone: {mark}")
            }
            Self::Serve(member) => write!(f, "member {member} starts again, and serves the chain"),
            Self::Stop(member) => write!(f, "member {member} stops permanently"),
            Self::Copy => write!(f, "somebody copies the disk of member 0"),
            Self::Reboot(Incarnation(number, id), rolls_back) => {
                let back = if *rolls_back { ", and its disk goes back to the copy" } else { "" };
                write!(f, "member 0 reboots as incarnation {number}/{id}{back}")
            }
            Self::RestartRecovery(Incarnation(number, id)) => {
                write!(
                    f,
                    "member 0 hears of a higher incarnation of its own, and begins {number}/{id}"
                )
            }
            Self::Answer(member, Incarnation(number, id)) => {
                write!(f, "member {member} answers incarnation {number}/{id} of member 0")
            }
            Self::Prove(mark, min_generation) => {
                write!(
                    f,
                    "member 0 is proven: {mark}; generations below {min_generation} are retired"
                )
            }
        }
    }
}
