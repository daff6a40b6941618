//! `keygen`: has a running cluster generate a new key with DKG.

use std::fmt::Write as _;

use crate::cli::Outcome;
use crate::cli::address::{chain_id, describe};
use crate::cli::common::rpc::NewChainRpc;
use crate::cli::membership::member::list_verification_code;
use crate::cli::membership::reshare::{
    RESHARE_FAILURE_HINT, describe_shares, public_key_of, run_share_request,
};
use crate::cli::{Failure, common::network};
use crate::config::default_prefix;
use crate::home::Home;
use crate::node::control::GenerateKey;
use crate::types::{Algorithm, ChainId};

/// Generate a new key with distributed key generation (DKG)
///
/// Run this on any cosigner of a running cluster, as the user that runs the cosigner. All cosigners
/// take part, and each learns only its own share. No machine ever holds the whole key. This is only
/// for a new validator. To migrate an existing key, use `cosigner split-key` and `cosigner share
/// import`.
///
/// There is no key file to fall back on, so run `cosigner backup` on each cosigner. The key is lost
/// if fewer shares than the threshold remain. After a failure, run the same command again.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner keygen --home /var/lib/cosigner --chain-id cosmoshub-4 --threshold 2

To create the cluster first, see --members-only in `cosigner init --help`.")]
pub(in crate::cli) struct Args {
    /// Generate the key for this chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// Require T cosigners for a signature; must be more than half
    #[arg(long, value_name = "T")]
    threshold: u16,
    /// Set the key's algorithm: ed25519 or bls12_381
    #[arg(long, value_name = "ALGORITHM", default_value = "ed25519")]
    algorithm: Algorithm,
    #[command(flatten)]
    rpc: NewChainRpc,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let chain = args.chain_id.clone();
    let threshold = args.threshold;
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
    let request = GenerateKey { chain, threshold, is_bls, rpc: args.rpc.urls()? };
    let (outcome, created) = run_share_request(home, &request, RESHARE_FAILURE_HINT)?;

    let mut text = String::new();
    if outcome == Outcome::Unchanged {
        text.push_str("The chain already has this key. Nothing was changed.\n");
    }
    for shares in created {
        let key = public_key_of(&shares)?;
        text.push_str(&describe_shares(&shares));
        text.push_str(&describe(&key, &default_prefix(&args.chain_id)));
        text.push_str(&network::required_setting_lines(&args.chain_id));
        // Writing to a String does not fail.
        let _ = write!(
            text,
            "number      {number}: the verification code; `cosigner member list` must show the \
             same on every cosigner\n\
             {next}Then register the validator on the chain. Use this public key for `tx staking \
             create-validator`:\n\
             {key}\n",
            next = next_steps(&shares.chain),
            key = key.sdk_json().unwrap_or_default(),
            number = list_verification_code(&home.cluster()?)?,
        );
    }
    outcome.report(&text)
}

/// The remaining steps after a chain's key was added to running cosigners.
pub(in crate::cli) fn next_steps(chain: &str) -> String {
    format!(
        "\nNext, on each cosigner:\n\
         1. Add a [[validator]] table for chain {chain} to cosigner.toml. Its [[chain]] table is \
         already there.\n\
         2. Reload the configuration: sudo systemctl reload cosigner\n\
         3. Run `cosigner backup`.\n"
    )
}
