//! Validates the fields of the `vault` backend. No error shows a misplaced token.

use std::path::{Path, PathBuf};

use hyper::Uri;

use super::backends::DEFAULT_MOUNT;
use super::{BadField, KeyFields, check_endpoint};
use crate::backend::VaultSource;

/// The prefixes of Vault's service tokens and batch tokens.
const TOKEN_PREFIXES: [&str; 2] = ["hvs.", "hvb."];
/// The minimum length of a token after its prefix.
const MIN_TOKEN_BYTES: usize = 24;

impl KeyFields {
    pub(super) fn vault(&mut self, root: &Path) -> Result<VaultSource, BadField> {
        Ok(VaultSource {
            url: self.vault_url()?,
            mount: self.mount()?,
            key_name: self.key_name()?,
            token_file: root.join(self.token_file()?),
            ca_file: self.take_string("ca_file")?.map(|file| root.join(file)),
        })
    }

    fn vault_url(&mut self) -> Result<String, BadField> {
        let url = self.required("url")?;
        check_endpoint(&url).map_err(|error| self.invalid_value("url", error))?;

        // Any other path may be the prefix of a reverse proxy.
        if !url.parse::<Uri>().is_ok_and(|uri| uri.path().split('/').nth(1) != Some("v1")) {
            let problem = "expected Vault's address without /v1, as in https://vault.example:8200";
            return Err(self.invalid_value("url", problem));
        }
        Ok(url.trim_end_matches('/').to_owned())
    }

    fn mount(&mut self) -> Result<String, BadField> {
        let given = self.take_string("mount")?;
        let mount = given.as_deref().unwrap_or(DEFAULT_MOUNT).trim_matches('/');
        if !mount.split('/').all(is_path_segment) {
            let problem = "expected the Transit engine's path, as in \"validators/transit\"";
            return Err(self.invalid_value("mount", problem));
        }
        Ok(mount.to_owned())
    }

    fn key_name(&mut self) -> Result<String, BadField> {
        let name = self.required("key_name")?;
        if !is_path_segment(&name) {
            let problem = "expected the key's name without its path, as in \"validator\"";
            return Err(self.invalid_value("key_name", problem));
        }
        Ok(name)
    }

    /// Refuses a token in place of the path, because paths appear in the log.
    fn token_file(&mut self) -> Result<PathBuf, BadField> {
        let path = self.required("token_file")?;
        let name = path.rsplit('/').next().unwrap_or_default();
        let after_prefix = TOKEN_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix));
        if after_prefix.is_some_and(|rest| rest.len() >= MIN_TOKEN_BYTES) {
            let problem = "expected the path of a file, not the token itself";
            return Err(self.invalid_value("token_file", problem));
        }
        Ok(path.into())
    }
}

/// Whether `text` is one segment of a URL's path, and needs no escaping.
fn is_path_segment(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    text.chars().all(is_plain) && !matches!(text, "" | "." | "..")
}
