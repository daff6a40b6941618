//! Per-chain protocol settings that cannot be detected from a node's messages.

use std::fmt;
use std::str::FromStr;

/// The variant of the privval protocol that a chain's nodes use, as configured by the operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dialect {
    /// The CometBFT release line.
    pub version: Version,
    /// Whether to sign v2's vote extensions without replay protection. They are application bytes
    /// that are signed without any envelope.
    pub non_rp_extensions: bool,
    /// Whether raw bytes are signed, and in which form.
    pub raw_bytes: RawBytes,
}

/// A line of CometBFT releases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// v0.34 to v0.40, and v1.
    #[default]
    V1,
    /// v2, which encodes secp256k1eth keys differently and adds extensions without replay
    /// protection.
    V2,
}

/// Which requests to sign raw bytes a chain accepts. Bytes that could be a vote, a proposal or an
/// extension are never signed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RawBytes {
    /// Raw bytes are not signed.
    #[default]
    Off,
    /// `SignBytesRequest` of v1 and v2. The bytes are signed unchanged.
    SignBytes,
    /// Celestia's `SignRawBytesRequest`. The bytes are signed with a prefix, the chain ID and a
    /// unique ID.
    Celestia,
}

/// A setting has a value that is not one of the allowed values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {allowed}, found {found:?}")]
pub struct UnknownValue {
    /// The allowed values.
    pub allowed: &'static str,
    /// The value that was found.
    pub found: String,
}

impl Version {
    /// The value in `cosigner.toml`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V2 => "v2",
        }
    }
}

impl RawBytes {
    /// The value in `cosigner.toml`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::SignBytes => "sign_bytes",
            Self::Celestia => "celestia",
        }
    }
}

impl FromStr for Version {
    type Err = UnknownValue;

    fn from_str(text: &str) -> Result<Self, UnknownValue> {
        match text {
            "v1" => Ok(Self::V1),
            "v2" => Ok(Self::V2),
            other => {
                let allowed = "\"v1\" (v0.34 to v0.40 and v1) or \"v2\"";
                Err(UnknownValue { allowed, found: other.to_owned() })
            }
        }
    }
}

impl FromStr for RawBytes {
    type Err = UnknownValue;

    fn from_str(text: &str) -> Result<Self, UnknownValue> {
        [Self::Off, Self::SignBytes, Self::Celestia]
            .into_iter()
            .find(|form| form.name() == text)
            .ok_or_else(|| UnknownValue {
                allowed: "\"off\", \"sign_bytes\" or \"celestia\"",
                found: text.to_owned(),
            })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for RawBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
