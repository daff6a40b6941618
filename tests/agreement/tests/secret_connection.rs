//! Tests our SecretConnection against that of cometbft-rs.

use cometbft_p2p::{AsyncReadMsg as _, AsyncSecretConnection, AsyncWriteMsg as _, IdentitySecret};
use cosigner::privval::secret_connection::handshake;
use cosigner::privval::{MAX_REQUEST_BYTES, MessageReader, proto, write_message};
use ed25519_dalek::SigningKey;
use prost::Message as _;

use super::tcp;

fn identity(seed: u8) -> SigningKey {
    SigningKey::from_bytes(&[seed; 32])
}

/// A vote request with an extension of this length.
fn request(extension_bytes: usize) -> proto::Message {
    let extension = (0..extension_bytes).map(|position| position as u8).collect();
    let vote = Some(proto::Vote { r#type: 2, height: 12345, extension, ..Default::default() });
    let request = proto::SignVoteRequest { vote, ..Default::default() };
    proto::Message { sum: Some(proto::message::Sum::SignVoteRequest(request)) }
}

#[tokio::test]
async fn secret_connection_interoperates_as_dialler_and_listener() {
    for we_dial in [true, false] {
        let (dialled, accepted) = tcp().await;
        let (ours, theirs) = if we_dial { (dialled, accepted) } else { (accepted, dialled) };
        let their_identity = IdentitySecret::from_bytes(&[2; 32]);
        let theirs = AsyncSecretConnection::new(theirs, &their_identity);
        let (reader, writer) = ours.into_split();
        let our_identity = identity(1);
        let ours = async { Ok(handshake(reader, writer, &our_identity).await.unwrap()) };
        let (theirs, (reader, mut writer, peer)) = tokio::try_join!(theirs, ours).unwrap();

        assert_eq!(peer.as_bytes(), identity(2).verifying_key().as_bytes());
        let expected =
            cometbft_p2p::PublicKey::Ed25519(IdentitySecret::from_bytes(&[1; 32]).verifying_key());
        assert_eq!(*theirs.peer_public_key(), expected);

        let (mut their_reader, mut their_writer) = theirs.split();
        let mut reader = MessageReader::new(reader, MAX_REQUEST_BYTES);
        for extension_bytes in [0, 800, 5000, 200_000] {
            let message = request(extension_bytes);
            let (read, sent) = tokio::join!(reader.read(), their_writer.write_msg(message.clone()));
            sent.unwrap();
            let read = read.unwrap().unwrap();
            assert_eq!(proto::Message::decode(read.as_slice()).unwrap(), message);

            let sent = message.encode_length_delimited_to_vec();
            let send = write_message(&mut writer, &sent);
            let (read, sent) = tokio::join!(their_reader.read_msg::<proto::Message>(), send);
            sent.unwrap();
            assert_eq!(read.unwrap(), message);
        }
    }
}
