//! Why a configuration file was refused.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use crate::types::ChainId;

/// Why `cosigner.toml` or `cluster.toml` was refused. All of these end with exit code 2.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{file}: not found; {}", where_to_look(file), file = file.display())]
    Missing { file: PathBuf },
    /// Not TOML, an unknown key, a value of the wrong type or one that its key does not take.
    #[error("{file}:{line}: {message}", file = file.display())]
    Text {
        file: PathBuf,
        /// Line, from 1.
        line: usize,
        message: String,
    },
    #[error(
        "{file}: no [[chain]] is configured. Add one with the chain's `id` and `key` (see \
         docs/reference/settings.md)", file = file.display()
    )]
    NoChain { file: PathBuf },
    /// Anything else, in a sentence that begins with the file, and the line where one is at fault.
    #[error("{0}")]
    Refused(String),
}

impl ConfigError {
    /// What is wrong with a file, or between it and another one.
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

/// A line of a file, to say what is wrong there.
#[derive(Clone, Copy)]
pub(super) struct Line<'f> {
    pub(super) file: &'f Path,
    /// From 1.
    pub(super) number: usize,
}

impl Line<'_> {
    pub(super) fn refuse(self, problem: impl Display) -> ConfigError {
        ConfigError::Refused(format!("{}:{}: {problem}", self.file.display(), self.number))
    }
}

/// What is wrong with a share where there is no cluster.
pub(crate) fn share_alone(chain: &ChainId) -> String {
    format!(
        "chain {chain} has key = {{ backend = \"threshold\" }}, which needs a [node] section and a \
         cluster.toml, as written by `cosigner split-key`. For a standalone signer, use backend = \
         \"file\", \"pkcs11\" or \"awskms\""
    )
}

fn where_to_look(file: &Path) -> &'static str {
    if file.ends_with("cluster.toml") {
        "copy it from another cosigner (the file is the same on all of them)"
    } else {
        "check that --home (or COSIGNER_HOME) points to a home directory created by `cosigner \
         split-key` or `cosigner init`"
    }
}
