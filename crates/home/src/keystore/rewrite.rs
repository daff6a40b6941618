//! Rewrites `keys/`: to encrypt or decrypt it, to change its secret, or to purge deleted records.
//!
//! The database keeps old pages, so a replaced value can still be read from the disk. All records
//! are therefore written to a new database in a spare directory and verified, and the two
//! directories are exchanged atomically. After a crash at any point, `keys/` is either the complete
//! old database or the complete new one. The spare directory is not needed, and [`remove_spare`]
//! removes it in the next rewrite or after the next start.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cosigner_core::fs::{overwrite, sync_directory_of};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::cipher::SecretKind;
use super::records::Records;
use super::{Keystore, KeystoreError, StoredKeys};
use crate::store::{Batch, StoreError};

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
        // Resolve symlinks: the new database must be on the same disk, which may be an encrypted
        // one.
        let path = self.path.canonicalize().map_err(io_error("access", &self.path))?;
        let device = |path: &Path| {
            Ok::<u64, KeystoreError>(fs::metadata(path).map_err(io_error("access", path))?.dev())
        };
        if path.parent().map(device).transpose()? != Some(device(&path)?) {
            return Err(KeystoreError::Invalid(format!(
                "{} is a mount point, so it cannot be replaced atomically. Nothing was changed. \
                 Mount that file system at the home directory or above it",
                path.display()
            )));
        }

        let written = self.write_spare(&path, create, read);
        drop(self);
        let exchanged = written.and_then(|()| exchange(&path));

        // After an error, the spare directory holds the new database instead of the old one.
        let removed = remove_spare(&path);
        exchanged.and(removed)
    }

    /// Writes the new database to the spare directory, and verifies it by reading it back.
    fn write_spare(
        &self,
        path: &Path,
        create: impl FnOnce(&Path) -> Result<Records, KeystoreError>,
        read: impl FnOnce(&StoredKeys) -> Result<Self, KeystoreError>,
    ) -> Result<(), KeystoreError> {
        // Remove what an interrupted rewrite has left.
        remove_spare(path)?;

        let spare = spare_path(path);
        let mut all = self.records.everything()?;
        all.retain(|record| record.namespace != PURGE);
        let records = create(&spare)?;
        let mut batch = Batch::new();
        for record in &all {
            batch = records.put(batch, &record.namespace, &record.name, &record.value)?;
        }
        records.commit(batch)?;
        drop(records);

        let written = read(&StoredKeys::open(&spare)?)?;
        if written.records.everything()? != all {
            return Err(KeystoreError::Invalid(format!(
                "{} failed verification after it was written. {} was not changed. Check the disk \
                 for errors",
                spare.display(),
                self.path.display()
            )));
        }
        Ok(())
    }
}

/// Atomically swaps `keys/` and the spare directory.
pub(super) fn exchange(path: &Path) -> Result<(), KeystoreError> {
    let exchanged = renameat_with(CWD, spare_path(path), CWD, path, RenameFlags::EXCHANGE);
    exchanged.map_err(|errno| match errno {
        Errno::INVAL | Errno::NOSYS => KeystoreError::Invalid(format!(
            "the file system of {} cannot swap two directories atomically. Nothing was changed. \
             Move the home directory to ext4, XFS or Btrfs",
            path.display()
        )),
        _ => io_error("replace", path)(errno.into()),
    })
}

/// Removes the spare database, if there is one. It is overwritten first, because most file systems
/// leave the content of removed files on the disk.
pub fn remove_spare(path: &Path) -> Result<(), KeystoreError> {
    // If `keys/` is a symlink, the spare database is beside its target.
    let path = &match path.canonicalize() {
        // A standalone signer has no `keys/`.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        resolved => resolved.map_err(io_error("access", path))?,
    };
    let spare = spare_path(path);
    if !spare.try_exists().map_err(io_error("access", &spare))? {
        return Ok(());
    }

    // Make the exchange durable first, so that a power cut cannot turn the overwritten database
    // back into `keys/`.
    sync_directory_of(path).map_err(io_error("sync the directory of", path))?;
    overwrite_all(&spare).map_err(io_error("overwrite", &spare))?;
    fs::remove_dir_all(&spare).map_err(io_error("remove", &spare))?;
    sync_directory_of(path).map_err(io_error("sync the directory of", path))
}

