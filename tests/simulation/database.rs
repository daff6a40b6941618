//! Stands in for sled: an ordered map in one file, so that an image of a home directory includes
//! it. A commit is one atomic write.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use cosigner::fs::announce_write;
use cosigner_home::store::{Batch, CommitCallback, Database, Entries, StoreError, StoredRange};

use super::image::write_private;

const FILE_NAME: &str = "entries";

pub struct FileDatabase {
    file: PathBuf,
    entries: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
    is_disk_full: Arc<AtomicBool>,
    /// After a failed write, every later one fails too.
    has_failed: AtomicBool,
}

impl FileDatabase {
    pub fn create(dir: &Path) -> Result<(), StoreError> {
        announce_write(dir);
        let created = DirBuilder::new().mode(0o700).create(dir);
        created.map_err(|error| StoreError::Invalid(error.to_string()))?;
        write_private(&dir.join(FILE_NAME), &[]);
        Ok(())
    }

    pub fn open(dir: &Path, is_disk_full: &Arc<AtomicBool>) -> Result<Self, StoreError> {
        let file = dir.join(FILE_NAME);
        let content = fs::read(&file).map_err(|error| StoreError::Invalid(error.to_string()))?;

        let mut rest = content.as_slice();
        let mut field = || {
            let (length, tail) = rest.split_first_chunk()?;
            let field;
            (field, rest) = tail.split_at(usize::from_le_bytes(*length));
            Some(field.to_vec())
        };
        let entries = Mutex::new(std::iter::from_fn(|| field().zip(field())).collect());

        let is_disk_full = Arc::clone(is_disk_full);
        Ok(Self { file, entries, is_disk_full, has_failed: AtomicBool::new(false) })
    }

    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        announce_write(&self.file);
        self.has_failed.fetch_or(self.is_disk_full.load(Ordering::Relaxed), Ordering::Relaxed);
        if self.has_failed.load(Ordering::Relaxed) {
            return Err(StoreError::Full { doing: "write" });
        }

        let mut entries = self.entries.lock().unwrap();
        let keys_in = |range| Ok(entries.range(range).map(|(key, _)| Vec::clone(key)).collect());
        for (key, value) in batch.outcome(keys_in)? {
            match value {
                Some(value) => entries.insert(key, value),
                None => entries.remove(&key),
            };
        }

        let mut content = Vec::new();
        for field in entries.iter().flat_map(|(key, value)| [key, value]) {
            content.extend_from_slice(&field.len().to_le_bytes());
            content.extend_from_slice(field);
        }
        write_private(&self.file, &content);
        Ok(())
    }
}

impl Database for FileDatabase {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.entries.lock().unwrap().get(key).cloned())
    }

    fn entries(&self, range: Option<StoredRange>) -> Result<Entries<'_>, StoreError> {
        let entries = self.entries.lock().unwrap();
        let found =
            entries.iter().filter(|(key, _)| range.as_ref().is_none_or(|it| it.contains(*key)));
        let found: Vec<_> = found.map(|(key, value)| Ok((key.clone(), value.clone()))).collect();
        Ok(Box::new(found.into_iter()))
    }

    fn submit(&self, batch: Batch, callback: CommitCallback) -> Result<(), StoreError> {
        callback(self.commit(batch));
        Ok(())
    }

    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
