//! Fuzzes what `cosigner restore` reads from a file or from standard input: the encrypted file, its
//! entries, the manifest and the records of `keys/`. A restore must write only inside the home
//! directory, and must never bring back or assume a signing state.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use cosigner::types::{ChainId, UnixMillis};
use cosigner_daemon::BackupRecord;
use cosigner_home::commands::backup::{OpenedBackup, fuzz_restored_paths};
use cosigner_home::keystore::{SealedBackup, fuzz_backup_entries, fuzz_key_record};
use sha2::{Digest as _, Sha256};

fn check_file(body: &[u8]) {
    let mut file = [body, Sha256::digest(body).as_slice()].concat();
    if SealedBackup::parse(&file).is_ok() {
        assert!(body.starts_with(b"cosigner backup 1\n"));
        file[body.len() - 1] ^= 1;
        assert!(SealedBackup::parse(&file).is_err(), "a damaged file that is accepted");
    }
    let _ = SealedBackup::parse(body);
}

/// Works on the bytes, because the product relies on the components of a `Path`.
fn check_path(path: &Path) {
    let parts: Vec<_> = path.as_os_str().as_bytes().split(|byte| *byte == b'/').collect();
    let forbidden: [&[u8]; 4] = [b"", b".", b"state", b"keys"];
    assert!(!forbidden.contains(&parts[0]) && !parts.contains(&b"..".as_slice()), "{path:?}");
}

fn check_manifest(json: &[u8]) {
    let plan = |state_later| {
        OpenedBackup::<BackupRecord>::fuzz_manifest(json)?
            .plan(&[], state_later, UnixMillis(1))
            .ok()
    };

    // Without a height from the operator, a key gets no watermark or is staged.
    if let Some(restore) = plan(false) {
        assert!(restore.watermarks().is_empty());
    }
    if let Some(restore) = plan(true) {
        assert!(restore.watermarks().iter().all(|(.., record)| record.is_staged()));
    }
}

/// The first byte selects what the rest is: a file without its checksum (`f`), decrypted entries
/// (`e`), a manifest (`m`) or a record of `keys/` (`k`).
pub fn run(input: &[u8]) {
    match input.split_first() {
        Some((b'f', body)) => check_file(body),
        Some((b'e', content)) => {
            let entries = fuzz_backup_entries(content).unwrap_or_default();
            fuzz_restored_paths(&entries).for_each(check_path);
        }
        Some((b'm', json)) => check_manifest(json),
        Some((b'k', value)) => fuzz_key_record(&ChainId::new("c").unwrap(), value),
        _ => {}
    }
}
