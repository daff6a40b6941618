//! The `[[chain]]` tables of `cosigner.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::str::FromStr;

use bech32::Hrp;
use serde::Deserialize;
use toml::Spanned;

use crate::config::error::share_without_cluster;
use crate::config::key_source::{KeyFields, KeySource, Spelling};
use crate::config::read::{Chain, Number, Parsed, PublicKeyText, public_key};
use crate::config::text::{Lines, quoted};
use crate::config::{ConfigError, GiveUp, ValueError};
use crate::privval::{Dialect, RawBytes, Version, VoteEncoding};
use crate::rpc::RpcUrls;
use crate::types::{ChainId, PublicKey};
use crate::watermark::JumpLimit;

#[derive(Clone, Debug)]
pub struct ChainSettings {
    pub id: ChainId,
    pub key: KeySource,
    /// The expected public key of a whole key. Any other key is refused, and a standalone signer
    /// can start while the backend is unreachable.
    pub public_key: Option<PublicKey>,
    /// How long requests may keep failing before the node gets an error reply.
    pub give_up_after: GiveUp,
    pub dialect: Dialect,
    pub vote_encoding: VoteEncoding,
    /// How far a height may be ahead of the last signed one.
    pub height_jump: JumpLimit,
    /// The prefix of the chain's addresses, without `valcons`.
    pub bech32_prefix: Bech32Prefix,
    /// The RPC URLs that the chain check reads blocks from.
    pub rpc: Option<RpcUrls>,
    pub chain_check: ChainCheck,
}

impl ChainSettings {
    /// The settings that should be equal on all cosigners of a cluster, with their values in TOML.
    pub fn cluster_wide_settings(&self) -> BTreeMap<String, String> {
        let JumpLimit { most, per_second } = self.height_jump;
        let all = [
            ("give_up_after", quoted(self.give_up_after)),
            ("privval_version", quoted(self.dialect.version)),
            ("non_rp_extensions", self.dialect.non_rp_extensions.to_string()),
            ("raw_bytes", quoted(self.dialect.raw_bytes)),
            ("vote_encoding", quoted(self.vote_encoding)),
            ("bech32_prefix", quoted(&self.bech32_prefix)),
            ("chain_check", quoted(self.chain_check)),
            ("height_jump", format!("{{ most = {most}, per_second = {per_second} }}")),
        ];

        all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// What a cosigner does about votes on the chain that the cluster did not make.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChainCheck {
    Off,
    /// It reports them, and keeps signing.
    Warn,
    /// It suspends the key. If no RPC answers at the start, it signs anyway.
    #[default]
    On,
    /// The same, but it starts signing only after a successful check.
    Required,
}

impl ChainCheck {
    const ALL: [Self; 4] = [Self::Off, Self::Warn, Self::On, Self::Required];

    /// Whether a finding stops signatures.
    pub const fn is_enforced(self) -> bool {
        matches!(self, Self::On | Self::Required)
    }
}

impl fmt::Display for ChainCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Warn => "warn",
            Self::On => "on",
            Self::Required => "required",
        })
    }
}

impl FromStr for ChainCheck {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let found = Self::ALL.into_iter().find(|mode| mode.to_string() == text);
        found.ok_or_else(|| {
            ValueError::new("expected \"off\", \"warn\", \"on\" or \"required\"".to_owned())
        })
    }
}

/// The prefix of a chain's addresses, such as `cosmos` or `osmo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bech32Prefix(String);

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [[chain]]")]
pub(super) struct RawChain {
    id: Spanned<Chain>,
    key: Spanned<BTreeMap<Spanned<String>, toml::Value>>,
    public_key: Option<Spanned<Parsed<PublicKeyText>>>,
    give_up_after: Option<Parsed<GiveUp>>,
    privval_version: Option<Parsed<Version>>,
    non_rp_extensions: Option<Spanned<bool>>,
    raw_bytes: Option<Parsed<RawBytes>>,
    vote_encoding: Option<Parsed<VoteEncoding>>,
    height_jump: Option<RawJump>,
    bech32_prefix: Option<Parsed<Bech32Prefix>>,
    rpc: Option<RpcUrls>,
    chain_check: Option<Spanned<Parsed<ChainCheck>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table, as in { most = 10000, per_second = 20 }")]
struct RawJump {
    most: Option<Number<0, { i64::MAX as u64 }>>,
    /// At least 1, because signing would otherwise stop permanently once the credit is spent.
    per_second: Option<Number<1, { u32::MAX as u64 }>>,
}

/// The file that is being parsed: its lines for errors, and the root for relative paths.
pub(super) struct ParseContext<'p> {
    pub(super) lines: Lines<'p>,
    pub(super) root: &'p Path,
}

impl Bech32Prefix {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Strips the suffixes that other tools expect, as in cosmosvalcons, cosmosvalconspub or
    /// cosmospub. Whatever precedes a final `valcons` is taken literally.
    fn without_suffix(text: &str) -> &str {
        let before = |word: &&str| Some(text.split_once(*word)?.0);
        text.strip_suffix("valcons")
            .or_else(|| ["valcons", "valoper"].iter().find_map(before))
            .or_else(|| text.strip_suffix("pub"))
            .unwrap_or(text)
    }
}

impl Default for Bech32Prefix {
    fn default() -> Self {
        Self("cosmos".to_owned())
    }
}

