//! What this node remembers of its newest votes, so that an operator can ask why one was late or missing.
//!
//! Each member remembers its own part: who asked and when, who coordinated, how late each answer was, how long the
//! disk took. `explain` puts the parts of all members together.

mod blocks;
mod catch_up;
pub mod event;
pub mod explain;
mod failover;
mod missed;
mod newest;
mod ring;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

pub use blocks::{Blocks, Heights, InBlock};
pub use event::record::Now;
pub use event::{Answered, Coordinated, Event, MemberAnswer, What, Written};
pub use explain::{BEFORE, Explanation, MemberPart, Part, explain};
pub use missed::{Gap, Missed, missed};
use newest::Newest;
pub use newest::{Vote, strip};
use prost::Message as _;
use ring::Ring;
use serde::{Deserialize, Serialize};

use crate::types::{ChainId, Hrs, UnixMillis};

/// The newest events of every chain. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct History {
    chains: Arc<BTreeMap<ChainId, Mutex<Kept>>>,
    /// Under locks of their own, which the signing thread never takes.
    blocks: Arc<BTreeMap<ChainId, Mutex<Blocks>>>,
}

#[derive(Debug, Default)]
struct Kept {
    all: Ring,
    newest: Newest,
    /// Since when nothing is forgotten, unless the ring is full.
    since: u64,
    /// The height of the last prevote that this member has heard of.
    prevoted: Option<i64>,
}

/// What outlives a restart.
#[derive(Clone, PartialEq, prost::Message)]
struct Stored {
    #[prost(message, repeated, tag = "1")]
    chains: Vec<StoredChain>,
    /// Whether that was all when the process ended.
    #[prost(bool, tag = "2")]
    is_complete: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredChain {
    #[prost(string, tag = "1")]
    chain: String,
    /// The events as the ring keeps them: decoding them would delay a start.
    #[prost(bytes = "vec", tag = "2")]
    events: Vec<u8>,
    /// As in [`NewestVotes`].
    #[prost(uint64, tag = "3")]
    since: u64,
    #[prost(message, required, tag = "4")]
    blocks: Blocks,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Question {
    #[prost(string, tag = "1")]
    pub chain: String,
    #[prost(int64, tag = "2")]
    pub from: i64,
    #[prost(int64, tag = "3")]
    pub to: i64,
    /// Only which precommits were answered or written, and which requests failed.
    #[prost(bool, tag = "4")]
    pub only_precommits: bool,
    /// Nothing of the above: how the member is now. The answer is a [`Present`]; releases that do not know this question
    /// answer with no bytes.
    #[prost(bool, tag = "5")]
    pub present: bool,
    /// With `present`: only the votes of the last seconds, for a member that has the earlier ones.
    #[prost(bool, tag = "6")]
    pub only_recent: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Present {
    /// Its `/status`. Empty if its signing engine does not answer.
    #[prost(string, tag = "1")]
    pub status: String,
    #[prost(message, repeated, tag = "2")]
    pub chains: Vec<NewestVotes>,
    /// Events before this time, by the clock of the member, are left out; 0 if none are.
    #[prost(uint64, tag = "3")]
    pub recent_from: u64,
}

impl Present {
    /// The same for a member that has what happened before this time.
    pub fn recent(&self, from: UnixMillis) -> Self {
        let recent = |it: &NewestVotes| NewestVotes {
            chain: it.chain.clone(),
            events: it.events.iter().filter(|event| event.at >= from.0).cloned().collect(),
            since: it.since,
            blocks: it.blocks.recent(),
        };
        let chains = self.chains.iter().map(recent).collect();
        Self { status: self.status.clone(), chains, recent_from: from.0 }
    }

    /// Puts the events back that [`Self::recent`] has left out, from the answer before.
    pub fn complete(&mut self, mut earlier: Self) {
        for chain in &mut self.chains {
            let Some(known) = earlier.chains.iter_mut().find(|it| it.chain == chain.chain) else {
                continue;
            };
            known.events.retain(|event| event.at < self.recent_from);
            known.events.append(&mut chain.events);
            let too_many = known.events.len().saturating_sub(newest::MOST_EVENTS);
            chain.events = known.events.split_off(too_many);
        }
    }
}

/// What a member remembers of the newest heights of one chain.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NewestVotes {
    #[prost(string, tag = "1")]
    pub chain: String,
    /// In the order in which they happened.
    #[prost(message, repeated, tag = "2")]
    pub events: Vec<Event>,
    /// Since when nothing is forgotten, by the clock of this member: milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub since: u64,
    #[prost(message, required, tag = "4")]
    pub blocks: Blocks,
}

/// The events of the asked heights, and how far back this member remembers.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct Remembered {
    #[prost(message, repeated, tag = "1")]
    pub events: Vec<Event>,
    /// The lowest height of any event; 0 without events.
    #[prost(int64, tag = "2")]
    pub oldest: i64,
    /// The highest height of any event.
    #[prost(int64, tag = "3")]
    pub newest: i64,
    /// Since when nothing is forgotten, by the clock of this member: milliseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub since: u64,
}

impl Remembered {
    /// These events, and which heights they are of.
    pub fn of(events: Vec<Event>, since: u64) -> Self {
        let heights = || events.iter().map(|event| event.height);
        let (oldest, newest) = (heights().min().unwrap_or(0), heights().max().unwrap_or(0));
        Self { events, oldest, newest, since }
    }
}

impl Kept {
    /// All events, to be read when the signing thread need not wait for it, and since when nothing is forgotten.
    fn copy(&self) -> (Ring, u64) {
        (self.all.clone(), self.all.forgotten_until().unwrap_or(self.since))
    }

