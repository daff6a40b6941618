//! The passphrase-protected file that carries shares to a cosigner's machine.
//!
//! | what | bytes |
//! |---|---|
//! | `cosigner share 1` (one share) or `cosigner share 2` (several), newline | 17 |
//! | member | 2 |
//! | hash of the members | 32 |
//! | version of the member list | 8 |
//! | length of the first chain ID, that chain ID | 1 + up to 50 |
//! | salt | 16 |
//! | nonce | 12 |
//! | encrypted content and its tag | all but the last 32 |
//! | SHA-256 of everything before | 32 |
//!
//! Numbers are big-endian. The key is derived from the passphrase with Argon2id (RFC 9106, second
//! recommended parameters: 64 MiB, three passes, four lanes). The cipher is ChaCha20-Poly1305, with
//! everything before the content as associated data. The recipient can therefore be read before the
//! passphrase is entered, and is authenticated once the file is decrypted. The hash only
//! distinguishes a damaged file from a wrong passphrase.

use argon2::{Algorithm, Argon2, Params, Version};
use chacha20poly1305::aead::{AeadInOut as _, KeyInit as _};
use chacha20poly1305::{ChaCha20Poly1305, Nonce};
use cosigner_core::types::{ChainId, MemberId, Reader, SetupHash, strip_bom};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

const MAGIC: &[u8] = b"cosigner share ";
/// Every release reads this version, so a single share is still written in it.
const ONE_SHARE: &[u8] = b"1\n";
/// The contents follow each other. Only the first has the member list.
const SEVERAL_SHARES: &[u8] = b"2\n";
const SALT_BYTES: usize = 16;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 32;
/// The memory cost of Argon2id: 64 MiB.
pub const KDF_MEMORY_KIB: u32 = 64 << 10;
const PASSES: u32 = 3;
const LANES: u32 = 4;

/// A passphrase, and the memory cost of deriving a key from it. Files do not store that cost,
/// so the product must always use [`KDF_MEMORY_KIB`]. The simulation uses a lower one.
#[derive(Clone, Copy)]
pub struct Passphrase<'p> {
    pub text: &'p str,
    pub memory_kib: u32,
}

impl<'p> From<&'p str> for Passphrase<'p> {
    fn from(text: &'p str) -> Self {
        Self { text, memory_kib: KDF_MEMORY_KIB }
    }
}

/// An attacker who has the file can guess passphrases offline, without limit.
pub const MIN_PASSPHRASE_CHARS: usize = 8;

/// How many shares one file may hold.
pub const MAX_SHARES_PER_FILE: usize = 100;

pub const MAX_SHARE_FILE_BYTES: usize = 1 << 20;

/// The recipient of a share. It is plaintext, and is authenticated once the file is decrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareHead {
    pub member: MemberId,
    /// The hash of the members for which the share was dealt.
    pub members: SetupHash,
    /// The version of the member list in the file.
    pub serial: u64,
    pub chain: ChainId,
}

/// What a cosigner needs to serve an additional chain. The share is wiped on drop.
pub struct ShareContent {
    pub share: Zeroizing<[u8; 32]>,
    /// The initial watermark, in the encoding of `watermark`. Empty if the file has none.
    pub floor: Vec<u8>,
    /// The member list, the text of `cluster.toml`.
    pub list: String,
    /// The chain's settings for `cosigner.toml`.
    pub settings: String,
}

/// Why a share file could not be written or opened.
#[derive(Debug, thiserror::Error)]
pub enum ShareFileError {
    #[error("this is not a cosigner share file")]
    NotAShareFile,
    #[error("this share file has an unsupported format; use the release that wrote it")]
    Version,
    /// The file has converted line endings or a byte-order mark.
    #[error(
        "this share file was damaged by being copied as text; copy the original again in binary \
         mode"
    )]
    AsText,
    #[error("this share file is damaged; copy the original again")]
    Damaged,
    #[error("wrong passphrase for this file")]
    Passphrase,
    /// An attacker who has the file can guess passphrases offline, without limit.
    #[error("the passphrase must have at least {MIN_PASSPHRASE_CHARS} characters, but has {0}")]
    Short(usize),
    #[error("the member list is too long for a share file")]
    TooLong,
    #[error("cannot get random bytes from the system: {0}")]
    Randomness(getrandom::Error),
    /// Not enough memory, most likely.
    #[error("cannot derive a key from the passphrase: {0}")]
    Derive(argon2::Error),
}

