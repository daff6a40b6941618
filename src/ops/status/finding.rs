//! How a finding is made, and what it says of itself.

use super::ready::NotReady;
use super::{Finding, Level};
use crate::types::printable;

pub(in crate::ops) const MEMBER_AWAY: &str = "member_away";
pub(in crate::ops) const LINK_REFUSED: &str = "link_refused";
pub(in crate::ops) const WRONG_ADDRESS: &str = "wrong_address";

/// Longest text of a finding, in bytes: parts of it come from other members.
const LONGEST_TEXT: usize = 1000;

/// The words for a member that cannot be called.
const OF_LINKS: [&str; 3] = [MEMBER_AWAY, LINK_REFUSED, WRONG_ADDRESS];

impl Finding {
    pub(in crate::ops) fn warning(
        word: &str,
        text: impl AsRef<str>,
        remedy: impl AsRef<str>,
    ) -> Self {
        let [text, remedy] = [text.as_ref(), remedy.as_ref()].map(|it| printable(it, LONGEST_TEXT));
        Self { word: word.to_owned(), level: Level::Warning, text, remedy, ..Self::default() }
    }

    pub(in crate::ops) fn problem_if(self, stops_votes: bool) -> Self {
        Self { level: if stops_votes { Level::Problem } else { Level::Warning }, ..self }
    }

    pub(in crate::ops) fn of_member(self, member: u16) -> Self {
        Self { member: Some(member), ..self }
    }

    pub(in crate::ops) fn of_chain(self, chain: &str) -> Self {
        Self { chain_id: Some(chain.to_owned()), ..self }
    }

    /// Whether it is a reason why this member is not ready.
    pub fn is_reason_of(&self, member: u16) -> bool {
        NotReady::of(&self.word).is_some() && self.member.is_none_or(|it| it == member)
    }

    /// Whether it says that another member is down, or has no link to this one.
    pub fn is_of_a_link(&self) -> bool {
        OF_LINKS.contains(&self.word.as_str())
    }

    /// How long it lasts at a time in seconds since the Unix epoch, and what it has cost.
    pub fn age(&self, now: u64) -> String {
        let age = match now.saturating_sub(self.since) {
            seconds @ ..120 => format!("for {seconds} s"),
            seconds => format!("for {} min", seconds / 60),
        };
        match self.missed_votes {
            0 => age,
            1 => format!("{age}, 1 vote missed in that time"),
            missed => format!("{age}, {missed} votes missed in that time"),
        }
    }
}
