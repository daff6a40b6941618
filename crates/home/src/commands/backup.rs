//! Writes a cosigner's keys and settings to one encrypted file, and restores them.
//!
//! A backup never contains `state/`, so a restore cannot bring back a stale watermark. Files
//! outside the home directory and keys in a token or KMS are not included either. The command lists
//! them for the operator.

mod restore;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use cosigner_core::fs::read_up_to;
use cosigner_core::types::{ChainId, PublicKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::addition::store_recovery;
use crate::backend::{Pin, Source};
use crate::commands::destination::Destination;
use crate::commands::hooks::Note;
use crate::config::{CosignerSettings, KeySource, KeysSecret, Settings};
use crate::directory::Home;
use crate::failure::Failure;
use crate::keystore::{
    BackupEntry, EntryKind, MAX_BACKUP_BYTES, Passphrase, SealedBackup, StoredKeys, seal_backup,
};
use crate::load::{LoadError, consensus_keys, read_keys_secret};
#[cfg(fuzzing)]
#[doc(hidden)]
pub use restore::fuzz_restored_paths;
pub use restore::{OpenedBackup, Restore, invalid_backup};

/// The size limit for one backed-up file, well above that of any real file in a home directory.
const MAX_FILE_BYTES: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
struct Manifest<R> {
    record: R,
    /// For a standalone signer, the key ID of each chain, which `restore` needs for the new
    /// watermarks. `None` for a member of a cluster.
    standalone_keys: Option<BTreeMap<ChainId, [u8; 32]>>,
}

pub struct WrittenBackup<R> {
    pub record: R,
    /// What the backup does not contain, for the operator.
    pub omissions: Vec<String>,
}

/// Writes a backup, or returns `None` if `out` already has a current one.
///
/// `record` describes the cluster for the manifest, while no reshare can change it. The caller
/// keeps that description in the home directory as `record_file`.
pub fn write_backup<R: Serialize>(
    home: &Home,
    settings: &Settings,
    passphrase: Passphrase<'_>,
    out: &Destination<'_>,
    (record_file, record): (&str, impl FnOnce() -> Result<R, Failure>),
    note: Note,
) -> Result<Option<WrittenBackup<R>>, Failure> {
    // The cosigner may not have started since a recovery or an upgrade.
    store_recovery(home).map_err(Failure::could_not("write", &home.recovery_json()))?;
    let (record, entries) = read_home(home, settings, record, note)?;
    let is_current = |file: &[u8]| {
        #[expect(clippy::disallowed_methods, reason = "secret exit: only compared")]
        let stored = SealedBackup::parse(file).and_then(|sealed| sealed.open(passphrase));
        stored.is_ok_and(|stored| content_of(&stored) == content_of(&entries))
    };
    if out.is_written(MAX_BACKUP_BYTES, is_current)? {
        return Ok(None);
    }

    let omissions =
        [external_requirements(home, settings), other_entries(home, settings, record_file)]
            .concat();
    let file = seal_backup(&entries, passphrase).map_err(Failure::failed)?;
    out.write(&file)?;
    Ok(Some(WrittenBackup { record, omissions }))
}

/// The entries without the manifest, which records when the backup was made.
fn content_of(entries: &[BackupEntry]) -> Vec<(EntryKind, &[u8], &[u8])> {
    let content = entries.iter().filter(|entry| entry.kind != EntryKind::Manifest);
    content.map(|entry| (entry.kind, entry.name.as_slice(), entry.value.as_slice())).collect()
}

fn read_home<R: Serialize>(
    home: &Home,
    settings: &Settings,
    record: impl FnOnce() -> Result<R, Failure>,
    note: Note,
) -> Result<(R, Vec<BackupEntry>), Failure> {
    // While `keys/` is open here, no reshare can change it or `cluster.toml`. The running cosigner
    // waits half a second for it.
    let keys = settings
        .node
        .as_ref()
        .map(|_| StoredKeys::from_home(home))
        .transpose()
        .map_err(LoadError::from)?;
    #[expect(clippy::disallowed_methods, reason = "secret exit: an encrypted backup")]
    let mut entries = keys
        .as_ref()
        .map_or(Ok(Vec::new()), StoredKeys::backup_entries)
        .map_err(LoadError::from)?;

    let record = record()?;
    for path in files(home, settings) {
        entries.extend(name_in_home(home, &path).map(|name| file_entry(&path, name)).transpose()?);
    }

    if let Some((keys, node)) = keys.zip(settings.node.as_ref()) {
        check_shares(home, settings, node, &keys, note)?;
    }

    let key_ids = |keys: BTreeMap<ChainId, PublicKey>| {
        keys.into_iter().map(|(chain, key)| (chain, *key.id().as_bytes())).collect()
    };
    let standalone_keys =
        settings.node.is_none().then(|| consensus_keys(home)).transpose()?.map(key_ids);
    let manifest = serde_json::to_vec(&Manifest { record: &record, standalone_keys })
        .map_err(Failure::failed)?;
    entries.push(BackupEntry {
        kind: EntryKind::Manifest,
        name: Vec::new(),
        value: Zeroizing::new(manifest),
    });

    Ok((record, entries))
}

/// Refuses shares that a restored cosigner could not start with, because the operator destroys the
/// earlier backups next.
fn check_shares(
    home: &Home,
    settings: &Settings,
    node: &CosignerSettings,
    keys: &StoredKeys,
    note: Note,
) -> Result<(), LoadError> {
    let secret = match &node.keys_secret {
        None => None,
        Some(source @ KeysSecret::File(_)) => Some(read_keys_secret(source, "")?),
        Some(_) => {
            note(format_args!(
                "warning: the shares are encrypted and could not be checked. Keep the previous \
                 backup until you have made the next one"
            ));
            return Ok(());
        }
    };

    let split = settings.chains.iter().filter(|chain| chain.key == KeySource::Threshold);
    let keystore = keys.read(secret.as_ref().map(|secret| secret.as_slice()))?;
    keystore.keys(&home.cluster()?, split.map(|chain| &chain.id))?;
    Ok(())
}

/// Lists the entries of the home directory that the backup omits, such as the key file of a removed
/// chain.
fn other_entries(home: &Home, settings: &Settings, record_file: &str) -> Vec<String> {
    let known: Vec<PathBuf> = files(home, settings)
        .into_iter()
        .chain([home.state(), home.keys(), home.root().join(record_file)])
        .collect();

    let mut directories = vec![home.root().to_owned()];
    let mut others = Vec::new();
    while let Some(directory) = directories.pop() {
        for path in directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()) {
            if !known.iter().any(|known| known.starts_with(&path)) {
                others.push(format!(
                    "{}, which the settings do not use as a key or certificate",
                    path.display()
                ));
            } else if !known.contains(&path) {
                directories.push(path);
            }
        }
    }

    others.sort();
    others
}

