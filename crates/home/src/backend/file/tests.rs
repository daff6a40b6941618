//! Tests for the formats of key files and for the files that are refused.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::types::{Signature, Verifier};
use ed25519_dalek::hazmat::ExpandedSecretKey;
use ed25519_dalek::{SigningKey, Verifier as _};
use sha2::{Digest as _, Sha512};

use super::*;
use crate::backend::tests_support::{approval, comet_key_file, key_pair, raw};

const SEED: [u8; 32] = [7; 32];

fn key() -> SigningKey {
    SigningKey::from_bytes(&SEED)
}

fn public() -> PublicKey {
    PublicKey::ed25519(key().verifying_key().to_bytes())
}

fn json(private_type: &str) -> String {
    let public = key().verifying_key().to_bytes();
    let private = BASE64.encode([SEED, public].concat());
    format!(
        "{{\"address\":\"\",\"pub_key\":{{\"type\":\"tendermint/PubKeyEd25519\",\"value\":\"{}\"}},\
         \"priv_key\":{{\"type\":\"{private_type}\",\"value\":\"{private}\"}}}}",
        BASE64.encode(public)
    )
}

/// Writes `content` to a file and opens it as an Ed25519 key.
fn open(content: &str, expected: Option<&PublicKey>) -> Result<FileKey, FileKeyError> {
    open_as(Algorithm::Ed25519, content, expected)
}

/// Writes `content` to a file and opens it as a key of `algorithm`.
fn open_as(
    algorithm: Algorithm,
    content: &str,
    expected: Option<&PublicKey>,
) -> Result<FileKey, FileKeyError> {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("key");
    fs::write(&path, content).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    FileKey::open(&FileSource { algorithm, path }, expected)
}

fn refusal(content: &str, expected: Option<&PublicKey>) -> String {
    let text = open(content, expected).err().unwrap().to_string();
    assert!(text.contains("/key: "), "{text}");
    let values = [content.trim().to_owned(), BASE64.encode(SEED), hex::encode(SEED)];
    for value in values.iter().filter(|value| value.len() > 20) {
        assert!(!text.contains(value.as_str()), "{text}");
    }
    text
}

#[test]
fn every_format_gives_the_same_key_and_the_signatures_of_rfc_8032() {
    let joined = [SEED, key().verifying_key().to_bytes()].concat();
    let expanded: [u8; 64] = Sha512::digest(SEED).into();
    // A FROST dealer's scalar is reduced, so clamping it would give a different key.
    let mut reduced = ExpandedSecretKey::from_bytes(&expanded).scalar.to_bytes().to_vec();
    reduced.extend(&expanded[32..]);

    for content in [
        json("tendermint/PrivKeyEd25519"),
        format!("\n {}", json("tendermint/PrivKeyEd25519")),
        BASE64.encode(SEED),
        format!("{}\n", BASE64.encode(&joined)),
        BASE64.encode(expanded),
        BASE64.encode(&reduced),
        // As a YubiHSM exports it.
        BASE64.encode(
            [
                reduced[..32].iter().rev().copied().collect(),
                reduced[32..].to_vec(),
                joined[32..].to_vec(),
            ]
            .concat(),
        ),
        // As `base64` and Windows write it.
        BASE64.encode(&joined).replace("A", "A\r\n"),
        format!("\u{feff}{}", BASE64.encode(SEED)),
        format!("\u{feff}{}", json("tendermint/PrivKeyEd25519")),
    ] {
        let mut opened = open(&content, Some(&public())).unwrap();
        assert_eq!(*opened.public_key(), public());
        opened.health().unwrap();

        let (approved, vote, extension) = approval(&public(), 5, Some(b"ext"));
        let signatures = opened.sign(Permit::Approved(approved)).unwrap();
        let expected = |bytes: &[u8]| {
            use ed25519_dalek::Signer as _;
            key().verifying_key().verify(bytes, &key().sign(bytes)).unwrap();
            Some(Signature::new(Algorithm::Ed25519, key().sign(bytes).to_bytes()))
        };
        assert_eq!(signatures.vote, expected(&vote));
        assert_eq!(signatures.extension, expected(&extension.unwrap()));
    }
}

#[test]
fn expanded_key_requires_a_matching_expected_public_key() {
    let expanded: [u8; 64] = Sha512::digest(SEED).into();
    let content = BASE64.encode(expanded);
    assert!(refusal(&content, None).contains("set public_key for this chain"));
    let other = PublicKey::ed25519([5; 32]);
    assert!(refusal(&content, Some(&other)).contains(&other.base64()));

    let mut halves = [SEED, key().verifying_key().to_bytes()].concat();
    halves[40] ^= 1;
    assert!(refusal(&BASE64.encode(&halves), Some(&public())).contains("neither a seed"));
    assert!(refusal(&BASE64.encode(&halves), None).contains("not a seed with its public key"));
}

