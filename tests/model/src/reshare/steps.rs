//! The steps of the reshare model: which are enabled in a state, and what each does.
//!
//! Only member 0 reboots. It then takes a higher incarnation, and runs a state recovery.
//!
//! Two properties are checked: the two conflicting blocks are never both signed, and the cluster
//! never gets stuck with too few signers. Each is named after its violation, because the name is
//! printed when a search finds one.

use std::fmt;
use std::time::Instant;

use stateright::{Model, Property};

use super::protocol::{Condition, Reshare, RolledBackFiles};
use super::state::{
    Cosigner, Disk, GENERATIONS, Generation, Generations, Incarnation, Member, State, Watermark,
    WatermarkSet,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// A cosigner that has agreed to nothing yet agrees to sign a content.
    Agree(Member, u8),
    /// A cosigner stores its share of a generation, and continues from a watermark.
    Store(Member, Generation, Watermark),
    /// A cosigner activates a generation.
    Activate(Member, Generation),
    /// A cosigner wipes its shares from before a generation.
    Wipe(Member, Generation),
    /// A cosigner learns what was signed with the wiped shares, and continues from a watermark.
    Settle(Member, Watermark),
    /// A cosigner that has joined restarts, and serves the chain.
    Serve(Member),
    /// All members of the new list complete a whole change in one step.
    Change(Generation, Watermark),
    /// A cosigner stops permanently.
    Stop(Member),
    /// A snapshot of the disk of member 0 is taken.
    Snapshot,
    /// Member 0 reboots. If the flag is set, its disk is rolled back to the snapshot.
    Reboot(Incarnation, bool),
    /// Member 0 learns of a higher incarnation of itself, and restarts its state recovery above it.
    RestartRecovery(Incarnation),
    /// A peer records an incarnation of member 0, and answers its state recovery request.
    Answer(Member, Incarnation),
    /// State recovery ends: member 0 adopts a watermark, and drops shares before a generation.
    Prove(Watermark, Generation),
}

impl Step {
    const fn is_fault(&self) -> bool {
        matches!(self, Self::Snapshot | Self::Reboot(..) | Self::Stop(_))
    }
}

impl Model for Reshare {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let cosigner = |member: Member| {
            let is_first = self.member_lists[0].members.contains(&member);
            let held = if is_first { Generations::only(0) } else { Generations::default() };
            let is_in =
                |generation: &Generation| self.member_lists[*generation].members.contains(&member);
            let member_of = (0..self.member_lists.len())
                .filter(is_in)
                .fold(Generations::default(), Generations::and);
            let disk = Disk {
                watermark: Watermark::Nothing,
                incarnation: Incarnation::FIRST,
                held,
                active: 0,
                is_settled: true,
            };
            let cosigner = Cosigner {
                member_of,
                disk,
                released: Default::default(),
                reported: [WatermarkSet::default(); GENERATIONS],
                has_held: held,
                has_activated: held,
                has_settled: held,
                answer: None,
                is_not_serving: self.joined == Some(member),
                has_stopped: false,
            };
            if self.malicious != Some(member) {
                return cosigner;
            }

