//! The messages of the Transit API, and the [`KeyFault`] for each of its errors.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::types::{Algorithm, PublicKey, Verifier};
use cosigner_engine::signing::{KeyFault, Signatures};
use hyper::{Response, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::token::VaultToken;
use crate::backend::ToSign;
use crate::backend::verified::{verified, verifier};

/// By default, Vault accepts JSON strings of up to 1 MiB, and a message is sent in base64.
pub(super) const MAX_MESSAGE_BYTES: usize = 768 << 10;

pub(super) struct KeyVersion {
    /// Vault would interpret 0 as the latest version.
    number: NonZeroU32,
    pub(super) public_key: PublicKey,
    verifier: Verifier,
}

/// The messages of one permit, which are signed in one round trip.
#[derive(Clone, Copy)]
pub(super) struct Batch<'m>([Option<ToSign<'m>>; 3]);

impl<'m> Batch<'m> {
    pub(super) fn new(messages: [Option<ToSign<'m>>; 3]) -> Result<Self, KeyFault> {
        let batch = Self(messages);
        match batch.max_length() {
            ..=MAX_MESSAGE_BYTES => Ok(batch),
            length => Err(KeyFault::TooLong { length, limit: MAX_MESSAGE_BYTES }),
        }
    }

    pub(super) fn to_json(self, version: &KeyVersion) -> String {
        let inputs: Value =
            self.inputs().map(|bytes| json!({ "input": BASE64.encode(bytes) })).collect();
        json!({ "key_version": version.number, "batch_input": inputs }).to_string()
    }

    fn inputs(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().flatten().map(|to_sign| match to_sign {
            ToSign::Message(message) => *message,
            ToSign::Digest(digest) => digest,
        })
    }

    fn max_length(&self) -> usize {
        self.inputs().map(<[u8]>::len).max().unwrap_or(0)
    }
}

#[derive(Deserialize)]
struct Envelope<T> {
    data: T,
}

#[derive(Deserialize)]
struct ErrorList {
    errors: Vec<String>,
}

#[derive(Deserialize)]
struct KeyData {
    r#type: String,
    derived: bool,
    /// The format of a version depends on the key's type.
    keys: BTreeMap<NonZeroU32, Value>,
}

#[derive(Deserialize)]
struct SignData {
    batch_results: Vec<SignResult>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum SignResult {
    /// The signature has the form `vault:vVERSION:BASE64`.
    Signed {
        signature: String,
    },
    Failed {
        error: String,
    },
}

/// A response, with the path and the token of its request.
pub(super) struct Reply {
    pub(super) path: String,
    pub(super) token: VaultToken,
    pub(super) response: Response<Vec<u8>>,
}

impl Reply {
    /// Selects the version with the `expected` public key, or the latest if none is expected.
    pub(super) fn key_version(&self, expected: Option<&PublicKey>) -> Result<KeyVersion, KeyFault> {
        let key: KeyData = self.data()?;
        if key.r#type != "ed25519" || key.derived {
            let problem = format!("{} must have type=ed25519 and derived=false", self.path);
            return Err(KeyFault::Unusable(problem));
        }

        let versions = key.keys.iter().filter_map(|(number, version)| {
            let bytes = BASE64.decode(version.get("public_key")?.as_str()?).ok()?;
            Some((*number, PublicKey::new(Algorithm::Ed25519, bytes).ok()?))
        });
        let best = versions.max_by_key(|(number, found)| (Some(found) == expected, *number));
        let (number, public_key) = best.ok_or_else(|| self.malformed())?;

        KeyFault::check_key(expected, &public_key)?;
        Ok(KeyVersion { number, verifier: verifier(&public_key)?, public_key })
    }

    /// Returns the signatures only if all of them verify (I5).
    pub(super) fn signatures(
        &self,
        batch: Batch<'_>,
        version: &KeyVersion,
    ) -> Result<Signatures, KeyFault> {
        if self.is_size_error() {
            // The server's limit is below the default, but the response does not state it.
            let length = batch.max_length();
            return Err(KeyFault::TooLong { length, limit: length.saturating_sub(1) });
        }

        let mut results = self.data::<SignData>()?.batch_results.into_iter();
        Signatures::sign_each(batch.0, |to_sign| match results.next() {
            Some(SignResult::Signed { signature }) => {
                let encoded = signature.rsplit(':').next().unwrap_or_default();
                let bytes = BASE64.decode(encoded).map_err(|_| KeyFault::BadSignature)?;
                verified(&version.verifier, Algorithm::Ed25519, &to_sign, &bytes)
            }
            Some(SignResult::Failed { error }) => Err(KeyFault::Other(format!(
                "Vault refused to sign with version {} of the key: {}",
                version.number,
                self.token.redact(&error)
            ))),
            None => Err(self.malformed()),
        })
    }

    fn data<T: DeserializeOwned>(&self) -> Result<T, KeyFault> {
        if !self.response.status().is_success() {
            return Err(self.fault());
        }

        // The parser's error is dropped, because it may quote the response.
        let parsed = serde_json::from_slice::<Envelope<T>>(self.response.body());
        parsed.map(|envelope| envelope.data).map_err(|_| self.malformed())
    }

    fn malformed(&self) -> KeyFault {
        KeyFault::Other(format!("{}: not a Transit response. Check `url` and `mount`", self.path))
    }

    fn is_size_error(&self) -> bool {
        let status = self.response.status();
        status == StatusCode::PAYLOAD_TOO_LARGE
            || (!status.is_success() && self.error_message().contains("exceeds allowed length"))
    }

    fn fault(&self) -> KeyFault {
        let status = self.response.status().as_u16();
        let message = self.error_message();
        let (fault, reason) = classify(status, &message);

        let separator = if message.is_empty() { "" } else { ": " };
        fault(format!("{reason} (HTTP {status} for {}{separator}{message})", self.path))
    }

    /// Empty unless the body is in Vault's format. A proxy's error page could quote the token in an
    /// encoding that redaction would miss.
    fn error_message(&self) -> String {
        let list = serde_json::from_slice::<ErrorList>(self.response.body());
        list.map(|list| self.token.redact(&list.errors.join("; "))).unwrap_or_default()
    }
}

fn classify(status: u16, message: &str) -> (fn(String) -> KeyFault, &'static str) {
    match status {
        300..=399 => (
            KeyFault::Unreachable,
            "redirects are not followed. Unless Vault is failing over, `url` must resolve to its active server",
        ),
        401 | 403 if message.contains("invalid token") => (
            KeyFault::Credentials,
            "the token has expired or is invalid. Check that Vault Agent is updating `token_file`",
        ),
        401 | 403 => (
            KeyFault::Credentials,
            "access is denied. Check the token's policy and expiry, `mount` and `key_name`",
        ),
        400 if message.contains("key not found") => (KeyFault::NotFound, "the key was deleted"),
        400 if message.is_empty() => (KeyFault::Other, "check `url`, which may need https://"),
        404 => (KeyFault::NotFound, "check `key_name` and `mount`"),
        429 => (KeyFault::Throttled, "check Vault's rate limit quotas"),
        503 if message.contains("sealed") => {
            (KeyFault::Unreachable, "Vault is sealed. Signing resumes once it is unsealed")
        }
        500..=599 => (KeyFault::Unreachable, "the server had an error"),
        _ => (KeyFault::Other, "the server refused the request"),
    }
}
