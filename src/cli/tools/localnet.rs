//! `localnet`: runs a demo cluster and node on this machine.

use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;

use crate::cli::Failure;
use crate::localnet::{self, LocalnetOptions};

/// Run a demo 2-of-3 cluster and node on this machine
///
/// Splits a throwaway key among three cosigners, and starts them with a small built-in node that
/// asks them to sign every block. Prints one line per block until you press Ctrl-C. Everything runs
/// on loopback in a temporary directory, which is removed on exit.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner localnet
  cosigner localnet --blocks 20 --kill-leader

The \"signers\" column lists the cosigners that signed the block's precommit, and
\"precommit\" shows how long they took.")]
pub(in crate::cli) struct Args {
    /// Exit after N blocks and print a summary
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..1_000_000_000))]
    blocks: Option<u64>,
    /// Set the time between blocks, in milliseconds
    #[arg(
        long,
        value_name = "MS",
        default_value_t = 1000,
        value_parser = value_parser!(u64).range(1..1_000_000_000)
    )]
    interval: u64,
    /// Kill the leader with SIGKILL after a few blocks, and restart it later
    #[arg(long)]
    kill_leader: bool,
    /// Run this CometBFT binary instead of the built-in node
    #[arg(long, value_name = "FILE")]
    cometbft: Option<PathBuf>,
}

pub(in crate::cli) fn run(args: Args) -> Result<(), Failure> {
    let Args { blocks, interval, kill_leader, cometbft } = args;
    let interval = Duration::from_millis(interval);
    localnet::run(&LocalnetOptions { blocks, interval, kill_leader, cometbft })
        .map_err(Failure::failed)
}
