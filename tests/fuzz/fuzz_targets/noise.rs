//! Plays the node's end of a Noise connection: garbage instead of a handshake, any identity in a
//! valid handshake, and any frames after it. Only the pinned peer may complete a handshake, and the
//! received data must be what was sent.

use cosigner::privval::noise::{Identity, greet};
use ed25519_dalek::{Signer as _, SigningKey};
use libfuzzer_sys::arbitrary;
use prost::Message as _;
use snow::{HandshakeState, TransportState};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split};
use tokio::runtime::Builder;

const OURS: [u8; 32] = [7; 32];
const THEIRS: [u8; 32] = [9; 32];
/// The node's static key in every handshake.
const STATIC: [u8; 32] = [3; 32];
/// The maximum payload of one frame, in bytes.
const MAX_FRAME_PAYLOAD: usize = 65_519;

/// What the node does.
#[derive(Debug, arbitrary::Arbitrary)]
pub enum Node {
    /// Sends these bytes immediately, and closes the connection.
    Garbage(Vec<u8>),
    /// Reads the signer's first message, then sends these bytes with a length prefix.
    Clear(Vec<u8>),
    /// Performs the handshake with these bytes as its identity.
    Identity(Vec<u8>),
    /// Performs the handshake with its identity, after changing and appending bytes.
    Changed { changes: Vec<(u8, u8)>, more: Vec<u8> },
    /// Performs a valid handshake, then sends these frames.
    AfterHandshake(Vec<Frame>),
}

#[derive(Debug, arbitrary::Arbitrary)]
pub enum Frame {
    /// A valid frame.
    Sealed(Vec<u8>),
    /// A valid frame with this many bytes.
    Long(u16),
    /// An encrypted frame with this length prefix.
    WithLength(u16, Vec<u8>),
    /// Unencrypted bytes.
    Clear(Vec<u8>),
    /// A replay of the previous frame.
    Again,
}

/// The fields of libp2p's `NoiseHandshakePayload` that the signer reads.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Payload {
    #[prost(bytes = "vec", optional, tag = "1")]
    key: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "2")]
    signature: Option<Vec<u8>>,
}

/// The identity payload with which the owner of `seed` vouches for `static_key`.
fn identity(seed: &[u8; 32], static_key: &[u8]) -> Payload {
    let key = SigningKey::from_bytes(seed);
    let public = [&[0x08, 0x01, 0x12, 0x20], key.verifying_key().as_bytes().as_slice()].concat();
    let signature = key.sign(&[b"noise-libp2p-static-key:", static_key].concat());
    Payload { key: Some(public), signature: Some(signature.to_bytes().to_vec()) }
}

fn theirs() -> Payload {
    let secret = x25519_dalek::StaticSecret::from(STATIC);
    identity(&THEIRS, x25519_dalek::PublicKey::from(&secret).as_bytes())
}

fn framed(length: usize, bytes: &[u8]) -> Vec<u8> {
    [&u16::try_from(length).unwrap().to_be_bytes(), bytes].concat()
}

/// Returns the encoded frames, and the data that the signer must receive.
fn frames(session: &mut TransportState, frames: &[Frame]) -> (Vec<u8>, Vec<u8>) {
    let mut bytes = Vec::new();
    let mut plain = Vec::new();
    let mut is_intact = true;
    let mut last = Vec::new();

    for frame in frames.iter().take(8) {
        let data = match frame {
            Frame::Sealed(data) | Frame::WithLength(_, data) => data.clone(),
            Frame::Long(length) => vec![5; usize::from(*length).min(MAX_FRAME_PAYLOAD)],
            Frame::Clear(clear) => {
                is_intact &= clear.is_empty();
                bytes.extend(clear);
                continue;
            }
            Frame::Again => {
                is_intact &= last.is_empty();
                bytes.extend(&last);
                continue;
            }
        };

        let mut sealed = vec![0; data.len() + 16];
        let length = session.write_message(&data, &mut sealed).unwrap();
        assert_eq!(length, sealed.len());
        let claimed = match frame {
            Frame::WithLength(claimed, _) => usize::from(*claimed),
            _ => length,
        };

        is_intact &= claimed == length;
        last = framed(claimed, &sealed);
        bytes.extend(&last);
        if is_intact {
            plain.extend(data);
        }
    }
    (bytes, plain)
}