/// Rejects a passphrase that is too short to resist guessing.
pub fn check_passphrase(passphrase: &str) -> Result<(), ShareFileError> {
    match passphrase.chars().count() {
        count if count < MIN_PASSPHRASE_CHARS => Err(ShareFileError::Short(count)),
        _ => Ok(()),
    }
}

pub fn seal_share<'p>(
    head: &ShareHead,
    contents: &[ShareContent],
    passphrase: impl Into<Passphrase<'p>>,
) -> Result<Vec<u8>, ShareFileError> {
    let passphrase = passphrase.into();
    check_passphrase(passphrase.text)?;

    let mut salt = [0; SALT_BYTES];
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut salt).map_err(ShareFileError::Randomness)?;
    getrandom::fill(&mut nonce).map_err(ShareFileError::Randomness)?;

    let version = if contents.len() == 1 { ONE_SHARE } else { SEVERAL_SHARES };
    let mut file = encode_header(version, head, &salt, &nonce)?;
    let mut sealed = encode(contents)?;
    let cipher = cipher(passphrase, &salt)?;
    cipher
        .encrypt_in_place(&Nonce::from(nonce), &file, &mut *sealed)
        .map_err(|_| ShareFileError::TooLong)?;

    file.extend_from_slice(&sealed);
    let checksum = Sha256::digest(&file);
    file.extend_from_slice(&checksum);
    if file.len() > MAX_SHARE_FILE_BYTES { Err(ShareFileError::TooLong) } else { Ok(file) }
}

/// Reads the recipient of a share file, which is not authenticated until [`open_share`] succeeds.
///
/// Fails if the file is not a share file, has another version, or is damaged.
pub fn read_head(file: &[u8]) -> Result<ShareHead, ShareFileError> {
    parse(file).map(|parts| parts.head)
}

pub fn open_share<'p>(
    file: &[u8],
    passphrase: impl Into<Passphrase<'p>>,
) -> Result<(ShareHead, Vec<ShareContent>), ShareFileError> {
    let (parts, passphrase) = (parse(file)?, passphrase.into());
    let content = match unseal(&parts, passphrase) {
        // Some files were encrypted with a passphrase that included the byte-order mark of the
        // passphrase file.
        Err(ShareFileError::Passphrase) => {
            let text = &Zeroizing::new(format!("\u{feff}{}", passphrase.text));
            unseal(&parts, Passphrase { text, ..passphrase })
        }
        unsealed => unsealed,
    }?;

    let is_valid = |all: &Vec<ShareContent>| (all.len() == 1) == (parts.version == ONE_SHARE);
    let contents = decode(&content).filter(is_valid).ok_or(ShareFileError::Damaged)?;
    Ok((parts.head, contents))
}

fn unseal(
    parts: &Parts<'_>,
    passphrase: Passphrase<'_>,
) -> Result<Zeroizing<Vec<u8>>, ShareFileError> {
    let mut content = Zeroizing::new(parts.sealed.to_vec());
    let cipher = cipher(passphrase, &parts.salt)?;
    cipher
        .decrypt_in_place(&Nonce::from(parts.nonce), parts.header, &mut *content)
        .map_err(|_| ShareFileError::Passphrase)?;
    Ok(content)
}

struct Parts<'f> {
    version: &'f [u8],
    head: ShareHead,
    salt: [u8; SALT_BYTES],
    nonce: [u8; NONCE_BYTES],
    /// Everything before the content.
    header: &'f [u8],
    sealed: &'f [u8],
}

fn encode_header(
    version: &[u8],
    head: &ShareHead,
    salt: &[u8; SALT_BYTES],
    nonce: &[u8; NONCE_BYTES],
) -> Result<Vec<u8>, ShareFileError> {
    let chain = head.chain.as_str().as_bytes();
    let mut header = [MAGIC, version].concat();
    header.extend(head.member.get().to_be_bytes());
    header.extend(head.members.0);
    header.extend(head.serial.to_be_bytes());
    header.push(u8::try_from(chain.len()).map_err(|_| ShareFileError::TooLong)?);
    header.extend(chain);
    header.extend(salt);
    header.extend(nonce);
    Ok(header)
}

