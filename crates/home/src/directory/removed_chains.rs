//! Records the chains that `chain remove` has removed, whose validators therefore do not page.
//!
//! Neither the settings nor the ledger can tell: an operator can comment out the same tables, and
//! the ledger has a removal once most cosigners have dropped a chain. This affects only the alerts.

use std::collections::BTreeSet;
use std::io;

use cosigner_core::fs::{read_text, replace_private};
use cosigner_core::types::ChainId;

use super::Home;

/// The file in `state/` that has one chain ID on each line.
const FILE_NAME: &str = "removed_chains";

impl Home {
    /// Call this before the chain is removed from the settings.
    pub fn note_removed_chain(&self, chain: &ChainId) -> io::Result<()> {
        let mut chains = self.removed_chains();
        chains.insert(chain.clone());
        self.write_removed_chains(&chains)
    }

    /// Forgets the removals of the chains that are served again, and returns the others.
    pub fn retain_removed_chains(
        &self,
        is_served: impl Fn(&ChainId) -> bool,
    ) -> io::Result<BTreeSet<ChainId>> {
        let (served, removed): (BTreeSet<_>, _) =
            self.removed_chains().into_iter().partition(is_served);
        if !served.is_empty() {
            self.write_removed_chains(&removed)?;
        }
        Ok(removed)
    }

    /// An unreadable file exempts no chain.
    fn removed_chains(&self) -> BTreeSet<ChainId> {
        let text = read_text(&self.state().join(FILE_NAME)).unwrap_or_default();
        text.lines().filter_map(|line| ChainId::new(line).ok()).collect()
    }

    fn write_removed_chains(&self, chains: &BTreeSet<ChainId>) -> io::Result<()> {
        let text: String = chains.iter().flat_map(|chain| [chain.as_str(), "\n"]).collect();
        replace_private(&self.state().join(FILE_NAME), text.as_bytes())
    }
}
