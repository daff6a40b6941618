//! The steps of the activation model: which are enabled in a state, and what each does.

use std::fmt;

use cosigner_core::types::Threshold;
use cosigner_core::watermark::Event;
use stateright::{Model, Property};

use super::state::{Member, State};
use super::{Begin, CONTESTED, Condition, FIRST, Fault};
use crate::key::{Height, Key, apply, reports, served, subsets, threshold};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    OldSigns,
    OldStops,
    Approve(usize, Height),
    Withdraw(usize),
    /// `state import` or `state raise`, which consult no peer.
    Import(usize),
    Begin(usize, Key),
    /// The first of two writes, without [`Condition::OneWrite`].
    StopWaiting(usize),
    Follow(usize, Key),
    Give(usize, Height),
    /// The process restarts. The boot record proves the disk, unless the key is staged.
    Kill(usize),
    Reboot(usize),
    BackUp(usize),
    PutBack(usize),
    Lose(usize),
    Recover(usize, Key),
    Join(usize, Key),
}

impl Model for Begin {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let careless = self.threshold - 1 - self.liars();
        let member = |at| Member::new(at < careless, Key::staged());
        vec![State {
            members: (0..self.members - self.liars()).map(member).collect(),
            threshold: self.threshold,
            last: FIRST,
            has_stopped: false,
            restarts: 0,
            has_failed: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if !state.has_stopped {
            steps.extend([Step::OldSigns, Step::OldStops]);
        }

        for (at, member) in state.members.iter().enumerate() {
            if member.is_staged() {
                self.approval_steps(state, at, steps);
            }
            if !member.is_proven {
                self.recovery_steps(state, at, steps);
            } else if member.signs() {
                let heights = member.mark() + 1..=self.highest;
                steps.extend(heights.map(|height| Step::Give(at, height)));
            } else if member.is_staged() {
                self.activation_steps(state, at, steps);
                self.follow_steps(state, at, steps);
            } else {
                // The key was activated in another way, and the watermark still rises to the
                // approved state.
                let approved = served(Vec::from_iter(member.approved.map(Key::above)).as_slice());
                let event = Event::Learn(reports(&approved, self.threshold_in(state)));
                steps.extend(apply(member.record, event).map(|key| Step::Begin(at, key)));
            }
            if state.restarts < self.restarts {
                steps.extend([Step::Kill(at), Step::Reboot(at)]);
            }
        }

        if !state.has_failed {
            self.fault_steps(state, steps);
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        state.take(step);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("both sign a height", |model: &Self, state: &State| {
                let given = state.members.iter().filter(|member| member.has_given).count();
                state.last < CONTESTED || given + model.liars() < state.threshold
            }),
            Property::always("enough approve, and too few sign", Self::can_begin),
        ]
    }
}

impl Begin {
    fn liars(&self) -> usize {
        usize::from(self.has_liar)
    }

    fn size(&self, state: &State) -> usize {
        state.members.len() + self.liars()
    }

    fn threshold_in(&self, state: &State) -> Threshold {
        threshold(state.threshold, self.size(state))
    }

    fn approval_steps(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        let member = state.members[at];
        if member.approved.is_some() {
            return steps.push(Step::Withdraw(at));
        }

        let is_outvoted = !self.has_liar && state.threshold <= self.size(state).div_ceil(2);
        steps.extend((member.is_careless && is_outvoted).then_some(Step::Import(at)));

        let is_true = |height: Height| state.has_stopped && height >= state.last;
        let heights = member.mark()..=self.highest;
        let heights = heights.filter(|height| member.is_careless || is_true(*height));
        steps.extend(heights.map(|height| Step::Approve(at, height)));
    }

    fn activation_steps(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        let begin = |height: Height, active: &[Key]| {
            let last = Key::above(height).record();
            let event = Event::Begin { last: last.mark()?, active: &served(active) };
            apply(state.members[at].record, event).map(|key| Step::Begin(at, key))
        };
        if !self.keeps(Condition::OwnOperator) {
            steps.extend(state.others(at).filter_map(|other| begin(other.approved?, &[])));
        }

        let Some(height) = state.members[at].approved else { return };
        let agrees = |other: &&Member| other.approved == Some(height) || other.signs();
        let agreeing: Vec<&Member> = state.others(at).filter(agrees).collect();
        let needed = if self.keeps(Condition::EnoughMembers) { state.threshold } else { 1 };
        // The malicious cosigner always claims to have approved the same state.
        for heard in subsets(&agreeing).filter(|heard| 1 + heard.len() + self.liars() >= needed) {
            let takes_mark =
                |other: &&Member| other.signs() && self.keeps(Condition::MarksOfSigners);
            let active: Vec<Key> =
                heard.into_iter().filter(takes_mark).filter_map(|other| other.record).collect();

            if !self.keeps(Condition::OneWrite) {
                push_new(steps, Step::StopWaiting(at));
            } else if let Some(step) = begin(height, &active) {
                push_new(steps, step);
            }
        }
    }

