//! The steps of the chain removal model: which are enabled in a state, and what each does.

use std::fmt;
use std::hash::{Hash, Hasher};

use cosigner_core::types::Threshold;
use cosigner_core::watermark::{Event, PeerReport};
use stateright::{Model, Property};

use super::{Condition, Removal};
use crate::key::{Height, Key, reports, subsets, threshold};

pub const STOPPED_BY_REBOOTS: &str = "reboots have stopped the chain";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Member {
    key: Key,
    /// The chain is in its settings.
    serves: bool,
    is_proven: bool,
    /// It runs 0.2.0, which knows only watermarks.
    is_legacy: bool,
    /// Its disk was restored, and no recovery has ended since.
    is_restored: bool,
    can_be_legacy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    members: Vec<Member>,
    /// The last height that the cluster has signed.
    height: Height,
    has_other_signer: bool,
    have_both_signed: bool,
    /// Only reboots have happened since enough cosigners could sign.
    must_sign: bool,
    edits: u8,
    reboots: u8,
    restores: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Sign(Vec<usize>),
    TakeOut(usize),
    PutBack(usize),
    OtherSignerStarts,
    Reboot(usize),
    /// The disk is rolled back to an image that has this key and serves the chain.
    Restore {
        at: usize,
        key: Key,
        is_legacy: bool,
    },
    Upgrade(usize),
    Recover(usize, Vec<usize>),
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
        self.serves && self.is_proven && self.key.is_active()
    }

    fn report(&self) -> PeerReport {
        PeerReport { record: self.key.record(), is_served: self.serves }
    }
}

