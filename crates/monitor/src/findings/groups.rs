//! Shortens the list of findings for people: equal findings on several chains become one, and
//! symptoms are folded under their cause.

use std::fmt;

use serde::Serialize;

use super::{Code, Finding, Level};
use crate::status::finding::name_chains;

/// A cause, on one or several chains, with everything that it explains.
#[derive(Clone, Debug, Serialize)]
pub struct FindingGroup {
    #[serde(flatten)]
    pub cause: Finding,
    /// The text of each merged finding. Empty unless it says more than the merged text.
    pub details: Vec<String>,
    pub symptoms: Vec<Finding>,
}

/// Groups the findings of a status, and keeps their order.
pub fn group(findings: &[Finding]) -> Vec<FindingGroup> {
    group_numbered(&findings.iter().enumerate())
}

/// Like [`group`], without the findings about other chains.
pub fn group_for_chain(findings: &[Finding], chain: &str) -> Vec<FindingGroup> {
    let applies = |finding: &Finding| finding.chain_id.as_ref().is_none_or(|id| id == chain);
    group_numbered(&findings.iter().enumerate().filter(|(_, finding)| applies(finding)))
}

/// Each finding comes with its position in the full list, to which `caused_by` refers.
fn group_numbered<'f>(
    findings: &(impl Iterator<Item = (usize, &'f Finding)> + Clone),
) -> Vec<FindingGroup> {
    let causes = findings.clone().filter(|(_, finding)| finding.caused_by.is_none());

    let to_group = |causes: Vec<(usize, &Finding)>| {
        let is_explained = |(_, finding): &(usize, &Finding)| {
            causes.iter().any(|(position, _)| finding.caused_by == Some(*position))
        };
        let symptoms = partition(findings.clone().filter(is_explained));

        let has_details = causes.len() > 1 && causes.iter().any(|(_, cause)| says_more(cause));
        let details = causes.iter().filter(|_| has_details).map(|(_, cause)| cause.text.clone());
        Some(FindingGroup {
            cause: merge(&causes)?,
            details: details.collect(),
            symptoms: symptoms.iter().filter_map(|equal| merge(equal)).collect(),
        })
    };
    partition(causes).into_iter().filter_map(to_group).collect()
}

/// Whether the text has details, such as a height, that the summary lacks.
fn says_more(finding: &Finding) -> bool {
    finding.summary.as_ref().is_some_and(|summary| !finding.text.ends_with(summary))
}

/// Collects the findings that differ only in their chain.
fn partition<'f>(
    findings: impl Iterator<Item = (usize, &'f Finding)>,
) -> Vec<Vec<(usize, &'f Finding)>> {
    fn key(finding: &Finding) -> Option<(&Code, Level, Option<u16>, &String)> {
        Some((&finding.code, finding.level, finding.member, finding.summary.as_ref()?))
    }

    let mut sets: Vec<Vec<(usize, &Finding)>> = Vec::new();
    for entry @ (_, finding) in findings {
        let is_equal = |set: &&mut Vec<(usize, &Finding)>| {
            key(finding).is_some() && set.first().and_then(|(_, first)| key(first)) == key(finding)
        };
        match sets.iter_mut().find(is_equal) {
            Some(set) => set.push(entry),
            None => sets.push(vec![entry]),
        }
    }
    sets
}

/// Merges equal findings into one that names all their chains.
fn merge(equal: &[(usize, &Finding)]) -> Option<Finding> {
    let all = || equal.iter().map(|(_, finding)| *finding);
    let first = all().next()?;
    let mut chains: Vec<&str> = all().filter_map(|finding| finding.chain_id.as_deref()).collect();
    chains.dedup();
    let ([chain, _, ..], Some(summary)) = (chains.as_slice(), &first.summary) else {
        return Some(first.clone());
    };

    let remedy = if all().all(|finding| finding.remedy == first.remedy) {
        first.remedy.clone()
    } else {
        format!("for chain {chain}, and likewise for the others, {}", first.remedy)
    };
    Some(Finding {
        chain_id: None,
        text: format!("{}: {summary}", name_chains(&chains)),
        remedy,
        since: all().map(|finding| finding.since).min()?,
        missed_votes: all().map(|finding| finding.missed_votes).fold(0, u64::saturating_add),
        ..first.clone()
    })
}

impl FindingGroup {
    /// One indented line for each symptom.
    pub fn symptom_lines(&self) -> String {
        let line = |symptom: &Finding| format!("  as a result: {}\n", symptom.text);
        self.symptoms.iter().map(line).collect()
    }
}

impl fmt::Display for FindingGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cause.fmt(f)
    }
}
