//! `address`, and the formatting and parsing of keys, addresses and chain IDs for other commands.

use cosigner_home::Home;
use cosigner_home::commands::state::{no_chain, unknown_chain};
use cosigner_home::config::{Bech32Prefix, ChainSettings, HostPort, Overrides, ValueError};
use cosigner_home::load::consensus_keys;

use crate::cli::Failure;
use crate::privval::Version;
use crate::types::{ChainId, PublicKey};

/// Print the validator's consensus address and public key
///
/// Compare the address with the one that the chain shows. The key is read from cluster.toml, or
/// from public_key in a standalone signer's cosigner.toml, so this works while the cosigner is
/// running. If neither file has the key, the command queries the key's backend.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner address --home /var/lib/cosigner
  cosigner address --chain-id osmosis-1 --format valcons

With --format, only that value is printed, one line per chain. The prefix comes from the chain's
bech32_prefix in cosigner.toml, and defaults to cosmos.

To register the validator, use the key from --format json. Do not use the node's
`comet show-validator` or `comet show-address`: with a remote signer, they print a placeholder key.")]
pub(in crate::cli) struct Args {
    /// Show only this chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Use this bech32 prefix (without valcons) instead of the chain's
    #[arg(long, value_name = "PREFIX", value_parser = prefix)]
    prefix: Option<Bech32Prefix>,
    /// Select what to print: the address as hex, valcons or gno (g1…); the public key as
    /// valconspub, json (Cosmos SDK) or comet (CometBFT); or all
    #[arg(
        long,
        value_name = "FORMAT",
        value_enum,
        default_value = "all",
        hide_possible_values = true
    )]
    format: Format,
}

/// How an address or key is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::cli) enum Format {
    /// The address, 40 digits.
    Hex,
    /// The address as the chain shows it.
    Valcons,
    /// The address as gno.land shows it.
    Gno,
    /// The public key in Amino's form.
    Valconspub,
    /// The public key as the Cosmos SDK writes it.
    Json,
    /// The public key as CometBFT writes it.
    Comet,
    /// Each, with its name.
    All,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let settings = home.settings(&Overrides::default())?;
    let keys = consensus_keys(home)?;
    if keys.is_empty() && settings.node.is_some() {
        return Err(no_chain());
    }
    if let Some(chain) = args.chain_id.as_ref().filter(|chain| !keys.contains_key(chain)) {
        return Err(unknown_chain(chain, keys.keys()));
    }

    let mut text = String::new();
    for (chain, key) in &keys {
        if args.chain_id.as_ref().is_some_and(|named| named != chain) {
            continue;
        }
        // The member list may have chains that this cosigner does not serve.
        let known = settings.chains.iter().find(|known| known.id == *chain);
        let formatter = KeyFormatter {
            key,
            prefix: args.prefix.clone().unwrap_or_else(|| prefix_of(known)),
            v2: known.is_some_and(|known| known.dialect.version == Version::V2),
        };

        if args.format == Format::All {
            text += &format!("chain       {chain}\n");
        }
        let formatted = formatter.format(args.format).ok_or_else(|| {
            Failure::usage(format!(
                "the {} key of chain {chain} cannot be shown in this format. Use --format all to \
                 see the available formats",
                key.algorithm()
            ))
        })?;
        text += &formatted;
        text.push('\n');
    }
    crate::cli::print(&text)
}

fn prefix_of(chain: Option<&ChainSettings>) -> Bech32Prefix {
    chain.map(|chain| chain.bech32_prefix.clone()).unwrap_or_default()
}

/// A public key, with the settings that determine how it is formatted.
struct KeyFormatter<'k> {
    key: &'k PublicKey,
    prefix: Bech32Prefix,
    v2: bool,
}

