//! Rewrites `keys/`: to encrypt or decrypt it, to change its secret, or to purge deleted records.
//!
//! The database keeps old pages, so a replaced value can still be read from the disk. All records
//! are therefore written to a new database, which is verified and then
//! [replaces the old one](crate::store::Store::replace).

use std::path::Path;

use super::cipher::SecretKind;
use super::records::Records;
use super::{Keystore, KeystoreError, StoredKeys};
use crate::store::Batch;

/// The namespace of a record that exists from the deletion of a share until the next rewrite.
const PURGE: &str = "purge";
const DUE: &[u8] = b"due";

impl Keystore {
    /// Commits a batch that deletes shares, which stay readable until [`Self::purge`].
    pub(super) fn commit_deletion(&self, batch: Batch) -> Result<(), KeystoreError> {
        self.records.commit(self.records.put(batch, PURGE, DUE, &[])?)
    }

    /// Whether deleted shares may still be readable, because no purge has followed.
    pub fn is_purge_due(&self) -> Result<bool, KeystoreError> {
        Ok(self.records.get(PURGE, DUE)?.is_some())
    }

    /// Rewrites `keys/`, encrypted with `secret` or as plaintext. The caller must have exclusive
    /// access.
    ///
    /// Fails if the secret is too short, or on a disk error. `keys/` is then still complete, in its
    /// old or new form.
    pub fn rewrite(self, secret: Option<(&[u8], SecretKind)>) -> Result<(), KeystoreError> {
        let read = |spare: &StoredKeys| spare.read(secret.map(|(secret, _)| secret));
        self.replace(|spare| Records::create(spare, secret), read)
    }

    /// Rewrites `keys/` with the same encryption, so that deleted records can no longer be read
    /// from the disk.
    ///
    /// Fails on a disk error. `keys/` is then still complete, in its old or new form.
    pub fn purge(self) -> Result<(), KeystoreError> {
        let cipher = self.cipher();
        let encryption = self.records.encryption()?;
        let create = |spare: &Path| Records::create_with(spare, encryption);
        self.replace(create, |spare| spare.read_again(&cipher))
    }

    fn replace(
        self,
        create: impl FnOnce(&Path) -> Result<Records, KeystoreError>,
        read: impl FnOnce(&StoredKeys) -> Result<Self, KeystoreError>,
    ) -> Result<(), KeystoreError> {
        let mut all = self.records.everything()?;
        all.retain(|record| record.namespace != PURGE);

        let write = |spare: &Path| {
            let records = create(spare)?;
            let mut batch = Batch::new();
            for record in &all {
                batch = records.put(batch, &record.namespace, &record.name, &record.value)?;
            }
            records.commit(batch)
        };
        let verify = |spare: &Path| {
            if read(&StoredKeys::open(spare)?)?.records.everything()? != all {
                return Err(KeystoreError::Invalid(format!(
                    "{} failed verification after it was written. {} was not changed. Check the \
                     disk for errors",
                    spare.display(),
                    self.path.display()
                )));
            }
            Ok(())
        };
        self.records.into_store().replace(&self.path, write, verify)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use cosigner_core::types::ClusterKey;

    use super::super::tests::{chain, cluster, id, share};
    use super::*;
    use crate::directory::Home;

    const RANDOM: &[u8] = &[7; 32];
    const PASSPHRASE: &[u8] = b"correct horse\n";

    fn keys() -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("keys");
        let shares = [(&chain(), &share(2))];
        Keystore::create(&Home::new(home.path()), id(2), b"the identity", &cluster(), &shares)
            .unwrap();
        (home, path)
    }

    fn read(path: &Path, secret: Option<&[u8]>) -> Result<Keystore, KeystoreError> {
        StoredKeys::open(path)?.read(secret)
    }

    #[track_caller]
    fn assert_intact(path: &Path, secret: Option<&[u8]>) {
        let keystore = read(path, secret).unwrap();
        assert_eq!(keystore.identity().unwrap().as_slice(), b"the identity");
        let keys = keystore.keys(&cluster(), [&chain()]).unwrap();
        assert_eq!(keys[&chain()].share.to_bytes(), share(2).to_bytes());
    }

