//! The flags with which a key is added to a cluster that has been through a cluster recovery.

use cosigner_core::added_key::KeyOrigin;
use cosigner_home::Home;
use cosigner_monitor::recovery_advice;

use crate::cli::note;
use crate::types::{ChainId, KeyId};
use crate::watermark::peek;

#[derive(Clone, Copy, Debug, clap::Args)]
#[group(id = "origin", multiple = false)]
pub(in crate::cli) struct OriginArgs {
    /// The cluster may have had the key for this chain before this cluster recovery. Any given state
    /// is ignored, and the key signs nothing until `cosigner begin --recovery ID`
    #[arg(long, value_name = "ID")]
    recovery: Option<u64>,
    /// Declare that the cluster never had the key for this chain before this cluster recovery
    #[arg(long, value_name = "ID")]
    new_since_recovery: Option<u64>,
}

impl OriginArgs {
    pub(in crate::cli) fn get(self) -> Option<KeyOrigin> {
        self.recovery.map(KeyOrigin::LostIn).or(self.new_since_recovery.map(KeyOrigin::NewSince))
    }
}

/// How to activate a key, if a cluster recovery has stopped it.
pub(in crate::cli) fn advice_if_recovered(
    home: &Home,
    chain: &ChainId,
    key: &KeyId,
) -> Option<String> {
    let stop = peek(&home.watermarks(), chain, key).ok()?.record.recovery_stop()?;
    Some(recovery_advice(chain.as_str(), stop))
}

/// Says how to activate an added key that a cluster recovery has stopped.
pub(in crate::cli) fn note_recovery_stop(home: &Home, chain: &ChainId, key: &KeyId) {
    if let Some(advice) = advice_if_recovered(home, chain, key) {
        note(format_args!("chain {chain} is not signing yet: {advice}"));
    }
}
