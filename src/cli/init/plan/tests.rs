use std::path::Path;
use std::time::Duration;

use super::*;
use crate::backend::{FileSource, KeyFault, Permit, Signatures};
use crate::types::Algorithm;

/// A key that is where it says, or not.
struct Key {
    public_key: PublicKey,
    fault: Option<KeyFault>,
}

impl WholeKey for Key {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&mut self, _: Permit<'_>) -> Result<Signatures, KeyFault> {
        Err(KeyFault::Other("nothing is signed when homes are made".to_owned()))
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        self.fault.clone().map_or(Ok(()), Err)
    }
}

fn public(byte: u8) -> PublicKey {
    PublicKey::ed25519([byte; 32])
}

/// Learns the public key of a key that is `found`, with a fault.
fn learned(
    pinned: Option<u8>,
    found: u8,
    fault: Option<KeyFault>,
) -> (Result<PublicKey, Failure>, Vec<String>) {
    let source = Source::File(FileSource { algorithm: Algorithm::Ed25519, path: "k".into() });
    let pinned = pinned.map(public);
    let mut warnings = Vec::new();
    let open = |_: &Source, _: Option<&PublicKey>| -> Result<Box<dyn WholeKey>, OpenError> {
        Ok(Box::new(Key { public_key: public(found), fault }))
    };
    (learn(&source, pinned.as_ref(), open, &mut warnings), warnings)
}

#[test]
fn a_key_that_can_be_reached_says_which_it_is() {
    for pinned in [None, Some(7)] {
        let (found, warnings) = learned(pinned, 7, None);
        assert_eq!(found.unwrap(), public(7));
        assert!(warnings.is_empty());
    }
}

#[test]
fn another_key_than_was_named_is_refused() {
    let (found, _) = learned(Some(8), 7, None);
    let Failure { exit, message: text } = found.unwrap_err();
    assert_eq!(exit, Exit::Refused);
    assert!(text.starts_with("--public-key CAgI") && text.contains("BwcH"), "{text}");
    let wrong = KeyFault::WrongKey { expected: public(7), found: public(8) };
    let (found, _) = learned(Some(7), 7, Some(wrong));
    let Failure { exit, message: text } = found.unwrap_err();
    assert_eq!(exit, Exit::Refused);
    assert!(!text.contains("pass --public-key"), "{text}");
}

#[test]
fn a_key_that_cannot_be_reached_is_refused_unless_its_public_key_is_given() {
    let away = || Some(KeyFault::NoAnswer { waited: Duration::from_secs(1) });
    let (found, _) = learned(None, 7, away());
    let text = found.unwrap_err().message;
    assert!(text.contains("has not responded") && text.contains("pass --public-key"), "{text}");
    let (found, warnings) = learned(Some(7), 7, away());
    assert_eq!(found.unwrap(), public(7));
    assert!(warnings[0].contains("has not responded"), "{warnings:?}");
}

#[test]
fn a_key_that_can_never_sign_is_refused_even_if_its_public_key_is_given() {
    let unfit = || Some(KeyFault::Unfit("not for signing".to_owned()));
    for pinned in [None, Some(7)] {
        let (found, _) = learned(pinned, 7, unfit());
        let text = found.unwrap_err().message;
        assert!(text.contains("not for signing") && !text.contains("--public-key"), "{text}");
    }
}

#[test]
fn paths_inside_the_home_are_written_without_it() {
    let directory = tempfile::tempdir().unwrap();
    let home = Home::new(directory.path());
    for (path, written) in [
        (home.root().join("sub/key.json"), Path::new("sub/key.json").to_owned()),
        ("/elsewhere/key.json".into(), "/elsewhere/key.json".into()),
    ] {
        let source = Source::File(FileSource { algorithm: Algorithm::Ed25519, path });
        let written = Source::File(FileSource { algorithm: Algorithm::Ed25519, path: written });
        assert_eq!(inside(&home, &source), written);
    }
}
