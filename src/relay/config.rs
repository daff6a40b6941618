//! The relay's configuration file, which holds its settings and its Noise identity.

use std::fs::DirBuilder;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use cosigner_home::backend::{SecretFileError, read_secret_file};
use cosigner_net::node::Address;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::fs::replace_private;
use crate::privval::noise::{Identity, IdentityError, PeerId};
use crate::types::ChainId;

const MAX_FILE_BYTES: usize = 16 << 10;
const HEADER: &str =
    "# Written by `cosigner relay init`. Run that command again to change a setting.\n";

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: not found. Create it with `cosigner relay init`", .0.display())]
    Missing(PathBuf),
    #[error(transparent)]
    File(SecretFileError),
    #[error("{}: {}", .0.display(), .1)]
    Invalid(PathBuf, String),
    #[error("{}: cannot be written: {}", .0.display(), .1)]
    Write(PathBuf, io::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// For the log, the metrics and `doctor`. The cosigners check the chain of each request.
    pub chain: ChainId,
    /// Where the relay dials the node.
    pub node: Address,
    /// Where the cosigners connect.
    pub listen: SocketAddr,
    /// The identity that all cosigners share. `None` if they have not been created yet.
    pub signer: Option<PeerId>,
    pub ops_listen: SocketAddr,
}

#[derive(Debug)]
pub struct Config {
    pub settings: Settings,
    pub identity: Identity,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    chain_id: String,
    node: String,
    listen: String,
    signer: Option<String>,
    ops_listen: String,
    /// In the format of `identity.json`.
    identity: String,
}

fn parse<T: FromStr<Err: std::fmt::Display>>(name: &str, value: &str) -> Result<T, String> {
    value.parse().map_err(|error| format!("{name}: {error}"))
}

/// Whether two listeners would compete for a port.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let is_any = one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() == other.port() && (is_any || one.ip() == other.ip())
}

impl Settings {
    pub fn shares_node_with(&self, other: &Self) -> bool {
        let sockets = self.node.socket_address().zip(other.node.socket_address());
        self.node == other.node || sockets.is_some_and(|(one, other)| overlap(one, other))
    }

    /// Whether this relay listens on the port of `address`.
    pub fn occupies(&self, address: SocketAddr) -> bool {
        overlap(self.listen, address) || overlap(self.ops_listen, address)
    }

    /// Refuses addresses that cannot work together.
    fn check(&self) -> Result<(), String> {
        if matches!(&self.node, Address::Unix(path) if path.is_relative()) {
            return Err("the node's socket needs an absolute path".to_owned());
        }

        let Self { listen, ops_listen, .. } = *self;
        if listen.port() == 0 {
            Err("the cosigners need a fixed port, but --listen has port 0".to_owned())
        } else if overlap(listen, ops_listen) {
            Err(format!("--listen {listen} and --ops-listen {ops_listen} need different ports"))
        } else if self.node.socket_address().is_some_and(|node| self.occupies(node)) {
            Err(format!(
                "the node and the relay cannot both listen on {}. Give --listen another IP address \
                 or port",
                self.node
            ))
        } else {
            Ok(())
        }
    }
}

impl Config {
    /// The `priv_validator_laddr` that the node needs. On `noise://`, each side names the other.
    pub fn node_laddr(&self) -> String {
        match &self.settings.node {
            Address::Noise { at, .. } => format!("noise://{}@{at}", self.identity.peer_id()),
            other => other.to_string(),
        }
    }

    /// Refuses a file that other users can read or modify.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = read_secret_file(path, "relay's configuration", MAX_FILE_BYTES);
        let text = text.map_err(|error| match error {
            SecretFileError::Missing { path, .. } => ConfigError::Missing(path),
            other => ConfigError::File(other),
        })?;
        Self::parse(&text).map_err(|reason| ConfigError::Invalid(path.to_owned(), reason))
    }

    fn parse(text: &[u8]) -> Result<Self, String> {
        // The full error would quote the line, which may hold the identity.
        let file: File = toml::from_slice(text).map_err(|error| error.message().to_owned())?;
        let identity = Zeroizing::new(file.identity);
        let identity =
            Identity::parse(identity.as_bytes()).map_err(|error| format!("identity: {error}"))?;

        let settings = Settings {
            chain: ChainId::new(file.chain_id).map_err(|error| format!("chain_id: {error}"))?,
            node: parse("node", &file.node)?,
            listen: parse("listen", &file.listen)?,
            signer: file.signer.map(|signer| parse("signer", &signer)).transpose()?,
            ops_listen: parse("ops_listen", &file.ops_listen)?,
        };
        settings.check()?;
        Ok(Self { settings, identity })
    }

    /// Writes the settings, and returns whether that changed the file. An existing identity is
    /// kept, because the cosigners pin it.
    pub fn write(path: &Path, settings: Settings) -> Result<(Self, bool), ConfigError> {
        let invalid = |reason| ConfigError::Invalid(path.to_owned(), reason);
        settings.check().map_err(invalid)?;
        let identity = match Self::read(path) {
            Ok(existing) if existing.settings == settings => return Ok((existing, false)),
            Ok(existing) => existing.identity,
            Err(ConfigError::Missing(_)) => Identity::generate()?,
            Err(error) => return Err(error),
        };

        let file = File {
            chain_id: settings.chain.to_string(),
            node: settings.node.to_string(),
            listen: settings.listen.to_string(),
            signer: settings.signer.map(|signer| signer.to_string()),
            ops_listen: settings.ops_listen.to_string(),
            identity: identity.render().trim_end().to_owned(),
        };
        let text = toml::to_string(&file).map_err(|error| invalid(error.to_string()))?;

        let create_directory = |directory| DirBuilder::new().recursive(true).create(directory);
        let written = path.parent().map_or(Ok(()), create_directory);
        let written =
            written.and_then(|()| replace_private(path, [HEADER, &text].concat().as_bytes()));
        written.map_err(|error| ConfigError::Write(path.to_owned(), error))?;
        Ok((Self { settings, identity }, true))
    }
}
