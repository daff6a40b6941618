//! Stores the nonce commitments that cosigners have sent in advance, and detects replays.
//!
//! A commitment is the public half of a FROST nonce, and a [`RawCommitment`] has not been decoded
//! yet. Each signer uses a nonce only once, because reuse would reveal its key share. A replayed
//! commitment therefore only makes a signing attempt fail.

use std::collections::{HashSet, VecDeque};

use cosigner_core::frost::{NonceCommitment, RawCommitment};
use cosigner_core::participant::POOL_TARGET;

/// The maximum number of commitments kept per peer. Further ones are dropped.
const MAX_COMMITMENTS: usize = 4 * POOL_TARGET;
/// Commitments remembered to detect replays: the unused ones of the largest cluster, and many used
/// ones.
const MAX_SEEN_COMMITMENTS: usize = 64 * POOL_TARGET;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodeOutcome {
    Empty,
    Decoded,
    /// The bytes are not a valid commitment.
    Invalid,
}

/// What was wrong with the commitments that a peer sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PushOutcome {
    pub(crate) too_many: bool,
    pub(crate) replayed: bool,
}

/// The commitments recently received from all peers, to detect replays.
pub(crate) struct SeenCommitments {
    known: HashSet<RawCommitment>,
    insertion_order: VecDeque<RawCommitment>,
}

impl Default for SeenCommitments {
    /// Allocates the full capacity at once, so that no signature waits for a reallocation.
    fn default() -> Self {
        let capacity = MAX_SEEN_COMMITMENTS.saturating_add(1);
        Self {
            known: HashSet::with_capacity(capacity),
            insertion_order: VecDeque::with_capacity(capacity),
        }
    }
}

impl SeenCommitments {
    /// Remembers a commitment. Returns `false` if it was already known.
    fn insert(&mut self, commitment: RawCommitment) -> bool {
        if !self.known.insert(commitment) {
            return false;
        }

        self.insertion_order.push_back(commitment);
        if self.insertion_order.len() > MAX_SEEN_COMMITMENTS
            && let Some(oldest) = self.insertion_order.pop_front()
        {
            self.known.remove(&oldest);
        }
        true
    }
}

/// One cosigner's commitments, oldest first. They are decoded in idle time.
#[derive(Default)]
pub(crate) struct Commitments {
    decoded: VecDeque<NonceCommitment>,
    raw: VecDeque<RawCommitment>,
}

impl Commitments {
    pub(crate) fn len(&self) -> usize {
        self.decoded.len() + self.raw.len()
    }

    /// Adds commitments up to the limit. Replayed ones are dropped: their nonces are spent or
    /// belong to another coordinator.
    pub(crate) fn push_raw(
        &mut self,
        commitments: impl IntoIterator<Item = RawCommitment>,
        seen: &mut SeenCommitments,
    ) -> PushOutcome {
        let mut outcome = PushOutcome::default();
        for commitment in commitments {
            if self.len() >= MAX_COMMITMENTS {
                outcome.too_many = true;
            } else if seen.insert(commitment) {
                self.raw.push_back(commitment);
            } else {
                outcome.replayed = true;
            }
        }
        outcome
    }

    pub(crate) fn push(&mut self, commitment: NonceCommitment) {
        if self.len() < MAX_COMMITMENTS {
            self.decoded.push_back(commitment);
        }
    }

    pub(crate) fn take(&mut self) -> Option<NonceCommitment> {
        if self.decoded.is_empty() {
            self.decode_one();
        }
        self.decoded.pop_front()
    }

    /// Decodes one pending commitment. If it is invalid, its sender is faulty or malicious, so the
    /// other pending commitments are dropped too.
    pub(crate) fn decode_one(&mut self) -> DecodeOutcome {
        let Some(raw) = self.raw.pop_front() else { return DecodeOutcome::Empty };
        let Ok(decoded) = raw.decode() else {
            self.raw.clear();
            return DecodeOutcome::Invalid;
        };
        self.decoded.push_back(decoded);
        DecodeOutcome::Decoded
    }

    /// Decodes until `count` commitments are ready or none is left to decode.
    pub(crate) fn make_ready(&mut self, count: usize) -> DecodeOutcome {
        while self.decoded.len() < count {
            let decoded = self.decode_one();
            if decoded != DecodeOutcome::Decoded {
                return decoded;
            }
        }
        DecodeOutcome::Decoded
    }

    pub(crate) fn clear(&mut self) {
        self.decoded.clear();
        self.raw.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seen_commitments_are_evicted_only_at_capacity() {
        let commitment = |number: u32| {
            let mut bytes = [0; 64];
            bytes[..4].copy_from_slice(&number.to_le_bytes());
            RawCommitment(bytes)
        };

        let capacity = u32::try_from(MAX_SEEN_COMMITMENTS).unwrap();
        let mut seen = SeenCommitments::default();
        assert!((0..capacity).all(|number| seen.insert(commitment(number))));
        assert!(!seen.insert(commitment(0)), "must be kept at capacity");
        assert!(seen.insert(commitment(capacity)));
        assert!(seen.insert(commitment(0)), "the oldest must be evicted");
    }
}
