//! A ring buffer of encoded events in a single allocation, oldest first.

use std::collections::VecDeque;

use prost::Message as _;

use super::event::HistoryEvent;

/// A signed vote produces up to three events, so this holds the last 10,000 votes.
const MAX_EVENTS: usize = 30_000;
/// The buffer grows in fixed steps. Doubling would leave a third of it unused for every chain.
const GROWTH_STEP_BYTES: usize = 64 << 10;
/// The memory limit for one chain. It is only reached by the explanations of many failures.
const MAX_BYTES: usize = 2 << 20;

/// The newest events of one chain, each with a length prefix.
#[derive(Clone, Debug, Default)]
pub(super) struct Ring {
    bytes: VecDeque<u8>,
    count: usize,
    forgotten_until: Option<u64>,
}

impl Ring {
    pub(super) fn push(&mut self, event: &HistoryEvent) {
        let encoded = event.encode_length_delimited_to_vec();
        while self.count >= MAX_EVENTS || self.bytes.len() + encoded.len() > MAX_BYTES {
            match HistoryEvent::decode_length_delimited(&mut self.bytes) {
                Ok(oldest) => self.forgotten_until = Some(oldest.at),
                // There is nothing left to drop.
                Err(_) => {
                    *self = Self::default();
                    return;
                }
            }
            self.count = self.count.saturating_sub(1);
        }

        if self.bytes.capacity() - self.bytes.len() < encoded.len() {
            self.bytes.reserve_exact(GROWTH_STEP_BYTES.max(encoded.len()));
        }
        self.bytes.extend(encoded);
        self.count = self.count.saturating_add(1);
    }

    /// Restores the output of [`Self::to_vec`]. The ring is empty if the bytes are corrupt.
    pub(super) fn from_bytes(bytes: Vec<u8>) -> Self {
        match split_events(&bytes) {
            Some(events) if bytes.len() <= MAX_BYTES => {
                Self { count: events.len(), bytes: bytes.into(), forgotten_until: None }
            }
            _ => Self::default(),
        }
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        self.bytes.iter().copied().collect()
    }

    pub(super) fn last(&self, count: usize) -> Vec<HistoryEvent> {
        let bytes = self.to_vec();
        let events = split_events(&bytes).unwrap_or_default();
        let newest = events.iter().skip(events.len().saturating_sub(count));
        newest.filter_map(|event| HistoryEvent::decode(*event).ok()).collect()
    }

    /// The time of the newest event that was dropped.
    pub(super) const fn forgotten_until(&self) -> Option<u64> {
        self.forgotten_until
    }

    pub(super) fn events(mut self) -> impl Iterator<Item = HistoryEvent> {
        std::iter::from_fn(move || {
            if self.bytes.is_empty() {
                return None;
            }
            HistoryEvent::decode_length_delimited(&mut self.bytes).ok()
        })
    }
}

/// Splits the bytes into encoded events. Returns `None` if a length prefix is invalid.
fn split_events(mut bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut events = Vec::new();
    while !bytes.is_empty() {
        let length = prost::decode_length_delimiter(&mut bytes).ok()?;
        let (event, rest) = bytes.split_at_checked(length)?;
        events.push(event);
        bytes = rest;
    }
    Some(events)
}

#[cfg(test)]
mod tests {
    use super::super::event::tests::{answered, written};
    use super::*;

    #[test]
    fn keeps_the_newest_ten_thousand_votes_in_less_than_two_megabytes() {
        let mut ring = Ring::default();
        for height in 1..=12_000 {
            ring.push(&answered(height, 3, "signed"));
            ring.push(&written(height, 3));
            ring.push(&written(height, 3));
        }

        assert!(ring.bytes.capacity() < MAX_BYTES, "{}", ring.bytes.capacity());
        let events: Vec<HistoryEvent> = ring.events().collect();
        assert_eq!(events.len(), MAX_EVENTS);
        assert_eq!(events.first(), Some(&answered(2001, 3, "signed")));
        assert_eq!(events.last(), Some(&written(12_000, 3)));
    }

    #[test]
    fn long_explanations_stay_within_the_ring_size_limit() {
        let mut ring = Ring::default();
        let mut failed = answered(1, 3, "failed");
        let Some(super::super::EventKind::Answered(answered)) = &mut failed.what else { panic!() };
        answered.why = "x".repeat(1000);

        for _ in 0..5000 {
            ring.push(&failed);
        }
        assert!(ring.bytes.len() <= MAX_BYTES && ring.events().count() > 1000);
    }

    #[test]
    fn ring_round_trips_and_is_empty_if_its_bytes_are_damaged() {
        let mut ring = Ring::default();
        (1..=9).for_each(|height| ring.push(&answered(height, 3, "signed")));
        let bytes = ring.to_vec();
        let mut restored = Ring::from_bytes(bytes.clone());
        assert_eq!(restored.last(2), [answered(8, 3, "signed"), answered(9, 3, "signed")]);
        restored.push(&answered(10, 3, "signed"));
        assert_eq!((restored.count, restored.events().count()), (10, 10));
        assert_eq!(Ring::from_bytes(bytes[..bytes.len() - 1].to_vec()).events().count(), 0);
    }
}
