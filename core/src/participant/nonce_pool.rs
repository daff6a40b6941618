//! Nonces generated ahead of time.
//!
//! A nonce pool belongs to one live link and is dropped with it (I4). It is never stored, so a
//! restored disk has no nonces. Nonces are looked up by the bytes of their commitment, so a
//! replayed or foreign commitment is simply unknown.

use std::collections::HashMap;

use crate::frost::{NonceCommitment, Nonces, RawCommitment};

/// Target size of a pool: enough for about 16 blocks of a chain with vote extensions.
pub const POOL_TARGET: usize = 64;

/// This cosigner's nonces for one coordinator.
#[derive(Default)]
pub(super) struct NoncePool {
    nonces: HashMap<RawCommitment, (Nonces, NonceCommitment)>,
}

impl NoncePool {
    pub(super) fn put(&mut self, nonces: Nonces, commitment: NonceCommitment) {
        self.nonces.insert(commitment.raw(), (nonces, commitment));
    }

    /// I4: removes the nonces from the pool, even if the request later fails.
    pub(super) fn take(&mut self, commitment: &RawCommitment) -> Option<(Nonces, NonceCommitment)> {
        self.nonces.remove(commitment)
    }

    pub(super) fn len(&self) -> usize {
        self.nonces.len()
    }

    pub(super) fn missing(&self) -> usize {
        POOL_TARGET.saturating_sub(self.nonces.len())
    }
}
