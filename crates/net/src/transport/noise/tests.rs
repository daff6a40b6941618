//! Tests of Noise connections, and fixtures for the other Noise tests.

mod hostile;

use cosigner_core::privval::delimited;
use tokio::io::{AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::net::{TcpListener, TcpStream};

use super::super::sealed::Seal as _;
use super::super::{MAX_REQUEST_BYTES, MessageReader};
use super::*;

type Ends<S> = (NoiseReader<ReadHalf<S>>, NoiseWriter<WriteHalf<S>>);

const SEED: [u8; 32] = [7; 32];

fn signer_identity() -> Identity {
    Identity::from_seed(&SEED).unwrap()
}

pub(super) fn ed25519(byte: u8) -> Identity {
    Identity::from_seed(&[byte; 32]).unwrap()
}

pub(super) fn secp256k1(byte: u8) -> Identity {
    Identity::secp256k1(&[byte; 32]).unwrap()
}

/// Both ends of a finished snow session.
pub(super) fn transports() -> (snow::StatelessTransportState, snow::StatelessTransportState) {
    let parameters: snow::params::NoiseParams = "Noise_XX_25519_ChaChaPoly_SHA256".parse().unwrap();
    let builder = || snow::Builder::new(parameters.clone());
    let keys = [1_u8, 2].map(|byte| [byte; 32]);
    let mut near = builder().local_private_key(&keys[0]).unwrap().build_initiator().unwrap();
    let mut far = builder().local_private_key(&keys[1]).unwrap().build_responder().unwrap();

    let mut message = [0; 512];
    let mut payload = [0; 512];
    for round in 0..3 {
        let (from, to) = if round == 1 { (&mut far, &mut near) } else { (&mut near, &mut far) };
        let length = from.write_message(&[], &mut message).unwrap();
        to.read_message(&message[..length], &mut payload).unwrap();
    }

    (near.into_stateless_transport_mode().unwrap(), far.into_stateless_transport_mode().unwrap())
}

async fn dial<S>(stream: S, pinned: &PeerId) -> Result<Ends<S>, NoiseError>
where
    S: AsyncRead + AsyncWrite,
{
    let (reader, writer) = split(stream);
    greet(reader, writer).await?.authenticate(&signer_identity(), pinned).await
}

/// Runs the node's side of the handshake, and returns the signer's ID and the streams.
async fn answer<S>(
    stream: S,
    identity: &Identity,
) -> Result<(PeerId, NoiseReader<ReadHalf<S>>, NoiseWriter<WriteHalf<S>>), NoiseError>
where
    S: AsyncRead + AsyncWrite,
{
    let (reader, writer) = split(stream);
    accept(reader, writer, identity).await
}

async fn tcp() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (dialled, listener.accept().await.unwrap().0)
}

async fn send(mut writer: impl AsyncWrite + Unpin, data: &[u8]) {
    let sizes = [1, 7, 1000, 65519, 65520, 70_001, 200_003, 16, 65535];
    let mut rest = data;
    for size in sizes.into_iter().cycle() {
        let (part, more) = rest.split_at(size.min(rest.len()));
        writer.write_all(part).await.unwrap();
        if more.is_empty() {
            break;
        }
        rest = more;
    }
    writer.flush().await.unwrap();
}

async fn receive(mut reader: impl AsyncRead + Unpin, data: &[u8]) {
    let mut received = Vec::new();
    for size in [3, 65519, 1, 4096, 100_000].into_iter().cycle() {
        let mut part = vec![0; size.min(data.len() - received.len())];
        reader.read_exact(&mut part).await.unwrap();
        received.extend_from_slice(&part);
        if received.len() == data.len() {
            break;
        }
    }
    assert!(received == data);
}

#[tokio::test]
async fn transfers_two_mebibytes_both_ways_in_uneven_chunks() {
    for node_identity in [ed25519(1), secp256k1(2)] {
        let (dialled, accepted) = tcp().await;
        let handshakes =
            tokio::join!(dial(dialled, node_identity.peer_id()), answer(accepted, &node_identity));
        let (reader, writer) = handshakes.0.unwrap();
        let (found, far_reader, far_writer) = handshakes.1.unwrap();
        assert_eq!(found, *signer_identity().peer_id());

        let outbound: Vec<u8> = (0..2_u32 << 20).map(|number| (number % 251) as u8).collect();
        let inbound: Vec<u8> = outbound.iter().rev().copied().collect();
        tokio::join!(
            send(writer, &outbound),
            receive(far_reader, &outbound),
            send(far_writer, &inbound),
            receive(reader, &inbound),
        );
    }
}

