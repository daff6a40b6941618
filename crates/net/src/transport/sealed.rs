//! Presents an encrypted connection as two byte streams. Each transport defines its own frame
//! format by implementing `Seal` (encrypt) and `Open` (decrypt).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead as _, AsyncRead, AsyncWrite, BufReader, ReadBuf};

/// The number of frames that a reader opens before it yields to other tasks. Reading buffered data
/// never waits, so a peer that sends tiny frames could otherwise monopolize the thread.
const MAX_FRAMES_BEFORE_YIELD: u32 = 64;

/// The reason why a frame could not be opened or sealed. The connection is unusable afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// A frame was altered, lost or replayed in transit, or was sealed with a different key.
    #[error("a frame failed authentication (it was altered or is out of order)")]
    Authentication,
    /// A SecretConnection frame declares more than 1024 bytes of data.
    #[error("a frame declares {0} bytes of data, but the limit is 1024")]
    ChunkLength(u32),
    /// A Noise frame is too short to contain a tag.
    #[error("a frame declares {0} bytes, which is less than its 16-byte tag")]
    TooShort(u16),
    /// 2^64 − 1 frames were sent.
    #[error("the connection has run out of nonces")]
    NonceExhausted,
    /// An earlier frame was rejected, so the rest of the stream cannot be trusted.
    #[error("the connection is unusable after an invalid frame")]
    GivenUp,
}

/// Encrypts a transport's frames, which must be sent in the order in which they were sealed.
pub trait Seal {
    /// The maximum number of plaintext bytes that are sealed into one buffer.
    const MAX_PLAINTEXT_BYTES: usize;

    /// Appends `data` to `out` as whole frames.
    ///
    /// # Errors
    /// A frame could not be sealed. The content of `out` must not be sent then.
    fn seal(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), FrameError>;
}

/// Decrypts a transport's frames, which must arrive in the order in which they were sealed.
pub trait Open {
    /// Returns how many more bytes `sealed` needs to complete the frame or its length prefix.
    ///
    /// # Errors
    /// The frame's length is invalid.
    fn missing(sealed: &[u8]) -> Result<usize, FrameError>;

    /// Replaces `data` with the plaintext of a complete frame, which may be empty. The content of
    /// `sealed` is unspecified afterwards.
    ///
    /// # Errors
    /// The frame is invalid.
    fn open_frame(&mut self, sealed: &mut Vec<u8>, data: &mut Vec<u8>) -> Result<(), FrameError>;
}

/// Returns the next nonce and advances the counter. `u64::MAX` is never used, because Noise
/// reserves it.
pub(super) fn take_nonce(next: &mut u64) -> Result<u64, FrameError> {
    let nonce = *next;
    *next = nonce.checked_add(1).ok_or(FrameError::NonceExhausted)?;
    Ok(nonce)
}

/// Decrypts the peer's frames into a byte stream, in which frame boundaries have no meaning. Reads
/// are cancel safe.
#[derive(Debug)]
pub struct SealedReader<R, F> {
    io: BufReader<R>,
    /// `None` once a frame has been rejected.
    opener: Option<F>,
    /// The incoming frame. It grows with the bytes received, not with the announced length.
    sealed: Vec<u8>,
    /// The plaintext of the last frame.
    chunk: Vec<u8>,
    /// The number of bytes of `chunk` that have been returned.
    consumed: usize,
    frames_since_yield: u32,
}

impl<R: AsyncRead + Unpin, F: Open> SealedReader<R, F> {
    pub(super) const fn new(io: BufReader<R>, opener: F) -> Self {
        Self {
            io,
            opener: Some(opener),
            sealed: Vec::new(),
            chunk: Vec::new(),
            consumed: 0,
            frames_since_yield: 0,
        }
    }

    /// Opens the next frame into `chunk`. Returns `false` if the stream ended between frames.
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let Some(opener) = &mut self.opener else {
            return Poll::Ready(Err(invalid_data(FrameError::GivenUp)));
        };

        loop {
            let wanted = match F::missing(&self.sealed) {
                Ok(0) => break,
                Ok(wanted) => wanted,
                Err(error) => return Poll::Ready(Err(self.poison(error))),
            };

            let available = ready!(Pin::new(&mut self.io).poll_fill_buf(context))?;
            if available.is_empty() {
                let is_between_frames = self.sealed.is_empty();
                let truncated = io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the connection ended in the middle of a frame",
                );
                return Poll::Ready(if is_between_frames { Ok(false) } else { Err(truncated) });
            }

            let part = available.get(..wanted).unwrap_or(available);
            let taken = part.len();
            self.sealed.extend_from_slice(part);
            Pin::new(&mut self.io).consume(taken);
        }

        if let Err(error) = opener.open_frame(&mut self.sealed, &mut self.chunk) {
            return Poll::Ready(Err(self.poison(error)));
        }
        self.sealed.clear();
        self.consumed = 0;
        Poll::Ready(Ok(true))
    }

    fn poison(&mut self, error: FrameError) -> io::Error {
        self.opener = None;
        invalid_data(error)
    }
}

impl<R: AsyncRead + Unpin, F: Open + Unpin> AsyncRead for SealedReader<R, F> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }

        loop {
            let rest = this.chunk.get(this.consumed..).unwrap_or_default();
            if !rest.is_empty() {
                let part = rest.get(..buffer.remaining()).unwrap_or(rest);
                buffer.put_slice(part);
                this.consumed += part.len();
                return Poll::Ready(Ok(()));
            }

            if this.frames_since_yield >= MAX_FRAMES_BEFORE_YIELD {
                this.frames_since_yield = 0;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            this.frames_since_yield = this.frames_since_yield.saturating_add(1);

            // Empty frames are valid, and the loop skips them.
            if !ready!(this.poll_frame(context))? {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

/// Encrypts data for the peer and passes it to the transport immediately. Bytes that the transport
/// does not accept stay buffered until the next write or flush.
#[derive(Debug)]
pub struct SealedWriter<W, F> {
    io: W,
    sealer: F,
    sealed: Vec<u8>,
    written: usize,
}

impl<W: AsyncWrite + Unpin, F: Seal> SealedWriter<W, F> {
    pub(super) const fn new(io: W, sealer: F) -> Self {
        Self { io, sealer, sealed: Vec::new(), written: 0 }
    }

    /// Writes the buffered frames to the transport.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let rest = self.sealed.get(self.written..).unwrap_or_default();
            if rest.is_empty() {
                break;
            }
            match ready!(Pin::new(&mut self.io).poll_write(context, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
        }

        self.sealed.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin, F: Seal + Unpin> AsyncWrite for SealedWriter<W, F> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // Sealing consumes nonces and cannot be undone, so seal only once this call can no longer
        // return `Pending`.
        ready!(this.poll_drain(context))?;

        let part = data.get(..F::MAX_PLAINTEXT_BYTES).unwrap_or(data);
        if let Err(error) = this.sealer.seal(part, &mut this.sealed) {
            this.sealed.clear();
            return Poll::Ready(Err(invalid_data(error)));
        }

        match this.poll_drain(context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(part.len())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_drain(context))?;
        Pin::new(&mut this.io).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_drain(context))?;
        Pin::new(&mut this.io).poll_shutdown(context)
    }
}

fn invalid_data(error: FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
