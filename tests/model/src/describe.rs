//! Describes the steps of the main model in words, for traces.

use std::fmt;

use crate::boot_record::WriteTarget;
use crate::protocol::Fault;
use crate::state::{Answer, Incarnation, MAX_MEMBERS, Mark, Member, Names, Slot};
use crate::steps::{Files, Step};

impl Step {
    /// Describes the step with the members' original IDs. `copy` is the slot of the clone.
    pub fn describe(&self, names: &Names, copy: Slot) -> String {
        let name = |slot: Slot| {
            if slot == copy { "the copy".to_owned() } else { member(names, slot) }
        };

        match self {
            Self::Order(slot, mark) => format!("{} agrees to {mark}", name(*slot)),
            Self::Write(slot, WriteTarget::Mark) => {
                format!("{}: a write of its mark has returned", name(*slot))
            }
            Self::Write(slot, WriteTarget::Incarnations) => {
                format!("{}: a write of its records of lives has returned", name(*slot))
            }
            Self::Answer(slot, caller, asked) => {
                format!(
                    "{} hears that {} has begun life {asked}, and answers",
                    name(*slot),
                    member(names, *caller)
                )
            }
            Self::BeginAgain(slot, above, id) => {
                let incarnation = Incarnation { number: above + 1, id: *id };
                format!(
                    "{} hears of a higher life of its own, and begins {incarnation}",
                    name(*slot)
                )
            }
            Self::TakeOver(slot, answers) => {
                let answers: Vec<String> =
                    answers.iter().map(|answer| describe_answer(names, answer)).collect();
                format!("{} has heard enough: {}", name(*slot), answers.join("; "))
            }
            Self::Prove(slot) => format!("{} is proven", name(*slot)),
            Self::Start(slot, 0) => format!("{} starts, proven by its witness", name(*slot)),
            Self::Start(slot, id) => format!(
                "{} starts; if the witness does not prove it, with a new life of id {id}",
                name(*slot)
            ),
            Self::Kill(slot) => format!("{} is killed", name(*slot)),
            Self::Reboot(slot) => format!("the machine of {} reboots", name(*slot)),
            Self::Snapshot(_) => {
                "somebody copies the disk of the member that the fault is about".to_owned()
            }
            Self::Fault(Fault::RollBack(target), files) => {
                let what = match files {
                    Files::All => "disk",
                    Files::Mark => "mark",
                    Files::Incarnations => "record of lives",
                };
                format!("the {what} of {} goes back to the copy", member(names, *target))
            }
            Self::Fault(Fault::Clone(target), _) => {
                format!("the copy of {}'s disk is put into another place", member(names, *target))
            }
        }
    }
}

fn member(names: &Names, member: Member) -> String {
    let name = names.0.get(member).filter(|_| member < MAX_MEMBERS).copied().unwrap_or(member);
    format!("member {}", name + 1)
}

fn describe_answer(names: &Names, answer: &Answer) -> String {
    let from = member(names, answer.from);
    match answer.body {
        Ok(report) => match report.mark {
            Some(mark) => format!("{from} in life {} says {mark}", report.own),
            None => format!("{from} in life {} says nothing was asked", report.own),
        },
        Err(known) => format!("{from} refuses, it knows {known}"),
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let content = match self.content {
            None => "something unknown",
            Some(0) => "block m",
            Some(_) => "block m'",
        };
        write!(formatter, "{content} at height {}", self.height + 1)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.number, self.id)
    }
}
