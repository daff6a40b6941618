//! The steps of the activation model: which are enabled in a state, and what each does.
//!
//! The key is staged while the old signer may still sign [`CONTESTED_HEIGHT`]. Up to t − 1
//! operators are careless: they may approve a stale height, or approve before the old signer has
//! stopped. The cluster must still never sign a height that the old signer has signed.

use std::fmt;

use cosigner_core::types::Threshold;
use cosigner_core::watermark::KeyEvent;
use stateright::{Model, Property};

use super::merge::Merge;
use super::state::{Member, State};
use super::{Begin, CONTESTED_HEIGHT, Condition, Fault, STAGED_HEIGHT};
use crate::key::{Height, Key, apply, subsets, threshold};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    OldSignerSigns,
    OldSignerStops,
    Approve(usize, Height),
    Withdraw(usize),
    /// `state import` or `state raise`, which consult no peer.
    Import(usize),
    /// The cosigner activates the key at the height that its operator has approved.
    Activate(usize, Key),
    /// The first of two writes, without [`Condition::AtomicActivation`].
    ActivateWithoutWatermark(usize),
    /// A cosigner without an approval activates the key because enough peers are signing.
    Follow(usize, Key),
    ReleaseShare(usize, Height),
    /// The process restarts. The boot record proves the disk, unless the key is staged.
    Kill(usize),
    Reboot(usize),
    BackUp(usize),
    Restore(usize),
    LoseState(usize),
    Recover(usize, Key),
    /// A new machine gets a share in one step. It replaces the cosigner with this index, or is
    /// added if there is none.
    Join(usize, Key),
    /// A new machine starts without a state, in place of a dead cosigner if one is given.
    NewcomerStarts(Option<usize>),
    /// The new machine runs state recovery before it has a share.
    NewcomerRecovers(Key),
    /// It merges the holders' records, and gets its share.
    NewcomerGetsShare(Key),
    /// It merges their records again when the change is over.
    Settle(usize, Key),
}

impl Model for Begin {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let careless = self.threshold - 1 - self.malicious_count();
        let member = |index| Member::new(index < careless, Key::staged());
        vec![State {
            members: (0..self.members - self.malicious_count()).map(member).collect(),
            threshold: self.threshold,
            old_signer_height: STAGED_HEIGHT,
            old_signer_stopped: false,
            cosigner_restarts_used: 0,
            fault_injected: false,
            newcomer: None,
            is_activated: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if !state.old_signer_stopped {
            steps.extend([Step::OldSignerSigns, Step::OldSignerStops]);
        }

        for (index, member) in state.members.iter().enumerate() {
            if member.is_staged() {
                self.approval_steps(state, index, steps);
            }
            if !member.is_state_current {
                self.recovery_steps(state, index, steps);
            } else if member.signs() {
                let heights = member.watermark() + 1..=self.max_height;
                steps.extend(heights.map(|height| Step::ReleaseShare(index, height)));
            } else if member.is_staged() {
                self.activation_steps(state, index, steps);
                self.follow_steps(state, index, steps);
            } else {
                // The key was activated in another way, and the watermark still rises to the
                // approved state.
                let approved = member.approved.map(Key::above);
                let raised = Merge::Recover(self.threshold_in(state))
                    .apply(member.record, approved.as_slice());
                steps.extend(raised.map(|key| Step::Activate(index, key)));
            }
            if state.cosigner_restarts_used < self.max_restarts {
                steps.extend([Step::Kill(index), Step::Reboot(index)]);
            }
        }

        if !state.fault_injected {
            self.fault_steps(state, steps);
        }
        self.newcomer_steps(state, steps);
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        // A key that is already active here was imported, and `Activate` only raises its watermark.
        state.is_activated |= self.has_newcomer()
            && matches!(step, Step::Activate(index, _) if last.members[index].is_staged());
        state.apply_step(step);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // Each name describes a violation, and its check returns true if there is none.
            Property::always("both sign a height", |model: &Self, state: &State| {
                let replaced = state.newcomer.iter().map(|newcomer| &newcomer.member);
                let released_shares = state
                    .members
                    .iter()
                    .chain(replaced)
                    .filter(|member| member.has_released)
                    .count();
                state.old_signer_height < CONTESTED_HEIGHT
                    || released_shares + model.malicious_count() < state.threshold
            }),
            Property::always("enough approve, and too few sign", Self::can_activate),
            Property::always("a newcomer signs too early", |_, state: &State| {
                state.is_activated
                    || !state.members.iter().any(|member| member.is_new && member.signs())
            }),
        ]
    }
}

