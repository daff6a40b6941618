//! Models unexplained votes: a cosigner sees a vote with the validator's key on the chain, and too
//! few peers say whether they signed it. Both the cluster and another signer vote. A cosigner may
//! see any vote at any time, and any subset of its peers may answer. Cosigners restart and forget
//! what they agreed to. One may be inactive.
//!
//! Three properties are checked, each named after its violation. A cosigner never signs at the
//! height of a foreign vote that it has seen. It stops signing altogether if no cosigner could have
//! signed that vote and forgotten it. The cluster's own votes never stop a threshold of cosigners
//! that can answer each other.
//!
//! The model calls the product's code for a cosigner's answer (`Testimony`), the verdict (`judge`),
//! the stored votes (`SeenVotes`) and the restrictions on signing (`Hold`). Asking the peers is one
//! step here; the `chain_check` model searches the steps within it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cosigner_core::privval::{Fields, VoteEncoding};
use cosigner_core::provenance::{
    Agreements, Claim, Hold, Provenance, SeenVotes, Statement, Testimony, judge,
};
use cosigner_core::types::MemberId;
use cosigner_core::watermark::KeyEvent;
use stateright::{Model, Property};

use crate::key::{Height, Key, height, subsets, vote};
use crate::runner::{Case, Cases};

/// A safety rule. A search without it must find a violation, which shows that it is necessary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A cosigner signs nothing new while it knows of an unexplained vote.
    WithholdsSignatures,
    /// The votes that were seen survive a restart.
    SeenVotesSurviveRestart,
    /// An answer clears only the vote that it is about.
    AnswerClearsOneVote,
    /// A cosigner that expects the vote from another signer does not count as an answer.
    ExpectedVoteIsNoAnswer,
    /// Nothing is signed at or below a seen vote that is not known to be the cosigners' own.
    SignsOnlyAboveSeenVote,
    /// A cosigner whose watermark covers the vote counts as an answer.
    CoveringWatermarkCounts,
}

#[derive(Clone, Copy, Debug)]
pub struct Unexplained {
    threshold: usize,
    members: usize,
    heights: Height,
    restarts: u8,
    /// The number of cosigners that read the chain. The others only answer questions.
    readers: usize,
    last_member: LastMember,
    without: Option<Condition>,
}

/// How the cosigner with the highest index differs from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastMember {
    Normal,
    Inactive,
}

/// A height has one vote, by the cluster or by the other signer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SeenVote(Height, Fields);

impl SeenVote {
    fn new(at: Height) -> Self {
        Self(at, vote(at))
    }
}

impl AsRef<Fields> for SeenVote {
    fn as_ref(&self) -> &Fields {
        &self.1
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    key: Key,
    agreements: Agreements,
    seen: SeenVotes<SeenVote>,
    is_suspended: bool,
    /// The other signer's votes that it has ever seen. Only the properties read this.
    seen_foreign_heights: BTreeSet<Height>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    members: Vec<Member>,
    /// For each height from 1, whether the other signer made its vote.
    is_foreign: Vec<bool>,
    restarts: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// These cosigners sign the next height.
    Sign(Vec<usize>),
    /// The other signer signs the next height.
    OtherSigns,
    /// A cosigner sees a vote, or asks about it again, and these peers answer.
    Inquire(usize, Height, Vec<usize>),
    /// A cosigner restarts, and forgets which votes it has agreed to.
    Restart(usize),
}

impl State {
    fn next_height(&self) -> Height {
        Height::try_from(self.is_foreign.len() + 1).unwrap()
    }
}

impl Unexplained {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    /// What cosigner `at` knows about a vote. `Covered` means that it cannot tell whether it signed
    /// the vote, and counts as an answer. `Unknown` does not count.
    fn testimony(&self, state: &State, at: usize, vote: &SeenVote) -> Testimony {
        let member = &state.members[at];
        let claim = Claim::Vote(vote.1.clone(), VoteEncoding::Standard);
        member.agreements.testify(&member.key.record(), &claim)
    }

