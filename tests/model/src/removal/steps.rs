//! The steps of the chain removal model: which are enabled in a state, and what each does.
//!
//! Removing a chain from a cosigner's settings marks its key inactive, so that another signer can
//! take over. After a reboot or restore, a cosigner signs nothing until it has recovered its state
//! from its peers.

use std::fmt;
use std::hash::{Hash, Hasher};

use cosigner_core::types::Threshold;
use cosigner_core::watermark::{KeyEvent, PeerReport};
use stateright::{Model, Property};

use super::{Condition, Removal};
use crate::key::{Height, Key, reports, subsets, threshold};

const STOPPED_BY_REBOOTS: &str = "reboots have stopped the chain";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Member {
    /// The watermark and state of the key.
    key: Key,
    /// The chain is in its settings.
    serves: bool,
    /// No state recovery is pending.
    is_state_current: bool,
    /// It runs 0.2.0, which knows only watermarks.
    is_legacy: bool,
    /// It was restored or upgraded, and no recovery has ended since. This blocks further restores.
    is_restored: bool,
    /// It may be restored from an image with 0.2.0.
    can_be_legacy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The state of each cosigner.
    members: Vec<Member>,
    /// The last height that the cluster has signed.
    height: Height,
    /// Another signer is using the key.
    has_other_signer: bool,
    /// The cluster has signed after the other signer started.
    have_both_signed: bool,
    /// The cluster must be able to sign once all recoveries end: it could sign earlier, and no
    /// chain removal or restore has happened since.
    must_sign: bool,
    /// The number of settings edits so far.
    edits: u8,
    /// The number of reboots so far.
    reboots: u8,
    /// The number of disk restores so far.
    restores: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Sign(Vec<usize>),
    RemoveChain(usize),
    AddChain(usize),
    OtherSignerStarts,
    Reboot(usize),
    /// The disk is rolled back to an image that has this key and serves the chain.
    Restore {
        index: usize,
        key: Key,
        is_legacy: bool,
    },
    Upgrade(usize),
    Recover(usize, Vec<usize>),
    /// A cosigner reactivates its key because these peers are signing.
    Follow(usize, Vec<usize>),
}

/// Hashes states alike if they differ only in member IDs.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut members = self.members.clone();
        members.sort_unstable();
        let facts = (self.has_other_signer, self.have_both_signed, self.must_sign);
        (members, self.height, facts, self.edits, self.reboots, self.restores).hash(hasher);
    }
}

impl Member {
    fn can_sign(&self) -> bool {
        self.serves && self.is_state_current && self.key.is_active()
    }

    fn report(&self) -> PeerReport {
        PeerReport { record: self.key.record(), is_served: self.serves }
    }
}

