//! A real home directory on a simulated machine, and what the simulation reads from it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use cosigner::types::{CertificatePin, ChainId, Cluster, ClusterKey, KeyId, MemberId, SetupHash};
use cosigner::watermark::{self, SLOT_BYTES, Stored, file_name};
use cosigner_engine::custody::Generation;
use cosigner_home::config::{with_tables, without_chain};
use cosigner_home::keystore::StoredKeys;
use cosigner_home::load::generation_of;

use super::image::{Image, write_private};
use super::keys::{InitialKey, chain, identity};
use super::machine::Machine;
use super::rollbacks::DiskHistory;
use super::setup::chain_table;

pub struct Home {
    pub member: MemberId,
    pub dir: cosigner_home::Home,
    pub history: DiskHistory,
    /// The machine's first certificate.
    pub identity: CertificatePin,
    /// Oldest first.
    pub backups: Vec<Backup>,
    key: KeyId,
    /// The text of `cluster.toml` when it was last parsed, with the result.
    parsed: RefCell<Option<(Vec<u8>, Rc<Cluster>)>>,
}

/// An image of a home directory, with what the simulation knows about it.
#[derive(Clone)]
pub struct DiskCopy {
    pub image: Image,
    pub history: DiskHistory,
}

#[derive(Clone)]
pub struct Backup {
    /// The file that `cosigner backup` writes.
    pub file: Arc<Vec<u8>>,
    /// The generation of each share, with its threshold. A whole key has no generation.
    pub keys: Vec<(Option<Generation>, usize)>,
}

impl Home {
    pub fn new(member: MemberId, machine: &Arc<Machine>, root: PathBuf, key: KeyId) -> Self {
        let dir = cosigner_home::Home::on(machine.clone(), root);
        let (history, backups, parsed) = Default::default();
        Self { member, dir, history, identity: identity(member).pin(), backups, key, parsed }
    }

    pub fn copy(&self) -> DiskCopy {
        DiskCopy { image: Image::from_directory(self.dir.root()), history: self.history }
    }

    /// Rolls the directory back. No process may be running on it.
    pub fn restore(&mut self, copy: &DiskCopy) {
        copy.image.write_to(&self.dir);
        self.history = copy.history;
    }

    /// Corrupts one of the watermark's two slots.
    pub fn damage(&self, slot: usize) {
        let path = self.dir.watermarks().join(file_name(chain(), &self.key));
        if let Ok(mut content) = fs::read(&path) {
            content[slot * SLOT_BYTES..][..512].fill(0xa5);
            write_private(&path, &content);
        }
    }

    /// Reads the first chain's watermark file.
    pub fn watermark(&self) -> Option<Stored> {
        self.watermark_of(chain())
    }

    /// Returns `None` if the file is missing or unreadable.
    pub fn watermark_of(&self, chain: &ChainId) -> Option<Stored> {
        watermark::peek(&self.dir.watermarks(), chain, &self.key).ok()
    }

    /// The member list, which a standalone signer does not have.
    pub fn cluster(&self) -> Option<Rc<Cluster>> {
        let text = fs::read(self.dir.cluster_toml()).ok()?;
        let mut parsed = self.parsed.borrow_mut();
        if parsed.as_ref().is_none_or(|(known, _)| *known != text) {
            *parsed = Some((text, Rc::new(self.dir.cluster().unwrap())));
        }
        parsed.as_ref().map(|(_, cluster)| Rc::clone(cluster))
    }

    /// The active generation of shares, according to the member list.
    pub fn active_generation(&self) -> Option<Generation> {
        generation_of(&*self.cluster()?, chain())
    }

    /// The threshold of the shares with this setup, if the member list has them as the active ones.
    pub fn threshold_of(&self, setup: SetupHash) -> Option<usize> {
        self.active_generation().filter(|generation| generation.setup == setup)?;
        Some(self.cluster()?.keys().get(chain())?.threshold?.t().into())
    }

    /// The members that have a share, according to the member list.
    pub fn holders(&self) -> Vec<MemberId> {
        let holders = |list: Rc<Cluster>| {
            Some(list.keys().get(chain())?.verifying_shares.keys().copied().collect())
        };
        self.cluster().and_then(holders).unwrap_or_default()
    }

    /// Whether the member list has a key for the chain, and the keystore has any share that it needs.
    pub fn has_key(&self, chain: &ChainId) -> bool {
        let list = self.cluster().unwrap();
        let has_share = || {
            StoredKeys::from_home(&self.dir)
                .unwrap()
                .read(None)
                .unwrap()
                .keys(&list, [chain])
                .is_ok()
        };
        list.keys().get(chain).is_some_and(|key| key.threshold.is_none() || has_share())
    }

    /// The chains for which [`Self::has_key`] holds, with their generations and thresholds.
    pub fn keys(&self) -> BTreeMap<ChainId, (Option<Generation>, usize)> {
        let list = self.cluster().unwrap();
        let held = list.keys().iter().filter(|(chain, _)| self.has_key(chain));
        let describe = |(chain, key): (&ChainId, &ClusterKey)| {
            let threshold = key.threshold.map_or(list.members().len() / 2 + 1, |it| it.t().into());
            (chain.clone(), (generation_of(&list, chain), threshold))
        };
        held.map(describe).collect()
    }

    /// Whether the settings have a chain, although the member no longer has a share of it.
    pub fn has_left(&self) -> bool {
        let has_left = |key: &ClusterKey| {
            key.threshold.is_some()
                && !key.verifying_shares.contains_key(&self.member)
                && self.is_configured(&key.chain)
        };
        self.cluster().is_some_and(|list| list.keys().values().any(has_left))
    }

    pub fn delete_watermark(&self, chain: &ChainId) -> bool {
        fs::remove_file(self.dir.watermarks().join(file_name(chain, &self.key))).is_ok()
    }

    /// Whether `cosigner.toml` lists the first chain, so that the next start serves it.
    pub fn is_chain_configured(&self) -> bool {
        self.is_configured(chain())
    }

    pub fn is_configured(&self, chain: &ChainId) -> bool {
        self.dir.settings_text().unwrap().contains(&format!("\nid = \"{chain}\""))
    }

    pub fn remove_chain(&self, chain: &ChainId) {
        let text = without_chain(&self.dir.settings_text().unwrap(), chain).unwrap();
        write_private(&self.dir.cosigner_toml(), text.as_bytes());
    }

    /// Appends a chain's table to `cosigner.toml`, unless it is there.
    pub fn add_chain(&self, chain: &ChainId, key: &InitialKey) {
        if !self.is_configured(chain) {
            let text = with_tables(&self.dir.settings_text().unwrap(), &chain_table(chain, key));
            write_private(&self.dir.cosigner_toml(), text.as_bytes());
        }
    }
}