impl KeyFormatter<'_> {
    /// Returns `None` if the key's algorithm does not support the format.
    fn format(&self, format: Format) -> Option<String> {
        let Self { key, prefix, v2 } = self;
        match format {
            Format::Hex => Some(hex::encode_upper(key.address())),
            Format::Valcons => Some(key.valcons(prefix.as_str())),
            Format::Gno => gno_address(key),
            Format::Valconspub => key.valconspub(prefix.as_str()),
            Format::Json => key.sdk_json(),
            Format::Comet => Some(key.comet_json(*v2)),
            Format::All => Some(self.format_all()),
        }
    }

    /// Returns one labelled line for each format that applies to the key.
    fn format_all(&self) -> String {
        let forms = [
            ("address", Format::Hex),
            ("valcons", Format::Valcons),
            ("gno", Format::Gno),
            ("valconspub", Format::Valconspub),
            ("comet", Format::Comet),
            ("public key", Format::Json),
        ];

        let line = |(name, format)| Some(format!("{name:<12}{}", self.format(format)?));
        let is_used = |(_, format): &(_, Format)| {
            *format != Format::Gno || self.prefix.as_str() == GNO_PREFIX
        };
        forms.into_iter().filter(is_used).filter_map(line).collect::<Vec<_>>().join("\n")
    }
}

/// Returns two lines: the address in hex and in bech32.
pub(in crate::cli) fn describe(key: &PublicKey, prefix: &Bech32Prefix) -> String {
    let address = hex::encode_upper(key.address());
    match gno_address(key).filter(|_| prefix.as_str() == GNO_PREFIX) {
        Some(gno) => format!("address     {address}\ngno         {gno}\n"),
        None => format!("address     {address}\nvalcons     {}\n", key.valcons(prefix.as_str())),
    }
}

/// The bech32 prefix of gno.land, whose addresses have no `valcons`.
const GNO_PREFIX: &str = "g";

fn gno_address(key: &PublicKey) -> Option<String> {
    bech32::encode::<bech32::Bech32>(bech32::Hrp::parse(GNO_PREFIX).ok()?, &key.address()).ok()
}

/// Parses `host:port` for clap. Also accepts the `tcp://` prefix that other programs use.
pub(in crate::cli) fn host_port(text: &str) -> Result<HostPort, ValueError> {
    text.strip_prefix("tcp://").unwrap_or(text).parse()
}

pub(in crate::cli) fn chain_id(text: &str) -> Result<ChainId, crate::types::TypedChainIdError> {
    ChainId::typed(text)
}

/// Parses a bech32 prefix such as `cosmos` for clap, ignoring case.
pub(in crate::cli) fn prefix(text: &str) -> Result<Bech32Prefix, ValueError> {
    text.to_ascii_lowercase().parse()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Algorithm;

    fn key() -> PublicKey {
        let key = hex::decode("03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8");
        PublicKey::ed25519(key.unwrap().try_into().unwrap())
    }

    #[test]
    fn address_is_shown_in_hex_and_bech32() {
        let text = describe(&key(), &prefix("cosmos").unwrap());
        let [hex, valcons] = text.lines().collect::<Vec<_>>()[..] else { panic!("{text}") };
        assert_eq!(hex, "address     56475AA75463474C0285DF5DBF2BCAB73DA65135");
        let (hrp, data) = bech32::decode(valcons.split_whitespace().nth(1).unwrap()).unwrap();
        assert_eq!(hrp.as_str(), "cosmosvalcons");
        assert_eq!(data, key().address());
        assert!(describe(&key(), &prefix("OSMO").unwrap()).contains("osmovalcons1"));
        assert!(prefix("os mo").is_err());
    }

    #[test]
    fn host_port_accepts_a_tcp_prefix_but_not_unix() {
        let plain = host_port("10.0.0.11:2222").unwrap();
        assert_eq!(host_port("tcp://10.0.0.11:2222").unwrap(), plain);
        assert!(host_port("unix://10.0.0.11:2222").is_err());
    }

    #[test]
    fn key_is_shown_in_every_format_that_it_supports() {
        let formatter = KeyFormatter { key: &key(), prefix: Bech32Prefix::default(), v2: false };
        let text = formatter.format_all();
        let name = |line: &str| line.chars().take(12).collect::<String>().trim().to_owned();
        let names: Vec<String> = text.lines().map(name).collect();
        assert_eq!(names, ["address", "valcons", "valconspub", "comet", "public key"]);

        let key = PublicKey::new(Algorithm::MlDsa65, vec![7; 1952]).unwrap();
        let formatter = KeyFormatter { key: &key, prefix: Bech32Prefix::default(), v2: false };
        assert_eq!(formatter.format_all().lines().count(), 3);
        assert_eq!(formatter.format(Format::Valconspub), None);
    }
}
