//! The tables of `cosigner.toml` that configure the process itself: `[node]`, `[ops]`, `[log]` and
//! `[noise]`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use cosigner_core::types::{HostPort, MemberId, bind_address};

use super::Settings;
use crate::config::descriptor::{Descriptor, Shown, field_type, settings};
use crate::config::read::{Bind, Id, Parsed, RawValue};
use crate::config::text::{inline_table, quoted};
use crate::config::{KeysSecret, LogFormat, LogLevel, ValueError};

const DEFAULT_OPS_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2223);

/// The `[node]` table. Despite its name, it describes this cosigner, not a CometBFT node.
#[derive(Clone, Debug)]
pub struct CosignerSettings {
    pub id: MemberId,
    pub listen: SocketAddr,
    /// Overrides for the peer addresses in `cluster.toml`.
    pub addresses: BTreeMap<MemberId, HostPort>,
    /// The in-memory directory for the boot record (I8). `None` uses a default directory.
    pub witness_dir: Option<PathBuf>,
    /// The operator guarantees that this disk is never rolled back (I8), so the cosigner does not
    /// wait for its peers after a reboot.
    pub disk_is_never_restored: bool,
    /// The location of the secret for `keys/`; `None` if `keys/` is not encrypted.
    pub keys_secret: Option<KeysSecret>,
}

#[derive(Clone, Debug, Default)]
pub struct LogSettings {
    pub level: LogLevel,
    pub format: LogFormat,
}

/// The address of the status endpoints. The empty string disables them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpsListen(pub Option<SocketAddr>);

settings! {
    #[serde(expecting = "a table [node]")]
    struct RawCosigner for CosignerSettings {
        /// This cosigner's member ID in `cluster.toml`.
        id: Id => {
            values: "integer from 1",
            if_unset: "required",
            show: |node| Shown::toml(node.id),
        }

        /// The address to listen on for other cosigners.
        listen: Parsed<Bind> => {
            values: r#"such as `"0.0.0.0:2222"`"#,
            if_unset: "required",
            show: |node| Shown::string(node.listen),
            hint: Some("bind address; other cosigners dial the address in cluster.toml"),
        }

        /// Overrides the location of the [boot record](../recovery.md#the-boot-record).
        witness_dir: Option<PathBuf> => {
            values: "tmpfs directory",
            show: |node| {
                Shown::if_set(node.witness_dir.as_ref(), |dir| Shown::string(dir.display()))
            },
            note: Some(
                "witness_dir (on tmpfs) holds the boot record, which shows that the disk was not \
                 rolled back. See docs/recovery.md for its default"
            ),
        }

        /// Signs after a reboot without waiting for offline cosigners. First read
        /// [when this is safe](../recovery.md).
        disk_is_never_restored: bool = false => {
            values: "`true`, `false`",
            show: |node| Shown::toml(node.disk_is_never_restored),
            hint: Some(
                "true: do not wait for other cosigners after a reboot. Read docs/recovery.md first"
            ),
        }

        /// The source of the secret that [encrypts `keys/`](../operation.md#encrypt-the-keys).
        /// Without it, keys are stored in plaintext.
        keys_secret: Option<Parsed<KeysSecret>> => {
            values: r#"`"credential:NAME"`, `"file:PATH"`, `"prompt"`"#,
            show: |node| Shown::if_set(node.keys_secret.as_ref(), Shown::string),
            note: Some(
                "keys_secret is the location of the secret for keys/, after `cosigner keys \
                 encrypt`. See docs/operation.md"
            ),
        }

        /// Overrides other cosigners' addresses in `cluster.toml`.
        addresses: BTreeMap<Id, Parsed<HostPort>> = BTreeMap::new() => {
            values: r#"such as `{ 2 = "10.0.0.99:2222" }`"#,
            show: |node| Shown::Map(address_entries(&node.addresses)),
            hint: Some(
                r#"overrides addresses in cluster.toml, for example { 2 = "10.0.0.99:2222" }"#
            ),
        }
    }
}

