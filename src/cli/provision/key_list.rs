//! The file of `split-key --keys`, which describes many keys in place of the flags for one.

use std::path::{Path, PathBuf};

use cosigner_home::keystore::MAX_SHARES_PER_FILE;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::{ChainArgs, ChainOptions};
use crate::cli::Failure;
use crate::cli::address::{chain_id, prefix};
use crate::fs::read_text;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyList {
    #[serde(default)]
    chain: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    id: String,
    key_file: PathBuf,
    #[serde(default)]
    validators: Vec<String>,
    #[serde(default, deserialize_with = "url_list")]
    rpc: Vec<String>,
    bech32_prefix: Option<String>,
    #[serde(default)]
    never_signed: bool,
}

/// Replaces serde's error, which would quote a URL outside a list together with its password.
fn url_list<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<String>, D::Error> {
    Vec::deserialize(value).map_err(|_| {
        D::Error::custom(r#"rpc: expected a list of URLs, such as ["http://10.0.0.1:26657"]"#)
    })
}

/// Returns each chain's options with the path of its key file. Relative paths start at the list.
pub(in crate::cli) fn read_key_list(path: &Path) -> Result<Vec<(ChainArgs, PathBuf)>, Failure> {
    let invalid = |problem: String| Failure::usage(format!("--keys {}: {problem}", path.display()));
    let text = read_text(path).map_err(|error| invalid(error.to_string()))?;
    // The full error would quote the line, which may have the password of an RPC.
    let list: KeyList = toml::from_str(&text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        invalid(format!("line {}: {}", before.split('\n').count(), error.message()))
    })?;
    if !(1..=MAX_SHARES_PER_FILE).contains(&list.chain.len()) {
        let count = list.chain.len();
        return Err(invalid(format!(
            "expected 1 to {MAX_SHARES_PER_FILE} [[chain]] tables, found {count}"
        )));
    }

    let directory = path.parent().unwrap_or(Path::new(""));
    let read_entry = |entry: Entry| {
        let args =
            entry.to_args().map_err(|problem| invalid(format!("chain {}: {problem}", entry.id)))?;
        Ok((args, directory.join(entry.key_file)))
    };
    list.chain.into_iter().map(read_entry).collect()
}

impl Entry {
    fn to_args(&self) -> Result<ChainArgs, String> {
        let validators = self
            .validators
            .iter()
            .map(|text| text.parse().map_err(|error| format!("validators: {error}")));
        let rpc = self.rpc.iter().map(|text| text.parse().map_err(|error| format!("rpc: {error}")));
        let bech32_prefix = self.bech32_prefix.as_deref().map(prefix).transpose();

        Ok(ChainArgs {
            chain_id: chain_id(&self.id).map_err(|error| error.to_string())?,
            state_file: None,
            state_height: None,
            never_signed: self.never_signed,
            // The chains are cut over one at a time, so no state is final yet.
            state_later: !self.never_signed,
            options: ChainOptions {
                bech32_prefix: bech32_prefix.map_err(|error| format!("bech32_prefix: {error}"))?,
                validators: validators.collect::<Result<_, _>>()?,
                rpc: rpc.collect::<Result<_, _>>()?,
                // The import of the share files compares all chain IDs at once.
                skip_chain_check: true,
            },
        })
    }
}

/// For tests/fuzz: the number of keys in a list.
#[cfg(fuzzing)]
pub fn fuzz_key_list(path: &Path) -> Result<usize, Failure> {
    read_key_list(path).map(|keys| keys.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_a_url_outside_a_list_omits_its_password() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keys.toml");
        let table = "[[chain]]\nid = 'c'\nkey_file = 'c.json'\nrpc = 'http://me:hunter2@node'\n";
        std::fs::write(&path, table).unwrap();

        let message = read_key_list(&path).err().unwrap().message;
        assert!(message.contains("line 4: rpc: expected a list of URLs"), "{message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}