impl Begin {
    fn malicious_count(&self) -> usize {
        usize::from(self.has_malicious)
    }

    pub(super) fn size(&self, state: &State) -> usize {
        let is_replacing = state.newcomer.is_some_and(|newcomer| newcomer.is_replacement);
        state.members.len() + self.malicious_count() + usize::from(is_replacing)
    }

    pub(super) fn threshold_in(&self, state: &State) -> Threshold {
        threshold(state.threshold, self.size(state))
    }

    fn approval_steps(&self, state: &State, index: usize, steps: &mut Vec<Step>) {
        let member = state.members[index];
        if member.approved.is_some() {
            return steps.push(Step::Withdraw(index));
        }

        // A stale import is tolerated only if every state recovery hears a careful peer.
        let is_outvoted = !self.has_malicious && state.threshold <= self.size(state).div_ceil(2);
        let may_import = member.is_careless && is_outvoted && !member.is_new;
        steps.extend(may_import.then_some(Step::Import(index)));

        let is_safe_to_approve =
            |height: Height| state.old_signer_stopped && height >= state.old_signer_height;
        let heights = member.watermark()..=self.max_height;
        let heights = heights.filter(|height| member.is_careless || is_safe_to_approve(*height));
        steps.extend(heights.map(|height| Step::Approve(index, height)));
    }

    fn activation_steps(&self, state: &State, index: usize, steps: &mut Vec<Step>) {
        let begin = |height: Height, active: &[Key]| {
            let key = Merge::Activate(height).apply(state.members[index].record, active)?;
            Some(Step::Activate(index, key))
        };
        if !self.enforces(Condition::OwnOperatorApproves) {
            steps.extend(state.others(index).filter_map(|other| begin(other.approved?, &[])));
        }

        let Some(height) = state.members[index].approved else { return };
        let agrees = |other: &&Member| other.approved == Some(height) || other.signs();
        let agreeing: Vec<&Member> = state.others(index).filter(agrees).collect();
        let needed = if self.enforces(Condition::ThresholdApproves) { state.threshold } else { 1 };
        // The malicious cosigner always claims to have approved the same state.
        for responders in subsets(&agreeing)
            .filter(|responders| 1 + responders.len() + self.malicious_count() >= needed)
        {
            let adopts_watermark = |other: &&Member| {
                other.signs() && self.enforces(Condition::AdoptsActivePeerWatermarks)
            };
            let active: Vec<Key> = responders
                .into_iter()
                .filter(adopts_watermark)
                .filter_map(|other| other.record)
                .collect();

            if !self.enforces(Condition::AtomicActivation) {
                push_unique(steps, Step::ActivateWithoutWatermark(index));
            } else if let Some(step) = begin(height, &active) {
                push_unique(steps, step);
            }
        }
    }

    fn follow_steps(&self, state: &State, index: usize, steps: &mut Vec<Step>) {
        let Member { record, approved: None, .. } = state.members[index] else { return };
        // Without the condition, each report counts as a whole threshold.
        let weight =
            if self.enforces(Condition::FollowingNeedsThreshold) { 1 } else { state.threshold };
        for keys in self.possible_reports(state.others(index).filter(|other| other.signs()), 1) {
            let follow = Merge::Follow(self.threshold_in(state));
            if let Some(key) = follow.apply(record, &keys.repeat(weight)) {
                push_unique(steps, Step::Follow(index, key));
            }
        }
    }

    fn recovery_steps(&self, state: &State, index: usize, steps: &mut Vec<Step>) {
        let recreated =
            (!self.enforces(Condition::LostStateStaysStaged)).then_some(Key::above(STAGED_HEIGHT));
        let own = state.members[index].record.or(recreated);
        for keys in
            self.possible_reports(state.others(index), Threshold::in_every_set(self.size(state)))
        {
            push_unique(steps, Step::Recover(index, self.recovered(state, own, &keys)));
        }
    }

    fn recovered(&self, state: &State, own: Option<Key>, keys: &[Key]) -> Key {
        Merge::Recover(self.threshold_in(state)).apply(own, keys).unwrap()
    }

