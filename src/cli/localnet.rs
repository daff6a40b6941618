//! `localnet`.

use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;

use super::Failure;
use crate::localnet::{self, Show};

/// Try it out: a 2-of-3 cluster and a validator on this machine
///
/// Splits a throwaway key among three cosigners, starts them and a small validator that has them sign
/// every block, and prints a line for each block until Ctrl-C. Everything is on loopback and in a
/// temporary directory, and is removed at the end.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner localnet
  cosigner localnet --blocks 20 --kill-leader

\"shares of\" are the cosigners that signed the block's precommit, \"precommit in\" is how long it took them.")]
pub(super) struct Args {
    /// End after N blocks, with a summary
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..1_000_000_000))]
    blocks: Option<u64>,
    /// Time between two blocks, in milliseconds
    #[arg(
        long,
        value_name = "MS",
        default_value_t = 1000,
        value_parser = value_parser!(u64).range(1..1_000_000_000)
    )]
    interval: u64,
    /// Kill the leader (-9) after some blocks, and start it again later
    #[arg(long)]
    kill_leader: bool,
    /// A CometBFT program to run instead of the small validator
    #[arg(long, value_name = "FILE")]
    cometbft: Option<PathBuf>,
}

pub(super) fn run(args: Args) -> Result<(), Failure> {
    let Args { blocks, interval, kill_leader, cometbft } = args;
    let interval = Duration::from_millis(interval);
    localnet::run(&Show { blocks, interval, kill_leader, cometbft }).map_err(Failure::failed)
}
