//! `state raise`: the arguments, the prompt and the report. [`raise`] decides and writes.

use cosigner_daemon::commands::stopped_home;
use cosigner_home::Home;
use cosigner_home::commands::state::{Raise, raise};
use cosigner_home::load::lock_state;

use super::{
    OTHER_SIGNER_WARNING, SET_CEILING_NOTE, STATE_RECOVERY_NOTE, TAKEN_BACK_WARNING, confirm, now,
    parse_height,
};
use crate::cli::address::chain_id;
use crate::cli::common::script::is_interactive;
use crate::cli::{Failure, Outcome, note};
use crate::types::{ChainId, Height};
use crate::watermark::{FileCondition, Record};

/// Raise the watermark to a height, or repair a damaged watermark
///
/// The cosigner signs nothing at or below H, and signs again as soon as the chain passes H. This
/// cannot be undone. The watermark only goes up, so H must be above it. A damaged watermark does
/// not show what was signed last, so repair it with a height that the chain has not reached.
///
/// Raise every cosigner of a cluster to the same height. A cosigner left at a lower height keeps
/// signing below H, and the others do not sign with it until the chain passes H.
///
/// WARNING: this command also takes back a chain that was handed over to another signer.
/// Permanently stop that signer first. The command asks for confirmation only on a terminal.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner state raise --home /var/lib/cosigner --chain-id cosmoshub-4 --height 21000000

Stop the cosigner first. `cosigner state show` prints its watermark.")]
pub(in crate::cli) struct Args {
    /// Select the chain (optional if the home directory has only one)
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Sign nothing at or below this height, in any round
    #[arg(long, value_name = "H", value_parser = parse_height)]
    height: Height,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let locked = lock_state(home)?;
    let stopped = stopped_home(home, &locked, note);
    let height = args.height;
    let (chain, raised) = raise(stopped, args.chain_id.as_ref(), height, confirm_activation)?;
    let Some(Raise { before, file, stays_inactive, activates_key }) = raised else {
        return super::unchanged_watermark(&chain, &Record::floor(height, now()));
    };

    let resume_note = format!("This cosigner signs again once the chain passes height {height}.");
    let outcome = match (stays_inactive, activates_key) {
        (true, _) => STILL_INACTIVE_NOTE.to_owned(),
        (_, true) => format!("{TAKEN_BACK_WARNING}\n{resume_note}"),
        _ if file != FileCondition::Current => {
            format!("{OTHER_SIGNER_WARNING}\n{resume_note}")
        }
        _ => resume_note,
    };

    // Only a standalone signer has no state database.
    let next_steps = match locked.state {
        None => format!("\n{SET_CEILING_NOTE}"),
        Some(_) if stays_inactive => {
            format!(" Do not change the other cosigners.\n{STATE_RECOVERY_NOTE}")
        }
        Some(_) => {
            format!(" Also raise the other cosigners to height {height}.\n{STATE_RECOVERY_NOTE}")
        }
    };
    Outcome::Changed.report(&format!(
        "chain {chain}: this cosigner will sign nothing at or below height {height}, in any round\n\
         before: {before}\n\
         {outcome}{next_steps}"
    ))
}

fn confirm_activation(chain: &ChainId) -> Result<(), Failure> {
    if !is_interactive() {
        return Ok(());
    }

    let warning = "is not active here (handed over, staged or suspended), and this command \
         activates it.\n\
         If both signers run, the validator can DOUBLE SIGN";
    confirm(
        format_args!(
            "Chain {chain} {warning}.\n\
             Is the other signer permanently stopped? Type the chain ID to confirm: "
        ),
        chain.as_str(),
    )
}

const STILL_INACTIVE_NOTE: &str = "The watermark was raised, but the key is still not active, because \
     another signer may have it. To activate it, stop that signer permanently. Then run this \
     command again with a height that the chain has not reached by then.";
