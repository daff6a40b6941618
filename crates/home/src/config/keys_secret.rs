//! The `keys_secret` setting.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::ValueError;

/// The location of the secret that decrypts `keys/`. The secret itself is never in `cosigner.toml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeysSecret {
    /// A systemd credential with this name.
    Credential(String),
    File(PathBuf),
    /// The operator types the secret at each start.
    Prompt,
}

impl KeysSecret {
    /// Resolves a relative path against `root`.
    pub fn within(self, root: &Path) -> Self {
        match self {
            Self::File(path) => Self::File(root.join(path)),
            other => other,
        }
    }
}

impl FromStr for KeysSecret {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        match text.split_once(':') {
            None if text == "prompt" => Ok(Self::Prompt),
            // Reject `/`, so that the name cannot escape the credentials directory.
            Some(("credential", name)) if !name.is_empty() && !name.contains('/') => {
                Ok(Self::Credential(name.to_owned()))
            }
            Some(("file", path)) if !path.is_empty() => Ok(Self::File(path.into())),
            // Never show the value, because it could be the secret itself.
            _ => Err(ValueError::new(
                "expected the location of the secret (\"credential:NAME\", \"file:PATH\" or \
                 \"prompt\"). The value is not shown because it may be the secret itself"
                    .to_owned(),
            )),
        }
    }
}

impl fmt::Display for KeysSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Credential(name) => write!(f, "credential:{name}"),
            Self::File(path) => write!(f, "file:{}", path.display()),
            Self::Prompt => f.write_str("prompt"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_secret_parses_a_location_and_never_echoes_invalid_input() {
        for (text, expected) in [
            ("credential:cosigner.keys", "credential:cosigner.keys"),
            ("file:secret", "file:/home/secret"),
            ("file:/run/secret", "file:/run/secret"),
            ("prompt", "prompt"),
        ] {
            let secret: KeysSecret = text.parse().unwrap();
            assert_eq!(secret.within(Path::new("/home")).to_string(), expected);
        }

        for text in ["hunter2", "hunter:2", "credential:", "credential:../hunter2", "file:", ""] {
            let error = text.parse::<KeysSecret>().unwrap_err().to_string();
            assert!(error.contains("credential:NAME") && !error.contains("hunter"), "{error}");
        }
    }
}
