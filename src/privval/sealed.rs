//! A sealed connection as two streams of bytes. What a frame is, each transport says itself.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead as _, AsyncRead, AsyncWrite, BufReader, ReadBuf};

/// Frames that are opened before the other connections of this thread have their turn. What has come in
/// costs a reader no waiting, so a peer that sends tiny frames could hold the thread for long otherwise.
const FRAMES_A_TURN: u32 = 64;

/// Why a frame was refused, or not made. The connection is of no further use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Changed, lost or repeated on the way, or sealed with another key.
    #[error("a frame failed authentication (it was altered or is out of order)")]
    Authentication,
    /// The length within a frame of SecretConnection is above 1024 bytes.
    #[error("a frame declares {0} bytes of data, but the limit is 1024")]
    ChunkLength(u32),
    /// There is not even a tag in a frame of noise.
    #[error("a frame declares {0} bytes, which is less than its 16-byte tag")]
    TooShort(u16),
    /// 2^64 − 1 frames were sent.
    #[error("the connection has run out of nonces")]
    NonceExhausted,
    /// A frame was refused before; what comes after it cannot be trusted.
    #[error("the connection is unusable after an invalid frame")]
    GivenUp,
}

/// How a transport seals its frames, which go in one order only.
pub trait Seal {
    /// Most data that is sealed into one buffer, in bytes.
    const MOST_BYTES: usize;

    /// Appends `data` to `out` as whole frames.
    ///
    /// # Errors
    /// A frame was not made; what is in `out` then must not be sent.
    fn seal(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), FrameError>;
}

/// How a transport opens its frames, which come in one order only.
pub trait Open {
    /// How many bytes of a frame, or of what says how long it is, are still to come after these.
    ///
    /// # Errors
    /// The frame is refused by its length alone.
    fn missing(sealed: &[u8]) -> Result<usize, FrameError>;

    /// Puts the data of a whole frame, perhaps none, in place of `data`. Leaves anything in `sealed`.
    ///
    /// # Errors
    /// The frame is refused.
    fn open_frame(&mut self, sealed: &mut Vec<u8>, data: &mut Vec<u8>) -> Result<(), FrameError>;
}

/// Counts a frame, and returns its nonce. The last one is never used: Noise reserves it.
pub(super) fn take_nonce(next: &mut u64) -> Result<u64, FrameError> {
    let nonce = *next;
    *next = nonce.checked_add(1).ok_or(FrameError::NonceExhausted)?;
    Ok(nonce)
}

/// Opens what the peer sealed. A stream of bytes: where a frame ends means nothing.
/// A dropped read loses nothing.
#[derive(Debug)]
pub struct SealedReader<R, F> {
    io: BufReader<R>,
    /// Gone once a frame was refused.
    opener: Option<F>,
    /// The frame that is coming in. Grows with what has come, not with what was announced.
    sealed: Vec<u8>,
    /// The data of the last frame.
    chunk: Vec<u8>,
    /// How much of it was given out.
    given: usize,
    /// Frames opened since the last turn of others.
    in_turn: u32,
}

impl<R: AsyncRead + Unpin, F: Open> SealedReader<R, F> {
    pub(super) const fn new(io: BufReader<R>, opener: F) -> Self {
        Self {
            io,
            opener: Some(opener),
            sealed: Vec::new(),
            chunk: Vec::new(),
            given: 0,
            in_turn: 0,
        }
    }

    /// Opens the next frame into `chunk`; `false` if the stream ended before it.
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let Some(opener) = &mut self.opener else {
            return Poll::Ready(Err(refused(FrameError::GivenUp)));
        };
        loop {
            let wanted = match F::missing(&self.sealed) {
                Ok(0) => break,
                Ok(wanted) => wanted,
                Err(error) => return Poll::Ready(Err(self.give_up(error))),
            };
            let available = ready!(Pin::new(&mut self.io).poll_fill_buf(context))?;
            if available.is_empty() {
                let clean = self.sealed.is_empty();
                let cut_off = io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the connection ended in the middle of a frame",
                );
                return Poll::Ready(if clean { Ok(false) } else { Err(cut_off) });
            }
            let part = available.get(..wanted).unwrap_or(available);
            let taken = part.len();
            self.sealed.extend_from_slice(part);
            Pin::new(&mut self.io).consume(taken);
        }
        if let Err(error) = opener.open_frame(&mut self.sealed, &mut self.chunk) {
            return Poll::Ready(Err(self.give_up(error)));
        }
        self.sealed.clear();
        self.given = 0;
        Poll::Ready(Ok(true))
    }

    fn give_up(&mut self, error: FrameError) -> io::Error {
        self.opener = None;
        refused(error)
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
            let rest = this.chunk.get(this.given..).unwrap_or_default();
            if !rest.is_empty() {
                let part = rest.get(..buffer.remaining()).unwrap_or(rest);
                buffer.put_slice(part);
                this.given += part.len();
                return Poll::Ready(Ok(()));
            }
            if this.in_turn >= FRAMES_A_TURN {
                this.in_turn = 0;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            this.in_turn = this.in_turn.saturating_add(1);
            // Frames without data are legal and mean nothing.
            if !ready!(this.poll_frame(context))? {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

/// Seals what goes to the peer. Takes whole messages and hands them to the transport at once; what that
/// does not take stays here until the next write or flush.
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

    /// Hands on what is sealed.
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
        // Sealing cannot be taken back, so nothing is sealed while a call may still return pending.
        ready!(this.poll_drain(context))?;
        let part = data.get(..F::MOST_BYTES).unwrap_or(data);
        if let Err(error) = this.sealer.seal(part, &mut this.sealed) {
            this.sealed.clear();
            return Poll::Ready(Err(refused(error)));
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

fn refused(error: FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
