//! Reads what a home directory knows about cluster recoveries, and applies it to an added key.
//!
//! The watermarks record a recovery, but a backup contains none of them. `recovery.json` therefore
//! repeats its ID. The rules are in [`cosigner_core::added_key`].

use std::io::{self, ErrorKind};

use cosigner_core::added_key::{AddedBy, Admission, KnownRecovery, NewKey, admit, latest_recovery};
use cosigner_core::fs::{read_text, replace_private};
use cosigner_core::types::{ChainId, KeyId};
use cosigner_core::watermark::{FileError, Stored, list};
use serde::{Deserialize, Serialize};

use super::AdditionError;
use crate::directory::Home;
use crate::load::LoadError;

#[derive(Serialize, Deserialize)]
struct RecoveryFile {
    id: u64,
}

/// A key that is being added to a home directory.
#[derive(Clone, Copy)]
pub struct Arrival<'a> {
    pub chain: &'a ChainId,
    pub key: KeyId,
    pub by: AddedBy,
    /// In a rename, the previous chain ID.
    pub renamed_from: Option<&'a ChainId>,
    /// Whether the cosigner is running, and has finished its state recovery.
    pub is_proven: bool,
}

impl<'a> Arrival<'a> {
    /// A key that is added to a running cosigner.
    pub const fn running(chain: &'a ChainId, key: KeyId, by: AddedBy) -> Self {
        Self { chain, key, by, renamed_from: None, is_proven: true }
    }

    /// Applies [`admit`] to a home directory. Writes nothing.
    pub fn admit(self, home: &Home) -> Result<Admission, AdditionError> {
        let Self { chain, key, by, renamed_from, is_proven } = self;
        let files = list(&home.watermarks())?;
        let record = |chain: &ChainId| {
            let mut readable = files.iter().flatten();
            readable.find(|file| file.chain == *chain && file.key == key).map(|file| &file.record)
        };
        let (own, renamed) = (record(chain), renamed_from.and_then(record));

        let admission = if home.cluster_toml().exists() {
            let cluster = home.cluster().map_err(LoadError::Config)?;
            let is_listed = cluster.keys().get(chain).is_some_and(|it| it.public_key.id() == key);
            admit(NewKey { by, own, renamed, is_listed, is_proven }, &recovery_in(home, &files))
        } else {
            // A standalone signer has neither cluster recoveries nor peers.
            let key = NewKey { by, own, renamed, is_listed: false, is_proven: true };
            admit(key, &KnownRecovery::Never)
        };
        admission.map_err(|error| AdditionError::Origin(chain.clone(), error))
    }
}

/// Stores the recovery that the readable watermarks show, unless `recovery.json` has it.
pub fn store_recovery(home: &Home) -> io::Result<()> {
    match id_in_watermarks(home) {
        Some(id) if read(home).ok() != Some(Some(id)) => {
            replace_private(&home.recovery_json(), &serde_json::to_vec(&RecoveryFile { id })?)
        }
        _ => Ok(()),
    }
}

/// The highest recovery ID that any readable file of a home directory shows.
pub fn highest_recovery_id(home: &Home) -> Option<u64> {
    id_in_watermarks(home).max(read(home).ok().flatten())
}

fn id_in_watermarks(home: &Home) -> Option<u64> {
    let files = list(&home.watermarks()).unwrap_or_default();
    latest_recovery(files.iter().flatten().map(|file| &file.record), 1)
}

fn recovery_in(home: &Home, files: &[Result<Stored, FileError>]) -> KnownRecovery {
    if let Some(error) = files.iter().find_map(|file| file.as_ref().err()) {
        return KnownRecovery::Unreadable(error.to_string());
    }
    let records = files.iter().flatten().map(|file| &file.record);
    match read(home) {
        Ok(stored) => KnownRecovery::from_records(records, stored),
        Err(error) => {
            KnownRecovery::Unreadable(format!("{}: {error}", home.recovery_json().display()))
        }
    }
}

fn read(home: &Home) -> io::Result<Option<u64>> {
    match read_text(&home.recovery_json()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => Ok(Some(serde_json::from_str::<RecoveryFile>(&text?)?.id)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use cosigner_core::added_key::lost_key;
    use cosigner_core::types::UnixMillis;
    use cosigner_core::watermark::{WatermarkFile, file_name};

    use super::*;

    #[test]
    fn recovery_outlives_the_watermarks_and_an_unreadable_file_hides_none() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::new(dir.path());
        let (chain, key) = (ChainId::new("c").unwrap(), KeyId::from_bytes([7; 32]));
        let known = || recovery_in(&home, &list(&home.watermarks()).unwrap());
        fs::create_dir_all(home.watermarks()).unwrap();
        let record = lost_key(9, UnixMillis(1));
        WatermarkFile::create(&home.watermarks(), &chain, &key, &record).unwrap();
        assert_eq!(known(), KnownRecovery::Latest(9));

        fs::write(home.recovery_json(), "{").unwrap();
        assert!(matches!(known(), KnownRecovery::Unreadable(_)));
        store_recovery(&home).unwrap();

        let watermark = home.watermarks().join(file_name(&chain, &key));
        fs::write(&watermark, "damaged").unwrap();
        assert!(matches!(known(), KnownRecovery::Unreadable(_)));

        fs::remove_file(watermark).unwrap();
        store_recovery(&home).unwrap();
        assert_eq!(known(), KnownRecovery::Latest(9));
    }
}