    fn follow_steps(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        let Member { record, approved: None, .. } = state.members[at] else { return };
        // Without the condition, each report counts as a whole threshold.
        let weight = if self.keeps(Condition::FollowsEnough) { 1 } else { state.threshold };
        for keys in self.possible_reports(state.others(at).filter(|other| other.signs()), 1) {
            let keys = served(&keys.repeat(weight));
            if let Some(key) =
                apply(record, Event::Follow(reports(&keys, self.threshold_in(state))))
            {
                push_new(steps, Step::Follow(at, key));
            }
        }
    }

    fn recovery_steps(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        let recreated = (!self.keeps(Condition::LostWaits)).then_some(Key::above(FIRST));
        let own = state.members[at].record.or(recreated);
        for keys in
            self.possible_reports(state.others(at), Threshold::in_every_set(self.size(state)))
        {
            push_new(steps, Step::Recover(at, self.recovered(state, own, &keys)));
        }
    }

    fn recovered(&self, state: &State, own: Option<Key>, keys: &[Key]) -> Key {
        apply(own, Event::Learn(reports(&served(keys), self.threshold_in(state)))).unwrap()
    }

    fn fault_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let all = 0..state.members.len();
        match self.fault {
            None => {}
            Some(Fault::Older) => {
                match state.members.iter().position(|member| member.copy.is_some()) {
                    Some(at) => steps.push(Step::PutBack(at)),
                    None => steps.extend(all.map(Step::BackUp)),
                }
            }
            Some(Fault::Lost) => steps.extend(all.map(Step::Lose)),
            Some(Fault::Joins) => self.join_steps(state, all.end, steps),
            Some(Fault::Replaced) => all.for_each(|at| self.join_steps(state, at, steps)),
        }
    }

    /// A new machine has no record, and hears from all other holders, whose disks must be proven.
    fn join_steps(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        if !state.others(at).all(|peer| peer.is_proven) {
            return;
        }

        for keys in self.possible_reports(state.others(at), state.others(at).count() + self.liars())
        {
            let records: Vec<_> = keys.into_iter().map(Key::record).collect();
            let threshold = self.threshold_in(state);
            let event = Event::JoinHolders {
                records: &records,
                threshold,
                min_generation: 0,
                has_share: false,
            };
            let key = apply(None, event).unwrap();
            let key = if self.keeps(Condition::JoinsWaiting) { key } else { key.without_limits() };
            push_new(steps, Step::Join(at, key));
        }
    }

    /// Every set of at least `least` reports from these peers and the malicious cosigner.
    fn possible_reports<'s>(
        &self,
        from: impl Iterator<Item = &'s Member>,
        least: usize,
    ) -> Vec<Vec<Key>> {
        let records: Vec<Key> = from.filter_map(|member| member.record).collect();
        let lies = [FIRST, self.highest].into_iter().filter(|_| self.has_liar).map(Key::above);
        let lies: Vec<Key> =
            lies.flat_map(|key| [key, key.after(Event::LeaveOut).unwrap()]).collect();

        let mut all = Vec::new();
        for honest in subsets(&records).filter(|honest| honest.len() + self.liars() >= least) {
            all.extend(lies.iter().map(|lie| [&honest[..], &[*lie]].concat()));
            all.extend((honest.len() >= least).then_some(honest));
        }
        all
    }

    /// Whether any t operators can make the cluster sign from this state, if nothing else fails and
    /// the malicious cosigner is silent. They approve the old signer's last signature, or the
    /// highest watermark if that is higher, because a cosigner refuses a state below its own
    /// watermark.
    fn can_begin(&self, state: &State) -> bool {
        let silent = Self { has_liar: false, ..*self };
        let mut proven = state.clone();
        for at in (0..state.members.len()).filter(|at| !state.members[*at].is_proven) {
            let keys: Vec<Key> = proven.others(at).filter_map(|peer| peer.record).collect();
            let record = self.recovered(state, state.members[at].record, &keys);
            proven.take(Step::Recover(at, record));
        }

        let height = proven.members.iter().map(Member::mark).fold(state.last, Height::max);
        let mut steps = Vec::new();
        let members: Vec<usize> = (0..state.members.len()).collect();
        subsets(&members).filter(|set| set.len() == state.threshold).all(|set| {
            let mut state = proven.clone();
            for &at in set.iter().filter(|at| !proven.members[**at].signs()) {
                state.take(Step::Approve(at, height));
            }
            for &at in &set {
                if state.members[at].is_staged() {
                    silent.activation_steps(&state, at, &mut steps);
                }
                if let Some(step) = steps.drain(..).next() {
                    state.take(step);
                }
            }
            set.iter().all(|at| !state.members[*at].is_staged())
        })
    }
}

