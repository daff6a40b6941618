//! The commitments to other members' nonces.

use std::collections::{HashSet, VecDeque};

use crate::frost::{NonceCommitment, RawCommitment};
use cosigner_core::participant::POOL_TARGET;

/// Most commitments kept of one peer. Further ones are dropped.
const MOST_COMMITMENTS: usize = 4 * POOL_TARGET;
/// Commitments remembered to detect replays: the unused ones of the largest cluster, and many used
/// ones.
const MOST_SEEN: usize = 64 * POOL_TARGET;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decoded {
    Nothing,
    One,
    /// The bytes are not a valid commitment.
    Bad,
}

/// What was wrong with the commitments that a peer sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pushed {
    pub(crate) too_many: bool,
    pub(crate) replayed: bool,
}

/// Commitments received lately from all members, to detect replays.
pub(crate) struct Seen {
    known: HashSet<RawCommitment>,
    oldest: VecDeque<RawCommitment>,
}

impl Default for Seen {
    /// Allocates the full capacity at once, so that no signature waits for a reallocation.
    fn default() -> Self {
        let most = MOST_SEEN.saturating_add(1);
        Self { known: HashSet::with_capacity(most), oldest: VecDeque::with_capacity(most) }
    }
}

impl Seen {
    fn is_new(&mut self, commitment: RawCommitment) -> bool {
        if !self.known.insert(commitment) {
            return false;
        }
        self.oldest.push_back(commitment);
        if self.oldest.len() > MOST_SEEN
            && let Some(oldest) = self.oldest.pop_front()
        {
            self.known.remove(&oldest);
        }
        true
    }
}

/// Another member's commitments, oldest first. They are decoded in idle time.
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
        seen: &mut Seen,
    ) -> Pushed {
        let mut pushed = Pushed::default();
        for commitment in commitments {
            if self.len() >= MOST_COMMITMENTS {
                pushed.too_many = true;
            } else if seen.is_new(commitment) {
                self.raw.push_back(commitment);
            } else {
                pushed.replayed = true;
            }
        }
        pushed
    }

    pub(crate) fn push(&mut self, commitment: NonceCommitment) {
        if self.len() < MOST_COMMITMENTS {
            self.decoded.push_back(commitment);
        }
    }

    pub(crate) fn take(&mut self) -> Option<NonceCommitment> {
        if self.decoded.is_empty() {
            self.decode_one();
        }
        self.decoded.pop_front()
    }

    /// Decodes one waiting commitment. If it is invalid, its sender is faulty or cheats, so its
    /// other waiting commitments are dropped too.
    pub(crate) fn decode_one(&mut self) -> Decoded {
        let Some(raw) = self.raw.pop_front() else { return Decoded::Nothing };
        let Ok(decoded) = raw.decode() else {
            self.raw.clear();
            return Decoded::Bad;
        };
        self.decoded.push_back(decoded);
        Decoded::One
    }

    /// Decodes until `count` commitments are ready or none is left to decode.
    pub(crate) fn make_ready(&mut self, count: usize) -> Decoded {
        while self.decoded.len() < count {
            let decoded = self.decode_one();
            if decoded != Decoded::One {
                return decoded;
            }
        }
        Decoded::One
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
    fn a_commitment_is_known_until_as_many_others_have_come_as_are_remembered() {
        let commitment = |number: u32| {
            let mut bytes = [0; 64];
            bytes[..4].copy_from_slice(&number.to_le_bytes());
            RawCommitment(bytes)
        };
        let most = u32::try_from(MOST_SEEN).unwrap();
        let mut seen = Seen::default();
        assert!((0..most).all(|number| seen.is_new(commitment(number))));
        assert!(!seen.is_new(commitment(0)), "all of them are remembered");
        assert!(seen.is_new(commitment(most)));
        assert!(seen.is_new(commitment(0)), "and no more");
    }
}
