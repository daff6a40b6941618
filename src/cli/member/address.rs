//! `member address`.

use crate::cli::address::host_port;
use crate::cli::change::ask;
use crate::cli::{Failure, print};
use crate::config::HostPort;
use crate::home::Home;
use crate::node::ChangeRequest;

/// Tell the other members that this one has a new address
///
/// Run it on the member that has moved, while its node runs. Each of the others writes the address into its cluster.toml, and dials it.
/// That needs no approval: whoever answers there has to show this member's certificate. If the port is another one, change `listen` of
/// `[node]` first, and reload.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member address --home /var/lib/cosigner 10.0.0.99:2222

Exit codes: 0 all members have it; 1 some have not, or no node runs; 2 bad usage.")]
pub(in crate::cli) struct Args {
    /// Where the other members reach this one now
    #[arg(value_name = "HOST:PORT", value_parser = host_port)]
    address: HostPort,
}

pub(super) fn run(home: &Home, Args { address }: &Args) -> Result<(), Failure> {
    ask(home, ChangeRequest::Address(address.to_string()))?;
    print(&format!(
        "All members reach this one at {address}. Run `cosigner backup` on each cosigner again.\n"
    ))
}
