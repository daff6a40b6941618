//! Real Vault servers on loopback, with TLS and a private CA. `scripts/conda` installs Vault.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::types::PublicKey;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::cluster::Backend;
use super::network::namespaces::isolated_with_hosts;
use super::process::{Process, tail};
use super::wait::TIMEOUT;
use super::{key, ports, secret, wait};

pub const MOUNT: &str = "validators/transit";
pub const KEY_NAME: &str = "hub";

pub const CLUSTER_NAME: &str = "vault.test";
/// Resolves to the cluster too, but is not in its certificate.
pub const UNCERTIFIED_NAME: &str = "other.test";
/// A single server uses the first of these.
const CLUSTER_IPS: [&str; 3] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];

/// Precedes the seed in the PKCS#8 encoding of an Ed25519 key.
const PKCS8_HEADER: &str = "302e020100300506032b657004220420";

pub struct Vault {
    pub binary: PathBuf,
    pub address: SocketAddr,
    pub root_token: String,
    unseal_key: String,
    process: Process,
    directory: TempDir,
}

/// Installs Vault if necessary, and returns the path of its binary.
pub fn install() -> Result<PathBuf, String> {
    let script = crate::code::root().join("scripts/conda");
    output_of(Command::new(script).arg("vault")).map(PathBuf::from)
}