fn parse(file: &[u8]) -> Result<Parts<'_>, ShareFileError> {
    let rest = strip_bom(file).strip_prefix(MAGIC).ok_or(ShareFileError::NotAShareFile)?;
    if strip_bom(file).len() < file.len() || rest.starts_with(b"1\r") || rest.starts_with(b"2\r") {
        return Err(ShareFileError::AsText);
    }

    // Check the version first, because another version may have a different checksum.
    if !rest.starts_with(ONE_SHARE) && !rest.starts_with(SEVERAL_SHARES) {
        return Err(ShareFileError::Version);
    }

    let (body, checksum) =
        file.split_last_chunk::<CHECKSUM_BYTES>().ok_or(ShareFileError::Damaged)?;
    if Sha256::digest(body).as_slice() != checksum {
        return Err(ShareFileError::Damaged);
    }
    split_body(body).ok_or(ShareFileError::Damaged)
}

fn split_body(body: &[u8]) -> Option<Parts<'_>> {
    let mut rest = Reader(body.strip_prefix(MAGIC)?);
    let version = rest.slice(ONE_SHARE.len())?;
    let member = rest.member()?;
    let members = SetupHash(rest.take()?);
    let serial = u64::from_be_bytes(rest.take()?);
    let [length] = rest.take()?;
    let chain = std::str::from_utf8(rest.slice(length.into())?).ok()?;
    let chain = ChainId::new(chain).ok()?;
    let salt = rest.take()?;
    let nonce = rest.take()?;

    let header = body.get(..body.len().checked_sub(rest.0.len())?)?;
    let head = ShareHead { member, members, serial, chain };
    (rest.0.len() > TAG_BYTES).then_some(Parts {
        version,
        head,
        salt,
        nonce,
        header,
        sealed: rest.0,
    })
}

pub(super) fn cipher(
    passphrase: Passphrase<'_>,
    salt: &[u8],
) -> Result<ChaCha20Poly1305, ShareFileError> {
    Ok(ChaCha20Poly1305::new((&*stretch_passphrase(passphrase, salt)?).into()))
}

/// Derives a key with a memory-hard function, so that passphrases cannot be guessed quickly.
pub(super) fn stretch_passphrase(
    Passphrase { text, memory_kib }: Passphrase<'_>,
    salt: &[u8],
) -> Result<Zeroizing<[u8; 32]>, ShareFileError> {
    let params =
        Params::new(memory_kib, PASSES, LANES, Some(32)).map_err(ShareFileError::Derive)?;
    let mut key = Zeroizing::new([0; 32]);
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(text.as_bytes(), salt, key.as_mut_slice())
        .map_err(ShareFileError::Derive)?;
    Ok(key)
}

impl ShareContent {
    fn parts(&self) -> [&[u8]; 3] {
        [self.floor.as_slice(), self.list.as_bytes(), self.settings.as_bytes()]
    }

    fn read(rest: &mut Reader<'_>) -> Option<Self> {
        let share = Zeroizing::new(rest.take()?);
        let mut part = || {
            let length = u32::from_be_bytes(rest.take()?);
            rest.slice(usize::try_from(length).ok()?).map(<[u8]>::to_vec)
        };

        let floor = part()?;
        let list = String::from_utf8(part()?).ok()?;
        let settings = String::from_utf8(part()?).ok()?;
        Some(Self { share, floor, list, settings })
    }
}

fn encode(contents: &[ShareContent]) -> Result<Zeroizing<Vec<u8>>, ShareFileError> {
    let parts = contents.iter().flat_map(ShareContent::parts);
    let length: usize = parts.map(|part| part.len().saturating_add(4)).sum();

    // Preallocate, including the tag: reallocation would leave unwiped copies of the shares.
    let mut bytes = Zeroizing::new(Vec::with_capacity(32 * contents.len() + length + TAG_BYTES));
    for content in contents {
        bytes.extend(content.share.iter());
        for part in content.parts() {
            let length = u32::try_from(part.len()).map_err(|_| ShareFileError::TooLong)?;
            bytes.extend(length.to_be_bytes());
            bytes.extend(part);
        }
    }
    Ok(bytes)
}

fn decode(bytes: &[u8]) -> Option<Vec<ShareContent>> {
    let mut rest = Reader(bytes);
    // Preallocated for the same reason.
    let mut contents = Vec::with_capacity(MAX_SHARES_PER_FILE);
    while contents.len() < MAX_SHARES_PER_FILE {
        contents.push(ShareContent::read(&mut rest)?);
        if rest.0.is_empty() {
            return Some(contents);
        }
    }
    None
}

