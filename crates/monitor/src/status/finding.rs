//! Constructors and helpers for [`Finding`].

use std::fmt;

use cosigner_core::types::printable;

use super::{Code, Finding, Level};

/// Limits the text and remedy of a finding, because parts of them come from peers.
const MAX_TEXT_BYTES: usize = 1000;

/// A list with more chains is cut short.
const MAX_NAMED_CHAINS: usize = 3;

/// Names chains as in "chain a", "chains a and b" or "20 chains (a, b, c and 17 more)".
pub(crate) fn name_chains(chains: &[&str]) -> String {
    match (chains.split_at_checked(MAX_NAMED_CHAINS), chains) {
        (Some((named, rest @ [_, ..])), _) => {
            format!("{} chains ({} and {} more)", chains.len(), named.join(", "), rest.len())
        }
        (_, [others @ .., last]) if !others.is_empty() => {
            format!("chains {} and {last}", others.join(", "))
        }
        _ => format!("chain {}", chains.concat()),
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.text, self.remedy)
    }
}

impl Finding {
    pub(crate) fn warning(code: Code, text: impl AsRef<str>, remedy: impl AsRef<str>) -> Self {
        let [text, remedy] =
            [text.as_ref(), remedy.as_ref()].map(|part| printable(part, MAX_TEXT_BYTES));
        Self {
            code,
            level: Level::Warning,
            chain_id: None,
            member: None,
            summary: None,
            caused_by: None,
            text,
            remedy,
            since: 0,
            missed_votes: 0,
        }
    }

    pub(crate) fn problem_if(self, stops_votes: bool) -> Self {
        Self { level: if stops_votes { Level::Problem } else { Level::Warning }, ..self }
    }

    pub(crate) fn with_member(self, member: u16) -> Self {
        Self { member: Some(member), ..self }
    }

    /// Names the chain at the start of the text. The text so far becomes the summary, unless there
    /// is one.
    pub(crate) fn with_chain(self, chain: &str) -> Self {
        let chain_text = printable(&format!("chain {chain}: {}", self.text), MAX_TEXT_BYTES);
        let summary = self.summary.or(Some(self.text));
        Self { chain_id: Some(chain.to_owned()), text: chain_text, summary, ..self }
    }

    /// Sets the summary of a text that differs between chains.
    pub(crate) fn with_summary(self, summary: impl AsRef<str>) -> Self {
        Self { summary: Some(printable(summary.as_ref(), MAX_TEXT_BYTES)), ..self }
    }

    /// Describes how long the finding has lasted. `now` is in seconds since the Unix epoch.
    pub fn age(&self, now: u64) -> String {
        match now.saturating_sub(self.since) {
            seconds @ ..120 => format!("for {seconds} s"),
            seconds => format!("for {} min", seconds / 60),
        }
    }
}