    fn push(&mut self, event: &Event) {
        let is_not_prevoted = self.prevoted.is_some_and(|prevoted| prevoted < event.height);
        let marked = is_not_prevoted.then(|| event.without_prevote()).flatten();
        let event = marked.as_ref().unwrap_or(event);
        self.all.push(event);
        self.note_newest(event);
    }

    fn note_newest(&mut self, event: &Event) {
        self.newest.push(event);
        if event.step == 2 {
            self.prevoted = Some(event.height);
        }
    }
}

impl History {
    /// Remembers these chains from now on, and what [`Self::to_bytes`] has stored, the first that can be read.
    pub fn new<'c>(
        chains: impl IntoIterator<Item = &'c ChainId>,
        now: UnixMillis,
        stored: &[Vec<u8>],
    ) -> Self {
        let readable = stored.iter().find_map(|stored| Stored::decode(stored.as_slice()).ok());
        let stored = readable.unwrap_or_default();
        let (mut all_kept, mut all_blocks) = (BTreeMap::new(), BTreeMap::new());
        for chain in chains {
            let (mut kept, mut blocks) =
                (Kept { since: now.0, ..Kept::default() }, Blocks::default());
            if let Some(known) = stored.chains.iter().find(|it| it.chain == chain.as_str()) {
                kept.all = Ring::of(known.events.clone());
                let newest = kept.all.last(newest::MOST_EVENTS);
                newest.iter().for_each(|event| kept.note_newest(event));
                blocks.merge(&known.blocks);
                // What happened after the last time that it was stored is gone.
                kept.since = if stored.is_complete { known.since } else { now.0 };
            }
            all_kept.insert(chain.clone(), Mutex::new(kept));
            all_blocks.insert(chain.clone(), Mutex::new(blocks));
        }
        Self { chains: Arc::new(all_kept), blocks: Arc::new(all_blocks) }
    }

    pub fn blocks(&self, chain: &ChainId) -> Blocks {
        self.change_blocks(chain, |blocks| blocks.clone()).unwrap_or_default()
    }