            // The malicious cosigner has already reported everything that its peers wait for.
            let reported = [WatermarkSet::one(Watermark::Nothing); GENERATIONS];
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
            snapshot: None,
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
                state.cosigners[member].disk.watermark = Watermark::Content(content);
            }
            Step::Store(member, generation, watermark) => {
                let disk = &mut state.cosigners[member].disk;
                if disk.held.is_empty() {
                    disk.active = generation - 1;
                }
                disk.watermark = watermark;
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
            Step::Settle(member, watermark) => {
                let disk = &mut state.cosigners[member].disk;
                disk.watermark = watermark;
                disk.is_settled = true;
            }
            Step::Change(generation, watermark) => {
                for member in self.member_lists[generation].members {
                    let cosigner = &mut state.cosigners[*member];
                    let held = Generations::only(generation);
                    let watermark = if self.is_change(generation) {
                        watermark
                    } else {
                        cosigner.disk.watermark
                    };
                    cosigner.disk = Disk { watermark, held, active: generation, ..cosigner.disk };
                }
            }
            Step::Serve(member) => state.cosigners[member].is_not_serving = false,
            Step::Stop(member) => state.cosigners[member].has_stopped = true,
            Step::Snapshot => state.snapshot = Some(state.cosigners[0].disk),
            Step::Reboot(incarnation, rolls_back) => {
                if rolls_back {
                    let snapshot = state.snapshot.take()?;
                    let disk = &mut state.cosigners[0].disk;
                    *disk = match self.rollback? {
                        RolledBackFiles::All => snapshot,
                        RolledBackFiles::Watermark => {
                            Disk { watermark: snapshot.watermark, ..*disk }
                        }
                    };
                    state.is_rolled_back = true;
                }
                begin_incarnation(&mut state, incarnation);
            }
            Step::RestartRecovery(incarnation) => begin_incarnation(&mut state, incarnation),
            Step::Answer(member, to) => {
                let is_current = state.incarnations.last() == Some(&to);
                let answer = self.answer(&state.cosigners[member]);
                let cosigner = &mut state.cosigners[member];
                cosigner.disk.incarnation = to;
                if is_current {
                    cosigner.answer = Some(answer);
                }
            }
            Step::Prove(watermark, min_generation) => {
                let disk = &mut state.cosigners[0].disk;
                disk.watermark = watermark;
                disk.held = disk.held.drop_before(min_generation);
                disk.active = disk.active.max(min_generation.min(self.member_lists.len() - 1));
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

impl Reshare {
    fn all_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let is_asked =
            state.cosigners.iter().any(|cosigner| cosigner.disk.watermark != Watermark::Nothing);
        let has_stopped = state.cosigners.iter().any(|cosigner| cosigner.has_stopped);

        for (member, cosigner) in
            state.cosigners.iter().enumerate().filter(|(_, cosigner)| !cosigner.has_stopped)
        {
            let releases = (0..self.member_lists.len())
                .any(|generation| self.releases(state, member, generation));
            if cosigner.disk.watermark == Watermark::Nothing && releases {
                // The two contents are symmetric until one of them has been requested.
                steps.extend((0..=u8::from(is_asked)).map(|content| Step::Agree(member, content)));
            }

            if !self.is_atomic {
                self.reshare_steps(state, member, steps);
            }
            if cosigner.is_not_serving && !cosigner.disk.held.is_empty() {
                steps.push(Step::Serve(member));
            }

            if member != 0 {
                // A peer answers any incarnation above the one that it has recorded. It answers the
                // recorded one only for the running state recovery, and only once.
                let may_answer = |asked: &&Incarnation| {
                    let is_current =
                        !state.is_state_current && state.incarnations.last() == Some(*asked);
                    **asked > cosigner.disk.incarnation
                        || (**asked == cosigner.disk.incarnation
                            && is_current
                            && cosigner.answer.is_none())
                };
                let asked = state.incarnations.iter().skip(1).filter(may_answer);
                steps.extend(asked.map(|asked| Step::Answer(member, *asked)));
                if self.peer_may_stop && !has_stopped {
                    steps.push(Step::Stop(member));
                }
            }
        }

        if self.is_atomic {
            let changes = (1..self.member_lists.len())
                .filter_map(|index| Some((index, self.watermark_after_change(state, index)?)));
            steps
                .extend(changes.map(|(generation, watermark)| Step::Change(generation, watermark)));
        }
        self.recovery_steps(state, steps);
    }

    /// The steps that a cosigner may take next in a reshare.
    fn reshare_steps(&self, state: &State, member: Member, steps: &mut Vec<Step>) {
        let Cosigner { disk, has_held, .. } = &state.cosigners[member];
        let takes_part = self.takes_part(state, member);
        for generation in 1..self.member_lists.len() {
            let is_listed = self.member_lists[generation].members.contains(&member);
            let may_change = takes_part || !self.is_change(generation);
            let is_later = disk.held.drop_before(generation).is_empty();
            if is_listed && is_later && !has_held.has(generation) && disk.active < generation {
                let watermarks = self.watermarks_for_storing(state, member, generation).each();
                steps
                    .extend(watermarks.map(|watermark| Step::Store(member, generation, watermark)));
            }

            let all_stored = self.all_reported(state, generation, |cosigner| cosigner.has_held)
                || !self.enforces(Condition::ActivateAfterAllStore);
            if all_stored && may_change && disk.held.has(generation) && disk.active < generation {
                steps.push(Step::Activate(member, generation));
            }

            let uses = disk.held.has(generation) && disk.active == generation;
            let all_activated = self
                .all_reported(state, generation, |cosigner| cosigner.has_activated)
                || (uses && !self.enforces(Condition::WipeAfterAllActivate));
            let may_wipe = takes_part || disk.is_settled;
            let leaves = !is_listed && disk.active < generation;
            if all_activated && may_wipe && (uses || leaves) && !disk.held.none_before(generation) {
                steps.push(Step::Wipe(member, generation));
            }
        }

        let current = disk.active;
        if !disk.is_settled && takes_part && disk.held == Generations::only(current) {
            let watermarks = self.merged_watermarks(state, member, current).each();
            steps.extend(watermarks.map(|watermark| Step::Settle(member, watermark)));
        }
    }

    /// The steps that only member 0 takes: snapshots, reboots and state recovery.
    fn recovery_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let own = state.cosigners[0].disk.incarnation;
        let reboots = state.incarnations.len() - 1;
        let may_reboot = reboots < usize::from(self.reboots);
        if self.rollback.is_some()
            && state.snapshot.is_none()
            && !state.is_rolled_back
            && may_reboot
        {
            steps.push(Step::Snapshot);
        }

        // IDs are random, so a new one may be below or above others with the same number. The first
        // incarnation with a number takes the middle ID, 2, which leaves 1 and 3 for later ones.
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
            if let Some(snapshot) = state.snapshot {
                let above = if self.rollback == Some(RolledBackFiles::All) {
                    snapshot.incarnation
                } else {
                    own
                };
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
                recovery_results
                    .map(|(watermark, min_generation)| Step::Prove(watermark, min_generation)),
            );
        }
    }

