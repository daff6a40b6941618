//! The watermark files of a home as a start finds them, also those of chains that it does not serve.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use tracing::{info, warn};

use super::clock::wall;
use super::error::{KeepError, NodeError};
use crate::home::LoadedChain;
use crate::signing::UnconfiguredChain;
use crate::types::{ChainId, KeyId};
use crate::watermark::{self, Event, WatermarkFile, transition};
use cosigner_core::state_current::INCARNATIONS;

/// The length of [`watermark::file_name`]. Other files are no watermarks, and a boot record may have no room for their names.
const NAME_BYTES: usize = 43;

/// The watermark files of a home, by name.
pub(super) struct Files {
    whole: Vec<watermark::Stored>,
    /// Whether some file cannot be read.
    pub(super) has_damaged: bool,
}

impl Files {
    pub(super) fn read(dir: &Path) -> Result<Self, watermark::FileError> {
        let (whole, damaged): (Vec<_>, Vec<_>) =
            watermark::list(dir)?.into_iter().partition(Result::is_ok);
        let has_damaged = !damaged.is_empty();
        for why in damaged.into_iter().filter_map(Result::err) {
            warn!(%why, "a watermark file cannot be read");
        }
        Ok(Self { whole: whole.into_iter().filter_map(Result::ok).collect(), has_damaged })
    }

    /// The sequence number of each file and of the incarnation records.
    pub(super) fn sequences(&self, incarnations: u64) -> BTreeMap<String, u64> {
        let files =
            self.whole.iter().map(|file| (watermark::file_name(&file.chain, &file.key), file.seq));
        files.chain([(INCARNATIONS.to_owned(), incarnations)]).collect()
    }

    pub(super) fn unconfigured_chains(
        self,
        chains: &BTreeMap<ChainId, LoadedChain>,
    ) -> Vec<UnconfiguredChain> {
        let configured = |file: &watermark::Stored| {
            chains.get(&file.chain).is_some_and(|chain| chain.public_key.id() == file.key)
        };
        let unconfigured_chains = self.whole.into_iter().filter(|file| !configured(file));
        unconfigured_chains
            .map(|watermark::Stored { chain, key, record, .. }| UnconfiguredChain {
                chain,
                key,
                record,
            })
            .collect()
    }
}

/// The files that cannot be read, each with a count of writes above that of every copy from before.
pub(super) fn unreadable(dir: &Path) -> Result<BTreeMap<String, u64>, watermark::FileError> {
    let unreadable = watermark::list(dir)?.into_iter().filter_map(Result::err);
    let names = unreadable.filter_map(|why| Some(why.path.file_name()?.to_str()?.to_owned()));
    let names = names.filter(|name| name.len() == NAME_BYTES);
    Ok(names.map(|name| (name, watermark::sequence_at(wall()))).collect())
}

/// The files that [`hand_over`] will mark.
pub(super) fn to_hand_over<'f>(
    unserved: &BTreeSet<(ChainId, KeyId)>,
    files: &'f mut [UnconfiguredChain],
) -> impl Iterator<Item = &'f mut UnconfiguredChain> {
    files.iter_mut().filter(|file| {
        unserved.contains(&(file.chain.clone(), file.key)) && file.record.state().is_active()
    })
}

/// Chains that were ever served, and are not in the settings any more, count as handed over to another signer: they sign again
/// only after somebody has told what was signed since. `older` are files that have gone back in time, and have to look like it.
pub(super) fn hand_over(
    watermarks: &Path,
    unserved: &BTreeSet<(ChainId, KeyId)>,
    files: &mut [UnconfiguredChain],
    older: &BTreeSet<String>,
) -> Result<(), NodeError> {
    for file in to_hand_over(unserved, files) {
        info!(chain = %file.chain, "not in cosigner.toml: counts as handed over to another signer");
        let read = WatermarkFile::read(watermarks, &file.chain, &file.key)?;
        // Above every copy of this file from before.
        let begun = match older.contains(&watermark::file_name(&file.chain, &file.key)) {
            true => read.begin(),
            false => read.begin_after(wall()),
        };
        let (mut open, record, _) = begun?;
        let next = transition(Some(&record), Event::LeaveOut, wall()).map_err(KeepError::from)?;
        open.commit(&next)?;
        file.record = open.record().clone();
    }
    Ok(())
}
