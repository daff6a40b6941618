//! The history of recent votes, which lets an operator find out why one was late or missed.
//!
//! Each cosigner records its own part: when its node sent a request, which cosigner coordinated it,
//! and how long each response and each disk write took. `explain` combines the histories of all
//! cosigners.

mod blocks;
mod catch_up;
pub mod event;
mod explain;
mod failover;
mod judge;
mod members;
mod missed;
mod newest;
mod precommits;
mod ring;
mod verdict;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use blocks::{Author, Blocks, HeightRange, InBlock};
pub use event::record::ClockReading;
pub use event::{CoordinationEvent, EventKind, HistoryEvent, MemberAnswer, ReplyEvent, WriteEvent};
pub use explain::{CONTEXT_HEIGHTS, Explanation, explain};
pub use judge::VOTE_DEADLINE_MS;
pub use members::{HistoryResponse, MemberHistory};
pub use missed::{Gap, MissedVotes, missed};
use newest::RecentEvents;
pub use newest::{Vote, recent_votes};
use precommits::{Precommits, StoredPrecommit};
use prost::Message as _;
use ring::Ring;
use serde::{Deserialize, Serialize};
pub use verdict::VoteVerdict;

use cosigner_core::privval::Fields;
use cosigner_core::provenance::Claim;
use cosigner_core::types::{ChainId, Hrs, KeyId, UnixMillis};

/// The newest events of every chain. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct History {
    chains: Arc<BTreeMap<ChainId, Mutex<ChainHistory>>>,
    /// These have separate locks, which the signing thread never takes.
    blocks: Arc<BTreeMap<ChainId, Mutex<Blocks>>>,
    precommits: Arc<BTreeMap<ChainId, Mutex<Precommits>>>,
}

/// The events of one chain.
#[derive(Debug, Default)]
struct ChainHistory {
    all: Ring,
    newest: RecentEvents,
    /// The time since which the history is complete, unless the ring has dropped events.
    since: u64,
    /// The height of the last prevote that this cosigner has seen.
    prevoted: Option<i64>,
}

/// The history as it is stored across restarts.
#[derive(Clone, PartialEq, prost::Message)]
struct StoredHistory {
    #[prost(message, repeated, tag = "1")]
    chains: Vec<StoredChain>,
    /// Whether this was stored when the process exited, so that no later events are missing.
    #[prost(bool, tag = "2")]
    is_complete: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredChain {
    #[prost(string, tag = "1")]
    chain: String,
    /// The events in the ring's encoding. Decoding them would delay startup.
    #[prost(bytes = "vec", tag = "2")]
    events: Vec<u8>,
    /// The time since which the history is complete, in Unix milliseconds.
    #[prost(uint64, tag = "3")]
    since: u64,
    #[prost(message, required, tag = "4")]
    blocks: Blocks,
    #[prost(message, repeated, tag = "5")]
    precommits: Vec<StoredPrecommit>,
}

/// A request for a peer's history, or for its current status.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct HistoryQuery {
    #[prost(string, tag = "1")]
    pub chain: String,
    #[prost(int64, tag = "2")]
    pub from: i64,
    #[prost(int64, tag = "3")]
    pub to: i64,
    /// Return only the summary: answered or written precommits, and requests that were not signed.
    #[prost(bool, tag = "4")]
    pub only_precommits: bool,
    /// Ignore the fields above and return a [`LiveReport`].
    #[prost(bool, tag = "5")]
    pub present: bool,
    /// With `present`: return only the last few seconds, because the caller has the earlier votes.
    #[prost(bool, tag = "6")]
    pub only_recent: bool,
}

/// A cosigner's current status and recent votes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LiveReport {
    /// The JSON of `/status`. Empty if the signing engine is not responding.
    #[prost(string, tag = "1")]
    pub status: String,
    #[prost(message, repeated, tag = "2")]
    pub chains: Vec<NewestVotes>,
    /// Events before this time, on the sender's clock, are omitted. 0 if none are omitted.
    #[prost(uint64, tag = "3")]
    pub recent_from: u64,
}

