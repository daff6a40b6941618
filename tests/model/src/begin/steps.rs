//! Every step that may be next, and what it does.

use std::fmt;

use stateright::{Model, Property};

use super::state::{Member, Record, State, followed, merge};
use super::{Begin, CONTESTED, Condition, FIRST, Fault, Height};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    OldSigns,
    OldStops,
    Approve(usize, Height),
    Withdraw(usize),
    /// `state import` or `state raise`, which ask nobody.
    Import(usize),
    Begin(usize, Height),
    /// The first of two writes, without [`Condition::OneWrite`].
    StopWaiting(usize),
    Follow(usize, Record),
    Give(usize, Height),
    /// The boot record proves the disk, unless the member waits.
    Kill(usize),
    Reboot(usize),
    BackUp(usize),
    PutBack(usize),
    Lose(usize),
    Recover(usize, Record),
    Join(usize, Record),
}

impl Model for Begin {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let careless = self.threshold - 1 - self.liars();
        let member = |at| Member::new(at < careless, Record::WAITING);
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
            if member.is_left_out() {
                self.approvals(state, at, steps);
            }
            if !member.is_proven {
                self.recoveries(state, at, steps);
            } else if member.signs() {
                let heights = member.mark() + 1..=self.highest;
                steps.extend(heights.map(|height| Step::Give(at, height)));
            } else if member.is_left_out() {
                self.beginnings(state, at, steps);
                self.followings(state, at, steps);
            } else {
                steps.extend(member.approved.map(|height| Step::Begin(at, height)));
            }
            if state.restarts < self.restarts {
                steps.extend([Step::Kill(at), Step::Reboot(at)]);
            }
        }
        if !state.has_failed {
            self.faults(state, steps);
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
                let given = state.members.iter().filter(|it| it.has_given).count();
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

    fn approvals(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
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

    fn beginnings(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        if !self.keeps(Condition::OwnOperator) {
            let approved = state.others(at).filter_map(|it| it.approved);
            steps.extend(approved.map(|height| Step::Begin(at, height)));
        }
        let Some(height) = state.members[at].approved else { return };
        let agrees = |it: &&Member| it.approved == Some(height) || it.signs();
        let takes_mark = |it: &Member| it.signs() && self.keeps(Condition::MarksOfSigners);
        let mark = |it: &Member| if takes_mark(it) { it.mark() } else { height };
        let marks: Vec<Height> = state.others(at).filter(agrees).map(mark).collect();
        let needed = if self.keeps(Condition::EnoughMembers) { state.threshold } else { 1 };
        // The liar has approved the same, if anybody asks.
        for set in sets(marks.len()).filter(|set| 1 + size(*set) + self.liars() >= needed) {
            let height = among(set).map(|at| marks[at]).fold(height, Height::max);
            let step = match self.keeps(Condition::OneWrite) {
                true => Step::Begin(at, height),
                false => Step::StopWaiting(at),
            };
            push_new(steps, step);
        }
    }

    fn followings(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        let Member { record, approved: None, .. } = state.members[at] else { return };
        let (t, n) = (state.threshold, self.size(state));
        let needed = if self.keeps(Condition::FollowsEnough) { followed(t, n) } else { 1 };
        for told in self.told(state.others(at).filter(|it| it.signs()), needed) {
            if told.iter().all(|it| !it.is_left_out) {
                let record = Record { is_left_out: false, ..merge(record, &told, t, n) };
                push_new(steps, Step::Follow(at, record));
            }
        }
    }

    fn recoveries(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        let (t, n) = (state.threshold, self.size(state));
        let new = Record { is_left_out: false, ..Record::WAITING };
        let own = state.members[at].record.or((!self.keeps(Condition::LostWaits)).then_some(new));
        for told in self.told(state.others(at), n - n / 2) {
            push_new(steps, Step::Recover(at, merge(own, &told, t, n)));
        }
    }

    fn faults(&self, state: &State, steps: &mut Vec<Step>) {
        let all = 0..state.members.len();
        match self.fault {
            None => {}
            Some(Fault::Older) => match state.members.iter().position(|it| it.copy.is_some()) {
                Some(at) => steps.push(Step::PutBack(at)),
                None => steps.extend(all.map(Step::BackUp)),
            },
            Some(Fault::Lost) => steps.extend(all.map(Step::Lose)),
            Some(Fault::Joins) => self.joinings(state, all.end, steps),
            Some(Fault::Replaced) => all.for_each(|at| self.joinings(state, at, steps)),
        }
    }

    /// A new machine has no record, and hears all other holders. Their disks are proven.
    fn joinings(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        if !state.others(at).all(|it| it.is_proven) {
            return;
        }
        for told in self.told(state.others(at), state.others(at).count() + self.liars()) {
            let mut record = merge(None, &told, state.threshold, self.size(state));
            record.is_left_out &= self.keeps(Condition::JoinsWaiting);
            push_new(steps, Step::Join(at, record));
        }
    }

    /// The answers of every set of at least so many, among these members and the liar.
    fn told<'s>(&self, from: impl Iterator<Item = &'s Member>, least: usize) -> Vec<Vec<Record>> {
        let records: Vec<Record> = from.filter_map(|it| it.record).collect();
        let lies = [FIRST, self.highest].into_iter().filter(|_| self.has_liar).flat_map(|mark| {
            [false, true].map(|is_left_out| Record { mark, has_content: false, is_left_out })
        });
        let mut all = Vec::new();
        for set in sets(records.len()).filter(|set| size(*set) + self.liars() >= least) {
            let some = || among(set).map(|at| records[at]);
            all.extend((size(set) >= least).then(|| some().collect()));
            all.extend(lies.clone().map(|lie| some().chain([lie]).collect()));
        }
        all
    }

    /// Whether any t operators can have the cluster sign from here, if nothing fails any more and the liar is silent. They approve
    /// the last signature of the old signer, or the highest mark if that is higher: a member refuses a state below its own mark.
    fn can_begin(&self, state: &State) -> bool {
        let silent = Self { has_liar: false, ..*self };
        let mut proven = state.clone();
        for at in (0..state.members.len()).filter(|at| !state.members[*at].is_proven) {
            let told: Vec<Record> = proven.others(at).filter_map(|it| it.record).collect();
            let record = merge(state.members[at].record, &told, state.threshold, self.size(state));
            proven.take(Step::Recover(at, record));
        }
        let height = proven.members.iter().map(Member::mark).fold(state.last, Height::max);
        let mut steps = Vec::new();
        sets(state.members.len()).filter(|set| size(*set) == state.threshold).all(|set| {
            let mut state = proven.clone();
            for at in among(set).filter(|at| !proven.members[*at].signs()) {
                state.take(Step::Approve(at, height));
            }
            for at in among(set) {
                silent.beginnings(&state, at, &mut steps);
                if steps.drain(..).next().is_some() {
                    state.take(Step::Begin(at, height));
                }
            }
            among(set).all(|at| state.members[at].signs())
        })
    }
}

