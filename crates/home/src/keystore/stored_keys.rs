//! Opens, backs up and restores `keys/` in its stored form, which may be encrypted.

use std::path::{Path, PathBuf};

use cosigner_core::types::ChainId;
use zeroize::Zeroizing;

use super::backup_file::{BackupEntry, EntryKind};
use super::cipher::RecordCipher;
use super::generations::UNSETTLED;
use super::records::{Records, read_head};
use super::{Keystore, KeystoreError};
use crate::directory::Home;
use crate::store::{Batch, Entry, Store, StoreError};

/// Lets a process that has already read `keys/` open it again without the secret.
#[derive(Clone, Debug, Default)]
pub struct KeysCipher(Option<RecordCipher>);

/// `keys/`, opened but not yet decrypted or read.
#[derive(Debug)]
pub struct StoredKeys {
    path: PathBuf,
    store: Store,
    /// The head that says how the key is derived, if the database is encrypted.
    head: Option<Vec<u8>>,
}

impl StoredKeys {
    pub fn from_home(home: &Home) -> Result<Self, KeystoreError> {
        Self::new(&home.keys(), home.machine().open_store(&home.keys()))
    }

    pub fn open(path: &Path) -> Result<Self, KeystoreError> {
        Self::new(path, Store::open(path))
    }

    fn new(path: &Path, opened: Result<Store, StoreError>) -> Result<Self, KeystoreError> {
        let store =
            opened.map_err(|source| KeystoreError::Open { path: path.to_owned(), source })?;
        let head = read_head(&store)?;
        Ok(Self { path: path.to_owned(), store, head })
    }

    pub const fn is_encrypted(&self) -> bool {
        self.head.is_some()
    }

    /// All records as stored. Encrypted records stay encrypted, so no secret is needed.
    pub(crate) fn backup_entries(&self) -> Result<Vec<BackupEntry>, KeystoreError> {
        let entry = |(namespace, (key, value)): (String, Entry)| BackupEntry {
            kind: EntryKind::KeyRecord,
            name: [namespace.as_bytes(), &[0], &key].concat(),
            value: Zeroizing::new(value),
        };
        Ok(self.store.all_entries()?.into_iter().map(entry).collect())
    }

    /// Creates `keys/` from the records among these entries.
    pub(crate) fn restore(home: &Home, entries: &[BackupEntry]) -> Result<(), KeystoreError> {
        let mut batch = Batch::new();
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::KeyRecord) {
            let mut parts = entry.name.splitn(2, |byte| *byte == 0);
            let namespace = parts.next().and_then(|namespace| str::from_utf8(namespace).ok());
            let (namespace, key) = namespace.zip(parts.next()).ok_or_else(|| {
                KeystoreError::Invalid("the backup has a malformed record of keys/".to_owned())
            })?;
            batch = batch.put(namespace, key, &entry.value);
        }

        Ok(home.machine().create_store(&home.keys())?.commit_blocking(batch)?)
    }

    /// Whether this cosigner does not yet know everything that was signed before the key's holders
    /// changed. This needs no secret.
    pub fn is_unsettled(&self, chain: &ChainId) -> Result<bool, KeystoreError> {
        Ok(self.store.get(UNSETTLED, chain.as_str().as_bytes())?.is_some())
    }

    /// Reads the keystore with the cipher from an earlier read.
    ///
    /// Fails with [`KeystoreError::Invalid`] if the encryption has changed or a record is damaged.
    pub fn read_again(&self, cipher: &KeysCipher) -> Result<Keystore, KeystoreError> {
        Keystore::read(&self.path, Records::new(self.store.clone(), cipher.0.clone()))
    }

    /// Reads the keystore, with its secret if it is encrypted.
    ///
    /// Fails with [`KeystoreError::WrongSecret`], or with [`KeystoreError::Invalid`] if the secret
    /// is missing or unnecessary, or a record is damaged.
    pub fn read(&self, secret: Option<&[u8]>) -> Result<Keystore, KeystoreError> {
        let cipher = match (&self.head, secret) {
            (None, None) => None,
            (Some(head), Some(secret)) => {
                let cipher = RecordCipher::open(head, secret)?;
                Some(cipher.ok_or_else(|| KeystoreError::WrongSecret(self.path.clone()))?)
            }
            (Some(_), None) | (None, Some(_)) => {
                let negation = if self.is_encrypted() { "" } else { "not " };
                let path = self.path.display();
                return Err(KeystoreError::Invalid(format!("{path} is {negation}encrypted")));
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
