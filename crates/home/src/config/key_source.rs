//! Validates `key = { backend = … }`, which says where a key is stored.
//!
//! The same fields are also flags of `init`, so this module validates both, and an error names a
//! field as the operator wrote it. The fields are not deserialized with serde, because its errors
//! show values, and a value may be a PIN.

mod backends;
mod endpoint;
mod render;
mod vault;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use cosigner_core::types::Algorithm;
use toml::Value;
use zeroize::Zeroizing;

use super::ValueError;
use super::text::nearest;
use crate::backend::{AwsKmsSource, FileSource, Pin, Pkcs11Source, Source, Token};

pub(super) use backends::BACKENDS;
use backends::DEFAULT_ALGORITHM;
use endpoint::check_endpoint;
pub use render::with_paths;
pub(super) use render::{ShowPin, render};

/// Where a key is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// A share in `keys/`.
    Threshold,
    Whole(Source),
}

/// How field names are spelt in the input, and therefore in errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spelling {
    /// As keys of `cosigner.toml`.
    Keys,
    /// As flags of `init`. There is no flag for the PIN itself.
    Flags,
}

/// A backend's name and fields, before validation.
pub struct KeyFields {
    backend: String,
    values: BTreeMap<String, Value>,
    spelling: Spelling,
}

#[derive(Debug)]
pub struct BadField {
    /// The field at fault; `None` if one is missing.
    pub field: Option<String>,
    pub error: ValueError,
}

impl KeyFields {
    pub fn new(backend: &str, values: BTreeMap<String, Value>, spelling: Spelling) -> Self {
        Self { backend: backend.to_owned(), values, spelling }
    }

    /// Validates the fields. Relative paths are resolved against `root`.
    pub fn source(mut self, root: &Path) -> Result<KeySource, BadField> {
        let known = BACKENDS.iter().find(|(name, _)| *name == self.backend);
        let Some((backend, allowed)) = known else {
            let problem = format!(
                "unknown backend {:?}; use file, pkcs11, awskms or vault for a whole key, or \
                 threshold for a share",
                self.backend
            );
            return Err(bad_field("backend", problem));
        };

        let allowed: Vec<&str> = allowed.iter().map(|field| field.name).collect();
        // Every backend accepts `algorithm`, even `threshold`, so that the error can explain why a
        // key cannot be split.
        let algorithm = self.algorithm();
        if let Some(found) = self.values.keys().find(|field| !allowed.contains(&field.as_str())) {
            return Err(self.unknown_field(found, &allowed));
        }

        let algorithm = algorithm?;
        check_algorithm(backend, algorithm)?;

        let source = match *backend {
            "file" => {
                let path = root.join(self.required("path")?);
                Source::File(FileSource { algorithm, path })
            }
            "pkcs11" => Source::Pkcs11(self.pkcs11(root, algorithm)?),
            "awskms" => Source::AwsKms(self.awskms(algorithm)?),
            "vault" => Source::Vault(self.vault(root)?),
            _ => return Ok(KeySource::Threshold),
        };
        Ok(KeySource::Whole(source))
    }

    fn algorithm(&mut self) -> Result<Algorithm, BadField> {
        let Some(text) = self.take_string("algorithm")? else { return Ok(DEFAULT_ALGORITHM) };
        text.parse().map_err(|error| self.invalid_value("algorithm", error))
    }

    fn pkcs11(&mut self, root: &Path, algorithm: Algorithm) -> Result<Pkcs11Source, BadField> {
        let module = root.join(self.required("module")?);
        self.exactly_one(&["token_label", "slot"])?;
        let token = match self.slot()? {
            Some(slot) => Token::Slot(slot),
            None => Token::Label(self.required("token_label")?),
        };

        let key_label = self.take_string("key_label")?;
        let key_id = self.hex("key_id")?;
        if key_label.is_none() && key_id.is_none() {
            return Err(self.missing(&["key_label", "key_id"]));
        }

        self.exactly_one(&["pin", "pin_env", "pin_file"])?;
        let pin = if let Some(pin) = self.take_string("pin")? {
            Pin::Inline(Zeroizing::new(pin))
        } else if let Some(file) = self.take_string("pin_file")? {
            Pin::File(root.join(file))
        } else {
            Pin::Env(self.env_var_name("pin_env")?)
        };

        Ok(Pkcs11Source { algorithm, module, token, key_label, key_id, pin })
    }

    fn awskms(&mut self, algorithm: Algorithm) -> Result<AwsKmsSource, BadField> {
        let key_id = self.required("key_id")?;

        let region = self.take_string("region")?;
        let region_like = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if let Some(found) = region.as_ref().filter(|region| !region.chars().all(region_like)) {
            let problem =
                format_args!("expected an AWS region, as in \"us-east-1\"; found {found:?}");
            return Err(self.invalid_value("region", problem));
        }

        let profile = self.take_string("profile")?;
        let endpoint = self.take_string("endpoint")?;
        if let Some(endpoint) = &endpoint {
            check_endpoint(endpoint).map_err(|error| self.invalid_value("endpoint", error))?;
        }

        Ok(AwsKmsSource { algorithm, key_id, region, profile, endpoint })
    }

    fn unknown_field(&self, found: &str, allowed: &[&str]) -> BadField {
        let suggestion = nearest(found, allowed.iter().copied());
        let hint = suggestion.map(|name| format!("; did you mean {}?", self.spelling.spell(name)));
        let problem = format!(
            "the {} backend does not accept {}; it takes {}{}",
            self.backend,
            self.spelling.spell(found),
            self.spelling.list(allowed).unwrap_or("no other fields".to_owned()),
            hint.unwrap_or_default()
        );
        bad_field(found, problem)
    }

