//! `peer-id`.

use std::path::PathBuf;

use super::Failure;
use crate::config::{ConfigError, Overrides};
use crate::home::{Home, create_noise_identity, read_noise_identity};

/// Print the id by which noise:// validators know this signer
///
/// A validator with priv_validator_laddr = "noise://PEERID@ip:port" accepts only this signer, so all
/// cosigners that serve it have the same identity: identity.json in each home, as `split-key`
/// and `init` write it. Works while the node runs.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner peer-id --home /var/lib/cosigner
  cosigner peer-id --new --home /var/lib/cosigner    for a home without identity.json

The validator's own id, from the home of its node, for the address in cosigner.toml:
  cosigner peer-id --node-key ~/.simapp/config/node_key.json")]
pub(super) struct Args {
    /// Create an identity if there is none; never replaces one. In a cluster create it once, and
    /// copy identity.json into the other homes
    #[arg(long)]
    new: bool,
    /// Print a validator's own id instead, from its node_key.json
    #[arg(long, value_name = "FILE", conflicts_with = "new")]
    node_key: Option<PathBuf>,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    if let Some(file) = &args.node_key {
        let node = read_noise_identity(file, home.root())?;
        return super::print(&format!("{}\n", node.peer_id()));
    }
    let settings = home.settings(&Overrides::default()).map_err(|error| match error {
        ConfigError::Missing { file } if args.new => Failure::usage(format!(
            "{}: not found; --new needs an existing home: is --home (or COSIGNER_HOME) the right directory? \
             `cosigner split-key` and `cosigner init` make homes, and identity.json with them",
            file.display()
        )),
        other => other.into(),
    });
    let path = settings?.noise_identity;
    let identity = if args.new {
        create_noise_identity(&path)?
    } else {
        read_noise_identity(&path, home.root())?
    };
    super::print(&format!("{}\n", identity.peer_id()))
}
