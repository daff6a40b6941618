//! Parses and validates `cosigner.toml`, which holds one cosigner's settings.

mod chain;
mod process;
mod service;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use cosigner_core::types::{ChainId, Cluster, name_members};
use cosigner_net::node::Address as ValidatorAddress;
use serde::Deserialize;
use toml::Spanned;

use super::descriptor::{Descriptor, field_type, settings};
use super::key_source::KeySource;
use super::read::{Chain, Parsed};
use super::text::{Lines, from_toml};
use super::{ConfigError, LogFormat, LogLevel};
use chain::{ParseContext, parse_chains};

pub use chain::{Bech32Prefix, ChainCheck, ChainSettings};
pub(super) use chain::{RawChain, RawJump};
pub use process::{CosignerSettings, LogSettings, OpsListen};
pub(super) use process::{RawCosigner, RawLog, RawNoise, RawOps};
pub(super) use service::{RawService, RawServiceKey};
pub use service::{ServiceKeySettings, ServiceSettings, TlsFiles};

/// The validated settings from `cosigner.toml`, the environment and the flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The `[node]` table; `None` for a standalone signer.
    pub node: Option<CosignerSettings>,
    /// The address that serves `/livez`, `/readyz`, `/healthz`, `/status` and `/metrics`; `None` if
    /// disabled.
    pub ops_listen: Option<SocketAddr>,
    /// The host names that those endpoints accept in addition to IP addresses and `localhost`;
    /// `None` accepts any name.
    pub ops_hosts: Option<Vec<String>>,
    pub log: LogSettings,
    /// The chains, without duplicates. Empty only if the signer service is configured, or if a
    /// cosigner in a cluster has no key yet.
    pub chains: Vec<ChainSettings>,
    /// The nodes to dial, without duplicates. A cosigner without any still helps its peers sign.
    pub validators: Vec<NodeSettings>,
    /// The file with this cosigner's identity for `noise://` nodes.
    pub noise_identity: PathBuf,
    /// The gRPC signer service for non-consensus keys; `None` if disabled.
    pub service: Option<ServiceSettings>,
}

/// A `[[validator]]` table: a CometBFT node to dial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSettings {
    pub chain: ChainId,
    pub address: ValidatorAddress,
}

/// Flags and environment variables that override the file.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// `--validator`: replaces the whole list unless empty.
    pub validators: Vec<ValidatorAddress>,
    pub ops_listen: Option<OpsListen>,
    pub log_level: Option<LogLevel>,
    pub log_format: Option<LogFormat>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    node: Option<RawCosigner>,
    #[serde(default)]
    ops: RawOps,
    #[serde(default)]
    log: RawLog,
    #[serde(default)]
    chain: Vec<RawChain>,
    #[serde(default)]
    validator: Vec<RawNode>,
    #[serde(default)]
    noise: RawNoise,
    service: Option<Spanned<RawService>>,
}

settings! {
    #[serde(expecting = "a table [[validator]]")]
    struct RawNode for NodeSettings {
        /// The node's chain.
        chain_id: Spanned<Chain> => {
            values: "the `id` of a `[[chain]]`",
            if_unset: "required",
        }

        /// The address where the node listens for its signer.
        address: Parsed<ValidatorAddress> => {
            values: "such as `\"tcp://10.0.0.1:26659\"`, `\"unix:///run/signer.sock\"` or \
                     `noise://PEERID@host:port`",
            if_unset: "required",
            hint: Some(
                "the node's priv_validator_laddr: tcp://, unix:// or noise://PEERID@host:port"
            ),
        }
    }
}

impl Settings {
    /// Parses the text of a `cosigner.toml`. `file` appears in errors, and relative paths are
    /// resolved against `root`.
    pub fn parse(text: &str, file: &Path, root: &Path) -> Result<Self, ConfigError> {
        let raw: File = toml::from_str(text).map_err(|error| from_toml(file, text, &error))?;

        let node = raw.node.map(|node| node.into_settings(root));
        let (ops_listen, ops_hosts) = raw.ops.into_listen_and_hosts();
        let log = raw.log.settings();
        let noise_identity = raw.noise.identity_file(root);

        let context = ParseContext { lines: Lines::new(file, text), root };
        // The cosigners of a cluster can run before it has a key.
        let may_have_no_chains = raw.service.is_some() || node.is_some();
        if raw.chain.is_empty() && !may_have_no_chains {
            return Err(ConfigError::NoChain { file: file.to_owned() });
        }

        let chains = parse_chains(raw.chain, node.is_none(), &context)?;
        let service = raw.service.map(|raw| service::parse_service(raw, &context)).transpose()?;
        let validators = parse_validators(raw.validator, &chains, &context)?;

        Ok(Self { node, ops_listen, ops_hosts, log, chains, validators, noise_identity, service })
    }

    /// Whether any node is dialled over `noise://`, and so must know this cosigner's identity.
    pub fn uses_noise(&self) -> bool {
        let is_noise =
            |validator: &NodeSettings| matches!(validator.address, ValidatorAddress::Noise { .. });
        self.validators.iter().any(is_noise)
    }

