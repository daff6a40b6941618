//! Recreates a home directory from a backup.
//!
//! A backup has no signing state, and none is ever assumed (I2). A member of a cluster gets an
//! empty state, which it recovers from its peers. For a standalone signer, the operator must give a
//! height for each chain, or stage its key for `cosigner begin`.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::{fs, io};

use cosigner_core::fs::shell_quote;
use cosigner_core::types::{ChainId, Height, KeyId, UnixMillis};
use cosigner_core::watermark::Record;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use super::{Manifest, is_restorable};
use crate::commands::hooks::Hooks;
use crate::commands::provision::{
    StagedOutput, check_absent, write_empty_state, write_file, write_standalone_state,
};
use crate::config::Overrides;
use crate::directory::Home;
use crate::failure::Failure;
use crate::keystore::{
    BackupEntry, BackupFileError, EntryKind, Passphrase, SealedBackup, StoredKeys,
};

/// A decrypted backup. `R` is the record that [`super::write_backup`] has put in its manifest.
pub struct OpenedBackup<R> {
    manifest: Manifest<R>,
    entries: Vec<BackupEntry>,
}

/// A backup with the initial watermarks that it needs.
pub struct Restore<R> {
    backup: OpenedBackup<R>,
    watermarks: Vec<(ChainId, KeyId, Record)>,
}

impl<R: DeserializeOwned> OpenedBackup<R> {
    /// `source` names the backup in errors.
    pub fn decrypt(
        source: &str,
        backup: &[u8],
        memory_kib: u32,
        passphrase: impl FnOnce() -> Result<Zeroizing<String>, Failure>,
    ) -> Result<Self, Failure> {
        let sealed = SealedBackup::parse(backup).map_err(|error| invalid_backup(source, error))?;
        let passphrase = Passphrase { text: &passphrase()?, memory_kib };
        #[expect(clippy::disallowed_methods, reason = "secret exit: a restore")]
        let entries = sealed.open(passphrase).map_err(|error| invalid_backup(source, error))?;

        let manifest = entries.iter().find(|entry| entry.kind == EntryKind::Manifest);
        let manifest = manifest.and_then(|entry| serde_json::from_slice(&entry.value).ok());
        match manifest {
            Some(manifest) if files(&entries).all(|(name, _)| is_restorable(name)) => {
                Ok(Self { manifest, entries })
            }
            _ => Err(invalid_backup(source, BackupFileError::Damaged)),
        }
    }

    /// Checks the operator's heights. With `state_later`, a key without a height is staged.
    pub fn plan(
        self,
        state_heights: &[(Option<ChainId>, Height)],
        state_later: bool,
        now: UnixMillis,
    ) -> Result<Restore<R>, Failure> {
        let watermarks = match &self.manifest.standalone_keys {
            Some(keys) => initial_watermarks(keys, state_heights, state_later, now)?,
            None if state_later || !state_heights.is_empty() => {
                return Err(Failure::usage(
                    "this backup is from a cosigner in a cluster, which recovers its state from \
                     its peers. Omit --state-height and --state-later",
                ));
            }
            None => Vec::new(),
        };
        Ok(Restore { backup: self, watermarks })
    }
}

impl<R> Restore<R> {
    pub const fn is_standalone(&self) -> bool {
        self.backup.manifest.standalone_keys.is_some()
    }

    pub const fn record(&self) -> &R {
        &self.backup.manifest.record
    }

    /// Empty for a member of a cluster.
    pub fn watermarks(&self) -> &[(ChainId, KeyId, Record)] {
        &self.watermarks
    }

