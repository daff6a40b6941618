//! `chain pause`: sets the same ceiling for a chain on all running cosigners.

use cosigner_engine::key_state::{Command, Request};
use cosigner_home::Home;
use cosigner_home::commands::state::chosen_key;

use crate::cli::address::chain_id;
use crate::cli::chains::request::Client;
use crate::cli::common::values::parse_height;
use crate::cli::{Failure, Outcome};
use crate::types::{ChainId, Height};

/// Pause signing for a chain, now or after a given height
///
/// Sets the same ceiling (max height) on all running cosigners. The ceiling survives restarts until
/// `cosigner resume` removes it. Once the ceiling is reached, `cosigner status` shows the chain as
/// paused, with the finding `ceiling_reached`. The cosigners stay ready.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner chain pause --chain-id cosmoshub-4 --at-height 21000000
  cosigner chain pause --chain-id cosmoshub-4

Exit codes: 0 approved or paused; 1 too few cosigners have the ceiling; 2 the key is not active;
3 a later height has already been signed, or you answered no.")]
pub(in crate::cli) struct Args {
    /// Chain ID; optional if the home directory has only one chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// The last height to sign [default: the current height plus one]
    #[arg(long, value_name = "H", value_parser = parse_height)]
    at_height: Option<Height>,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let (chain, _) = chosen_key(home, args.chain_id.as_ref())?;
    Client::new(home).run(Request::new(chain, Command::Pause(args.at_height.map(Height::get))))
}
