//! One row for each chain, for `status`, `chain list` and the status page.

use std::cmp::Reverse;

use super::status::{ChainRow, ChainStatus, Finding, Level};
use super::view::View;

/// The chains with the worst findings come first.
pub(super) fn overview(view: &View) -> Vec<ChainRow> {
    let chains = view.own().into_iter().flat_map(|own| &own.chains);
    let mut rows: Vec<ChainRow> = chains.map(|chain| row(view, chain)).collect();
    rows.sort_by_key(|row| Reverse(row.level));
    rows
}

fn row(view: &View, chain: &ChainStatus) -> ChainRow {
    // A cluster-wide problem stops every chain. Cluster-wide warnings are omitted, because they
    // would only repeat in every row.
    let affects_chain = |finding: &&Finding| match &finding.chain_id {
        Some(id) => *id == chain.id,
        None => finding.level == Level::Problem,
    };
    let findings = view.findings.iter().filter(affects_chain);
    let mut codes: Vec<_> = findings.clone().map(|finding| finding.code.clone()).collect();
    codes.dedup();

    let has_signed = view.chain_statuses(&chain.id).filter(|(_, status)| !status.is_staged());
    let heights = has_signed.filter_map(|(_, status)| Some(status.watermark?.height));
    let mut nodes = view.statuses().flat_map(|status| &status.validators);
    let votes = view.votes.get(&chain.id).into_iter().flatten().filter(|vote| vote.is_known());

    ChainRow {
        chain_id: chain.id.clone(),
        level: findings.map(|finding| finding.level).max().unwrap_or_default(),
        findings: codes,
        state: chain.state().to_string(),
        height: heights.max(),
        able: chain.able.len(),
        threshold: chain.threshold,
        node_connected: nodes.any(|node| node.chain_id == chain.id && node.connected),
        votes: votes.clone().count(),
        missed_votes: votes.filter(|vote| vote.missed).count(),
    }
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
        let votes = vec![vote(1, "signed"), vote(2, "forgotten"), vote(3, "never_asked")];

        let rows = overview(&view(vec![own], votes));
        let summary: Vec<_> =
            rows.iter().map(|row| (row.chain_id.as_str(), row.votes, row.missed_votes)).collect();
        assert_eq!(summary, [("c", 2, 1), ("a", 0, 0)]);
        assert_eq!(rows[0].findings, ["votes_missed".into()]);
        assert_eq!(rows[1].level, Level::Well);
    }
}