/// The entry point through which tests/fuzz reaches the decrypted content. Any accepted input must
/// encode to the same bytes.
#[cfg(fuzzing)]
#[allow(clippy::unwrap_used)]
pub fn fuzz_share_content(bytes: &[u8]) {
    if let Some(content) = decode(bytes) {
        assert_eq!(encode(&content).unwrap().as_slice(), bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSPHRASE: &str = "correct horse";

    fn head() -> ShareHead {
        ShareHead {
            member: MemberId::new(3).unwrap(),
            members: SetupHash([7; 32]),
            serial: 5,
            chain: ChainId::new("osmosis-1").unwrap(),
        }
    }

    fn content() -> ShareContent {
        ShareContent {
            share: Zeroizing::new([9; 32]),
            floor: vec![1, 2, 3],
            list: "version = 1\n".to_owned(),
            settings: "[[chain]]\n".to_owned(),
        }
    }

    fn with_new_checksum(mut file: Vec<u8>) -> Vec<u8> {
        file.truncate(file.len() - CHECKSUM_BYTES);
        let checksum = Sha256::digest(&file);
        file.extend_from_slice(&checksum);
        file
    }

    #[test]
    fn share_file_round_trips() {
        let file = seal_share(&head(), &[content()], PASSPHRASE).unwrap();
        assert_eq!(read_head(&file).unwrap(), head());
        assert!(
            !file.windows(32).any(|window| window == [9; 32]),
            "the share stands there in clear"
        );

        let (opened, mut found) = open_share(&file, PASSPHRASE).unwrap();
        assert_eq!(opened, head());
        let ShareContent { share, floor, list, settings } = found.remove(0);
        let expected = content();
        assert_eq!((share, floor), (expected.share, expected.floor));
        assert_eq!((list, settings), (expected.list, expected.settings));

        let again = seal_share(&head(), &[content()], PASSPHRASE).unwrap();
        assert_ne!(file, again, "salt and nonce are drawn anew");
    }

    #[test]
    fn only_a_file_with_several_shares_has_the_later_version() {
        for (count, version) in [(1, b'1'), (3, b'2')] {
            let contents: Vec<_> = (0..count).map(|_| content()).collect();
            let file = seal_share(&head(), &contents, PASSPHRASE).unwrap();
            assert_eq!(file[MAGIC.len()], version);
            assert_eq!(open_share(&file, PASSPHRASE).unwrap().1.len(), count);
        }
    }

    #[test]
    fn share_file_sealed_with_a_bom_in_the_passphrase_opens_without_it() {
        let file =
            seal_share(&head(), &[content()], format!("\u{feff}{PASSPHRASE}").as_str()).unwrap();
        assert_eq!(open_share(&file, PASSPHRASE).unwrap().0, head());
    }

    #[test]
    fn share_file_errors_distinguish_passphrase_damage_and_format() {
        let file = seal_share(&head(), &[content()], PASSPHRASE).unwrap();
        let refused = open_share(&file, "correct house").err();
        assert!(matches!(refused, Some(ShareFileError::Passphrase)), "{refused:?}");

        for at in [20, 60, file.len() - 40, file.len() - 1] {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            let refused = open_share(&damaged, PASSPHRASE).err();
            assert!(matches!(refused, Some(ShareFileError::Damaged)), "byte {at}: {refused:?}");
        }

        for length in [17, 40, 120, file.len() - 1] {
            let refused = read_head(&file[..length]).err();
            assert!(matches!(refused, Some(ShareFileError::Damaged)), "{length}: {refused:?}");
        }

        assert!(matches!(read_head(b"{}"), Err(ShareFileError::NotAShareFile)));
        let mut later = file;
        later[15] = b'3';
        assert!(matches!(read_head(&later), Err(ShareFileError::Version)));
    }

    /// An attacker can fix the checksum, but not the authentication tag.
    #[test]
    fn share_file_header_is_authenticated() {
        let file = seal_share(&head(), &[content()], PASSPHRASE).unwrap();
        for at in [18, 30, 58, 62] {
            let mut changed = file.clone();
            changed[at] ^= 1;
            let changed = with_new_checksum(changed);
            assert_ne!(read_head(&changed).unwrap(), head(), "byte {at}");
            let refused = open_share(&changed, PASSPHRASE).err();
            assert!(matches!(refused, Some(ShareFileError::Passphrase)), "byte {at}: {refused:?}");
        }
    }

    #[test]
    fn share_file_refuses_a_short_passphrase() {
        let refused = seal_share(&head(), &[content()], "seven77").err();
        assert!(matches!(refused, Some(ShareFileError::Short(7))), "{refused:?}");
    }
}
