//! The flags that say where the key is: the fields of `key = { … }` in `cosigner.toml`.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;
use toml::{Table, Value};

use crate::backend::Source;
use crate::cli::Failure;
use crate::config::{KeyFields, KeySource, Spelling};

/// Flags of the same names as the keys in `cosigner.toml`.
#[derive(Debug, Serialize, clap::Args)]
#[command(next_help_heading = "Where the key is")]
pub(super) struct KeyArgs {
    /// What holds the key
    #[arg(long, value_name = "file|pkcs11|awskms")]
    #[serde(skip)]
    backend: String,
    /// What the key signs with: ed25519, secp256k1, secp256k1eth; from a file also ml_dsa_65, bls12_381
    /// [default: ed25519]
    #[arg(long, value_name = "NAME")]
    algorithm: Option<String>,
    /// file: the key file, a priv_validator_key.json or the bare key as text; mode 0600. In a
    /// cluster a relative path is a file in each node's own home
    #[arg(long, value_name = "FILE")]
    path: Option<String>,
    /// pkcs11: the token's module, a shared library
    #[arg(long, value_name = "FILE")]
    module: Option<String>,
    /// pkcs11: the label of the token
    #[arg(long, value_name = "LABEL")]
    token_label: Option<String>,
    /// pkcs11: the slot of the token
    #[arg(long, value_name = "N")]
    slot: Option<u32>,
    /// pkcs11: the key's CKA_LABEL
    #[arg(long, value_name = "LABEL")]
    key_label: Option<String>,
    /// pkcs11: the key's CKA_ID in hexadecimal. awskms: key id, ARN, or alias/NAME
    #[arg(long, value_name = "HEX|ID")]
    key_id: Option<String>,
    /// pkcs11: the environment variable that holds the user PIN, at every start. There is no
    /// flag for the PIN itself
    #[arg(long, value_name = "NAME")]
    pin_env: Option<String>,
    /// pkcs11: the file that holds the user PIN
    #[arg(long, value_name = "FILE")]
    pin_file: Option<String>,
    /// awskms: the region; by default that of the AWS command line
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// awskms: the profile; by default that of the AWS command line
    #[arg(long, value_name = "PROFILE")]
    profile: Option<String>,
    /// awskms: an endpoint in place of the region's own, https://host:port
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
}

/// How paths are taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Paths {
    /// From the working directory.
    Absolute,
    /// As they were given.
    AsGiven,
}

impl KeyArgs {
    /// Checks the flags as if they stood in `cosigner.toml`.
    pub(super) fn source(&self, paths: Paths) -> Result<Source, Failure> {
        let values = Table::try_from(self).map_err(Failure::usage)?;
        let mut values: BTreeMap<String, Value> = values.into_iter().collect();
        if paths == Paths::Absolute {
            for name in ["path", "module", "pin_file"] {
                if let Some(Value::String(path)) = values.get_mut(name) {
                    *path = absolute(name, path)?;
                }
            }
        }
        let fields = KeyFields::new(&self.backend, values, Spelling::Flags);
        let source = fields.source(Path::new(""));
        match source.map_err(|bad| Failure::usage(format!("--backend: {}", bad.error)))? {
            KeySource::Whole(source) => Ok(source),
            KeySource::Threshold => Err(Failure::usage(
                "--backend threshold: the homes of a key that is split are made by `cosigner split-key`, \
                 from a key file; `init` is for whole keys: file, pkcs11 or awskms",
            )),
        }
    }
}

fn absolute(name: &str, path: &str) -> Result<String, Failure> {
    // An empty one is refused with the others that are empty.
    if path.is_empty() {
        return Ok(String::new());
    }
    let absolute = std::path::absolute(path).map(|path| path.into_os_string().into_string());
    match absolute {
        Ok(Ok(absolute)) => Ok(absolute),
        _ => Err(Failure::usage(format!(
            "--{} {path}: this path is not UTF-8 and cannot be written into cosigner.toml",
            name.replace('_', "-")
        ))),
    }
}
