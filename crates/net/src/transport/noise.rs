//! libp2p's Noise, the encrypted channel of `noise://` (`privval/noise_listener.go` in CometBFT
//! v0.40 and later).
//!
//! The protocol is `Noise_XX_25519_ChaChaPoly_SHA256` with an empty prologue, and the signer is the
//! initiator. Unlike on `tcp://`, each side pins the other's identity. The signer checks the node
//! against the pinned [`PeerId`] before it reveals its own [`Identity`], which the node then checks
//! in turn.
//!
//! snow provides the primitives. This module implements the identities, their comparison and the
//! frames. A length from the peer reserves at most 65535 bytes, and the peer's bytes are never used
//! as an index.

mod frames;
mod handshake;
mod identity;
mod peer_id;

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader};

use self::handshake::Initiator;
use super::sealed::{SealedReader, SealedWriter};
use super::write_message;

pub use super::sealed::FrameError;
pub use identity::{Identity, IdentityError};
pub use peer_id::{PeerId, PeerIdError};

/// Decrypts the stream from the node.
pub type NoiseReader<R> = SealedReader<R, frames::Opener>;
/// Encrypts the stream to the node.
pub type NoiseWriter<W> = SealedWriter<W, frames::Sealer>;

const READ_BUFFER_BYTES: usize = 32 * 1024;

/// The reason why the Noise handshake failed. The transport is unusable afterwards.
#[derive(Debug, thiserror::Error)]
pub enum NoiseError {
    /// The transport failed or ended.
    #[error("noise handshake: {0}")]
    Io(#[from] io::Error),
    /// The system's random number generator failed.
    #[error("cannot get random bytes for an ephemeral key: {0}")]
    Random(getrandom::Error),
    /// The local side of the handshake failed. This cannot happen, because its inputs are constants
    /// and fresh keys.
    #[error("the noise handshake failed locally: {0}")]
    Engine(snow::Error),
    /// The message is too short to hold two keys and their tags.
    #[error("the peer's message has {0} bytes, which is too short for a noise handshake")]
    TooShort(usize),
    /// The message is longer than any that libp2p sends.
    #[error(
        "the peer announced a message of {0} bytes, which is too long for a noise handshake. Check \
         that the port is a noise:// listener (CometBFT v0.40 or later, with priv_validator_laddr \
         = \"noise://…\")"
    )]
    TooLong(usize),
    /// The shared secret would be publicly known.
    #[error("the peer's {0} key is of low order")]
    LowOrderKey(&'static str),
    /// The message was altered in transit, or the peer uses a different protocol.
    #[error("the peer's handshake message failed authentication")]
    Authentication,
    /// The payload is not valid protobuf.
    #[error("cannot decode the peer's identity: {0}")]
    Payload(prost::DecodeError),
    /// The payload has no signed identity to compare with the pinned ID.
    #[error("the peer did not send a signed identity")]
    NoIdentity,
    /// The identity key is invalid or of an unsupported type.
    #[error("the peer's identity cannot be used: {0}")]
    IdentityKey(PeerIdError),
    /// The peer does not hold the identity key, or there is a man in the middle.
    #[error("the peer's signature of its noise key is invalid")]
    Signature,
    /// The peer is not the pinned one.
    #[error(
        "the peer is {found}, but its address pins {pinned}. Check the peer ID with `cosigner relay \
         init`, or `cometbft show-node-id --libp2p` on the node"
    )]
    OtherPeer {
        /// The ID in the address.
        pinned: PeerId,
        /// The ID that the peer proved.
        found: PeerId,
    },
}

/// Why a signer connects. It says so in the handshake, because a starting node leaves its relay no
/// time for a further round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Purpose {
    Sign,
    /// The signer only tests the path, and will answer no request.
    Probe,
}

/// A signer that has proved its identity.
#[doc(hidden)]
pub struct Caller {
    pub peer: PeerId,
    pub purpose: Purpose,
}

/// A connection on which the peer has started to respond. The peer is not authenticated yet.
#[derive(Debug)]
pub struct Greeted<R, W> {
    reader: BufReader<R>,
    writer: W,
    initiator: Initiator,
    /// The announced length of the peer's handshake message.
    length: u16,
}

/// Sends an ephemeral key immediately, then waits indefinitely for the response to start.
///
/// A node serves one signer at a time and leaves the others in its listen backlog, where each
/// abandoned connection delays it by 5 s.
pub async fn greet<R, W>(reader: R, mut writer: W) -> Result<Greeted<R, W>, NoiseError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
    let (initiator, first) = handshake::initiate()?;

    let mut length = [0; 2];
    let (_, ()) = tokio::try_join!(reader.read_exact(&mut length), async {
        write_message(&mut writer, &first).await
    })?;
    Ok(Greeted { reader, writer, initiator, length: u16::from_be_bytes(length) })
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Greeted<R, W> {
    /// Verifies that the peer is `pinned`, and then proves our identity.
    ///
    /// Success does not mean that the peer accepts us, because it rejects a signer only by closing
    /// the connection. A live peer has already sent its whole message, so the caller should apply a
    /// timeout.
    ///
    /// # Errors
    /// [`NoiseError`]. Our identity has not been sent, unless the final write failed.
    pub async fn authenticate(
        self,
        identity: &Identity,
        pinned: &PeerId,
    ) -> Result<(NoiseReader<R>, NoiseWriter<W>), NoiseError> {
        self.authenticate_for(Purpose::Sign, identity, pinned).await
    }

    pub(crate) async fn authenticate_for(
        self,
        purpose: Purpose,
        identity: &Identity,
        pinned: &PeerId,
    ) -> Result<(NoiseReader<R>, NoiseWriter<W>), NoiseError> {
        let Self { mut reader, mut writer, initiator, length } = self;
        handshake::check_length(length.into())?;
        let mut second = vec![0; length.into()];
        reader.read_exact(&mut second).await?;

        let (third, sealer, opener) = initiator
            .read_second_message(&second, pinned)?
            .write_third_message(identity, purpose)?;
        write_message(&mut writer, &third).await?;
        Ok((NoiseReader::new(reader, opener), NoiseWriter::new(writer, sealer)))
    }
}

/// Runs the node's side of the handshake and returns the signer's peer ID. The caller decides
/// whether to accept that signer, and closes the connection if not.
pub async fn accept<R, W>(
    reader: R,
    writer: W,
    identity: &Identity,
) -> Result<(PeerId, NoiseReader<R>, NoiseWriter<W>), NoiseError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let (caller, reader, writer) = accept_caller(reader, writer, identity).await?;
    Ok((caller.peer, reader, writer))
}

#[doc(hidden)]
pub async fn accept_caller<R, W>(
    reader: R,
    mut writer: W,
    identity: &Identity,
) -> Result<(Caller, NoiseReader<R>, NoiseWriter<W>), NoiseError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
    let (responder, second) = handshake::respond(&read_message(&mut reader).await?, identity)?;
    write_message(&mut writer, &second).await?;
    let (caller, sealer, opener) = responder.finish(&read_message(&mut reader).await?)?;
    Ok((caller, NoiseReader::new(reader, opener), NoiseWriter::new(writer, sealer)))
}

/// Reads a length-prefixed handshake message.
async fn read_message(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut message = vec![0; reader.read_u16().await?.into()];
    reader.read_exact(&mut message).await?;
    Ok(message)
}

#[cfg(test)]
pub(crate) use peer_id::cid_in_base32;

#[cfg(test)]
mod tests;
