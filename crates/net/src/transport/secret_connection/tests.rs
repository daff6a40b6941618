//! Tests of the SecretConnection handshake with honest and malicious peers.

mod stream;

use cosigner_core::privval::{delimited, proto};
use proptest::prelude::*;
use prost::Message as _;
use tokio::io::{AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};

use super::super::sealed::Seal as _;
use super::super::{MAX_REQUEST_BYTES, MessageReader};
use super::*;

type Ends = (SecretReader<ReadHalf<DuplexStream>>, SecretWriter<WriteHalf<DuplexStream>>);

fn identity(seed: u8) -> SigningKey {
    SigningKey::from_bytes(&[seed; 32])
}

async fn handshake_as(
    stream: DuplexStream,
    seed: u8,
) -> Result<(Ends, PublicKey), SecretConnectionError> {
    let (reader, writer) = split(stream);
    let (reader, writer, peer) = handshake(reader, writer, &identity(seed)).await?;
    Ok(((reader, writer), peer))
}

/// Connects two ends over a pipe that buffers `capacity` bytes.
async fn connected(capacity: usize) -> (Ends, Ends) {
    let (near, far) = duplex(capacity);
    let ((near, far_key), (far, near_key)) =
        tokio::try_join!(handshake_as(near, 1), handshake_as(far, 2)).unwrap();
    assert_eq!(near_key.as_bytes(), identity(1).verifying_key().as_bytes());
    assert_eq!(far_key.as_bytes(), identity(2).verifying_key().as_bytes());
    (near, far)
}

