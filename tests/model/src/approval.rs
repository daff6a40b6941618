//! Models the approval of a membership change, which is proposed on one cosigner and approved on
//! each. One cosigner is malicious: it proposes anything, claims approvals, and coordinates at any
//! time, repeatedly or late. Machines restart, reboot and are rolled back, and operators withdraw
//! approvals.
//!
//! Dealing shares is one step for each cosigner, because `reshare` checks the steps in between.
//! This model only checks for which changes an honest cosigner deals.
//!
//! A restored disk may be stale, so it must lose its approvals.

use std::fmt;

use stateright::{Model, Property};

use crate::runner::{Expected, FULL_PROTOCOL, Runner};

/// The number of honest cosigners.
const HONEST: usize = 3;

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A cosigner deals only for the change that its own operator has approved.
    DealsOnlyIfApproved,
    /// The operator reads the verification code from the new machine's screen, not from the
    /// proposal.
    CodeFromNewMachine,
    /// A cosigner stores an approval for only one change at a time.
    OneApprovalAtATime,
    /// A cosigner discards its approval if its disk may have been restored.
    RestoreClearsApproval,
    /// An approval is valid only for the members and keys that it was given for.
    ApprovalBoundToMemberList,
}

const CONDITIONS: [Condition; 5] = [
    Condition::DealsOnlyIfApproved,
    Condition::CodeFromNewMachine,
    Condition::OneApprovalAtATime,
    Condition::RestoreClearsApproval,
    Condition::ApprovalBoundToMemberList,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// The genuine new machine joins.
    AddMember,
    /// A different change, which operators may also want.
    RemoveMember,
    /// The attacker's machine joins, at the address of the genuine one.
    AddAttacker,
}

const CHANGES: [Change; 3] = [Change::AddMember, Change::RemoveMember, Change::AddAttacker];

/// For each change, whether it is approved.
type ApprovedChanges = [bool; 3];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Member {
    /// The change that the operator has last approved for the current members.
    wanted: Option<Change>,
    /// The approvals that the cosigner holds.
    approvals: ApprovedChanges,
    /// A copy of `approvals`, for a later rollback.
    backup: ApprovedChanges,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The honest cosigners. The malicious one has no state.
    members: [Member; HONEST],
    /// The members or keys have changed since the start.
    has_changed: bool,
    /// A member has dealt shares for a change that its operator does not want.
    has_dealt_unwanted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Approve(usize, Change),
    Withdraw(usize),
    BackUp(usize),
    Restore(usize),
    Deal(usize, Change),
    /// The members or keys change, through a completed change or through other commands.
    ChangeMemberList,
}

#[derive(Clone, Copy)]
struct Approval {
    without: Option<Condition>,
}

/// The conditions that can be removed.
pub fn conditions() -> impl Iterator<Item = Condition> {
    CONDITIONS.into_iter()
}

const CASE: &str = "four members approve, one of them is malicious";

/// Searches the case exhaustively.
pub fn check(runner: &Runner) {
    runner.run(FULL_PROTOCOL, CASE, Expected::Holds, |_| Approval { without: None });
}

/// Searches the case, and then searches it without each condition.
pub fn run(runner: &Runner) {
    check(runner);
    for condition in conditions() {
        runner.run(&format!("{condition:?}"), CASE, Expected::Violated, |_| Approval {
            without: Some(condition),
        });
    }
}

impl Approval {
    fn enforces(self, condition: Condition) -> bool {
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
        for (index, member) in state.members.iter().enumerate() {
            let is_free = member.approvals == ApprovedChanges::default()
                || !self.enforces(Condition::OneApprovalAtATime);
            for change in CHANGES {
                let has_code =
                    change != Change::AddAttacker || !self.enforces(Condition::CodeFromNewMachine);
                if is_free && has_code && !state.has_changed {
                    steps.push(Step::Approve(index, change));
                }

                // The malicious cosigner claims that every change is approved.
                if member.approvals[change as usize]
                    || !self.enforces(Condition::DealsOnlyIfApproved)
                {
                    steps.push(Step::Deal(index, change));
                }
            }
            steps.extend([Step::Withdraw(index), Step::BackUp(index), Step::Restore(index)]);
        }

        steps.push(Step::ChangeMemberList);
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Approve(index, change) => {
                let member = &mut state.members[index];
                member.approvals[change as usize] = true;
                // The operator intends to approve the genuine machine.
                member.wanted =
                    Some(if change == Change::AddAttacker { Change::AddMember } else { change });
            }
            Step::Withdraw(index) => {
                (state.members[index].wanted, state.members[index].approvals) = Default::default()
            }
            Step::BackUp(index) => state.members[index].backup = state.members[index].approvals,
            Step::Restore(index) if self.enforces(Condition::RestoreClearsApproval) => {
                state.members[index].approvals = ApprovedChanges::default()
            }
            Step::Restore(index) => state.members[index].approvals = state.members[index].backup,
            Step::Deal(index, change) => {
                state.has_dealt_unwanted |= state.members[index].wanted != Some(change);
            }
            Step::ChangeMemberList => {
                state.has_changed = true;
                for member in &mut state.members {
                    member.wanted = None;
                    if self.enforces(Condition::ApprovalBoundToMemberList) {
                        member.approvals = ApprovedChanges::default();
                    }
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        // The name describes the violation, and the check returns true if there is none.
        vec![Property::always(
            "a member deals for what its operator does not want",
            |_, state: &State| !state.has_dealt_unwanted,
        )]
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Approve(index, change) => {
                write!(f, "the operator of member {index} approves {change:?}")
            }
            Self::Withdraw(index) => write!(f, "the operator of member {index} withdraws"),
            Self::BackUp(index) => write!(f, "the disk of member {index} is copied"),
            Self::Restore(index) => write!(f, "the copy of member {index} is restored"),
            Self::Deal(index, change) => write!(f, "member {index} deals for {change:?}"),
            Self::ChangeMemberList => write!(f, "members or keys change"),
        }
    }
}