impl Model for Removal {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let exported = Key::NEW.after(Event::HandOver).filter(|_| self.has_stale_export);
        let member = |at| Member {
            key: exported.filter(|_| at == 0).unwrap_or(Key::NEW),
            serves: true,
            is_proven: true,
            is_legacy: false,
            is_restored: false,
            can_be_legacy: self.has_legacy_image && at == 0,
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
        if state.height < self.highest {
            steps.extend(
                subsets(&signers).filter(|set| set.len() == self.threshold).map(Step::Sign),
            );
        }

        let shown = state.select(|_, member| {
            !member.serves && (!member.key.is_active() || !self.keeps(Condition::StartMarks))
        });
        let unchecked = if self.keeps(Condition::AllTakenOut) { 0 } else { self.threshold - 1 };
        if !state.has_other_signer && shown.len() + unchecked >= self.members {
            steps.push(Step::OtherSignerStarts);
        }

        for (at, member) in state.members.iter().enumerate() {
            if state.edits < self.edits && !member.is_legacy {
                steps.push(if member.serves { Step::TakeOut(at) } else { Step::PutBack(at) });
            }
            if state.reboots < self.reboots {
                steps.push(Step::Reboot(at));
            }
            if member.is_legacy {
                steps.push(Step::Upgrade(at));
            }
            self.restore_steps(state, at, steps);

            if !member.is_proven {
                let others = state.select(|other, _| other != at);
                let needed = Threshold::in_every_set(self.members);
                let heard = subsets(&others).filter(|heard| heard.len() >= needed);
                steps.extend(heard.map(|heard| Step::Recover(at, heard)));
            } else if member.serves && !member.key.is_active() {
                // 0.2.0 does not answer this question.
                let active = state.select(|_, other| other.can_sign() && !other.is_legacy);
                steps.extend(subsets(&active).map(|heard| Step::Follow(at, heard)));
            }
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        self.take(&mut state, &step)?;

        if matches!(step, Step::TakeOut(_) | Step::Restore { .. }) {
            state.must_sign = false;
        }
        state.must_sign |=
            state.members.iter().all(|member| member.is_proven) && self.can_sign(&state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("both signers sign", |_, state: &State| !state.have_both_signed),
            Property::always(STOPPED_BY_REBOOTS, |model: &Self, state: &State| {
                let are_back = state.members.iter().all(|member| member.is_proven);
                !state.must_sign || !are_back || model.can_sign(state)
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
    fn restore_steps(&self, state: &State, at: usize, steps: &mut Vec<Step>) {
        let is_pending = |member: &Member| {
            member.is_restored || (member.is_legacy && self.keeps(Condition::UpgradedFirst))
        };
        if state.restores >= self.restores || state.members.iter().any(is_pending) {
            return;
        }

        let member = state.members[at];
        for mark in 0..=member.key.mark {
            let key = if mark == 0 { Key::NEW } else { Key::NEW.after_vote(mark).unwrap() };
            steps.push(Step::Restore { at, key, is_legacy: false });
            steps.extend(member.can_be_legacy.then_some(Step::Restore {
                at,
                key,
                is_legacy: true,
            }));
        }
    }

    /// `None` if the product refuses the step.
    fn take(&self, state: &mut State, step: &Step) -> Option<()> {
        let threshold = threshold(self.threshold, self.members);
        let members = &mut state.members;
        match *step {
            Step::Sign(ref signers) => {
                state.height += 1;
                for &at in signers {
                    members[at].key = members[at].key.after_vote(state.height)?;
                }
                state.have_both_signed |= state.has_other_signer;
            }
            Step::TakeOut(at) => {
                state.edits += 1;
                members[at].serves = false;
                if self.keeps(Condition::StartMarks) {
                    members[at].key = members[at].key.after(Event::LeaveOut)?;
                }
            }
            Step::PutBack(at) => {
                state.edits += 1;
                members[at].serves = true;
            }
            Step::OtherSignerStarts => state.has_other_signer = true,
            Step::Reboot(at) => {
                state.reboots += 1;
                members[at].is_proven = false;
            }
            Step::Restore { at, key, is_legacy } => {
                state.restores += 1;
                members[at] = Member {
                    key,
                    serves: true,
                    is_proven: false,
                    is_legacy,
                    is_restored: true,
                    ..members[at]
                };
            }
            Step::Upgrade(at) => {
                members[at].is_legacy = false;
                if self.keeps(Condition::ProofOfThisRelease) {
                    (members[at].is_proven, members[at].is_restored) = (false, true);
                }
            }
            Step::Recover(at, ref heard) => {
                let own = members[at];
                let report = |other: &usize| {
                    let other = members[*other];
                    if own.is_legacy || !self.keeps(Condition::RecoveryMarks) {
                        return other.key.without_limits().record().into();
                    }
                    other.report()
                };
                let answers: Vec<PeerReport> = heard.iter().map(report).collect();
                let reports = reports(&answers, threshold);

                let event =
                    if own.serves { Event::Learn(reports) } else { Event::LearnUnserved(reports) };
                let key = own.key.after(event)?;
                members[at] = Member { key, is_proven: true, is_restored: false, ..own };
            }
            Step::Follow(at, ref heard) => {
                let answers: Vec<PeerReport> =
                    heard.iter().map(|other| members[*other].report()).collect();
                members[at].key =
                    members[at].key.after(Event::Follow(reports(&answers, threshold)))?;
            }
        }
        Some(())
    }
}

impl State {
    fn select(&self, keep: impl Fn(usize, &Member) -> bool) -> Vec<usize> {
        (0..self.members.len()).filter(|at| keep(*at, &self.members[*at])).collect()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sign(signers) => write!(f, "members {signers:?} sign the next height"),
            Self::TakeOut(at) => write!(f, "member {at} reloads without the chain"),
            Self::PutBack(at) => write!(f, "member {at} reloads with the chain"),
            Self::OtherSignerStarts => write!(f, "another signer starts"),
            Self::Reboot(at) => write!(f, "member {at} reboots"),
            Self::Restore { at, key, is_legacy } => {
                let release = if *is_legacy { " with 0.2.0" } else { "" };
                write!(f, "member {at} comes back from an image{release}: {key}")
            }
            Self::Upgrade(at) => write!(f, "member {at} is upgraded"),
            Self::Recover(at, heard) => write!(f, "member {at} recovers its state from {heard:?}"),
            Self::Follow(at, heard) => write!(f, "member {at} follows {heard:?}"),
        }
    }
}