fn overwrite_all(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() { overwrite_all(&path)? } else { overwrite(&path)? }
    }
    Ok(())
}

/// The path of the unused database. Its name is one that no operator would give to a backup, which
/// would be removed.
pub(super) fn spare_path(path: &Path) -> PathBuf {
    path.with_extension("to-be-removed")
}

fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> KeystoreError {
    move |source| StoreError::Io { doing, path: path.to_owned(), source: Arc::new(source) }.into()
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::ClusterKey;

    use super::super::tests::{chain, cluster, id, share};
    use super::*;

    const RANDOM: &[u8] = &[7; 32];
    const PASSPHRASE: &[u8] = b"correct horse\n";

    fn keys() -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("keys");
        let shares = [(&chain(), &share(2))];
        Keystore::create(&path, id(2), b"the identity", &cluster(), &shares).unwrap();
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

    #[test]
    fn spare_database_is_removed_through_a_symlink() {
        let (_disk, target) = keys();
        fs::create_dir(spare_path(&target)).unwrap();
        let home = tempfile::tempdir().unwrap();
        let link = home.path().join("keys");
        std::os::unix::fs::symlink(&target, &link).unwrap();

        remove_spare(&link).unwrap();

        assert!(!spare_path(&target).exists());
        assert_intact(&link, None);
    }

    #[test]
    fn spare_database_is_kept_if_there_is_no_other() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("keys");
        fs::create_dir(spare_path(&path)).unwrap();

        remove_spare(&path).unwrap();

        assert!(spare_path(&path).exists());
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
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "nothing else is left");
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
            assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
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
        let (home, path) = keys();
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
            assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn keystore_rewrite_survives_a_crash_at_every_step() {
        let secret = Some((RANDOM, SecretKind::Random));
        let write = |path: &Path| {
            let create = |spare: &Path| Records::create(spare, secret);
            let read = |spare: &StoredKeys| spare.read(Some(RANDOM));
            Keystore::open(path).unwrap().write_spare(path, create, read).unwrap();
        };

        type Crash<'c> = &'c dyn Fn(&Path);
        let steps: [(&str, Option<&[u8]>, Crash<'_>); 6] = [
            ("the new directory is made", None, &|path| fs::create_dir(spare_path(path)).unwrap()),
            ("its database is begun", None, &|path| {
                drop(Records::create(&spare_path(path), secret).unwrap());
            }),
            ("it is written", None, &write),
            ("the two have changed places", Some(RANDOM), &|path| {
                write(path);
                exchange(path).unwrap();
            }),
            ("the old one is overwritten", Some(RANDOM), &|path| {
                write(path);
                exchange(path).unwrap();
                overwrite_all(&spare_path(path)).unwrap();
            }),
            ("half of it is removed", Some(RANDOM), &|path| {
                write(path);
                exchange(path).unwrap();
                fs::remove_file(spare_path(path).join("db")).unwrap();
            }),
        ];

        for (step, now, crash_after) in steps {
            for is_started_next in [true, false] {
                let (home, path) = keys();
                crash_after(&path);
                assert!(spare_path(&path).exists(), "{step}");
                assert_intact(&path, now);
                if is_started_next {
                    remove_spare(&path).unwrap();
                    assert_intact(&path, now);
                } else {
                    read(&path, now).unwrap().rewrite(secret).unwrap();
                    assert_intact(&path, Some(RANDOM));
                }
                assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "{step}");
            }
        }
    }
}
