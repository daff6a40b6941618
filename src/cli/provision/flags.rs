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
    /// The chain that the key signs for
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    pub(in crate::cli) chain_id: ChainId,
    /// The validator's priv_validator_state.json, copied after its last signature: no block or vote that it
    /// signed is signed again with other content
    #[arg(long, value_name = "FILE", group = "floor")]
    state_file: Option<PathBuf>,
    /// Sign nothing at or below this height, in any round. For a key that another signer has used, give
    /// a height that the chain has not reached
    #[arg(long, value_name = "H", group = "floor", value_parser = height)]
    state_height: Option<Height>,
    /// This key has never signed anything for this chain, anywhere
    #[arg(long, group = "floor")]
    never_signed: bool,
    /// The old signer goes on for now: nothing is signed, and no validator is dialled, before `cosigner begin` says what it has
    /// signed
    #[arg(long, group = "floor")]
    state_later: bool,
    /// What the chain's addresses begin with, before valcons [default: that of a known network, else cosmos]
    #[arg(long, value_name = "PREFIX", value_parser = prefix)]
    bech32_prefix: Option<Bech32Prefix>,
    /// A validator to dial, tcp://host:port, unix://path or noise://PEERID@ip:port; may be repeated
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
        let text = read_text(path).map_err(|why| {
            Failure::usage(format!("--state-file {shown}: cannot be read: {why}"))
        })?;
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
                "--state-file {shown} says that this key has never signed; if that is really so, give --never-signed instead. \
                 If it has signed, this file was reset: find the real one, or give a height that the chain has not \
                 reached, some blocks above its latest one: --state-height H"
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
                "--validator {every} names every interface of a machine, where the validator listens: write the address of its machine, \
                 127.0.0.1 if it is this one"
            )));
        }
        let mut seen = BTreeSet::new();
        match self.validators.iter().map(ToString::to_string).find(|one| !seen.insert(one.clone()))
        {
            Some(twice) => {
                Err(Failure::usage(format!("--validator {twice} is named twice; remove one")))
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
