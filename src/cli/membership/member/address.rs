//! `member address`: announces this cosigner's new address to its peers.

use cosigner_daemon::control::AnnounceAddress;
use cosigner_home::Home;
use cosigner_home::config::HostPort;

use crate::cli::address::host_port;
use crate::cli::common::running::ask;
use crate::cli::{Failure, Outcome};

/// Announce this cosigner's new address to the other cosigners
///
/// Run this on the cosigner that has moved, while it is running. The other cosigners save the
/// address in their cluster.toml and connect to it. No approval is needed, because the cosigner
/// must still present its certificate at the new address.
///
/// If the port has changed, first update `listen` in `[node]` and run `cosigner reload`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member address --home /var/lib/cosigner 10.0.0.99:2222

Exit codes: 0 all cosigners have the new address; 1 some do not, or this cosigner is not running;
2 bad usage.")]
pub(in crate::cli) struct Args {
    /// The new address at which the other cosigners can reach this cosigner
    #[arg(value_name = "HOST:PORT", value_parser = host_port)]
    address: HostPort,
}

pub(super) fn run(home: &Home, Args { address }: &Args) -> Result<Outcome, Failure> {
    let is_changed = ask(home, &AnnounceAddress(address.to_string()))?.changed;
    Outcome::from_changed(is_changed).report(&format!(
        "All cosigners now use {address} for this cosigner. Run `cosigner backup` on each cosigner \
         again.\n"
    ))
}
