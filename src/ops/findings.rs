//! The one judgement of what is wrong: pure functions from what a node knows to findings. `/readyz`, the page, `status`, `doctor`,
//! the log, the metrics and the alerts only show them.
//!
//! Each member [assesses](super::assess) its own facts, and tells the others the result. [`judge`] puts together what all of them say.

mod chains;
mod members;
mod reasons;
#[cfg(test)]
mod tests;
mod timeline;

use std::fmt;

use super::status::ready::NotReady;
use super::status::{ChainStatus, Finding, Level};
use super::view::View;
use crate::types::printable;

pub use members::refusal_status;
pub use timeline::Timeline;

/// Longest text of a finding, in bytes: parts of it come from other members.
const LONGEST_TEXT: usize = 1000;
/// Most findings, whatever other members say.
const MOST_FINDINGS: usize = 500;

impl Finding {
    fn warning(word: &str, text: impl AsRef<str>, remedy: impl AsRef<str>) -> Self {
        let [text, remedy] = [text.as_ref(), remedy.as_ref()].map(|it| printable(it, LONGEST_TEXT));
        Self { word: word.to_owned(), level: Level::Warning, text, remedy, ..Self::default() }
    }

    fn problem_if(self, stops_votes: bool) -> Self {
        Self { level: if stops_votes { Level::Problem } else { Level::Warning }, ..self }
    }

    fn of_member(self, member: u16) -> Self {
        Self { member: Some(member), ..self }
    }

    fn of_chain(self, chain: &str) -> Self {
        Self { chain_id: Some(chain.to_owned()), ..self }
    }

    /// Whether it is a reason why this member is not ready.
    pub fn is_reason_of(&self, member: u16) -> bool {
        NotReady::of(&self.word).is_some() && self.member.is_none_or(|it| it == member)
    }

    /// Whether it says that another member is down, or has no link to this one.
    pub fn is_of_a_link(&self) -> bool {
        members::OF_LINKS.contains(&self.word.as_str())
    }

    /// How long it lasts at a time in seconds since the Unix epoch, and what it has cost.
    pub fn age(&self, now: u64) -> String {
        let age = match now.saturating_sub(self.since) {
            seconds @ ..120 => format!("for {seconds} s"),
            seconds => format!("for {} min", seconds / 60),
        };
        match self.missed_votes {
            0 => age,
            1 => format!("{age}, 1 vote missed since"),
            missed => format!("{age}, {missed} votes missed since"),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.text, self.remedy)
    }
}

/// Gives a view its findings, and counts no member as able to sign whose watermark is above the chain. [`Timeline`] adds since when.
pub fn judge(view: &mut View) {
    let ahead = |it: &ChainStatus| chains::members_ahead(view, &it.id).unwrap_or_default().1;
    let ahead: Vec<Vec<u16>> = view.own().iter().flat_map(|own| &own.chains).map(ahead).collect();
    if let Some(Ok(own)) = view.members.get_mut(&view.me) {
        for (chain, ahead) in own.chains.iter_mut().zip(ahead) {
            chain.able.retain(|member| !ahead.contains(member));
        }
    }
    view.findings = all_findings(view);
}

/// The worst first.
fn all_findings(view: &View) -> Vec<Finding> {
    let Some(own) = view.own() else {
        let text = "the signing engine of this member does not answer (not_alive)";
        return vec![
            Finding::warning("not_alive", text, "read its log, then restart it").problem_if(true),
        ];
    };
    let mut findings = reasons::findings(view, own);
    findings.extend(members::findings(view, own));
    for chain in &own.chains {
        findings.extend(chains::findings(view, own, chain));
    }
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.level));
    findings.truncate(MOST_FINDINGS);
    findings
}