#[test]
fn expanded_key_with_a_predictable_nonce_prefix_is_refused() {
    let expanded: [u8; 64] = Sha512::digest(SEED).into();
    for (prefix, name) in
        [(*key().verifying_key().as_bytes(), "its public key"), ([0; 32], "zeros")]
    {
        let content = BASE64.encode([&expanded[..32], &prefix].concat());
        let text = refusal(&content, Some(&public()));
        assert!(text.contains(name) && text.contains("reveal the private key"), "{text}");
    }
}

#[test]
fn wrong_key_error_shows_the_expected_and_actual_keys() {
    let other = PublicKey::ed25519([5; 32]);
    for content in [json("tendermint/PrivKeyEd25519"), BASE64.encode(SEED)] {
        let text = refusal(&content, Some(&other));
        assert!(text.contains(&other.base64()) && text.contains(&public().base64()));
        assert_eq!(*open(&content, None).unwrap().public_key(), public());
    }
}

#[test]
fn invalid_ed25519_key_error_says_what_is_wrong() {
    for name in ["tendermint/PrivKeyRsa", "tendermint/PrivKeySr25519"] {
        assert!(refusal(&json(name), None).contains("unsupported type"));
    }
    assert!(refusal(&BASE64.encode([1; 33]), None).contains("decodes to 33 bytes"));
    assert!(refusal(&BASE64.encode([1; 96]), None).contains("decodes to 96 bytes"));
    assert!(refusal(&"A".repeat(1000), None).contains("decodes to 750 bytes"));
    assert!(refusal("not base64", None).contains("neither a priv_validator_key.json"));
    assert!(refusal("\n", None).contains("the file is empty"));
    assert!(refusal("{}", None).contains("not a priv_validator_key.json"));
}

#[test]
fn world_readable_or_missing_key_file_is_refused() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("key");
    fs::write(&path, BASE64.encode(SEED)).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    let source = FileSource { algorithm: Algorithm::Ed25519, path: path.clone() };

    assert!(matches!(
        FileKey::open(&source, None),
        Err(FileKeyError::File(SecretFileError::InsecurePermissions { mode: 0o644, .. }))
    ));

    fs::remove_file(&path).unwrap();
    assert!(matches!(
        FileKey::open(&source, None),
        Err(FileKeyError::File(SecretFileError::Missing { .. }))
    ));
}

/// Returns the same private key in each file format.
fn file_formats(algorithm: Algorithm) -> Vec<String> {
    let (private, _) = key_pair(algorithm, 7);
    let (json, _) = comet_key_file(algorithm, 7);
    let other = json.replace("tendermint/", "other/").replace("cometbft/", "tendermint/");
    let mut forms = vec![json, other.replace("other/", "cometbft/")];
    let base64 = BASE64.encode(&private);
    let hex = hex::encode(&private);

    match algorithm {
        Algorithm::Ed25519 | Algorithm::MlDsa65 | Algorithm::Bls12381 => forms.push(base64),
        // `xxd -p` breaks lines after 60 digits.
        Algorithm::Secp256k1 => {
            let (first, second) = hex.split_at(60);
            let lines = format!("{first}\n{second}\n");
            forms.extend([base64, hex.clone(), format!("0x{hex}\n"), lines]);
        }
        Algorithm::Secp256k1Eth => forms.extend([hex.clone(), format!(" 0x{hex}")]),
    }
    forms
}

#[test]
fn every_algorithm_signs_identically_from_every_file_format() {
    for algorithm in Algorithm::ALL {
        let (_, public) = key_pair(algorithm, 7);
        let verifier = Verifier::new(&public).unwrap();
        let mut seen = None;
        for content in file_formats(algorithm) {
            for expected in [None, Some(&public)] {
                let mut key = open_as(algorithm, &content, expected).unwrap();
                assert_eq!(*key.public_key(), public);
                key.health().unwrap();

                let (approved, vote, extension) = approval(&public, 5, Some(b"ext"));
                let signatures = key.sign(Permit::Approved(approved)).unwrap();
                assert!(verifier.accepts(&vote, signatures.vote.as_ref().unwrap()), "{algorithm}");
                assert!(
                    verifier.accepts(&extension.unwrap(), signatures.extension.as_ref().unwrap())
                );
                assert_eq!(*seen.get_or_insert(signatures.clone()), signatures, "{algorithm}");
            }
        }
    }
}

/// Uses a test vector for SHA-256 and RFC 6979 that many wallets share.
#[test]
fn ecdsa_nonces_follow_rfc_6979() {
    let one = format!("{:064x}", 1);
    let key = open_as(Algorithm::Secp256k1, &one, None).unwrap();
    let signature = key
        .secret
        .sign(b"All those moments will be lost in time, like tears in rain. Time to die...");
    let expected = "8600dbd41e348fe5c9465ab92d23e3db8b98b873beecd930736488696438cb6b\
                    547fe64427496db33bf66019dacbf0039c04199abb0122918601db38a72cfc21";
    assert_eq!(hex::encode(signature.unwrap().as_bytes()), expected);
}

