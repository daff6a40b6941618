//! Describes the steps of the main model in words, for traces.
//!
//! A *slot* indexes a disk and its process. An *incarnation* is the ID that a cosigner raises for
//! each state recovery, and a cosigner is *proven* once its disk is known to be current.

use std::fmt;

use crate::boot_record::WriteTarget;
use crate::protocol::Fault;
use crate::state::{Answer, Incarnation, MAX_MEMBERS, Mark, Member, Names, Slot};
use crate::steps::{Files, Step};

impl Step {
    /// Describes the step with the members' original IDs. `clone_slot` is the slot of the clone.
    pub fn describe(&self, names: &Names, clone_slot: Slot) -> String {
        let name = |slot: Slot| {
            if slot == clone_slot { "the clone".to_owned() } else { member(names, slot) }
        };

        match self {
            Self::Agree(slot, mark) => format!("{} agrees to {mark}", name(*slot)),
            Self::Write(slot, WriteTarget::Mark) => {
                format!("{}: a write of its watermark has returned", name(*slot))
            }
            Self::Write(slot, WriteTarget::Incarnations) => {
                format!("{}: a write of its incarnations has returned", name(*slot))
            }
            Self::Answer(slot, caller, asked) => {
                format!(
                    "{} hears that {} has begun incarnation {asked}, and answers",
                    name(*slot),
                    member(names, *caller)
                )
            }
            Self::RestartRecovery(slot, above, id) => {
                let incarnation = Incarnation { number: above + 1, id: *id };
                format!(
                    "{} hears of a higher incarnation of its own, and begins {incarnation}",
                    name(*slot)
                )
            }
            Self::AdoptAnswers(slot, answers) => {
                let answers: Vec<String> =
                    answers.iter().map(|answer| describe_answer(names, answer)).collect();
                format!("{} has enough answers: {}", name(*slot), answers.join("; "))
            }
            Self::Prove(slot) => format!("{} is proven", name(*slot)),
            Self::Start(slot, 0) => format!("{} starts, proven by its boot record", name(*slot)),
            Self::Start(slot, id) => {
                format!("{} starts, and any new incarnation gets ID {id}", name(*slot))
            }
            Self::Kill(slot) => format!("{} is killed", name(*slot)),
            Self::Reboot(slot) => format!("the machine of {} reboots", name(*slot)),
            Self::Snapshot(_) => "a snapshot is taken for a later disk fault".to_owned(),
            Self::Fault(Fault::RollBack(target), files) => {
                let what = match files {
                    Files::All => "disk",
                    Files::Mark => "watermark",
                    Files::Incarnations => "incarnation file",
                };
                format!("the {what} of {} is rolled back to the snapshot", member(names, *target))
            }
            Self::Fault(Fault::Clone(target), _) => {
                format!("the snapshot of {}'s disk becomes a clone", member(names, *target))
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
            Some(mark) => format!("{from} in incarnation {} says {mark}", report.own),
            None => format!("{from} in incarnation {} reports no watermark", report.own),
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