    fn statement(&self, state: &State, at: usize, vote: &SeenVote) -> Statement {
        let testimony = match self.testimony(state, at, vote) {
            Testimony::Expected if !self.enforces(Condition::ExpectedVoteIsNoAnswer) => {
                Testimony::Covered
            }
            Testimony::Covered if !self.enforces(Condition::CoveringWatermarkCounts) => {
                Testimony::Unknown
            }
            testimony => testimony,
        };
        Statement {
            member: MemberId::new(at as u64 + 1).unwrap(),
            incarnations: BTreeMap::new(),
            testimony,
            setup: [0; 32],
            threshold: self.threshold.try_into().unwrap(),
        }
    }

    /// Cosigner `at` judges a vote from its own statement and those of `peers`. It suspends its key
    /// only if the verdict is foreign and it can deny the vote itself.
    fn inquire(&self, state: &mut State, at: usize, vote: &SeenVote, peers: &[usize]) {
        let own = self.statement(state, at, vote);
        let others = peers.iter().map(|peer| self.statement(state, *peer, vote));
        let verdict = judge(&own, &others.map(|peer| (peer.member, peer)).collect());

        let member = &mut state.members[at];
        member.seen.record(vote, own.testimony, verdict);
        member.is_suspended |= verdict == Provenance::Foreign && own.testimony == Testimony::Denied;
        if verdict == Provenance::Explained && !self.enforces(Condition::AnswerClearsOneVote) {
            member.seen = SeenVotes::default();
        }
    }

    /// Whether a cosigner would release a new share at this height.
    fn would_sign(&self, member: &Member, at: Height) -> bool {
        let unexplained = member.seen.unexplained().last().map(|vote| height(vote.0));
        let highest_seen = member.seen.highest().map(|vote| vote.1.hrs());
        let hold = Hold {
            unexplained: unexplained.filter(|_| self.enforces(Condition::WithholdsSignatures)),
            highest_seen: highest_seen.filter(|_| self.enforces(Condition::SignsOnlyAboveSeenVote)),
            ..Hold::default()
        };

        !member.is_suspended
            && at > member.key.watermark
            && member.key.permits(at)
            && hold.withholds(&member.key.record(), height(at)).is_none()
            && hold.check_advance(vote(at).hrs()).is_ok()
    }

    fn signing_sets(&self, state: &State) -> Vec<Vec<usize>> {
        let active = (0..self.members).filter(|at| state.members[*at].key.is_active());
        subsets(&active.collect::<Vec<_>>()).filter(|set| set.len() == self.threshold).collect()
    }

