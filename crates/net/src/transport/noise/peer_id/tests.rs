//! Tests of parsing, displaying and validating peer IDs.

use super::super::tests::{ed25519, secp256k1};
use super::*;

/// The public key of the seed 00..1f.
const KEY: &str = "03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8";
const ID: &str = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB";

/// Encodes an ID as a base32 CID, which `cosmos/kms` and go-libp2p also accept.
pub(crate) fn cid_in_base32(id: &PeerId) -> String {
    let bytes = cid(id);
    let mut text = String::from("b");
    for index in 0..(bytes.len() * 8).div_ceil(5) {
        let five = (0..5).fold(0, |five, bit| {
            let at = index * 5 + bit;
            let byte = bytes.get(at / 8).copied().unwrap_or(0);
            (five << 1) | usize::from((byte >> (7 - at % 8)) & 1)
        });
        text.push(char::from(b"abcdefghijklmnopqrstuvwxyz234567"[five]));
    }
    text
}

fn cid(id: &PeerId) -> Vec<u8> {
    let key = id.encoded_key();
    [&[1, 0x72, 0, key.len() as u8], key.as_slice()].concat()
}

fn key() -> [u8; 32] {
    hex::decode(KEY).unwrap().try_into().unwrap()
}

fn refusal(text: &str) -> PeerIdError {
    text.parse::<PeerId>().unwrap_err()
}

#[test]
fn peer_id_matches_go_libp2p() {
    let id = PeerId::ed25519(key()).unwrap();
    assert_eq!(id.to_string(), ID);
    assert_eq!(ID.parse(), Ok(id));
    assert_eq!(format!("{id:?}"), format!("PeerId({ID})"));
}

#[test]
fn ed25519_and_secp256k1_peer_ids_have_distinct_prefixes() {
    for (identity, prefix) in [(ed25519(1), "12D3KooW"), (secp256k1(1), "16Uiu2")] {
        let id = identity.peer_id();
        assert!(id.to_string().starts_with(prefix), "{id}");
        assert_eq!(id.to_string().parse(), Ok(*id));
        assert_eq!(PeerId::from_encoded_key(&id.encoded_key()), Ok(*id));
    }
}

#[test]
fn parses_a_peer_id_from_a_base32_or_base58_cid() {
    let secp256k1 = secp256k1(1).peer_id().to_string();
    for usual in [ID, &secp256k1] {
        let id: PeerId = usual.parse().unwrap();
        let base32 = cid_in_base32(&id);
        let base58 = format!("z{}", bs58::encode(cid(&id)).into_string());
        for text in [&base32, &base58] {
            assert_eq!(text.parse(), Ok(id), "{text}");
        }
        assert!(base32.starts_with("baf"), "{base32}");

        // An extra character or uppercase letters would give the ID a second encoding.
        assert_eq!(refusal(&format!("{base32}a")), PeerIdError::Encoding);
        assert_eq!(refusal(&base32.to_uppercase()), PeerIdError::Encoding);
    }
}

#[test]
fn invalid_peer_ids_are_refused_with_a_specific_error() {
    // From libp2p's specification: one RSA key, in both forms.
    for hashed in [
        "QmYyQSo1c1Ym7orWxLYvCrM2EmxFTANf8wXmmE7DWjhx5N",
        "bafzbeie5745rpv2m6tjyuugywy4d5ewrqgqqhfnf445he3omzpjbx5xqxe",
    ] {
        assert_eq!(refusal(hashed), PeerIdError::Hashed, "{hashed}");
    }

    for text in ["", "x", "0OIl", "12D3KooW", "b1", "z0", "b", "z", &"1".repeat(200)] {
        let refused = refusal(text);
        let expected = [PeerIdError::Encoding, PeerIdError::Length, PeerIdError::Codec];
        assert!(expected.contains(&refused), "{text}: {refused:?}");
    }

    // This CID names a file instead of a key.
    assert_eq!(
        refusal("bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"),
        PeerIdError::Codec
    );

    // CometBFT's own node ID is not a peer ID.
    let hex = "56475aa75463474c0285df5dbf2bcab73da65135";
    assert_eq!(refusal(hex), PeerIdError::Encoding);
    let cut = ID.strip_suffix("eSB").unwrap();
    assert!(cut.parse::<PeerId>().is_err());
}

#[test]
fn peer_id_refuses_malformed_or_unsupported_keys() {
    let key_error = |bytes: &[u8]| PeerId::from_encoded_key(bytes).unwrap_err();
    let key = key();
    let encoded = [ED25519_PREFIX.as_slice(), &key].concat();
    assert!(PeerId::from_encoded_key(&encoded).is_ok());

    assert_eq!(key_error(&encoded[..35]), PeerIdError::KeyForm);
    assert_eq!(key_error(&[encoded.as_slice(), &[0]].concat()), PeerIdError::KeyForm);
    assert_eq!(
        key_error(&[&[0x12, 0x20], key.as_slice(), &[0x08, 1]].concat()),
        PeerIdError::KeyForm
    );
    assert_eq!(key_error(&[0x08, 0, 0x12, 1, 1]), PeerIdError::KeyType(0));
    assert_eq!(key_error(&[0x08, 3, 0x12, 1, 1]), PeerIdError::KeyType(3));
    assert!(key_error(&[0x08, 0, 0x12, 1, 1]).to_string().contains("RSA"));
    assert_eq!(key_error(&[]), PeerIdError::KeyForm);
}

#[test]
fn peer_id_refuses_small_order_and_non_canonical_keys() {
    let mut neutral = [0; 32];
    neutral[0] = 1;
    assert_eq!(PeerId::ed25519(neutral), Err(PeerIdError::Key));

    let mut decodable = 0;
    for low_byte in 0xed..=0xff_u8 {
        let mut key = [0xff; 32];
        key[0] = low_byte;
        key[31] = 0x7f;
        decodable += usize::from(ed25519_dalek::VerifyingKey::from_bytes(&key).is_ok());
        assert_eq!(PeerId::ed25519(key), Err(PeerIdError::Key), "{low_byte:x}");
    }
    assert!(decodable > 2);

    // A small-order key is also rejected in text form.
    let text =
        bs58::encode([&[0, 0x24], ED25519_PREFIX.as_slice(), &neutral].concat()).into_string();
    assert_eq!(refusal(&text), PeerIdError::Key);

    // None of these is a valid compressed secp256k1 point.
    for first in [2, 0, 4] {
        let mut key = [0xff; 33];
        key[0] = first;
        assert_eq!(PeerId::secp256k1(key), Err(PeerIdError::Key), "{first}");
    }
}

#[test]
fn peer_id_rejects_malformed_signatures_and_other_messages() {
    for pair in [ed25519(1), secp256k1(1)] {
        let id = *pair.peer_id();
        let signature = pair.sign(b"message");
        assert!(id.has_signed(b"message", &signature));
        assert!(!id.has_signed(b"massage", &signature));
        for length in 0..signature.len() {
            assert!(!id.has_signed(b"message", &signature[..length]));
        }
        assert!(!id.has_signed(b"message", &[signature.as_slice(), &[0]].concat()));
    }
}

proptest::proptest! {
    #[test]
    fn peer_id_parsing_never_panics(text in ".{0,80}", letters in "[bz1Q][1-9a-zA-Z]{0,70}") {
        for text in [text, letters] {
            if let Ok(id) = text.parse::<PeerId>() {
                proptest::prop_assert_eq!(id.to_string().parse::<PeerId>(), Ok(id));
            }
        }
    }
}
