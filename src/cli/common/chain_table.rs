//! Formats the table of chains, with one row for each chain.

use std::fmt::{self, Display, Formatter};

use cosigner_monitor::{ChainRow, Level};

const HEADINGS: [&str; 7] = ["CHAIN", "KEY", "HEIGHT", "CAN SIGN", "NODE", "MISSED", "FINDINGS"];

pub(in crate::cli) struct ChainTable<'r>(pub(in crate::cli) &'r [ChainRow]);

impl Display for ChainTable<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let rows: Vec<[String; 7]> =
            [HEADINGS.map(str::to_owned)].into_iter().chain(self.0.iter().map(cells)).collect();

        let mut widths = [0; 7];
        for row in &rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }

        for row in &rows {
            let padded: Vec<String> =
                row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
            writeln!(out, "{}", padded.join("  ").trim_end())?;
        }
        Ok(())
    }
}

fn cells(row: &ChainRow) -> [String; 7] {
    let causes = row.causes.join(", ");
    let findings = match row.level {
        Level::Well => "-".to_owned(),
        Level::Warning => format!("warning: {causes}"),
        Level::Problem => format!("PROBLEM: {causes}"),
    };
    let allowance = row.standing.and_then(|standing| standing.describe_misses());
    [
        row.chain_id.clone(),
        row.state.clone(),
        row.height.map_or_else(|| "-".to_owned(), |height| height.to_string()),
        format!("{}, need {}", row.able, row.threshold),
        if row.node_connected { "connected" } else { "-" }.to_owned(),
        allowance.unwrap_or_else(|| format!("{} of {}", row.missed_votes, row.votes)),
        findings,
    ]
}
