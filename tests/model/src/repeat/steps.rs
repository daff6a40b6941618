//! The steps of the model that repeats a `begin` or `resume` command line.
//!
//! The command first lifts a stop, such as a pause or a handover. A later stop is then set, which a
//! repetition must not lift, although a fresh command must be able to. Each step names the
//! cosigners that it reaches, and the others are offline for it.

use std::fmt;

use cosigner_core::watermark::{KeyEvent, PeerReport};
use stateright::{Model, Property};

use super::state::{Member, Phase, State, Stop};
use super::{MEMBERS, Repeat, STOPPED_AT, StopBinding, THRESHOLD, Verb};
use crate::key::{Height, Key, height, reports, subsets, threshold, vote};

const ALL: [usize; MEMBERS] = [0, 1, 2];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Start([Member; MEMBERS]),
    Run(usize, Vec<usize>),
    Activate(usize, Vec<usize>),
    Follow(usize),
    /// The playbook ends successfully. Every stop after this is a later one.
    Succeed,
    Sign(Vec<usize>),
    Pause(Vec<usize>, Height),
    Suspend(Vec<usize>),
    /// A reload without the chain, and another with it.
    LeaveOut(Vec<usize>),
    /// `state export`, which restarts the cosigner.
    Export(usize),
    Kill(usize),
}

impl Model for Repeat {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let members = [Member::new(Key::NEW); MEMBERS];
        vec![State { members, phase: Phase::New, has_signed: false, has_restarted: false }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.phase == Phase::New {
            return steps.extend(self.first_stops().into_iter().map(Step::Start));
        }

        for (index, member) in state.members.iter().enumerate() {
            for online in subsets(&ALL).filter(|online| online.contains(&index)) {
                steps.extend(member.approved.map(|_| Step::Activate(index, online.clone())));
                steps.push(Step::Run(index, online));
            }
            steps.extend((member.stop() == Stop::Inactive).then_some(Step::Follow(index)));
            if !state.has_restarted {
                steps.push(Step::Kill(index));
            }
            if matches!(state.phase, Phase::Succeeded | Phase::Exporting)
                && member.later_stop.is_none()
            {
                steps.push(Step::Export(index));
            }
        }

        match state.phase {
            Phase::FirstRun => steps.extend(self.has_succeeded(state).then_some(Step::Succeed)),
            Phase::Succeeded => self.quorum_steps(state, steps),
            Phase::New | Phase::Exporting | Phase::Stopped => {}
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = *last;
        self.apply_step(&mut state, step)?;

        state.renumber_epochs();
        for member in &mut state.members {
            member.has_taken_effect &= state.phase == Phase::FirstRun;
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // Each name describes a violation, and its check returns true if there is none.
            Property::always("a later stop is lifted", |_, state: &State| {
                let is_lifted = |member: &Member| match member.later_stop {
                    None => false,
                    Some(Stop::Paused(_)) => member.stop() == Stop::None,
                    Some(_) => member.key.is_active(),
                };
                !state.members.iter().any(is_lifted)
            }),
            Property::always("a fresh command is refused", |model: &Self, state: &State| {
                Self::can_lift(state, StopBinding::State(0))
                    && (matches!(model.binding, StopBinding::State(_))
                        || Self::can_lift(state, model.binding))
            }),
        ]
    }
}

impl Repeat {
    /// Each stop that the command is for, on any number of cosigners.
    fn first_stops(&self) -> Vec<[Member; MEMBERS]> {
        let signed = |at| Member::new(Key::NEW.after_vote(at).unwrap());
        let foreign = vote(STOPPED_AT);
        let mut stops = vec![(signed(STOPPED_AT - 1), KeyEvent::Suspend(&foreign))];
        if self.verb == Verb::Begin {
            stops.push((signed(STOPPED_AT), KeyEvent::HandOver));
            stops.push((signed(STOPPED_AT), KeyEvent::LeaveOut));
        } else {
            stops.push((signed(STOPPED_AT - 1), KeyEvent::SetCeiling(Some(height(STOPPED_AT)))));
        }

        let mut clusters = Vec::new();
        for (running, event) in stops {
            let mut stopped = running;
            stopped.apply(event);
            let cluster = |count| ALL.map(|index| if index < count { stopped } else { running });
            clusters.extend((0..=MEMBERS).map(cluster));
        }
        clusters.extend((self.verb == Verb::Begin).then(|| [Member::new(Key::staged()); MEMBERS]));
        clusters
    }

    fn has_succeeded(&self, state: &State) -> bool {
        let is_done = |member: &&Member| match (self.binding, member.first_use) {
            (StopBinding::Remembered, None) => false,
            (_, first_use) => member.has_taken_effect || first_use == Some(Stop::None),
        };
        let running = state.members.iter().filter(|member| member.stop() == Stop::None);
        running.filter(is_done).count() >= THRESHOLD
    }

    /// The steps that need a threshold of running cosigners.
    fn quorum_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let is_running = |index: &usize| state.members[*index].stop() == Stop::None;
        let running: Vec<usize> = ALL.into_iter().filter(is_running).collect();
        for set in subsets(&running).filter(|set| set.len() >= THRESHOLD) {
            steps.extend((!state.has_signed).then(|| Step::Sign(set.clone())));

            // Known limit: a pause at the previous ceiling counts as the same pause.
            let is_distinct = |ceiling: &Height| {
                *ceiling != STOPPED_AT
                    || self.verb == Verb::Begin
                    || matches!(self.binding, StopBinding::State(_))
            };
            let next = state.next_height(&set);
            let ceilings = [next - 1, next, next + 1].into_iter().filter(is_distinct);
            steps.extend(ceilings.map(|ceiling| Step::Pause(set.clone(), ceiling)));
            // The other bindings identify a stop by its height, which `Stop::Inactive` lacks.
            if let StopBinding::State(above) = self.binding {
                // Known limit: a partial removal that includes a cosigner that the command missed.
                let has_taken_effect = state.select(&set).all(|member| member.covers(above));
                let is_complete = set.len() == MEMBERS;
                steps
                    .extend((has_taken_effect || is_complete).then(|| Step::LeaveOut(set.clone())));
            }
            steps.push(Step::Suspend(set));
        }
    }

