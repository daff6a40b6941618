//! Parses and validates `cosigner.toml`, which holds one cosigner's settings.

mod chain;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::Deserialize;
use toml::Spanned;

use super::key_source::KeySource;
use super::keys_secret::KeysSecret;
use super::read::{Chain, Id, Parsed};
use super::text::{Lines, from_toml};
use super::{ConfigError, LogFormat, LogLevel, ValueError};
use crate::types::{ChainId, Cluster, HostPort, MemberId, bind_address, name_members};
use crate::validator::Address as ValidatorAddress;
use chain::{ParseContext, RawChain, parse_chains};
use service::RawService;

pub use chain::{Bech32Prefix, ChainCheck, ChainSettings};
pub use service::{ServiceKeySettings, ServiceSettings, TlsFiles};

/// The default address of the health and status endpoints.
const DEFAULT_OPS_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2223);

/// The default identity file for `noise://` nodes, relative to the home directory.
const DEFAULT_IDENTITY: &str = "identity.json";

/// The validated settings from `cosigner.toml`, the environment and the flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The `[node]` table; `None` for a standalone signer.
    pub node: Option<NodeSettings>,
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
    pub validators: Vec<ValidatorSettings>,
    /// The file with this cosigner's identity for `noise://` nodes.
    pub noise_identity: PathBuf,
    /// The gRPC signer service for non-consensus keys; `None` if disabled.
    pub service: Option<ServiceSettings>,
}

/// The `[node]` table. Despite its name, it describes this cosigner, not a CometBFT node.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    pub id: MemberId,
    pub listen: SocketAddr,
    /// Overrides for the peer addresses in `cluster.toml`.
    pub addresses: BTreeMap<MemberId, HostPort>,
    /// The in-memory directory for the boot record (I8). `None` uses the runtime directory of the
    /// systemd service or the login session.
    pub witness_dir: Option<PathBuf>,
    /// The operator guarantees that this disk is never rolled back (I8), so the cosigner does not
    /// wait for its peers after a reboot.
    pub disk_is_never_restored: bool,
    /// The location of the secret for `keys/`; `None` if `keys/` is not encrypted.
    pub keys_secret: Option<KeysSecret>,
}

#[derive(Clone, Debug, Default)]
pub struct LogSettings {
    pub level: LogLevel,
    pub format: LogFormat,
}

/// A `[[validator]]` table: a CometBFT node to dial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidatorSettings {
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

/// The address of the status endpoints. The empty string disables them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpsListen(pub Option<SocketAddr>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    node: Option<Node>,
    ops: Option<Ops>,
    log: Option<Log>,
    #[serde(default)]
    chain: Vec<RawChain>,
    #[serde(default)]
    validator: Vec<RawValidator>,
    noise: Option<Noise>,
    service: Option<Spanned<RawService>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [node]")]
struct Node {
    id: Id,
    listen: Parsed<Bind>,
    #[serde(default)]
    addresses: BTreeMap<Id, Parsed<HostPort>>,
    witness_dir: Option<PathBuf>,
    #[serde(default)]
    disk_is_never_restored: bool,
    keys_secret: Option<Parsed<KeysSecret>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [ops]")]
struct Ops {
    listen: Option<Parsed<OpsListen>>,
    hosts: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [log]")]
struct Log {
    level: Option<Parsed<LogLevel>>,
    format: Option<Parsed<LogFormat>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [noise]")]
struct Noise {
    identity: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [[validator]]")]
struct RawValidator {
    chain_id: Spanned<Chain>,
    address: Parsed<ValidatorAddress>,
}

/// An address to listen on.
struct Bind(SocketAddr);

impl FromStr for Bind {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        bind_address(text).map(Self)
    }
}

impl FromStr for OpsListen {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if text.is_empty() {
            Ok(Self(None))
        } else {
            bind_address(text).map(|address| Self(Some(address)))
        }
    }
}

impl Settings {
    /// Parses the text of a `cosigner.toml`. `file` appears in errors, and relative paths are
    /// resolved against `root`.
    pub fn parse(text: &str, file: &Path, root: &Path) -> Result<Self, ConfigError> {
        let raw: File = toml::from_str(text).map_err(|error| from_toml(file, text, &error))?;

        let log = raw.log.map_or_else(LogSettings::default, |log| LogSettings {
            level: log.level.map(|level| level.0).unwrap_or_default(),
            format: log.format.map(|format| format.0).unwrap_or_default(),
        });
        let (ops, ops_hosts) = raw.ops.map_or((None, None), |ops| (ops.listen, ops.hosts));
        let ops_listen = ops.map_or(Some(DEFAULT_OPS_LISTEN), |listen| listen.0.0);

        let node = raw.node.map(|node| NodeSettings {
            id: node.id.0,
            listen: node.listen.0.0,
            addresses: node.addresses.into_iter().map(|(id, address)| (id.0, address.0)).collect(),
            witness_dir: node.witness_dir.map(|dir| root.join(dir)),
            disk_is_never_restored: node.disk_is_never_restored,
            keys_secret: node.keys_secret.map(|secret| secret.0.within(root)),
        });

        let context = ParseContext { lines: Lines::new(file, text), root };
        // The cosigners of a cluster can run before it has a key.
        let may_have_no_chains = raw.service.is_some() || node.is_some();
        if raw.chain.is_empty() && !may_have_no_chains {
            return Err(ConfigError::NoChain { file: file.to_owned() });
        }

        let chains = parse_chains(raw.chain, node.is_none(), &context)?;
        let service = raw.service.map(|raw| service::parse_service(raw, &context)).transpose()?;
        let validators = parse_validators(raw.validator, &chains, &context)?;
        let identity = raw.noise.and_then(|noise| noise.identity);
        let noise_identity = root.join(identity.unwrap_or_else(|| DEFAULT_IDENTITY.into()));

        Ok(Self { node, ops_listen, ops_hosts, log, chains, validators, noise_identity, service })
    }

    /// Whether any node is dialled over `noise://`, and so must know this cosigner's identity.
    pub fn uses_noise(&self) -> bool {
        let is_noise = |validator: &ValidatorSettings| {
            matches!(validator.address, ValidatorAddress::Noise { .. })
        };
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
            let validator = ValidatorSettings { chain: chain.id.clone(), address };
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
    raw: Vec<RawValidator>,
    chains: &[ChainSettings],
    context: &ParseContext<'_>,
) -> Result<Vec<ValidatorSettings>, ConfigError> {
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

        validators.push(ValidatorSettings { chain, address });
    }

    Ok(validators)
}

#[cfg(test)]
mod tests;
