//! Reads all watermark files of a home, including those of chains that it does not serve.

use std::collections::BTreeMap;
use std::path::Path;

use cosigner_core::recovery::UnconfiguredChain;
use cosigner_core::state_current::{INCARNATIONS, WriteCounts};
use tracing::warn;

use super::now;
use crate::home::LoadedChain;
use crate::types::{ChainId, KeyId};
use crate::watermark::{FileError, Stored, list, sequence_at};

/// The length of [`Stored::file_name`]. Other files are no watermarks, and a boot record may have no room for their names.
const NAME_BYTES: usize = 43;

pub(super) type Keys = BTreeMap<ChainId, KeyId>;

pub(super) fn keys_of(chains: &BTreeMap<ChainId, LoadedChain>) -> Keys {
    chains.iter().map(|(id, chain)| (id.clone(), chain.public_key.id())).collect()
}

/// The watermark files in a directory.
#[derive(Default)]
pub(super) struct Inventory {
    pub(super) readable: Vec<Stored>,
    damaged: Vec<FileError>,
}

impl Inventory {
    pub(super) fn read(dir: &Path) -> Result<Self, FileError> {
        let mut inventory = Self::default();
        for file in list(dir)? {
            match file {
                Ok(stored) => inventory.readable.push(stored),
                Err(why) => {
                    warn!(%why, "a watermark file cannot be read");
                    inventory.damaged.push(why);
                }
            }
        }
        Ok(inventory)
    }

    pub(super) const fn has_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// The write count of each readable file, and that of a member's incarnation records.
    pub(super) fn counts(&self, incarnations: u64) -> WriteCounts {
        let files = self.readable.iter().map(|file| (file.file_name(), file.seq));
        files.chain([(INCARNATIONS.to_owned(), incarnations)]).collect()
    }

    /// For each file that cannot be read, a count above that of every earlier copy.
    pub(super) fn counts_of_damaged(&self) -> WriteCounts {
        let names = self.damaged.iter().filter_map(|why| why.path.file_name()?.to_str());
        let names = names.filter(|name| name.len() == NAME_BYTES);
        names.map(|name| (name.to_owned(), sequence_at(now()))).collect()
    }

    /// The readable files of all other keys than these.
    pub(super) fn unconfigured_chains(&self, served: &Keys) -> Vec<UnconfiguredChain> {
        let others = self.readable.iter().filter(|file| served.get(&file.chain) != Some(&file.key));
        others
            .cloned()
            .map(|Stored { chain, key, record, .. }| UnconfiguredChain { chain, key, record })
            .collect()
    }
}
