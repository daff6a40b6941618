//! A SoftHSM2 token in a temporary directory, and the faults that a test can inject into it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner::types::{Algorithm, PublicKey};
use ed25519_dalek::SigningKey;
use tempfile::TempDir;

use super::cluster::Backend;
use super::secret;

/// The token's user PIN.
pub const PIN: &str = "right-pin";

const SO_PIN: &str = "so-pin-5678";
const TOKEN: &str = "validators";
const KEY: &str = "validator";

/// The bytes in front of the seed in a private key's DER (RFC 8410).
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// The module's paths on Debian and other distributions.
const MODULE_PATHS: [&str; 4] = [
    "/usr/lib/softhsm/libsofthsm2.so",
    "/usr/lib/x86_64-linux-gnu/softhsm/libsofthsm2.so",
    "/usr/lib/aarch64-linux-gnu/softhsm/libsofthsm2.so",
    "/usr/lib64/softhsm/libsofthsm2.so",
];

/// A token that holds one key.
pub struct SoftHsm {
    directory: TempDir,
    public_key: PublicKey,
}

impl SoftHsm {
    /// A token with an Ed25519 key that was generated inside it.
    pub fn generated() -> Self {
        Self::generated_of(Algorithm::Ed25519)
    }

    /// Like [`Self::generated`], for any algorithm.
    pub fn generated_of(algorithm: Algorithm) -> Self {
        let mut token = Self::empty();
        let (key_type, length) = match algorithm {
            Algorithm::Ed25519 => ("EC:edwards25519", 32),
            _ => ("EC:secp256k1", 65),
        };
        let key = ["--key-type", key_type, "--label", KEY, "--id", "01"];
        token.pkcs11_tool(&[&["--login", "--pin", PIN, "--keypairgen"][..], &key].concat());

        let objects = token.pkcs11_tool(&["--list-objects", "--type", "pubkey", "--label", KEY]);
        let point = objects.lines().find_map(|line| line.trim().strip_prefix("EC_POINT:")).unwrap();
        // The point may be wrapped in an OCTET STRING. Either way, the key's bytes come last.
        let point = hex::decode(point.trim()).unwrap();
        let point = &point[point.len() - length..];
        token.public_key = PublicKey::from_encoding(algorithm, point).unwrap();
        token
    }

    /// A token into which the Ed25519 key of this seed was imported.
    pub fn imported(seed: [u8; 32]) -> Self {
        let mut token = Self::empty();
        let path = token.directory.path().join("import.pem");
        let der = STANDARD.encode([&PKCS8_PREFIX[..], &seed].concat());
        let pem = format!("-----BEGIN PRIVATE KEY-----\n{der}\n-----END PRIVATE KEY-----\n");
        fs::write(&path, pem).unwrap();

        let target = ["--token", TOKEN, "--label", KEY, "--id", "01", "--pin", PIN];
        token.softhsm(&[&["--import", path.to_str().unwrap()][..], &target].concat());
        fs::remove_file(&path).unwrap();

        let key = SigningKey::from_bytes(&seed).verifying_key();
        token.public_key = PublicKey::ed25519(key.to_bytes());
        token
    }

    fn empty() -> Self {
        let directory = tempfile::Builder::new().prefix("softhsm-test.").tempdir().unwrap();
        let token = Self { directory, public_key: PublicKey::ed25519([0; 32]) };
        fs::create_dir(token.tokens()).unwrap();
        let settings = format!("directories.tokendir = {}\n", token.tokens().display());
        fs::write(token.configuration(), settings).unwrap();

        let pins = ["--pin", PIN, "--so-pin", SO_PIN];
        token.softhsm(&[&["--init-token", "--free", "--label", TOKEN][..], &pins].concat());
        token.write_pin(PIN);
        token
    }

    /// The flags and environment with which `init` and `start` reach the key.
    pub fn backend(&self) -> Backend {
        let module = module();
        let pin_file = self.pin_file();
        let path = |path: &Path| path.to_str().unwrap().to_owned();
        let flags = [
            ("--backend", "pkcs11".to_owned()),
            ("--module", path(&module)),
            ("--token-label", TOKEN.to_owned()),
            ("--key-label", KEY.to_owned()),
            ("--pin-file", path(&pin_file)),
            ("--algorithm", self.public_key.algorithm().name().to_owned()),
        ];
        Backend {
            flags: flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect(),
            environment: vec![("SOFTHSM2_CONF".to_owned(), path(&self.configuration()))],
            public_key: self.public_key.clone(),
        }
    }

    /// Writes the PIN file that `cosigner` reads. The token's own PIN does not change.
    pub fn write_pin(&self, pin: &str) {
        secret::write(self.pin_file(), format!("{pin}\n"));
    }

    /// Moves the token directory away, as if a mount were lost.
    pub fn remove_token_directory(&self) {
        fs::rename(self.tokens(), self.removed_tokens()).unwrap();
    }

    /// Replaces the token directory with an empty one, as if the token were pulled out of its slot.
    pub fn empty_slot(&self) {
        self.remove_token_directory();
        fs::create_dir(self.tokens()).unwrap();
    }

    /// Puts the token back.
    pub fn bring_back(&self) {
        // The module may have left a lock file in the empty directory.
        if self.tokens().exists() {
            fs::remove_dir_all(self.tokens()).unwrap();
        }
        fs::rename(self.removed_tokens(), self.tokens()).unwrap();
    }

    fn tokens(&self) -> PathBuf {
        self.directory.path().join("tokens")
    }

    fn removed_tokens(&self) -> PathBuf {
        self.directory.path().join("away")
    }

    fn configuration(&self) -> PathBuf {
        self.directory.path().join("softhsm2.conf")
    }

    /// The file from which `cosigner` reads the PIN.
    pub fn pin_file(&self) -> PathBuf {
        self.directory.path().join("pin")
    }

    fn softhsm(&self, arguments: &[&str]) {
        self.run("softhsm2-util", arguments);
    }

    fn pkcs11_tool(&self, arguments: &[&str]) -> String {
        let module = module();
        let target = ["--module", module.to_str().unwrap(), "--token-label", TOKEN];
        self.run("pkcs11-tool", &[&target[..], arguments].concat())
    }

    fn run(&self, program: &str, arguments: &[&str]) -> String {
        let output = Command::new(program)
            .args(arguments)
            .env("SOFTHSM2_CONF", self.configuration())
            .output()
            .unwrap_or_else(|error| panic!("{program}: {error}: install softhsm2 and opensc"));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{program} {arguments:?}: {stderr}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn module() -> PathBuf {
    let installed = MODULE_PATHS.iter().map(PathBuf::from).find(|path| path.exists());
    installed.expect("libsofthsm2.so: install softhsm2 and opensc")
}