impl Model for Removal {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let member = |index| Member {
            key: Key::NEW,
            serves: true,
            is_state_current: true,
            is_legacy: false,
            is_restored: false,
            can_be_legacy: self.has_legacy_image && index == 0,
        };
        vec![State {
            members: (0..self.members).map(member).collect(),
            height: 0,
            has_other_signer: false,
            have_both_signed: false,
            must_sign: true,
            edits: 0,
            reboots: 0,
            restores: 0,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let signers = state.select(|_, member| member.can_sign());
        if state.height < self.max_height {
            steps.extend(
                subsets(&signers).filter(|set| set.len() == self.threshold).map(Step::Sign),
            );
        }

        let handed_over_members = state.select(|_, member| {
            !member.serves
                && (!member.key.is_active() || !self.enforces(Condition::StartRecordsRemoval))
        });
        let unchecked =
            if self.enforces(Condition::RemovedFromAll) { 0 } else { self.threshold - 1 };
        if !state.has_other_signer && handed_over_members.len() + unchecked >= self.members {
            steps.push(Step::OtherSignerStarts);
        }

        for (index, member) in state.members.iter().enumerate() {
            if state.edits < self.edits && !member.is_legacy {
                steps.push(if member.serves {
                    Step::RemoveChain(index)
                } else {
                    Step::AddChain(index)
                });
            }
            if state.reboots < self.reboots {
                steps.push(Step::Reboot(index));
            }
            if member.is_legacy {
                steps.push(Step::Upgrade(index));
            }
            self.restore_steps(state, index, steps);

            if !member.is_state_current {
                let others = state.select(|other, _| other != index);
                let needed = Threshold::in_every_set(self.members);
                let responders = subsets(&others).filter(|responders| responders.len() >= needed);
                steps.extend(responders.map(|responders| Step::Recover(index, responders)));
            } else if member.serves && !member.key.is_active() {
                // A peer on 0.2.0 does not report that it is signing, so it cannot be followed.
                let active = state.select(|_, other| other.can_sign() && !other.is_legacy);
                steps.extend(subsets(&active).map(|responders| Step::Follow(index, responders)));
            }
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        self.apply_step(&mut state, &step)?;

        if matches!(step, Step::RemoveChain(_) | Step::Restore { .. }) {
            state.must_sign = false;
        }
        state.must_sign |=
            state.members.iter().all(|member| member.is_state_current && !member.is_legacy)
                && self.can_sign(&state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // Each name describes a violation, and its check returns true if there is none.
            Property::always("both signers sign", |_, state: &State| !state.have_both_signed),
            Property::always(STOPPED_BY_REBOOTS, |model: &Self, state: &State| {
                let have_recovered = state.members.iter().all(|member| member.is_state_current);
                !state.must_sign || !have_recovered || model.can_sign(state)
            }),
        ]
    }
}

impl Removal {
    fn can_sign(&self, state: &State) -> bool {
        state.members.iter().filter(|member| member.can_sign()).count() >= self.threshold
    }

    /// Offers a restore from any image in which the key was active, with any watermark that the
    /// cosigner may have had.
    fn restore_steps(&self, state: &State, index: usize, steps: &mut Vec<Step>) {
        let is_pending = |member: &Member| {
            member.is_restored
                || (member.is_legacy && self.enforces(Condition::UpgradeBeforeNextRestore))
        };
        if state.restores >= self.restores || state.members.iter().any(is_pending) {
            return;
        }

        let member = state.members[index];
        for watermark in 0..=member.key.watermark {
            let key =
                if watermark == 0 { Key::NEW } else { Key::NEW.after_vote(watermark).unwrap() };
            steps.push(Step::Restore { index, key, is_legacy: false });
            steps.extend(member.can_be_legacy.then_some(Step::Restore {
                index,
                key,
                is_legacy: true,
            }));
        }
    }

    /// `None` if the product refuses the step.
    fn apply_step(&self, state: &mut State, step: &Step) -> Option<()> {
        let threshold = threshold(self.threshold, self.members);
        let members = &mut state.members;
        match *step {
            Step::Sign(ref signers) => {
                state.height += 1;
                for &index in signers {
                    members[index].key = members[index].key.after_vote(state.height)?;
                }
                state.have_both_signed |= state.has_other_signer;
            }
            Step::RemoveChain(index) => {
                state.edits += 1;
                members[index].serves = false;
                if self.enforces(Condition::StartRecordsRemoval) {
                    members[index].key = members[index].key.after(KeyEvent::LeaveOut)?;
                }
            }
            Step::AddChain(index) => {
                state.edits += 1;
                members[index].serves = true;
            }
            Step::OtherSignerStarts => state.has_other_signer = true,
            Step::Reboot(index) => {
                state.reboots += 1;
                members[index].is_state_current = false;
            }
            Step::Restore { index, key, is_legacy } => {
                state.restores += 1;
                members[index] = Member {
                    key,
                    serves: true,
                    is_state_current: false,
                    is_legacy,
                    is_restored: true,
                    ..members[index]
                };
            }
            Step::Upgrade(index) => {
                members[index].is_legacy = false;
                if self.enforces(Condition::UpgradeForcesRecovery) {
                    (members[index].is_state_current, members[index].is_restored) = (false, true);
                }
            }
            Step::Recover(index, ref responders) => {
                let own = members[index];
                let report = |other: &usize| {
                    let other = members[*other];
                    if own.is_legacy || !self.enforces(Condition::RecoveryAdoptsRemoval) {
                        return other.key.without_limits().record().into();
                    }
                    other.report()
                };
                let answers: Vec<PeerReport> = responders.iter().map(report).collect();
                let reports = reports(&answers, threshold);

                let event = if own.serves {
                    KeyEvent::Recover(reports)
                } else {
                    KeyEvent::RecoverUnserved(reports)
                };
                let key = own.key.after(event)?;
                members[index] = Member { key, is_state_current: true, is_restored: false, ..own };
            }
            Step::Follow(index, ref responders) => {
                let answers: Vec<PeerReport> =
                    responders.iter().map(|other| members[*other].report()).collect();
                members[index].key =
                    members[index].key.after(KeyEvent::Follow(reports(&answers, threshold)))?;
            }
        }
        Some(())
    }
}

impl State {
    fn select(&self, keep: impl Fn(usize, &Member) -> bool) -> Vec<usize> {
        (0..self.members.len()).filter(|index| keep(*index, &self.members[*index])).collect()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sign(signers) => write!(f, "members {signers:?} sign the next height"),
            Self::RemoveChain(index) => write!(f, "member {index} reloads without the chain"),
            Self::AddChain(index) => write!(f, "member {index} reloads with the chain"),
            Self::OtherSignerStarts => write!(f, "another signer starts"),
            Self::Reboot(index) => write!(f, "member {index} reboots"),
            Self::Restore { index, key, is_legacy } => {
                let release = if *is_legacy { " with 0.2.0" } else { "" };
                write!(f, "member {index} is restored from an image{release}: {key}")
            }
            Self::Upgrade(index) => write!(f, "member {index} is upgraded"),
            Self::Recover(index, responders) => {
                write!(f, "member {index} recovers its state from {responders:?}")
            }
            Self::Follow(index, responders) => write!(f, "member {index} follows {responders:?}"),
        }
    }
}
