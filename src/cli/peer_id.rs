//! `peer-id`.

use std::path::PathBuf;

use super::Failure;
use crate::config::{ConfigError, Overrides};
use crate::home::{Home, create_noise_identity, read_noise_identity};
use crate::privval::noise::Identity;

/// Print the id by which validators know this signer
///
/// A validator with priv_validator_laddr = "noise://PEERID@ip:port" accepts only this signer, so all
/// cosigners that serve it have the same identity: identity.json in each home, as `split-key`
/// and `init` write it. On tcp:// the same key is shown, for nodes that pin their signers, such as gno.land's. Works while the node runs.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner peer-id --home /var/lib/cosigner
  cosigner peer-id --format hex --home /var/lib/cosigner    for allowed_kms_pubkeys of gnoland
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
    /// libp2p for noise://, or hex for tcp://
    #[arg(
        long,
        value_name = "FORMAT",
        value_enum,
        default_value = "libp2p",
        hide_possible_values = true
    )]
    format: Format,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Format {
    Libp2p,
    Hex,
}

impl Format {
    fn print(self, identity: &Identity) -> Result<(), Failure> {
        super::print(&match (self, identity.ed25519()) {
            (Self::Libp2p, _) => format!("{}\n", identity.peer_id()),
            (Self::Hex, Some(key)) => format!("ed25519:{}\n", hex::encode(key.verifying_key())),
            (Self::Hex, None) => {
                return Err(Failure::usage(
                    "this identity is a secp256k1 key, which tcp:// cannot use: each connection there has a new key. For one that \
                     lasts, move the file away, and run `cosigner peer-id --new`",
                ));
            }
        })
    }
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    if let Some(file) = &args.node_key {
        let node = read_noise_identity(file, home.root())?;
        return args.format.print(&node);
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
    args.format.print(&identity)
}