impl LiveReport {
    /// Returns a shorter copy for a peer that already has the events before `from`.
    pub fn recent(&self, from: UnixMillis) -> Self {
        let recent = |votes: &NewestVotes| NewestVotes {
            chain: votes.chain.clone(),
            events: votes.events.iter().filter(|event| event.at >= from.0).cloned().collect(),
            since: votes.since,
            blocks: votes.blocks.recent(),
        };
        let chains = self.chains.iter().map(recent).collect();
        Self { status: self.status.clone(), chains, recent_from: from.0 }
    }

    /// Restores the events that [`Self::recent`] omitted, using the previous report.
    pub fn complete(&mut self, mut earlier: Self) {
        for chain in &mut self.chains {
            let Some(known) = earlier.chains.iter_mut().find(|votes| votes.chain == chain.chain)
            else {
                continue;
            };

            known.events.retain(|event| event.at < self.recent_from);
            known.events.append(&mut chain.events);
            let too_many = known.events.len().saturating_sub(newest::MAX_EVENTS);
            chain.events = known.events.split_off(too_many);
        }
    }
}

/// A cosigner's history of the most recent heights of one chain.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NewestVotes {
    #[prost(string, tag = "1")]
    pub chain: String,
    /// In chronological order.
    #[prost(message, repeated, tag = "2")]
    pub events: Vec<HistoryEvent>,
    /// The time since which the history is complete, in Unix milliseconds on the sender's clock.
    #[prost(uint64, tag = "3")]
    pub since: u64,
    #[prost(message, required, tag = "4")]
    pub blocks: Blocks,
}

/// The events at the requested heights, and how far back the cosigner's history goes.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct RecordedEvents {
    #[prost(message, repeated, tag = "1")]
    pub events: Vec<HistoryEvent>,
    /// The lowest height of any event, or 0 if there are none.
    #[prost(int64, tag = "2")]
    pub oldest: i64,
    /// The highest height of any event.
    #[prost(int64, tag = "3")]
    pub newest: i64,
    /// The time since which the history is complete, in Unix milliseconds on the sender's clock.
    #[prost(uint64, tag = "4")]
    pub since: u64,
}

impl RecordedEvents {
    /// Derives the height range from `events`.
    pub fn new(events: Vec<HistoryEvent>, since: u64) -> Self {
        let heights = || events.iter().map(|event| event.height);
        let oldest = heights().min().unwrap_or(0);
        let newest = heights().max().unwrap_or(0);
        Self { events, oldest, newest, since }
    }
}

impl ChainHistory {
    /// Copies the ring, so that it can be decoded without blocking the signing thread. Also returns
    /// the time since which the history is complete.
    fn snapshot(&self) -> (Ring, u64) {
        (self.all.clone(), self.since.max(self.all.forgotten_until().unwrap_or(0)))
    }

    fn push(&mut self, event: &HistoryEvent) {
        // Mark a nil precommit at a height without a prevote, which shows that the node was behind.
        let lacks_prevote = self.prevoted.is_some_and(|prevoted| prevoted < event.height);
        let marked = if lacks_prevote { event.without_prevote() } else { None };
        let event = marked.as_ref().unwrap_or(event);
        self.all.push(event);
        self.push_recent(event);
    }

    fn push_recent(&mut self, event: &HistoryEvent) {
        self.newest.push(event);
        // Step 2 is the prevote.
        if event.step == 2 {
            self.prevoted = Some(event.height);
        }
    }
}