    /// Changes it, if the chain is served here.
    pub fn change_blocks<T>(
        &self,
        chain: &ChainId,
        change: impl FnOnce(&mut Blocks) -> T,
    ) -> Option<T> {
        Some(change(&mut self.blocks.get(chain)?.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Where this node has written its watermark last, as far as it remembers, if that is above `hrs`.
    pub fn written_above(&self, chain: &ChainId, hrs: Option<Hrs>) -> Option<Event> {
        let (ring, _) =
            self.chains.get(chain)?.lock().unwrap_or_else(PoisonError::into_inner).copy();
        let last = ring.events().filter(|it| matches!(it.what, Some(What::Written(_)))).last()?;
        let hrs = hrs.map(|it| (it.height.get(), it.round.get(), u32::from(it.step.number())));
        (hrs < Some((last.height, last.round, last.step))).then_some(last)
    }

    /// All of it, for the next process.
    pub fn to_bytes(&self, is_complete: bool) -> Vec<u8> {
        let chains = self.chains.iter().map(|(chain, kept)| {
            let (ring, since) = kept.lock().unwrap_or_else(PoisonError::into_inner).copy();
            StoredChain {
                chain: chain.to_string(),
                events: ring.to_vec(),
                since,
                blocks: self.blocks(chain),
            }
        });
        Stored { chains: chains.collect(), is_complete }.encode_to_vec()
    }

    /// Keeps an event in the place of the oldest. Not called while a validator waits.
    pub fn add(&self, chain: &ChainId, event: &Event) {
        if let Some(kept) = self.chains.get(chain) {
            kept.lock().unwrap_or_else(PoisonError::into_inner).push(event);
        }
    }

    /// The newest votes of each chain, without explanations: little enough to ask for every second.
    pub fn newest(&self) -> Vec<NewestVotes> {
        let of = |(chain, kept): (&ChainId, &Mutex<Kept>)| {
            let blocks = self.blocks(chain);
            let kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
            NewestVotes {
                chain: chain.to_string(),
                events: kept.newest.events(),
                since: kept.since,
                blocks,
            }
        };
        self.chains.iter().map(of).collect()
    }

    /// Answers a question; without events if the chain is not served here.
    pub fn answer(&self, question: &Question) -> Remembered {
        let kept = self.chains.iter().find(|(chain, _)| chain.as_str() == question.chain);
        let Some((_, kept)) = kept else { return Remembered::default() };
        // Decoded outside the lock, which the signing thread takes.
        let (ring, since) = kept.lock().unwrap_or_else(PoisonError::into_inner).copy();
        let mut remembered = Remembered { since, ..Remembered::default() };
        for event in ring.events() {
            let height = event.height;
            let oldest = if remembered.oldest == 0 { height } else { remembered.oldest };
            remembered.oldest = oldest.min(height);
            remembered.newest = remembered.newest.max(height);
            let is_asked_for = (question.from..=question.to).contains(&height)
                && (!question.only_precommits
                    || event.decides_a_vote()
                    || event.is_written_precommit());
            if is_asked_for {
                remembered.events.push(event);
            }
        }
        remembered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_with_the_heights_that_are_asked_for_and_how_far_back_it_remembers() {
        let chain = ChainId::new("c".to_owned()).unwrap();
        let history = History::new([&chain], UnixMillis(7), &[]);
        for height in 5..=9 {
            history.add(&chain, &event::tests::answered(height, 3, "signed"));
            history.add(&chain, &event::tests::written(height, 3));
        }
        let question = |chain: &str, from, to, only_precommits| {
            let chain = chain.to_owned();
            history.answer(&Question { chain, from, to, only_precommits, ..Question::default() })
        };
        let all = question("c", 6, 7, false);
        assert_eq!((all.events.len(), all.oldest, all.newest, all.since), (4, 5, 9, 7));
        history.add(&chain, &event::tests::written(9, 2));
        assert_eq!(question("c", 0, i64::MAX, true).events.len(), 10, "none of a prevote");
        assert_eq!(question("other", 0, i64::MAX, false), Remembered::default());
    }

    #[test]
    fn a_restart_forgets_nothing_and_a_crash_says_since_when_it_does() {
        let chain = ChainId::new("c".to_owned()).unwrap();
        let history = History::new([&chain], UnixMillis(7), &[]);
        history.add(&chain, &event::tests::answered(5, 3, "signed"));
        let next = |stored: &[u8]| {
            let next = History::new([&chain], UnixMillis(9000), &[stored.to_vec()]);
            let question = Question { chain: "c".to_owned(), to: i64::MAX, ..Question::default() };
            let remembered = next.answer(&question);
            assert_eq!(next.newest()[0].events.len(), remembered.events.len());
            (remembered.events.len(), remembered.since)
        };
        assert_eq!(next(&history.to_bytes(true)), (1, 7));
        assert_eq!(next(&history.to_bytes(false)), (1, 9000));
        assert_eq!(next(b"damaged"), (0, 9000));
    }
}