impl State {
    fn others(&self, at: usize) -> impl Iterator<Item = &Member> {
        self.members
            .iter()
            .enumerate()
            .filter(move |(other, _)| *other != at)
            .map(|(_, member)| member)
    }

    fn take(&mut self, step: Step) {
        let members = &mut self.members;
        match step {
            Step::OldSigns => self.last = CONTESTED,
            Step::OldStops => self.has_stopped = true,
            Step::Approve(at, height) => members[at].approved = Some(height),
            Step::Withdraw(at) => members[at].approved = None,
            Step::Begin(at, key) => (members[at].record, members[at].approved) = (Some(key), None),
            Step::StopWaiting(at) | Step::Import(at) => {
                let own = members[at].record;
                let imported = own.and_then(|key| key.after(Event::Import(key.record().mark())));
                members[at].record = imported.or(own);
            }
            Step::Follow(at, record) | Step::Recover(at, record) => {
                let member = &mut members[at];
                (member.record, member.is_proven) = (Some(record), true);
                member.approved = member.approved.filter(|_| !record.is_active());
            }
            Step::Give(at, mark) => {
                if let Some(key) = members[at].record.and_then(|key| key.after_vote(mark)) {
                    members[at].record = Some(key);
                    members[at].has_given |= mark == CONTESTED;
                }
            }
            Step::Kill(at) | Step::Reboot(at) => {
                let member = &mut members[at];
                member.is_proven &= step == Step::Kill(at) && !member.is_staged();
                member.approved = None;
                self.restarts += 1;
            }
            Step::BackUp(at) => members[at].copy = members[at].record,
            Step::PutBack(at) | Step::Lose(at) => {
                let member = &mut members[at];
                member.record = member.copy.take();
                (member.approved, member.is_proven) = (None, false);
                self.has_failed = true;
            }
            Step::Join(at, record) => {
                match members.get_mut(at) {
                    // The operator stays the same. Shares of different generations never combine,
                    // but the shares that the old machine has released still exist.
                    Some(old) => {
                        let new = Member::new(old.is_careless, record);
                        *old = Member { has_given: old.has_given, ..new };
                    }
                    None => {
                        members.push(Member::new(true, record));
                        self.threshold += 1;
                    }
                }
                self.has_failed = true;
            }
        }
    }
}

fn push_new(steps: &mut Vec<Step>, step: Step) {
    if !steps.contains(&step) {
        steps.push(step);
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::OldSigns => write!(f, "the old signer signs height {CONTESTED}"),
            Self::OldStops => write!(f, "the old signer stops for good"),
            Self::Approve(at, height) => {
                write!(f, "the operator of member {at} approves height {height}")
            }
            Self::Withdraw(at) => write!(f, "the operator of member {at} withdraws"),
            Self::Import(at) => write!(f, "the operator of member {at} imports a stale state"),
            Self::Begin(at, key) => write!(f, "member {at} begins: {key}"),
            Self::StopWaiting(at) => write!(f, "member {at} writes that it waits no more"),
            Self::Follow(at, record) => write!(f, "member {at} follows the others: {record}"),
            Self::Give(at, height) => write!(f, "member {at} gives a share at height {height}"),
            Self::Kill(at) => write!(f, "member {at} is killed, and starts again"),
            Self::Reboot(at) => write!(f, "member {at} reboots"),
            Self::BackUp(at) => write!(f, "the disk of member {at} is copied"),
            Self::PutBack(at) => write!(f, "the copy of member {at} is put back"),
            Self::Lose(at) => write!(f, "the state of member {at} is lost, and made anew"),
            Self::Recover(at, record) => write!(f, "member {at} recovers its state: {record}"),
            Self::Join(at, record) => write!(f, "a new machine is member {at}: {record}"),
        }
    }
}
