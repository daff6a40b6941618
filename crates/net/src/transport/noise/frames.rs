//! Noise frames after the handshake, without I/O. A frame has a 2-byte length, the encrypted data
//! and a 16-byte tag.

use std::fmt;
use std::sync::Arc;

use snow::StatelessTransportState;

use super::super::sealed::{FrameError, Open, Seal, take_nonce};

/// The size of the big-endian length prefix.
const LENGTH_BYTES: usize = 2;
const TAG_BYTES: usize = 16;
/// The data capacity of a frame. Together with the tag, it is the largest length that the prefix
/// can express.
const CHUNK_BYTES: usize = u16::MAX as usize - TAG_BYTES;

/// Encrypts outgoing frames.
pub struct Sealer {
    keys: Arc<StatelessTransportState>,
    nonce: u64,
}

/// Decrypts incoming frames. It holds the keys for both directions, but must never seal, because
/// that would reuse a nonce.
pub struct Opener {
    keys: Arc<StatelessTransportState>,
    nonce: u64,
}

/// Splits a finished handshake into its two directions.
pub(super) fn pair(keys: StatelessTransportState) -> (Sealer, Opener) {
    let keys = Arc::new(keys);
    (Sealer { keys: Arc::clone(&keys), nonce: 0 }, Opener { keys, nonce: 0 })
}

/// Rejects a frame that is too short to contain a tag.
fn check_length(announced: u16) -> Result<(), FrameError> {
    if usize::from(announced) < TAG_BYTES { Err(FrameError::TooShort(announced)) } else { Ok(()) }
}

impl Opener {
    /// Decrypts `frame`, which excludes the length prefix, into `data`.
    fn open(&mut self, frame: &[u8], data: &mut Vec<u8>) -> Result<(), FrameError> {
        let nonce = take_nonce(&mut self.nonce)?;
        let length = frame.len().checked_sub(TAG_BYTES).ok_or(FrameError::Authentication)?;
        data.clear();
        data.resize(length, 0);

        let opened = self.keys.read_message(nonce, frame, data);
        match opened {
            Ok(opened) if opened == length => Ok(()),
            _ => {
                data.clear();
                Err(FrameError::Authentication)
            }
        }
    }
}

impl Seal for Sealer {
    const MAX_PLAINTEXT_BYTES: usize = CHUNK_BYTES;

    fn seal(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), FrameError> {
        for chunk in data.chunks(CHUNK_BYTES) {
            let nonce = take_nonce(&mut self.nonce)?;
            let length = chunk.len() + TAG_BYTES;
            // The length is at most 65535, so the cast cannot truncate.
            out.extend_from_slice(&(length as u16).to_be_bytes());

            let start = out.len();
            out.resize(start + length, 0);
            let (_, frame) = out.split_at_mut_checked(start).ok_or(FrameError::Authentication)?;
            self.keys.write_message(nonce, chunk, frame).map_err(|_| FrameError::Authentication)?;
        }
        Ok(())
    }
}

impl Open for Opener {
    fn missing(sealed: &[u8]) -> Result<usize, FrameError> {
        let Some(length) = sealed.first_chunk::<LENGTH_BYTES>() else {
            return Ok(LENGTH_BYTES - sealed.len());
        };
        let announced = u16::from_be_bytes(*length);
        check_length(announced)?;
        Ok((LENGTH_BYTES + usize::from(announced)).saturating_sub(sealed.len()))
    }

    fn open_frame(&mut self, sealed: &mut Vec<u8>, data: &mut Vec<u8>) -> Result<(), FrameError> {
        self.open(sealed.get(LENGTH_BYTES..).unwrap_or_default(), data)
    }
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").finish_non_exhaustive()
    }
}

impl fmt::Debug for Opener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opener").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