impl History {
    /// Creates a history for `chains`. Restores the first entry of `stored` that can be decoded,
    /// which is output of [`Self::to_bytes`].
    pub fn new<'c>(
        chains: impl IntoIterator<Item = &'c ChainId>,
        now: UnixMillis,
        stored: &[Vec<u8>],
    ) -> Self {
        let readable =
            stored.iter().find_map(|stored| StoredHistory::decode(stored.as_slice()).ok());
        let stored = readable.unwrap_or_default();

        let mut histories = BTreeMap::new();
        let mut all_blocks = BTreeMap::new();
        let mut all_precommits = BTreeMap::new();
        for chain in chains {
            let mut history = ChainHistory { since: now.0, ..ChainHistory::default() };
            let mut blocks = Blocks::default();
            let mut precommits = Precommits::default();
            if let Some(known) = stored.chains.iter().find(|saved| saved.chain == chain.as_str()) {
                history.all = Ring::from_bytes(known.events.clone());
                let newest = history.all.last(newest::MAX_EVENTS);
                for event in &newest {
                    history.push_recent(event);
                }
                blocks.merge(&known.blocks);
                precommits.restore(&known.precommits);
                // After a crash, the events since the last save are lost.
                history.since = if stored.is_complete { known.since } else { now.0 };
            }
            histories.insert(chain.clone(), Mutex::new(history));
            all_blocks.insert(chain.clone(), Mutex::new(blocks));
            all_precommits.insert(chain.clone(), Mutex::new(precommits));
        }

        Self {
            chains: Arc::new(histories),
            blocks: Arc::new(all_blocks),
            precommits: Arc::new(all_precommits),
        }
    }

    pub fn blocks(&self, chain: &ChainId) -> Blocks {
        self.update_blocks(chain, |blocks| blocks.clone()).unwrap_or_default()
    }

    /// Applies `change` to the chain's blocks. Returns `None` if the chain is not served here.
    pub fn update_blocks<T>(
        &self,
        chain: &ChainId,
        change: impl FnOnce(&mut Blocks) -> T,
    ) -> Option<T> {
        Some(change(&mut self.blocks.get(chain)?.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Remembers the content of a watermark that is on disk, if it is a precommit.
    pub fn note_watermark(&self, chain: &ChainId, key: KeyId, content: &Fields) {
        if let Some(mut precommits) = self.precommits(chain) {
            precommits.add(key, content);
        }
    }

    /// Whether a recent watermark had exactly the claimed precommit, even in an earlier process.
    pub fn had_watermark(&self, chain: &ChainId, key: KeyId, claim: &Claim) -> bool {
        self.precommits(chain).is_some_and(|precommits| precommits.contains(key, claim))
    }

    fn precommits(&self, chain: &ChainId) -> Option<MutexGuard<'_, Precommits>> {
        Some(self.precommits.get(chain)?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the last recorded watermark write, if it is above `hrs`.
    pub fn written_above(&self, chain: &ChainId, hrs: Option<Hrs>) -> Option<HistoryEvent> {
        let (ring, _) =
            self.chains.get(chain)?.lock().unwrap_or_else(PoisonError::into_inner).snapshot();
        let last = ring
            .events()
            .filter(|event| matches!(event.what, Some(EventKind::Written(_))))
            .last()?;
        let hrs = hrs.map(|hrs| (hrs.height.get(), hrs.round.get(), u32::from(hrs.step.number())));
        (hrs < Some((last.height, last.round, last.step))).then_some(last)
    }

    /// Serializes the whole history for the next process.
    pub fn to_bytes(&self, is_complete: bool) -> Vec<u8> {
        let chains = self.chains.iter().map(|(chain, history)| {
            let (ring, since) = history.lock().unwrap_or_else(PoisonError::into_inner).snapshot();
            // Encode a copy, because a watermark write waits for the lock.
            let precommits = self.precommits(chain).map(|own| own.clone()).unwrap_or_default();
            StoredChain {
                chain: chain.to_string(),
                events: ring.to_vec(),
                since,
                blocks: self.blocks(chain),
                precommits: precommits.to_stored(chain),
            }
        });
        StoredHistory { chains: chains.collect(), is_complete }.encode_to_vec()
    }

    /// Adds an event, dropping the oldest if the ring is full. Not called while a node is waiting.
    pub fn add(&self, chain: &ChainId, event: &HistoryEvent) {
        if let Some(history) = self.chains.get(chain) {
            history.lock().unwrap_or_else(PoisonError::into_inner).push(event);
        }
    }

    /// The recent votes of each chain, without explanations. Small enough to request every second.
    pub fn newest(&self) -> Vec<NewestVotes> {
        let newest_votes = |(chain, history): (&ChainId, &Mutex<ChainHistory>)| {
            let blocks = self.blocks(chain);
            let history = history.lock().unwrap_or_else(PoisonError::into_inner);
            NewestVotes {
                chain: chain.to_string(),
                events: history.newest.events(),
                since: history.since,
                blocks,
            }
        };
        self.chains.iter().map(newest_votes).collect()
    }

    /// Answers a query. The result has no events if the chain is not served here.
    pub fn answer(&self, query: &HistoryQuery) -> RecordedEvents {
        let history = self.chains.iter().find(|(chain, _)| chain.as_str() == query.chain);
        let Some((_, history)) = history else { return RecordedEvents::default() };

        // Decode outside the lock, because the signing thread takes it.
        let (ring, since) = history.lock().unwrap_or_else(PoisonError::into_inner).snapshot();
        let mut recorded = RecordedEvents { since, ..RecordedEvents::default() };
        for event in ring.events() {
            let height = event.height;
            let oldest = if recorded.oldest == 0 { height } else { recorded.oldest };
            recorded.oldest = oldest.min(height);
            recorded.newest = recorded.newest.max(height);

            let is_requested = (query.from..=query.to).contains(&height)
                && (!query.only_precommits || event.is_in_summary());
            if is_requested {
                recorded.events.push(event);
            }
        }

        recorded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_query_returns_the_requested_heights_and_the_retained_range() {
        let chain = ChainId::new("c".to_owned()).unwrap();
        let history = History::new([&chain], UnixMillis(7), &[]);
        for height in 5..=9 {
            history.add(&chain, &event::tests::answered(height, 3, "signed"));
            history.add(&chain, &event::tests::written(height, 3));
        }
        let question = |chain: &str, from, to, only_precommits| {
            let chain = chain.to_owned();
            history.answer(&HistoryQuery {
                chain,
                from,
                to,
                only_precommits,
                ..HistoryQuery::default()
            })
        };

        let all = question("c", 6, 7, false);
        assert_eq!((all.events.len(), all.oldest, all.newest, all.since), (4, 5, 9, 7));
        history.add(&chain, &event::tests::written(9, 2));
        assert_eq!(question("c", 0, i64::MAX, true).events.len(), 10, "none of a prevote");
        assert_eq!(question("other", 0, i64::MAX, false), RecordedEvents::default());
    }

    #[test]
    fn history_survives_a_restart_and_a_crash_resets_its_start_time() {
        let chain = ChainId::new("c".to_owned()).unwrap();
        let history = History::new([&chain], UnixMillis(7), &[]);
        history.add(&chain, &event::tests::answered(5, 3, "signed"));
        let next = |stored: &[u8]| {
            let next = History::new([&chain], UnixMillis(9000), &[stored.to_vec()]);
            let question =
                HistoryQuery { chain: "c".to_owned(), to: i64::MAX, ..HistoryQuery::default() };
            let remembered = next.answer(&question);
            assert_eq!(next.newest()[0].events.len(), remembered.events.len());
            (remembered.events.len(), remembered.since)
        };

        assert_eq!(next(&history.to_bytes(true)), (1, 7));
        assert_eq!(next(&history.to_bytes(false)), (1, 9000));
        assert_eq!(next(b"damaged"), (0, 9000));
    }

    #[test]
    fn dropping_an_event_from_before_a_crash_does_not_hide_the_gap() {
        let event_at = |at| HistoryEvent { at, ..event::tests::answered(5, 3, "signed") };
        let mut history = ChainHistory { since: 9000, ..ChainHistory::default() };
        let mut fill_until_dropped = |at| {
            while history.all.forgotten_until() != Some(at) {
                history.all.push(&event_at(at));
            }
            history.snapshot().1
        };

        assert_eq!(fill_until_dropped(100), 9000);
        assert_eq!(fill_until_dropped(9500), 9500);
    }
}
