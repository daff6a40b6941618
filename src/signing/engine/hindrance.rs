//! Why too few members can sign: which are unproven, which are missing, and what to do.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::types::{MemberId, name_members};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hindrance {
    /// Members that are up but whose disks are not proven yet (I8).
    pub unproven: BTreeSet<MemberId>,
    pub absent: BTreeSet<MemberId>,
    /// The others that take part in no signature of the chain, with the reason and what to do.
    pub unable: BTreeMap<MemberId, String>,
    /// How many of the absent members must still answer each unproven one.
    pub answers: usize,
}

impl Hindrance {
    /// `None` if at least `threshold` members are present, proven and able. `answers` is the number of
    /// peers that must answer a start without proof.
    pub(crate) fn of(
        members: &BTreeSet<MemberId>,
        absent: BTreeSet<MemberId>,
        unproven: BTreeSet<MemberId>,
        unable: BTreeMap<MemberId, String>,
        threshold: usize,
        answers: usize,
    ) -> Option<Self> {
        let able = members.len().saturating_sub(absent.len() + unproven.len() + unable.len());
        let peers_up = members.len().saturating_sub(absent.len() + 1);
        let answers = answers.saturating_sub(peers_up);
        (able < threshold).then_some(Self { unproven, absent, unable, answers })
    }
}

impl fmt::Display for Hindrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { unproven, absent, unable, answers } = self;
        let them = it_or_them(absent);
        let start = || {
            let (missing, are_down) = (name_members(absent), is_or_are(absent));
            format!("{missing} {are_down} down or cannot be reached: start {them}")
        };
        let mut parts = Vec::new();
        // What the unproven ones wait for.
        if !unproven.is_empty() {
            let missing = name_members(absent);
            let whose = match (*answers, absent.len()) {
                (_, 0) => "the others have answered".to_owned(),
                (1, 1) => format!("{missing} answers"),
                (all, absent) if all >= absent => format!("{missing} answer"),
                (some, _) => format!("{some} of {missing} answer"),
            };
            let (names, are) = (name_members(unproven), is_or_are(unproven));
            parts.push(format!("{names} {are} up but may not sign until {whose}"));
        }
        let each =
            unable.iter().map(|(member, why)| format!("cosigner {member} cannot sign: {why}"));
        parts.extend(each);
        if !absent.is_empty() {
            parts.push(start());
        }
        f.write_str(&parts.join("; "))?;
        match unproven.is_empty() || absent.is_empty() {
            true => Ok(()),
            false => f.write_str(
                ". If a cosigner is permanently offline and the waiting cosigner's disk was never \
                 restored, see `cosigner state trust-disk --help`",
            ),
        }
    }
}

fn is_or_are(members: &BTreeSet<MemberId>) -> &'static str {
    if members.len() == 1 { "is" } else { "are" }
}

fn it_or_them(members: &BTreeSet<MemberId>) -> &'static str {
    if members.len() == 1 { "it" } else { "them" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<MemberId> {
        ids.iter().map(|&id| MemberId::new(id).unwrap()).collect()
    }

    fn text(n: u64, t: usize, absent: &[u64], unproven: &[u64]) -> Option<String> {
        let members = set(&(1..=n).collect::<Vec<_>>());
        let answers = members.len() - t + 1;
        Hindrance::of(&members, set(absent), set(unproven), BTreeMap::new(), t, answers)
            .map(|it| it.to_string())
    }

    #[test]
    fn says_who_may_not_sign_who_is_missing_and_what_to_do() {
        assert_eq!(text(3, 2, &[3], &[]), None);
        assert_eq!(text(5, 3, &[5], &[4]), None);
        let says = |absent: &[u64], unproven: &[u64], expected: &str| {
            let text = text(if absent.len() > 2 { 5 } else { 3 }, 2, absent, unproven).unwrap();
            assert!(text.starts_with(expected), "{text}");
        };
        says(
            &[3],
            &[2],
            "cosigner 2 is up but may not sign until cosigner 3 answers; cosigner 3 is down",
        );
        says(&[2, 3], &[], "cosigners 2 and 3 are down or cannot be reached: start them");
        says(
            &[],
            &[2, 3],
            "cosigners 2 and 3 are up but may not sign until the others have answered",
        );
        let some = text(5, 3, &[4, 5], &[1]).unwrap();
        assert!(
            some.contains("cosigner 1 is up but may not sign until 1 of cosigners 4 and 5 answer")
        );
    }
}
