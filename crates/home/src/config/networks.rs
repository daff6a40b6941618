//! Known networks, and the settings that their chain IDs imply.
//!
//! The table is applied when a chain is added, and the result is written to `cosigner.toml`. A
//! running cosigner uses only that file, so a new entry here never changes what an existing home
//! signs; `config check` and `doctor` report the difference instead. `docs/networks.md` has the
//! evidence for each entry.

mod table;
#[cfg(test)]
mod tests;

use std::fmt;

use cosigner_core::privval::{RawBytes, VoteEncoding};
use cosigner_core::types::{Algorithm, ChainId};

use super::text::quoted;
use super::{Bech32Prefix, ChainSettings};

pub use table::NETWORKS;

/// A network, or several that need the same settings.
#[derive(Debug)]
pub struct Network {
    pub name: &'static str,
    /// The network's chain IDs. A trailing `*` matches a revision number.
    pub chain_ids: &'static [&'static str],
    /// `None` if it has no bech32 form for consensus addresses.
    pub bech32_prefix: Option<&'static str>,
    /// The algorithm of its consensus keys, if that is not CometBFT's default.
    pub algorithm: Option<Algorithm>,
    /// Settings without which the validator loses votes or proposals.
    pub required: &'static [RequiredSetting],
    /// What an operator has to know before moving the key.
    pub limits: &'static [&'static str],
    /// Whether the application signs with the node's key file, which must then stay on the node.
    pub node_needs_key_file: bool,
    /// Where the node takes `priv_validator_laddr` from, if not from the top of its `config.toml`.
    /// Such a node needs the cutover by hand.
    pub laddr_setting: Option<&'static str>,
    /// Why adding this network is refused.
    pub refusal: Option<&'static str>,
}

/// A value that a `[[chain]]` of a network must have.
#[derive(Debug)]
pub struct RequiredSetting {
    pub setting: Setting,
    pub reason: &'static str,
}

/// A setting with its value. It displays as its line in `cosigner.toml`.
#[derive(Clone, Copy, Debug)]
pub enum Setting {
    VoteEncoding(VoteEncoding),
    RawBytes(RawBytes),
}

/// A difference between a `[[chain]]` and what its network needs.
#[derive(Debug)]
pub struct NetworkWarning {
    pub text: String,
    pub remedy: String,
}

impl Network {
    /// The known network that a chain ID belongs to, if any.
    pub fn find(chain: &ChainId) -> Option<&'static Self> {
        let has_chain = |network: &&Self| {
            network.chain_ids.iter().any(|pattern| matches_pattern(pattern, chain.as_str()))
        };
        NETWORKS.iter().find(has_chain)
    }
}

fn matches_pattern(pattern: &str, chain_id: &str) -> bool {
    let Some(stem) = pattern.strip_suffix('*') else { return pattern == chain_id };
    chain_id.strip_prefix(stem).is_some_and(|revision| {
        !revision.is_empty() && revision.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// The settings that a chain needs; none for an unknown chain ID.
pub fn required_settings(chain: &ChainId) -> &'static [RequiredSetting] {
    Network::find(chain).map_or(&[], |network| network.required)
}

/// The bech32 prefix of a chain whose operator has not given one.
pub fn default_prefix(chain: &ChainId) -> Bech32Prefix {
    let known = Network::find(chain).and_then(|network| network.bech32_prefix);
    known.and_then(|prefix| prefix.parse().ok()).unwrap_or_default()
}

/// Compares the settings of a chain with what its network needs.
pub fn network_warnings(chain: &ChainSettings) -> Vec<NetworkWarning> {
    let Some(network) = Network::find(&chain.id) else { return Vec::new() };
    let id = &chain.id;
    let add = |line: &dyn fmt::Display| {
        format!("set {line} in its [[chain]] on every cosigner, and run `cosigner reload`")
    };
    let mut warnings = Vec::new();

    if let Some(reason) = network.refusal {
        warnings.push(NetworkWarning {
            text: format!("chain {id}: {} is not supported, because {reason}", network.name),
            remedy: "move the key back to its node, as described in docs/migrate/out.md".to_owned(),
        });
    }

    for RequiredSetting { setting, reason } in network.required {
        if !setting.is_set_in(chain) {
            let text = format!("chain {id} lacks a required setting: {reason}");
            warnings.push(NetworkWarning { text, remedy: add(setting) });
        }
    }

    // Any prefix but the default is the operator's own choice.
    let prefix = default_prefix(id);
    if chain.bech32_prefix == Bech32Prefix::default() && prefix != chain.bech32_prefix {
        warnings.push(NetworkWarning {
            text: format!("chain {id}: its addresses are shown with the wrong bech32 prefix"),
            remedy: add(&format_args!("bech32_prefix = {}", quoted(prefix.as_str()))),
        });
    }

    warnings
}

impl Setting {
    /// Its key in `[[chain]]`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::VoteEncoding(_) => "vote_encoding",
            Self::RawBytes(_) => "raw_bytes",
        }
    }

    /// Its value in TOML syntax.
    pub(super) fn value(self) -> String {
        quoted(match self {
            Self::VoteEncoding(encoding) => encoding.name(),
            Self::RawBytes(form) => form.name(),
        })
    }

    fn is_set_in(self, chain: &ChainSettings) -> bool {
        match self {
            Self::VoteEncoding(encoding) => chain.vote_encoding == encoding,
            Self::RawBytes(form) => chain.dialect.raw_bytes == form,
        }
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {}", self.name(), self.value())
    }
}

impl fmt::Display for NetworkWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.text, self.remedy)
    }
}