impl Vault {
    /// Starts an empty server, and unseals it.
    pub fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        write_certificates(directory.path());
        let settings = json!({ "storage": { "inmem": {} }, "disable_clustering": true });
        let mut vault = Self::launch(directory, ports::free_address(), settings);
        vault.initialize();
        vault
    }

    /// Starts a sealed server with the certificates in `directory`.
    fn launch(directory: TempDir, address: SocketAddr, mut settings: Value) -> Self {
        let binary = install().unwrap();
        let listener =
            json!({ "address": address, "tls_cert_file": "tls.pem", "tls_key_file": "tls.key" });
        settings["listener"] = json!({ "tcp": listener });
        settings["disable_mlock"] = true.into();
        fs::write(directory.path().join("server.json"), settings.to_string()).unwrap();

        let log = directory.path().join("log");
        let server = command(&binary, directory.path(), "server -config=server.json");
        let process = Process::start(server, &log);
        wait::until(TIMEOUT, || tail(&log, 20), || TcpStream::connect(address).is_ok());

        let (root_token, unseal_key) = Default::default();
        Self { binary, address, root_token, unseal_key, process, directory }
    }

    fn initialize(&mut self) {
        let secrets = self.run("operator init -key-shares=1 -key-threshold=1 -format=json");
        let secrets: Value = serde_json::from_str(&secrets).unwrap();
        secrets["root_token"].as_str().unwrap().clone_into(&mut self.root_token);
        secrets["unseal_keys_hex"][0].as_str().unwrap().clone_into(&mut self.unseal_key);
        self.unseal();
    }

    /// Runs a `vault` command as root in the server's directory, and returns its output.
    #[track_caller]
    pub fn run(&self, arguments: &str) -> String {
        self.try_run(arguments).unwrap()
    }

    pub fn try_run(&self, arguments: &str) -> Result<String, String> {
        let mut command = command(&self.binary, self.directory.path(), arguments);
        output_of(command.envs(self.environment()))
    }

    /// The variables that give the `vault` command root access.
    pub fn environment(&self) -> [(&str, String); 3] {
        [
            ("VAULT_ADDR", self.url()),
            ("VAULT_CACERT", self.path("ca.pem").display().to_string()),
            ("VAULT_TOKEN", self.root_token.clone()),
        ]
    }

    pub fn unseal(&self) {
        self.run(&format!("operator unseal {}", self.unseal_key));
    }

    /// Imports a throwaway key, and issues a token for it.
    pub fn import_key(&self) -> PublicKey {
        let seed = key::write_with_seed(&self.path("key.json"));
        let der = BASE64.encode([&hex::decode(PKCS8_HEADER).unwrap()[..], &seed].concat());
        self.run(&format!("secrets enable -path={MOUNT} transit"));
        self.run(&format!(
            "transit import {MOUNT}/keys/{KEY_NAME} {der} type=ed25519 allow_rotation=true"
        ));

        let policy = format!(
            r#"path "{MOUNT}/keys/{KEY_NAME}" {{ capabilities = ["read"] }}
               path "{MOUNT}/sign/{KEY_NAME}" {{ capabilities = ["update"] }}"#
        );
        fs::write(self.path("policy.hcl"), policy).unwrap();
        self.run("policy write cosigner policy.hcl");
        self.issue_token("1h");
        key::public_of(&self.path("key.json"))
    }

    /// Replaces the token file atomically.
    pub fn issue_token(&self, ttl: &str) {
        let token = self.run(&format!("token create -policy=cosigner -ttl={ttl} -field=token"));
        secret::write(self.path("token.new"), token);
        fs::rename(self.path("token.new"), self.path("token")).unwrap();
    }

    pub fn token(&self) -> String {
        fs::read_to_string(self.path("token")).unwrap()
    }

    /// The backend for the imported key.
    pub fn backend(&self, public_key: &PublicKey) -> Backend {
        self.backend_at(&self.url(), public_key)
    }

    fn backend_at(&self, url: &str, public_key: &PublicKey) -> Backend {
        let flags = vec![
            "--backend=vault".to_owned(),
            format!("--url={url}"),
            format!("--mount={MOUNT}"),
            format!("--key-name={KEY_NAME}"),
            format!("--token-file={}", self.path("token").display()),
            format!("--ca-file={}", self.path("ca.pem").display()),
        ];
        // Nothing listens on this port, so a cosigner that used the proxy could not sign.
        let proxy = ("HTTPS_PROXY".into(), format!("http://{}", ports::free_address()));
        Backend { flags, environment: vec![proxy], public_key: public_key.clone() }
    }

    pub fn url(&self) -> String {
        format!("https://{}", self.address)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

/// Three servers with Raft storage behind one host name.
pub struct VaultCluster {
    pub servers: [Vault; 3],
}

impl VaultCluster {
    /// Runs the body of the current test in its own namespaces. The first server is active.
    pub fn isolated(body: impl FnOnce(Self)) {
        // The namespaces have no network to install from.
        install().unwrap();
        // No server listens on the IPv6 address.
        let lines = ["::1"]
            .iter()
            .chain(&CLUSTER_IPS)
            .map(|ip| format!("{ip} {CLUSTER_NAME} {UNCERTIFIED_NAME}"));
        isolated_with_hosts(&lines.collect::<Vec<_>>().join("\n"), || body(Self::start()));
    }

    fn start() -> Self {
        let certificates = tempfile::tempdir().unwrap();
        write_certificates(certificates.path());
        let mut cluster =
            Self { servers: CLUSTER_IPS.map(|ip| Self::launch(ip, certificates.path())) };
        cluster.servers[0].initialize();
        cluster.wait_active(&[0]);

        let [first, others @ ..] = &mut cluster.servers;
        first.run("operator raft autopilot set-config -server-stabilization-time=1s");
        for server in others {
            server.root_token.clone_from(&first.root_token);
            server.unseal_key.clone_from(&first.unseal_key);
            server.run(&format!("operator raft join -leader-ca-cert=@ca.pem {}", first.url()));
            server.unseal();
        }

        let peers = || first.run("operator raft list-peers");
        wait::until(TIMEOUT, peers, || peers().matches("true").count() == CLUSTER_IPS.len());
        cluster
    }

    fn launch(ip: &str, certificates: &Path) -> Vault {
        let directory = tempfile::tempdir().unwrap();
        for name in ["ca.pem", "tls.pem", "tls.key"] {
            fs::copy(certificates.join(name), directory.path().join(name)).unwrap();
        }

        // With the defaults, elections and new voters take longer than the rest of the test.
        let raft = json!({
            "path": ".",
            "node_id": ip,
            "performance_multiplier": "3",
            "autopilot_update_interval": "1s",
            "autopilot_reconcile_interval": "2s",
        });
        let settings = json!({
            "storage": { "raft": raft },
            "api_addr": format!("https://{ip}:8200"),
            "cluster_addr": format!("https://{ip}:8201"),
        });
        Vault::launch(directory, SocketAddr::new(ip.parse().unwrap(), 8200), settings)
    }

    /// Imports a throwaway key, and returns its backend, whose `url` has the cluster's name.
    pub fn import_key(&self) -> Backend {
        let first = &self.servers[0];
        first.backend_at(&format!("https://{CLUSTER_NAME}:8200"), &first.import_key())
    }

    /// Waits until one of the `candidates` is the active server, and returns its index.
    #[track_caller]
    pub fn wait_active(&self, candidates: &[usize]) -> usize {
        let logs = || self.servers.each_ref().map(|server| tail(server.process.log(), 20)).concat();
        let is_active = |index: &usize| {
            let status = self.servers[*index].try_run("status -format=json");
            status
                .is_ok_and(|json| serde_json::from_str::<Value>(&json).unwrap()["is_self"] == true)
        };
        wait::some(TIMEOUT, logs, || candidates.iter().copied().find(is_active))
    }

    pub fn kill(&mut self, index: usize) {
        self.servers[index].process.kill();
    }
}

fn command(binary: &Path, directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(binary);
    command.args(arguments.split(' ')).current_dir(directory).env_clear().env("HOME", directory);
    command
}

fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Writes a new CA to `ca.pem`, and a server's identity to `tls.pem` and `tls.key`.
pub fn write_certificates(directory: &Path) {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "private CA");
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();

    let key = KeyPair::generate().unwrap();
    let names = [&[CLUSTER_NAME][..], &CLUSTER_IPS].concat();
    let server = CertificateParams::new(names.into_iter().map(str::to_owned).collect::<Vec<_>>());
    let server = server.unwrap();
    let write = |name, label, der: &[u8]| {
        let pem =
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(der));
        secret::write(directory.join(name), pem);
    };
    write("ca.pem", "CERTIFICATE", ca.der());
    write("tls.pem", "CERTIFICATE", server.signed_by(&key, &ca).unwrap().der());
    write("tls.key", "PRIVATE KEY", key.serialized_der());
}
