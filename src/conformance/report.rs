//! The results of a run, as a table and as JSON.

use std::fmt;

use serde::Serialize;

use super::rules::Rule;
use crate::types::{ChainId, printable};

/// The limit for an observation, which may quote the signer's own text.
const MAX_OBSERVATION_BYTES: usize = 600;

/// The observation for rules that were skipped because the run ended early.
pub(super) const RUN_ENDED_EARLY: &str = "the run ended before this check";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleVerdict {
    Passed,
    Failed,
    NotAsked,
}

#[derive(Debug, Serialize)]
pub struct RuleResult {
    pub rule: &'static str,
    pub verdict: RuleVerdict,
    /// What the check observed.
    pub seen: String,
    pub why: &'static str,
    pub source: &'static str,
}

#[derive(Debug, Serialize)]
pub struct Report {
    pub chain_id: String,
    /// The key's address, in hexadecimal.
    pub key: String,
    /// The run ended early, because the signer may belong to a real chain.
    #[serde(rename = "refused")]
    pub was_refused: bool,
    pub rules: Vec<RuleResult>,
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

    pub(super) fn add(&mut self, rule: &Rule, verdict: RuleVerdict, seen: String) {
        let seen = printable(&seen, MAX_OBSERVATION_BYTES);
        self.rules.push(RuleResult {
            rule: rule.name,
            verdict,
            seen,
            why: rule.rationale,
            source: rule.source,
        });
    }

    pub fn count(&self, verdict: RuleVerdict) -> usize {
        self.rules.iter().filter(|result| result.verdict == verdict).count()
    }
}

impl fmt::Display for RuleVerdict {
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
        for RuleResult { rule, verdict, seen, why, source } in
            self.rules.iter().filter(|result| result.seen != RUN_ENDED_EARLY)
        {
            writeln!(f, "{rule:<22}{verdict:<11}{seen}\n{:<33}why: {why} ({source})", "")?;
        }

        let [passed, failed, not_asked] =
            [RuleVerdict::Passed, RuleVerdict::Failed, RuleVerdict::NotAsked]
                .map(|verdict| self.count(verdict));
        writeln!(f, "\n{passed} passed, {failed} failed, {not_asked} not asked")
    }
}
