//! Tests of how `init` determines the public key and writes key paths.

use std::path::Path;
use std::time::Duration;

use cosigner_core::types::Algorithm;
use cosigner_engine::signing::{KeyFault, Signatures};

use super::*;
use crate::backend::{FileSource, Permit};

/// A key whose health check fails with `fault`, if that is set.
struct MockKey {
    public_key: PublicKey,
    fault: Option<KeyFault>,
}

impl WholeKey for MockKey {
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

/// Resolves the public key of a mock backend that holds the key `found`. Also returns the warnings.
fn resolve_with_mock(
    pinned: Option<u8>,
    found: u8,
    fault: Option<KeyFault>,
) -> (Result<PublicKey, Failure>, Vec<String>) {
    let source = Source::File(FileSource { algorithm: Algorithm::Ed25519, path: "k".into() });
    let pinned = pinned.map(public);
    let mut warnings = Vec::new();
    let open = |_: &Source, _: Option<&PublicKey>| -> Result<Box<dyn WholeKey>, OpenError> {
        Ok(Box::new(MockKey { public_key: public(found), fault }))
    };
    (resolve_public_key(&source, pinned.as_ref(), open, &mut warnings), warnings)
}

#[test]
fn init_reads_the_public_key_from_a_reachable_backend() {
    for pinned in [None, Some(7)] {
        let (found, warnings) = resolve_with_mock(pinned, 7, None);
        assert_eq!(found.unwrap(), public(7));
        assert!(warnings.is_empty());
    }
}

#[test]
fn init_refuses_a_key_that_does_not_match_the_given_public_key() {
    let (found, _) = resolve_with_mock(Some(8), 7, None);
    let Failure { exit, message: text } = found.unwrap_err();
    assert_eq!(exit, Exit::Refused);
    assert!(text.starts_with("--public-key CAgI") && text.contains("BwcH"), "{text}");

    let wrong = KeyFault::WrongKey { expected: public(7), found: public(8) };
    let (found, _) = resolve_with_mock(Some(7), 7, Some(wrong));
    let Failure { exit, message: text } = found.unwrap_err();
    assert_eq!(exit, Exit::Refused);
    assert!(!text.contains("pass --public-key"), "{text}");
}

#[test]
fn init_refuses_an_unreachable_key_unless_its_public_key_is_given() {
    let no_answer = || Some(KeyFault::NoAnswer { waited: Duration::from_secs(1) });
    let (found, _) = resolve_with_mock(None, 7, no_answer());
    let text = found.unwrap_err().message;
    assert!(text.contains("has not responded") && text.contains("pass --public-key"), "{text}");

    let (found, warnings) = resolve_with_mock(Some(7), 7, no_answer());
    assert_eq!(found.unwrap(), public(7));
    assert!(warnings[0].contains("has not responded"), "{warnings:?}");
}

#[test]
fn init_refuses_an_unusable_key_even_if_its_public_key_is_given() {
    let unusable = || Some(KeyFault::Unusable("not for signing".to_owned()));
    for pinned in [None, Some(7)] {
        let (found, _) = resolve_with_mock(pinned, 7, unusable());
        let text = found.unwrap_err().message;
        assert!(text.contains("not for signing") && !text.contains("--public-key"), "{text}");
    }
}

#[test]
fn key_paths_inside_the_home_are_made_relative() {
    let directory = tempfile::tempdir().unwrap();
    let home = Home::new(directory.path());
    for (path, written) in [
        (home.root().join("sub/key.json"), Path::new("sub/key.json").to_owned()),
        ("/elsewhere/key.json".into(), "/elsewhere/key.json".into()),
    ] {
        let source = Source::File(FileSource { algorithm: Algorithm::Ed25519, path });
        let written = Source::File(FileSource { algorithm: Algorithm::Ed25519, path: written });
        assert_eq!(relative_to_home(&home, &source), written);
    }
}
