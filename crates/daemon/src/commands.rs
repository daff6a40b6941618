//! The parts of commands that need Raft, the control socket or the running process. The `state`
//! commands themselves are in [`cosigner_home::commands::state`].

mod approve;
mod launch;

use cosigner_core::types::{ChainId, KeyId};
use cosigner_core::watermark::ledger::RecoveryStop;
use cosigner_engine::protocol::SettledSignature;
use cosigner_home::Home;
use cosigner_home::commands::hooks::Note;
use cosigner_home::commands::state::{Host, StoppedHome};
use cosigner_home::load::LockedState;
use cosigner_home::store::Store;
use cosigner_monitor::{RECOVERED_KEY, recovery_advice};

use crate::raft::{read_settled_signatures, remove_settled_signatures};

pub use approve::verify_change;
pub use launch::launch;

/// Gives the `state` commands a locked home directory, including what Raft has replicated to it.
pub fn stopped_home<'t>(home: &'t Home, locked: &'t LockedState, note: Note) -> StoppedHome<'t> {
    StoppedHome::new(home, locked, &CommandHost, note)
}

/// Explains how to activate a key that a cluster recovery has stopped.
pub fn recovery_hint(chain: &ChainId, stop: RecoveryStop) -> String {
    let advice = recovery_advice(chain.as_str(), stop);
    format!("{RECOVERED_KEY}. Start the cosigners, and {advice}")
}

pub struct CommandHost;

impl Host for CommandHost {
    fn read_signatures(
        &self,
        state: &Store,
        chain: &ChainId,
        key: &KeyId,
    ) -> Result<Vec<SettledSignature>, String> {
        read_settled_signatures(state, chain, key).map_err(|error| error.to_string())
    }

    fn remove_signatures(&self, state: &Store, chain: &ChainId, key: &KeyId) -> Result<(), String> {
        remove_settled_signatures(state, chain, key).map_err(|error| error.to_string())
    }

    fn recovery_hint(&self, chain: &ChainId, stop: RecoveryStop) -> String {
        recovery_hint(chain, stop)
    }
}
