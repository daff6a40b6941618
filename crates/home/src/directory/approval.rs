//! Stores the membership change that this cosigner's operator has approved, in
//! `state/approved.json`. Only one change can be approved at a time.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use cosigner_core::fs::{read_text, remove_secret, replace_private};
use cosigner_core::types::ChainId;
use cosigner_engine::custody::Change;
use serde::{Deserialize, Serialize};

use super::Home;

/// Pairs of a chain and the address of a node.
pub type NodeAddresses = BTreeSet<(ChainId, String)>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Approval {
    pub change: Change,
    /// Whether `join` wrote this approval and the cosigner has never been started.
    pub is_before_first_start: bool,
    /// The nodes that a new cosigner dials as soon as it has its shares.
    pub validators: NodeAddresses,
}

fn path(home: &Home) -> PathBuf {
    home.state().join("approved.json")
}

/// Returns `None` if there is no approval or the file is damaged. The operator is then asked again.
pub fn read_approval(home: &Home) -> Option<Approval> {
    serde_json::from_str(&read_text(&path(home)).ok()?).ok()
}

/// Stores an approval, or deletes the stored one if `approval` is `None`.
pub fn write_approval(home: &Home, approval: Option<&Approval>) -> io::Result<()> {
    match approval {
        Some(approval) => replace_private(&path(home), &serde_json::to_vec(approval)?),
        None => remove_secret(&path(home)).map(drop),
    }
}
