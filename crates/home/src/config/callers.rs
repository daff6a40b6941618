//! The callers that may use a key.

use std::collections::BTreeSet;
use std::fmt;

use cosigner_core::types::CertificatePin;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Every client that reaches the port.
    Any,
    /// Clients with the private key of one of these certificates.
    Pinned(BTreeSet<CertificatePin>),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallersError {
    #[error(
        "{0:?} is not a certificate fingerprint. Use \"sha256:\" followed by the 64 hex digits \
         that `openssl x509 -in client.pem -outform der | sha256sum` prints"
    )]
    InvalidFingerprint(String),
    #[error(
        "`callers` is empty, so no client can use the key. Add certificate fingerprints, or remove \
         the key"
    )]
    Empty,
    #[error("`callers` must be a list of certificate fingerprints, [\"sha256:…\"], or \"any\"")]
    InvalidFormat,
}

impl Callers {
    /// Parses a non-empty list of certificate fingerprints.
    pub fn pinned<'t>(pins: impl IntoIterator<Item = &'t str>) -> Result<Self, CallersError> {
        let pins = pins.into_iter().map(parse_fingerprint).collect::<Result<BTreeSet<_>, _>>()?;
        if pins.is_empty() { Err(CallersError::Empty) } else { Ok(Self::Pinned(pins)) }
    }

    /// Whether this caller may use the key; `None` is a caller without a certificate.
    pub fn allows(&self, caller: Option<CertificatePin>) -> bool {
        match self {
            Self::Any => true,
            Self::Pinned(pins) => caller.is_some_and(|caller| pins.contains(&caller)),
        }
    }
}

fn parse_fingerprint(text: &str) -> Result<CertificatePin, CallersError> {
    let mut pin = [0; 32];
    let refused = || CallersError::InvalidFingerprint(text.to_owned());
    let digits = text.strip_prefix("sha256:").ok_or_else(refused)?;
    hex::decode_to_slice(digits, &mut pin).map_err(|_| refused())?;
    Ok(CertificatePin(pin))
}

impl fmt::Display for Callers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("any"),
            Self::Pinned(pins) => {
                let pins: Vec<String> = pins.iter().map(ToString::to_string).collect();
                f.write_str(&pins.join(", "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_allowlist_admits_only_listed_fingerprints() {
        let named = format!("sha256:{}", "ab".repeat(32));
        let callers = Callers::pinned([named.as_str()]).unwrap();
        assert!(callers.allows(Some(CertificatePin([0xab; 32]))));
        assert!(!callers.allows(Some(CertificatePin([0xac; 32]))));
        assert!(!callers.allows(None));
        assert!(Callers::Any.allows(None));
        assert_eq!(callers.to_string(), named);
    }

    #[test]
    fn caller_allowlist_refuses_invalid_fingerprints_and_an_empty_list() {
        for text in
            ["", "sha256:", "sha256:abcd", &"ab".repeat(32), &format!("sha256:{}", "g".repeat(64))]
        {
            assert_eq!(
                Callers::pinned([text]),
                Err(CallersError::InvalidFingerprint(text.to_owned()))
            );
        }
        assert_eq!(Callers::pinned([]), Err(CallersError::Empty));
    }
}
