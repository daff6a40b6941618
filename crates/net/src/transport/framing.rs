//! Length-delimited messages on a byte stream, with a uvarint prefix (CometBFT's `libs/protoio`).
//!
//! The transport may split the stream anywhere. A length prefix may span several SecretConnection
//! frames, and one read may return several messages.

use std::io;

use prost::encoding::decode_varint;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The maximum size of a request, which allows for a vote with two 1 MiB extensions (CometBFT v2).
pub const MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024 + 64 * 1024;

/// The most buffer space that is reserved for one read from the transport.
const MAX_READ_RESERVE_BYTES: usize = 64 * 1024;

/// The length of the longest 64-bit uvarint.
const MAX_PREFIX_BYTES: usize = 10;

/// The reason why a message could not be read. The stream is unusable afterwards.
#[derive(Debug, thiserror::Error)]
pub enum FramingError {
    /// The transport failed.
    #[error("cannot read from the node: {0}")]
    Io(#[from] io::Error),
    /// The stream ended within a message.
    #[error("the node closed the connection {received} bytes into a message")]
    Truncated {
        /// The number of bytes received, including the prefix.
        received: usize,
    },
    /// The announced length is above the limit.
    #[error("the node announced a message of {announced} bytes, but the limit is {limit}")]
    TooLong {
        /// Announced length in bytes.
        announced: u64,
        /// The limit in bytes.
        limit: usize,
    },
    /// The length does not fit into 64 bits.
    #[error("the length prefix of a message exceeds 64 bits")]
    Length,
}

/// Reads length-delimited messages. The buffer grows with the bytes received, not with the
/// announced length.
#[derive(Debug)]
pub struct MessageReader<R> {
    io: R,
    limit: usize,
    /// The bytes received. The first `consumed` of them have already been returned.
    buffer: Vec<u8>,
    consumed: usize,
}

impl<R: AsyncRead + Unpin> MessageReader<R> {
    /// Reads messages of at most `limit` bytes from `io`. Use [`MAX_REQUEST_BYTES`] for requests.
    pub const fn new(io: R, limit: usize) -> Self {
        Self { io, limit, buffer: Vec::new(), consumed: 0 }
    }

    /// Returns the next message without its prefix, or `None` if the stream ended between messages.
    /// This is cancel safe: bytes that were already received stay in the buffer.
    pub async fn read(&mut self) -> Result<Option<Vec<u8>>, FramingError> {
        loop {
            if let Some(message) = self.take()? {
                return Ok(Some(message));
            }
            if self.fill().await? == 0 {
                return match self.buffer.len() {
                    0 => Ok(None),
                    received => Err(FramingError::Truncated { received }),
                };
            }
        }
    }

    /// Waits for the first byte of the next message. Returns `false` if the stream ends first. This
    /// is cancel safe.
    ///
    /// # Errors
    /// [`FramingError::Io`].
    pub async fn begun(&mut self) -> Result<bool, FramingError> {
        Ok(self.consumed < self.buffer.len() || self.fill().await? > 0)
    }

    /// Discards the consumed bytes and reads more. Returns 0 at the end of the stream.
    async fn fill(&mut self) -> Result<usize, FramingError> {
        if self.consumed == self.buffer.len() && self.buffer.capacity() > 2 * MAX_READ_RESERVE_BYTES
        {
            // Free the large allocation that a long message left behind.
            self.buffer = Vec::new();
        } else {
            self.buffer.drain(..self.consumed);
        }
        self.consumed = 0;

        self.buffer.reserve(MAX_READ_RESERVE_BYTES.min(self.buffer.len().max(1024)));
        Ok(self.io.read_buf(&mut self.buffer).await?)
    }

    /// Takes the next message from the buffer, if it is complete.
    fn take(&mut self) -> Result<Option<Vec<u8>>, FramingError> {
        let rest = self.buffer.get(self.consumed..).unwrap_or_default();
        let Some((announced, prefix_length)) = read_length(rest)? else { return Ok(None) };
        let length = usize::try_from(announced)
            .ok()
            .filter(|length| *length <= self.limit)
            .ok_or(FramingError::TooLong { announced, limit: self.limit })?;

        let end = prefix_length.saturating_add(length);
        let message = rest.get(prefix_length..end).map(<[u8]>::to_vec);
        if message.is_some() {
            self.consumed = self.consumed.saturating_add(end);
        }
        Ok(message)
    }
}

/// Returns the value of a uvarint and its size in bytes, or `None` if it is incomplete.
fn read_length(bytes: &[u8]) -> Result<Option<(u64, usize)>, FramingError> {
    let prefix = bytes.get(..MAX_PREFIX_BYTES).unwrap_or(bytes);
    match prefix.iter().position(|byte| byte & 0x80 == 0) {
        Some(last) => match decode_varint(&mut &*prefix) {
            Ok(value) => Ok(Some((value, last + 1))),
            Err(_) => Err(FramingError::Length),
        },
        None if prefix.len() == MAX_PREFIX_BYTES => Err(FramingError::Length),
        None => Ok(None),
    }
}

/// Writes a message that already has its length prefix in a single write, and flushes.
///
/// # Errors
/// Any transport error. Part of the message may have been sent, so close the connection.
pub async fn write_message<W: AsyncWrite + Unpin>(io: &mut W, delimited: &[u8]) -> io::Result<()> {
    io.write_all(delimited).await?;
    io.flush().await
}

#[cfg(test)]
mod tests;
