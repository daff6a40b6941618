//! Fuzzes share files: arbitrary bytes, a sealed file that is changed or truncated, and the
//! decrypted content. Only the unmodified sealed file may open.
//!
//! The cost of the key derivation is not stored in the file, so no file can raise it. The time and
//! memory limits of every fuzz target are far below what a file could otherwise demand.

use std::sync::LazyLock;

use cosigner::types::{ChainId, MemberId, SetupHash};
use cosigner_home::keystore::{
    ShareContent, ShareFileError, ShareHead, fuzz_share_content, open_share, read_head, seal_share,
};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

const PASSPHRASE: &str = "correct horse";
/// The first line of a file with one share, and of a file with several.
const FIRST_LINES: [&[u8]; 2] = [b"cosigner share 1\n", b"cosigner share 2\n"];

fn head() -> ShareHead {
    ShareHead {
        member: MemberId::new(3).unwrap(),
        members: SetupHash([7; 32]),
        serial: 5,
        chain: ChainId::new("osmosis-1").unwrap(),
    }
}

static SEALED: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let content = ShareContent {
        share: Zeroizing::new([9; 32]),
        floor: vec![1, 2, 3],
        list: "version = 1\n".to_owned(),
        settings: "[[chain]]\n".to_owned(),
    };
    seal_share(&head(), &[content], PASSPHRASE).unwrap()
});

fn with_checksum(file: &[u8]) -> Vec<u8> {
    [file, Sha256::digest(file).as_slice()].concat()
}

/// Checks that a parsed header matches the bytes of the file.
fn check_head(file: &[u8]) {
    match read_head(file) {
        Ok(head) => {
            let ShareHead { member, members, serial, chain } = head;
            let chain = chain.as_str().as_bytes();
            let written: [&[u8]; 5] = [
                &member.get().to_be_bytes(),
                &members.0,
                &serial.to_be_bytes(),
                &[u8::try_from(chain.len()).unwrap()],
                chain,
            ];
            let mut first_lines = FIRST_LINES.iter();
            let rest = first_lines.find_map(|line| file.strip_prefix(*line)).unwrap();
            assert!(rest.starts_with(&written.concat()));
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

/// The sealed file without its checksum, truncated and with some bytes changed.
fn changed(input: &[u8]) -> Vec<u8> {
    let mut file = SEALED[..SEALED.len() - 32].to_vec();
    let (cut, changes) = input.split_first().unwrap_or((&0, &[]));
    file.truncate(file.len().saturating_sub(usize::from(*cut)));
    for change in changes.chunks_exact(2) {
        let at = usize::from(change[0]);
        if let Some(byte) = file.get_mut(at) {
            *byte = change[1];
        }
    }
    file
}

/// Opens a file with the correct passphrase. Only the unmodified file may succeed.
fn open(file: &[u8]) {
    match open_share(file, PASSPHRASE) {
        Ok((opened, content)) => {
            assert_eq!(file, *SEALED, "a changed file that opens");
            assert_eq!((opened, *content[0].share), (head(), [9; 32]));
        }
        Err(ShareFileError::Derive(error)) => panic!("{error}"),
        Err(_) => assert_ne!(file, *SEALED, "a sealed file that does not open"),
    }
}

/// The first byte selects what the rest is: decrypted content (`s`), a whole file (`f`), or changes
/// to the sealed file (`d`). After `open`, the changed file also gets a valid checksum, so that it
/// reaches decryption.
pub fn run(input: &[u8]) {
    match input.split_first() {
        Some((b's', content)) => fuzz_share_content(content),
        Some((b'f', file)) => {
            check_head(file);
            check_head(&with_checksum(file));
        }
        Some((b'd', changes)) => {
            let file = changed(changes);
            check_head(&file);
            check_head(&with_checksum(&file));
            // Without a valid checksum, no key is derived.
            open(&file);
        }
        // This case is rare on purpose, because deriving a key takes a tenth of a second.
        Some((b'o', changes)) if changes.starts_with(b"pen") && changes.len() <= 8 => {
            open(&with_checksum(&changed(&changes[3..])));
        }
        _ => {}
    }
}
