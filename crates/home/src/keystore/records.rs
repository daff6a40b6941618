//! Reads and writes the values of `keys/`, and encrypts them if the keystore is encrypted.

use std::path::Path;

use zeroize::Zeroizing;

use super::cipher::{RecordCipher, SecretKind};
use super::{KeystoreError, corruption_error};
use crate::store::{Batch, Store};

/// The namespace that holds only the plaintext head of an encrypted database.
const ENCRYPTION: &str = "encryption";
const HEAD: &[u8] = b"head";

/// The database of `keys/`. Values may be secret, so they are read and written through this type.
#[derive(Debug)]
pub(super) struct Records {
    store: Store,
    /// `None` if all values are plaintext.
    cipher: Option<RecordCipher>,
}

#[derive(PartialEq, Eq)]
pub(super) struct Record {
    pub(super) namespace: String,
    pub(super) name: Vec<u8>,
    pub(super) value: Zeroizing<Vec<u8>>,
}

/// The head of an encrypted database, which says how its key is derived.
pub(super) fn read_head(store: &Store) -> Result<Option<Vec<u8>>, KeystoreError> {
    Ok(store.get(ENCRYPTION, HEAD)?)
}

impl Records {
    pub(super) const fn new(store: Store, cipher: Option<RecordCipher>) -> Self {
        Self { store, cipher }
    }

    /// Creates an empty database, encrypted if there is a secret.
    pub(super) fn create(
        path: &Path,
        secret: Option<(&[u8], SecretKind)>,
    ) -> Result<Self, KeystoreError> {
        let encryption = secret.map(|(secret, kind)| RecordCipher::create(secret, kind));
        Self::create_with(path, encryption.transpose()?)
    }

    /// Creates an empty database with an existing cipher and its head.
    pub(super) fn create_with(
        path: &Path,
        encryption: Option<(RecordCipher, Vec<u8>)>,
    ) -> Result<Self, KeystoreError> {
        let store = Store::create(path)?;
        let Some((cipher, head)) = encryption else { return Ok(Self::new(store, None)) };
        store.commit_blocking(Batch::new().put(ENCRYPTION, HEAD, &head))?;
        Ok(Self::new(store, Some(cipher)))
    }

    /// The cipher and its head, if the database is encrypted.
    pub(super) fn encryption(&self) -> Result<Option<(RecordCipher, Vec<u8>)>, KeystoreError> {
        Ok(self.cipher.clone().zip(read_head(&self.store)?))
    }

    pub(super) fn into_store(self) -> Store {
        self.store
    }

    pub(super) fn cipher(&self) -> Option<RecordCipher> {
        self.cipher.clone()
    }

    /// Returns a decrypted value, which is wiped on drop.
    pub(super) fn get(
        &self,
        namespace: &str,
        name: &[u8],
    ) -> Result<Option<Zeroizing<Vec<u8>>>, KeystoreError> {
        let stored = self.store.get(namespace, name)?;
        stored.map(|stored| self.decrypt(namespace, name, stored)).transpose()
    }

    /// The values of all records whose names start with `prefix`.
    pub(super) fn scan(
        &self,
        namespace: &str,
        prefix: &[u8],
    ) -> Result<Vec<Zeroizing<Vec<u8>>>, KeystoreError> {
        let all = self.store.scan(namespace, prefix..)?.into_iter();
        let matching = all.take_while(|(name, _)| name.starts_with(prefix));
        matching.map(|(name, stored)| self.decrypt(namespace, &name, stored)).collect()
    }

    pub(super) fn put(
        &self,
        batch: Batch,
        namespace: &str,
        name: &[u8],
        value: &[u8],
    ) -> Result<Batch, KeystoreError> {
        let Some(cipher) = &self.cipher else { return Ok(batch.put(namespace, name, value)) };
        Ok(batch.put(namespace, name, &cipher.encrypt(&location(namespace, name), value)?))
    }

    /// Commits a batch atomically and durably.
    pub(super) fn commit(&self, batch: Batch) -> Result<(), KeystoreError> {
        Ok(self.store.commit_blocking(batch)?)
    }

    pub(super) fn everything(&self) -> Result<Vec<Record>, KeystoreError> {
        let mut all = Vec::new();
        for (namespace, (name, stored)) in self.store.all_entries()? {
            if namespace != ENCRYPTION {
                let value = self.decrypt(&namespace, &name, stored)?;
                all.push(Record { namespace, name, value });
            }
        }
        Ok(all)
    }

    fn decrypt(
        &self,
        namespace: &str,
        name: &[u8],
        stored: Vec<u8>,
    ) -> Result<Zeroizing<Vec<u8>>, KeystoreError> {
        let Some(cipher) = &self.cipher else { return Ok(Zeroizing::new(stored)) };
        let value = cipher.decrypt(&location(namespace, name), &stored);
        value.ok_or_else(|| corruption_error(Path::new("keys/"), "an encrypted record", "damaged"))
    }
}

/// The associated data that binds a value to the location where it was written. No namespace
/// contains a zero byte.
fn location(namespace: &str, name: &[u8]) -> Vec<u8> {
    [namespace.as_bytes(), &[0], name].concat()
}
