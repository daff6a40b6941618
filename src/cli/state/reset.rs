//! `state reset`: erases the watermark for a test network that is restarting. No other command
//! lowers a watermark (I2).
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use cosigner_daemon::raft::remove_settled_signatures;
use cosigner_home::{Home, lock_state};

use super::{confirm, describe_hrs, now, open_disk, select_key};
use crate::cli::address::chain_id;
use crate::cli::{Failure, Outcome};
use crate::types::ChainId;
use crate::watermark::{KeyEvent, Refusal, peek, transition};

/// Erase the watermark of a test network that is restarting from its first block
///
/// WARNING: after a reset, the key can sign heights that it has already signed. On a chain that
/// keeps its existing blocks, that is a double sign, and the validator is slashed and tombstoned.
/// To confirm, type the chain ID on standard input. Any other answer changes nothing.
///
/// In a cluster, stop all cosigners, reset all of them, and only then start them. A cosigner that
/// was not reset keeps its old watermark.
///
/// A reset also removes the ceiling and takes back a chain that was handed over, so no other signer
/// may use the key on the new network. A staged key is not reset.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner state reset --home /var/lib/cosigner --chain-id devnet-1

NEVER reset a chain that keeps its existing blocks. To repair a damaged watermark,
use `cosigner state raise`.")]
pub(in crate::cli) struct Args {
    /// Select the chain to reset
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
}

const ACTIVATION_WARNING: &str = "THIS CHAIN IS HANDED OVER, STAGED OR SUSPENDED, and a reset activates it. \
     If another signer has the key, both would sign on the new network. Stop that signer permanently first.\n";

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let locked = lock_state(home)?;
    let (chain, key) = select_key(&locked, Some(&args.chain_id))?;
    super::check_not_recovered(home, chain, &key.id())?;
    let dir = home.watermarks();
    let id = key.id();

    let stored = peek(&dir, chain, &id);
    let current_record = stored.as_ref().ok().map(|stored| &stored.record);
    let next = match transition(current_record, KeyEvent::Reset, now()) {
        Err(Refusal::Staged) => {
            return Err(Failure::refused(format!(
                "chain {chain}: there is nothing to reset, because the key is staged and has not \
                 signed here. It stays staged on the new network until you run `cosigner begin`"
            )));
        }
        next => next?,
    };

    let activation_warning =
        if current_record.is_some_and(|current_record| !current_record.state().is_active()) {
            ACTIVATION_WARNING
        } else {
            ""
        };
    let before = match stored {
        Ok(stored) => describe_hrs(stored.record.hrs()),
        Err(error) => error.fault.to_string(),
    };
    let cluster_note = if locked.settings.node.is_some() {
        "Stop all cosigners of the cluster now, and reset all of them before you start any.\n"
    } else {
        ""
    };
    confirm(
        format_args!(
            "chain {chain}: {before}\n\
             After a reset, this key can sign any height, including heights that it has already \
             signed.\n\
             On a chain that keeps its existing blocks, that is a DOUBLE SIGN, and the validator \
             is permanently tombstoned.\n\
             {activation_warning}{cluster_note}Is this a test network that is restarting from its first block? \
             Type the chain ID to confirm: "
        ),
        chain.as_str(),
    )?;

    let disk = open_disk(home, &locked)?;
    if let Some(state) = &locked.state {
        // Delete the replicated signatures first, so that a reset watermark never coexists with
        // them.
        remove_settled_signatures(state, chain, &id).map_err(|error| {
            Failure::failed(format!(
                "cannot delete the replicated signatures: {error}. Nothing was reset"
            ))
        })?;
    }
    disk.reset(chain, &id, &next)?;

    Outcome::Changed.report(&format!(
        "chain {chain}: reset to never signed, with no ceiling. The key may now sign at any \
         height\n\
         before: {before}\n"
    ))
}
