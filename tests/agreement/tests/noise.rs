//! Tests our Noise connection and peer IDs against libp2p.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::privval::noise::{Identity, PeerId, greet};
use libp2p_core::upgrade::InboundConnectionUpgrade as _;
use libp2p_identity::Keypair;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex, split};
use tokio_util::compat::{FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

use super::tcp;

fn secp256k1(byte: u8) -> Identity {
    let value = BASE64.encode([byte; 32]);
    let file =
        format!(r#"{{"priv_key": {{"type": "tendermint/PrivKeySecp256k1", "value": "{value}"}}}}"#);
    Identity::parse(file.as_bytes()).unwrap()
}

/// Writes `data` in chunks of odd sizes, some of them around Noise's frame limit.
async fn send(mut writer: impl AsyncWrite + Unpin, data: &[u8]) {
    let sizes = [1, 7, 1000, 65519, 65520, 70_001, 200_003, 16, 65535];
    let mut rest = data;
    for size in sizes.into_iter().cycle() {
        let (part, remaining) = rest.split_at(size.min(rest.len()));
        writer.write_all(part).await.unwrap();
        if remaining.is_empty() {
            break;
        }
        rest = remaining;
    }
    writer.flush().await.unwrap();
}

/// Reads in chunks of odd sizes, and asserts that exactly `data` arrives.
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

/// An Ed25519 key and a secp256k1 key, each in libp2p's type and in ours.
fn keypairs(byte: u8) -> [(Keypair, Identity); 2] {
    let secret = libp2p_identity::secp256k1::SecretKey::try_from_bytes([byte; 32]).unwrap();
    [
        (
            Keypair::ed25519_from_bytes([byte; 32]).unwrap(),
            Identity::from_seed(&[byte; 32]).unwrap(),
        ),
        (libp2p_identity::secp256k1::Keypair::from(secret).into(), secp256k1(byte)),
    ]
}

/// Runs libp2p's responder. Returns the dialler's peer ID and the stream.
async fn libp2p<S>(
    stream: S,
    identity: &Keypair,
) -> Result<(PeerId, impl AsyncRead + AsyncWrite + Unpin), libp2p_noise::Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let config = libp2p_noise::Config::new(identity)?;
    let (peer, stream) = config.upgrade_inbound(stream.compat(), "/noise").await?;
    Ok((peer.to_string().parse().unwrap(), stream.compat()))
}

#[tokio::test]
async fn noise_exchanges_two_mebibytes_with_libp2p_in_uneven_chunks() {
    for (theirs, their_identity) in keypairs(1) {
        let (dialled, accepted) = tcp().await;
        let ours = Identity::from_seed(&[7; 32]).unwrap();
        let (reader, writer) = split(dialled);
        let dial = async {
            greet(reader, writer).await?.authenticate(&ours, their_identity.peer_id()).await
        };
        let handshakes = tokio::join!(dial, libp2p(accepted, &theirs));

        let (reader, writer) = handshakes.0.unwrap();
        let (dialler_id, far) = handshakes.1.unwrap();
        assert_eq!(dialler_id, *ours.peer_id(), "who libp2p says has dialled");

        let (far_reader, far_writer) = split(far);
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

/// In the handshake, each side decodes the other's key and verifies a signature by that key.
#[tokio::test]
async fn agrees_with_libp2p_on_both_kinds_of_keys() {
    for (theirs, identity) in (1..=20).flat_map(keypairs) {
        let id = theirs.public().to_peer_id().to_string();
        assert_eq!(identity.peer_id().to_string(), id);
        assert_eq!(id.parse(), Ok(*identity.peer_id()));

        let (near, far) = duplex(4096);
        let (reader, writer) = split(near);
        let dial = async {
            greet(reader, writer).await?.authenticate(&identity, identity.peer_id()).await
        };
        let (dialled, accepted) = tokio::join!(dial, libp2p(far, &theirs));
        dialled.unwrap();
        assert_eq!(accepted.unwrap().0, *identity.peer_id());
    }
}
