//! One node alone for each key file.
//!
//! Two nodes alone with one key would each go by its own watermark and sign two blocks. Where both are
//! on one machine the file itself tells: a node alone holds its lock for itself.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use super::LoadError;
use crate::backend::{FileSource, KeyFault, Permit, Signatures, Source, WholeKey};
use crate::config::{ChainSettings, KeySource};
use crate::fs::LockFile;
use crate::types::{ChainId, PublicKey};

/// A key in a file, used under the file's lock alone. The kernel frees it with the process.
pub(super) struct LockedKey {
    path: PathBuf,
    sharing: Sharing,
    /// `None` as long as there is no file. Held as long as anybody can use the key.
    lock: Option<Arc<LockFile>>,
    key: Box<dyn WholeKey>,
}

/// Who else may use the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    /// Members of a cluster, who approve for each other.
    Members,
    /// No other node.
    Nobody,
}

/// Refuses one key file for two chains of a node alone: it would get two watermarks, and the file's lock
/// would take this node itself for another one.
pub(super) fn one_chain_each(chains: &[ChainSettings]) -> Result<(), LoadError> {
    let mut seen: BTreeMap<_, &ChainId> = BTreeMap::new();
    for chain in chains {
        let KeySource::Whole(Source::File(FileSource { path, .. })) = &chain.key else { continue };
        // The same file, whatever links lead to it; one that is not there yet has only its path.
        let place = fs::metadata(path).map(|file| (file.dev(), file.ino())).map_err(|_| path);
        if let Some(other) = seen.insert(place, &chain.id) {
            return Err(LoadError::Refused(format!(
                "chain {id}: {}: chain {other} already uses this key file. A key has one \
                 watermark, so it can sign for only one chain. Give chain {id} its own key, or \
                 remove its [[chain]] from cosigner.toml",
                path.display(),
                id = chain.id
            )));
        }
    }
    Ok(())
}

impl LockedKey {
    /// Takes the lock of a key that is in a file. A file that is not there is locked when it comes.
    pub(super) fn take(
        source: &Source,
        sharing: Sharing,
        key: Box<dyn WholeKey>,
    ) -> Result<Box<dyn WholeKey>, LoadError> {
        let Source::File(FileSource { path, .. }) = source else { return Ok(key) };
        let mut locked = Self { path: path.clone(), sharing, lock: None, key };
        match locked.lock() {
            Ok(()) => {}
            // Nothing was read from it either: both are done when it is there.
            Err(TryLockError::Error(_)) if locked.key.health().is_err() => {}
            Err(why) => return Err(LoadError::Refused(locked.refusal(&why))),
        }
        Ok(Box::new(locked))
    }

    /// The same for a key whose lock is taken with its first use.
    pub(super) fn when_used(
        source: &Source,
        sharing: Sharing,
        key: Box<dyn WholeKey>,
    ) -> Box<dyn WholeKey> {
        let Source::File(FileSource { path, .. }) = source else { return key };
        Box::new(Self { path: path.clone(), sharing, lock: None, key })
    }

    fn lock(&mut self) -> Result<(), TryLockError> {
        if self.lock.is_some() {
            return Ok(());
        }
        let file = File::open(&self.path).map_err(TryLockError::Error)?;
        match self.sharing {
            Sharing::Members => file.try_lock_shared(),
            Sharing::Nobody => file.try_lock(),
        }?;
        self.lock = Some(Arc::new(file.into()));
        Ok(())
    }

    fn refusal(&self, why: &TryLockError) -> String {
        let path = self.path.display();
        match why {
            TryLockError::WouldBlock => format!(
                "{path}: another cosigner on this machine is using this key file. Two independent \
                 signers can double-sign. Stop the other cosigner permanently, or set up both as \
                 one cluster with `cosigner init`"
            ),
            TryLockError::Error(source) => format!("{path}: cannot be locked: {source}"),
        }
    }

    /// The key, once its file is locked. What is wrong with the file is told as the key tells it.
    fn locked(&mut self) -> Result<&mut Box<dyn WholeKey>, KeyFault> {
        let Err(why) = self.lock() else { return Ok(&mut self.key) };
        match (&why, self.key.health()) {
            (TryLockError::Error(_), Err(told)) => Err(told),
            _ => Err(KeyFault::Other(self.refusal(&why))),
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

    /// Only once its file is locked.
    fn at_once(&self) -> Option<Box<dyn WholeKey>> {
        let (lock, key) = (self.lock.clone()?, self.key.at_once()?);
        let (path, sharing) = (self.path.clone(), self.sharing);
        Some(Box::new(Self { path, sharing, lock: Some(lock), key }))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;

    use super::*;
    use crate::backend::Backends;
    use crate::types::Algorithm;

    #[test]
    fn a_key_that_signs_on_two_threads_is_locked_until_both_have_ended() {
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
        let again = key.at_once().expect("an Ed25519 key");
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
