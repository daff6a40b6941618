//! Renders the `cosigner.toml` of a new home directory, and adds chains to an existing one.

use std::net::SocketAddr;

use cosigner_core::types::{ChainId, Cluster, MemberId, PublicKey};
use cosigner_engine::chain::RpcUrls;
use cosigner_net::node::Address as ValidatorAddress;
use zeroize::Zeroizing;

use super::descriptor::Descriptor;
use super::edit::{Assignment, IfSet, with_chain_settings};
use super::key_source::{KeySource, ShowPin, render};
use super::networks::{RequiredSetting, default_prefix, required_settings};
use super::settings::{RawChain, RawCosigner, RawLog, RawNode, RawNoise, RawOps};
use super::text::{joined, quoted, setting_line};
use super::{Bech32Prefix, ConfigError};

const HEAD: &str = "\
# Flags override COSIGNER_… environment variables, which override this file. \
To validate it, run: cosigner config check
";

const STANDALONE_COMMENT: &str =
    "# Standalone signer (no [node] section). No other signer may use this key.\n";

const DEFAULTS: &str = "
# Commented-out settings show their default values. Uncomment a setting to change it.
# To see where each value comes from, run: cosigner config show
";

const SERVICE_COMMENT: &str = "
# To sign over gRPC with non-consensus keys, add [service]. See docs/reference/signer-service.md
";

const NO_CHAIN: &str = "
# When this cosigner receives a key, its [[chain]] and any [[validator]]s are added here.
";

const WHOLE_KEY_COMMENT: &str = "\
# The whole key. Relative paths start from this directory. Use one of:
#   { backend = \"file\", path }
#   { backend = \"pkcs11\", module, token_label or slot, key_label or key_id, pin_env or pin_file or pin }
#   { backend = \"awskms\", key_id, and optionally region, profile, endpoint }
#   { backend = \"vault\", url, key_name, token_file, and optionally mount, ca_file }
# If the key is not Ed25519, add \
algorithm = \"secp256k1\", \"secp256k1eth\", \"ml_dsa_65\" or \"bls12_381\".
";

const EXAMPLE_VALIDATOR_HEADER: &str = "
# [[validator]]                            # one for each node that uses this cosigner
";

/// The contents of a new home directory's `cosigner.toml`.
#[derive(Clone, Debug)]
pub struct NewHome {
    /// The `[node]` table; `None` for a standalone signer.
    pub node: Option<NewCosigner>,
    pub ops_listen: SocketAddr,
    /// The chain to sign for; `None` for a cosigner whose cluster has no key yet.
    pub chain: Option<NewChain>,
}