    fn apply_step(&self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Start(members) => (state.members, state.phase) = (members, Phase::FirstRun),
            Step::Run(index, online) => self.execute(state, index, &online),
            Step::Activate(index, online) => self.activate(state, index, &online),
            Step::Follow(index) => state.follow(index),
            Step::Succeed => state.phase = Phase::Succeeded,
            Step::Sign(set) => {
                let next = state.next_height(&set);
                for index in set {
                    state.members[index].key = state.members[index].key.after_vote(next)?;
                }
                state.has_signed = true;
            }
            Step::Pause(set, ceiling) => {
                state.stop(&set, KeyEvent::SetCeiling(Some(height(ceiling))), Phase::Stopped)?;
            }
            Step::Suspend(set) => {
                let foreign = vote(state.fresh_height());
                state.stop(&set, KeyEvent::Suspend(&foreign), Phase::Stopped)?;
            }
            Step::LeaveOut(set) => state.stop(&set, KeyEvent::LeaveOut, Phase::Stopped)?,
            Step::Export(index) => state.stop(&[index], KeyEvent::HandOver, Phase::Exporting)?,
            Step::Kill(index) => {
                state.members[index].approved.take()?;
                state.has_restarted = true;
            }
        }
        Some(())
    }

    /// Whether fresh commands with this binding lift every stop. A playbook runs each on one cosigner
    /// after the other, while all are online. Only a command with a state must cope with several
    /// different stops. The heights in `binding` are replaced with current ones.
    fn can_lift(state: &State, binding: StopBinding) -> bool {
        let mut state = *state;
        for verb in [Verb::Resume, Verb::Begin, Verb::Resume] {
            for member in &mut state.members {
                (member.approved, member.first_use) = (None, None);
            }

            let command = Self { verb, binding, without: None };
            let binding = match (binding, command.shown_stop(&state, 0, &ALL)) {
                (_, Some(Stop::None)) => continue,
                (StopBinding::State(_), _) => StopBinding::State(state.fresh_height()),
                (_, None) => return true,
                (StopBinding::StoppedAt(_), Some(stop)) => {
                    stop.height().map_or(StopBinding::Remembered, StopBinding::StoppedAt)
                }
                (StopBinding::Remembered, _) => binding,
            };

            let command = Self { binding, ..command };
            for index in ALL {
                // Unlike a state file, a height changes nothing on an active key.
                if verb != Verb::Begin || !state.members[index].key.is_active() {
                    command.execute(&mut state, index, &ALL);
                }
                for index in ALL {
                    command.activate(&mut state, index, &ALL);
                    state.follow(index);
                }
            }
            state.renumber_epochs();
        }
        state.members.iter().all(|member| member.stop() == Stop::None)
    }
}

impl State {
    fn next_height(&self, set: &[usize]) -> Height {
        self.select(set).map(|member| member.key.watermark).max().unwrap_or(0) + 1
    }

    fn peer_reports(&self, index: usize, answers: impl Fn(&Member) -> bool) -> Vec<PeerReport> {
        let peers = ALL.into_iter().filter(|peer| *peer != index).map(|peer| &self.members[peer]);
        peers.filter(|peer| answers(peer)).map(|peer| peer.record().into()).collect()
    }

    fn follow(&mut self, index: usize) {
        if self.members[index].stop() == Stop::Inactive && self.members[index].approved.is_none() {
            let active = self.peer_reports(index, |peer| peer.key.is_active());
            let event = KeyEvent::Follow(reports(&active, threshold(THRESHOLD, MEMBERS)));
            self.members[index].apply(event);
        }
    }

    /// Sets a later stop. A pause or an export also drops the cosigner's approval.
    fn stop(&mut self, set: &[usize], event: KeyEvent<'_>, phase: Phase) -> Option<()> {
        for &index in set {
            let member = &mut self.members[index];
            member.apply(event).then_some(())?;
            member.later_stop = Some(member.stop());
            member.approved.take_if(|_| !matches!(event, KeyEvent::Suspend(_)));
        }
        self.phase = phase;
        Some(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(members) => {
                write!(f, "the stops are {:?}", members.map(|member| member.stop()))
            }
            Self::Run(index, online) => {
                write!(f, "the command runs on {index}, and {online:?} answer")
            }
            Self::Activate(index, online) => {
                write!(f, "{index} activates the key, and {online:?} answer")
            }
            Self::Follow(index) => write!(f, "{index} follows its peers"),
            Self::Succeed => write!(f, "the command has succeeded"),
            Self::Sign(set) => write!(f, "{set:?} sign the next height"),
            Self::Pause(set, ceiling) => write!(f, "{set:?} pause at height {ceiling}"),
            Self::LeaveOut(set) => write!(f, "{set:?} drop the chain, and add it again"),
            Self::Suspend(set) => write!(f, "{set:?} suspend the key"),
            Self::Export(index) => write!(f, "{index} hands the key over"),
            Self::Kill(index) => write!(f, "{index} is killed, and starts again"),
        }
    }
}
