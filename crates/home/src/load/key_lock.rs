//! Stops two standalone signers from using the same key file.
//!
//! Each would follow its own watermark, so together they could double-sign. A standalone signer
//! therefore takes an exclusive lock on its key file, and cluster members take a shared lock. This
//! protects only one file on one machine, and not a copy of the file or a key in another backend.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use cosigner_core::fs::LockFile;
use cosigner_core::types::PublicKey;
use cosigner_engine::signing::{KeyFault, Signatures};

use super::LoadError;
use crate::backend::{FileSource, Permit, Source, WholeKey};

/// A key that is used only while its file is locked. The kernel releases the lock when the process
/// exits.
pub(super) struct LockedKey {
    path: PathBuf,
    sharing: Sharing,
    lock: SharedLock,
    key: Box<dyn WholeKey>,
}

/// Who else may use the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    /// Cosigners of a cluster, which need each other's approvals.
    Members,
    /// No other process.
    Nobody,
}

/// The locks on one process's key files. Several chains can have one key, and a second
/// lock would fail as if another signer held it.
#[derive(Default)]
pub(super) struct KeyLocks(BTreeMap<FileId, SharedLock>);

/// A file's device and inode, to see through links. A missing file has only its path.
type FileId = Result<(u64, u64), PathBuf>;

/// Empty until the file has been locked. The lock is held for as long as any thread can use the key.
type SharedLock = Arc<OnceLock<LockFile>>;

impl KeyLocks {
    /// Locks the key's file, if it has one. A missing file is locked once it appears.
    pub(super) fn take(
        &mut self,
        source: &Source,
        sharing: Sharing,
        key: Box<dyn WholeKey>,
    ) -> Result<Box<dyn WholeKey>, LoadError> {
        let Source::File(FileSource { path, .. }) = source else { return Ok(key) };
        let file_id =
            fs::metadata(path).map(|file| (file.dev(), file.ino())).map_err(|_| path.clone());
        let lock = Arc::clone(self.0.entry(file_id).or_default());
        let mut locked = LockedKey { path: path.clone(), sharing, lock, key };

        match locked.lock() {
            Ok(()) => {}
            // The key could not be read either. It is locked and read once the file appears.
            Err(TryLockError::Error(_)) if locked.key.health().is_err() => {}
            Err(error) => return Err(LoadError::Refused(locked.refusal(&error))),
        }
        Ok(Box::new(locked))
    }
}

impl LockedKey {
    /// Locks the key's file, for a key that no other part of this process uses.
    pub(super) fn take(
        source: &Source,
        sharing: Sharing,
        key: Box<dyn WholeKey>,
    ) -> Result<Box<dyn WholeKey>, LoadError> {
        KeyLocks::default().take(source, sharing, key)
    }

    /// Like [`Self::take`], but locks the file when the key is first used.
    pub(super) fn take_lazily(
        source: &Source,
        sharing: Sharing,
        key: Box<dyn WholeKey>,
    ) -> Box<dyn WholeKey> {
        let Source::File(FileSource { path, .. }) = source else { return key };
        Box::new(Self { path: path.clone(), sharing, lock: Arc::default(), key })
    }

    fn lock(&self) -> Result<(), TryLockError> {
        if self.lock.get().is_some() {
            return Ok(());
        }

        let file = File::open(&self.path).map_err(TryLockError::Error)?;
        match self.sharing {
            Sharing::Members => file.try_lock_shared(),
            Sharing::Nobody => file.try_lock(),
        }?;
        self.lock.get_or_init(|| file.into());
        Ok(())
    }

    fn refusal(&self, error: &TryLockError) -> String {
        let path = self.path.display();
        match error {
            TryLockError::WouldBlock => format!(
                "{path}: another cosigner on this machine is using this key file. Two independent \
                 signers can double-sign. If it signs only for other chains, use a copy of the file. \
                 Otherwise stop it permanently, or set up both as one cluster with `cosigner init`"
            ),
            TryLockError::Error(source) => format!("{path}: cannot be locked: {source}"),
        }
    }

    /// Locks the file and returns the key. If the file cannot be opened, the key's own error is
    /// preferred.
    fn locked(&mut self) -> Result<&mut Box<dyn WholeKey>, KeyFault> {
        let Err(error) = self.lock() else { return Ok(&mut self.key) };
        match (&error, self.key.health()) {
            (TryLockError::Error(_), Err(fault)) => Err(fault),
            _ => Err(KeyFault::Other(self.refusal(&error))),
        }
    }
}

impl WholeKey for LockedKey {
    fn public_key(&self) -> &PublicKey {
        self.key.public_key()
    }

    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
        self.locked()?.sign(permit)
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        self.locked()?.health()
    }

    fn message_limit(&self) -> Option<usize> {
        self.key.message_limit()
    }

    /// Returns `None` until the file is locked.
    fn inline_handle(&self) -> Option<Box<dyn WholeKey>> {
        let lock = self.lock.get().map(|_| Arc::clone(&self.lock))?;
        let key = self.key.inline_handle()?;
        let path = self.path.clone();
        let sharing = self.sharing;
        Some(Box::new(Self { path, sharing, lock, key }))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use cosigner_core::types::Algorithm;

    use super::*;
    use crate::backend::Backends;

    #[test]
    fn key_used_by_two_threads_stays_locked_until_both_drop_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        fs::write(&path, BASE64.encode([7; 32])).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        let source = Source::File(FileSource { algorithm: Algorithm::Ed25519, path });
        let take = || {
            let key = Backends::default().open(&source, None).unwrap();
            LockedKey::take(&source, Sharing::Nobody, key)
        };

        let key = take().unwrap();
        let again = key.inline_handle().expect("an Ed25519 key");
        drop(key);
        let refused = take().err().expect("a key in use").to_string();
        assert!(
            refused.contains("another cosigner on this machine is using this key"),
            "{refused}"
        );

        drop(again);
        assert!(take().is_ok());
    }
}
