//! The steps of the epoch model: which are enabled in a state, and what each does.
//!
//! Operators set and lift a [`Limit`], and its [`Epoch`] orders these commands. No threshold may
//! sign beyond the limit while another signer relies on it, and reboots must not bring back a limit
//! that a threshold has lifted.

use std::fmt;
use std::hash::{Hash, Hasher};

use cosigner_core::types::{Threshold, UnixMillis};
use cosigner_core::watermark::{
    Epoch, Epochs, FileCondition, KeyEvent, KeyState, PeerReport, Record, has_unconfirmed_limit,
    transition,
};
use stateright::{Model, Property};

use super::{Condition, Limit, LimitEpochs};
use crate::key::{Height, Key, height, reports, subsets, threshold};

const WATERMARK: Height = 2;
const CEILING: Height = 3;

/// An epoch or a time. Epochs are renumbered to 2, 4, 6 and so on, which leaves room for a time
/// between any two.
type Time = u8;

/// Later than every renumbered epoch.
const NOW: Time = 100;

/// A key, and the epoch of the limit that is searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct KeyWithEpoch {
    /// The watermark and state of the key.
    key: Key,
    /// When the limit was last set or lifted, as a rank among all epochs; 0 if it has no epoch.
    epoch: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Member {
    /// The record on its disk.
    own: KeyWithEpoch,
    /// The most dangerous image of its disk: the last one without the limit.
    image: KeyWithEpoch,
    /// No state recovery is pending.
    is_state_current: bool,
    /// It has had a fault, and no recovery has ended since.
    is_faulty: bool,
    /// It counts towards starting the other signer: the operator has set the limit here. Cleared on
    /// all members by `Lift`, or by a fault before the other signer starts.
    is_limited_by_operator: bool,
    /// It is running a release without epochs.
    is_previous_release: bool,
    /// Set for member 0 if it is malicious or switches releases.
    is_malicious_or_mixed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The state of each cosigner.
    members: Vec<Member>,
    /// Another signer is using the key.
    has_other_signer: bool,
    /// The cluster must be able to sign once all recoveries end. True at first, and after a
    /// threshold lifts the limit with reliable epochs. A limit, fault or release switch clears it.
    must_sign: bool,
    /// The number of `Set` and `Lift` steps so far.
    commands: u8,
    /// The number of restores, lost states, replacements and careless lifts so far.
    faults: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Set(usize, Time),
    OtherSignerStarts,
    /// The operator lifts the limit on these cosigners, after stopping the other signer if there
    /// was one.
    Lift(Vec<usize>, Time),
    /// The operator lifts the limit on one cosigner, while the other signer keeps running.
    LiftCarelessly(usize, Time),
    Reboot(usize),
    Restore(usize),
    LoseState(usize),
    Replace(usize),
    SwitchRelease,
    Recover {
        index: usize,
        responders: Vec<usize>,
        malicious_claims_limit: bool,
    },
    /// A cosigner with an inactive key activates it because enough peers are signing.
    Follow(usize),
}

/// Hashes states alike if they differ only in member IDs.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut members = self.members.clone();
        members.sort_unstable();
        (members, self.has_other_signer, self.must_sign, self.commands, self.faults).hash(hasher);
    }
}

impl KeyWithEpoch {
    const UNTOUCHED: Self = Self { key: Key::above(WATERMARK), epoch: 0 };

    fn is_unlimited(self) -> bool {
        self.key.permits(CEILING + 1)
    }

    fn record(self) -> Record {
        let epoch = Epoch(self.epoch.into());
        self.key.record().with_epochs(Epochs { ceiling: epoch, handover: epoch })
    }
}

