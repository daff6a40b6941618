//! The random number generator, which makes every run repeatable.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rand_core::{TryCryptoRng, TryRng};
use sha2::{Digest as _, Sha256};

/// Deterministic bytes: SHA-256 of seed and counter. It never allocates, because `tests/counts`
/// counts the allocations of the engine that owns it.
pub struct TestRng(pub u64, pub u64);

impl TryRng for TestRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        let mut bytes = [0; 4];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Infallible> {
        for chunk in out.chunks_mut(32) {
            self.1 += 1;
            let block = Sha256::digest([self.0.to_le_bytes(), self.1.to_le_bytes()].as_flattened());
            chunk.copy_from_slice(&block[..chunk.len()]);
        }
        Ok(())
    }
}

impl TryCryptoRng for TestRng {}

/// An engine's generator, which fails while `is_broken` is set.
pub struct BreakableRng {
    pub rng: TestRng,
    pub is_broken: Arc<AtomicBool>,
}

impl TryRng for BreakableRng {
    type Error = io::Error;

    fn try_next_u32(&mut self) -> io::Result<u32> {
        rand_core::utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> io::Result<u64> {
        rand_core::utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> io::Result<()> {
        if self.is_broken.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::Other.into());
        }
        let Ok(()) = self.rng.try_fill_bytes(out);
        Ok(())
    }
}

impl TryCryptoRng for BreakableRng {}