/// The files that a cosigner reads at startup, inside or outside the home directory. Files that
/// hold a PIN or the secret of `keys/` are excluded.
fn files(home: &Home, settings: &Settings) -> Vec<PathBuf> {
    let optional = [
        home.cluster_toml(),
        home.certificates_toml(),
        home.certificate_key(),
        home.recovery_json(),
        settings.noise_identity.clone(),
    ];
    let mut files = vec![home.cosigner_toml()];
    files.extend(optional.into_iter().filter(|path| path.exists()));

    for source in whole_keys(settings) {
        match source {
            Source::File(file) => files.push(file.path.clone()),
            Source::Vault(vault) => files.extend(vault.ca_file.clone()),
            Source::Pkcs11(_) | Source::AwsKms(_) => {}
        }
    }
    let tls = settings.service.iter().filter_map(|service| service.tls.as_ref());
    files.extend(tls.flat_map(|tls| [tls.certificate.clone(), tls.key.clone()]));

    files.sort();
    files.dedup();
    files
}

fn whole_keys(settings: &Settings) -> impl Iterator<Item = &Source> {
    let chain_keys = settings.chains.iter().filter_map(|chain| match &chain.key {
        KeySource::Whole(source) => Some(source),
        KeySource::Threshold => None,
    });
    chain_keys
        .chain(settings.service.iter().flat_map(|service| &service.keys).map(|key| &key.source))
}

fn name_in_home<'p>(home: &Home, path: &'p Path) -> Option<&'p Path> {
    path.strip_prefix(home.root()).ok().filter(|name| is_restorable(name))
}

/// Whether a backup may contain this path. It must be inside the home directory, and outside
/// `state/` and `keys/`.
fn is_restorable(name: &Path) -> bool {
    let is_inside = name.components().all(|part| matches!(part, Component::Normal(_)));
    is_inside
        && name.file_name().is_some()
        && !name.starts_with("state")
        && !name.starts_with("keys")
}

fn file_entry(path: &Path, name: &Path) -> Result<BackupEntry, Failure> {
    let content = File::open(path).and_then(|file| read_up_to(file, MAX_FILE_BYTES));
    let value = content.map_err(Failure::could_not("read", path))?;
    let value = value.ok_or_else(|| {
        Failure::usage(format!("{}: larger than {MAX_FILE_BYTES} bytes", path.display()))
    })?;
    Ok(BackupEntry { kind: EntryKind::File, name: name.as_os_str().as_bytes().to_vec(), value })
}

/// Lists what a restored cosigner needs in addition to its backup.
pub fn external_requirements(home: &Home, settings: &Settings) -> Vec<String> {
    let outside =
        files(home, settings).into_iter().filter(|path| name_in_home(home, path).is_none());
    let mut omissions: Vec<String> =
        outside.map(|path| format!("{} (outside the home directory)", path.display())).collect();

    for source in whole_keys(settings) {
        omissions.extend(match source {
            Source::File(_) => None,
            Source::Pkcs11(token) if matches!(token.pin, Pin::Inline(_)) => {
                Some("the key in the PKCS#11 token".to_owned())
            }
            Source::Pkcs11(_) => Some("the key in the PKCS#11 token, and its PIN".to_owned()),
            Source::AwsKms(_) => Some("the key in AWS KMS, and the credentials for it".to_owned()),
            Source::Vault(_) => Some("the key in Vault, and a token for it".to_owned()),
        });
    }

    let secret = settings.node.as_ref().and_then(|node| node.keys_secret.as_ref());
    omissions.extend(secret.map(|secret| {
        format!("the secret that encrypts keys/ ({secret}). The backup is useless without it")
    }));

    omissions.dedup();
    omissions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_rejects_state_keys_and_paths_outside_the_home() {
        for name in ["cosigner.toml", "secrets/key.json", "statement"] {
            assert!(is_restorable(Path::new(name)), "{name}");
        }
        for name in [
            "",
            "state",
            "state/watermarks/a",
            "./state/db",
            "keys/db",
            "../a",
            "a/../../b",
            "/etc/passwd",
        ] {
            assert!(!is_restorable(Path::new(name)), "{name}");
        }
    }
}
