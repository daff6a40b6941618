//! `member drop-key`.

use crate::cli::address::chain_id;
use crate::cli::state::confirm;
use crate::cli::{Failure, print};
use crate::config::render_cluster;
use crate::fs::replace;
use crate::home::{Home, list_without_key};
use crate::types::ChainId;

/// Take the key of a chain that has ended out of the member list
///
/// For a whole key, or a split key of which too few shares are left: they cannot be moved, so their holders could never leave. Take the chain out of
/// cosigner.toml and reload first. Then run this on every member, one after the other, each while it is stopped. The share and
/// the watermark stay in the home, but nothing signs with them any more.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member drop-key --home /var/lib/cosigner kava-8

Exit codes: 0 done; 1 the disk failed; 2 the list has no such key, or its chain has not ended; 3 the node runs, or nothing was typed.")]
pub(in crate::cli) struct Args {
    /// The chain
    #[arg(value_name = "CHAIN", value_parser = chain_id)]
    chain: ChainId,
}

pub(super) fn run(home: &Home, Args { chain }: &Args) -> Result<(), Failure> {
    let _lock = home.lock().map_err(Failure::refused)?;
    let next = list_without_key(home, home.cluster()?, chain).map_err(Failure::usage)?;
    confirm(
        format_args!(
            "This cluster will never sign with the key of chain {chain} again. Type the chain id to go on: "
        ),
        chain.as_str(),
    )?;
    let path = home.cluster_toml();
    replace(&path, render_cluster(&next).as_bytes()).map_err(Failure::could_not("write", &path))?;
    print(&format!(
        "The list has no key of chain {chain} any more. Start this cosigner, and do the same on the next one.\n"
    ))
}
