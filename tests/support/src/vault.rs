//! A real Vault server on loopback, with TLS and a private CA. `scripts/vault` installs it.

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
use super::process::{Process, tail};
use super::wait::TIMEOUT;
use super::{key, ports, secret, wait};

pub const MOUNT: &str = "validators/transit";
pub const KEY_NAME: &str = "hub";

/// Precedes the seed in the PKCS#8 encoding of an Ed25519 key.
const PKCS8_HEADER: &str = "302e020100300506032b657004220420";

pub struct Vault {
    pub binary: PathBuf,
    pub address: SocketAddr,
    pub root_token: String,
    unseal_key: String,
    _process: Process,
    directory: TempDir,
}

/// Installs Vault if necessary, and returns the path of its binary.
pub fn install() -> Result<PathBuf, String> {
    let script = crate::code::root().join("scripts/vault");
    output_of(&mut Command::new(script)).map(PathBuf::from)
}

impl Vault {
    /// Starts an empty server, and unseals it.
    pub fn start() -> Self {
        let binary = install().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], ports::free()));
        write_certificates(directory.path());
        let listener =
            json!({ "address": address, "tls_cert_file": "tls.pem", "tls_key_file": "tls.key" });
        let settings = json!({
            "storage": { "inmem": {} },
            "listener": { "tcp": listener },
            "disable_mlock": true,
            "disable_clustering": true,
        });
        fs::write(directory.path().join("server.json"), settings.to_string()).unwrap();

        let log = directory.path().join("log");
        let server = command(&binary, directory.path(), "server -config=server.json");
        let _process = Process::start(server, &log);
        wait::until(TIMEOUT, || tail(&log, 20), || TcpStream::connect(address).is_ok());

        let (root_token, unseal_key) = Default::default();
        let mut vault = Self { binary, address, root_token, unseal_key, _process, directory };
        let secrets = vault.run("operator init -key-shares=1 -key-threshold=1 -format=json");
        let secrets: Value = serde_json::from_str(&secrets).unwrap();
        vault.root_token = secrets["root_token"].as_str().unwrap().to_owned();
        vault.unseal_key = secrets["unseal_keys_hex"][0].as_str().unwrap().to_owned();
        vault.unseal();
        vault
    }

    /// Runs a `vault` command as root in the server's directory, and returns its output.
    #[track_caller]
    pub fn run(&self, arguments: &str) -> String {
        let mut command = command(&self.binary, self.directory.path(), arguments);
        output_of(command.envs(self.environment())).unwrap()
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
        let flags = vec![
            "--backend=vault".to_owned(),
            format!("--url={}", self.url()),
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
    let server = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let write = |name, label, der: &[u8]| {
        let pem =
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(der));
        secret::write(directory.join(name), pem);
    };
    write("ca.pem", "CERTIFICATE", ca.der());
    write("tls.pem", "CERTIFICATE", server.signed_by(&key, &ca).unwrap().der());
    write("tls.key", "PRIVATE KEY", key.serialized_der());
}