    fn fault_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let all = 0..state.members.len();
        match self.fault {
            None => {}
            Some(Fault::RolledBack) => {
                match state.members.iter().position(|member| member.backup.is_some()) {
                    Some(index) => steps.push(Step::Restore(index)),
                    None => steps.extend(all.map(Step::BackUp)),
                }
            }
            Some(Fault::StateLost) => steps.extend(all.map(Step::LoseState)),
            Some(Fault::MemberJoins) => self.join_steps(state, all.end, steps),
            Some(Fault::MemberReplaced) => {
                all.for_each(|index| self.join_steps(state, index, steps))
            }
            Some(Fault::MemberReplacedInSteps) => {
                steps.extend(all.map(Some).map(Step::NewcomerStarts))
            }
            Some(Fault::MemberJoinsInSteps) => steps.push(Step::NewcomerStarts(None)),
        }
    }

    /// A new machine has no record, and hears from all other holders. None of them may have a state
    /// recovery pending.
    fn join_steps(&self, state: &State, index: usize, steps: &mut Vec<Step>) {
        if !state.others(index).all(|peer| peer.is_state_current) {
            return;
        }

        for keys in self.possible_reports(
            state.others(index),
            state.others(index).count() + self.malicious_count(),
        ) {
            let records: Vec<_> = keys.into_iter().map(Key::record).collect();
            let threshold = self.threshold_in(state);
            let event = KeyEvent::JoinHolders {
                records: &records,
                threshold,
                min_generation: 0,
                has_share: false,
            };
            let key = apply(None, event).unwrap();
            let key = if self.enforces(Condition::NewShareStaysStaged) {
                key
            } else {
                key.without_limits()
            };
            push_unique(steps, Step::Join(index, key));
        }
    }

    /// Every set of at least `min_reports` reports from these peers and the malicious cosigner.
    pub(super) fn possible_reports<'s>(
        &self,
        from: impl Iterator<Item = &'s Member>,
        min_reports: usize,
    ) -> Vec<Vec<Key>> {
        let records: Vec<Key> = from.filter_map(|member| member.record).collect();
        let forged_reports = [STAGED_HEIGHT, self.max_height]
            .into_iter()
            .filter(|_| self.has_malicious)
            .map(Key::above);
        let forged_reports: Vec<Key> =
            forged_reports.flat_map(|key| [key, key.after(KeyEvent::LeaveOut).unwrap()]).collect();

        let mut all = Vec::new();
        for honest in
            subsets(&records).filter(|honest| honest.len() + self.malicious_count() >= min_reports)
        {
            all.extend(forged_reports.iter().map(|forged| [&honest[..], &[*forged]].concat()));
            all.extend((honest.len() >= min_reports).then_some(honest));
        }
        all
    }

    /// Whether any t operators can make the cluster sign from this state, if nothing else fails and
    /// the malicious cosigner is silent. They approve the old signer's last signature, or the
    /// highest watermark if that is higher, because a cosigner refuses a state below its own
    /// watermark.
    fn can_activate(&self, state: &State) -> bool {
        let silent = Self { has_malicious: false, ..*self };
        let mut proven = state.clone();
        for index in
            (0..state.members.len()).filter(|index| !state.members[*index].is_state_current)
        {
            let keys: Vec<Key> = proven.others(index).filter_map(|peer| peer.record).collect();
            let record = self.recovered(state, state.members[index].record, &keys);
            proven.apply_step(Step::Recover(index, record));
        }

        let height =
            proven.members.iter().map(Member::watermark).fold(state.old_signer_height, Height::max);
        let mut steps = Vec::new();
        let members: Vec<usize> = (0..state.members.len()).collect();
        subsets(&members).filter(|set| set.len() == state.threshold).all(|set| {
            let mut state = proven.clone();
            for &index in set.iter().filter(|index| !proven.members[**index].signs()) {
                state.apply_step(Step::Approve(index, height));
            }
            for &index in &set {
                if state.members[index].is_staged() {
                    silent.activation_steps(&state, index, &mut steps);
                }
                if let Some(step) = steps.drain(..).next() {
                    state.apply_step(step);
                }
            }
            set.iter().all(|index| !state.members[*index].is_staged())
        })
    }
}

impl State {
    pub(super) fn others(&self, index: usize) -> impl Iterator<Item = &Member> {
        self.members
            .iter()
            .enumerate()
            .filter(move |(other, _)| *other != index)
            .map(|(_, member)| member)
    }

