//! Models the approval of a membership change, which is proposed on one cosigner and approved on
//! each. One cosigner is malicious: it proposes anything, claims approvals, and coordinates at any
//! time, repeatedly or late. Machines restart, reboot and are rolled back, and operators withdraw
//! approvals.
//!
//! Dealing shares is one step for each cosigner, because `handover` checks the steps in between.
//! This model only checks for which changes an honest cosigner deals.

use std::fmt;

use stateright::{Model, Property};

use crate::small::{Expected, Options};

/// The number of honest cosigners.
const HONEST: usize = 3;

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A cosigner deals only for the change that its own operator has approved.
    OwnApproval,
    /// The operator reads the verification code from the new machine's screen, not from the
    /// proposal.
    OwnNumber,
    /// A cosigner stores an approval for only one change at a time.
    OnePlace,
    /// A disk that is not proven has no approval.
    ProvenDisk,
    /// An approval is valid only for the members and keys that it was given for.
    SameList,
}

const CONDITIONS: [Condition; 5] = [
    Condition::OwnApproval,
    Condition::OwnNumber,
    Condition::OnePlace,
    Condition::ProvenDisk,
    Condition::SameList,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// The genuine new machine joins.
    Grow,
    /// A different change, which operators may also want.
    Shrink,
    /// The attacker's machine joins, at the address of the genuine one.
    Intrude,
}

const CHANGES: [Change; 3] = [Change::Grow, Change::Shrink, Change::Intrude];

/// For each change, whether it is approved.
type ApprovedChanges = [bool; 3];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Member {
    /// The change that the operator has last approved for the current members.
    wanted: Option<Change>,
    approvals: ApprovedChanges,
    backup: ApprovedChanges,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    members: [Member; HONEST],
    /// The membership has changed since the start.
    has_changed: bool,
    has_dealt_unwanted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Approve(usize, Change),
    Withdraw(usize),
    BackUp(usize),
    PutBack(usize),
    Deal(usize, Change),
    /// The members or keys change, through a completed change or through other commands.
    OtherList,
}

#[derive(Clone, Copy)]
struct Approval {
    without: Option<Condition>,
}

/// The conditions that can be removed.
pub fn conditions() -> impl Iterator<Item = Condition> {
    CONDITIONS.into_iter()
}

const CASE: &str = "four members approve, one of them lies";

/// Searches the case exhaustively.
pub fn check(options: &Options) {
    options.run("-", CASE, Expected::Holds, |_| Approval { without: None });
}

/// Searches the case, and then searches it without each condition.
pub fn run(options: &Options) {
    check(options);
    for condition in conditions() {
        options.run(&format!("{condition:?}"), CASE, Expected::Missed, |_| Approval {
            without: Some(condition),
        });
    }
}

impl Approval {
    fn keeps(self, condition: Condition) -> bool {
        self.without != Some(condition)
    }
}

impl Model for Approval {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (at, member) in state.members.iter().enumerate() {
            let is_free =
                member.approvals == ApprovedChanges::default() || !self.keeps(Condition::OnePlace);
            for change in CHANGES {
                let has_code = change != Change::Intrude || !self.keeps(Condition::OwnNumber);
                if is_free && has_code && !state.has_changed {
                    steps.push(Step::Approve(at, change));
                }

                // The malicious cosigner claims that every change is approved.
                if member.approvals[change as usize] || !self.keeps(Condition::OwnApproval) {
                    steps.push(Step::Deal(at, change));
                }
            }
            steps.extend([Step::Withdraw(at), Step::BackUp(at), Step::PutBack(at)]);
        }

        steps.push(Step::OtherList);
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Approve(at, change) => {
                let member = &mut state.members[at];
                member.approvals[change as usize] = true;
                // The operator intends to approve the genuine machine.
                member.wanted = Some(if change == Change::Intrude { Change::Grow } else { change });
            }
            Step::Withdraw(at) => {
                (state.members[at].wanted, state.members[at].approvals) = Default::default()
            }
            Step::BackUp(at) => state.members[at].backup = state.members[at].approvals,
            Step::PutBack(at) if self.keeps(Condition::ProvenDisk) => {
                state.members[at].approvals = ApprovedChanges::default()
            }
            Step::PutBack(at) => state.members[at].approvals = state.members[at].backup,
            Step::Deal(at, change) => {
                state.has_dealt_unwanted |= state.members[at].wanted != Some(change);
            }
            Step::OtherList => {
                state.has_changed = true;
                for member in &mut state.members {
                    member.wanted = None;
                    if self.keeps(Condition::SameList) {
                        member.approvals = ApprovedChanges::default();
                    }
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(
            "a member deals for what its operator does not want",
            |_, state: &State| !state.has_dealt_unwanted,
        )]
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Approve(at, change) => {
                write!(f, "the operator of member {at} approves {change:?}")
            }
            Self::Withdraw(at) => write!(f, "the operator of member {at} withdraws"),
            Self::BackUp(at) => write!(f, "the disk of member {at} is copied"),
            Self::PutBack(at) => write!(f, "the copy of member {at} is put back"),
            Self::Deal(at, change) => write!(f, "member {at} deals for {change:?}"),
            Self::OtherList => write!(f, "members or keys change"),
        }
    }
}
