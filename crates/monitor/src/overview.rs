//! One row for each chain, for `status`, `chain list` and the status page.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use cosigner_engine::code::in_words;

use super::status::{ChainRow, ChainStatus, Code, Finding, Level, Status, VoteOutcome};
use super::view::View;

impl View {
    /// Returns this cosigner's status, with the findings, the overview and the cluster's standings
    /// filled in.
    pub fn into_status(mut self) -> Option<Status> {
        let overview = overview(&self);
        let mut own = self.members.remove(&self.me)?.ok()?;
        for chain in &mut own.chains {
            chain.standing = overview.iter().find(|row| row.chain_id == chain.id)?.standing;
            chain.standing_error.take_if(|_| chain.standing.is_some());
        }
        Some(Status { findings: self.findings, overview, ..own })
    }
}

/// The chains with the worst findings come first.
pub(crate) fn overview(view: &View) -> Vec<ChainRow> {
    let chains = view.own().into_iter().flat_map(|own| &own.chains);
    let mut rows: Vec<ChainRow> = chains.map(|chain| row(view, chain)).collect();
    rows.sort_by_key(|row| Reverse(row.level));
    rows
}

/// The state of the cluster in a few words, for the page and for `status`. A validator that is not
/// voting comes before everything else.
pub fn headline(findings: &[Finding], rows: &[ChainRow]) -> String {
    let all = rows.len();
    for (outcome, text) in [
        (VoteOutcome::NotVoting, "The validator is not voting"),
        (VoteOutcome::Unseen, "The validator is not known to be voting"),
    ] {
        match rows.iter().filter(|row| row.outcome.as_ref() == Some(&outcome)).count() {
            0 => {}
            _ if all == 1 => return text.to_owned(),
            count => return format!("{text} on {count} of {all} chains"),
        }
    }

    let failing = rows.iter().filter(|row| row.level == Level::Problem).count();
    let stopped = rows.iter().filter(|row| row.is_stopped).count();
    let signing = rows.iter().filter(|row| !row.is_stopped && row.node_connected).count();

    match findings.first().map_or(Level::Well, |worst| worst.level) {
        Level::Problem if (1..all).contains(&failing) => {
            format!("Votes are not being signed on {failing} of {all} chains")
        }
        Level::Problem => "Votes are not being signed".to_owned(),
        Level::Well if signing == all => "All is well".to_owned(),
        _ if stopped == all => "No chain is active".to_owned(),
        _ if signing == all => "Signing, with warnings".to_owned(),
        _ if signing == 0 => "No node is connected".to_owned(),
        _ => format!("Signing on only {signing} of {all} chains"),
    }
}

fn row(view: &View, chain: &ChainStatus) -> ChainRow {
    // A problem of the whole cluster stops every chain. Other findings without a chain appear only
    // as causes, because they would repeat in every row.
    let affects_chain = |finding: &&Finding| match &finding.chain_id {
        Some(id) => *id == chain.id,
        None => finding.level == Level::Problem && finding.member.is_none(),
    };
    let mut findings: Vec<&Finding> = view.findings.iter().filter(affects_chain).collect();
    findings.sort_by_key(|finding| Reverse(finding.level));

    let standing = view.standing(&chain.id);
    let exclusion = standing.filter(|standing| standing.is_excluded());
    let cause = |finding: &&Finding| {
        let cause = finding.caused_by.and_then(|at| view.findings.get(at)).unwrap_or(finding);
        match (&cause.code, &chain.stopped) {
            (Code::CeilingReached | Code::KeyStaged | Code::KeyRecovered, Some(stop)) => {
                in_words(stop)
            }
            (code @ Code::NotInSet, _) if let Some(standing) = exclusion => {
                format!("{code} ({})", in_words(&standing.state.code()))
            }
            (code, _) => code.to_string(),
        }
    };

    let has_signed = view.chain_statuses(&chain.id).filter(|(_, status)| !status.is_staged());
    let heights = has_signed.filter_map(|(_, status)| Some(status.watermark?.height));
    let votes = view.votes.get(&chain.id).into_iter().flatten().filter(|vote| vote.is_known());

    ChainRow {
        chain_id: chain.id.clone(),
        level: findings.first().map_or(Level::Well, |worst| worst.level),
        findings: distinct(findings.iter().map(|finding| finding.code.clone())),
        causes: distinct(findings.iter().map(cause)),
        state: chain.describe_state(),
        is_stopped: chain.stopped.is_some(),
        outcome: chain.outcome.clone(),
        height: heights.max(),
        able: chain.able.len(),
        threshold: chain.threshold,
        node_connected: view.nodes(&chain.id).any(|(_, node)| node.connected),
        votes: votes.clone().count(),
        missed_votes: votes.filter(|vote| vote.missed).count(),
        standing,
    }
}

/// Drops repetitions, and keeps the order.
fn distinct<T: Ord + Clone>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(item.clone())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::view::tests::{status, view, vote};
    use super::*;

    #[test]
    fn the_chain_with_missed_votes_comes_first_and_unknown_votes_are_not_counted() {
        let mut own = status(1, &[1, 2, 3], &json!({}));
        let quiet = ChainStatus { id: "a".to_owned(), ..own.chains[0].clone() };
        own.chains.insert(0, quiet);
        let votes = (1..).zip(["signed", "forgotten", "absent", "absent", "absent"]);
        let votes = votes.map(|(height, verdict)| vote(height, verdict)).collect();

        let rows = overview(&view(vec![own], votes));
        let summary: Vec<_> =
            rows.iter().map(|row| (row.chain_id.as_str(), row.votes, row.missed_votes)).collect();
        assert_eq!(summary, [("c", 4, 3), ("a", 0, 0)]);
        assert_eq!(rows[0].findings, ["votes_missed".into()]);
        assert_eq!(rows[1].level, Level::Well);
    }
}
