//! `keygen`: has a running cluster generate a new key with DKG.

use cosigner_daemon::control::GenerateKey;
use cosigner_home::Home;
use cosigner_home::config::{Overrides, default_prefix};
use cosigner_home::settings::AddedChain;

use crate::cli::address::{chain_id, describe};
use crate::cli::common::network;
use crate::cli::membership::member::list_verification_code;
use crate::cli::membership::reshare::{
    RESHARE_FAILURE_HINT, describe_shares, public_key_of, run_share_request,
};
use crate::cli::provision::{ChainOptions, next_steps};
use crate::cli::{Failure, Outcome};
use crate::types::{Algorithm, ChainId};

/// Generate a new key with distributed key generation (DKG)
///
/// Run this on any cosigner of a running cluster, as the user that runs the cosigner. All cosigners
/// take part, and each learns only its own share. No machine ever holds the whole key. This is only
/// for a new validator. To migrate an existing key, use `cosigner split-key` and `cosigner share
/// import`.
///
/// --validator, --bech32-prefix and --rpc apply to all cosigners. They do not change the settings
/// of a chain that already has a key. The exception is an RPC URL with a user, path or query, which
/// only this cosigner gets. To give each cosigner such a URL, repeat the command there.
///
/// There is no key file to fall back on, so run `cosigner backup` on each cosigner. The key is lost
/// if fewer shares than the threshold remain. After a failure, run the same command again.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner keygen --home /var/lib/cosigner --chain-id cosmoshub-4 --threshold 2 \\
      --validator tcp://10.0.0.1:26659 --rpc http://10.0.0.2:26657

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
    options: ChainOptions,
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

    let wanted = args.options.settings(&chain)?;
    args.options.check_ids(Some(home), &[AddedChain::from_settings(&wanted, false)])?;
    let request = GenerateKey {
        chain,
        threshold,
        is_bls: args.algorithm == Algorithm::Bls12381,
        rpc: wanted.rpc,
        bech32_prefix: wanted.prefix.as_ref().map(ToString::to_string),
        validators: wanted.validators.iter().map(ToString::to_string).collect(),
    };
    let (outcome, created) = run_share_request(home, &request, RESHARE_FAILURE_HINT)?;

    let chain = &args.chain_id;
    let settings = home.settings(&Overrides::default())?;
    let configured = settings.chains.iter().find(|configured| configured.id == *chain);
    let prefix = configured.map_or_else(|| default_prefix(chain), |own| own.bech32_prefix.clone());
    let has_node = settings.validators.iter().any(|node| node.chain == *chain);

    let mut text = String::new();
    if outcome == Outcome::Unchanged {
        text.push_str("The chain already has this key. Nothing was changed.\n");
    }
    for shares in created {
        let key = public_key_of(&shares)?;
        text += &describe_shares(&shares);
        text += &describe(&key, &prefix);
        text += &network::required_setting_lines(chain);
        text += &format!(
            "number      {}: the verification code; `cosigner member list` must show the same on \
             every cosigner\n",
            list_verification_code(&home.cluster()?)?
        );
        text += &next_steps(&[
            add_node_step(has_node),
            "Run `cosigner backup` on each cosigner.".to_owned(),
            "Set priv_validator_laddr in the node's config.toml, and start the node.".to_owned(),
            format!(
                "Register the validator with this public key. The node's `comet show-validator` \
                 prints only a placeholder key.\n  {}",
                key.sdk_json().unwrap_or_default()
            ),
        ]);
    }
    outcome.report(&text)
}

/// The step that connects running cosigners to the node of a new chain, unless they have one.
pub(in crate::cli) fn add_node_step(has_node: bool) -> String {
    if has_node {
        return String::new();
    }
    "On each cosigner, add a [[validator]] table for each node to cosigner.toml, and run \
     `cosigner reload`."
        .to_owned()
}
