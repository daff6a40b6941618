//! Tests that each kind of malicious or broken responder is rejected with a specific error.

use proptest::prelude::*;
use prost::Message as _;
use snow::params::{CipherChoice, DHChoice, HashChoice, NoiseParams};
use snow::resolvers::{CryptoResolver, DefaultResolver};
use snow::types::{Cipher, Dh, Hash, Random};

use super::super::handshake::{Payload, initiate};
use super::*;

/// The prefix with which a responder's static key is signed.
const DOMAIN: &[u8] = b"noise-libp2p-static-key:";

fn node_identity() -> Identity {
    Identity::from_seed(&[9; 32]).unwrap()
}

/// Builds a second message. `payload` computes its payload from the responder's static public key.
fn answer(first: &[u8], payload: impl FnOnce(&[u8]) -> Vec<u8>) -> Vec<u8> {
    let secret = x25519_dalek::StaticSecret::from([3; 32]);
    let public = x25519_dalek::PublicKey::from(&secret);
    let parameters: NoiseParams = "Noise_XX_25519_ChaChaPoly_SHA256".parse().unwrap();
    let builder = snow::Builder::new(parameters).local_private_key(secret.as_bytes()).unwrap();
    answer_with_builder(builder, first, &payload(public.as_bytes()))
}

fn answer_with_builder(builder: snow::Builder<'_>, first: &[u8], payload: &[u8]) -> Vec<u8> {
    let mut state = builder.build_responder().unwrap();
    let mut message = vec![0; 65535];
    state.read_message(&first[2..], &mut message).unwrap();
    let length = state.write_message(payload, &mut message).unwrap();
    message.truncate(length);
    message
}

/// The payload of an honest responder.
fn honest_payload(static_key: &[u8]) -> Payload {
    Payload {
        identity_key: Some(node_identity().peer_id().encoded_key()),
        identity_sig: Some(node_identity().sign(&[DOMAIN, static_key].concat())),
    }
}

/// Returns the initiator's verdict on the second message that `make` builds from the first.
fn check_response(make: impl FnOnce(&[u8]) -> Vec<u8>) -> Result<(), NoiseError> {
    let (initiator, first) = initiate().unwrap();
    let second = make(&first);
    initiator.read_second_message(&second, node_identity().peer_id()).map(|_| ())
}

fn payload_error(change: impl FnOnce(&mut Payload)) -> NoiseError {
    check_response(|first| {
        answer(first, |key| {
            let mut payload = honest_payload(key);
            change(&mut payload);
            payload.encode_to_vec()
        })
    })
    .unwrap_err()
}

#[test]
fn valid_responder_is_accepted_with_or_without_extensions() {
    check_response(|first| answer(first, |key| honest_payload(key).encode_to_vec())).unwrap();
    for extensions in [
        // go-libp2p's extensions (empty, an early muxer, WebTransport hashes), and an unknown
        // field.
        &[0x22, 0x00][..],
        &[0x22, 8, 0x12, 6, b'/', b'y', b'a', b'm', b'u', b'x'],
        &[0x22, 4, 0x0a, 2, 0x12, 0x20],
        &[0x2a, 1, 0xff],
    ] {
        check_response(|first| {
            answer(first, |key| [&honest_payload(key).encode_to_vec(), extensions].concat())
        })
        .unwrap();
    }
}

#[test]
fn refuses_a_missing_identity_or_invalid_identity_signature() {
    assert!(matches!(payload_error(|payload| payload.identity_key = None), NoiseError::NoIdentity));
    assert!(matches!(payload_error(|payload| payload.identity_sig = None), NoiseError::NoIdentity));
    let nothing = check_response(|first| answer(first, |_| Vec::new())).unwrap_err();
    assert!(matches!(nothing, NoiseError::NoIdentity));

    let cut = payload_error(|payload| {
        payload.identity_sig.as_mut().unwrap().pop();
    });
    assert!(matches!(cut, NoiseError::Signature));

    // Signatures of a different static key, without the prefix, and by a different identity.
    let others: [fn(&mut Payload); 3] = [
        |payload| payload.identity_sig = Some(node_identity().sign(&[DOMAIN, &[8; 32]].concat())),
        |payload| {
            let key = x25519_dalek::PublicKey::from(&x25519_dalek::StaticSecret::from([3; 32]));
            payload.identity_sig = Some(node_identity().sign(key.as_bytes()));
        },
        |payload| payload.identity_key = Some(signer_identity().peer_id().encoded_key()),
    ];
    for change in others {
        assert!(matches!(payload_error(change), NoiseError::Signature));
    }
}

