//! Fuzzes the parsers of key files: `priv_validator_key.json` and bare keys, for every algorithm.
//! The input is the content of the file.
//!
//! - An accepted key must be able to sign.
//! - An error must not reveal a private key. Most inputs are mutations of the corpus, so each error
//!   is searched for fragments of the corpus's keys.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::types::{Algorithm, PublicKey};
use cosigner_home::backend::{KeyFile, fuzz_key_file};
use ed25519_dalek::SigningKey;

/// The private keys of the corpus, in base64. Its other files hold the same keys in other formats.
const CORPUS_KEYS: [&str; 3] = [
    include_str!("../corpus/key_file/seed"),
    include_str!("../corpus/key_file/expanded"),
    include_str!("../corpus/key_file/secp256k1_base64"),
];

/// A multiple of 3, so that a fragment in base64 is a substring of the whole key in base64.
const FRAGMENT_BYTES: usize = 6;

/// Each fragment of each private key, in every form in which an error could print it.
static KEY_FRAGMENTS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let keys = CORPUS_KEYS.map(|key| BASE64.decode(key.trim()).unwrap());
    keys.iter().flat_map(|key| key.chunks_exact(FRAGMENT_BYTES)).flat_map(printed_forms).collect()
});

/// The `public_key` setting, without which an expanded Ed25519 key is refused. The expanded key of
/// the corpus was derived from this seed.
static CONFIGURED_KEY: LazyLock<PublicKey> = LazyLock::new(|| public_key_of(&[7; 32]));

pub fn run(content: &[u8]) {
    // The parser for keys that are about to be split.
    match KeyFile::parse(content) {
        Ok(KeyFile { seed, public_key }) if public_key.algorithm() == Algorithm::Ed25519 => {
            assert_eq!(public_key, public_key_of(&seed));
        }
        Ok(KeyFile { public_key, .. }) => assert_eq!(public_key.algorithm(), Algorithm::Bls12381),
        Err(error) => check_error(&error),
    }

    // The parser of the `file` backend. A bare key does not name its algorithm, so try each.
    for algorithm in Algorithm::ALL {
        match fuzz_key_file(content, algorithm, &CONFIGURED_KEY) {
            // Parsing cannot tell whether the parts of an ML-DSA key belong together.
            Ok((Algorithm::MlDsa65, _)) => {}
            Ok((found, verified_key)) => {
                assert!(verified_key.is_some(), "the test signature of a {found} key is invalid");
            }
            Err(error) => check_error(&error),
        }
    }
}

fn check_error(error: &str) {
    assert!(!error.is_empty());

    let leaked = KEY_FRAGMENTS.iter().find(|fragment| error.contains(fragment.as_str()));
    assert_eq!(leaked, None, "the error reveals a private key: {error}");
}

/// The bytes as raw text, as a list of numbers, in base64, and in hex of both cases.
fn printed_forms(bytes: &[u8]) -> [String; 5] {
    [
        String::from_utf8_lossy(bytes).into_owned(),
        format!("{bytes:?}").replace(['[', ']'], ""),
        BASE64.encode(bytes),
        hex::encode(bytes),
        hex::encode_upper(bytes),
    ]
}

fn public_key_of(seed: &[u8; 32]) -> PublicKey {
    PublicKey::ed25519(SigningKey::from_bytes(seed).verifying_key().to_bytes())
}
