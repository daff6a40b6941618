//! `peer-id`: prints or creates the identity by which nodes recognise this signer.

use std::path::PathBuf;

use cosigner_home::Home;
use cosigner_home::config::{ConfigError, Overrides};
use cosigner_home::identities::{create_noise_identity, read_noise_identity};

use crate::cli::{Failure, Outcome};
use crate::privval::noise::Identity;

/// Print the peer ID that identifies this signer to nodes
///
/// A node with priv_validator_laddr = "noise://PEERID@ip:port" accepts only the signer with that
/// ID. All cosigners therefore share one identity, which `cosigner split-key` and `cosigner init`
/// write to identity.json in each home directory. The same key is used on tcp://, for nodes that
/// verify their signer, such as gno.land's. Works while the cosigner is running.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner peer-id --home /var/lib/cosigner
  cosigner peer-id --format hex --home /var/lib/cosigner    for allowed_kms_pubkeys of gnoland
  cosigner peer-id --new --home /var/lib/cosigner    if identity.json is missing

To print the node's own peer ID, for its address in cosigner.toml:
  cosigner peer-id --node-key ~/.simapp/config/node_key.json")]
pub(in crate::cli) struct Args {
    /// Create an identity if there is none. In a cluster, create it once and copy identity.json to
    /// the other cosigners. An existing identity is never replaced
    #[arg(long)]
    new: bool,
    /// Print a node's peer ID instead, from its node_key.json
    #[arg(long, value_name = "FILE", conflicts_with = "new")]
    node_key: Option<PathBuf>,
    /// Set the output format: libp2p for noise://, or hex for tcp://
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
        crate::cli::print(&match (self, identity.ed25519()) {
            (Self::Libp2p, _) => format!("{}\n", identity.peer_id()),
            (Self::Hex, Some(key)) => format!("ed25519:{}\n", hex::encode(key.verifying_key())),
            (Self::Hex, None) => {
                return Err(Failure::usage(
                    "this identity is a secp256k1 key, which tcp:// does not support, so each \
                     tcp:// connection uses a new key. To get a persistent key, move the identity \
                     file away and run `cosigner peer-id --new`",
                ));
            }
        })
    }
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    if let Some(file) = &args.node_key {
        let node = read_noise_identity(file, home.root())?;
        return args.format.print(&node).map(crate::cli::read_only);
    }

    let settings = home.settings(&Overrides::default()).map_err(|error| match error {
        ConfigError::Missing { file } if args.new => Failure::usage(format!(
            "{}: not found. --new needs an existing home directory, so check --home or \
             COSIGNER_HOME. `cosigner split-key` and `cosigner init` create home directories, \
             including identity.json",
            file.display()
        )),
        other => other.into(),
    });
    let path = settings?.noise_identity;

    let creates = args.new && path.symlink_metadata().is_err();
    let identity = if creates {
        create_noise_identity(&path)?
    } else {
        read_noise_identity(&path, home.root())?
    };
    args.format.print(&identity).map(|()| Outcome::from_changed(creates))
}