    /// Applies flags and environment variables on top of the file's settings.
    pub fn apply_overrides(
        &mut self,
        overrides: &Overrides,
        root: &Path,
    ) -> Result<(), ConfigError> {
        if let Some(ops) = overrides.ops_listen {
            self.ops_listen = ops.0;
        }
        if let Some(level) = &overrides.log_level {
            self.log.level = level.clone();
        }
        if let Some(format) = overrides.log_format {
            self.log.format = format;
        }

        if overrides.validators.is_empty() {
            return Ok(());
        }
        let chain = match self.chains.as_slice() {
            [chain] => chain,
            [] => {
                return Err(ConfigError::Refused(
                    "--validator (or COSIGNER_VALIDATOR) requires exactly one chain, but none is \
                     configured yet. Omit it until this cosigner has a key"
                        .to_owned(),
                ));
            }
            several => {
                return Err(ConfigError::Refused(format!(
                    "--validator (or COSIGNER_VALIDATOR) requires exactly one chain, but {} are \
                     configured. Add [[validator]] entries to cosigner.toml instead",
                    several.len()
                )));
            }
        };

        let mut replaced = Vec::new();
        for address in &overrides.validators {
            let address = address.clone().within(root);
            let validator = NodeSettings { chain: chain.id.clone(), address };
            if replaced.contains(&validator) {
                return Err(ConfigError::Refused(format!(
                    "--validator (or COSIGNER_VALIDATOR) lists {} twice; remove one",
                    validator.address
                )));
            }
            replaced.push(validator);
        }
        self.validators = replaced;

        Ok(())
    }

    /// Checks that `cluster.toml` lists this cosigner, every member with an address override, and a
    /// matching key for every chain.
    pub fn check_against(&self, cluster: &Cluster, file: &Path) -> Result<(), ConfigError> {
        let Some(node) = &self.node else { return Ok(()) };
        let refused = |problem: String| ConfigError::in_file(file, problem);
        let members = cluster.members();

        if !members.contains_key(&node.id) {
            return Err(refused(format!(
                "[node] id = {}, but cluster.toml lists only {}",
                node.id,
                name_members(members.keys())
            )));
        }
        if let Some(id) = node.addresses.keys().find(|id| !members.contains_key(id)) {
            return Err(refused(format!(
                "[node] addresses has an entry for cosigner {id}, but cluster.toml lists only {}",
                name_members(members.keys())
            )));
        }

        self.chains.iter().try_for_each(|chain| check_key(chain, cluster).map_err(refused))
    }
}

/// Checks that a chain's key settings match the key in `cluster.toml`.
fn check_key(chain: &ChainSettings, cluster: &Cluster) -> Result<(), String> {
    let id = &chain.id;
    let Some(listed) = cluster.keys().get(id) else {
        let known: Vec<&str> = cluster.keys().keys().map(ChainId::as_str).collect();
        let known = if known.is_empty() { "no chain yet".to_owned() } else { known.join(", ") };
        return Err(format!(
            "cluster.toml has no [[key]] for chain {id}; it has keys for {known}. To give a key a \
             new chain ID, use `cosigner chain rename`"
        ));
    };
    let key = &listed.public_key;
    let is_split = listed.threshold.is_some();

    if let KeySource::Whole(source) = &chain.key
        && !is_split
        && source.algorithm() != key.algorithm()
    {
        return Err(format!(
            "the key of chain {id} has algorithm = \"{}\" (default: \"ed25519\"), but the key in \
             cluster.toml is {listed}; set algorithm = \"{listed}\" in `key`",
            source.algorithm(),
            listed = key.algorithm()
        ));
    }

    if let Some(pinned) = chain.public_key.as_ref().filter(|pinned| *pinned != key) {
        return Err(format!(
            "chain {id} has public_key = \"{}\", but cluster.toml has \"{}\". One of these keys \
             belongs to another validator. If cluster.toml is correct, remove public_key",
            pinned.base64(),
            key.base64()
        ));
    }

    match &chain.key {
        KeySource::Whole(_) if is_split => Err(format!(
            "cluster.toml lists a split key for chain {id}; set key = {{ backend = \"threshold\" }}"
        )),
        KeySource::Threshold if !is_split => Err(format!(
            "cluster.toml lists a whole key for chain {id}; set `key` to the backend that holds \
             it, as written by `cosigner init`"
        )),
        _ => Ok(()),
    }
}

fn parse_validators(
    raw: Vec<RawNode>,
    chains: &[ChainSettings],
    context: &ParseContext<'_>,
) -> Result<Vec<NodeSettings>, ConfigError> {
    let known: BTreeSet<&ChainId> = chains.iter().map(|chain| &chain.id).collect();
    let mut seen = BTreeSet::new();
    let mut validators = Vec::new();

    for validator in raw {
        let line = context.lines.line(&validator.chain_id);
        let chain = validator.chain_id.into_inner().0;
        let address = validator.address.0.within(context.root);

        if !known.contains(&chain) {
            return Err(line.refuse(format_args!(
                "this [[validator]] has chain_id {chain}, but no [[chain]] has that ID; add the \
                 chain or correct chain_id"
            )));
        }
        if !seen.insert(address.clone()) {
            let problem = format!("duplicate [[validator]] entry for {address}; remove one");
            return Err(line.refuse(problem));
        }

        validators.push(NodeSettings { chain, address });
    }

    Ok(validators)
}

#[cfg(test)]
mod tests;