/// One chain's tables, which go at the end of `cosigner.toml`.
#[derive(Clone, Debug)]
pub struct NewChain {
    pub chain: ChainId,
    /// The bech32 prefix that the operator has given; `None` for the network's default.
    pub prefix: Option<Bech32Prefix>,
    /// Where the key is stored. Paths are written unchanged.
    pub key: KeySource,
    pub public_key: Option<PublicKey>,
    pub validators: Vec<ValidatorAddress>,
    pub rpc: Option<RpcUrls>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewCosigner {
    pub id: MemberId,
    pub listen: SocketAddr,
}

/// Renders a `[[validator]]` table, preceded by a blank line.
pub fn validator_table(chain: &ChainId, address: &impl std::fmt::Display) -> String {
    format!("\n[[validator]]\nchain_id = {}\naddress = {}\n", quoted(chain), quoted(address))
}

/// Adds the settings that a chain's network requires to tables that do not set them. A share file
/// lacks them if an older release wrote it.
pub fn with_required_settings(tables: &str, chain: &ChainId) -> Result<String, ConfigError> {
    Ok(with_chain_settings(tables, chain, &required_by_network(chain), IfSet::Keep)?.to_string())
}

/// Sets `first_id` in an imported chain's tables if another chain in `list` has the same key.
/// Without it, the imported chain would be taken for that chain's new ID.
pub fn with_first_id(
    tables: &str,
    chain: &ChainId,
    key: &PublicKey,
    list: &Cluster,
) -> Result<Zeroizing<String>, ConfigError> {
    let is_shared =
        list.keys().values().any(|other| other.chain != *chain && other.public_key == *key);
    let first_id = is_shared.then(|| Assignment::new("first_id", quoted(chain)));
    with_chain_settings(tables, chain, first_id.as_slice(), IfSet::Keep)
}

/// Sets or replaces `rpc` in a chain's tables.
pub fn with_rpc(tables: &str, chain: &ChainId, urls: &RpcUrls) -> Result<String, ConfigError> {
    let rpc = rpc_assignment(urls);
    Ok(with_chain_settings(tables, chain, &[rpc], IfSet::Replace)?.to_string())
}

/// The line of `cosigner.toml` that sets `rpc`, with all credentials.
pub fn rpc_line(urls: &RpcUrls) -> String {
    setting_line("rpc", &rpc_value(urls), None)
}

pub(super) fn rpc_assignment(urls: &RpcUrls) -> Assignment {
    Assignment::new("rpc", rpc_value(urls))
}

fn rpc_value(urls: &RpcUrls) -> String {
    urls.to_toml(|url| url.expose().to_owned())
}

fn required_by_network(chain: &ChainId) -> Vec<Assignment> {
    let assignment = |RequiredSetting { setting, reason }: &RequiredSetting| Assignment {
        name: setting.name(),
        value: setting.value(),
        comment: Some(*reason),
    };
    required_settings(chain).iter().map(assignment).collect()
}

/// Renders the lines of a table. A setting that is not assigned appears as a comment, with its
/// default or its note.
fn template<T>(table: &[Descriptor<T>], assignments: &[Assignment]) -> String {
    let line = |setting: &Descriptor<T>| {
        let assigned = assignments.iter().find(|assigned| assigned.name == setting.name);
        match (assigned, setting.default) {
            (Some(Assignment { name, value, comment }), _) => {
                Some(setting_line(name, value, comment.or(setting.hint)))
            }
            (None, Some(default)) => {
                Some(setting_line(&format!("# {}", setting.name), &default(), setting.hint))
            }
            (None, None) => setting.note.map(|note| format!("# {note}\n")),
        }
    };
    table.iter().filter_map(line).collect()
}

/// Assigns every setting of a table its default.
fn defaults<T>(table: &[Descriptor<T>]) -> Vec<Assignment> {
    let assignment =
        |setting: &Descriptor<T>| Some(Assignment::new(setting.name, setting.default?()));
    table.iter().filter_map(assignment).collect()
}

impl NewHome {
    pub fn render(&self) -> Zeroizing<String> {
        let node = match &self.node {
            None => STANDALONE_COMMENT.to_owned(),
            Some(NewCosigner { id, listen }) => {
                let assignments = [
                    Assignment::new("id", id.to_string()),
                    Assignment::new("listen", quoted(listen)),
                ];
                format!("[node]\n{}", template(RawCosigner::SETTINGS, &assignments))
            }
        };

        let ops = template(RawOps::SETTINGS, &[Assignment::new("listen", quoted(self.ops_listen))]);
        let log = template(RawLog::SETTINGS, &defaults(RawLog::SETTINGS));
        let noise = template(RawNoise::SETTINGS, &[]);
        let tables = format!("\n[ops]\n{ops}\n[log]\n{log}\n# [noise]\n{noise}");

        let chain = self.chain.as_ref().map(NewChain::render);
        let chain = chain.as_ref().map_or(NO_CHAIN, |chain| chain.as_str());

        joined(&[HEAD, &node, DEFAULTS, &tables, SERVICE_COMMENT, chain])
    }
}

impl NewChain {
    /// A chain with a split key and the default settings.
    pub fn split(chain: &ChainId) -> Self {
        let chain = chain.clone();
        let key = KeySource::Threshold;
        Self { chain, prefix: None, key, public_key: None, validators: Vec::new(), rpc: None }
    }

    pub fn bech32_prefix(&self) -> Bech32Prefix {
        self.prefix.clone().unwrap_or_else(|| default_prefix(&self.chain))
    }