/// Writes the text that parses back to this prefix.
impl fmt::Display for Bech32Prefix {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if Self::without_suffix(&self.0) == self.0 { "" } else { "valcons" };
        write!(out, "{}{suffix}", self.0)
    }
}

impl FromStr for Bech32Prefix {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let base = Self::without_suffix(text);

        // BIP-173 allows 83 printable ASCII characters in one case, including the longest suffix.
        if !base.is_empty() && Hrp::parse(&format!("{base}valconspub")).is_ok() {
            Ok(Self(base.to_owned()))
        } else {
            Err(ValueError::new(format!(
                "{text:?} is not a bech32 prefix; use 1 to 73 lower-case letters, digits or ASCII \
                 punctuation, such as cosmos"
            )))
        }
    }
}

pub(super) fn parse_chains(
    raw: Vec<RawChain>,
    is_standalone: bool,
    context: &ParseContext<'_>,
) -> Result<Vec<ChainSettings>, ConfigError> {
    let mut seen = BTreeSet::new();
    let mut chains = Vec::new();
    for raw in raw {
        let line = context.lines.line(&raw.id);
        let chain = parse_chain(raw, is_standalone, context)?;
        if !seen.insert(chain.id.clone()) {
            let problem = format!("duplicate [[chain]] entry for {}; remove one", chain.id);
            return Err(line.refuse(problem));
        }
        chains.push(chain);
    }

    Ok(chains)
}

fn parse_chain(
    raw: RawChain,
    is_standalone: bool,
    context: &ParseContext<'_>,
) -> Result<ChainSettings, ConfigError> {
    let id = raw.id.into_inner().0;
    let line = context.lines.line(&raw.key);
    let key = parse_key_source(raw.key, context)?;
    if key == KeySource::Threshold && is_standalone {
        return Err(line.refuse(share_without_cluster(&id)));
    }

    let public_key = match (&raw.public_key, &key) {
        (None, _) => None,
        (Some(pinned), KeySource::Whole(source)) => {
            Some(public_key(pinned, source.algorithm(), &context.lines)?)
        }
        (Some(pinned), KeySource::Threshold) => {
            return Err(context.lines.line(pinned).refuse(format_args!(
                "public_key is for whole keys only, but the key of chain {id} is split. Remove the \
                 setting; cluster.toml already has the public key"
            )));
        }
    };

    let version = raw.privval_version.map(|version| version.0).unwrap_or_default();
    if let Some(enabled) = raw.non_rp_extensions.as_ref().filter(|enabled| *enabled.get_ref())
        && version != Version::V2
    {
        return Err(context.lines.line(enabled).refuse(format_args!(
            "chain {id} has non_rp_extensions = true, which needs CometBFT v2. Set privval_version \
             = \"v2\" if its nodes run v2. Otherwise, remove non_rp_extensions"
        )));
    }
    let dialect = Dialect {
        version,
        non_rp_extensions: raw.non_rp_extensions.is_some_and(Spanned::into_inner),
        raw_bytes: raw.raw_bytes.map(|form| form.0).unwrap_or_default(),
    };

    let give_up_after = raw.give_up_after.map(|after| after.0).unwrap_or_default();
    let default = JumpLimit::default();
    let height_jump = raw.height_jump.map_or(default, |jump| JumpLimit {
        most: jump.most.map_or(default.most, |most| most.0),
        per_second: (jump.per_second.and_then(|rate| u32::try_from(rate.0).ok()))
            .unwrap_or(default.per_second),
    });
    let bech32_prefix = raw.bech32_prefix.map(|prefix| prefix.0).unwrap_or_default();

    let is_required =
        |mode: &&Spanned<Parsed<ChainCheck>>| mode.get_ref().0 == ChainCheck::Required;
    if let Some(required) = raw.chain_check.as_ref().filter(is_required)
        && raw.rpc.is_none()
    {
        return Err(context.lines.line(required).refuse(format_args!(
            "chain {id} has chain_check = \"required\" but no `rpc`, so it could never sign; add `rpc`"
        )));
    }

    Ok(ChainSettings {
        id,
        key,
        public_key,
        give_up_after,
        dialect,
        vote_encoding: raw.vote_encoding.map(|encoding| encoding.0).unwrap_or_default(),
        height_jump,
        bech32_prefix,
        rpc: raw.rpc,
        chain_check: raw.chain_check.map(|mode| mode.into_inner().0).unwrap_or_default(),
    })
}

/// Parses a `key` table. An error points to the offending field's line, or else to the table's.
pub(super) fn parse_key_source(
    table: Spanned<BTreeMap<Spanned<String>, toml::Value>>,
    context: &ParseContext<'_>,
) -> Result<KeySource, ConfigError> {
    let table_line = context.lines.line(&table);
    let mut lines = BTreeMap::new();
    let mut values = BTreeMap::new();
    for (name, value) in table.into_inner() {
        lines.insert(name.get_ref().clone(), context.lines.line(&name));
        values.insert(name.into_inner(), value);
    }

    let Some(toml::Value::String(backend)) = values.remove("backend") else {
        return Err(table_line.refuse("`key` needs a `backend`: file, pkcs11, awskms or threshold"));
    };
    KeyFields::new(&backend, values, Spelling::Keys).source(context.root).map_err(|bad| {
        let line = bad.field.and_then(|field| lines.get(&field));
        line.unwrap_or(&table_line).refuse(bad.error)
    })
}
