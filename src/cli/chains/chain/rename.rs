//! `chain rename`: adds a chain's key under a new chain ID on all running cosigners.

use cosigner_engine::key_state::{Command, Request};
use cosigner_home::Home;

use crate::cli::address::chain_id;
use crate::cli::chains::request::Client;
use crate::cli::keys::origin::OriginArgs;
use crate::cli::{Failure, Outcome};
use crate::types::ChainId;

/// Carry a chain's key over to a new chain ID
///
/// Use this when a chain restarts under a new ID, at any time before or after its halt. Each
/// cosigner adds the new ID as a staged key, with the old ID's settings and a watermark of its own.
/// The old ID keeps signing. A split key is never reassembled.
///
/// After the halt, `cosigner chain remove` for the old ID passes its nodes to the new one, and
/// `cosigner begin` activates the new one. A cosigner that was offline catches up by itself.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner chain rename --chain-id juno-1 --to juno-2

Exit codes: 0 approved, or a threshold of cosigners and all online ones have the new ID; 1 some do
not serve it yet; 2 the key cannot get this ID; 3 you answered no, or must name a cluster recovery.")]
pub(in crate::cli) struct Args {
    /// The current chain ID
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// The new chain ID
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    to: ChainId,
    #[command(flatten)]
    origin: OriginArgs,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    if args.chain_id == args.to {
        return Err(Failure::usage("--to must differ from --chain-id"));
    }
    let request = Request::new(args.chain_id.clone(), Command::Rename(args.to.clone()));
    Client::new(home).run(Request { origin: args.origin.get(), ..request })
}
