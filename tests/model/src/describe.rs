//! Describes the steps of the main model in words, for traces.

use std::fmt;

use crate::boot_record::WriteTarget;
use crate::protocol::Fault;
use crate::state::{Answer, Incarnation, MAX_MEMBERS, Member, OriginalIds, Slot, Watermark};
use crate::steps::{RolledBackFiles, Step};

impl Step {
    /// Describes the step with the members' original IDs. `clone_slot` is the slot of the clone.
    pub fn describe(&self, original_ids: &OriginalIds, clone_slot: Slot) -> String {
        let name = |slot: Slot| {
            if slot == clone_slot { "the clone".to_owned() } else { member(original_ids, slot) }
        };

        match self {
            Self::Agree(slot, watermark) => format!("{} agrees to {watermark}", name(*slot)),
            Self::Write(slot, WriteTarget::Watermark) => {
                format!("{}: a write of its watermark has returned", name(*slot))
            }
            Self::Write(slot, WriteTarget::Incarnations) => {
                format!("{}: a write of its incarnations has returned", name(*slot))
            }
            Self::Answer(slot, caller, asked) => {
                format!(
                    "{} hears that {} has begun incarnation {asked}, and answers",
                    name(*slot),
                    member(original_ids, *caller)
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
                    answers.iter().map(|answer| describe_answer(original_ids, answer)).collect();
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
                    RolledBackFiles::All => "disk",
                    RolledBackFiles::Watermark => "watermark",
                    RolledBackFiles::Incarnations => "incarnation file",
                };
                format!(
                    "the {what} of {} is rolled back to the snapshot",
                    member(original_ids, *target)
                )
            }
            Self::Fault(Fault::Clone(target), _) => {
                format!("the snapshot of {}'s disk becomes a clone", member(original_ids, *target))
            }
        }
    }
}

fn member(original_ids: &OriginalIds, member: Member) -> String {
    let name =
        original_ids.0.get(member).filter(|_| member < MAX_MEMBERS).copied().unwrap_or(member);
    format!("member {}", name + 1)
}

fn describe_answer(original_ids: &OriginalIds, answer: &Answer) -> String {
    let from = member(original_ids, answer.from);
    match answer.body {
        Ok(report) => match report.watermark {
            Some(watermark) => {
                format!("{from} in incarnation {} says {watermark}", report.own_incarnation)
            }
            None => {
                format!("{from} in incarnation {} reports no watermark", report.own_incarnation)
            }
        },
        Err(known) => format!("{from} refuses, it knows {known}"),
    }
}

impl fmt::Display for Watermark {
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
