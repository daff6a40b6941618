//! The file that `cosigner backup` writes: named secrets, encrypted with a passphrase.
//!
//! | what | bytes |
//! |---|---|
//! | `cosigner backup 1`, newline | 18 |
//! | salt | 16 |
//! | nonce | 12 |
//! | encrypted entries and their tag | all but the last 32 |
//! | SHA-256 of everything before | 32 |
//!
//! An entry is its kind (1 byte), its name and its value. The name and the value each have a 4-byte
//! big-endian length prefix. The encryption is the same as for a share file. The hash only
//! distinguishes a damaged file from a wrong passphrase.

use chacha20poly1305::Nonce;
use chacha20poly1305::aead::AeadInOut as _;
use cosigner_core::types::Reader;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::share_file::{Passphrase, ShareFileError, check_passphrase, cipher};

const MAGIC: &[u8] = b"cosigner backup ";
const VERSION: &[u8] = b"1\n";
const SALT_BYTES: usize = 16;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 32;
/// An entry's kind and its two length prefixes.
const ENTRY_OVERHEAD_BYTES: usize = 1 + 4 + 4;

/// A home directory with a hundred chains needs less than a tenth of this.
pub const MAX_BACKUP_BYTES: usize = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A JSON description of the backup.
    Manifest = 0,
    /// A file, named by its path in the home directory.
    File = 1,
    /// A record of `keys/` as it is stored, named by its namespace, a zero byte and its key.
    KeyRecord = 2,
}

#[derive(PartialEq, Eq)]
pub struct BackupEntry {
    pub kind: EntryKind,
    pub name: Vec<u8>,
    pub value: Zeroizing<Vec<u8>>,
}

#[derive(Debug, thiserror::Error)]
pub enum BackupFileError {
    #[error("this file was not created by `cosigner backup`")]
    NotABackup,
    #[error(
        "this release does not support the format of this backup; use the release that wrote it"
    )]
    UnknownVersion,
    #[error("the backup is truncated or damaged; copy it again, in binary mode")]
    Damaged,
    #[error("wrong passphrase")]
    WrongPassphrase,
    #[error("the backup would be larger than {MAX_BACKUP_BYTES} bytes")]
    TooLarge,
    #[error(transparent)]
    Encryption(#[from] ShareFileError),
}

pub(crate) fn seal_backup(
    entries: &[BackupEntry],
    passphrase: Passphrase<'_>,
) -> Result<Vec<u8>, BackupFileError> {
    check_passphrase(passphrase.text)?;

    let mut salt = [0; SALT_BYTES];
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut salt).map_err(ShareFileError::Randomness)?;
    getrandom::fill(&mut nonce).map_err(ShareFileError::Randomness)?;

    let mut file = [MAGIC, VERSION, &salt, &nonce].concat();
    let mut content = encode(entries)?;
    cipher(passphrase, &salt)?
        .encrypt_in_place(&Nonce::from(nonce), &file, &mut *content)
        .map_err(|_| BackupFileError::TooLarge)?;

    file.extend_from_slice(&content);
    let checksum = Sha256::digest(&file);
    file.extend_from_slice(&checksum);
    if file.len() > MAX_BACKUP_BYTES { Err(BackupFileError::TooLarge) } else { Ok(file) }
}

/// A backup whose checksum is valid, and that has not been decrypted yet.
pub struct SealedBackup<'f> {
    header: &'f [u8],
    salt: [u8; SALT_BYTES],
    nonce: [u8; NONCE_BYTES],
    content: &'f [u8],
}

impl<'f> SealedBackup<'f> {
    pub fn parse(file: &'f [u8]) -> Result<Self, BackupFileError> {
        let rest = file.strip_prefix(MAGIC).ok_or(BackupFileError::NotABackup)?;
        let (body, checksum) =
            file.split_last_chunk::<CHECKSUM_BYTES>().ok_or(BackupFileError::Damaged)?;
        if Sha256::digest(body).as_slice() != checksum {
            return Err(BackupFileError::Damaged);
        }

        if !rest.starts_with(VERSION) {
            return Err(BackupFileError::UnknownVersion);
        }
        Self::split(body).ok_or(BackupFileError::Damaged)
    }

    fn split(body: &'f [u8]) -> Option<Self> {
        let mut rest = Reader(body.strip_prefix(MAGIC)?.strip_prefix(VERSION)?);
        let salt = rest.take()?;
        let nonce = rest.take()?;
        Some(Self { header: body.strip_suffix(rest.0)?, salt, nonce, content: rest.0 })
    }

    pub fn open(&self, passphrase: Passphrase<'_>) -> Result<Vec<BackupEntry>, BackupFileError> {
        let mut content = Zeroizing::new(self.content.to_vec());
        cipher(passphrase, &self.salt)?
            .decrypt_in_place(&Nonce::from(self.nonce), self.header, &mut *content)
            .map_err(|_| BackupFileError::WrongPassphrase)?;
        decode(&content).ok_or(BackupFileError::Damaged)
    }
}

fn encode(entries: &[BackupEntry]) -> Result<Zeroizing<Vec<u8>>, BackupFileError> {
    // Preallocate: reallocation would leave unwiped copies of the secrets.
    let sizes = entries
        .iter()
        .flat_map(|entry| [ENTRY_OVERHEAD_BYTES, entry.name.len(), entry.value.len()]);
    let mut content = Zeroizing::new(Vec::with_capacity(sizes.chain([TAG_BYTES]).sum()));

    for entry in entries {
        content.push(entry.kind as u8);
        for field in [entry.name.as_slice(), &entry.value] {
            let length = u32::try_from(field.len()).map_err(|_| BackupFileError::TooLarge)?;
            content.extend(length.to_be_bytes());
            content.extend_from_slice(field);
        }
    }
    Ok(content)
}

fn decode(content: &[u8]) -> Option<Vec<BackupEntry>> {
    let mut rest = Reader(content);
    let mut entries = Vec::new();
    while let Some([kind]) = rest.take() {
        let kinds = [EntryKind::Manifest, EntryKind::File, EntryKind::KeyRecord];
        let kind = kinds.into_iter().find(|known| *known as u8 == kind)?;

        let mut field = || {
            let length = usize::try_from(u32::from_be_bytes(rest.take()?)).ok()?;
            rest.slice(length).map(<[u8]>::to_vec)
        };
        entries.push(BackupEntry { kind, name: field()?, value: Zeroizing::new(field()?) });
    }
    Some(entries)
}

/// For tests/fuzz: decodes the decrypted content. Any accepted input must encode to the same bytes.
#[cfg(fuzzing)]
#[allow(clippy::unwrap_used)]
pub fn fuzz_backup_entries(content: &[u8]) -> Option<Vec<BackupEntry>> {
    decode(content).inspect(|entries| assert_eq!(encode(entries).unwrap().as_slice(), content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_opens_only_if_intact_and_with_its_passphrase() {
        let value = Zeroizing::new(b"a secret value".to_vec());
        let entries = [BackupEntry { kind: EntryKind::File, name: b"name".to_vec(), value }];
        let file = seal_backup(&entries, "correct horse".into()).unwrap();
        assert!(!file.windows(6).any(|part| part == b"secret"));

        let sealed = SealedBackup::parse(&file).unwrap();
        assert!(sealed.open("correct horse".into()).unwrap() == entries);
        assert!(matches!(
            sealed.open("another horse".into()),
            Err(BackupFileError::WrongPassphrase)
        ));

        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(SealedBackup::parse(&changed).is_err(), "changed at {at}");
            assert!(SealedBackup::parse(&file[..at]).is_err(), "truncated at {at}");
        }
    }
}
