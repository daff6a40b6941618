//! The flags shared by the commands that create home directories or add a chain to them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::ArgGroup;
use cosigner_engine::chain::{RpcUrl, RpcUrls};
use cosigner_home::Home;
use cosigner_home::commands::provision::{FirstWatermark, NewKey};
use cosigner_home::config::{Bech32Prefix, KeySource, NewChain};
use cosigner_home::settings::AddedChain;
use cosigner_net::node::Address as ValidatorAddress;

use crate::cli::address::{chain_id, prefix};
use crate::cli::common::chain_id_check;
use crate::cli::common::files::read_text;
use crate::cli::common::network;
use crate::cli::common::rpc::{UrlParser, given_urls};
use crate::cli::common::values::{now, parse_height};
use crate::cli::{Failure, note};
use crate::types::{ChainId, Height, PublicKey, UnixMillis};

/// What homes say about a chain, and the watermark that its key begins with: exactly one of the group.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("floor").required(true))]
// clap leaves this group empty if a field is flattened, and then never fills an `Option<ChainArgs>`.
#[group(args = [
    "chain_id", "state_file", "state_height", "never_signed", "state_later", "bech32_prefix",
    "validators", "rpc",
])]
pub(in crate::cli) struct ChainArgs {
    /// Use the key for this chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    pub(in crate::cli) chain_id: ChainId,
    /// Start from this priv_validator_state.json, copied after the old signer's last signature.
    /// Nothing that conflicts with its blocks or votes is signed
    #[arg(long, value_name = "FILE", group = "floor")]
    pub(super) state_file: Option<PathBuf>,
    /// Sign nothing at or below this height, in any round. If another signer has used the key,
    /// choose a height that the chain has not reached
    #[arg(long, value_name = "H", group = "floor", value_parser = parse_height)]
    pub(super) state_height: Option<Height>,
    /// Declare that this key has never signed anything for this chain, anywhere
    #[arg(long, group = "floor")]
    pub(super) never_signed: bool,
    /// Stage the key while the old signer keeps running. The cosigner does not sign or connect to
    /// the node until you activate the key with `cosigner begin`
    #[arg(long, group = "floor")]
    pub(super) state_later: bool,
    #[command(flatten)]
    pub(in crate::cli) options: ChainOptions,
}

/// The settings of a new chain, for every command that adds one.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct ChainOptions {
    /// Set the chain's bech32 prefix, without valcons [default: the known network's prefix,
    /// otherwise cosmos]
    #[arg(long, value_name = "PREFIX", value_parser = prefix)]
    pub(super) bech32_prefix: Option<Bech32Prefix>,
    /// Connect to the node at tcp://host:port, unix://path or noise://PEERID@host:port; may be
    /// repeated
    #[arg(long = "validator", value_name = "ADDR")]
    pub(in crate::cli) validators: Vec<ValidatorAddress>,
    /// Watch the chain at this node RPC URL to detect another signer of the key (repeatable)
    #[arg(long, value_name = "URL", value_parser = UrlParser)]
    pub(super) rpc: Vec<RpcUrl>,
    /// Do not compare the chain ID with the RPC, the relay or a shard's name. Use this for a chain
    /// that has not started yet
    #[arg(long)]
    pub(in crate::cli) skip_chain_check: bool,
}

impl ChainArgs {
    /// Builds the initial watermark from the flags. A state file of another key is refused.
    fn first_watermark(&self, key: &PublicKey, now: UnixMillis) -> Result<FirstWatermark, Failure> {
        if let Some(height) = self.state_height {
            return Ok(FirstWatermark::above(height, now));
        }
        if self.state_later {
            return Ok(FirstWatermark::staged(now));
        }
        // clap ensures that exactly one of the four flags is set, so no file means
        // `--never-signed`.
        let Some(path) = &self.state_file else { return Ok(FirstWatermark::never_signed(now)) };

        let shown = path.display();
        let text = read_text(path).map_err(|error| {
            Failure::usage(format!("cannot read --state-file {shown}: {error}"))
        })?;

        FirstWatermark::from_state_file((path, &text), (&self.chain_id, key), note, now)
    }

    /// Checks the flags that need no key, and prints the limits of the chain's network. `joined`
    /// are the home directories of `--join`, whose identity a relay accepts.
    pub(in crate::cli) fn check(&self, joined: &[PathBuf]) -> Result<(), Failure> {
        network::check_supported(&self.chain_id)?;
        let settings = self.options.settings(&self.chain_id)?;
        let home = joined.first().map(|path| Home::new(path));
        self.options
            .check_ids(home.as_ref(), &[AddedChain::from_settings(&settings, self.state_later)])
    }

    /// Combines the key with the initial watermark that the flags specify.
    pub(in crate::cli) fn new_key(
        &self,
        public_key: PublicKey,
        source: KeySource,
    ) -> Result<NewKey, Failure> {
        let first = self.first_watermark(&public_key, now())?;
        network::warn_of_algorithm(&self.chain_id, public_key.algorithm());

        let settings = NewChain {
            chain: self.chain_id.clone(),
            prefix: self.options.bech32_prefix.clone(),
            key: source,
            // In a cluster, the public key is in the member list.
            public_key: None,
            validators: self.options.validators.clone(),
            rpc: self.options.rpc()?,
        };
        Ok(NewKey::new(settings, public_key, first))
    }
}

impl ChainOptions {
    pub(in crate::cli) fn is_given(&self) -> bool {
        self.bech32_prefix.is_some() || !self.validators.is_empty() || !self.rpc.is_empty()
    }

    pub(in crate::cli) fn may_have_rpc_secret(&self) -> bool {
        self.rpc.iter().any(RpcUrl::may_have_secret)
    }

    pub(in crate::cli) fn rpc(&self) -> Result<Option<RpcUrls>, Failure> {
        given_urls(&self.rpc)
    }

    /// Refuses a chain ID that an RPC contradicts, or a relay that `home` can ask.
    pub(in crate::cli) fn check_ids(
        &self,
        home: Option<&Home>,
        chains: &[AddedChain],
    ) -> Result<(), Failure> {
        if self.skip_chain_check { Ok(()) } else { chain_id_check::check(home, chains) }
    }

    /// Checks the options, and returns the settings of a chain with a split key.
    pub(in crate::cli) fn settings(&self, chain: &ChainId) -> Result<NewChain, Failure> {
        self.check_validators()?;
        Ok(NewChain {
            prefix: self.bech32_prefix.clone(),
            validators: self.validators.clone(),
            rpc: self.rpc()?,
            ..NewChain::split(chain)
        })
    }

    /// Refuses a node address that is listed twice, or that is a wildcard listen address.
    fn check_validators(&self) -> Result<(), Failure> {
        if let Some(wildcard) = self.validators.iter().find(|address| address.is_every_interface())
        {
            return Err(Failure::usage(format!(
                "--validator {wildcard} is a wildcard listen address. Use the address of the node's \
                 machine, or 127.0.0.1 if the node runs on this machine"
            )));
        }

        let mut seen = BTreeSet::new();
        match self
            .validators
            .iter()
            .map(ToString::to_string)
            .find(|address| !seen.insert(address.clone()))
        {
            Some(twice) => {
                Err(Failure::usage(format!("--validator {twice} is listed twice. Remove one")))
            }
            None => Ok(()),
        }
    }
}