#[tokio::test]
async fn unexpected_peer_is_refused_before_the_signer_identity_is_sent() {
    let node_identity = ed25519(1);
    let expected = *ed25519(2).peer_id();
    let (near, far) = duplex(4096);
    let (refused, accepted) = tokio::join!(dial(near, &expected), answer(far, &node_identity));

    let refused = refused.map(|_| ()).unwrap_err();
    let text = refused.to_string();
    assert!(
        matches!(refused, NoiseError::OtherPeer { pinned, found }
            if pinned == expected && found == *node_identity.peer_id()),
        "{text}"
    );
    assert!(
        text.contains(&expected.to_string()) && text.contains(&node_identity.peer_id().to_string())
    );

    // The node sees the end of the stream instead of the signer's identity.
    let Err(NoiseError::Io(ended)) = accepted.map(|_| ()) else { panic!("accepted") };
    assert_eq!(ended.kind(), io::ErrorKind::UnexpectedEof);
}

#[tokio::test]
async fn works_over_a_transport_that_takes_one_byte_at_a_time() {
    let node_identity = ed25519(1);
    let (near, far) = duplex(1);
    let (near, far) =
        tokio::join!(dial(near, node_identity.peer_id()), answer(far, &node_identity));
    let ((_, mut writer), (_, far, _)) = (near.unwrap(), far.unwrap());

    let body: Vec<u8> = (0..3000_u32).map(|number| number as u8).collect();
    let mut reader = MessageReader::new(far, MAX_REQUEST_BYTES);
    let message = delimited(&body);
    let (read, sent) = tokio::join!(reader.read(), write_message(&mut writer, &message));
    sent.unwrap();
    assert_eq!(read.unwrap().unwrap(), body);
}

#[tokio::test(start_paused = true)]
async fn noise_handshake_sends_its_key_first_and_waits_indefinitely() {
    let (near, mut far) = duplex(4096);
    let (reader, writer) = split(near);
    let waiting = tokio::spawn(greet(reader, writer));
    let mut first = [0; 34];
    far.read_exact(&mut first).await.unwrap();
    assert_eq!(first[..2], [0, 32]);

    tokio::time::advance(std::time::Duration::from_secs(100_000)).await;
    assert!(!waiting.is_finished());

    drop(far);
    let ended = waiting.await.unwrap().map(|_| ());
    assert!(matches!(ended, Err(NoiseError::Io(error))
        if error.kind() == io::ErrorKind::UnexpectedEof));
}

/// Returns a reader on an established connection, with the far end's keys and stream so that a test
/// can forge frames.
async fn connected()
-> (NoiseReader<ReadHalf<DuplexStream>>, snow::StatelessTransportState, DuplexStream) {
    let (near, far) = duplex(1 << 20);
    let (keys, far_keys) = transports();
    let (_, opener) = frames::pair(keys);
    let (reader, _) = split(near);
    (NoiseReader::new(BufReader::new(reader), opener), far_keys, far)
}

async fn read_remaining(reader: &mut NoiseReader<ReadHalf<DuplexStream>>) -> io::Result<Vec<u8>> {
    let mut read = Vec::new();
    reader.read_to_end(&mut read).await.map(|_| read)
}

#[tokio::test]
async fn empty_frames_are_skipped_and_eof_between_frames_is_clean() {
    let (mut reader, keys, mut far) = connected().await;
    for (nonce, data) in (0..).zip([&b"one"[..], b"", b"", b" two"]) {
        let mut sealed = vec![0; data.len() + 16];
        keys.write_message(nonce, data, &mut sealed).unwrap();
        far.write_all(&[&[0, sealed.len() as u8], sealed.as_slice()].concat()).await.unwrap();
    }
    far.shutdown().await.unwrap();
    assert_eq!(read_remaining(&mut reader).await.unwrap(), b"one two");
}

#[tokio::test]
async fn truncated_or_tampered_frame_fails_the_stream_with_a_specific_error() {
    let mut sealed = Vec::new();
    frames::pair(connected().await.1).0.seal(b"data", &mut sealed).unwrap();

    for length in 1..sealed.len() {
        let (mut reader, _, mut far) = connected().await;
        far.write_all(&sealed[..length]).await.unwrap();
        far.shutdown().await.unwrap();
        let ended = read_remaining(&mut reader).await.unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::UnexpectedEof, "{length}");
    }

    let frame_error = |error: &io::Error| {
        error.get_ref().and_then(|inner| inner.downcast_ref::<FrameError>()).copied()
    };
    let changed = [&sealed[..sealed.len() - 1], &[sealed[sealed.len() - 1] ^ 1]].concat();
    let cases = [
        (changed, FrameError::Authentication),
        (vec![0, 0], FrameError::TooShort(0)),
        (vec![0, 15], FrameError::TooShort(15)),
        (vec![0xff; 2 + 65535], FrameError::Authentication),
    ];

    for (bytes, expected) in cases {
        let (mut reader, keys, mut far) = connected().await;
        far.write_all(&bytes).await.unwrap();
        assert_eq!(frame_error(&read_remaining(&mut reader).await.unwrap_err()), Some(expected));

        // The reader rejects all later frames, even valid ones.
        let mut next = Vec::new();
        frames::pair(keys).0.seal(b"next", &mut next).unwrap();
        far.write_all(&next).await.unwrap();
        assert_eq!(
            frame_error(&read_remaining(&mut reader).await.unwrap_err()),
            Some(FrameError::GivenUp)
        );
    }
}
