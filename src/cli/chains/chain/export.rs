//! `chain export`: hands a key over and writes its final state for the next signer.

use std::path::PathBuf;

use cosigner_engine::key_state::{Command, Conclusion, Request};
use cosigner_home::Home;
use cosigner_home::commands::state::{chosen_key, describe_hrs};

use super::remove::{finish, is_configured};
use crate::cli::address::chain_id;
use crate::cli::chains::request::{Client, unexpected_reply};
use crate::cli::common::files::Output;
use crate::cli::common::rpc::chosen_rpc;
use crate::cli::common::script::is_json;
use crate::cli::common::shared_key::KeyUses;
use crate::cli::{Failure, Outcome, note};
use crate::fs::shell_quote;
use crate::types::ChainId;

/// Stop signing for a chain and export its final state for the next signer
///
/// Waits for the approvals, hands the key over on every cosigner, and writes their highest state as
/// a CometBFT `priv_validator_state.json`. All cosigners must be online. The file is written only
/// when no cosigner can sign any more, so the next signer may start as soon as this command
/// succeeds. If the command is interrupted, run it again.
///
/// Always write to a new file, never over a node's state file. To reactivate the chain on these
/// cosigners, use `cosigner begin`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner chain export --chain-id cosmoshub-4 --remove > state.json

Exit codes: 0 the next signer may start; 1 a cosigner is not responding, or approvals are missing;
3 these cosigners do not have the final state, the file has other content, or you answered no.")]
pub(in crate::cli) struct Args {
    /// Chain ID; optional if the home directory has only one chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Write to this new file (permissions 0600) instead of standard output (-)
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Also remove the chain from all cosigners, as `cosigner chain remove` does
    #[arg(long)]
    remove: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let (chain, key) = chosen_key(home, args.chain_id.as_ref())?;
    KeyUses::from_home(home).warn_of_export(&chain, key.id());
    let out = Output::new(args.out.as_deref())?;
    let request = Request {
        rpc: chosen_rpc(home, &chain, &[])?,
        ..Request::new(chain.clone(), Command::Export { shows_warnings: !is_json() })
    };

    let client = Client { out: Some(&out), ..Client::new(home) };
    let (hrs, state_file) = match client.send(request)? {
        Conclusion::Exported { last, state_file } => (last, state_file),
        Conclusion::Pending(text) => return out.print(&text).map(|()| Outcome::Pending),
        Conclusion::Changed(_) | Conclusion::Unchanged(_) | Conclusion::PartlyRemoved(_) => {
            return Err(unexpected_reply());
        }
    };

    let is_written = state_file.is_none();
    if let Some(text) = state_file {
        out.write(text.as_bytes())?;
    }
    note(format_args!("chain {chain} is handed over on all cosigners, at {}.", describe_hrs(hrs)));

    // The state file is valid even if the removal fails, so a failure is only a warning.
    if args.remove && (!is_written || is_configured(home, &chain)?) {
        match finish(home, &chain) {
            Ok(None) => note(format_args!("chain {chain} was removed from all cosigners")),
            Ok(Some(text)) => note(format_args!("WARNING: {}", text.trim_end())),
            Err(Failure { message, .. }) => note(format_args!("WARNING: {message}")),
        }
    }

    // A script installs the state on a change, so only a newly written state counts as one.
    if is_written {
        note(format_args!("The file already has this state. Never copy it over a later one."));
        return Ok(Outcome::Unchanged);
    }
    if args.remove {
        note(format_args!("The next signer may start now, with this state file."));
    } else {
        note(format_args!(
            "The next signer may start now, with this state file. If it is a remote signer, first \
             run `cosigner chain remove --chain-id {chain}`. Until then, these cosigners compete \
             with it for the connection to the node.",
            chain = shell_quote(&chain)
        ));
    }
    Ok(Outcome::Changed)
}
