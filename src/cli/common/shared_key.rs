//! Warnings about a key that serves several chain IDs. Each ID has its own shares and watermark, but
//! the shares of any of them can sign for all.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_home::Home;

use crate::cli::warn;
use crate::types::{ChainId, Cluster, KeyId, PublicKey};
use crate::watermark;

/// The chain IDs of each key.
#[derive(Default)]
pub(in crate::cli) struct KeyUses(BTreeMap<KeyId, BTreeSet<ChainId>>);

impl KeyUses {
    /// Includes removed chains.
    pub(in crate::cli) fn from_list(list: &Cluster) -> Self {
        let mut uses = Self::default();
        list.keys().values().for_each(|key| uses.add(&key.chain, key.public_key.id()));
        uses
    }

    /// Also includes dropped keys and a standalone signer's chains, which only have watermarks.
    pub(in crate::cli) fn from_home(home: &Home) -> Self {
        let mut uses = home.cluster().map(|list| Self::from_list(&list)).unwrap_or_default();
        for stored in watermark::list(&home.watermarks()).unwrap_or_else(|error| vec![Err(error)]) {
            match stored {
                Ok(stored) => uses.add(&stored.chain, stored.key),
                Err(error) => {
                    warn(&[format!("cannot check for chains with the same key: {error}")])
                }
            }
        }
        uses
    }

    fn add(&mut self, chain: &ChainId, key: KeyId) {
        self.0.entry(key).or_default().insert(chain.clone());
    }

    /// Warns of new chains that reuse a key, because the operator may have picked the wrong file.
    pub(in crate::cli) fn warn_of_additions<'k>(
        mut self,
        added: impl IntoIterator<Item = (&'k ChainId, &'k PublicKey)>,
    ) {
        for (chain, key) in added {
            let key = key.id();
            if !self.0.get(&key).is_some_and(|chains| chains.contains(chain)) {
                self.warn(chain, key, "Check that this is the key that you meant to add");
                self.add(chain, key);
            }
        }
    }

    /// Warns that another signer is getting a key that is still in use here.
    pub(in crate::cli) fn warn_of_export(&self, chain: &ChainId, key: KeyId) {
        let consequence = format!(
            "This exports only {chain}. The next signer must not sign for a chain that stays here"
        );
        self.warn(chain, key, &consequence);
    }

    /// Names the chains that keep their shares in a reshare of `only`, or else of all split keys.
    pub(in crate::cli) fn warn_of_old_shares(mut self, list: &Cluster, only: Option<&ChainId>) {
        let split = list.keys().values().filter(|key| key.threshold.is_some());
        let mut reshared = BTreeMap::new();
        for key in split.filter(|key| only.is_none_or(|only| *only == key.chain)) {
            self.0.entry(key.public_key.id()).or_default().remove(&key.chain);
            reshared.insert(key.public_key.id(), &key.chain);
        }

        for (key, chain) in reshared {
            let consequence = format!(
                "Except for {chain}, they keep their old shares, which can still sign with it. See \
                 \"Use one key for several chains\" in docs/chains.md"
            );
            self.warn(chain, key, &consequence);
        }
    }

    /// Warns if other chains have the key of `chain`. `consequence` ends the warning.
    pub(in crate::cli) fn warn(&self, chain: &ChainId, key: KeyId, consequence: &str) {
        let others = self.0.get(&key).into_iter().flatten().filter(|other| *other != chain);
        let others = Vec::from_iter(others.map(ChainId::as_str)).join(", ");
        if !others.is_empty() {
            warn(&[format!("chains {others} and {chain} have the same key. {consequence}")]);
        }
    }
}