#[test]
fn refuses_an_unsupported_or_small_order_identity_key() {
    let rsa = payload_error(|payload| payload.identity_key = Some(vec![0x08, 0, 0x12, 1, 1]));
    assert!(matches!(rsa, NoiseError::IdentityKey(PeerIdError::KeyType(0))));
    let cut = payload_error(|payload| {
        payload.identity_key.as_mut().unwrap().pop();
    });
    assert!(matches!(cut, NoiseError::IdentityKey(PeerIdError::KeyForm)));

    // With the neutral point as both the key and R, and 0 as S, a non-strict check accepts the
    // signature for every message.
    let small_order = payload_error(|payload| {
        let mut neutral = [0; 32];
        neutral[0] = 1;
        payload.identity_key = Some([&[0x08, 1, 0x12, 0x20], neutral.as_slice()].concat());
        payload.identity_sig = Some([neutral, [0; 32]].concat());
    });
    assert!(matches!(small_order, NoiseError::IdentityKey(PeerIdError::Key)));
}

#[test]
fn unexpected_peer_error_names_both_peer_ids() {
    let other = Identity::from_seed(&[10; 32]).unwrap();
    let refused = check_response(|first| {
        answer(first, |key| {
            let payload = Payload {
                identity_key: Some(other.peer_id().encoded_key()),
                identity_sig: Some(other.sign(&[DOMAIN, key].concat())),
            };
            payload.encode_to_vec()
        })
    });
    assert!(matches!(refused, Err(NoiseError::OtherPeer { pinned, found })
        if pinned == *node_identity().peer_id() && found == *other.peer_id()));
}

#[test]
fn refuses_a_payload_that_does_not_decode() {
    for payload in [&[0xff][..], &[0x0a, 0x05, 1], &[0x0d, 1, 2, 3, 4], &[0x0b]] {
        let refused = check_response(|first| answer(first, |_| payload.to_vec())).unwrap_err();
        assert!(matches!(refused, NoiseError::Payload(_)), "{payload:02x?}: {refused}");
    }
}

#[test]
fn refuses_a_tampered_or_truncated_handshake_response() {
    let good = |first: &[u8]| answer(first, |key| honest_payload(key).encode_to_vec());
    let length = good(&initiate().unwrap().1).len();
    for position in (0..length).step_by(7).chain([31, 32, 79, 80, length - 1]) {
        let changed = check_response(|first| {
            let mut second = good(first);
            second[position] ^= 1;
            second
        });
        assert!(matches!(changed, Err(NoiseError::Authentication)), "{position}: {changed:?}");

        let cut = check_response(|first| good(first)[..position].to_vec()).unwrap_err();
        match cut {
            NoiseError::TooShort(found) => assert!(found == position && position < 96),
            NoiseError::Authentication => assert!(position >= 96),
            other => panic!("{position}: {other}"),
        }
    }

    // A response to a different first message is rejected.
    let stale = check_response(|_| good(&initiate().unwrap().1));
    assert!(matches!(stale, Err(NoiseError::Authentication)));

    let long = check_response(|first| [good(first), vec![0; 5000]].concat()).unwrap_err();
    assert!(matches!(long, NoiseError::TooLong(_)));
}

#[test]
fn refuses_ephemeral_keys_of_low_order() {
    for key in [
        "0000000000000000000000000000000000000000000000000000000000000000",
        "0100000000000000000000000000000000000000000000000000000000000000",
        "e0eb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b800",
        "5f9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f1157",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "0000000000000000000000000000000000000000000000000000000000000080",
    ] {
        let refused = check_response(|_| [hex::decode(key).unwrap(), vec![0; 200]].concat());
        assert!(matches!(refused, Err(NoiseError::LowOrderKey("ephemeral"))), "{key}");
    }
}

/// A low-order static key. Every exchange with it gives zero, so its owner needs no secret.
#[derive(Default)]
struct LowOrderKey([u8; 32]);

