//! SecretConnection, the encrypted channel of `tcp://` (CometBFT `p2p/conn/secret_connection.go`).
//!
//! Both sides send an X25519 key and derive one key per direction. Inside the encrypted channel,
//! each then signs a challenge with its Ed25519 identity. The wire format is the same from v0.34 to
//! v0.40, and in v1 and v2. A node generates a new identity at every start, so the signer cannot
//! pin it.
//!
//! The protocol is implemented here because existing crates cap messages at 1 MiB, write once per
//! kilobyte, lose bytes when a read is cancelled, or crash on a malicious first message. This
//! implementation checks all lengths and never uses a peer's bytes as an index.

mod frames;
mod keys;

use std::io;
use std::time::Duration;

use cosigner_core::types::PublicKey;
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader};
use tokio::time::timeout;

use self::frames::FrameCipher;
use self::keys::{EphemeralKeyPair, SessionKeys};
use super::sealed::{SealedReader, SealedWriter};
use super::write_message;

pub use super::sealed::FrameError;

/// Decrypts the stream from the node.
pub type SecretReader<R> = SealedReader<R, FrameCipher>;
/// Encrypts the stream to the node.
pub type SecretWriter<W> = SealedWriter<W, FrameCipher>;

/// The bytes before a 32-byte ephemeral key: the length, tag and field length of a delimited
/// `BytesValue`.
const EPHEMERAL_PREFIX: [u8; 3] = [0x22, 0x0a, 0x20];
/// The bytes before a 32-byte identity key in a delimited `AuthSigMessage` with an Ed25519 key.
const IDENTITY_PREFIX: [u8; 5] = [0x66, 0x0a, 0x22, 0x0a, 0x20];
/// The bytes before the 64-byte signature.
const SIGNATURE_PREFIX: [u8; 2] = [0x12, 0x40];
const READ_BUFFER_BYTES: usize = 32 * 1024;
/// The time allowed for the rest of an ephemeral key after its first byte. CometBFT sends the key
/// in one write.
const EPHEMERAL_KEY_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why the handshake failed. The transport is unusable afterwards.
#[derive(Debug, thiserror::Error)]
pub enum SecretConnectionError {
    /// The transport failed or ended, or a frame was refused ([`FrameError`]).
    #[error("SecretConnection handshake: {0}")]
    Io(#[from] io::Error),
    /// The system's random number generator failed.
    #[error("cannot get random bytes for an ephemeral key: {0}")]
    Random(getrandom::Error),
    /// The first message is not an ephemeral key. The peer may not be CometBFT.
    #[error("the peer's first message begins with {0:02x?}, which no SecretConnection does")]
    EphemeralKey([u8; 3]),
    /// The peer started its first message but did not finish it.
    #[error(
        "the peer did not finish sending its ephemeral key within {} s",
        EPHEMERAL_KEY_TIMEOUT.as_secs()
    )]
    EphemeralTimeout,
    /// The shared secret would be publicly known.
    #[error("the peer's ephemeral key is of low order")]
    LowOrderKey,
    /// Key derivation failed. This cannot happen, because all lengths are constant.
    #[error("cannot derive the connection's keys")]
    KeyDerivation,
    /// The peer's identity message is not an Ed25519 key with a signature.
    #[error("the peer did not identify itself with an ed25519 key and signature")]
    Identity,
    /// Anyone can sign for the key, or its encoding is not canonical.
    #[error("the peer's identity key is not a canonical point of large order")]
    IdentityKey,
    /// The peer does not hold the identity key, or there is a man in the middle.
    #[error("the peer's signature of the challenge is invalid")]
    Signature,
}

/// A connection whose ephemeral keys have been exchanged. The peer is not authenticated yet.
#[derive(Debug)]
pub struct Exchanged<R, W> {
    reader: BufReader<R>,
    writer: W,
    keys: SessionKeys,
}