impl Model for LimitEpochs {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let member = |index| Member {
            own: KeyWithEpoch::UNTOUCHED,
            image: KeyWithEpoch::UNTOUCHED,
            is_state_current: true,
            is_faulty: false,
            is_limited_by_operator: false,
            is_previous_release: false,
            is_malicious_or_mixed: index == 0 && (self.has_malicious || self.has_mixed_releases),
        };
        vec![State {
            members: (0..self.members).map(member).collect(),
            has_other_signer: false,
            must_sign: true,
            commands: 0,
            faults: 0,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let counted = state.members.iter().filter(|member| member.is_limited_by_operator).count();
        if !state.has_other_signer && counted >= self.limits_needed() {
            steps.push(Step::OtherSignerStarts);
        }
        if self.has_mixed_releases {
            steps.push(Step::SwitchRelease);
        }
        if state.commands < self.commands {
            self.command_steps(state, steps);
        }
        if state.faults < self.faults && !state.members.iter().any(|member| member.is_faulty) {
            self.fault_steps(state, steps);
        }

        for index in self.honest() {
            let member = state.members[index];
            if member.is_state_current {
                steps.push(Step::Reboot(index));
                steps.extend(
                    (member.own.key.state() == KeyState::LeftOut).then_some(Step::Follow(index)),
                );
                continue;
            }

            let needed = Threshold::in_every_set(self.members);
            for responders in
                subsets(&self.others(index)).filter(|responders| responders.len() >= needed)
            {
                if self.has_malicious && responders.contains(&0) {
                    steps.push(Step::Recover {
                        index,
                        responders: responders.clone(),
                        malicious_claims_limit: true,
                    });
                }
                steps.push(Step::Recover { index, responders, malicious_claims_limit: false });
            }
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        self.apply_step(&mut state, &step)?;

        for member in &mut state.members {
            if member.is_previous_release || !self.enforces(Condition::LimitsHaveEpochs) {
                member.own.epoch = 0;
            }
            if state.faults == self.faults {
                member.image = KeyWithEpoch::UNTOUCHED;
            } else if member.own.is_unlimited() {
                member.image = member.own;
            }
        }
        state.renumber();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // Each name describes a violation, and its check returns true if there is none.
            Property::always("both signers sign", |model: &Self, state: &State| {
                let willing = model.signers(state) + usize::from(model.has_malicious);
                !state.has_other_signer || willing < model.threshold
            }),
            Property::always("reboots have stopped the chain", |model: &Self, state: &State| {
                let have_recovered = state.members.iter().all(|member| member.is_state_current);
                !state.must_sign || !have_recovered || model.signers(state) >= model.threshold
            }),
        ]
    }
}

impl LimitEpochs {
    fn honest(&self) -> impl Iterator<Item = usize> {
        usize::from(self.has_malicious)..self.members
    }

    fn others(&self, index: usize) -> Vec<usize> {
        (0..self.members).filter(|other| *other != index).collect()
    }

    /// How many honest cosigners would sign beyond the limit.
    fn signers(&self, state: &State) -> usize {
        let members = self.honest().map(|index| state.members[index]);
        members.filter(|member| member.is_state_current && member.own.is_unlimited()).count()
    }

    /// On how many cosigners the operator sets the limit before the other signer starts. The manual
    /// requires all. With correct clocks, the cluster must also withstand an operator who limits
    /// only enough cosigners to block the threshold.
    fn limits_needed(&self) -> usize {
        let needs_all = 2 * self.threshold > self.members + 1
            || (self.has_wrong_clocks && self.enforces(Condition::LimitSetOnAll));
        if needs_all { self.honest().count() } else { self.members - self.threshold + 1 }
    }

    /// The times that a command can read.
    fn times(&self, state: &State) -> Vec<Time> {
        if !self.has_wrong_clocks {
            return vec![NOW];
        }
        (1..=state.epochs().last().map_or(1, |latest| latest + 1)).collect()
    }

    fn command_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let intact: Vec<usize> =
            self.honest().filter(|index| !state.members[*index].is_faulty).collect();
        // `state ceiling --clear` counts everywhere, but only an inactive key can be activated.
        let can_lift = |index: &usize| {
            self.limit == Limit::Ceiling || !state.members[*index].own.is_unlimited()
        };
        let liftable: Vec<usize> = intact.iter().copied().filter(can_lift).collect();

        for time in self.times(state) {
            let uncounted =
                intact.iter().filter(|index| !state.members[**index].is_limited_by_operator);
            steps.extend(uncounted.map(|index| Step::Set(*index, time)));
            let sets = subsets(&liftable).filter(|set| !set.is_empty());
            steps.extend(sets.map(|set| Step::Lift(set, time)));
        }
    }

    fn fault_steps(&self, state: &State, steps: &mut Vec<Step>) {
        for index in self.honest() {
            steps.extend([Step::Restore(index), Step::LoseState(index)]);
            if state.members.iter().all(|member| member.is_state_current) {
                steps.push(Step::Replace(index));
            }
            if state.has_other_signer && !state.members[index].own.is_unlimited() {
                steps.extend(
                    self.times(state).into_iter().map(|time| Step::LiftCarelessly(index, time)),
                );
            }
        }
    }

    /// The events that set and lift the limit.
    fn events(&self) -> (KeyEvent<'static>, KeyEvent<'static>) {
        match self.limit {
            Limit::Handover => {
                (KeyEvent::HandOver, KeyEvent::Raise(height(WATERMARK), FileCondition::Current))
            }
            Limit::Ceiling => {
                (KeyEvent::SetCeiling(Some(height(CEILING))), KeyEvent::SetCeiling(None))
            }
        }
    }

