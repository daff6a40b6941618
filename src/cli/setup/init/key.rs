//! The flags that locate the key. They mirror the fields of `key = { … }` in `cosigner.toml`.

use std::collections::BTreeMap;
use std::path::Path;

use cosigner_home::backend::Source;
use cosigner_home::config::{KeyFields, KeySource, Spelling};
use serde::Serialize;
use toml::{Table, Value};

use crate::cli::Failure;

/// Flags of the same names as the keys in `cosigner.toml`.
#[derive(Debug, Serialize, clap::Args)]
#[command(next_help_heading = "Key location")]
pub(super) struct KeyArgs {
    /// Select the backend that holds the key
    #[arg(long, value_name = "file|pkcs11|awskms|vault")]
    #[serde(skip)]
    backend: String,
    /// Set the key's algorithm: ed25519, secp256k1 or secp256k1eth. Key files also support
    /// ml_dsa_65 and bls12_381 [default: ed25519]
    #[arg(long, value_name = "NAME")]
    algorithm: Option<String>,
    /// file: read the key from this priv_validator_key.json or bare key in text form, with
    /// permissions 0600. In a cluster, a relative path is resolved in each cosigner's home
    /// directory
    #[arg(long, value_name = "FILE")]
    path: Option<String>,
    /// pkcs11: load this module (the token's shared library)
    #[arg(long, value_name = "FILE")]
    module: Option<String>,
    /// pkcs11: select the token by label
    #[arg(long, value_name = "LABEL")]
    token_label: Option<String>,
    /// pkcs11: select the token by slot
    #[arg(long, value_name = "N")]
    slot: Option<u32>,
    /// pkcs11: select the key by CKA_LABEL
    #[arg(long, value_name = "LABEL")]
    key_label: Option<String>,
    /// pkcs11: select the key by CKA_ID, in hexadecimal. awskms: select the key by ID, ARN or
    /// alias/NAME
    #[arg(long, value_name = "HEX|ID")]
    key_id: Option<String>,
    /// pkcs11: read the user PIN from this environment variable at every start. There is no flag
    /// for the PIN itself
    #[arg(long, value_name = "NAME")]
    pin_env: Option<String>,
    /// pkcs11: read the user PIN from this file
    #[arg(long, value_name = "FILE")]
    pin_file: Option<String>,
    /// awskms: use this region instead of the AWS CLI's default
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// awskms: use this profile instead of the AWS CLI's default
    #[arg(long, value_name = "PROFILE")]
    profile: Option<String>,
    /// awskms: use this endpoint (https://host:port) instead of the region's default
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// vault: connect to this address (https://host:port)
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// vault: use the Transit engine at this path [default: transit]
    #[arg(long, value_name = "PATH")]
    mount: Option<String>,
    /// vault: select the Transit key by name
    #[arg(long, value_name = "NAME")]
    key_name: Option<String>,
    /// vault: read the token from this file for every request. There is no flag for the token
    /// itself
    #[arg(long, value_name = "FILE")]
    token_file: Option<String>,
    /// vault: trust the CA certificates in this PEM file instead of the system's
    #[arg(long, value_name = "FILE")]
    ca_file: Option<String>,
}

/// How relative paths in the flags are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Paths {
    /// Resolved against the working directory.
    Absolute,
    /// Left unchanged.
    AsGiven,
}

impl KeyArgs {
    /// Validates the flags with the same rules as `cosigner.toml`, and returns the key's source.
    pub(super) fn source(&self, paths: Paths) -> Result<Source, Failure> {
        let values = Table::try_from(self).map_err(Failure::usage)?;
        let mut values: BTreeMap<String, Value> = values.into_iter().collect();
        if paths == Paths::Absolute {
            for name in ["path", "module", "pin_file", "token_file", "ca_file"] {
                if let Some(Value::String(path)) = values.get_mut(name) {
                    *path = absolute(name, path)?;
                }
            }
        }

        let fields = KeyFields::new(&self.backend, values, Spelling::Flags);
        let source = fields.source(Path::new(""));
        match source.map_err(|invalid| Failure::usage(format!("--backend: {}", invalid.error)))? {
            KeySource::Whole(source) => Ok(source),
            KeySource::Threshold => Err(Failure::usage(
                "--backend threshold: `cosigner init` supports only whole keys (file, pkcs11, \
                 awskms or vault). To split a key file, use `cosigner split-key`",
            )),
        }
    }
}

fn absolute(name: &str, path: &str) -> Result<String, Failure> {
    // An empty path is rejected later, like any other empty value.
    if path.is_empty() {
        return Ok(String::new());
    }

    let absolute = std::path::absolute(path).map(|path| path.into_os_string().into_string());
    match absolute {
        Ok(Ok(absolute)) => Ok(absolute),
        _ => Err(Failure::usage(format!(
            "--{} {path}: the path is not valid UTF-8, so it cannot be written to cosigner.toml",
            name.replace('_', "-")
        ))),
    }
}