/// Sends an ephemeral key immediately, then waits indefinitely for the peer's key.
///
/// A node serves one signer at a time and leaves the others in its listen backlog, where each
/// abandoned connection delays it by 5 s. A timeout therefore applies only after the first byte has
/// arrived.
pub async fn exchange_keys<R, W>(
    reader: R,
    mut writer: W,
) -> Result<Exchanged<R, W>, SecretConnectionError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
    let ephemeral = EphemeralKeyPair::generate()?;
    let mut hello = EPHEMERAL_PREFIX.to_vec();
    hello.extend_from_slice(&ephemeral.public);

    let send = async { Ok(write_message(&mut writer, &hello).await?) };
    let (peer_key, ()) = tokio::try_join!(read_ephemeral(&mut reader), send)?;

    let keys = ephemeral.agree(peer_key)?;
    Ok(Exchanged { reader, writer, keys })
}

async fn read_ephemeral<R: AsyncRead + Unpin>(
    reader: &mut BufReader<R>,
) -> Result<[u8; 32], SecretConnectionError> {
    reader.fill_buf().await?;
    let read_key = async {
        let mut prefix = [0; 3];
        reader.read_exact(&mut prefix).await?;
        if prefix != EPHEMERAL_PREFIX {
            return Err(SecretConnectionError::EphemeralKey(prefix));
        }

        let mut key = [0; 32];
        reader.read_exact(&mut key).await?;
        Ok(key)
    };

    timeout(EPHEMERAL_KEY_TIMEOUT, read_key)
        .await
        .map_err(|_| SecretConnectionError::EphemeralTimeout)?
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Exchanged<R, W> {
    /// Proves our identity and verifies the peer's. A live peer responds within one round trip, so
    /// the caller should apply a timeout.
    pub async fn authenticate(
        self,
        identity: &SigningKey,
    ) -> Result<(SecretReader<R>, SecretWriter<W>, PublicKey), SecretConnectionError> {
        let SessionKeys { receive, send, challenge } = self.keys;
        let mut reader = SecretReader::new(self.reader, FrameCipher::new(&receive));
        let mut writer = SecretWriter::new(self.writer, FrameCipher::new(&send));

        let mut identity_message = IDENTITY_PREFIX.to_vec();
        identity_message.extend_from_slice(identity.verifying_key().as_bytes());
        identity_message.extend_from_slice(&SIGNATURE_PREFIX);
        identity_message.extend_from_slice(&identity.sign(&challenge).to_bytes());

        let send = async { Ok(write_message(&mut writer, &identity_message).await?) };
        let (peer_identity, ()) = tokio::try_join!(read_identity(&mut reader, &challenge), send)?;
        Ok((reader, writer, peer_identity))
    }
}

async fn read_identity<R: AsyncRead + Unpin>(
    reader: &mut R,
    challenge: &[u8; 32],
) -> Result<PublicKey, SecretConnectionError> {
    let mut prefix = [0; IDENTITY_PREFIX.len()];
    reader.read_exact(&mut prefix).await?;
    if prefix != IDENTITY_PREFIX {
        return Err(SecretConnectionError::Identity);
    }

    let mut key = [0; 32];
    reader.read_exact(&mut key).await?;
    let mut prefix = [0; SIGNATURE_PREFIX.len()];
    reader.read_exact(&mut prefix).await?;
    if prefix != SIGNATURE_PREFIX {
        return Err(SecretConnectionError::Identity);
    }

    let mut signature = [0; 64];
    reader.read_exact(&mut signature).await?;

    verify_identity(&key, &signature, challenge)?;
    Ok(PublicKey::ed25519(key))
}

fn verify_identity(
    key: &[u8; 32],
    signature: &[u8; 64],
    challenge: &[u8; 32],
) -> Result<(), SecretConnectionError> {
    let point = VerifyingKey::from_bytes(key).map_err(|_| SecretConnectionError::IdentityKey)?;
    if point.is_weak() || point.to_edwards().compress().as_bytes() != key {
        return Err(SecretConnectionError::IdentityKey);
    }
    point
        .verify_strict(challenge, &Signature::from_bytes(signature))
        .map_err(|_| SecretConnectionError::Signature)
}

/// Runs [`exchange_keys`] and then [`Exchanged::authenticate`], without an overall timeout. Returns
/// the encrypted streams and the identity key that the peer has proved it holds.
pub async fn handshake<R, W>(
    reader: R,
    writer: W,
    identity: &SigningKey,
) -> Result<(SecretReader<R>, SecretWriter<W>, PublicKey), SecretConnectionError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    exchange_keys(reader, writer).await?.authenticate(identity).await
}

#[cfg(test)]
mod tests;
