//! `state reset`: erases the watermark for a test network that is restarting. No other command
//! lowers a watermark (I2).
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use cosigner_core::types::ChainId;
use cosigner_core::watermark::{KeyEvent, Refusal, peek, transition};

use super::StoppedHome;
use super::describe::describe_hrs;
use super::disk::{admit_repair, check_not_recovered};
use super::select::select_key;
use crate::failure::Failure;

/// The watermark that a reset erases.
pub struct ErasedWatermark {
    pub description: String,
    /// A reset activates an inactive key.
    pub is_inactive: bool,
}

/// Erases the watermark and the replicated signatures, if the operator confirms it.
pub fn reset(
    stopped: StoppedHome<'_>,
    chain: &ChainId,
    confirm: impl FnOnce(&ErasedWatermark) -> Result<(), Failure>,
) -> Result<ErasedWatermark, Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    let (chain, key) = select_key(locked, Some(chain))?;
    check_not_recovered(stopped, chain, &key.id())?;
    let dir = home.watermarks();
    let id = key.id();

    let stored = peek(&dir, chain, &id);
    let current_record = stored.as_ref().ok().map(|stored| &stored.record);
    let next = match transition(current_record, KeyEvent::Reset, home.now()) {
        Err(Refusal::Staged) => {
            return Err(Failure::refused(format!(
                "chain {chain}: there is nothing to reset, because the key is staged and has not \
                 signed here. It stays staged on the new network until you run `cosigner begin`"
            )));
        }
        next if current_record.is_none() => admit_repair(home, chain, id)?.replacement(next?),
        next => next?,
    };

    let is_inactive = current_record.is_some_and(|record| !record.state().is_active());
    let description = match stored {
        Ok(stored) => describe_hrs(stored.record.hrs()),
        Err(error) => error.fault.to_string(),
    };
    let erased = ErasedWatermark { description, is_inactive };
    confirm(&erased)?;

    let disk = stopped.open_disk()?;
    if let Some(state) = &locked.state {
        // Delete the replicated signatures first, so that a reset watermark never coexists with
        // them.
        stopped.host.remove_signatures(state, chain, &id).map_err(|error| {
            Failure::failed(format!(
                "cannot delete the replicated signatures: {error}. Nothing was reset"
            ))
        })?;
    }
    disk.reset(chain, &id, &next)?;
    Ok(erased)
}