impl Dh for LowOrderKey {
    fn name(&self) -> &'static str {
        "25519"
    }
    fn pub_len(&self) -> usize {
        32
    }
    fn priv_len(&self) -> usize {
        32
    }
    fn set(&mut self, _: &[u8]) {}
    fn generate(&mut self, _: &mut dyn Random) -> Result<(), snow::Error> {
        Ok(())
    }
    fn pubkey(&self) -> &[u8] {
        &self.0
    }
    fn privkey(&self) -> &[u8] {
        &self.0
    }
    fn dh(&self, _: &[u8], out: &mut [u8]) -> Result<(), snow::Error> {
        out[..32].fill(0);
        Ok(())
    }
}

/// Returns the low-order key first, because snow asks for the static key first, and then an honest
/// ephemeral key.
struct LowOrderResolver(std::sync::atomic::AtomicBool);

impl CryptoResolver for LowOrderResolver {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        DefaultResolver.resolve_rng()
    }
    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        if self.0.swap(true, std::sync::atomic::Ordering::Relaxed) {
            return DefaultResolver.resolve_dh(choice);
        }
        Some(Box::<LowOrderKey>::default())
    }
    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        DefaultResolver.resolve_hash(choice)
    }
    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        DefaultResolver.resolve_cipher(choice)
    }
}

#[test]
fn refuses_a_low_order_static_key_even_with_a_valid_signature() {
    let refused = check_response(|first| {
        let parameters: NoiseParams = "Noise_XX_25519_ChaChaPoly_SHA256".parse().unwrap();
        let resolver = Box::new(LowOrderResolver(false.into()));
        let builder = snow::Builder::with_resolver(parameters, resolver);
        let builder = builder.local_private_key(&[3; 32]).unwrap();
        answer_with_builder(builder, first, &honest_payload(&[0; 32]).encode_to_vec())
    });
    assert!(matches!(refused, Err(NoiseError::LowOrderKey("static"))), "{refused:?}");
}

/// Dials a peer that sends `bytes` and then closes. Returns the error and the number of bytes that
/// the signer sent.
async fn dial_error(bytes: &[u8]) -> (NoiseError, usize) {
    let (near, mut far) = duplex(1 << 20);
    far.write_all(bytes).await.unwrap();
    far.shutdown().await.unwrap();
    let refused = dial(near, node_identity().peer_id()).await.map(|_| ()).unwrap_err();
    let mut sent = Vec::new();
    far.read_to_end(&mut sent).await.unwrap();
    (refused, sent.len())
}

#[tokio::test]
async fn invalid_responder_receives_only_the_ephemeral_key() {
    let long = [&[0xff, 0xff], vec![1; 65535].as_slice()].concat();
    let secret_connection = [&[0x22, 0x0a, 0x20], [9; 32].as_slice()].concat();
    let junk = [&[0, 200], [9; 200].as_slice()].concat();

    for (bytes, expected) in [
        (&b""[..], "early eof"),
        (&[0], "early eof"),
        (&[0, 200], "early eof"),
        (&[0, 0], "too short"),
        (&[0, 95, 1], "too short"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "too long"),
        (&secret_connection, "too long"),
        (&long, "too long"),
        (&junk, "failed authentication"),
    ] {
        let (refused, sent) = dial_error(bytes).await;
        assert!(refused.to_string().contains(expected), "{expected}: {refused}");
        // The read may fail before the first message is sent.
        assert!(sent == 0 || sent == 34, "{expected}: {sent}");
    }
}

#[tokio::test]
async fn refuses_a_reflected_noise_handshake() {
    let (near, far) = duplex(4096);
    let (mut back, mut forth) = split(far);
    let mirror = tokio::spawn(async move { tokio::io::copy(&mut back, &mut forth).await });
    let refused = dial(near, node_identity().peer_id()).await.map(|_| ());
    assert!(matches!(refused, Err(NoiseError::TooShort(32))));
    mirror.abort();
}

proptest! {
    #[test]
    fn noise_handshake_never_panics_on_arbitrary_responses(
        bytes in proptest::collection::vec(any::<u8>(), 0..2500),
        payload in proptest::collection::vec(any::<u8>(), 0..300),
    ) {
        prop_assert!(check_response(|_| bytes.clone()).is_err());
        prop_assert!(check_response(|first| answer(first, |_| payload.clone())).is_err());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (error, _) = runtime.block_on(dial_error(&bytes));
        prop_assert!(!error.to_string().is_empty());
    }
}