    /// Writes the complete home directory, or nothing. `write_record` creates `record_file`.
    pub fn write(
        &self,
        home: &Home,
        confirm: impl FnOnce() -> Result<(), Failure>,
        (record_file, write_record): (&str, impl FnOnce(&R, &Home) -> io::Result<()>),
        hooks: &Hooks,
    ) -> Result<(), Failure> {
        confirm()?;

        let Self { backup: OpenedBackup { manifest, entries }, watermarks } = self;
        let out = StagedOutput::create(home.root(), hooks.note)?;
        let unfinished = home.at(&out.unfinished);
        let mut names = BTreeSet::from(["state".to_owned(), record_file.to_owned()]);

        for (name, content) in files(entries) {
            let path = unfinished.root().join(name);
            path.parent()
                .map_or(Ok(()), fs::create_dir_all)
                .map_err(Failure::could_not("create the directory for", &path))?;
            write_file(&path, content)?;
            names.extend(name.iter().next().map(|first| first.to_string_lossy().into_owned()));
        }
        write_record(&manifest.record, &unfinished)
            .map_err(Failure::could_not("write to", unfinished.root()))?;

        match unfinished.settings(&Overrides::default())?.node {
            Some(node) => {
                let listed_certificate =
                    unfinished.cluster()?.members().get(&node.id).map(|member| member.certificate);
                let certificate = listed_certificate.ok_or_else(|| {
                    Failure::usage(format!("the backup's cluster.toml has no cosigner {}", node.id))
                })?;
                StoredKeys::restore(&unfinished, entries).map_err(Failure::failed)?;
                write_empty_state(&unfinished, node.id, certificate, hooks)?;
                names.insert("keys".to_owned());
            }
            None => write_standalone_state(&unfinished, watermarks)?,
        }

        check_absent(names.iter().map(|name| home.root().join(name)), "--home")?;
        // `cosigner.toml` comes last, because it marks the home directory as complete.
        let mut names = Vec::from_iter(names);
        names.sort_by_key(|name| name == "cosigner.toml");
        out.finish(&names)
    }
}

pub fn invalid_backup(source: &str, error: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("{source}: {error}. Nothing was written"))
}

fn files(entries: &[BackupEntry]) -> impl Iterator<Item = (&Path, &[u8])> {
    let files = entries.iter().filter(|entry| entry.kind == EntryKind::File);
    files.map(|entry| (Path::new(OsStr::from_bytes(&entry.name)), entry.value.as_slice()))
}

/// Builds the initial watermarks of a standalone signer. Every chain needs an explicit height or
/// `--state-later` from the operator (I2).
fn initial_watermarks(
    keys: &BTreeMap<ChainId, [u8; 32]>,
    state_heights: &[(Option<ChainId>, Height)],
    state_later: bool,
    now: UnixMillis,
) -> Result<Vec<(ChainId, KeyId, Record)>, Failure> {
    let names = || keys.keys().map(ChainId::as_str).collect::<Vec<_>>().join(", ");
    let only_chain = if keys.len() == 1 { keys.keys().next() } else { None };

    let mut heights = BTreeMap::new();
    for (chain, height) in state_heights {
        let chain = chain.as_ref().or(only_chain).filter(|chain| keys.contains_key(*chain));
        let chain = chain.ok_or_else(|| {
            Failure::usage(format!(
                "use --state-height CHAIN=H, where CHAIN is one of the chains in the backup: {}",
                names()
            ))
        })?;
        if heights.insert(chain, *height).is_some() {
            return Err(Failure::usage(format!("--state-height is given twice for chain {chain}")));
        }
    }

    let watermark = |(chain, key): (&ChainId, &[u8; 32])| {
        let record = match heights.get(chain) {
            Some(height) => Record::floor(*height, now),
            None if state_later => Record::staged(now),
            None => {
                return Err(Failure::usage(format!(
                    "a backup contains no signing state. Add --state-height {chain}=H with a \
                     height that the chain has not reached, or add --state-later. Nothing was \
                     written",
                    chain = shell_quote(&chain)
                )));
            }
        };
        Ok((chain.clone(), KeyId::from_bytes(*key), record))
    };
    keys.iter().map(watermark).collect()
}

#[cfg(fuzzing)]
impl<R: DeserializeOwned> OpenedBackup<R> {
    /// For tests/fuzz: reads a manifest without the cost of deriving a key.
    pub fn fuzz_manifest(json: &[u8]) -> Option<Self> {
        Some(Self { manifest: serde_json::from_slice(json).ok()?, entries: Vec::new() })
    }
}

/// For tests/fuzz: the paths of the files that a restore would accept.
#[cfg(fuzzing)]
pub fn fuzz_restored_paths(entries: &[BackupEntry]) -> impl Iterator<Item = &Path> {
    files(entries).map(|(name, _)| name).filter(|name| is_restorable(name))
}
