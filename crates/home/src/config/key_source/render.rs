//! Renders a `key` table for `cosigner.toml` and `config show`.

use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::backends::DEFAULT_MOUNT;
use super::{DEFAULT_ALGORITHM, KeySource};
use crate::backend::{Pin, Pkcs11Source, Source, Token, VaultSource};
use crate::config::text::{joined, quoted};

/// Whether to render a PIN that is written in `cosigner.toml` itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::config) enum ShowPin {
    /// For the file itself, which only its owner can read.
    InFull,
    Hidden,
}

/// Renders the key as an inline TOML table.
pub(in crate::config) fn render(key: &KeySource, show: ShowPin) -> Zeroizing<String> {
    let mut fields: Vec<Zeroizing<String>> = Vec::new();
    let mut put = |name: &str, value: String| {
        let separator = if fields.is_empty() { "{ " } else { ", " };
        fields.push(joined(&[separator, name, " = ", &Zeroizing::new(value)]));
    };

    match key {
        KeySource::Threshold => put("backend", quoted("threshold")),
        KeySource::Whole(source) => {
            put("backend", quoted(source.name()));
            match source {
                Source::File(file) => put("path", quoted(file.path.display())),
                Source::Pkcs11(token) => pkcs11(token, show, &mut put),
                Source::Vault(source) => vault(source, &mut put),
                Source::AwsKms(kms) => {
                    put("key_id", quoted(&kms.key_id));
                    let optional = [&kms.region, &kms.profile, &kms.endpoint];
                    for (name, value) in ["region", "profile", "endpoint"].into_iter().zip(optional)
                    {
                        if let Some(value) = value {
                            put(name, quoted(value));
                        }
                    }
                }
            }

            if source.algorithm() != DEFAULT_ALGORITHM {
                put("algorithm", quoted(source.algorithm()));
            }
        }
    }

    let fields: Vec<&str> = fields.iter().map(|field| field.as_str()).chain([" }"]).collect();
    joined(&fields)
}

fn pkcs11(token: &Pkcs11Source, show: ShowPin, put: &mut impl FnMut(&str, String)) {
    put("module", quoted(token.module.display()));
    match &token.token {
        Token::Label(label) => put("token_label", quoted(label)),
        Token::Slot(slot) => put("slot", slot.to_string()),
    }

    if let Some(label) = &token.key_label {
        put("key_label", quoted(label));
    }
    if let Some(id) = &token.key_id {
        put("key_id", quoted(hex::encode(id)));
    }

    match &token.pin {
        Pin::Inline(_) if show == ShowPin::Hidden => put("pin", quoted("(hidden)")),
        Pin::Inline(pin) => put("pin", quoted(pin.as_str())),
        Pin::Env(name) => put("pin_env", quoted(name)),
        Pin::File(file) => put("pin_file", quoted(file.display())),
    }
}

fn vault(source: &VaultSource, put: &mut impl FnMut(&str, String)) {
    put("url", quoted(&source.url));
    if source.mount != DEFAULT_MOUNT {
        put("mount", quoted(&source.mount));
    }
    put("key_name", quoted(&source.key_name));
    put("token_file", quoted(source.token_file.display()));
    if let Some(file) = &source.ca_file {
        put("ca_file", quoted(file.display()));
    }
}

/// Returns a copy of `source` with `change` applied to each of its paths.
pub fn with_paths(source: &Source, change: impl Fn(&Path) -> PathBuf) -> Source {
    let mut source = source.clone();
    match &mut source {
        Source::File(file) => file.path = change(&file.path),
        Source::Pkcs11(token) => {
            token.module = change(&token.module);
            if let Pin::File(path) = &mut token.pin {
                *path = change(path);
            }
        }
        Source::AwsKms(_) => {}
        Source::Vault(vault) => {
            vault.token_file = change(&vault.token_file);
            vault.ca_file = vault.ca_file.as_deref().map(&change);
        }
    }

    source
}