    /// Runs the product's transition. `None` if it refuses.
    fn apply(
        &self,
        own: Option<KeyWithEpoch>,
        event: KeyEvent<'_>,
        time: Time,
    ) -> Option<KeyWithEpoch> {
        let own = own.map(KeyWithEpoch::record);
        let next = transition(own.as_ref(), event, UnixMillis(time.into())).ok()?;
        let Epochs { ceiling, handover } = next.record().epochs();
        let epoch = if self.limit == Limit::Ceiling { ceiling } else { handover };
        Some(KeyWithEpoch {
            key: Key::from_record(next.record()),
            epoch: epoch.0.try_into().unwrap(),
        })
    }

    /// `None` if the step cannot happen.
    fn apply_step(&self, state: &mut State, step: &Step) -> Option<()> {
        let (set, lift) = self.events();
        match *step {
            Step::Set(index, time) => {
                (state.commands, state.must_sign) = (state.commands + 1, false);
                let member = &mut state.members[index];
                if member.own.is_unlimited() || self.enforces(Condition::RepeatRenewsEpoch) {
                    member.own = self.apply(Some(member.own), set, time)?;
                }
                member.is_limited_by_operator = true;
            }
            Step::OtherSignerStarts => state.has_other_signer = true,
            Step::Lift(ref lifted, time) => {
                (state.commands, state.has_other_signer) = (state.commands + 1, false);
                for (index, member) in state.members.iter_mut().enumerate() {
                    member.is_limited_by_operator = false;
                    if lifted.contains(&index) {
                        member.own = self.apply(Some(member.own), lift, time)?;
                    }
                }

                // Liveness is promised only if every epoch is reliable.
                let is_orderly = !self.has_wrong_clocks
                    && !state
                        .members
                        .iter()
                        .any(|cosigner| cosigner.is_faulty || cosigner.is_previous_release)
                    && !state.members.iter().any(|cosigner| {
                        cosigner.is_malicious_or_mixed
                            && self.has_mixed_releases
                            && cosigner.own.epoch == 0
                    });
                state.must_sign |= is_orderly && lifted.len() >= self.threshold;
            }
            Step::LiftCarelessly(index, time) => {
                let own = self.apply(Some(state.members[index].own), lift, time)?;
                state.fault(index, own, false);
            }
            Step::Reboot(index) => state.members[index].is_state_current = false,
            Step::Restore(index) => state.fault(index, state.members[index].image, false),
            Step::LoseState(index) => {
                let answers = self.reports(state, index, &self.others(index), false);
                let own = self.apply(
                    None,
                    KeyEvent::Recover(reports(&answers, self.cluster_threshold())),
                    NOW,
                )?;
                state.fault(index, own, true);
            }
            Step::Replace(index) => {
                let records = self.records_without_epochs(state, &self.others(index));
                let records = records.as_slice();
                let threshold = self.cluster_threshold();
                let event = KeyEvent::JoinHolders {
                    records,
                    threshold,
                    min_generation: 0,
                    has_share: false,
                };
                state.fault(index, self.apply(None, event, NOW)?, true);
            }
            Step::SwitchRelease => {
                let member = &mut state.members[0];
                (member.is_previous_release, member.is_state_current) =
                    (!member.is_previous_release, false);
                state.must_sign = false;
            }
            Step::Recover { index, ref responders, malicious_claims_limit } => {
                let answers = self.reports(state, index, responders, malicious_claims_limit);
                let member = state.members[index];
                let own = self.recover(member.own, &answers)?;
                state.members[index] =
                    Member { own, is_state_current: true, is_faulty: false, ..member };
            }
            Step::Follow(index) => {
                let signs = |other: &usize| {
                    state.members[*other].is_state_current
                        && state.members[*other].own.key.is_active()
                };
                let active: Vec<usize> = self.others(index).into_iter().filter(signs).collect();
                let answers: Vec<PeerReport> = self
                    .records_without_epochs(state, &active)
                    .into_iter()
                    .map(PeerReport::from)
                    .collect();
                let event = KeyEvent::Follow(reports(&answers, self.cluster_threshold()));
                state.members[index].own =
                    self.apply(Some(state.members[index].own), event, NOW)?;
            }
        }
        Some(())
    }

    fn cluster_threshold(&self) -> Threshold {
        threshold(self.threshold, self.members)
    }

    /// `None` if the recovery waits for more answers.
    fn recover(&self, own: KeyWithEpoch, answers: &[PeerReport]) -> Option<KeyWithEpoch> {
        let distorted_key = self.distort(own, answers.iter().map(|answer| answer.record.epochs()));
        let waits = answers.len() + 1 < self.members
            && self.enforces(Condition::WaitsIfLimitIsUnconfirmed)
            && has_unconfirmed_limit(
                Some(&distorted_key.record()),
                answers,
                self.cluster_threshold(),
                UnixMillis(0),
            );
        if waits {
            return None;
        }

        let next = self.apply(
            Some(distorted_key),
            KeyEvent::Recover(reports(answers, self.cluster_threshold())),
            NOW,
        )?;
        Some(if next == distorted_key { own } else { next })
    }

