//! Diagnoses problems with a machine, a home directory and its cluster, either before the first
//! start or while the cosigner is running.
//!
//! The checks are read-only, except that the disk check writes a temporary file in `state/`. No
//! check returns an error: anything that cannot be checked becomes a finding too.

mod chain;
mod check;
mod cluster;
mod disk;
mod machine;
mod signer_port;
mod standing;

use cosigner_monitor::Code;
use serde::Serialize;

pub use chain::compare_with_chain;
pub use check::Check;
pub use cluster::{check_status, reach_members, refusing_members};
pub use disk::check_disk;
pub use machine::{check_machine, lock_holder};
pub use signer_port::{StagedNode, VerifiedRelay, reach_nodes};
pub use standing::{check_staged_key, check_standing, read_standing, unreadable_standing};

/// The severity of a finding, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Votes are being lost, or will be.
    Problem,
    /// Votes are being signed, but something is missing or unknown.
    Warning,
    /// The check passed.
    Ok,
}

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub level: Level,
    pub check: Check,
    /// The code of a finding that the running cosigner has reported.
    #[serde(rename = "word", skip_serializing_if = "Option::is_none")]
    pub code: Option<Code>,
    pub text: String,
    /// Absent if no action is needed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay: Option<VerifiedRelay>,
}

impl Finding {
    pub fn ok(check: Check, text: impl Into<String>) -> Self {
        Self { level: Level::Ok, check, code: None, text: text.into(), remedy: None, relay: None }
    }

    pub fn warning(check: Check, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { level: Level::Warning, remedy: Some(remedy.into()), ..Self::ok(check, text) }
    }

    pub fn problem(check: Check, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { level: Level::Problem, remedy: Some(remedy.into()), ..Self::ok(check, text) }
    }
}
