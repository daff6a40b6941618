//! The flags shared by the commands that create home directories or add a chain to them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::ArgGroup;
use cosigner_engine::chain::{RpcUrl, RpcUrls};
use cosigner_engine::custody::SigningHistory;
use cosigner_home::Home;
use cosigner_home::config::{Bech32Prefix, ChainSettings, KeySource, NewChain, Overrides};
use cosigner_net::node::Address as ValidatorAddress;

use crate::cli::Failure;
use crate::cli::address::{chain_id, prefix};
use crate::cli::common::files::read_text;
use crate::cli::common::network;
use crate::cli::common::rpc::{UrlParser, given_urls};
use crate::cli::common::state_path::check_chain;
use crate::cli::common::values::{is_valid_signature, now, parse_height};
use crate::types::{ChainId, ClusterKey, Height, PublicKey, Threshold, UnixMillis};
use crate::watermark::{Dialect, Record, peek, read_state};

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
}

/// A chain's key with its initial settings and watermark, ready to be written to home directories.
pub(in crate::cli) struct NewKey<'a> {
    pub(in crate::cli) args: &'a ChainArgs,
    pub(in crate::cli) public_key: PublicKey,
    /// Where the key is stored, as `cosigner.toml` will record it.
    pub(in crate::cli) source: KeySource,
    /// The initial watermark of every home directory.
    pub(in crate::cli) record: Record,
    rpc: Option<RpcUrls>,
}

impl ChainArgs {
    /// Builds the initial watermark from the flags. A state file of another key is refused.
    fn record(&self, key: &PublicKey, now: UnixMillis) -> Result<Record, Failure> {
        if let Some(height) = self.state_height {
            return Ok(Record::floor(height, now));
        }
        if self.state_later {
            return Ok(Record::staged(now));
        }
        // clap ensures that exactly one of the four flags is set, so no file means
        // `--never-signed`.
        let Some(path) = &self.state_file else { return Ok(Record::never_signed(now)) };

        let shown = path.display();
        let text = read_text(path).map_err(|error| {
            Failure::usage(format!("cannot read --state-file {shown}: {error}"))
        })?;

        let verify = |message: &[u8], signature: &[u8]| is_valid_signature(key, message, signature);
        let read = |dialect| read_state(dialect, "", &text, &self.chain_id, &verify);
        // Accept a gno.land file only if its sign bytes verify. Nothing else distinguishes it from
        // the files of signers that number the steps differently.
        let read_as_gno =
            || read(Dialect::Gno).ok().flatten().filter(|mark| mark.fields().is_some());
        let mark = read(Dialect::CometBft)
            .or_else(|error| read_as_gno().map(Some).ok_or(error))
            .map_err(|error| Failure::usage(format!("--state-file {shown}: {error}")))?;
        check_chain(path, mark.as_ref(), &self.chain_id, &[])?;

        // I2: the operator must state explicitly that the key has never signed. A file is not
        // enough.
        match mark {
            Some(mark) => Ok(Record::imported(mark, now)),
            None => Err(Failure::usage(format!(
                "--state-file {shown} says that this key has never signed. If that is true, use \
                 --never-signed instead. Otherwise the file was reset. Find the real state file, \
                 or pass --state-height H with a height a few blocks above the chain's latest block"
            ))),
        }
    }

    /// Checks the flags that need no key, and prints the limits of the chain's network.
    pub(in crate::cli) fn check(&self) -> Result<(), Failure> {
        network::check_supported(&self.chain_id)?;
        self.options.check_validators()
    }

    /// Combines the key with the initial watermark that the flags specify.
    pub(in crate::cli) fn new_key(
        &self,
        public_key: PublicKey,
        source: KeySource,
    ) -> Result<NewKey<'_>, Failure> {
        let record = self.record(&public_key, now())?;
        network::warn_of_algorithm(&self.chain_id, public_key.algorithm());
        Ok(NewKey { args: self, public_key, source, record, rpc: self.options.rpc()? })
    }
}

impl ChainOptions {
    pub(in crate::cli) fn is_given(&self) -> bool {
        self.bech32_prefix.is_some() || !self.validators.is_empty() || !self.rpc.is_empty()
    }

    pub(in crate::cli) fn rpc(&self) -> Result<Option<RpcUrls>, Failure> {
        given_urls(&self.rpc)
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

impl NewKey<'_> {
    /// Whether an earlier run has already set this home directory up for the key, with a watermark
    /// that covers the state that this run was given.
    pub(in crate::cli) fn is_served_by(&self, home: &Home, threshold: Option<Threshold>) -> bool {
        let chain = &self.args.chain_id;
        let Ok(settings) = home.settings(&Overrides::default()) else { return false };
        let has_node = |address: &ValidatorAddress| {
            settings.validators.iter().any(|node| node.chain == *chain && node.address == *address)
        };
        let is_listed =
            |key: &ClusterKey| key.public_key == self.public_key && key.threshold == threshold;
        let has_key = |served: &ChainSettings| match &served.public_key {
            Some(key) if settings.node.is_none() => *key == self.public_key,
            _ => home.cluster().is_ok_and(|list| list.keys().get(chain).is_some_and(is_listed)),
        };
        let is_same = |served: &ChainSettings| {
            served.id == *chain && has_key(served) && (self.rpc.is_none() || served.rpc == self.rpc)
        };

        let history = SigningHistory::from_record(&self.record);
        settings.chains.iter().any(is_same)
            && self.args.options.validators.iter().all(has_node)
            && peek(&home.watermarks(), chain, &self.public_key.id())
                .is_ok_and(|stored| history.is_repeated_by(&stored.record))
    }

    /// The chain's settings for the `cosigner.toml` of a cosigner in a cluster.
    pub(in crate::cli) fn settings(&self) -> NewChain {
        NewChain {
            chain: self.args.chain_id.clone(),
            prefix: self.args.options.bech32_prefix.clone(),
            key: self.source.clone(),
            // In a cluster, the public key is in the member list.
            public_key: None,
            validators: self.args.options.validators.clone(),
            rpc: self.rpc.clone(),
        }
    }

    /// The key's entry in the member list, as a whole key.
    pub(in crate::cli) fn listed(&self) -> ClusterKey {
        ClusterKey {
            chain: self.args.chain_id.clone(),
            public_key: self.public_key.clone(),
            threshold: None,
            generation: 1,
            verifying_shares: BTreeMap::new(),
        }
    }
}