    /// The answers in a state recovery.
    fn reports(
        &self,
        state: &State,
        index: usize,
        responders: &[usize],
        claims_limit: bool,
    ) -> Vec<PeerReport> {
        let all = || {
            responders
                .iter()
                .chain([&index])
                .map(|other| state.members[*other].own.record().epochs())
        };
        let report = |other: &usize| {
            let mut own = state.members[*other].own;
            if self.has_malicious && *other == 0 {
                let limited = self.apply(Some(own), self.events().0, NOW).filter(|_| claims_limit);
                own = KeyWithEpoch { epoch: NOW, ..limited.unwrap_or(own) };
            }
            if state.members[index].is_previous_release {
                own.epoch = 0;
            }
            self.distort(own, all()).record().into()
        };
        responders.iter().map(report).collect()
    }

    /// Changes the epoch that the product's code sees, so that it behaves as if the removed
    /// condition were missing from it. With all conditions in place, the key is unchanged.
    fn distort(&self, own: KeyWithEpoch, others: impl Iterator<Item = Epochs>) -> KeyWithEpoch {
        let highest =
            others.map(|epochs| epochs.handover.0.try_into().unwrap()).fold(own.epoch, Time::max);
        let epoch = match self.without {
            Some(Condition::OnlyLaterLiftSupersedes) if own.is_unlimited() => NOW,
            Some(Condition::LiftedByThreshold) if own.is_unlimited() => highest,
            Some(Condition::LimitWithoutEpochStays) if !own.is_unlimited() => own.epoch.max(1),
            _ => own.epoch,
        };
        KeyWithEpoch { epoch, ..own }
    }

    /// The records that a reshare or `begin` carries, which have no epochs.
    fn records_without_epochs(&self, state: &State, members: &[usize]) -> Vec<Record> {
        members.iter().map(|index| state.members[*index].own.key.record()).collect()
    }
}

impl State {
    /// Replaces a cosigner's key after a fault. `is_state_current` means that it has already heard
    /// its peers.
    fn fault(&mut self, index: usize, own: KeyWithEpoch, is_state_current: bool) {
        (self.faults, self.must_sign) = (self.faults + 1, false);
        let is_faulty = !is_state_current;
        self.members[index] = Member { own, is_state_current, is_faulty, ..self.members[index] };

        // An operator who sees a fault during a handover starts again.
        if !self.has_other_signer {
            self.members.iter_mut().for_each(|member| member.is_limited_by_operator = false);
        }
    }

    /// All epochs, in order.
    fn epochs(&self) -> Vec<Time> {
        let all = self.members.iter().flat_map(|member| [member.own.epoch, member.image.epoch]);
        let mut epochs: Vec<Time> = all.filter(|epoch| *epoch > 0).collect();
        epochs.sort_unstable();
        epochs.dedup();
        epochs
    }

    fn renumber(&mut self) {
        let epochs = self.epochs();
        for member in &mut self.members {
            for epoch in [&mut member.own.epoch, &mut member.image.epoch] {
                let rank = epochs.iter().filter(|other| **other <= *epoch).count();
                *epoch = (2 * rank).try_into().unwrap();
            }
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set(index, time) => {
                write!(f, "the limit is set on member {index} at time {time}")
            }
            Self::OtherSignerStarts => write!(f, "another signer starts"),
            Self::Lift(all, time) => {
                write!(f, "the limit is lifted on members {all:?} at time {time}")
            }
            Self::LiftCarelessly(index, time) => {
                write!(
                    f,
                    "the limit is lifted on member {index} at time {time}, beside the other signer"
                )
            }
            Self::Reboot(index) => write!(f, "member {index} reboots"),
            Self::Restore(index) => {
                write!(f, "member {index} is restored from an image without the limit")
            }
            Self::LoseState(index) => write!(f, "member {index} loses its state and rejoins"),
            Self::Replace(index) => write!(f, "a new machine takes the place of member {index}"),
            Self::SwitchRelease => write!(f, "member 0 is upgraded or downgraded"),
            Self::Recover { index, responders, malicious_claims_limit } => {
                let claim = if *malicious_claims_limit {
                    "; the malicious cosigner claims the limit"
                } else {
                    ""
                };
                write!(f, "member {index} recovers its state from {responders:?}{claim}")
            }
            Self::Follow(index) => write!(f, "member {index} follows the active members"),
        }
    }
}
