//! What is unfit about a machine, a home and its cluster: before the first start, and beside a running node.
//!
//! A check reads, and changes nothing; only the one of the disk writes to a file of its own in `state/`, and removes
//! it. No check fails: what cannot be looked at is a finding, too.

mod chain;
mod cluster;
mod disk;
mod machine;
mod signer_port;

use serde::Serialize;

pub use chain::compare_with_chain;
pub use cluster::{look_at_status, reach_members, refusing_members};
pub use disk::look_at_disk;
pub use machine::{lock_holder, look_at_machine};
pub use signer_port::reach_nodes;

/// How bad a finding is, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Votes are lost, or will be.
    Problem,
    /// Votes are signed, but something is missing or not known.
    Warning,
    /// As it should be.
    Ok,
}

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub level: Level,
    /// What was checked, a word for scripts.
    pub check: &'static str,
    pub text: String,
    /// What to do; absent if nothing has to be done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

impl Finding {
    pub fn ok(check: &'static str, text: impl Into<String>) -> Self {
        Self { level: Level::Ok, check, text: text.into(), remedy: None }
    }

    pub fn warning(
        check: &'static str,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { level: Level::Warning, check, text: text.into(), remedy: Some(remedy.into()) }
    }

    pub fn problem(
        check: &'static str,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { level: Level::Problem, check, text: text.into(), remedy: Some(remedy.into()) }
    }
}