    pub fn render(&self) -> Zeroizing<String> {
        let chain = quoted(&self.chain);
        let key_comment = match self.key {
            KeySource::Threshold => "# This cosigner's share of the key is in keys/.\n",
            KeySource::Whole(_) => WHOLE_KEY_COMMENT,
        };
        let key = render(&self.key, ShowPin::InFull);

        let settings = template(RawChain::SETTINGS, &self.assignments());
        let validators = if self.validators.is_empty() {
            self.example_validator()
        } else {
            self.validators.iter().map(|address| validator_table(&self.chain, address)).collect()
        };

        let head = format!("\n[[chain]]\nid = {chain}\n{key_comment}key = ");
        joined(&[&head, &key, "\n", &settings, &validators])
    }

    /// The optional settings that differ from their defaults.
    fn assignments(&self) -> Vec<Assignment> {
        let mut assignments = required_by_network(&self.chain);
        if let Some(pinned) = &self.public_key {
            assignments.push(Assignment::new("public_key", quoted(pinned.base64())));
        }
        let prefix = self.bech32_prefix();
        if prefix != Bech32Prefix::default() {
            assignments.push(Assignment::new("bech32_prefix", quoted(prefix)));
        }
        if let Some(urls) = &self.rpc {
            assignments.push(rpc_assignment(urls));
        }
        assignments
    }

