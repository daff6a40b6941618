//! Writes `keys/` anew: encrypted, with another secret, or in clear.
//!
//! The database keeps old pages, so a value that is only replaced can still be read from the disk. Everything is
//! written to a new database beside the old one, read again, and the two change places in one step of the file
//! system. Whenever a crash comes, `keys/` is one of them, whole; what is beside it is not needed and is removed by
//! [`remove_former`], in the next run or after the next start.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::cipher::SecretKind;
use super::records::Records;
use super::{Keystore, KeystoreError, StoredKeys};
use crate::fs::{overwrite, sync_directory_of};
use crate::store::{Batch, StoreError};

impl Keystore {
    /// Writes all of `keys/` anew, encrypted with this secret, or in clear. Nobody else may use it meanwhile.
    /// Fails if the secret is too short, or the disk refuses. `keys/` is whole then, as it was or anew.
    pub fn rewrite(self, secret: Option<(&[u8], SecretKind)>) -> Result<(), KeystoreError> {
        let read = |beside: &StoredKeys| beside.read(secret.map(|(secret, _)| secret));
        self.replace(|beside| Records::create(beside, secret), read)
    }

    /// Writes all of `keys/` anew as it is, so that what was removed from it cannot be read from the disk any more.
    /// Fails if the disk refuses. `keys/` is whole then, as it was or anew.
    pub fn purge(self) -> Result<(), KeystoreError> {
        let (cipher, encryption) = (self.cipher(), self.records.encryption()?);
        let create = |beside: &Path| Records::create_with(beside, encryption);
        self.replace(create, |beside| beside.read_again(&cipher))
    }

    fn replace(
        self,
        create: impl FnOnce(&Path) -> Result<Records, KeystoreError>,
        read: impl FnOnce(&StoredKeys) -> Result<Self, KeystoreError>,
    ) -> Result<(), KeystoreError> {
        // The new database must be on the same disk: that may be the one that is encrypted.
        let path = self.path.canonicalize().map_err(failed("access", &self.path))?;
        let device = |path: &Path| {
            Ok::<u64, KeystoreError>(fs::metadata(path).map_err(failed("access", path))?.dev())
        };
        if path.parent().map(device).transpose()? != Some(device(&path)?) {
            return Err(KeystoreError::Unfit(format!(
                "{} is a mount point, so it cannot be replaced atomically. Nothing was changed. \
                 Mount that file system at the home directory or above it",
                path.display()
            )));
        }
        let written = self.write_beside(&path, create, read);
        drop(self);
        let exchanged = written.and_then(|()| exchange(&path));
        // After an error, what is beside keys/ is the new one.
        let removed = remove_former(&path);
        exchanged.and(removed)
    }

    /// Writes the new database, and makes sure that it can be read.
    fn write_beside(
        &self,
        path: &Path,
        create: impl FnOnce(&Path) -> Result<Records, KeystoreError>,
        read: impl FnOnce(&StoredKeys) -> Result<Self, KeystoreError>,
    ) -> Result<(), KeystoreError> {
        // What a run has left that was cut short.
        remove_former(path)?;
        let beside = beside(path);
        let all = self.records.everything()?;
        let records = create(&beside)?;
        let mut batch = Batch::new();
        for it in &all {
            batch = records.put(batch, &it.namespace, &it.name, &it.value)?;
        }
        records.commit(batch)?;
        drop(records);
        let written = read(&StoredKeys::open(&beside)?)?;
        if written.records.everything()? != all {
            return Err(KeystoreError::Unfit(format!(
                "{} failed verification after it was written. {} was not changed. Check the disk \
                 for errors",
                beside.display(),
                self.path.display()
            )));
        }
        Ok(())
    }
}

/// Gives each of the two databases the name of the other one.
pub(super) fn exchange(path: &Path) -> Result<(), KeystoreError> {
    let exchanged = renameat_with(CWD, beside(path), CWD, path, RenameFlags::EXCHANGE);
    exchanged.map_err(|why| match why {
        Errno::INVAL | Errno::NOSYS => KeystoreError::Unfit(format!(
            "the file system of {} cannot swap two directories atomically. Nothing was changed. \
             Move the home directory to ext4, XFS or Btrfs",
            path.display()
        )),
        _ => failed("replace", path)(why.into()),
    })
}