impl State {
    fn others(&self, at: usize) -> impl Iterator<Item = &Member> {
        self.members.iter().enumerate().filter(move |(other, _)| *other != at).map(|(_, it)| it)
    }

    fn take(&mut self, step: Step) {
        let members = &mut self.members;
        let signing = |record| Record { is_left_out: false, ..record };
        match step {
            Step::OldSigns => self.last = CONTESTED,
            Step::OldStops => self.has_stopped = true,
            Step::Approve(at, height) => members[at].approved = Some(height),
            Step::Withdraw(at) => members[at].approved = None,
            Step::Begin(at, height) => {
                members[at].record = members[at].record.map(|it| signing(it.raised(height)));
                members[at].approved = None;
            }
            Step::StopWaiting(at) | Step::Import(at) => {
                members[at].record = members[at].record.map(signing);
            }
            Step::Follow(at, record) | Step::Recover(at, record) => {
                let member = &mut members[at];
                (member.record, member.is_proven) = (Some(record), true);
                member.approved = member.approved.filter(|_| record.is_left_out);
            }
            Step::Give(at, mark) => {
                members[at].record = Some(Record { mark, has_content: true, is_left_out: false });
                members[at].has_given |= mark == CONTESTED;
            }
            Step::Kill(at) | Step::Reboot(at) => {
                let member = &mut members[at];
                member.is_proven &= step == Step::Kill(at) && !member.is_left_out();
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
                    // The operator is the same. Shares of different generations never combine, but the old one's are still there.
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

/// Every set of so many members, as a bit each.
fn sets(members: usize) -> impl Iterator<Item = u8> {
    0..1 << members
}

const fn size(set: u8) -> usize {
    set.count_ones() as usize
}

fn among(set: u8) -> impl Iterator<Item = usize> {
    (0..8).filter(move |at| set & 1 << at != 0)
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
            Self::Begin(at, height) => write!(f, "member {at} begins above height {height}"),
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
