//! `keys/` on the disk, which may be encrypted.

use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::backup_file::{BackupEntry, EntryKind};
use super::cipher::RecordCipher;
use super::generations::UNSETTLED;
use super::records::{Records, read_head};
use super::{Keystore, KeystoreError};
use crate::store::{Batch, Entry, Store};
use crate::types::ChainId;

/// Opens `keys/` again in the process that has read it, without its secret.
#[derive(Clone, Debug, Default)]
pub struct KeysCipher(Option<RecordCipher>);

/// `keys/`, open, but not read yet.
#[derive(Debug)]
pub struct StoredKeys {
    path: PathBuf,
    store: Store,
    /// If it is encrypted, what it says about its key.
    head: Option<Vec<u8>>,
}

impl StoredKeys {
    pub fn open(path: &Path) -> Result<Self, KeystoreError> {
        let store = Store::open(path)
            .map_err(|source| KeystoreError::Open { path: path.to_owned(), source })?;
        let head = read_head(&store)?;
        Ok(Self { path: path.to_owned(), store, head })
    }

    pub const fn is_encrypted(&self) -> bool {
        self.head.is_some()
    }

    /// All records as they are stored. Encrypted ones stay so, and no secret is needed.
    pub fn backup_entries(&self) -> Result<Vec<BackupEntry>, KeystoreError> {
        let entry = |(namespace, (key, value)): (String, Entry)| BackupEntry {
            kind: EntryKind::KeyRecord,
            name: [namespace.as_bytes(), &[0], &key].concat(),
            value: Zeroizing::new(value),
        };
        Ok(self.store.everything()?.into_iter().map(entry).collect())
    }

    /// Creates `keys/` from the records among these entries.
    pub fn restore(path: &Path, entries: &[BackupEntry]) -> Result<(), KeystoreError> {
        let mut batch = Batch::new();
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::KeyRecord) {
            let mut parts = entry.name.splitn(2, |byte| *byte == 0);
            let namespace = parts.next().and_then(|namespace| str::from_utf8(namespace).ok());
            let (namespace, key) = namespace.zip(parts.next()).ok_or_else(|| {
                KeystoreError::Unfit("the backup has a malformed record of keys/".to_owned())
            })?;
            batch = batch.put(namespace, key, &entry.value);
        }
        Ok(Store::create(path)?.commit_blocking(batch)?)
    }

    /// Whether this member does not know yet all that was signed before the holders of a key changed. Needs no secret.
    pub fn is_unsettled(&self, chain: &ChainId) -> Result<bool, KeystoreError> {
        Ok(self.store.get(UNSETTLED, chain.as_str().as_bytes())?.is_some())
    }

    /// Reads it once more.
    /// Fails with [`KeystoreError::Unfit`] if it is not encrypted as it was, or something is damaged.
    pub fn read_again(&self, cipher: &KeysCipher) -> Result<Keystore, KeystoreError> {
        Keystore::read(&self.path, Records::new(self.store.clone(), cipher.0.clone()))
    }

    /// Reads it, with its secret if it is encrypted.
    /// Fails with [`KeystoreError::WrongSecret`], or [`KeystoreError::Unfit`] if a secret is missing or not needed, or
    /// something is damaged.
    pub fn read(&self, secret: Option<&[u8]>) -> Result<Keystore, KeystoreError> {
        let cipher = match (&self.head, secret) {
            (None, None) => None,
            (Some(head), Some(secret)) => {
                let cipher = RecordCipher::open(head, secret)?;
                Some(cipher.ok_or_else(|| KeystoreError::WrongSecret(self.path.clone()))?)
            }
            (Some(_), None) | (None, Some(_)) => {
                let how = if self.is_encrypted() { "" } else { "not " };
                let path = self.path.display();
                return Err(KeystoreError::Unfit(format!("{path} is {how}encrypted")));
            }
        };
        Keystore::read(&self.path, Records::new(self.store.clone(), cipher))
    }
}

impl Keystore {
    pub fn cipher(&self) -> KeysCipher {
        KeysCipher(self.records.cipher())
    }
}
