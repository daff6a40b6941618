//! `keys_secret`: where the secret of an encrypted `keys/` is.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::ValueError;

/// Where the secret of an encrypted `keys/` is. It never stands in `cosigner.toml` itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeysSecret {
    /// A credential that systemd gives to the service.
    Credential(String),
    File(PathBuf),
    /// A person types it at each start.
    Prompt,
}

impl KeysSecret {
    /// The same, with a relative path taken from `root`.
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
            // A name, not a path: it must not lead out of the credentials' directory.
            Some(("credential", name)) if !name.is_empty() && !name.contains('/') => {
                Ok(Self::Credential(name.to_owned()))
            }
            Some(("file", path)) if !path.is_empty() => Ok(Self::File(path.into())),
            // Not shown: it could be the secret itself.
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
    fn says_where_the_secret_is_and_never_what_it_is() {
        for (text, meant) in [
            ("credential:cosigner.keys", "credential:cosigner.keys"),
            ("file:secret", "file:/home/secret"),
            ("file:/run/secret", "file:/run/secret"),
            ("prompt", "prompt"),
        ] {
            let secret: KeysSecret = text.parse().unwrap();
            assert_eq!(secret.within(Path::new("/home")).to_string(), meant);
        }
        for text in ["hunter2", "hunter:2", "credential:", "credential:../hunter2", "file:", ""] {
            let refused = text.parse::<KeysSecret>().unwrap_err().to_string();
            assert!(
                refused.contains("credential:NAME") && !refused.contains("hunter"),
                "{refused}"
            );
        }
    }
}