    fn exactly_one(&self, fields: &[&str]) -> Result<(), BadField> {
        let given = |field: &&str| self.values.contains_key(*field);
        let found: Vec<&str> = fields.iter().copied().filter(given).collect();
        if found.len() == 1 {
            return Ok(());
        }

        let error = ValueError::new(format!(
            "the {} backend takes exactly one of {}; found {}",
            self.backend,
            self.spelling.list(fields).unwrap_or_default(),
            self.spelling.list(&found).unwrap_or("none".to_owned())
        ));
        Err(BadField { field: found.last().map(|field| (*field).to_owned()), error })
    }

    fn required(&mut self, field: &str) -> Result<String, BadField> {
        self.take_string(field)?.ok_or_else(|| self.missing(&[field]))
    }

    /// Takes a string field. The value is moved rather than copied, because it may be the PIN.
    fn take_string(&mut self, field: &str) -> Result<Option<String>, BadField> {
        match self.values.remove(field) {
            None => Ok(None),
            Some(Value::String(text)) if text.is_empty() => {
                Err(self.invalid_value(field, "must not be empty; set a value or omit it"))
            }
            Some(Value::String(text)) => Ok(Some(text)),
            Some(other) => Err(self.wrong_type(field, "a string", &other)),
        }
    }

    fn slot(&mut self) -> Result<Option<u64>, BadField> {
        match self.values.remove("slot") {
            None => Ok(None),
            Some(Value::Integer(found)) => u64::try_from(found).map(Some).map_err(|_| {
                self.invalid_value(
                    "slot",
                    format_args!("expected a slot number, 0 or more; found {found}"),
                )
            }),
            Some(other) => Err(self.wrong_type("slot", "a number", &other)),
        }
    }

    fn hex(&mut self, field: &str) -> Result<Option<Vec<u8>>, BadField> {
        let Some(found) = self.take_string(field)? else { return Ok(None) };
        hex::decode(&found).map(Some).map_err(|_| {
            let expected = "expected the key's CKA_ID in hexadecimal, as in \"01\" or \"a1b2\"";
            self.invalid_value(field, format_args!("{expected}; found {found:?}"))
        })
    }

    fn env_var_name(&mut self, field: &str) -> Result<String, BadField> {
        // A rejected value may be the PIN, so it is wiped and never shown.
        let mut name = Zeroizing::new(self.required(field)?);
        let has_valid_chars = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !has_valid_chars || name.starts_with(|c: char| c.is_ascii_digit()) {
            return Err(self.invalid_value(
                field,
                "expected the name of an environment variable that holds the PIN (letters, digits \
                 and _, not starting with a digit). The value is not shown because it may be the \
                 PIN",
            ));
        }

        Ok(std::mem::take(&mut *name))
    }

    fn invalid_value(&self, field: &str, problem: impl Display) -> BadField {
        bad_field(field, format!("{}: {problem}", self.spelling.spell(field)))
    }

    fn wrong_type(&self, field: &str, expected: &str, found: &Value) -> BadField {
        self.invalid_value(field, format_args!("expected {expected}, found {}", found.type_str()))
    }

    fn missing(&self, fields: &[&str]) -> BadField {
        let fields: Vec<String> = fields.iter().map(|field| self.spelling.spell(field)).collect();
        let problem = format!("the {} backend needs {}", self.backend, fields.join(" or "));
        BadField { field: None, error: ValueError::new(problem) }
    }
}

impl Spelling {
    fn spell(self, field: &str) -> String {
        match self {
            Self::Keys => format!("`{field}`"),
            Self::Flags => format!("--{}", field.replace('_', "-")),
        }
    }

    /// Formats the fields as "`a`, `b` and `c`". Flags omit `pin`, which has no flag.
    fn list(self, fields: &[&str]) -> Option<String> {
        let fields = fields.iter().filter(|field| self == Self::Keys || **field != "pin");
        let mut names: Vec<String> = fields.map(|field| self.spell(field)).collect();
        let last = names.pop()?;
        Some(if names.is_empty() { last } else { format!("{} and {last}", names.join(", ")) })
    }
}

fn check_algorithm(backend: &str, algorithm: Algorithm) -> Result<(), BadField> {
    let problem = match (backend, algorithm) {
        ("threshold", Algorithm::Secp256k1 | Algorithm::Secp256k1Eth | Algorithm::MlDsa65) => {
            format!(
                "only Ed25519 and BLS12-381 keys can be split, but this key is {algorithm}. Use it \
                 as a whole key with backend = \"file\", \"pkcs11\" or \"awskms\", on a standalone \
                 signer or in a cluster (`cosigner init --cosigner …`)"
            )
        }
        // No PKCS#11 module or KMS emulator has these keys, so support could not be tested.
        ("pkcs11" | "awskms", Algorithm::MlDsa65 | Algorithm::Bls12381) => format!(
            "the {backend} backend does not support {algorithm} keys, only ed25519, secp256k1 and \
             secp256k1eth. Use a key file (backend = \"file\"), on a standalone signer or in a \
             cluster"
        ),
        ("vault", _) if algorithm != Algorithm::Ed25519 => format!(
            "the vault backend does not support {algorithm} keys, only ed25519. Use another \
             backend, such as a key file (backend = \"file\")"
        ),
        _ => return Ok(()),
    };
    Err(bad_field("algorithm", problem))
}

fn bad_field(field: &str, problem: String) -> BadField {
    BadField { field: Some(field.to_owned()), error: ValueError::new(problem) }
}

#[cfg(test)]
mod tests;
