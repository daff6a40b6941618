//! Models the suspension of a key after a foreign vote, and its lifting with `cosigner resume`.
//! Each of the two reaches at least a threshold of cosigners, but not always all. Meanwhile, one
//! disk at a time is lost or restored to any earlier state, and its cosigner runs a state recovery.
//!
//! While the key is suspended, fewer than a threshold of cosigners may be active. Once it is
//! resumed, at least a threshold must be active, but no threshold may be able to sign at a height
//! that the operator has excluded. Each property is named after its violation.
//!
//! The model calls the product's own watermark records and `transition` function.

use std::collections::BTreeSet;
use std::fmt;

use cosigner_core::protocol::KnownWatermark;
use cosigner_core::types::{self, ChainId, KeyId, UnixMillis};
use cosigner_core::watermark::{KeyEvent, PeerReport, Record, transition};
use stateright::{Model, Property};

use crate::key::{Height, Key, height, reports, subsets, threshold, vote};
use crate::runner::{Case, Cases};

const NOW: UnixMillis = UnixMillis(0);

/// A safety rule. A search without it must find a violation, which shows that it is necessary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// State recovery adopts a suspension although another peer is active.
    AdoptsSuspension,
    /// Peers report the height up to which suspensions were lifted.
    ReportsLifting,
    /// A cosigner that missed the suspension records its lifting, too.
    ActiveRecordsLifting,
}

#[derive(Clone, Copy, Debug)]
pub struct Suspension {
    threshold: usize,
    members: usize,
    suspensions: u8,
    /// How often a cosigner may run a state recovery after a restore, a lost disk or a reboot.
    faults: u8,
    without: Option<Condition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Disk {
    key: Key,
    suspended_at: Option<types::Height>,
    resumed_through: Option<types::Height>,
}

impl Disk {
    const NEW: Self = Self { key: Key::NEW, suspended_at: None, resumed_through: None };

    fn record(self) -> Record {
        let chain = ChainId::new("model").unwrap();
        let known =
            KnownWatermark::from_record(chain, KeyId::from_bytes([0; 32]), &self.key.record(), 0);
        let Self { suspended_at, resumed_through, .. } = self;
        KnownWatermark { suspended_at, resumed_through, ..known }.to_report(NOW).record
    }
}

fn apply(own: Option<Disk>, event: KeyEvent<'_>) -> Option<Disk> {
    let next = transition(own.map(Disk::record).as_ref(), event, NOW).ok()?;
    let record = next.record();
    Some(Disk {
        key: Key::from_record(record),
        suspended_at: record.suspended_at(),
        resumed_through: record.resumed_through(),
    })
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    disks: Vec<Disk>,
    /// Every state that each disk has had.
    images: Vec<BTreeSet<Disk>>,
    /// The number of suspensions and resumptions so far. It is odd while the key is suspended.
    transitions: Height,
    faults: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// These cosigners learn of a foreign vote, and suspend the key.
    Suspend(Vec<usize>),
    /// `cosigner resume` reaches these cosigners.
    Resume(Vec<usize>),
    /// A cosigner starts from an image, or without a state, and these peers answer.
    Recover(usize, Option<Disk>, Vec<usize>),
}

impl State {
    const fn is_suspended(&self) -> bool {
        self.transitions % 2 == 1
    }

    /// The height of the last foreign vote or resumption. Height 1 would look like a staged key.
    const fn height(&self) -> Height {
        self.transitions + 1
    }