#[test]
fn key_file_algorithm_mismatch_error_names_both_algorithms() {
    for actual in Algorithm::ALL {
        let (json, _) = comet_key_file(actual, 7);
        for configured in Algorithm::ALL.into_iter().filter(|configured| *configured != actual) {
            let text = open_as(configured, &json, None).err().unwrap().to_string();
            for word in [format!("holds a {actual} key"), format!("algorithm = \"{configured}\"")] {
                assert!(text.contains(&word), "no {word}: {text}");
            }
        }
    }
}

#[test]
fn damaged_or_mixed_key_files_are_refused_for_every_algorithm() {
    for algorithm in Algorithm::ALL {
        let (text, public) = comet_key_file(algorithm, 7);
        let (other_text, other) = comet_key_file(algorithm, 8);
        let encode = |key: &PublicKey| BASE64.encode(key.as_bytes());
        let refused = |content: &str| {
            let text = open_as(algorithm, content, None).err().unwrap().to_string();
            assert!(!text.contains(&BASE64.encode(key_pair(algorithm, 7).0)));
            text
        };

        let mixed = text.replace(&encode(&public), &encode(&other));
        assert!(refused(&mixed).contains("mixes two different keys"));
        let address = hex::encode_upper(public.address());
        let mixed = text.replace(&address, &hex::encode_upper(other.address()));
        assert!(refused(&mixed).contains("the key's address"));

        let damaged = text.replace("\"value\":\"", "\"value\":\"AAAA");
        assert!(refused(&damaged).contains("the file is damaged"));

        let wrong = open_as(algorithm, &other_text, Some(&public)).err().unwrap();
        assert!(matches!(wrong, FileKeyError::WrongKey { .. }));
    }
}

#[test]
fn invalid_secp256k1_private_keys_are_refused() {
    let order = "fffffffffffffffffffffffffffffffebaaedce6af48a03bbfd25e8cd0364141";
    for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
        let refused = |content: &str| open_as(algorithm, content, None).err().unwrap().to_string();
        for scalar in ["00".repeat(32).as_str(), order, "ff".repeat(32).as_str()] {
            assert!(refused(scalar).contains("not a valid secp256k1 private key"), "{scalar}");
        }
        for form in ["0x", "07", &"07".repeat(33), "not hex", &BASE64.encode([7; 64])] {
            assert!(refused(form).contains("32 bytes in hex"), "{form}");
        }
    }

    // secp256k1eth keys are not accepted in base64.
    let base64 = BASE64.encode([7; 32]);
    assert!(open_as(Algorithm::Secp256k1Eth, &base64, None).is_err());
}

/// Covers out-of-range coefficients, which must not reach the arithmetic, and a mix of two keys.
#[test]
fn invalid_packed_ml_dsa_keys_are_refused() {
    let (packed, _) = key_pair(Algorithm::MlDsa65, 7);
    let (other, _) = key_pair(Algorithm::MlDsa65, 8);
    let refused = |packed: &[u8]| {
        let content = BASE64.encode(packed);
        open_as(Algorithm::MlDsa65, &content, None).err().unwrap().to_string()
    };

    for offset in [128, 767, 768, 1535] {
        for byte in [0x09, 0x90, 0xff] {
            let mut bad = packed.clone();
            bad[offset] = byte;
            assert!(
                refused(&bad).contains("not a valid ML-DSA-65 private key"),
                "{offset}: {byte:x}"
            );
        }
    }

    assert!(refused(&packed[1..]).contains("4032 bytes"));
    assert!(refused(&[0xff; 4032]).contains("not a valid ML-DSA-65 private key"));

    // Substitute ρ, tr, s1 or t0 from another key. A different s2 may not change the public key.
    for part in [0..32, 64..128, 128..768, 1536..4032] {
        let mut mixed = packed.clone();
        mixed[part.clone()].copy_from_slice(&other[part.clone()]);
        let content = BASE64.encode(&mixed);
        let refused = open_as(Algorithm::MlDsa65, &content, None).err().unwrap().to_string();
        assert!(refused.contains("produces invalid signatures"), "{part:?}: {refused}");
    }
}

#[test]
fn file_key_signs_raw_bytes_unchanged() {
    for algorithm in Algorithm::ALL {
        let (json, public) = comet_key_file(algorithm, 7);
        let mut key = open_as(algorithm, &json, None).unwrap();
        let bytes = raw(100).as_bytes().to_vec();
        let signed = key.sign(Permit::Raw(raw(100))).and_then(Signatures::single).unwrap();
        assert!(Verifier::new(&public).unwrap().accepts(&bytes, &signed), "{algorithm}");
    }
}