    /// Whether any file below the directory contains these bytes.
    fn any_file_contains(directory: &Path, bytes: &[u8]) -> bool {
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
            if path.is_dir() {
                return any_file_contains(&path, bytes);
            }
            fs::read(path).unwrap().windows(bytes.len()).any(|window| window == bytes)
        })
    }

    #[track_caller]
    fn assert_no_spare(path: &Path) {
        assert!(!path.join("to-be-removed").exists());
    }

    #[test]
    fn encrypted_keystore_needs_its_secret_and_leaves_no_plaintext() {
        let (home, path) = keys();
        assert!(
            any_file_contains(home.path(), b"the identity")
                && any_file_contains(home.path(), &*share(2).to_bytes())
        );

        let mut before = None;
        for (secret, kind) in [
            (RANDOM, SecretKind::Random),
            (PASSPHRASE, SecretKind::Passphrase),
            (&[8; 64], SecretKind::Random),
        ] {
            read(&path, before).unwrap().rewrite(Some((secret, kind))).unwrap();
            assert!(!any_file_contains(home.path(), b"the identity"));
            assert!(!any_file_contains(home.path(), &*share(2).to_bytes()));
            assert_intact(&path, Some(secret));
            let refused = read(&path, Some(before.unwrap_or(&[9; 32]))).unwrap_err();
            assert!(matches!(refused, KeystoreError::WrongSecret(_)), "{refused}");
            let refused = Keystore::open(&path).unwrap_err().to_string();
            assert!(refused.ends_with("keys is encrypted"), "{refused}");
            before = Some(secret);
        }

        read(&path, before).unwrap().rewrite(None).unwrap();
        assert_intact(&path, None);
        assert_no_spare(&path);
    }

    #[test]
    fn a_share_that_is_added_later_is_encrypted_too() {
        let (home, path) = keys();
        Keystore::open(&path).unwrap().rewrite(Some((RANDOM, SecretKind::Random))).unwrap();
        let keystore = read(&path, Some(RANDOM)).unwrap();
        keystore.add(&cluster(), &chain(), &share(2)).unwrap();
        drop(keystore);
        assert!(!any_file_contains(home.path(), &*share(2).to_bytes()));
        assert_intact(&path, Some(RANDOM));
    }

    #[test]
    fn interrupted_reshare_can_end_with_either_generation() {
        let key = ClusterKey { generation: 2, ..cluster().keys()[&chain()].clone() };
        let (previous, next) = (cluster(), cluster().with_key(key).unwrap());

        for (kept, deleted) in [(&previous, &next), (&next, &previous)] {
            let (_home, path) = keys();
            let keystore = Keystore::open(&path).unwrap();
            keystore.hold(&previous, &next, &chain(), &share(2)).unwrap();
            keystore.set_unsettled(&chain(), Some(&previous.signers())).unwrap();

            keystore.end_reshare(kept, &chain()).unwrap();
            keystore.check_finished(kept).unwrap();
            assert!(keystore.keys(kept, [&chain()]).is_ok());
            assert!(keystore.keys(deleted, [&chain()]).is_err());
        }
    }

    #[test]
    fn purge_erases_removed_shares_from_the_disk() {
        let reshared = || {
            let previous = cluster();
            let key = ClusterKey { generation: 2, ..previous.keys()[&chain()].clone() };
            previous.with_key(key).unwrap()
        };

        for secret in [None, Some((RANDOM, SecretKind::Random))] {
            let (home, path) = keys();
            let keystore = Keystore::open(&path).unwrap();
            keystore.rewrite(secret).unwrap();
            let open = || read(&path, secret.map(|(secret, _)| secret)).unwrap();

            let keystore = open();
            keystore.hold(&cluster(), &reshared(), &chain(), &share(2)).unwrap();
            assert_eq!(keystore.generations(&cluster(), &chain()).unwrap().len(), 2);
            keystore.forget_earlier(&reshared(), &chain()).unwrap();
            assert!(keystore.generations(&cluster(), &chain()).unwrap().is_empty());

            // The record of the previous generation is named by the hash of its setup.
            let previous = cluster().key_hash(&chain()).unwrap().0;
            assert!(any_file_contains(home.path(), &previous), "its place, at least");
            assert!(keystore.is_purge_due().unwrap());

            keystore.purge().unwrap();
            assert!(!open().is_purge_due().unwrap());
            assert!(!any_file_contains(home.path(), &previous));
            assert_eq!(open().keys(&reshared(), [&chain()]).unwrap()[&chain()].generation, 2);
            assert_no_spare(&path);
        }
    }

    #[test]
    fn keystore_passphrase_ignores_line_endings_and_a_bom() {
        let (_home, path) = keys();
        let secret = Some((PASSPHRASE, SecretKind::Passphrase));
        Keystore::open(&path).unwrap().rewrite(secret).unwrap();
        for typed in
            [b"correct horse".as_slice(), b"correct horse\r\n", b"\xef\xbb\xbfcorrect horse"]
        {
            assert_intact(&path, Some(typed));
        }
    }

    #[test]
    fn weak_or_invalid_secret_leaves_the_keystore_unchanged() {
        let (_home, path) = keys();
        for (secret, kind, expected) in [
            (&[7; 31][..], SecretKind::Random, "has 31 bytes"),
            (b"seven77", SecretKind::Passphrase, "at least 8 characters"),
            (b"two\nlines here", SecretKind::Passphrase, "one line"),
        ] {
            let refused = Keystore::open(&path).unwrap().rewrite(Some((secret, kind)));
            let refused = refused.unwrap_err();
            assert!(matches!(refused, KeystoreError::Secret(_)));
            assert!(refused.to_string().contains(expected), "{refused}");
            assert_intact(&path, None);
            assert_no_spare(&path);
        }
    }
}