/// Builds a vote request with an extension of the given size.
fn request(extension_bytes: usize) -> proto::Message {
    let extension = (0..extension_bytes).map(|position| position as u8).collect();
    let vote = Some(proto::Vote { r#type: 2, height: 12345, extension, ..Default::default() });
    let request = proto::SignVoteRequest { vote, ..Default::default() };
    proto::Message { sum: Some(proto::message::Sum::SignVoteRequest(request)) }
}

#[tokio::test]
async fn carries_messages_of_many_frames_both_ways_at_once() {
    let (near, far) = connected(100_000).await;
    let body = request(1024 * 1024 * 3 / 2).encode_to_vec();
    let message = delimited(&body);

    let exchange = |(reader, mut writer): Ends| {
        let body = &body;
        let message = &message;
        async move {
            let mut reader = MessageReader::new(reader, MAX_REQUEST_BYTES);
            let send = write_message(&mut writer, message);
            let (read, sent) = tokio::join!(reader.read(), send);
            sent.unwrap();
            assert!(read.unwrap().unwrap() == *body);

            // Both streams are still in sync.
            write_message(&mut writer, &delimited(b"next")).await.unwrap();
            assert_eq!(reader.read().await.unwrap().unwrap(), b"next");
        }
    };

    tokio::join!(exchange(near), exchange(far));
}

#[tokio::test]
async fn works_over_a_transport_that_takes_one_byte_at_a_time() {
    let ((_, mut writer), (reader, _)) = connected(1).await;
    let body = request(3000).encode_to_vec();
    let mut reader = MessageReader::new(reader, MAX_REQUEST_BYTES);
    let message = delimited(&body);
    let send = write_message(&mut writer, &message);
    let (read, sent) = tokio::join!(reader.read(), send);
    sent.unwrap();
    assert_eq!(read.unwrap().unwrap(), body);
}

#[tokio::test]
async fn secret_connection_sends_its_key_first_and_waits_indefinitely() {
    tokio::time::pause();
    let (near, mut far) = duplex(4096);
    let waiting = tokio::spawn(handshake_as(near, 1));

    let mut hello = [0; 35];
    far.read_exact(&mut hello).await.unwrap();
    assert_eq!(hello[..3], EPHEMERAL_PREFIX);

    tokio::time::advance(Duration::from_secs(100_000)).await;
    assert!(!waiting.is_finished());

    drop(far);
    let result = waiting.await.unwrap();
    assert!(matches!(result, Err(SecretConnectionError::Io(error))
        if error.kind() == io::ErrorKind::UnexpectedEof));
}

#[tokio::test(start_paused = true)]
async fn partially_received_ephemeral_key_times_out() {
    let (near, mut far) = duplex(4096);
    let started = tokio::time::Instant::now();
    far.write_all(&EPHEMERAL_PREFIX[..1]).await.unwrap();
    let error = handshake_as(near, 1).await.map(|_| ()).unwrap_err();
    assert!(matches!(error, SecretConnectionError::EphemeralTimeout), "{error}");
    assert_eq!(started.elapsed(), EPHEMERAL_KEY_TIMEOUT);
}

/// Returns the handshake's error when the peer sends `first` and then closes.
async fn handshake_error(first: &[u8]) -> SecretConnectionError {
    let (near, mut far) = duplex(4096);
    far.write_all(first).await.unwrap();
    far.shutdown().await.unwrap();
    handshake_as(near, 1).await.map(|_| ()).unwrap_err()
}

#[tokio::test]
async fn refuses_hostile_first_messages() {
    let with_key = |prefix: [u8; 3], key: [u8; 32]| [prefix.as_slice(), &key].concat();
    assert!(matches!(handshake_error(b"").await, SecretConnectionError::Io(_)));
    assert!(matches!(handshake_error(&EPHEMERAL_PREFIX).await, SecretConnectionError::Io(_)));
    let short = &with_key(EPHEMERAL_PREFIX, [9; 32])[..34];
    assert!(matches!(handshake_error(short).await, SecretConnectionError::Io(_)));

    let http = handshake_error(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    assert!(matches!(http, SecretConnectionError::EphemeralKey([b'H', b'T', b'T'])));
    for prefix in [[0x22, 0x12, 0x20], [0x22, 0x0a, 0x00], [0x23, 0x0a, 0x20], [0, 0, 0]] {
        let wrong = handshake_error(&with_key(prefix, [9; 32])).await;
        assert!(matches!(wrong, SecretConnectionError::EphemeralKey(found) if found == prefix));
    }

    let low_order = handshake_error(&with_key(EPHEMERAL_PREFIX, [0; 32])).await;
    assert!(matches!(low_order, SecretConnectionError::LowOrderKey));
}

#[tokio::test]
async fn refuses_a_reflected_secret_connection_handshake() {
    let (near, far) = duplex(4096);
    let (mut back, mut forth) = split(far);
    let mirror = tokio::spawn(async move { tokio::io::copy(&mut back, &mut forth).await });
    assert!(matches!(handshake_as(near, 1).await, Err(SecretConnectionError::Io(_))));
    mirror.abort();
}

/// Returns the handshake's error when the peer exchanges keys and then sends the message that
/// `make` builds from the challenge.
async fn identity_error(make: impl FnOnce(&[u8; 32]) -> Vec<u8>) -> SecretConnectionError {
    let (near, far) = duplex(4096);
    let malicious_peer = async {
        let (reader, writer) = split(far);
        let mut exchanged = exchange_keys(reader, writer).await.unwrap();
        let mut sealed = Vec::new();
        let message = make(&exchanged.keys.challenge);
        FrameCipher::new(&exchanged.keys.send).seal(&message, &mut sealed).unwrap();
        exchanged.writer.write_all(&sealed).await.unwrap();
        exchanged
    };

    let (refused, _) = tokio::join!(handshake_as(near, 1), malicious_peer);
    refused.map(|_| ()).unwrap_err()
}

fn identity_message(key: &[u8; 32], signature: &[u8; 64]) -> Vec<u8> {
    [IDENTITY_PREFIX.as_slice(), key, &SIGNATURE_PREFIX, signature].concat()
}

#[tokio::test]
async fn refuses_an_identity_with_an_invalid_challenge_signature() {
    let key = identity(2).verifying_key().to_bytes();
    let wrong = identity_error(|challenge| {
        let mut challenge = *challenge;
        challenge[0] ^= 1;
        identity_message(&key, &identity(2).sign(&challenge).to_bytes())
    });
    assert!(matches!(wrong.await, SecretConnectionError::Signature));

    let other_signer =
        identity_error(|challenge| identity_message(&key, &identity(3).sign(challenge).to_bytes()));
    assert!(matches!(other_signer.await, SecretConnectionError::Signature));
}

#[tokio::test]
async fn refuses_malformed_or_non_ed25519_identities() {
    let secp256k1 = identity_error(|_| vec![0x67, 0x0a, 0x23, 0x12, 0x21, 2, 2, 2]);
    assert!(matches!(secp256k1.await, SecretConnectionError::Identity));

    let other_tag = identity_error(|challenge| {
        let key = identity(2).verifying_key().to_bytes();
        let mut message = identity_message(&key, &identity(2).sign(challenge).to_bytes());
        message[37] = 0x1a;
        message
    });
    assert!(matches!(other_tag.await, SecretConnectionError::Identity));
}

#[tokio::test]
async fn refuses_a_small_order_identity_key() {
    // With the neutral point as both the key and R, and 0 as S, a non-strict check accepts the
    // signature for every message.
    let mut neutral = [0; 32];
    neutral[0] = 1;
    let mut signature = [0; 64];
    signature[0] = 1;

    let lax = VerifyingKey::from_bytes(&neutral).unwrap();
    assert!(
        ed25519_dalek::Verifier::verify(&lax, b"any", &Signature::from_bytes(&signature)).is_ok()
    );

    let refused = identity_error(|_| identity_message(&neutral, &signature));
    assert!(matches!(refused.await, SecretConnectionError::IdentityKey));
}

#[test]
fn refuses_non_canonical_identity_keys() {
    let mut decodable = 0;
    for low_byte in 0xed..=0xff_u8 {
        let mut key = [0xff; 32];
        key[0] = low_byte;
        key[31] = 0x7f;
        decodable += usize::from(VerifyingKey::from_bytes(&key).is_ok());
        let refused = verify_identity(&key, &[0; 64], &[0; 32]);
        assert!(matches!(refused, Err(SecretConnectionError::IdentityKey)), "{low_byte:x}");
    }
    assert!(decodable > 2);
}

proptest! {
    #[test]
    fn secret_connection_handshake_never_panics_on_arbitrary_input(stream in proptest::collection::vec(any::<u8>(), 0..2500)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let with_key = [EPHEMERAL_PREFIX.as_slice(), &stream].concat();
        for first in [stream.as_slice(), &with_key] {
            let error = runtime.block_on(handshake_error(first));
            prop_assert!(!error.to_string().is_empty());
        }
    }
}
