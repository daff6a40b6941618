//! `state reset`: the arguments, the prompt and the report. [`reset`] decides and writes.

use cosigner_daemon::commands::stopped_home;
use cosigner_home::Home;
use cosigner_home::commands::state::{ErasedWatermark, reset};
use cosigner_home::load::{LockedState, lock_state};

use super::confirm;
use crate::cli::address::chain_id;
use crate::cli::{Failure, Outcome, note};
use crate::types::ChainId;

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
    let stopped = stopped_home(home, &locked, note);
    let chain = &args.chain_id;
    let before = reset(stopped, chain, |erased| confirm_reset(&locked, chain, erased))?.description;

    Outcome::Changed.report(&format!(
        "chain {chain}: reset to never signed, with no ceiling. The key may now sign at any \
         height\n\
         before: {before}\n"
    ))
}

fn confirm_reset(
    locked: &LockedState,
    chain: &ChainId,
    erased: &ErasedWatermark,
) -> Result<(), Failure> {
    let before = &erased.description;
    let activation_warning = if erased.is_inactive { ACTIVATION_WARNING } else { "" };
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
    )
}