settings! {
    #[derive(Default)]
    #[serde(expecting = "a table [ops]")]
    struct RawOps for Settings {
        /// Serves the [HTTP routes](codes.md#http-routes). `COSIGNER_OPS_LISTEN` overrides it.
        listen: Parsed<OpsListen> = OpsListen(Some(DEFAULT_OPS_LISTEN)) => {
            values: r#"address and port, or `""` to disable"#,
            show: |settings| Shown::string(OpsListen(settings.ops_listen)),
            hint: Some(r#"/livez /readyz /healthz /status /metrics; "" disables them"#),
        }

        /// Accepts only these host names, IP addresses and `localhost`. Without it, a website can
        /// read the routes through your browser by DNS rebinding.
        hosts: Option<Vec<String>> => {
            values: r#"such as `["signer.internal"]` or `[]`"#,
            show: |settings| {
                Shown::if_set(settings.ops_hosts.clone().map(toml::Value::from), Shown::toml)
            },
        }
    }
}

settings! {
    #[derive(Default)]
    #[serde(expecting = "a table [log]")]
    struct RawLog for LogSettings {
        /// The log level. `COSIGNER_LOG_LEVEL` overrides it.
        level: Parsed<LogLevel> = LogLevel::default() => {
            values: concat!(
                r#"`"off"`, `"error"`, `"warn"`, `"info"`, `"debug"`, `"trace"`, "#,
                r#"or a filter such as `"info,cosigner::raft=debug"`"#
            ),
            show: |log| Shown::string(&log.level),
            hint: Some("error warn info debug trace, or per module: info,cosigner::raft=debug"),
        }

        /// The log format. `COSIGNER_LOG_FORMAT` overrides it.
        format: Parsed<LogFormat> = LogFormat::default() => {
            values: r#"`"text"`, `"json"`"#,
            show: |log| Shown::string(log.format),
            hint: Some("text | json"),
        }
    }
}

settings! {
    #[derive(Default)]
    #[serde(expecting = "a table [noise]")]
    struct RawNoise for Settings {
        /// The key that [identifies this signer to nodes](../nodes.md#the-signers-identity).
        identity: PathBuf = PathBuf::from("identity.json") => {
            values: "path",
            show: |settings| Shown::string(settings.noise_identity.display()),
            hint: Some(
                "this cosigner's identity for noise:// nodes; created with the home directory"
            ),
        }
    }
}

impl RawCosigner {
    pub(super) fn into_settings(self, root: &Path) -> CosignerSettings {
        CosignerSettings {
            id: self.id.0,
            listen: self.listen.0.0,
            addresses: self.addresses(),
            disk_is_never_restored: self.disk_is_never_restored(),
            witness_dir: self.witness_dir.map(|dir| root.join(dir)),
            keys_secret: self.keys_secret.map(|secret| secret.0.within(root)),
        }
    }
}

impl RawOps {
    pub(super) fn into_listen_and_hosts(self) -> (Option<SocketAddr>, Option<Vec<String>>) {
        (self.listen().0, self.hosts)
    }
}

impl RawLog {
    pub(super) fn settings(&self) -> LogSettings {
        LogSettings { level: self.level(), format: self.format() }
    }
}

impl RawNoise {
    pub(super) fn identity_file(&self, root: &Path) -> PathBuf {
        root.join(self.identity())
    }
}

impl RawValue for BTreeMap<Id, Parsed<HostPort>> {
    type Value = BTreeMap<MemberId, HostPort>;

    fn value(&self) -> Self::Value {
        self.iter().map(|(id, address)| (id.0, address.value())).collect()
    }

    fn to_toml(addresses: &Self::Value) -> String {
        inline_table(&address_entries(addresses))
    }
}

fn address_entries(addresses: &BTreeMap<MemberId, HostPort>) -> Vec<(String, String)> {
    addresses.iter().map(|(id, address)| (id.to_string(), quoted(address))).collect()
}

impl FromStr for OpsListen {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if text.is_empty() {
            Ok(Self(None))
        } else {
            bind_address(text).map(|address| Self(Some(address)))
        }
    }
}

impl fmt::Display for OpsListen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |address| write!(f, "{address}"))
    }
}
