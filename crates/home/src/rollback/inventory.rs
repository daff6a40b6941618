//! Reads all watermark files of a home, including those of chains that it does not sign for.
//!
//! A rollback is detected by comparing the files' write counts (their sequence numbers) with those
//! in the [boot record](cosigner_core::watermark::BootRecord).

use std::collections::BTreeMap;
use std::path::Path;

use cosigner_core::recovery::UnservedWatermark;
use cosigner_core::state_current::{INCARNATIONS, WriteCounts};
use cosigner_core::types::{ChainId, KeyId, UnixMillis};
use cosigner_core::watermark::{FileError, Stored, list, sequence_at};
use cosigner_engine::log::warn;

use crate::load::LoadedChain;

/// The length of [`Stored::file_name`]. Files with other names are not watermarks, and their names
/// may not fit in a boot record.
const FILE_NAME_BYTES: usize = 43;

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
                Err(error) => {
                    warn!(why = %error, "a watermark file cannot be read");
                    inventory.damaged.push(error);
                }
            }
        }
        Ok(inventory)
    }

    pub(super) const fn has_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// The write count of each readable file, plus the given count for the incarnation records (a
    /// cluster member's rollback state in its database). A standalone signer passes 0.
    pub(super) fn counts(&self, incarnation_write_count: u64) -> WriteCounts {
        let files = self.readable.iter().map(|file| (file.file_name(), file.seq));
        files.chain([(INCARNATIONS.to_owned(), incarnation_write_count)]).collect()
    }

    /// For each unreadable file, a write count that is higher than in any earlier copy.
    pub(super) fn counts_of_damaged(&self, now: UnixMillis) -> WriteCounts {
        let names = self.damaged.iter().filter_map(|error| error.path.file_name()?.to_str());
        let names = names.filter(|name| name.len() == FILE_NAME_BYTES);
        names.map(|name| (name.to_owned(), sequence_at(now))).collect()
    }

    /// The readable files of all keys that are not in `configured`.
    pub(super) fn unconfigured_chains(&self, configured: &Keys) -> Vec<UnservedWatermark> {
        let others =
            self.readable.iter().filter(|file| configured.get(&file.chain) != Some(&file.key));
        others
            .cloned()
            .map(|Stored { chain, key, record, .. }| UnservedWatermark { chain, key, record })
            .collect()
    }
}