    /// Whether the cluster is stuck: a member that is in every list finds too few signers for its
    /// active generation, and no step other than a fault can change the state.
    fn is_stuck(&self, state: &State) -> bool {
        let is_usable = |generation: Generation| {
            let members = self.member_lists[generation].members.iter();
            let able = members.filter(|member| self.releases(state, **member, generation)).count();
            able >= self.member_lists[generation].threshold
        };
        // If all members must sign, losing one share loses the key.
        let all_sign = self.member_lists.iter().any(|list| list.threshold == list.members.len());
        let stays =
            |member: Member| self.member_lists.iter().all(|list| list.members.contains(&member));
        let is_served = |(member, cosigner): (Member, &Cosigner)| {
            let may_wait =
                if member == 0 { state.is_rolled_back } else { self.malicious.is_some() };
            let is_asked = stays(member) && !cosigner.has_stopped && !may_wait;
            !is_asked || is_usable(cosigner.disk.active)
        };

        if !state.is_state_current && self.malicious.is_some() {
            return false;
        }
        let may_fail = self.reboots > 0 || self.peer_may_stop || self.malicious.is_some();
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
            Self::Store(member, generation, watermark) => {
                write!(f, "member {member} takes its share of generation {generation}: {watermark}")
            }
            Self::Activate(member, generation) => {
                write!(f, "member {member} activates generation {generation}")
            }
            Self::Wipe(member, generation) => {
                write!(f, "member {member} wipes its shares from before generation {generation}")
            }
            Self::Settle(member, watermark) => {
                write!(f, "member {member} has settled the change: {watermark}")
            }
            Self::Change(generation, watermark) => {
                write!(
                    f,
                    "all members of generation {generation} have activated it, and hold no other: {watermark}"
                )
            }
            Self::Serve(member) => write!(f, "member {member} starts again, and serves the chain"),
            Self::Stop(member) => write!(f, "member {member} stops permanently"),
            Self::Snapshot => write!(f, "a snapshot of the disk of member 0 is taken"),
            Self::Reboot(Incarnation(number, id), rolls_back) => {
                let back =
                    if *rolls_back { ", and its disk is rolled back to the snapshot" } else { "" };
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
            Self::Prove(watermark, min_generation) => {
                write!(
                    f,
                    "member 0 is proven: {watermark}; generations below {min_generation} are retired"
                )
            }
        }
    }
}
