//! `keygen`.

use std::fmt::Write as _;

use super::address::{chain_id, describe};
use super::member::number_of;
use super::reshare::{SIGNS_ON, follow, key, show};
use super::rpc::NewChainRpc;
use super::{Failure, network};
use crate::config::default_prefix;
use crate::home::Home;
use crate::node::ControlRequest;
use crate::types::{Algorithm, ChainId};

/// Make a new key with all cosigners, which no machine ever holds
///
/// Run it on any member of a cluster that runs, as the user that runs the node. All members take part, and none of
/// them learns more than its own share. For a new validator only: the key of a validator that exists moves in with
/// `split-key` and `share import`.
///
/// There is no key file to keep safe, so back up keys/ of each member: fewer than the threshold of them cannot
/// bring the key back. After a failure run the same command again.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner keygen --home /var/lib/cosigner --chain-id cosmoshub-4 --threshold 2

First make the members: cosigner init --members-only --help")]
pub(super) struct Args {
    /// The chain that the key is for
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// How many of the cosigners sign together: more than half of them
    #[arg(long, value_name = "T")]
    threshold: u16,
    /// The kind of key: ed25519 or bls12_381
    #[arg(long, value_name = "ALGORITHM", default_value = "ed25519")]
    algorithm: Algorithm,
    #[command(flatten)]
    rpc: NewChainRpc,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let (chain, threshold) = (args.chain_id.clone(), args.threshold);
    if args.algorithm.public_share_bytes().is_none() {
        return Err(Failure::usage(format!(
            "--algorithm {}: only ed25519 and bls12_381 keys can be split",
            args.algorithm
        )));
    }
    network::check_supported(&chain)?;
    network::warn_of_missing_key_file(&chain);
    network::warn_of_algorithm(&chain, args.algorithm);

    let is_bls = args.algorithm == Algorithm::Bls12381;
    let request = ControlRequest::NewKey { chain, threshold, is_bls, rpc: args.rpc.urls()? };
    let made = follow(home, &request, SIGNS_ON)?;
    let mut text = String::new();
    for made in made {
        let key = key(&made)?;
        text.push_str(&show(&made));
        text.push_str(&describe(&key, &default_prefix(&args.chain_id)));
        text.push_str(&network::required_setting_lines(&args.chain_id));
        // Writing to a String does not fail.
        let _ = write!(
            text,
            "number      {number}: the same on each machine in `cosigner member list`\n{next}\
             Then register the validator on the chain with this key, for `tx staking create-validator`:\n\
             {key}\n",
            next = next_steps(&made.chain),
            key = key.sdk_json().unwrap_or_default(),
            number = number_of(&home.cluster()?)?,
        );
    }
    super::print(&text)
}

/// What every cosigner still needs for a chain whose key came while it ran.
pub(super) fn next_steps(chain: &str) -> String {
    format!(
        "\n\
         Next, on each cosigner:\n\
         1. Add a [[validator]] for chain {chain} to cosigner.toml, where its [[chain]] is now.\n\
         2. Let it read that: sudo systemctl reload cosigner\n\
         3. Run `cosigner backup` on each cosigner.\n"
    )
}
