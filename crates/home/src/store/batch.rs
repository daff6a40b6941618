//! Changes that become durable together or not at all.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use sled::Db;

use super::StoreError;
use super::record::{self, StoredRange};

/// A list of changes, applied in order and atomically. An invalid key or value fails the commit.
#[derive(Debug, Default)]
#[must_use = "a batch does nothing until it is committed"]
pub struct Batch {
    changes: Vec<Change>,
    fault: Option<StoreError>,
}

#[derive(Debug)]
enum Change {
    /// A stored key with its sealed value, or with `None` to delete it.
    One(Vec<u8>, Option<Vec<u8>>),
    DeleteRange(StoredRange),
}

impl Batch {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn put(self, namespace: &str, key: &[u8], value: &[u8]) -> Self {
        self.with(record::key(namespace, key).and_then(|stored_key| {
            let sealed = record::seal_value(namespace, &stored_key, value)?;
            Ok(Change::One(stored_key, Some(sealed)))
        }))
    }

    /// Removes a key, if it exists.
    pub fn delete(self, namespace: &str, key: &[u8]) -> Self {
        self.with(record::key(namespace, key).map(|stored_key| Change::One(stored_key, None)))
    }

    /// Removes all keys in a range, including keys that were put earlier in this batch.
    pub fn delete_range<'k>(self, namespace: &str, keys: impl RangeBounds<&'k [u8]>) -> Self {
        self.with(record::range(namespace, keys).map(Change::DeleteRange))
    }

    #[cfg(test)]
    pub(super) fn put_sealed(self, stored_key: Vec<u8>, sealed: Vec<u8>) -> Self {
        self.with(Ok(Change::One(stored_key, Some(sealed))))
    }

    fn with(mut self, change: Result<Change, StoreError>) -> Self {
        match change {
            Ok(change) => self.changes.push(change),
            Err(error) => {
                self.fault.get_or_insert(error);
            }
        }
        self
    }

    /// Returns the batch, or the error of its first invalid change.
    pub(super) fn validate(mut self) -> Result<Self, StoreError> {
        match self.fault.take() {
            Some(fault) => Err(fault),
            None => Ok(self),
        }
    }

    /// Reduces the changes to one per key: its sealed value, or `None` to delete it. `keys_in` lists
    /// the keys of the database, which must not change meanwhile.
    pub fn outcome(
        self,
        keys_in: impl Fn(StoredRange) -> Result<Vec<Vec<u8>>, StoreError>,
    ) -> Result<BTreeMap<Vec<u8>, Option<Vec<u8>>>, StoreError> {
        let mut outcome = BTreeMap::new();
        for change in self.validate()?.changes {
            match change {
                Change::One(stored_key, sealed) => {
                    outcome.insert(stored_key, sealed);
                }
                Change::DeleteRange(range) if range.is_empty() => {}
                Change::DeleteRange(range) => {
                    for (_, value) in outcome.range_mut(range.clone()) {
                        *value = None;
                    }
                    outcome.extend(keys_in(range)?.into_iter().map(|key| (key, None)));
                }
            }
        }
        Ok(outcome)
    }

    /// Only the writer thread may call this, so that `db` does not change meanwhile.
    pub(super) fn into_sled_batch(self, db: &Db) -> Result<sled::Batch, StoreError> {
        let keys_in = |range| {
            let keys = db.range(range).keys().map(|key| key.map(|key| key.to_vec()));
            keys.collect::<Result<_, _>>().map_err(|error| StoreError::engine("read", &error))
        };

        let mut batch = sled::Batch::default();
        for (stored_key, value) in self.outcome(keys_in)? {
            match value {
                Some(sealed) => batch.insert(stored_key, sealed),
                None => batch.remove(stored_key),
            }
        }
        Ok(batch)
    }
}