    fn active(&self) -> Vec<usize> {
        (0..self.disks.len()).filter(|at| self.disks[*at].key.is_active()).collect()
    }
}

impl Suspension {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    /// A peer's answer to a state recovery. A removed condition hides the field that it relies on.
    fn report(&self, mut disk: Disk) -> PeerReport {
        disk.suspended_at.take_if(|_| !self.enforces(Condition::AdoptsSuspension));
        disk.resumed_through.take_if(|_| !self.enforces(Condition::ReportsLifting));
        disk.record().into()
    }
}

impl Model for Suspension {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let images = vec![BTreeSet::from([Disk::NEW]); self.members];
        vec![State { disks: vec![Disk::NEW; self.members], images, transitions: 0, faults: 0 }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let all: Vec<usize> = (0..self.members).collect();
        let is_quorum = |set: &Vec<usize>| set.len() >= self.threshold;
        if state.is_suspended() {
            steps.extend(subsets(&all).filter(is_quorum).map(Step::Resume));
        } else if state.transitions < self.suspensions * 2 {
            steps.extend(subsets(&state.active()).filter(is_quorum).map(Step::Suspend));
        }

        for at in (0..self.members).filter(|_| state.faults < self.faults) {
            let peers: Vec<usize> = all.iter().copied().filter(|peer| *peer != at).collect();
            // A state recovery needs the answers of n − ⌊n/2⌋ peers.
            for peers in subsets(&peers).filter(|set| set.len() >= self.members.div_ceil(2)) {
                let images = state.images[at].iter().copied().map(Some).chain([None]);
                steps.extend(images.map(|image| Step::Recover(at, image, peers.clone())));
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Suspend(set) => {
                state.transitions += 1;
                let foreign = vote(state.height());
                for at in set {
                    state.disks[at] = apply(Some(before.disks[at]), KeyEvent::Suspend(&foreign))?;
                }
            }
            Step::Resume(set) => {
                state.transitions += 1;
                let event = KeyEvent::Resume(height(state.height()));
                for at in set {
                    let disk = before.disks[at];
                    if !disk.key.is_active() || self.enforces(Condition::ActiveRecordsLifting) {
                        state.disks[at] = apply(Some(disk), event)?;
                    }
                }
            }
            Step::Recover(at, image, peers) => {
                let answers: Vec<PeerReport> =
                    peers.iter().map(|peer| self.report(before.disks[*peer])).collect();
                let answers = reports(&answers, threshold(self.threshold, self.members));
                state.disks[at] = apply(image, KeyEvent::Recover(answers))?;
                state.faults += 1;
            }
        }

        for (images, disk) in state.images.iter_mut().zip(&state.disks) {
            images.insert(*disk);
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a suspension is lost", |model: &Self, state: &State| {
                !state.is_suspended() || state.active().len() < model.threshold
            }),
            Property::always("a suspension comes back", |model: &Self, state: &State| {
                state.is_suspended() || state.active().len() >= model.threshold
            }),
            Property::always("an excluded height is signed", |model: &Self, state: &State| {
                let signs = |disk: &&Disk| disk.key.after_vote(state.height()).is_some();
                state.transitions == 0 || state.disks.iter().filter(signs).count() < model.threshold
            }),
        ]
    }
}

const TWO_OF_THREE: Case<Suspension> = Case {
    name: "2-of-3, two suspensions and restores",
    protocol: Suspension { threshold: 2, members: 3, suspensions: 2, faults: 3, without: None },
};

impl Cases for Suspension {
    type Condition = Condition;

    fn cases() -> Vec<Case<Self>> {
        let five = Self { threshold: 3, members: 5, suspensions: 1, faults: 2, without: None };
        vec![TWO_OF_THREE, Case { name: "3-of-5, a suspension and restores", protocol: five }]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case<Self>)> {
        [Condition::AdoptsSuspension, Condition::ReportsLifting, Condition::ActiveRecordsLifting]
            .map(|condition| (condition, TWO_OF_THREE))
            .into()
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Suspend(set) => write!(f, "{set:?} suspend the key"),
            Self::Resume(set) => write!(f, "`resume` reaches {set:?}"),
            Self::Recover(at, image, peers) => {
                write!(f, "{at} starts from {image:?}, and recovers from {peers:?}")
            }
        }
    }
}