    fn example_validator(&self) -> String {
        let example = [
            Assignment::new("chain_id", quoted(&self.chain)),
            Assignment::new("address", quoted("tcp://10.0.0.1:26659")),
        ];
        let lines = template(RawNode::SETTINGS, &example);

        let mut table = String::from(EXAMPLE_VALIDATOR_HEADER);
        table.extend(lines.split_inclusive('\n').flat_map(|line| ["# ", line]));
        table
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use cosigner_core::types::Algorithm;

    use super::*;
    use crate::backend::{AwsKmsSource, FileSource, Pin, Pkcs11Source, Source, Token};
    use crate::config::Settings;

    fn home(key: KeySource) -> NewHome {
        NewHome {
            node: Some(NewCosigner {
                id: MemberId::new(3).unwrap(),
                listen: "127.0.0.1:2224".parse().unwrap(),
            }),
            ops_listen: "127.0.0.1:2225".parse().unwrap(),
            chain: Some(NewChain {
                chain: ChainId::new("odd \"chain\"\\").unwrap(),
                prefix: None,
                key,
                public_key: None,
                validators: vec!["tcp://10.0.0.1:26659".parse().unwrap()],
                rpc: None,
            }),
        }
    }

    fn chain(home: &mut NewHome) -> &mut NewChain {
        home.chain.as_mut().unwrap()
    }

    fn read(home: &NewHome) -> Settings {
        let text = home.render();
        assert_eq!(text.len(), text.capacity(), "it did not grow");
        Settings::parse(&text, Path::new("f"), Path::new("/h")).unwrap()
    }

    #[test]
    fn new_home_settings_round_trip() {
        let mut home = home(KeySource::Threshold);
        let settings = read(&home);

        let node = settings.node.unwrap();
        assert_eq!(Some(NewCosigner { id: node.id, listen: node.listen }), home.node);
        assert_eq!(settings.ops_listen, Some(home.ops_listen));
        assert_eq!(settings.chains[0].id, chain(&mut home).chain);
        assert_eq!(settings.chains[0].key, KeySource::Threshold);
        assert_eq!(settings.chains[0].public_key, None);
        assert_eq!(settings.validators[0].address, chain(&mut home).validators[0]);

        chain(&mut home).validators.clear();
        assert!(read(&home).validators.is_empty());
    }

    #[test]
    fn rpc_urls_keep_their_credentials_and_can_be_replaced() {
        let urls =
            |all: &[&str]| RpcUrls::new(all.iter().map(|url| url.parse().unwrap()).collect()).ok();
        let mut home = home(KeySource::Threshold);
        chain(&mut home).rpc = urls(&["https://user:pass@a.example/key", "http://b:1"]);
        assert_eq!(read(&home).chains[0].rpc, chain(&mut home).rpc);

        let other = urls(&["http://c:1"]);
        let text = with_rpc(&home.render(), &chain(&mut home).chain, other.as_ref().unwrap());
        let settings = Settings::parse(&text.unwrap(), Path::new("f"), Path::new("/h")).unwrap();
        assert_eq!(settings.chains[0].rpc, other);
    }

    #[test]
    fn rpc_is_replaced_in_the_tables_of_an_exported_share() {
        let tables = |rpc: &str| {
            format!(
                "[[chain]]\nid = \"c\"\nrpc = \"{rpc}\"\n\n[chain.key]\nbackend = \"threshold\"\n"
            )
        };
        let urls = RpcUrls::new(vec!["http://b:1".parse().unwrap()]).unwrap();
        let replaced = with_rpc(&tables("http://a:1"), &ChainId::new("c").unwrap(), &urls);
        assert_eq!(replaced.unwrap(), tables("http://b:1"));
    }

    #[test]
    fn new_home_without_a_key_has_no_chain() {
        let mut home = home(KeySource::Threshold);
        home.chain = None;
        let settings = read(&home);
        assert!(settings.chains.is_empty() && settings.validators.is_empty());
    }

    #[test]
    fn key_settings_of_every_backend_round_trip() {
        let odd = "a \"b\" \\ 'c' # {d} = é";
        let token = |token, key_id: Option<&[u8]>, pin| Pkcs11Source {
            algorithm: Algorithm::Secp256k1,
            module: "/usr/lib/x.so".into(),
            token,
            key_label: key_id.is_none().then(|| odd.to_owned()),
            key_id: key_id.map(<[u8]>::to_vec),
            pin,
        };
        let kms = |endpoint: Option<&str>| AwsKmsSource {
            algorithm: Algorithm::Ed25519,
            key_id: "alias/validator".to_owned(),
            region: endpoint.map(|_| "us-east-1".to_owned()),
            profile: endpoint.map(|_| odd.to_owned()),
            endpoint: endpoint.map(str::to_owned),
        };

        let inline = Pin::Inline(Zeroizing::new(odd.to_owned()));
        for source in [
            Source::File(FileSource {
                algorithm: Algorithm::Secp256k1Eth,
                path: format!("/h/{odd}.json").into(),
            }),
            Source::Pkcs11(token(Token::Label(odd.to_owned()), None, inline)),
            Source::Pkcs11(token(Token::Slot(7), Some(&[0, 0xa1]), Pin::Env("PIN_1".to_owned()))),
            Source::Pkcs11(token(Token::Slot(0), None, Pin::File("/run/pin".into()))),
            Source::File(FileSource { algorithm: Algorithm::MlDsa65, path: "/h/k".into() }),
            Source::AwsKms(kms(None)),
            Source::AwsKms(kms(Some("https://kms.example:4566/"))),
        ] {
            let mut home = home(KeySource::Whole(source));
            let key = chain(&mut home).key.clone();
            assert_eq!(read(&home).chains[0].key, key);

            let KeySource::Whole(source) = &key else { panic!() };
            let algorithm = source.algorithm();
            let pinned = PublicKey::new(algorithm, vec![2; algorithm.public_key_bytes()]);
            home.node = None;
            chain(&mut home).public_key = Some(pinned.unwrap());
            let settings = read(&home);
            assert!(settings.node.is_none());
            assert_eq!(settings.chains[0].key, chain(&mut home).key);
            assert_eq!(settings.chains[0].public_key, chain(&mut home).public_key);
        }
    }

    #[test]
    fn relative_key_path_is_written_unchanged_and_resolved_in_the_home() {
        let algorithm = Algorithm::Ed25519;
        let key = |path: &str| {
            KeySource::Whole(Source::File(FileSource { algorithm, path: path.into() }))
        };
        let home = home(key("key.json"));
        assert!(home.render().contains("path = \"key.json\""));
        assert_eq!(read(&home).chains[0].key, key("/h/key.json"));
    }

    #[test]
    fn every_valid_bech32_prefix_is_read_back_as_written() {
        let printable = ('!'..='~').filter(|character| !character.is_ascii_uppercase());
        let odd = ["[[chain]]", "'''\"\"\"\\", "pub", "repub", "xvaloper", "valcons"];
        let prefixes = printable.map(String::from).chain(odd.map(String::from));

        let mut home = home(KeySource::Threshold);
        for prefix in prefixes.chain(["x".repeat(73)]) {
            chain(&mut home).prefix = Some(format!("{prefix}valcons").parse().unwrap());
            assert_eq!(read(&home).chains[0].bech32_prefix.as_str(), prefix);
        }
        for invalid in ["", "valcons", "a b", "a\n", "a\x7f", "é", "Osmo", &"x".repeat(74)] {
            assert!(invalid.parse::<Bech32Prefix>().is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn bech32_prefix_is_written_only_if_not_the_default() {
        let mut home = home(KeySource::Threshold);
        assert!(home.render().contains("\n# bech32_prefix = \"cosmos\" "));
        chain(&mut home).prefix = Some("osmo".parse().unwrap());
        assert_eq!(read(&home).chains[0].bech32_prefix.as_str(), "osmo");
    }

    /// Removes the leading `# ` from the given lines.
    fn uncommented(text: &str, lines: &[usize]) -> String {
        let line = |(at, line): (usize, &str)| {
            if lines.contains(&at) {
                format!("{}\n", line.strip_prefix("# ").unwrap())
            } else {
                format!("{line}\n")
            }
        };
        text.lines().enumerate().map(line).collect()
    }

    /// Finds the commented-out settings. Returns each name with the lines to uncomment: the
    /// setting's own, and its table header if that is commented out too.
    fn commented(text: &str) -> Vec<(String, Vec<usize>)> {
        let mut found = Vec::new();
        let mut table = None;

        for (at, line) in text.lines().enumerate() {
            let bare = line.strip_prefix("# ").unwrap_or(line);
            let name = bare.split_once(" = ").map_or("", |(name, _)| name);
            let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            if bare.starts_with('[') {
                table = line.starts_with("# ").then_some(at);
            } else if line.starts_with("# ") && !name.is_empty() && name.chars().all(is_name) {
                found.push((name.to_owned(), table.into_iter().chain([at]).collect()));
            }
        }

        found
    }

    #[test]
    fn every_commented_setting_is_valid_and_shows_its_default() {
        let file = FileSource { algorithm: Algorithm::Ed25519, path: "key.json".into() };
        for key in [KeySource::Threshold, KeySource::Whole(Source::File(file))] {
            let home = home(key);
            let text = home.render();
            let before = format!("{:?}", read(&home));

            let names: Vec<String> = commented(&text).into_iter().map(|(name, _)| name).collect();
            for expected in [
                "addresses",
                "identity",
                "give_up_after",
                "privval_version",
                "non_rp_extensions",
                "raw_bytes",
                "vote_encoding",
                "height_jump",
                "bech32_prefix",
            ] {
                assert!(names.iter().any(|name| name == expected), "no {expected} in {names:?}");
            }

            for (name, lines) in commented(&text) {
                let changed = uncommented(&text, &lines);
                let settings = Settings::parse(&changed, Path::new("f"), Path::new("/h"));
                let settings = settings.unwrap_or_else(|error| panic!("{name}: {error}"));
                assert_eq!(format!("{settings:?}"), before, "{name} is not at its default");
            }

            // Uncomment all settings at once.
            let all: Vec<usize> = commented(&text).into_iter().flat_map(|(_, at)| at).collect();
            let all = Settings::parse(&uncommented(&text, &all), Path::new("f"), Path::new("/h"));
            assert_eq!(format!("{:?}", all.unwrap()), before);
        }
    }

    #[test]
    fn commented_validator_table_is_valid_when_uncommented() {
        let mut home = home(KeySource::Threshold);
        chain(&mut home).validators.clear();
        let text = home.render();
        let header = text.lines().position(|line| line.starts_with("# [[validator]]")).unwrap();
        let text = uncommented(&text, &[header, header + 1, header + 2]);
        let settings = Settings::parse(&text, Path::new("f"), Path::new("/h")).unwrap();
        assert_eq!(settings.validators.len(), 1);
    }
}
