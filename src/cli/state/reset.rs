//! `state reset`.

use super::{confirm, key_of, now, open_disk, words};
use crate::cli::Failure;
use crate::cli::address::chain_id;
use crate::home::{Home, take_state};
use crate::raft::forget_in;
use crate::types::ChainId;
use crate::watermark::{Event, Refusal, peek, transition};

/// Forget what was signed, for a test network that starts again from its first block
///
/// The key can then sign heights that it has signed before. On a chain that continues this is a
/// double sign, and the validator is slashed and tombstoned. So the command asks for the chain id on
/// standard input; any other answer changes nothing.
///
/// In a cluster: stop all cosigners, reset all of them, then start them. One that was not reset
/// keeps its old watermark. The ceiling is removed, too, and a chain that was handed over is taken back: no other signer
/// may have the key in the new network. A key that waits for `cosigner begin` is not reset.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner state reset --home /var/lib/cosigner --chain-id devnet-1

Never use it for a chain that continues: there, `cosigner state raise` repairs a damaged watermark.")]
pub(in crate::cli) struct Args {
    /// The chain that starts again
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
}

const TAKES_BACK: &str = "THIS CHAIN WAS HANDED OVER, and a reset takes it back. If another signer has the key, both sign in the new \
     network: stop that one for good first.\n";

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let taken = take_state(home)?;
    let (chain, key) = key_of(&taken, Some(&args.chain_id))?;
    let (dir, id) = (home.watermarks(), key.id());
    let stored = peek(&dir, chain, &id);
    let own = stored.as_ref().ok().map(|stored| &stored.record);
    let next = match transition(own, Event::Reset, now()) {
        Err(Refusal::Staged) => {
            return Err(Failure::refused(format!(
                "chain {chain}: this key waits for `cosigner begin`, and has signed nothing here: there is nothing to reset. It goes on \
                 waiting in the new network"
            )));
        }
        next => next?,
    };
    let elsewhere = if own.is_some_and(|own| !own.state().is_active()) { TAKES_BACK } else { "" };
    let before = match stored {
        Ok(stored) => words(stored.record.hrs()),
        Err(error) => error.fault.to_string(),
    };
    let others = if taken.settings.node.is_some() {
        "All cosigners of this cluster must be stopped now, and all must be reset before any is started.\n"
    } else {
        ""
    };
    confirm(
        format_args!(
            "chain {chain}: {before}\n\
         After a reset this key can sign every height again, those too that it has signed before.\n\
         On a chain that goes on this is a double sign: the validator is permanently tombstoned.\n\
         Only for a test network that starts again from its first block.\n\
         {elsewhere}{others}\
         Type the chain id to go on: "
        ),
        chain.as_str(),
    )?;
    let disk = open_disk(home, &taken)?;
    if let Some(state) = &taken.state {
        // First, so that a watermark that begins anew never stands beside what Raft remembers.
        forget_in(state, chain, &id).map_err(|why| {
            Failure::failed(format!(
                "the replicated signatures cannot be forgotten, so nothing was reset: {why}"
            ))
        })?;
    }
    disk.reset(chain, &id, &next)?;
    crate::cli::print(&format!(
        "chain {chain}: never signed, without a ceiling: the first signature may be at any height\n\
         before: {before}\n"
    ))
}