    fn apply_step(&mut self, step: Step) {
        let members = &mut self.members;
        match step {
            Step::OldSignerSigns => self.old_signer_height = CONTESTED_HEIGHT,
            Step::OldSignerStops => self.old_signer_stopped = true,
            Step::Approve(index, height) => members[index].approved = Some(height),
            Step::Withdraw(index) => members[index].approved = None,
            Step::Activate(index, key) => {
                (members[index].record, members[index].approved) = (Some(key), None)
            }
            Step::ActivateWithoutWatermark(index) | Step::Import(index) => {
                let own = members[index].record;
                let imported = own.and_then(|key| key.after(KeyEvent::Import(key.record().mark())));
                members[index].record = imported.or(own);
            }
            Step::Follow(index, record) | Step::Recover(index, record) => {
                let member = &mut members[index];
                (member.record, member.is_state_current) = (Some(record), true);
                member.approved = member.approved.filter(|_| !record.is_active());
            }
            Step::ReleaseShare(index, height) => {
                if let Some(key) = members[index].record.and_then(|key| key.after_vote(height)) {
                    members[index].record = Some(key);
                    members[index].has_released |= height == CONTESTED_HEIGHT;
                }
            }
            Step::Kill(index) | Step::Reboot(index) => {
                let member = &mut members[index];
                member.is_state_current &= step == Step::Kill(index) && !member.is_staged();
                member.approved = None;
                self.cosigner_restarts_used += 1;
            }
            Step::BackUp(index) => members[index].backup = members[index].record,
            Step::Restore(index) | Step::LoseState(index) => {
                let member = &mut members[index];
                member.record = member.backup.take();
                (member.approved, member.is_state_current) = (None, false);
                self.fault_injected = true;
            }
            Step::NewcomerStarts(dead) => self.add_newcomer(dead),
            Step::NewcomerRecovers(record) => {
                self.newcomer.iter_mut().for_each(|new| new.member.record = Some(record))
            }
            Step::NewcomerGetsShare(record) => self.admit_newcomer(record),
            Step::Settle(index, record) => members[index].record = Some(record),
            Step::Join(index, record) => {
                match members.get_mut(index) {
                    // The operator stays the same. Shares of different generations never combine,
                    // but the shares that the old machine has released still exist.
                    Some(old) => {
                        let new = Member::new(old.is_careless, record);
                        *old = Member { has_released: old.has_released, ..new };
                    }
                    None => {
                        members.push(Member::new(true, record));
                        self.threshold += 1;
                    }
                }
                self.fault_injected = true;
            }
        }
    }
}

pub(super) fn push_unique(steps: &mut Vec<Step>, step: Step) {
    if !steps.contains(&step) {
        steps.push(step);
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::OldSignerSigns => write!(f, "the old signer signs height {CONTESTED_HEIGHT}"),
            Self::OldSignerStops => write!(f, "the old signer stops permanently"),
            Self::Approve(index, height) => {
                write!(f, "the operator of member {index} approves height {height}")
            }
            Self::Withdraw(index) => write!(f, "the operator of member {index} withdraws"),
            Self::Import(index) => {
                write!(f, "the operator of member {index} imports a stale state")
            }
            Self::Activate(index, key) => write!(f, "member {index} activates the key: {key}"),
            Self::ActivateWithoutWatermark(index) => {
                write!(f, "member {index} activates the key without raising its watermark")
            }
            Self::Follow(index, record) => write!(f, "member {index} follows the others: {record}"),
            Self::ReleaseShare(index, height) => {
                write!(f, "member {index} releases a share at height {height}")
            }
            Self::Kill(index) => write!(f, "member {index} is killed, and starts again"),
            Self::Reboot(index) => write!(f, "member {index} reboots"),
            Self::BackUp(index) => write!(f, "the disk of member {index} is copied"),
            Self::Restore(index) => write!(f, "the copy of member {index} is restored"),
            Self::LoseState(index) => {
                write!(f, "the state of member {index} is lost and recreated")
            }
            Self::Recover(index, record) => {
                write!(f, "member {index} recovers its state: {record}")
            }
            Self::Join(index, record) => write!(f, "a new machine is member {index}: {record}"),
            Self::NewcomerStarts(Some(index)) => {
                write!(f, "member {index} dies, later members move up, and a new machine starts")
            }
            Self::NewcomerStarts(None) => write!(f, "a new machine starts"),
            Self::NewcomerRecovers(record) => {
                write!(f, "the new machine recovers its state: {record}")
            }
            Self::NewcomerGetsShare(record) => {
                write!(f, "the new machine gets its share: {record}")
            }
            Self::Settle(index, record) => write!(f, "member {index} settles the change: {record}"),
        }
    }
}
