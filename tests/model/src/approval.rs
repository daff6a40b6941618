//! A change of members is proposed on one member and approved on each. One member lies: it proposes what it likes, claims approvals, and
//! leads at any time, again and late. Machines restart, reboot, and get older disks; operators withdraw.
//!
//! Making shares is one step for each member, since `handover` has shown what the steps in between are worth. The question here is
//! only for whom an honest member ever deals.

use std::fmt;

use stateright::{Model, Property};

use crate::small::{Expected, Options};

/// The honest members.
const HONEST: usize = 3;

/// What can be taken out of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A member deals only for the change that its own operator has approved.
    OwnApproval,
    /// The operator types the number from the screen of the new machine, not from the proposal.
    OwnNumber,
    /// A member has one place, for one change.
    OnePlace,
    /// A disk that is not proven has no approval.
    ProvenDisk,
    /// An approval is for the members and keys that it was given for.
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
    /// The true new machine joins.
    Grow,
    /// Another change, which operators may want, too.
    Shrink,
    /// The liar's own machine joins, at the address of the true one.
    Intrude,
}

const CHANGES: [Change; 3] = [Change::Grow, Change::Shrink, Change::Intrude];

/// For each change, whether it is approved.
type Place = [bool; 3];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Member {
    /// What its operator has last said yes to, for the present members.
    wanted: Option<Change>,
    place: Place,
    backup: Place,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    members: [Member; HONEST],
    /// The members are other ones than at first.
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
    /// Members or keys change, by a change that all have dealt for or by other commands.
    OtherList,
}

#[derive(Clone, Copy)]
struct Approval {
    without: Option<Condition>,
}

/// What can be taken out.
pub fn conditions() -> impl Iterator<Item = Condition> {
    CONDITIONS.into_iter()
}

const CASE: &str = "four members approve, one of them lies";

/// Searches the case to the end.
pub fn check(options: &Options) {
    options.run("-", CASE, Expected::Holds, |_| Approval { without: None });
}

/// Searches it, then without each condition.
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
            let is_free = member.place == Place::default() || !self.keeps(Condition::OnePlace);
            for change in CHANGES {
                let has_number = change != Change::Intrude || !self.keeps(Condition::OwnNumber);
                if is_free && has_number && !state.has_changed {
                    steps.push(Step::Approve(at, change));
                }
                // The liar has approved all of them, if anybody asks.
                if member.place[change as usize] || !self.keeps(Condition::OwnApproval) {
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
                member.place[change as usize] = true;
                // He means the machine that he has set up.
                member.wanted = Some(if change == Change::Intrude { Change::Grow } else { change });
            }
            Step::Withdraw(at) => {
                (state.members[at].wanted, state.members[at].place) = Default::default()
            }
            Step::BackUp(at) => state.members[at].backup = state.members[at].place,
            Step::PutBack(at) if self.keeps(Condition::ProvenDisk) => {
                state.members[at].place = Place::default()
            }
            Step::PutBack(at) => state.members[at].place = state.members[at].backup,
            Step::Deal(at, change) => {
                state.has_dealt_unwanted |= state.members[at].wanted != Some(change);
            }
            Step::OtherList => {
                state.has_changed = true;
                for member in &mut state.members {
                    member.wanted = None;
                    if self.keeps(Condition::SameList) {
                        member.place = Place::default();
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
