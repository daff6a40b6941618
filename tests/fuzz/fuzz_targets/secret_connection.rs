//! Plays the node's end of a SecretConnection: garbage instead of a handshake, garbage as the
//! identity message, and any data in frames with any claimed length.

use cosigner::privval::secret_connection::handshake;
use ed25519_dalek::SigningKey;
use libfuzzer_sys::arbitrary;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, split};
use tokio::runtime::Builder;

#[path = "../../processes/transports/hostile/secret.rs"]
mod secret;

/// What the node does.
#[derive(Debug, arbitrary::Arbitrary)]
pub enum Node {
    /// Sends these bytes immediately, and closes the connection.
    Garbage(Vec<u8>),
    /// Exchanges keys, then sends these bytes unencrypted.
    Clear(Vec<u8>),
    /// Exchanges keys, then sends these frames, each with a claimed length and its data.
    Frames(Vec<(u32, Vec<u8>)>),
    /// Performs a valid handshake, then sends these frames.
    AfterHandshake(Vec<(u32, Vec<u8>)>),
}

/// Returns the encrypted frames, and appends the data that the signer must receive to `plain`. A
/// frame holds at most 1024 bytes, and the signer must stop at one that claims more.
fn frames(keys: &mut secret::Keys, frames: &[(u32, Vec<u8>)], plain: &mut Vec<u8>) -> Vec<u8> {
    let mut sealed = Vec::new();
    let mut is_intact = true;
    for (claimed, data) in frames.iter().take(8) {
        // Half of the frames state their true length.
        let data = &data[..data.len().min(1024)];
        let claimed = if claimed % 2 == 0 { data.len() as u32 } else { *claimed };
        sealed.extend(keys.send.frame(claimed, data));
        is_intact &= claimed <= 1024;
        if is_intact {
            let mut chunk = data.to_vec();
            chunk.resize(claimed as usize, 0);
            plain.extend(chunk);
        }
    }
    sealed
}

async fn play(node: Node) {
    let (near, far) = duplex(1 << 20);

    let signer = async {
        let (reader, writer) = split(near);
        let identity = SigningKey::from_bytes(&[1; 32]);
        let (mut reader, _writer, _) = handshake(reader, writer, &identity).await.ok()?;
        let mut received = Vec::new();
        // Data that was delivered before a refused frame still counts.
        let _ = reader.read_to_end(&mut received).await;
        Some(received)
    };

    let node = async {
        let mut far = far;
        let ephemeral = secret::Ephemeral::new([9; 32]);
        let mut theirs = [0; 35];
        let mut plain = Vec::new();
        let bytes = match &node {
            Node::Garbage(bytes) => bytes.clone(),
            _ => {
                far.write_all(&ephemeral.hello()).await.unwrap();
                far.read_exact(&mut theirs).await.unwrap();
                let mut keys = ephemeral.agree(&theirs);
                match &node {
                    Node::Frames(to_send) => frames(&mut keys, to_send, &mut plain),
                    Node::AfterHandshake(to_send) => {
                        let mut bytes = keys.send.seal(&secret::honest_identity(&keys.challenge));
                        bytes.extend(frames(&mut keys, to_send, &mut plain));
                        bytes
                    }
                    Node::Clear(bytes) | Node::Garbage(bytes) => bytes.clone(),
                }
            }
        };

        let _ = far.write_all(&bytes).await;
        let _ = far.shutdown().await;
        // Keep the connection open for the signer's own message.
        let _ = far.read_to_end(&mut Vec::new()).await;
        matches!(node, Node::AfterHandshake(_)).then_some(plain)
    };

    let (received, expected) = tokio::join!(signer, node);
    match expected {
        Some(expected) => assert_eq!(received, Some(expected)),
        None => assert_eq!(received, None, "a handshake that nobody made"),
    }
}

pub fn run(node: Node) {
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(play(node));
}
