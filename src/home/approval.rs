//! The change that the operator of this member has approved: `state/approved.json`. There is one place, for one change.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Home;
use crate::custody::Change;
use crate::fs::{read_text, remove_secret, replace_private};
use crate::types::ChainId;

/// Chains, each with the address of a validator.
pub type Validators = BTreeSet<(ChainId, String)>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Approval {
    pub change: Change,
    /// `join` has written it, and the home has never been started.
    pub is_before_first_start: bool,
    /// What a new machine dials as soon as it has its shares.
    pub validators: Validators,
}

fn path(home: &Home) -> PathBuf {
    home.state().join("approved.json")
}

/// `None` also if the file is damaged: the operator is asked again then.
pub fn read_approval(home: &Home) -> Option<Approval> {
    serde_json::from_str(&read_text(&path(home)).ok()?).ok()
}

/// Stores an approval, or that there is none.
pub fn write_approval(home: &Home, approval: Option<&Approval>) -> io::Result<()> {
    match approval {
        Some(approval) => replace_private(&path(home), &serde_json::to_vec(approval)?),
        None => remove_secret(&path(home)).map(drop),
    }
}