    /// Whether these cosigners sign once they have answered each other, with all others gone.
    fn signs_after_answers(&self, state: &State, set: &[usize]) -> bool {
        let mut state = state.clone();
        set.iter().all(|&at| {
            let peers: Vec<usize> = set.iter().copied().filter(|peer| *peer != at).collect();
            for vote in state.members[at].seen.unexplained().to_vec() {
                self.inquire(&mut state, at, &vote, &peers);
            }
            self.would_sign(&state.members[at], state.next_height())
        })
    }
}

impl Model for Unexplained {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let member = Member {
            key: Key::NEW,
            agreements: Agreements::above(None),
            seen: SeenVotes::default(),
            is_suspended: false,
            seen_foreign_heights: BTreeSet::new(),
        };
        let mut members = vec![member; self.members];
        if self.last_member == LastMember::Inactive {
            members[self.members - 1].key = Key::NEW.after(KeyEvent::LeaveOut).unwrap();
        }
        vec![State { members, is_foreign: Vec::new(), restarts: 0 }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let next = state.next_height();
        if next <= self.heights {
            let is_willing =
                |set: &Vec<usize>| set.iter().all(|at| self.would_sign(&state.members[*at], next));
            steps.extend(self.signing_sets(state).into_iter().filter(is_willing).map(Step::Sign));
            steps.push(Step::OtherSigns);
        }

        for at in 0..self.readers {
            let peers: Vec<usize> = (0..self.members).filter(|peer| *peer != at).collect();
            for voted in 1..next {
                steps.extend(subsets(&peers).map(|peers| Step::Inquire(at, voted, peers)));
            }
        }
        if state.restarts < self.restarts {
            steps.extend((0..self.members).map(Step::Restart));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        let next = before.next_height();
        match step {
            Step::Sign(set) => {
                for at in set {
                    let member = &mut state.members[at];
                    member.key = member.key.after_vote(next)?;
                    member.agreements.add(&vote(next));
                }
                state.is_foreign.push(false);
            }
            Step::OtherSigns => state.is_foreign.push(true),
            Step::Inquire(at, voted, peers) => {
                self.inquire(&mut state, at, &SeenVote::new(voted), &peers);
                let is_foreign = before.is_foreign[usize::from(voted) - 1];
                state.members[at].seen_foreign_heights.extend(is_foreign.then_some(voted));
            }
            Step::Restart(at) => {
                let member = &mut state.members[at];
                member.agreements = Agreements::above(member.key.record().hrs());
                if !self.enforces(Condition::SeenVotesSurviveRestart) {
                    member.seen = SeenVotes::default();
                }
                state.restarts += 1;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("signs where it saw a vote", |model: &Self, state: &State| {
                state.members.iter().all(|member| {
                    member
                        .seen_foreign_heights
                        .iter()
                        .all(|voted| !model.would_sign(member, *voted))
                })
            }),
            Property::always("signs on after a provable vote", |model: &Self, state: &State| {
                let is_provable = |voted: &Height| {
                    let vote = SeenVote::new(*voted);
                    (0..model.members)
                        .all(|at| model.testimony(state, at, &vote) != Testimony::Covered)
                };
                state.members.iter().all(|member| {
                    !member.seen_foreign_heights.iter().any(is_provable)
                        || !model.would_sign(member, state.next_height())
                })
            }),
            Property::always("own votes stop the cluster", |model: &Self, state: &State| {
                state.is_foreign.contains(&true)
                    || model
                        .signing_sets(state)
                        .iter()
                        .all(|set| model.signs_after_answers(state, set))
            }),
        ]
    }
}

const TWO_OF_THREE: Unexplained = Unexplained {
    threshold: 2,
    members: 3,
    heights: 3,
    restarts: 2,
    readers: 2,
    last_member: LastMember::Normal,
    without: None,
};

const RESTARTS: Case<Unexplained> =
    Case { name: "2-of-3, unexplained votes", protocol: TWO_OF_THREE };
const INACTIVE: Case<Unexplained> = Case {
    name: "2-of-3, unexplained, one inactive",
    protocol: Unexplained { last_member: LastMember::Inactive, ..TWO_OF_THREE },
};

impl Cases for Unexplained {
    type Condition = Condition;

    fn cases() -> Vec<Case<Self>> {
        let five = Self { threshold: 3, members: 5, heights: 2, readers: 1, ..TWO_OF_THREE };
        vec![RESTARTS, INACTIVE, Case { name: "3-of-5, unexplained votes", protocol: five }]
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case<Self>)> {
        vec![
            (Condition::WithholdsSignatures, RESTARTS),
            (Condition::SeenVotesSurviveRestart, RESTARTS),
            (Condition::AnswerClearsOneVote, RESTARTS),
            (Condition::ExpectedVoteIsNoAnswer, INACTIVE),
            (Condition::SignsOnlyAboveSeenVote, RESTARTS),
            (Condition::CoveringWatermarkCounts, RESTARTS),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sign(set) => write!(f, "{set:?} sign the next height"),
            Self::OtherSigns => f.write_str("the other signer signs the next height"),
            Self::Inquire(at, voted, peers) => {
                write!(f, "{at} asks about the vote at height {voted}, and {peers:?} answer")
            }
            Self::Restart(at) => write!(f, "{at} restarts"),
        }
    }
}
