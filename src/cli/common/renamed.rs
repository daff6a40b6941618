//! Warns of commands that treat only one ID of a renamed key.

use crate::cli::warn;
use crate::types::{ChainId, Cluster};

/// Shares that a command leaves in place under one ID can also sign for the other.
pub(in crate::cli) fn warn_of_shared_key(list: &Cluster, chain: &ChainId, consequence: &str) {
    let Some(own) = list.keys().get(chain).filter(|key| key.threshold.is_some()) else { return };
    let same_key =
        list.keys().values().filter(|key| key.chain != *chain && key.public_key == own.public_key);
    let warnings = same_key.map(|other| {
        format!("chains {chain} and {} have the same key. {consequence}", other.chain)
    });
    warn(&warnings.collect::<Vec<_>>());
}
