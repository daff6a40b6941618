//! `chain`: the commands for one chain of a running cosigner.

mod export;
mod pause;
mod remove;
mod rename;

use cosigner_home::Home;

use crate::cli::chains::resume;
use crate::cli::common::chain_table::ChainTable;
use crate::cli::common::running::{RunningArgs, StatusClient};
use crate::cli::{Failure, Outcome, print};

/// List, pause, resume, export, rename or remove chains
///
/// Run a command on one cosigner, then run `cosigner approve` on the others within 10 minutes. The
/// command takes effect on all cosigners once the approvals reach the threshold. A standalone
/// signer needs no further approval. Other chains keep signing.
///
/// In a script, run the same command on each cosigner instead of `cosigner approve`.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  cosigner chain list
  cosigner chain pause --chain-id cosmoshub-4 --at-height 21000000
  cosigner chain export --chain-id cosmoshub-4 --remove > state.json")]
pub(in crate::cli) enum ChainCommand {
    List(ListArgs),
    Pause(pause::Args),
    #[command(after_help = "\
Example:
  cosigner chain resume --chain-id cosmoshub-4

This is the same command as `cosigner resume`.")]
    Resume(resume::Args),
    Export(export::Args),
    Rename(rename::Args),
    Remove(remove::Args),
}

/// List the chains, with problems first
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  cosigner chain list")]
pub(in crate::cli) struct ListArgs {
    /// Print the rows as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    running: RunningArgs,
}

pub(in crate::cli) fn run(home: &Home, command: &ChainCommand) -> Result<Outcome, Failure> {
    match command {
        ChainCommand::List(args) => list(home, args).map(crate::cli::read_only),
        ChainCommand::Pause(args) => pause::run(home, args),
        ChainCommand::Resume(args) => resume::run(home, args),
        ChainCommand::Export(args) => export::run(home, args),
        ChainCommand::Rename(args) => rename::run(home, args),
        ChainCommand::Remove(args) => remove::run(home, args),
    }
}

fn list(home: &Home, args: &ListArgs) -> Result<(), Failure> {
    let status = StatusClient::new(home, &args.running)?.status()?;
    if args.json {
        let rows = serde_json::to_string_pretty(&status.overview).map_err(Failure::failed)?;
        return print(&format!("{rows}\n"));
    }
    print(&ChainTable(&status.overview).to_string())
}
