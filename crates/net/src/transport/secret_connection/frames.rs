//! SecretConnection frames, without I/O. A frame has a 4-byte length, 1024 bytes of data and a
//! 16-byte tag.

use std::fmt;

use chacha20poly1305::aead::{AeadInOut as _, KeyInit as _};
use chacha20poly1305::{ChaCha20Poly1305, Nonce};

use super::super::sealed::{FrameError, Open, Seal, take_nonce};
use super::keys::FrameKey;

/// The data capacity of a frame. Shorter data is padded with zeros.
const CHUNK_BYTES: usize = 1024;
const LENGTH_BYTES: usize = 4;
const TAG_BYTES: usize = 16;
/// The size of a frame on the wire.
const FRAME_BYTES: usize = LENGTH_BYTES + CHUNK_BYTES + TAG_BYTES;

/// Seals or opens the frames of one direction.
pub struct FrameCipher {
    cipher: ChaCha20Poly1305,
    nonce: u64,
}

impl FrameCipher {
    pub(super) fn new(key: &FrameKey) -> Self {
        Self { cipher: ChaCha20Poly1305::new((&**key).into()), nonce: 0 }
    }

    fn take_nonce(&mut self) -> Result<Nonce, FrameError> {
        let [a, b, c, d, e, f, g, h] = take_nonce(&mut self.nonce)?.to_le_bytes();
        Ok(Nonce::from([0, 0, 0, 0, a, b, c, d, e, f, g, h]))
    }

    /// Appends one sealed frame to `out`. `data` has at most 1024 bytes, and `length` is the length
    /// that the frame declares.
    pub(super) fn seal_frame(
        &mut self,
        length: u32,
        data: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), FrameError> {
        let nonce = self.take_nonce()?;
        let start = out.len();
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(data);
        out.resize(start + LENGTH_BYTES + CHUNK_BYTES, 0);

        let (_, frame) = out.split_at_mut_checked(start).ok_or(FrameError::Authentication)?;
        let tag = self
            .cipher
            .encrypt_inout_detached(&nonce, &[], frame.into())
            .map_err(|_| FrameError::Authentication)?;
        out.extend_from_slice(&tag);
        Ok(())
    }

    /// Replaces a sealed frame with its data, which may be empty.
    fn open(&mut self, frame: &mut Vec<u8>) -> Result<(), FrameError> {
        if frame.len() != FRAME_BYTES {
            return Err(FrameError::Authentication);
        }

        let nonce = self.take_nonce()?;
        self.cipher.decrypt_in_place(&nonce, &[], frame).map_err(|_| FrameError::Authentication)?;

        let length = frame.first_chunk().map(|bytes| u32::from_le_bytes(*bytes));
        let length = length.ok_or(FrameError::Authentication)?;
        if length as usize > CHUNK_BYTES {
            return Err(FrameError::ChunkLength(length));
        }

        frame.truncate(LENGTH_BYTES + length as usize);
        frame.drain(..LENGTH_BYTES);
        Ok(())
    }
}

impl Seal for FrameCipher {
    /// Large enough for every reply and most requests.
    const MAX_PLAINTEXT_BYTES: usize = 64 * 1024;

    fn seal(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<(), FrameError> {
        out.reserve(data.len().div_ceil(CHUNK_BYTES).saturating_mul(FRAME_BYTES));
        for chunk in data.chunks(CHUNK_BYTES) {
            // A chunk has at most 1024 bytes, so the cast cannot truncate.
            self.seal_frame(chunk.len() as u32, chunk, out)?;
        }
        Ok(())
    }
}

impl Open for FrameCipher {
    fn missing(sealed: &[u8]) -> Result<usize, FrameError> {
        Ok(FRAME_BYTES.saturating_sub(sealed.len()))
    }

    fn open_frame(&mut self, sealed: &mut Vec<u8>, data: &mut Vec<u8>) -> Result<(), FrameError> {
        self.open(sealed)?;
        std::mem::swap(sealed, data);
        Ok(())
    }
}

impl fmt::Debug for FrameCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameCipher").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (FrameCipher, FrameCipher) {
        let key = FrameKey::new([7; 32]);
        (FrameCipher::new(&key), FrameCipher::new(&key))
    }

    fn frames(sealed: &[u8]) -> Vec<Vec<u8>> {
        sealed.chunks(FRAME_BYTES).map(<[u8]>::to_vec).collect()
    }

    #[test]
    fn secret_connection_frames_decrypt_only_in_order() {
        let (mut sealer, mut opener) = pair();
        let data: Vec<u8> = (0..2500_u32).map(|number| number as u8).collect();
        let mut sealed = Vec::new();
        sealer.seal(&data, &mut sealed).unwrap();
        assert_eq!(sealed.len(), 3 * 1044);

        let mut opened = Vec::new();
        for mut frame in frames(&sealed) {
            opener.open(&mut frame).unwrap();
            opened.extend(frame);
        }
        assert_eq!(opened, data);

        // Replayed and reordered frames are rejected.
        assert_eq!(opener.open(&mut frames(&sealed)[0]), Err(FrameError::Authentication));
        let (_, mut fresh) = pair();
        assert_eq!(fresh.open(&mut frames(&sealed)[1]), Err(FrameError::Authentication));
    }

    #[test]
    fn refuses_a_frame_with_any_bit_changed() {
        let mut sealed = Vec::new();
        pair().0.seal(b"vote", &mut sealed).unwrap();
        for position in [0, 3, 4, 500, 1027, 1028, 1043] {
            let mut frame = sealed.clone();
            frame[position] ^= 1;
            assert_eq!(pair().1.open(&mut frame), Err(FrameError::Authentication), "{position}");
        }
        let mut short = sealed[..1043].to_vec();
        assert_eq!(pair().1.open(&mut short), Err(FrameError::Authentication));
    }

    /// Seals a frame that declares an arbitrary length, as a malicious peer with the key could.
    fn frame_with_length(length: u32) -> Vec<u8> {
        let mut frame = Vec::new();
        pair().0.seal_frame(length, &[9; CHUNK_BYTES], &mut frame).unwrap();
        frame
    }

    #[test]
    fn refuses_a_chunk_longer_than_its_frame() {
        for length in [1025, 1028, u32::MAX] {
            let refused = pair().1.open(&mut frame_with_length(length));
            assert_eq!(refused, Err(FrameError::ChunkLength(length)));
        }
        for length in [0, 1, 1024] {
            let mut frame = frame_with_length(length);
            pair().1.open(&mut frame).unwrap();
            assert_eq!(frame, vec![9; length as usize]);
        }
    }

    #[test]
    fn never_uses_a_nonce_twice() {
        let (mut sealer, mut opener) = pair();
        sealer.nonce = u64::MAX - 1;
        opener.nonce = u64::MAX - 1;
        let mut sealed = Vec::new();
        sealer.seal(b"the last one", &mut sealed).unwrap();
        opener.open(&mut sealed).unwrap();
        assert_eq!(sealed, b"the last one");
        assert_eq!(sealer.seal(b"no", &mut Vec::new()), Err(FrameError::NonceExhausted));
        assert_eq!(opener.open(&mut vec![0; FRAME_BYTES]), Err(FrameError::NonceExhausted));
    }
}
