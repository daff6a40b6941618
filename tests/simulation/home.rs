//! A real home directory on a simulated machine, and what the simulation reads from it.

use std::cell::RefCell;
use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use cosigner::types::{Cluster, KeyId, MemberId};
use cosigner::watermark::{self, Opened, Record, SLOT_BYTES, Stored, WatermarkFile, file_name};
use cosigner_engine::custody::Generation;
use cosigner_home::config::{with_tables, without_chain};
use cosigner_home::load::generation_of;

use super::image::{Image, write_private};
use super::keys::chain;
use super::machine::Machine;
use super::rollbacks::DiskHistory;

/// Stands for the files of a renamed chain, for which no engine signs.
const RENAME_MARKER: &str = "renamed";

pub struct Home {
    pub member: MemberId,
    pub dir: cosigner_home::Home,
    pub history: DiskHistory,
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

impl Home {
    pub fn new(member: MemberId, machine: &Arc<Machine>, root: PathBuf, key: KeyId) -> Self {
        let dir = cosigner_home::Home::on(machine.clone(), root);
        Self { member, dir, history: DiskHistory::default(), key, parsed: RefCell::default() }
    }

    pub fn copy(&self) -> DiskCopy {
        DiskCopy { image: Image::of(self.dir.root()), history: self.history }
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

    /// Reads the watermark file. Returns `None` if it is missing or unreadable.
    pub fn watermark(&self) -> Option<Stored> {
        watermark::peek(&self.dir.watermarks(), chain(), &self.key).ok()
    }

    /// Whatever can be read of the watermark, while no process has it open.
    pub fn readable_record(&self) -> Option<Record> {
        match WatermarkFile::open_for_recovery(&self.dir.watermarks(), chain(), &self.key).ok()? {
            Opened::Whole(file) => Some(file.record().clone()),
            Opened::Damaged { best, .. } => best,
        }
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

    /// The members that have a share, according to the member list.
    pub fn holders(&self) -> Vec<MemberId> {
        let holders = |list: Rc<Cluster>| {
            Some(list.keys().get(chain())?.verifying_shares.keys().copied().collect())
        };
        self.cluster().and_then(holders).unwrap_or_default()
    }

    /// Whether the settings have the chain, although the member no longer has a share of it.
    pub fn has_left(&self) -> bool {
        let holders = self.holders();
        self.is_chain_configured() && !holders.is_empty() && !holders.contains(&self.member)
    }

    /// Whether `cosigner.toml` lists the chain, so that the next start serves it.
    pub fn is_chain_configured(&self) -> bool {
        self.dir.settings_text().unwrap().contains(&format!("\nid = \"{}\"", chain()))
    }

    pub fn remove_chain(&self) {
        let text = without_chain(&self.dir.settings_text().unwrap(), chain()).unwrap();
        write_private(&self.dir.cosigner_toml(), text.as_bytes());
    }

    /// Appends the chain's table to `cosigner.toml`, unless it is there.
    pub fn add_chain(&self, table: &str) {
        if !self.is_chain_configured() {
            let text = with_tables(&self.dir.settings_text().unwrap(), table);
            write_private(&self.dir.cosigner_toml(), text.as_bytes());
        }
    }

    /// Whether `chain rename` has added a second chain ID.
    pub fn has_new_id(&self) -> bool {
        self.dir.root().join(RENAME_MARKER).exists()
    }

    pub fn add_new_id(&self) {
        write_private(&self.dir.root().join(RENAME_MARKER), &[]);
    }
}