/// Reads a handshake message: a two-byte length, followed by that many bytes.
async fn read_handshake_message(far: &mut DuplexStream) -> Option<Vec<u8>> {
    let length = far.read_u16().await.ok()?;
    let mut message = vec![0; usize::from(length)];
    far.read_exact(&mut message).await.ok()?;
    Some(message)
}

/// The identity that the node presents, and whether it is the pinned one.
fn presented_identity(node: &Node) -> (Vec<u8>, bool) {
    let honest = theirs();
    let payload = match node {
        Node::Identity(payload) => payload.clone(),
        Node::Changed { changes, more } => {
            let mut payload = honest.encode_to_vec();
            for (at, to) in changes {
                let at = usize::from(*at) % payload.len();
                payload[at] = *to;
            }
            [payload, more.clone()].concat()
        }
        _ => honest.encode_to_vec(),
    };
    let is_honest = Payload::decode(payload.as_slice()).is_ok_and(|decoded| decoded == honest);
    (payload, is_honest)
}

fn responder() -> HandshakeState {
    let parameters = "Noise_XX_25519_ChaChaPoly_SHA256".parse().unwrap();
    let builder = snow::Builder::new(parameters).local_private_key(&STATIC).unwrap();
    builder.build_responder().unwrap()
}

/// Returns the data that the signer must receive, or `None` if the handshake must fail.
async fn play_node(far: &mut DuplexStream, node: &Node) -> Option<Vec<u8>> {
    if let Node::Garbage(bytes) = node {
        let _ = far.write_all(bytes).await;
        return None;
    }

    let first = read_handshake_message(far).await.unwrap();
    if let Node::Clear(bytes) = node {
        let bytes = &bytes[..bytes.len().min(MAX_FRAME_PAYLOAD)];
        let _ = far.write_all(&framed(bytes.len(), bytes)).await;
        return None;
    }

    let mut state = responder();
    let mut buffer = vec![0; 65_535];
    assert_eq!(
        state.read_message(&first, &mut buffer).unwrap(),
        0,
        "our first message says nothing"
    );
    let (payload, is_honest) = presented_identity(node);
    let Ok(length) = state.write_message(&payload, &mut buffer) else { return None };
    let _ = far.write_all(&framed(length, &buffer[..length])).await;

    // The signer refuses longer messages without reading them.
    let is_honest = is_honest && length <= 4096;
    let Some(third) = read_handshake_message(far).await else {
        assert!(!is_honest, "the pinned peer was refused");
        return None;
    };
    assert!(is_honest, "our identity for somebody else");

    let length = state.read_message(&third, &mut buffer).unwrap();
    let found = Payload::decode(&buffer[..length]).unwrap();
    assert_eq!(found, identity(&OURS, state.get_remote_static().unwrap()), "who we say we are");

    let mut session = state.into_transport_mode().unwrap();
    let nothing = Vec::new();
    let to_send = if let Node::AfterHandshake(to_send) = node { to_send } else { &nothing };
    let (bytes, plain) = frames(&mut session, to_send);
    let _ = far.write_all(&bytes).await;
    Some(plain)
}

async fn play(node: Node) {
    let (near, mut far) = duplex(1 << 20);

    let signer = async {
        let (reader, writer) = split(near);
        let ours = Identity::from_seed(&OURS).unwrap();
        let theirs = Identity::from_seed(&THEIRS).unwrap();
        let greeted = greet(reader, writer).await.ok()?;
        let (mut reader, _writer) = greeted.authenticate(&ours, theirs.peer_id()).await.ok()?;
        let mut received = Vec::new();
        // Data that was delivered before a refused frame still counts.
        let _ = reader.read_to_end(&mut received).await;
        Some(received)
    };

    let node = async {
        let expected = play_node(&mut far, &node).await;
        let _ = far.shutdown().await;
        // Keep the connection open for anything that the signer still sends.
        let _ = far.read_to_end(&mut Vec::new()).await;
        expected
    };

    let (received, expected) = tokio::join!(signer, node);
    assert!(received == expected, "what arrived is not what was sent");
}

pub fn run(node: Node) {
    let runtime = Builder::new_current_thread().build().unwrap();
    runtime.block_on(play(node));
}
