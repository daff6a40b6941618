//! Reads and edits the files `cosigner.toml` and `cluster.toml` of a home directory.
//! [`config`](crate::config) parses their text.

mod added_chain;
mod dropped_chains;
mod file;

use std::path::Path;

use cosigner_core::fs::read_text;
use cosigner_core::types::Cluster;
use zeroize::Zeroizing;

use crate::config::{
    ConfigError, EffectiveSetting, Overrides, Settings, effective_settings, parse_cluster,
};
use crate::directory::{Home, explain_denial};

pub use added_chain::AddedChain;
pub use dropped_chains::dropped_chain_warnings;
pub use file::SettingsFile;

impl Home {
    /// Reads `cosigner.toml`, and applies the overrides from flags and environment variables. An
    /// error names the file, the line and the remedy.
    pub fn settings(&self, overrides: &Overrides) -> Result<Settings, ConfigError> {
        self.settings_in(&self.settings_text()?, overrides)
    }

    /// Reads the text of `cosigner.toml`, which may contain a PIN.
    pub fn settings_text(&self) -> Result<Zeroizing<String>, ConfigError> {
        self.read(&self.cosigner_toml()).map_err(|error| match error {
            ConfigError::Missing { .. } if self.member_key().exists() => {
                ConfigError::Refused(format!(
                    "{}: this cosigner has no member list yet. Run `cosigner member list` with the \
                     join requests of all cosigners",
                    self.root().display()
                ))
            }
            other => other,
        })
    }

    /// Like [`Self::settings`], with `text` as the content of the file.
    pub fn settings_in(&self, text: &str, overrides: &Overrides) -> Result<Settings, ConfigError> {
        let file = self.cosigner_toml();
        let mut settings = Settings::parse(text, &file, self.root())?;

        // I7: without its [node] section, a member would use a whole key without any approval.
        let member_paths = [self.cluster_toml(), self.keys(), self.state_db()];
        if settings.node.is_none()
            && let Some(trace) = member_paths.into_iter().find(|path| path.exists())
        {
            return Err(ConfigError::Refused(format!(
                "{} has no [node] section, but {} shows that this home directory belongs to a \
                 cluster member. As a standalone signer it would not consult the other cosigners \
                 and could double-sign. Restore the [node] section. If the other cosigners are \
                 stopped permanently, create a new home directory with `cosigner init` and set \
                 --state-height to a height that the chain has not reached",
                file.display(),
                trace.display()
            )));
        }

        settings.apply_overrides(overrides, self.root())?;
        Ok(settings)
    }

    /// Every effective setting, in the order of the tables in `cosigner.toml`.
    pub fn effective_settings(
        &self,
        overrides: &Overrides,
    ) -> Result<Vec<EffectiveSetting>, ConfigError> {
        let file = self.cosigner_toml();
        effective_settings(&self.settings(overrides)?, &read(&file)?, &file)
    }

    /// Reads the member list. An error names the file, the line and the remedy.
    pub fn cluster(&self) -> Result<Cluster, ConfigError> {
        let file = self.cluster_toml();
        parse_cluster(&self.read(&file)?, &file)
    }

    fn read(&self, file: &Path) -> Result<Zeroizing<String>, ConfigError> {
        read_text(file).map_err(|source| match explain_denial(self.root(), file, &source) {
            Some(explanation) => ConfigError::Refused(explanation),
            None => ConfigError::from_io(file, source),
        })
    }
}

/// Reads the member list at `file`. An error names the file, the line and the remedy.
pub fn read_cluster(file: &Path) -> Result<Cluster, ConfigError> {
    parse_cluster(&read(file)?, file)
}

fn read(file: &Path) -> Result<Zeroizing<String>, ConfigError> {
    read_text(file).map_err(|source| ConfigError::from_io(file, source))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn cluster_home_without_a_node_table_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let home = Home::new(directory.path());
        let text = "[[chain]]\nid = \"c\"\nkey = { backend = \"file\", path = \"k\" }\n";
        fs::write(home.cosigner_toml(), text).unwrap();
        home.settings(&Overrides::default()).unwrap();

        fs::write(home.cluster_toml(), "").unwrap();
        let refused = home.settings(&Overrides::default());
        let text = refused.unwrap_err().to_string();
        assert!(text.contains("cosigner.toml has no [node]"), "{text}");
        assert!(
            text.contains(
                "cluster.toml shows that this home directory belongs to a cluster member"
            ),
            "{text}"
        );
    }
}
