//! The location of a whole key, as configured in `cosigner.toml`.

use std::fmt;
use std::path::PathBuf;

use cosigner_core::types::Algorithm;
use zeroize::Zeroizing;

/// The `key = { backend = … }` setting of a whole key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    File(FileSource),
    Pkcs11(Pkcs11Source),
    AwsKms(AwsKmsSource),
    Vault(VaultSource),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSource {
    pub algorithm: Algorithm,
    /// The absolute path of the key file.
    pub path: PathBuf,
}

/// A key in a PKCS#11 token. At least one of `key_label` and `key_id` is given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pkcs11Source {
    pub algorithm: Algorithm,
    /// The absolute path of the token's module, which is a shared library.
    pub module: PathBuf,
    pub token: Token,
    /// `CKA_LABEL` of the key.
    pub key_label: Option<String>,
    /// `CKA_ID` of the key.
    pub key_id: Option<Vec<u8>>,
    pub pin: Pin,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token {
    Label(String),
    Slot(u64),
}

/// The source of a PIN. The `Debug` output never shows the PIN.
#[derive(Clone, PartialEq, Eq)]
pub enum Pin {
    /// In `cosigner.toml`.
    Inline(Zeroizing<String>),
    /// In this environment variable.
    Env(String),
    /// In the file at this absolute path. A trailing newline is ignored.
    File(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwsKmsSource {
    pub algorithm: Algorithm,
    /// A key ID, an ARN, or `alias/…`.
    pub key_id: String,
    /// If `None`, the region is resolved as in the AWS CLI.
    pub region: Option<String>,
    /// If `None`, the profile is resolved as in the AWS CLI.
    pub profile: Option<String>,
    /// Overrides the region's default endpoint.
    pub endpoint: Option<String>,
}

/// An Ed25519 key in Vault's Transit engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VaultSource {
    /// `https://`, or `http://` to a loopback address, without a trailing slash.
    pub url: String,
    /// The path of the Transit engine, without slashes at its ends.
    pub mount: String,
    pub key_name: String,
    pub token_file: PathBuf,
    /// If `None`, the system's certificate authorities are trusted.
    pub ca_file: Option<PathBuf>,
}

impl Source {
    /// The name of the backend in `cosigner.toml`.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::File(_) => "file",
            Self::Pkcs11(_) => "pkcs11",
            Self::AwsKms(_) => "awskms",
            Self::Vault(_) => "vault",
        }
    }

    pub const fn algorithm(&self) -> Algorithm {
        match self {
            Self::File(file) => file.algorithm,
            Self::Pkcs11(token) => token.algorithm,
            Self::AwsKms(kms) => kms.algorithm,
            Self::Vault(_) => Algorithm::Ed25519,
        }
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inline(_) => f.write_str("Inline(…)"),
            Self::Env(name) => f.debug_tuple("Env").field(name).finish(),
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
        }
    }
}
