//! Flags that every command has that makes homes, or adds a chain to them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::ArgGroup;

use crate::cli::address::{chain_id, prefix};
use crate::cli::rpc::{NEW_CHAIN_HELP, UrlParser, given_urls};
use crate::cli::state::{check_chain, height, now, verifies};
use crate::cli::{Failure, network};
use crate::config::{Bech32Prefix, KeySource, NewChain};
use crate::fs::read_text;
use crate::rpc::{RpcUrl, RpcUrls};
use crate::types::{ChainId, ClusterKey, Height, PublicKey, UnixMillis};
use crate::validator::Address as ValidatorAddress;
use crate::watermark::{Dialect, Record, read_state};

/// What homes say about a chain, and the watermark that its key begins with: exactly one of the group.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("floor").required(true))]
pub(in crate::cli) struct ChainArgs {
    /// Use the key for this chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    pub(in crate::cli) chain_id: ChainId,
    /// Start from this priv_validator_state.json, copied after the old signer's last signature.
    /// Nothing that conflicts with its blocks or votes is signed
    #[arg(long, value_name = "FILE", group = "floor")]
    state_file: Option<PathBuf>,
    /// Sign nothing at or below this height, in any round. If another signer has used the key,
    /// choose a height that the chain has not reached
    #[arg(long, value_name = "H", group = "floor", value_parser = height)]
    state_height: Option<Height>,
    /// Declare that this key has never signed anything for this chain, anywhere
    #[arg(long, group = "floor")]
    never_signed: bool,
    /// Stage the key while the old signer keeps running. The cosigner does not sign or connect to
    /// the node until you activate the key with `cosigner begin`
    #[arg(long, group = "floor")]
    state_later: bool,
    /// Set the chain's bech32 prefix, without valcons [default: the known network's prefix,
    /// otherwise cosmos]
    #[arg(long, value_name = "PREFIX", value_parser = prefix)]
    bech32_prefix: Option<Bech32Prefix>,
    /// Connect to the node at tcp://host:port, unix://path or noise://PEERID@ip:port; may be
    /// repeated
    #[arg(long = "validator", value_name = "ADDR")]
    pub(in crate::cli) validators: Vec<ValidatorAddress>,
    // Not a flattened `NewChainRpc`: clap would then never fill the `Option<ChainArgs>` of `init`.
    #[arg(long, value_name = "URL", value_parser = UrlParser, help = NEW_CHAIN_HELP)]
    rpc: Vec<RpcUrl>,
}

/// A chain's key, as homes begin with it.
pub(in crate::cli) struct NewKey<'a> {
    pub(in crate::cli) args: &'a ChainArgs,
    pub(in crate::cli) public_key: PublicKey,
    /// Where it is, as `cosigner.toml` will say.
    pub(in crate::cli) source: KeySource,
    /// The watermark that every home begins with.
    pub(in crate::cli) record: Record,
    rpc: Option<RpcUrls>,
}

impl ChainArgs {
    /// The record that the flags name, for this key: another key's state file is refused.
    fn record(&self, key: &PublicKey, now: UnixMillis) -> Result<Record, Failure> {
        if let Some(height) = self.state_height {
            return Ok(Record::floor(height, now));
        }
        if self.state_later {
            return Ok(Record::before_begin(now));
        }
        // clap has seen to it that exactly one of the flags is there.
        let Some(path) = &self.state_file else { return Ok(Record::never_signed(now)) };
        let shown = path.display();
        let text = read_text(path)
            .map_err(|why| Failure::usage(format!("cannot read --state-file {shown}: {why}")))?;
        let verify = |message: &[u8], signature: &[u8]| verifies(key, message, signature);
        let read = |dialect| read_state(dialect, "", &text, &self.chain_id, &verify);
        // Only sign bytes that verify tell gno.land's file from those of programs that count steps in another way.
        let of_gno = || read(Dialect::Gno).ok().flatten().filter(|mark| mark.fields().is_some());
        let mark = read(Dialect::CometBft)
            .or_else(|why| of_gno().map(Some).ok_or(why))
            .map_err(|why| Failure::usage(format!("--state-file {shown}: {why}")))?;
        check_chain(path, mark.as_ref(), &self.chain_id, &[])?;
        // I2: beginning from nothing must be said, not found in a file.
        match mark {
            Some(mark) => Ok(Record::moved_in(mark, now)),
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
        self.check_validators()
    }

    /// Refuses a validator that is named twice, or by where it listens.
    fn check_validators(&self) -> Result<(), Failure> {
        if let Some(every) = self.validators.iter().find(|address| address.is_every_interface()) {
            return Err(Failure::usage(format!(
                "--validator {every} is a wildcard listen address. Use the address of the node's \
                 machine, or 127.0.0.1 if the node runs on this machine"
            )));
        }
        let mut seen = BTreeSet::new();
        match self.validators.iter().map(ToString::to_string).find(|one| !seen.insert(one.clone()))
        {
            Some(twice) => {
                Err(Failure::usage(format!("--validator {twice} is listed twice. Remove one")))
            }
            None => Ok(()),
        }
    }

    /// The key with the watermark that the flags name.
    pub(in crate::cli) fn begin(
        &self,
        public_key: PublicKey,
        source: KeySource,
    ) -> Result<NewKey<'_>, Failure> {
        let record = self.record(&public_key, now())?;
        network::warn_of_algorithm(&self.chain_id, public_key.algorithm());
        Ok(NewKey { args: self, public_key, source, record, rpc: given_urls(&self.rpc)? })
    }
}

impl NewKey<'_> {
    /// What a member's `cosigner.toml` says.
    pub(in crate::cli) fn settings(&self) -> NewChain {
        NewChain {
            chain: self.args.chain_id.clone(),
            prefix: self.args.bech32_prefix.clone(),
            key: self.source.clone(),
            // The member list has it.
            public_key: None,
            validators: self.args.validators.clone(),
            rpc: self.rpc.clone(),
        }
    }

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
