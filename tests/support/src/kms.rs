//! Backend settings for a key in a mock or an emulator of AWS KMS on loopback.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner::types::{Algorithm, PublicKey};
use serde_json::json;
use tempfile::TempDir;

use super::cluster::Backend;
use super::kms_fault::{ALIAS, MockKms};
use super::ministack::Ministack;

/// Credentials that must not appear in any log or response.
pub const SECRETS: [&str; 2] = ["wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "the-session-token"];

/// A cosigner's environment: static credentials, and none of the machine's own.
pub struct Environment {
    home: TempDir,
}

impl Environment {
    /// Uses an empty `HOME`, so that the machine's AWS profiles are not read.
    pub fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap() }
    }

    /// The backend for the key of a mock KMS.
    pub fn mock_backend(&self, kms: &MockKms) -> Backend {
        self.backend(ALIAS, kms.endpoint(), kms.public_key())
    }

    /// The backend for a fresh Ed25519 key in the emulator.
    pub fn emulated(&self, kms: &Ministack) -> Backend {
        self.emulated_of(kms, Algorithm::Ed25519)
    }

    /// The backend for a fresh key of any algorithm in the emulator.
    pub fn emulated_of(&self, kms: &Ministack, algorithm: Algorithm) -> Backend {
        let metadata = kms.create_key_of(algorithm);
        let id = metadata["KeyId"].as_str().unwrap();
        let response = kms.call("GetPublicKey", &json!({ "KeyId": id }));
        let der = STANDARD.decode(response["PublicKey"].as_str().unwrap()).unwrap();

        // The key is at the end of the DER: 32 bytes, or an uncompressed point.
        let length = if algorithm == Algorithm::Ed25519 { 32 } else { 65 };
        let bytes = &der[der.len() - length..];
        let public_key = PublicKey::from_encoding(algorithm, bytes).unwrap();
        self.backend(id, kms.endpoint(), public_key)
    }

    fn backend(&self, key_id: &str, endpoint: String, public_key: PublicKey) -> Backend {
        let flags = ["--backend", "awskms", "--key-id", key_id, "--region", "us-east-1"];
        let flags = flags.map(str::to_owned).into_iter().chain(["--endpoint".into(), endpoint]);
        let algorithm = ["--algorithm".to_owned(), public_key.algorithm().name().to_owned()];
        let environment = [
            ("AWS_ACCESS_KEY_ID", "AKIAIOSFODNN7EXAMPLE"),
            ("AWS_SECRET_ACCESS_KEY", SECRETS[0]),
            ("AWS_SESSION_TOKEN", SECRETS[1]),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("HOME", self.home.path().to_str().unwrap()),
        ];
        Backend {
            flags: flags.chain(algorithm).collect(),
            environment: environment.map(|(name, value)| (name.into(), value.into())).into(),
            public_key,
        }
    }
}

impl Default for Environment {
    fn default() -> Self {
        Self::new()
    }
}
