//! The Vault token. It has neither `Debug` nor `Display`, so it cannot be logged by accident.

use std::path::Path;

use cosigner_core::types::printable;
use cosigner_engine::signing::KeyFault;
use zeroize::Zeroizing;

use crate::backend::{SecretFileError, read_secret_file};

const MAX_FILE_BYTES: usize = 8 << 10;

/// Longer messages from Vault are truncated.
const MAX_ERROR_BYTES: usize = 200;

pub(super) struct VaultToken(Zeroizing<String>);

impl VaultToken {
    pub(super) fn read(path: &Path) -> Result<Self, KeyFault> {
        let fault = |problem| KeyFault::Credentials(format!("{}: {problem}", path.display()));
        let content = match read_secret_file(path, "Vault token", MAX_FILE_BYTES) {
            Ok(content) => content,
            Err(SecretFileError::Missing { .. }) => {
                return Err(fault(
                    "not found. Check `token_file`, and that Vault Agent is running",
                ));
            }
            Err(error) => return Err(KeyFault::Credentials(error.to_string())),
        };

        // The characters of a bearer token (RFC 6750).
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._~+/=".contains(c);
        match str::from_utf8(content.trim_ascii()) {
            Ok("") => Err(fault("the token file is empty")),
            Ok(token) if token.chars().all(is_allowed) => Ok(Self(token.to_owned().into())),
            _ => Err(fault("expected only a Vault token, neither wrapped nor encrypted")),
        }
    }

    /// The value of the `Authorization` header.
    pub(super) fn authorization(&self) -> String {
        ["Bearer ", &self.0].concat()
    }

    /// Converts a server's message, which may quote the request, to one line without the token.
    pub(super) fn redact(&self, message: &str) -> String {
        let message = message.replace(self.0.as_str(), "(token)");
        printable(&message.split_whitespace().collect::<Vec<_>>().join(" "), MAX_ERROR_BYTES)
    }
}

#[cfg(fuzzing)]
impl VaultToken {
    /// For tests/fuzz: a token that needs no file.
    pub(super) fn fuzz_new(token: &str) -> Self {
        Self(token.to_owned().into())
    }
}
