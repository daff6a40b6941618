//! Errors in the configuration files.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use cosigner_core::types::ChainId;
use cosigner_engine::chain::RpcUrl;

/// Why `cosigner.toml` or `cluster.toml` was refused. Every variant results in exit code 2.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{file}: not found; {}", missing_file_hint(file), file = file.display())]
    Missing { file: PathBuf },
    /// Invalid TOML, an unknown key, or a value that has the wrong type or is not allowed.
    #[error("{file}:{line}: {}", without_url_secrets(message), file = file.display())]
    Text {
        file: PathBuf,
        /// The 1-based line number.
        line: usize,
        message: String,
    },
    #[error(
        "{file}: no [[chain]] is configured. Add one with the chain's `id` and `key` (see \
         docs/reference/settings.md)", file = file.display()
    )]
    NoChain { file: PathBuf },
    /// Any other problem. The message starts with the file and line, where they apply.
    #[error("{}", without_url_secrets(.0))]
    Refused(String),
}

/// A message may quote a URL that was pasted into the wrong setting, and may be sent to a peer.
fn without_url_secrets(message: &str) -> String {
    let hide = |part: &str| match part.parse::<RpcUrl>() {
        Ok(url) if url.may_have_secret() => url.to_string(),
        _ => part.to_owned(),
    };
    message.split('"').map(hide).collect::<Vec<_>>().join("\"")
}

cosigner_engine::fail_calls_with!(ConfigError);

impl ConfigError {
    /// A problem with a whole file, or a mismatch between two files.
    pub(crate) fn in_file(file: &Path, problem: impl Display) -> Self {
        Self::Refused(format!("{}: {problem}", file.display()))
    }

    pub(crate) fn from_io(file: &Path, source: std::io::Error) -> Self {
        if source.kind() == std::io::ErrorKind::NotFound {
            return Self::Missing { file: file.to_owned() };
        }
        Self::in_file(file, format_args!("cannot be read: {source}"))
    }
}

/// A position in a file, for error messages.
#[derive(Clone, Copy)]
pub(super) struct Line<'f> {
    pub(super) file: &'f Path,
    /// The 1-based line number.
    pub(super) number: usize,
}

impl Line<'_> {
    pub(super) fn refuse(self, problem: impl Display) -> ConfigError {
        ConfigError::Refused(format!("{}:{}: {problem}", self.file.display(), self.number))
    }
}

/// The error message for a split key on a standalone signer.
pub(crate) fn share_without_cluster(chain: &ChainId) -> String {
    format!(
        "chain {chain} has key = {{ backend = \"threshold\" }}, which needs a [node] section and a \
         cluster.toml, as written by `cosigner split-key`. For a standalone signer, use backend = \
         \"file\", \"pkcs11\", \"awskms\" or \"vault\""
    )
}

fn missing_file_hint(file: &Path) -> &'static str {
    if file.ends_with("cluster.toml") {
        "copy it from another cosigner (the file is the same on all of them)"
    } else {
        "check that --home (or COSIGNER_HOME) points to a home directory created by `cosigner \
         split-key` or `cosigner init`"
    }
}
