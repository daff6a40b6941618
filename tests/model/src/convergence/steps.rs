//! The steps and properties of the model of convergence. A step names cosigners by their positions
//! in the state before it.

use std::fmt;

use cosigner_core::watermark::bind;
use cosigner_core::watermark::ledger::{Binding, Form, Occasion};
use stateright::{Model, Property};

use super::merge::{Change, Lie};
use super::state::{Disk, FUTURE, Member, SIGNED, State};
use super::{Convergence, Kind, Scenario};
use crate::key::{Key, subsets};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A quorum approves a command, and some of its members execute it.
    Command {
        change: Change,
        quorum: Vec<usize>,
        reached: Vec<usize>,
    },
    /// The same for a whole quorum, unless its first use forbids that.
    Playbook(Vec<usize>),
    Offline(usize, Change),
    Hear {
        at: usize,
        from: Vec<usize>,
        lie: Option<Lie>,
    },
    Start {
        at: usize,
        from: Vec<usize>,
    },
    TakeImage(usize),
    Restore {
        at: usize,
        from: Vec<usize>,
    },
    LoseState {
        at: usize,
        from: Vec<usize>,
    },
    /// A new machine replaces this cosigner, or joins.
    NewMachine(Option<usize>),
    AddChainAgain(usize),
    Upgrade(usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

fn except(members: &[usize], own: usize) -> Vec<usize> {
    members.iter().copied().filter(|other| *other != own).collect()
}

impl Model for Convergence {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let member = Member { is_legacy: self.scenario == Scenario::MixedReleases, ..Member::NEW };
        vec![State {
            members: vec![member; self.members - self.malicious()],
            threshold: self.threshold,
            commands: 0,
            faults: 0,
            is_relied_on: false,
            floor: SIGNED,
            is_lifted: true,
            has_playbook_run: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.commands < self.commands {
            self.commands(state, steps);
        }

        let online = state.indices(Member::is_online);
        let lies = [Lie::Lifted(0), Lie::Lifted(1), Lie::Holds(1)].into_iter().map(Some);
        let lies: Vec<_> = lies.filter(|_| self.malicious() > 0).chain([None]).collect();
        let may_fail = state.faults < self.faults;
        for (at, member) in state.members.iter().enumerate() {
            for from in
                subsets(&except(&online, at)).filter(|_| member.is_online() && !member.is_legacy)
            {
                steps.extend(lies.iter().map(|&lie| Step::Hear { at, from: from.clone(), lie }));
            }

            let peers = except(&state.indices(|_| true), at);
            for from in subsets(&peers)
                .filter(|from| 2 * from.len() >= state.members.len() && !member.is_legacy)
            {
                steps.extend((!member.is_running).then(|| Step::Start { at, from: from.clone() }));
                steps.extend(member.image.map(|_| Step::Restore { at, from: from.clone() }));
                steps.extend(may_fail.then_some(Step::LoseState { at, from }));
            }

            let has_no_image = state.count(|member| member.image.is_some()) == 0;
            steps.extend((may_fail && has_no_image).then_some(Step::TakeImage(at)));
            steps.extend((!member.serves).then_some(Step::AddChainAgain(at)));
            steps.extend(member.is_legacy.then_some(Step::Upgrade(at)));
        }

        if may_fail && self.scenario == Scenario::Membership {
            steps.extend(online.iter().map(|at| Step::NewMachine(Some(*at))));
            steps.extend((state.members.len() == self.members).then_some(Step::NewMachine(None)));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Command { change, quorum, reached } => {
                self.command(&mut state, change, &quorum, &reached)
            }
            Step::Playbook(quorum) => self.playbook(&mut state, &quorum)?,
            Step::Offline(at, change) => self.offline(&mut state, at, change)?,
            Step::Hear { at, from, lie } => {
                state.members[at].disk = self.changed(
                    before,
                    Some(before.members[at].disk),
                    Change::Converge,
                    Some(&from),
                    lie,
                )?;
            }
            Step::Start { at, from } => {
                self.recover(&mut state, at, Some(before.members[at].disk), &from)?
            }
            Step::TakeImage(at) => {
                state.faults += 1;
                state.members[at].image = Some(before.members[at].disk);
            }
            Step::Restore { at, from } => {
                let image = state.members[at].image.take();
                state.members[at].serves = true;
                state.members[at].has_stopped = false;
                self.recover(&mut state, at, image, &from)?;

                // A restored cosigner that has dropped the chain cannot tell when it did so.
                let has_chain = |member: &Member| !member.disk.record().ledger().is_dropped;
                state.is_lifted &= state.count(has_chain) >= state.threshold;
            }
            Step::LoseState { at, from } => {
                state.faults += 1;
                state.members[at].has_stopped = false;
                state.members[at].image = None;
                self.recover(&mut state, at, None, &from)?;
            }
            Step::NewMachine(replaced) => self.add_machine(&mut state, replaced)?,
            Step::AddChainAgain(at) => {
                state.members[at].serves = true;
                state.members[at].has_stopped = false;
            }
            Step::Upgrade(at) => state.members[at].is_legacy = false,
        }

        state.members.sort_unstable();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("signs beside the other signer", |model: &Self, state: &State| {
                let height = if state.is_relied_on { FUTURE } else { state.floor };
                let signs = |own: &Member| {
                    own.is_online()
                        && own.disk.key.watermark < height
                        && own.disk.key.permits(height)
                };
                state.count(signs) + model.malicious() < state.threshold
            }),
            Property::always("stays stopped, or disagrees", |model: &Self, state: &State| {
                let stopped = model.settled(state).count(|member| member.disk.is_stopped());
                // Where one cosigner may be malicious, its peers adopt nothing from it alone.
                let alone =
                    usize::from(2 * state.threshold > state.members.len() + model.malicious() + 1);
                if state.is_lifted {
                    stopped == 0
                } else {
                    stopped <= alone || stopped + alone >= state.members.len()
                }
            }),
            Property::sometimes("the key returns", |_, state: &State| {
                state.floor > SIGNED && !state.is_relied_on
            }),
        ]
    }
}

impl Convergence {
    fn commands(&self, state: &State, steps: &mut Vec<Step>) {
        let changes = [Change::Stop, Change::Lift(state.floor)];
        let online = state.indices(Member::is_online);
        let needed = state.threshold - self.malicious()..=state.threshold;
        for quorum in subsets(&online).filter(|quorum| needed.contains(&quorum.len())) {
            for reached in subsets(&quorum).skip(1) {
                steps.extend(changes.map(|change| Step::Command {
                    change,
                    quorum: quorum.clone(),
                    reached: reached.clone(),
                }));
            }
            steps.extend((self.scenario == Scenario::Playbook).then_some(Step::Playbook(quorum)));
        }

        for at in state.indices(|member| member.serves) {
            match self.scenario {
                Scenario::OfflineCommands => {
                    steps.extend(changes.map(|change| Step::Offline(at, change)))
                }
                Scenario::MissingSettings => steps.push(Step::Offline(at, Change::LeaveOut)),
                _ => {}
            }
        }
    }

    /// Lets connected cosigners exchange their records until nothing changes.
    fn connect(&self, state: &mut State, connected: &[usize]) {
        for _ in 0..10 {
            let before = state.members.clone();
            for &at in connected.iter().filter(|at| !before[**at].is_legacy) {
                let own = state.members[at].disk;
                let next = self.changed(
                    state,
                    Some(own),
                    Change::Converge,
                    Some(&except(connected, at)),
                    None,
                );
                state.members[at].disk = next.unwrap_or(own);
            }
            if state.members == before {
                return;
            }
        }
        assert!(self.without.is_some(), "the records keep changing: {state:?}");
    }

    /// The state once all honest cosigners are upgraded, running and connected.
    fn settled(&self, state: &State) -> State {
        let (mut state, all) = (state.clone(), state.indices(|_| true));
        for &at in &all {
            let own = &mut state.members[at];
            (own.serves, own.is_legacy) = (true, false);
            let disk = own.disk;
            if !own.is_running {
                self.recover(&mut state, at, Some(disk), &except(&all, at));
            }
        }
        self.connect(&mut state, &all);
        state
    }

    fn command(&self, state: &mut State, change: Change, quorum: &[usize], reached: &[usize]) {
        self.connect(state, quorum);
        state.commands += 1;
        let named = quorum.iter().map(|at| state.members[*at].disk.latest()).min().flatten();

        // All execute the command at the same moment.
        let before = state.clone();
        for &at in reached {
            let (own, peers) = (&mut state.members[at], except(quorum, at));
            let peers = (!own.is_legacy).then_some(peers.as_slice());
            own.disk =
                self.changed(&before, Some(own.disk), change, peers, None).unwrap_or(own.disk);
            if own.is_legacy {
                own.disk.key = own.disk.key.without_ledger();
            }
        }
        self.note(state, change, if change == Change::Stop { reached } else { quorum });
        if reached != quorum {
            // These approvals stay stored, and may count for the same stop later.
            reached.iter().for_each(|at| state.members[*at].has_approved |= change != Change::Stop);
            return;
        }

        // The command waits for the result.
        self.connect(state, quorum);
        if change == Change::Stop {
            if quorum.iter().all(|at| state.members[*at].disk.is_stopped()) {
                start_other_signer(state);
            }
            return;
        }

        // It lifts only the stops that its quorum knows.
        let disks =
            state.members.iter().flat_map(|member| member.image.into_iter().chain([member.disk]));
        let names_all = disks.map(Disk::latest).max().flatten() <= named;
        let active = quorum.iter().filter(|at| !state.members[**at].disk.is_stopped());
        state.is_lifted |= names_all && active.count() >= state.threshold;
    }

    /// Updates what the operators believe after they have run a command on these cosigners.
    fn note(&self, state: &mut State, change: Change, reached: &[usize]) {
        let is_lifting = matches!(change, Change::Lift(_));
        for (at, member) in state.members.iter_mut().enumerate() {
            member.has_stopped &= !is_lifting;
            if reached.contains(&at) {
                // An image may bring an earlier approval back.
                member.has_approved = is_lifting || (member.has_approved && member.image.is_some());
            }
        }

        state.is_lifted &= change != Change::Stop;
        if state.count(|member| member.has_approved) + self.malicious() >= state.threshold {
            state.is_relied_on = false;
            state.members.iter_mut().for_each(|member| member.has_approved = false);
        }
    }

    fn offline(&self, state: &mut State, at: usize, change: Change) -> Option<()> {
        state.commands += 1;
        let disk = self.changed(state, Some(state.members[at].disk), change, None, None)?;
        let serves = change != Change::LeaveOut;
        state.members[at] = Member {
            disk,
            serves,
            is_running: state.members[at].is_running && !matches!(change, Change::Lift(_)),
            has_stopped: true,
            ..state.members[at]
        };
        self.note(state, change, &[at]);

        // A cosigner that has taken the chain back alone does not show that its peers still have
        // it.
        let is_out = |member: &Member| {
            let is_alone = member.disk.record().ledger().handovers.is_undecided();
            is_alone || member.disk.is_stopped() || member.image.is_some_and(Disk::is_stopped)
        };
        state.is_lifted &= serves || state.count(|member| !is_out(member)) >= state.threshold;

        // The manual asks for all. A threshold suffices if no disk is restored, and then the others
        // count as approving. Fewer may drop the chain, as long as the rest cannot sign.
        let needed = match (self.faults, serves) {
            (0, true) => state.threshold,
            (0, false) => state.members.len() + 1 - state.threshold,
            _ => state.members.len(),
        };
        if state.count(|member| member.has_stopped && member.disk.is_stopped()) >= needed {
            state.members.iter_mut().for_each(|member| member.has_approved |= !member.has_stopped);
            start_other_signer(state);
        }
        Some(())
    }

    fn playbook(&self, state: &mut State, quorum: &[usize]) -> Option<()> {
        let form = if self.kind == Kind::Pause { Form::Resume } else { Form::BeginFromChain };
        self.connect(state, quorum);
        for &at in quorum {
            let own = state.members[at].disk.record();
            let bound =
                bind(&own, form, Binding { occasion: Occasion::from_record(&own), at_unix_ms: 0 });
            bound
                .record()
                .ledger()
                .first_use(form)
                .filter(|first| first.occasion.permits(form, &own))?;
            state.members[at].disk.key = Key::from_record(bound.record());
        }

        // A repeat is nobody's decision, so the other signer keeps running.
        let is_still_relied_on = state.is_relied_on && state.has_playbook_run;
        self.command(state, Change::Lift(state.floor), quorum, quorum);
        (state.is_relied_on, state.has_playbook_run) = (is_still_relied_on, true);
        Some(())
    }

    fn recover(
        &self,
        state: &mut State,
        at: usize,
        disk: Option<Disk>,
        from: &[usize],
    ) -> Option<()> {
        let change =
            if state.members[at].serves { Change::Recover } else { Change::RecoverUnserved };
        state.members[at].disk = self.changed(state, disk, change, Some(from), None)?;
        state.members[at].is_running = true;
        Some(())
    }

    /// A membership change needs all remaining cosigners, so they are connected.
    fn add_machine(&self, state: &mut State, replaced: Option<usize>) -> Option<()> {
        state.faults += 1;
        let at = replaced.unwrap_or(state.members.len());
        let holders = except(&state.indices(|_| true), at);
        let heard = self.changed(state, None, Change::RecoverUnserved, Some(&holders), None);
        self.connect(state, &holders);
        let disk = self.changed(state, heard, Change::JoinHolders, Some(&holders), None)?;

        match state.members.get_mut(at) {
            Some(member) => (member.disk, member.image) = (disk, None),
            None => {
                state.members.push(Member { disk, ..Member::NEW });
                state.threshold += 1;
            }
        }
        Some(())
    }
}

/// The stop was reported as done.
fn start_other_signer(state: &mut State) {
    state.floor += u8::from(!state.is_relied_on);
    state.is_relied_on = true;
    state.members.iter_mut().for_each(|member| member.has_stopped = false);
}
