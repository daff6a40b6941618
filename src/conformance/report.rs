//! What a run has seen, as a table and as JSON.

use std::fmt;

use serde::Serialize;

use super::rules::Rule;
use crate::types::{ChainId, printable};

/// A signer's own words are cut here, in bytes.
const LONGEST_SEEN: usize = 600;

/// What is seen of the rules after one that has ended the run.
pub(super) const AFTER_THE_END: &str = "the run ended before this check";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Passed,
    Failed,
    NotAsked,
}

#[derive(Debug, Serialize)]
pub struct Line {
    pub rule: &'static str,
    pub verdict: Verdict,
    pub seen: String,
    pub why: &'static str,
    pub source: &'static str,
}

#[derive(Debug, Serialize)]
pub struct Report {
    pub chain_id: String,
    /// Its address, in hexadecimal.
    pub key: String,
    /// The run has ended early, because the signer may be one of a real chain.
    #[serde(rename = "refused")]
    pub was_refused: bool,
    pub rules: Vec<Line>,
}

impl Report {
    pub(super) fn new(chain: &ChainId, key: &[u8; 20]) -> Self {
        Self {
            chain_id: chain.to_string(),
            key: hex::encode_upper(key),
            was_refused: false,
            rules: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, rule: &Rule, verdict: Verdict, seen: String) {
        let seen = printable(&seen, LONGEST_SEEN);
        self.rules.push(Line {
            rule: rule.name,
            verdict,
            seen,
            why: rule.why,
            source: rule.source,
        });
    }

    pub fn count(&self, verdict: Verdict) -> usize {
        self.rules.iter().filter(|line| line.verdict == verdict).count()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Passed => "passed",
            Self::Failed => "FAILED",
            Self::NotAsked => "not asked",
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Line { rule, verdict, seen, why, source } in
            self.rules.iter().filter(|line| line.seen != AFTER_THE_END)
        {
            writeln!(f, "{rule:<22}{verdict:<11}{seen}\n{:<33}why: {why} ({source})", "")?;
        }
        let [passed, failed, not_asked] =
            [Verdict::Passed, Verdict::Failed, Verdict::NotAsked].map(|it| self.count(it));
        writeln!(f, "\n{passed} passed, {failed} failed, {not_asked} not asked")
    }
}
