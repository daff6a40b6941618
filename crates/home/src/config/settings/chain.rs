//! The `[[chain]]` tables of `cosigner.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::str::FromStr;

use bech32::Hrp;
use cosigner_core::privval::{Dialect, RawBytes, Version, VoteEncoding};
use cosigner_core::types::{ChainId, PublicKey};
use cosigner_core::watermark::JumpLimit;
use cosigner_engine::chain::RpcUrls;
use toml::Spanned;

use crate::config::descriptor::{Descriptor, Shown, field_type, settings};
use crate::config::error::share_without_cluster;
use crate::config::key_source::{KeyFields, KeySource, ShowPin, Spelling, render};
use crate::config::read::{Chain, Number, Parsed, PublicKeyText, RawValue, public_key};
use crate::config::text::{Lines, inline_table};
use crate::config::{ConfigError, GiveUp, ValueError};

#[derive(Clone, Debug)]
pub struct ChainSettings {
    pub id: ChainId,
    /// Two chains with one key are the old and new ID of a rename only if this is equal.
    pub first_id: Option<ChainId>,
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
    /// The file has only the placeholder for URLs that a peer has withheld.
    pub needs_own_rpc: bool,
    pub chain_check: ChainCheck,
}

impl ChainSettings {
    /// The value of `rpc` that another operator may have.
    pub fn rpc_for_peers(&self) -> Option<RpcUrls> {
        self.written_rpc().as_ref().map(RpcUrls::for_peers)
    }

    /// Whether `rpc` is the placeholder, or is what remains of `urls` when a peer offers them.
    pub fn lacks_withheld(&self, urls: &RpcUrls) -> bool {
        let is_public_part = |own: &RpcUrls| own != urls && *own == urls.for_peers();
        self.needs_own_rpc || self.rpc.as_ref().is_some_and(is_public_part)
    }

    /// Whether a new cosigner signs nothing for this chain until its operator has set `rpc`.
    pub fn withholds_required_rpc(&self) -> bool {
        self.chain_check == ChainCheck::Required
            && self.rpc_for_peers() == Some(RpcUrls::placeholder())
    }

    fn written_rpc(&self) -> Option<RpcUrls> {
        self.rpc.clone().or(self.needs_own_rpc.then(RpcUrls::placeholder))
    }
}

