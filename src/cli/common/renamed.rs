//! After `chain rename`, two chain IDs have the same key. This module warns when a command, such as
//! a reshare, affects the shares of only one of them.

use crate::cli::warn;
use crate::types::{ChainId, Cluster};

/// Warns of each other chain with the split key of `chain`, because its shares can sign for both.
/// `consequence` ends the warning.
pub(in crate::cli) fn warn_of_shared_key(list: &Cluster, chain: &ChainId, consequence: &str) {
    let Some(own) = list.keys().get(chain).filter(|key| key.threshold.is_some()) else { return };
    let same_key =
        list.keys().values().filter(|key| key.chain != *chain && key.public_key == own.public_key);
    let warnings = same_key.map(|other| {
        format!("chains {chain} and {} have the same key. {consequence}", other.chain)
    });
    warn(&warnings.collect::<Vec<_>>());
}
