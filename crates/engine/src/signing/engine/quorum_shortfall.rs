//! Explains a missing quorum to the operator: which cosigners cannot sign, why, and what to do.
//!
//! One cause is an [unproven] disk. That cosigner signs nothing until enough peers have answered
//! with their watermarks.
//!
//! [unproven]: crate::signing::StateCurrent

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cosigner_core::types::{MemberId, name_members};

/// The cosigners that cannot sign, when too few remain for the threshold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumShortfall {
    /// Cosigners that are running, but whose disks are not proven to be current yet (I8).
    pub unproven: BTreeSet<MemberId>,
    pub absent: BTreeSet<MemberId>,
    /// Other cosigners that cannot sign for the chain, each with the reason and the remedy.
    pub unable: BTreeMap<MemberId, String>,
    /// How many of the absent cosigners must still answer each unproven one.
    pub answers: usize,
}

impl QuorumShortfall {
    /// Returns `None` if at least `threshold` cosigners are connected, proven and able to sign.
    /// `answers` is the number of answers that a state recovery requires.
    pub(crate) fn new(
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

impl fmt::Display for QuorumShortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { unproven, absent, unable, answers } = self;
        let them = it_or_them(absent);
        let start = || {
            let missing = name_members(absent);
            let are_down = is_or_are(absent);
            format!("{missing} {are_down} down or cannot be reached: start {them}")
        };

        let mut parts = Vec::new();
        // Say whose answers the unproven cosigners are waiting for.
        if !unproven.is_empty() {
            let missing = name_members(absent);
            let whose = match (*answers, absent.len()) {
                (_, 0) => "the others have answered".to_owned(),
                (1, 1) => format!("{missing} answers"),
                (all, absent) if all >= absent => format!("{missing} answer"),
                (some, _) => format!("{some} of {missing} answer"),
            };
            let names = name_members(unproven);
            let are = is_or_are(unproven);
            parts.push(format!("{names} {are} up but may not sign until {whose}"));
        }

        let reasons = unable
            .iter()
            .map(|(member, reason)| format!("cosigner {member} cannot sign: {reason}"));
        parts.extend(reasons);
        if !absent.is_empty() {
            parts.push(start());
        }

        f.write_str(&parts.join("; "))?;
        if unproven.is_empty() || absent.is_empty() {
            Ok(())
        } else {
            f.write_str(
                ". If a cosigner is permanently offline and the waiting cosigner's disk was never \
                 restored, see `cosigner state trust-disk --help`",
            )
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
        QuorumShortfall::new(&members, set(absent), set(unproven), BTreeMap::new(), t, answers)
            .map(|shortfall| shortfall.to_string())
    }

    #[test]
    fn quorum_shortfall_names_unproven_and_offline_cosigners() {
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