settings! {
    #[serde(expecting = "a table [[chain]]")]
    struct RawChain for ChainSettings {
        /// The chain ID.
        id: Spanned<Chain> => {
            values: r#"such as `"cosmoshub-4"`"#,
            if_unset: "required",
        }

        /// Distinguishes [chains with one key](../chains.md#use-one-key-for-several-chains) from a
        /// renamed chain. An import sets it, and `chain rename` copies it.
        first_id: Option<Chain> => {
            values: "the ID under which the chain was added",
            show: |chain| Shown::if_set(chain.first_id.as_ref(), Shown::string),
            is_inherited: true,
        }

        /// The [key backend](#key-backends).
        key: KeyTable => {
            values: "table",
            if_unset: "required",
            show: |chain| Shown::toml(render(&chain.key, ShowPin::Hidden).as_str()),
        }

        /// The expected public key of a whole key. It lets a standalone signer start while the
        /// backend is unreachable.
        public_key: Option<Spanned<Parsed<PublicKeyText>>> => {
            values: "base64",
            show: |chain| {
                Shown::if_set(chain.public_key.as_ref().map(PublicKey::base64), Shown::string)
            },
            hint: Some("any other key is refused"),
        }

        /// How long a vote may stay pending.
        /// [This can halt a chain](../nodes.md#when-nothing-can-be-signed).
        give_up_after: Parsed<GiveUp> = GiveUp::default() => {
            values: r#"`"never"`, or `"1ms"` to `"60m"`"#,
            show: |chain| Shown::string(chain.give_up_after),
            hint: Some(
                r#"or a timeout such as "3s", after which the node continues without the vote"#
            ),
            must_agree: true,
            is_inherited: true,
        }

        /// The signer protocol. See [CometBFT v2](../nodes.md#cometbft-v2).
        privval_version: Parsed<Version> = Version::default() => {
            values: r#"`"v1"`, `"v2"`"#,
            show: |chain| Shown::string(chain.dialect.version),
            hint: Some(r#""v2" if the nodes run CometBFT v2"#),
            must_agree: true,
            is_inherited: true,
        }

        /// Signs vote extensions without replay protection. It requires `privval_version = "v2"`.
        non_rp_extensions: Spanned<bool> = false => {
            values: "`true`, `false`",
            show: |chain| Shown::toml(chain.dialect.non_rp_extensions),
            hint: Some("v2 only: sign vote extensions that have no replay protection"),
            must_agree: true,
        }

        /// Signs messages other than votes and proposals. First read [raw bytes](raw-bytes.md).
        raw_bytes: Parsed<RawBytes> = RawBytes::default() => {
            values: r#"`"off"`, `"sign_bytes"`, `"celestia"`"#,
            show: |chain| Shown::string(chain.dialect.raw_bytes),
            hint: Some(
                "\"sign_bytes\" or \"celestia\" if the chain also signs non-consensus data with \
                 this key"
            ),
            must_agree: true,
        }

        /// The format of signed votes. See [Berachain](../networks.md#berachain).
        vote_encoding: Parsed<VoteEncoding> = VoteEncoding::default() => {
            values: r#"`"standard"`, `"no_timestamp"`"#,
            show: |chain| Shown::string(chain.vote_encoding),
            hint: Some(r#""no_timestamp" for Berachain's fork of CometBFT"#),
            must_agree: true,
            is_inherited: true,
        }

        /// The prefix of printed addresses, without `valcons`. A final `pub` is dropped, so append
        /// `valcons` to a prefix that ends in it.
        bech32_prefix: Parsed<Bech32Prefix> = Bech32Prefix::default() => {
            values: "up to 73 lower-case letters, digits or ASCII punctuation",
            show: |chain| Shown::string(&chain.bech32_prefix),
            hint: Some("address prefix, without valcons"),
            must_agree: true,
            is_inherited: true,
        }

        /// The RPC endpoints for the chain check and for counting
        /// [missed votes](../monitoring.md#missed-votes).
        rpc: Option<RpcUrls> => {
            values: r#"a URL such as `"http://10.0.0.2:26657"`, or a list of up to six"#,
            show: |chain| {
                let urls = chain.written_rpc().map(|urls| urls.to_toml(ToString::to_string));
                Shown::if_set(urls, Shown::Value)
            },
            note: Some(
                "Set rpc to a node's RPC URL to detect another signer using this key. See \
                 docs/chain-check.md"
            ),
            is_inherited: true,
        }

        /// The mode of the [chain check](../chain-check.md#turn-it-on). Without `rpc`, the cosigner
        /// acts only on votes that other cosigners find.
        chain_check: Spanned<Parsed<ChainCheck>> = ChainCheck::default() => {
            values: r#"`"off"`, `"warn"`, `"on"`, `"required"`"#,
            show: |chain| Shown::string(chain.chain_check),
            hint: Some(
                "with rpc: stop signing if another signer uses the key; or \"off\", \"warn\" or \
                 \"required\""
            ),
            must_agree: true,
            is_inherited: true,
        }

        /// The [height limit](../nodes.md#the-height-limit).
        height_jump: RawJump = JumpLimit::default() => {
            values: "table",
            show: |chain| Shown::Table(jump_entries(&chain.height_jump)),
            hint: Some("limits jumps in height: maximum allowance, and its refill rate"),
            must_agree: true,
        }
    }
}

settings! {
    #[serde(expecting = "a table, as in { most = 10000, per_second = 20 }")]
    struct RawJump for JumpLimit {
        /// The maximum unused allowance, in heights.
        most: Number<0, { i64::MAX as u64 }> = JumpLimit::default().most => {
            values: "integer from 0",
            show: |jump| Shown::toml(jump.most),
        }

        // At least 1, because signing would otherwise stop permanently once the credit is spent.
        /// The heights allowed per second since the last signature.
        per_second: Number<1, { u32::MAX as u64 }> = JumpLimit::default().per_second.into() => {
            values: "integer from 1",
            show: |jump| Shown::toml(jump.per_second),
        }
    }
}

impl RawValue for RawJump {
    type Value = JumpLimit;

    fn value(&self) -> JumpLimit {
        let per_second = u32::try_from(self.per_second()).unwrap_or(u32::MAX);
        JumpLimit { most: self.most(), per_second }
    }

    fn to_toml(jump: &JumpLimit) -> String {
        inline_table(&jump_entries(jump))
    }
}

fn jump_entries(jump: &JumpLimit) -> Vec<(String, String)> {
    RawJump::SETTINGS.iter().filter_map(|setting| setting.entry(jump)).collect()
}

impl ChainSettings {
    /// Whether this may be the new ID of another chain with its key.
    pub fn may_be_new_id(&self) -> bool {
        self.first_id.as_ref() != Some(&self.id)
    }

    /// The settings that should be equal on all cosigners of a cluster, with their values in TOML.
    pub fn cluster_wide_settings(&self) -> BTreeMap<String, String> {
        let agreed = RawChain::SETTINGS.iter().filter(|setting| setting.must_agree);
        agreed.filter_map(|setting| setting.entry(self)).collect()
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

    /// Whether the cosigner stops signing when the chain check finds a foreign vote.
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

/// A `key` table before validation.
pub(super) type KeyTable = Spanned<BTreeMap<Spanned<String>, toml::Value>>;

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
    mut raw: RawChain,
    is_standalone: bool,
    context: &ParseContext<'_>,
) -> Result<ChainSettings, ConfigError> {
    let id = raw.id.get_ref().0.clone();
    let line = context.lines.line(&raw.key);
    let key = parse_key_source(&mut raw.key, context)?;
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

    let version = raw.privval_version();
    if let Some(enabled) = raw.non_rp_extensions.as_ref().filter(|enabled| *enabled.get_ref())
        && version != Version::V2
    {
        return Err(context.lines.line(enabled).refuse(format_args!(
            "chain {id} has non_rp_extensions = true, which needs CometBFT v2. Set privval_version \
             = \"v2\" if its nodes run v2. Otherwise, remove non_rp_extensions"
        )));
    }
    let dialect =
        Dialect { version, non_rp_extensions: raw.non_rp_extensions(), raw_bytes: raw.raw_bytes() };

    let is_required =
        |mode: &&Spanned<Parsed<ChainCheck>>| mode.get_ref().0 == ChainCheck::Required;
    if let Some(required) = raw.chain_check.as_ref().filter(is_required)
        && raw.rpc.is_none()
    {
        return Err(context.lines.line(required).refuse(format_args!(
            "chain {id} has chain_check = \"required\" but no `rpc`, so it could never sign; add `rpc`"
        )));
    }

    let rpc = raw.rpc.clone().and_then(RpcUrls::without_placeholder);
    Ok(ChainSettings {
        id,
        key,
        public_key,
        give_up_after: raw.give_up_after(),
        dialect,
        vote_encoding: raw.vote_encoding(),
        height_jump: raw.height_jump(),
        bech32_prefix: raw.bech32_prefix(),
        chain_check: raw.chain_check(),
        needs_own_rpc: raw.rpc.is_some() && rpc.is_none(),
        rpc,
        first_id: raw.first_id.map(|first| first.0),
    })
}

/// Parses a `key` table. An error points to the offending field's line, or else to the table's.
/// The values are moved out of the table, because one may be a PIN.
pub(super) fn parse_key_source(
    table: &mut KeyTable,
    context: &ParseContext<'_>,
) -> Result<KeySource, ConfigError> {
    let table_line = context.lines.line(table);
    let mut lines = BTreeMap::new();
    let mut values = BTreeMap::new();
    for (name, value) in std::mem::take(table.get_mut()) {
        lines.insert(name.get_ref().clone(), context.lines.line(&name));
        values.insert(name.into_inner(), value);
    }

    let Some(toml::Value::String(backend)) = values.remove("backend") else {
        return Err(
            table_line.refuse("`key` needs a `backend`: file, pkcs11, awskms, vault or threshold")
        );
    };
    KeyFields::new(&backend, values, Spelling::Keys).source(context.root).map_err(|bad| {
        let line = bad.field.and_then(|field| lines.get(&field));
        line.unwrap_or(&table_line).refuse(bad.error)
    })
}