/// Removes the database that is not in use any more, if there is one. It is overwritten first: most file systems leave
/// the content of removed files on the disk.
pub fn remove_former(path: &Path) -> Result<(), KeystoreError> {
    let former = beside(path);
    if !former.try_exists().map_err(failed("access", &former))? {
        return Ok(());
    }
    // First: a power cut must not give this one its old name back.
    sync_directory_of(path).map_err(failed("sync the directory of", path))?;
    overwrite_all(&former).map_err(failed("overwrite", &former))?;
    fs::remove_dir_all(&former).map_err(failed("remove", &former))?;
    sync_directory_of(path).map_err(failed("sync the directory of", path))
}

fn overwrite_all(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() { overwrite_all(&path)? } else { overwrite(&path)? }
    }
    Ok(())
}

/// Where the database is that is not in use. Nobody calls a backup of his own like that, which would be removed.
pub(super) fn beside(path: &Path) -> PathBuf {
    path.with_extension("to-be-removed")
}

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> KeystoreError {
    move |source| StoreError::Io { doing, path: path.to_owned(), source: Arc::new(source) }.into()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{chain, cluster, id, share};
    use super::*;
    use crate::types::ClusterKey;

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
    fn assert_whole(path: &Path, secret: Option<&[u8]>) {
        let keystore = read(path, secret).unwrap();
        assert_eq!(keystore.identity().unwrap().as_slice(), b"the identity");
        let keys = keystore.keys(&cluster(), [&chain()]).unwrap();
        assert_eq!(keys[&chain()].share.to_bytes(), share(2).to_bytes());
    }

    /// Whether a file below the directory has these bytes.
    fn holds(directory: &Path, bytes: &[u8]) -> bool {
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
            if path.is_dir() {
                return holds(&path, bytes);
            }
            fs::read(path).unwrap().windows(bytes.len()).any(|window| window == bytes)
        })
    }

    #[test]
    fn what_is_encrypted_opens_with_its_secret_alone_and_the_disk_has_nothing_in_clear() {
        let (home, path) = keys();
        assert!(holds(home.path(), b"the identity") && holds(home.path(), &*share(2).to_bytes()));
        let mut before = None;
        for (secret, kind) in [
            (RANDOM, SecretKind::Random),
            (PASSPHRASE, SecretKind::Passphrase),
            (&[8; 64], SecretKind::Random),
        ] {
            read(&path, before).unwrap().rewrite(Some((secret, kind))).unwrap();
            assert!(!holds(home.path(), b"the identity"));
            assert!(!holds(home.path(), &*share(2).to_bytes()));
            assert_whole(&path, Some(secret));
            let refused = read(&path, Some(before.unwrap_or(&[9; 32]))).unwrap_err();
            assert!(matches!(refused, KeystoreError::WrongSecret(_)), "{refused}");
            let refused = Keystore::open(&path).unwrap_err().to_string();
            assert!(refused.ends_with("keys is encrypted"), "{refused}");
            before = Some(secret);
        }
        read(&path, before).unwrap().rewrite(None).unwrap();
        assert_whole(&path, None);
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "nothing else is left");
    }

    #[test]
    fn a_share_that_is_added_later_is_encrypted_too() {
        let (home, path) = keys();
        Keystore::open(&path).unwrap().rewrite(Some((RANDOM, SecretKind::Random))).unwrap();
        let keystore = read(&path, Some(RANDOM)).unwrap();
        keystore.add(&cluster(), &chain(), &share(2)).unwrap();
        drop(keystore);
        assert!(!holds(home.path(), &*share(2).to_bytes()));
        assert_whole(&path, Some(RANDOM));
    }

    #[test]
    fn what_was_removed_cannot_be_read_from_the_disk_any_more() {
        let renewed = || {
            let former = cluster();
            let key = ClusterKey { generation: 2, ..former.keys()[&chain()].clone() };
            former.with_key(key).unwrap()
        };
        for secret in [None, Some((RANDOM, SecretKind::Random))] {
            let (home, path) = keys();
            let keystore = Keystore::open(&path).unwrap();
            keystore.rewrite(secret).unwrap();
            let open = || read(&path, secret.map(|(secret, _)| secret)).unwrap();
            let keystore = open();
            keystore.hold(&cluster(), &renewed(), &chain(), &share(2)).unwrap();
            assert_eq!(keystore.generations(&cluster(), &chain()).unwrap().len(), 2);
            keystore.forget_earlier(&renewed(), &chain()).unwrap();
            assert!(keystore.generations(&cluster(), &chain()).unwrap().is_empty());
            // The record of the former generation names the hash of its setup.
            let former = cluster().key_hash(&chain()).unwrap().0;
            assert!(holds(home.path(), &former), "its place, at least");
            keystore.purge().unwrap();
            assert!(!holds(home.path(), &former));
            assert_eq!(open().keys(&renewed(), [&chain()]).unwrap()[&chain()].generation, 2);
            assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn a_passphrase_opens_with_and_without_the_end_of_its_line() {
        let (_home, path) = keys();
        let secret = Some((PASSPHRASE, SecretKind::Passphrase));
        Keystore::open(&path).unwrap().rewrite(secret).unwrap();
        for typed in
            [b"correct horse".as_slice(), b"correct horse\r\n", b"\xef\xbb\xbfcorrect horse"]
        {
            assert_whole(&path, Some(typed));
        }
    }

    #[test]
    fn a_secret_that_could_be_found_by_trying_changes_nothing() {
        let (home, path) = keys();
        for (secret, kind, says) in [
            (&[7; 31][..], SecretKind::Random, "has 31 bytes"),
            (b"seven77", SecretKind::Passphrase, "at least 8 characters"),
            (b"two\nlines here", SecretKind::Passphrase, "one line"),
        ] {
            let refused = Keystore::open(&path).unwrap().rewrite(Some((secret, kind)));
            let refused = refused.unwrap_err();
            assert!(matches!(refused, KeystoreError::Secret(_)));
            assert!(refused.to_string().contains(says), "{refused}");
            assert_whole(&path, None);
            assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn a_crash_between_any_two_steps_leaves_keys_whole_and_the_next_run_finishes() {
        let secret = Some((RANDOM, SecretKind::Random));
        let write = |path: &Path| {
            let create = |beside: &Path| Records::create(beside, secret);
            let read = |beside: &StoredKeys| beside.read(Some(RANDOM));
            Keystore::open(path).unwrap().write_beside(path, create, read).unwrap();
        };
        type Crash<'c> = &'c dyn Fn(&Path);
        let steps: [(&str, Option<&[u8]>, Crash<'_>); 6] = [
            ("the new directory is made", None, &|path| fs::create_dir(beside(path)).unwrap()),
            ("its database is begun", None, &|path| {
                drop(Records::create(&beside(path), secret).unwrap());
            }),
            ("it is written", None, &write),
            ("the two have changed places", Some(RANDOM), &|path| {
                write(path);
                exchange(path).unwrap();
            }),
            ("the old one is overwritten", Some(RANDOM), &|path| {
                write(path);
                exchange(path).unwrap();
                overwrite_all(&beside(path)).unwrap();
            }),
            ("half of it is removed", Some(RANDOM), &|path| {
                write(path);
                exchange(path).unwrap();
                fs::remove_file(beside(path).join("db")).unwrap();
            }),
        ];
        for (step, now, crash_after) in steps {
            for is_started_next in [true, false] {
                let (home, path) = keys();
                crash_after(&path);
                assert!(beside(&path).exists(), "{step}");
                assert_whole(&path, now);
                if is_started_next {
                    remove_former(&path).unwrap();
                    assert_whole(&path, now);
                } else {
                    read(&path, now).unwrap().rewrite(secret).unwrap();
                    assert_whole(&path, Some(RANDOM));
                }
                assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "{step}");
            }
        }
    }
}
