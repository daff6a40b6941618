//! `resume`: reactivates a suspended key, or removes the ceiling of a paused chain.

use cosigner_engine::chain::RpcUrl;
use cosigner_engine::key_state::{Command, Request, SignedSince};
use cosigner_home::Home;
use cosigner_home::commands::state::chosen_key;

use crate::cli::address::chain_id;
use crate::cli::chains::request::{Client, RepeatArgs};
use crate::cli::common::rpc::{UrlParser, chosen_rpc};
use crate::cli::common::values::parse_height;
use crate::cli::{Failure, Outcome};
use crate::types::{ChainId, Height};

/// Resume signing with a suspended or paused key
///
/// Permanently stop every other signer for this chain first. Then run this command on one running
/// cosigner.
///
/// A key is suspended when the chain has a vote from it that the cosigners have no record of.
/// Either another signer is using the key, or the cosigners' state was rolled back. The command
/// waits for five new blocks in a row without a vote from the validator. It then resumes the key on
/// all cosigners, above the height that is being decided.
///
/// For a paused chain, the command removes the ceiling in the same way, once the threshold number
/// of operators have approved. If no other signer has used the key since the pause, use
/// --no-other-signer to skip the wait.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner resume --home /var/lib/cosigner
  cosigner resume --chain-id cosmoshub-4 --height 21000010
  cosigner resume --chain-id cosmoshub-4 --no-other-signer

Exit codes: 0 resumed, approved or already signing; 1 the cosigner or the RPC is not responding, or
too few cosigners resumed; 2 the key is staged or handed over; 3 the chain contradicts --height or
--no-other-signer, the command may be meant for an earlier occasion, or you did not confirm.")]
pub(in crate::cli) struct Args {
    /// Select the chain (optional if the home directory has only one)
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Resume above this height, which must have no block yet, without waiting for new blocks. Use
    /// it only in a halt that can end without your vote, because the key signs nothing at H
    #[arg(long, value_name = "H", value_parser = parse_height)]
    height: Option<Height>,
    /// Resume a paused chain from its watermark. Use only if no other signer has used the key
    /// since the pause. Needs no RPC, and works in a chain halt
    #[arg(long, conflicts_with = "height")]
    no_other_signer: bool,
    /// Query the chain at this node RPC URL (repeatable) [default: `rpc` in cosigner.toml]
    #[arg(long, value_name = "URL", value_parser = UrlParser)]
    rpc: Vec<RpcUrl>,
    #[command(flatten)]
    repeat: RepeatArgs,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let (chain, _) = chosen_key(home, args.chain_id.as_ref())?;
    let since = match args.height {
        Some(height) => SignedSince::UpTo(height.get()),
        None if args.no_other_signer => SignedSince::Nothing,
        None => SignedSince::Unknown,
    };
    Client::new(home).run(Request {
        rpc: chosen_rpc(home, &chain, &args.rpc)?,
        stopped_at: args.repeat.stopped_at(args.height.is_some())?,
        ..Request::new(chain, Command::Resume(since))
    })
}
