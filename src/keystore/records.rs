//! The one way to the values of `keys/`, which may be encrypted.

use std::path::Path;

use zeroize::Zeroizing;

use super::cipher::{RecordCipher, SecretKind};
use super::{KeystoreError, lost};
use crate::store::{Batch, Store};

/// Has the head of an encrypted database, in clear, and nothing else.
const ENCRYPTION: &str = "encryption";
const HEAD: &[u8] = b"head";

/// The database of `keys/`. Everything in it is read and written here, since it may be secret.
#[derive(Debug)]
pub(super) struct Records {
    store: Store,
    /// `None` if all values are in clear.
    cipher: Option<RecordCipher>,
}

#[derive(PartialEq, Eq)]
pub(super) struct Record {
    pub(super) namespace: String,
    pub(super) name: Vec<u8>,
    pub(super) value: Zeroizing<Vec<u8>>,
}

/// What an encrypted database says about its key.
pub(super) fn read_head(store: &Store) -> Result<Option<Vec<u8>>, KeystoreError> {
    Ok(store.get(ENCRYPTION, HEAD)?)
}

impl Records {
    pub(super) const fn new(store: Store, cipher: Option<RecordCipher>) -> Self {
        Self { store, cipher }
    }

    /// Makes an empty database, encrypted if there is a secret.
    pub(super) fn create(
        path: &Path,
        secret: Option<(&[u8], SecretKind)>,
    ) -> Result<Self, KeystoreError> {
        Self::create_with(path, secret.map(|it| RecordCipher::create(it.0, it.1)).transpose()?)
    }

    /// The same with a key and its head.
    pub(super) fn create_with(
        path: &Path,
        encryption: Option<(RecordCipher, Vec<u8>)>,
    ) -> Result<Self, KeystoreError> {
        let store = Store::create(path)?;
        let Some((cipher, head)) = encryption else { return Ok(Self::new(store, None)) };
        store.commit_blocking(Batch::new().put(ENCRYPTION, HEAD, &head))?;
        Ok(Self::new(store, Some(cipher)))
    }

    /// The key of the values, and its head.
    pub(super) fn encryption(&self) -> Result<Option<(RecordCipher, Vec<u8>)>, KeystoreError> {
        Ok(self.cipher.clone().zip(read_head(&self.store)?))
    }

    pub(super) fn cipher(&self) -> Option<RecordCipher> {
        self.cipher.clone()
    }

    /// The value of a key, wiped when dropped.
    pub(super) fn get(
        &self,
        namespace: &str,
        name: &[u8],
    ) -> Result<Option<Zeroizing<Vec<u8>>>, KeystoreError> {
        let stored = self.store.get(namespace, name)?;
        stored.map(|stored| self.opened(namespace, name, stored)).transpose()
    }

    /// The values of all keys that begin so.
    pub(super) fn scan(
        &self,
        namespace: &str,
        prefix: &[u8],
    ) -> Result<Vec<Zeroizing<Vec<u8>>>, KeystoreError> {
        let all = self.store.scan(namespace, prefix..)?.into_iter();
        let alike = all.take_while(|(name, _)| name.starts_with(prefix));
        alike.map(|(name, stored)| self.opened(namespace, &name, stored)).collect()
    }

    pub(super) fn put(
        &self,
        batch: Batch,
        namespace: &str,
        name: &[u8],
        value: &[u8],
    ) -> Result<Batch, KeystoreError> {
        let Some(cipher) = &self.cipher else { return Ok(batch.put(namespace, name, value)) };
        Ok(batch.put(namespace, name, &cipher.encrypt(&place(namespace, name), value)?))
    }

    /// Makes a batch durable, all of it or nothing.
    pub(super) fn commit(&self, batch: Batch) -> Result<(), KeystoreError> {
        Ok(self.store.commit_blocking(batch)?)
    }

    pub(super) fn everything(&self) -> Result<Vec<Record>, KeystoreError> {
        let mut all = Vec::new();
        for (namespace, (name, stored)) in self.store.everything()? {
            if namespace != ENCRYPTION {
                let value = self.opened(&namespace, &name, stored)?;
                all.push(Record { namespace, name, value });
            }
        }
        Ok(all)
    }

    fn opened(
        &self,
        namespace: &str,
        name: &[u8],
        stored: Vec<u8>,
    ) -> Result<Zeroizing<Vec<u8>>, KeystoreError> {
        let Some(cipher) = &self.cipher else { return Ok(Zeroizing::new(stored)) };
        let value = cipher.decrypt(&place(namespace, name), &stored);
        value.ok_or_else(|| lost(Path::new("keys/"), "an encrypted record", "damaged"))
    }
}

/// A value is only accepted where it was written. No namespace has a zero byte.
fn place(namespace: &str, name: &[u8]) -> Vec<u8> {
    [namespace.as_bytes(), &[0], name].concat()
}
