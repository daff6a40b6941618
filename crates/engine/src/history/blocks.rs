//! Records whether each block contains this validator's precommit, according to a node's RPC.

use cosigner_core::types::{Hrs, Step};
use serde::{Deserialize, Serialize};

/// Beyond this limit, the oldest runs are dropped.
const MAX_RUNS: usize = 2000;
/// An upper bound on the runs that can be added within a few seconds.
const RECENT_RUNS: usize = 32;

/// The cosigners remember their votes for about this many heights, so older ones cannot be judged.
const RECENT_HEIGHTS: i64 = 500;

/// Who made a precommit that is in a block, according to the chain check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum Author {
    /// The cosigners made it, or it was not checked. Older releases record nothing else.
    Unremarkable = 0,
    /// The cosigners could not tell.
    Unconfirmed = 1,
    /// Another signer made it.
    Other = 2,
}

/// How this validator's precommit appears in the commit for a height.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum InBlock {
    /// The height was not compared, its commit could not be read, or the node has pruned it.
    Unknown = 0,
    Commit = 1,
    /// A nil precommit. It does not count as missed.
    Nil = 2,
    /// No precommit, though the validator was in the set.
    Absent = 3,
    /// The validator was not in the set: jailed, or not bonded.
    NotInSet = 4,
}

impl InBlock {
    pub const ALL: [Self; 5] =
        [Self::Commit, Self::Nil, Self::Absent, Self::NotInSet, Self::Unknown];

    pub const fn code(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Commit => "commit",
            Self::Nil => "nil",
            Self::Absent => "absent",
            Self::NotInSet => "not_in_set",
        }
    }
}

/// An inclusive range of heights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeightRange {
    pub from: i64,
    pub to: i64,
}

/// Consecutive heights with the same outcome.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Run {
    #[prost(int64, tag = "1")]
    from: i64,
    #[prost(int64, tag = "2")]
    to: i64,
    #[prost(enumeration = "InBlock", tag = "3")]
    vote: i32,
    #[prost(enumeration = "Author", tag = "4")]
    author: i32,
}

impl Run {
    const fn has_outcome_of(self, other: Self) -> bool {
        self.vote == other.vote && self.author == other.author
    }
}

/// The outcomes of one chain's latest blocks, run-length encoded. One cosigner at a time reads the
/// blocks and adds their outcomes, and its peers copy the result.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Blocks {
    /// The oldest first.
    #[prost(message, repeated, tag = "1")]
    runs: Vec<Run>,
    /// A version counter that increases with each change, on whichever cosigner makes it.
    #[prost(uint64, tag = "2")]
    edition: u64,
}

impl Blocks {
    /// The first and the last height that have an entry.
    pub fn compared(&self) -> Option<HeightRange> {
        Some(HeightRange { from: self.runs.first()?.from, to: self.runs.last()?.to })
    }

    pub fn at(&self, height: i64) -> InBlock {
        self.run_at(height).map_or(InBlock::Unknown, Run::vote)
    }

    pub fn author_at(&self, height: i64) -> Author {
        self.run_at(height).map_or(Author::Unremarkable, Run::author)
    }

    /// The outcome of the latest block that could be read, and the heights since it last differed.
    pub fn latest_known(&self) -> Option<(InBlock, HeightRange)> {
        let mut known = self.runs.iter().rev().filter(|run| run.vote() != InBlock::Unknown);
        let last = known.next()?;
        let first = known.take_while(|run| run.vote == last.vote).last().unwrap_or(last);
        Some((last.vote(), HeightRange { from: first.from, to: last.to }))
    }

    fn run_at(&self, height: i64) -> Option<&Run> {
        let run = self.runs.get(self.runs.partition_point(|run| run.to < height));
        run.filter(|run| run.from <= height)
    }

    /// The unknown heights whose votes the cosigners could still judge, in ascending order.
    pub fn recent_unknown(&self) -> impl Iterator<Item = i64> {
        let first = self.runs.last().map_or(0, |run| run.to.saturating_sub(RECENT_HEIGHTS));
        self.ranges_with(InBlock::Unknown).flat_map(move |range| range.from.max(first)..=range.to)
    }

    pub fn ranges_with(&self, vote: InBlock) -> impl Iterator<Item = HeightRange> {
        let runs = self.runs.iter().filter(move |run| run.vote() == vote);
        runs.map(|&Run { from, to, .. }| HeightRange { from, to })
    }

    /// Returns the highest height whose block contains this validator's precommit, if that
    /// precommit is after `last` regardless of its round.
    pub fn vote_after(&self, last: Option<Hrs>) -> Option<i64> {
        let voted = self.ranges_with(InBlock::Commit).chain(self.ranges_with(InBlock::Nil));
        let last = last.map(|hrs| (hrs.height.get(), hrs.round.get(), hrs.step));
        voted
            .map(|heights| heights.to)
            .max()
            .filter(|height| Some((*height, 0, Step::Precommit)) > last)
    }

    /// Records the outcome of a range. Existing entries from its first height upwards are dropped,
    /// because they mean that the chain has restarted.
    pub fn record(&mut self, HeightRange { from, to }: HeightRange, vote: InBlock) {
        self.edition = self.edition.saturating_add(1);
        self.push(Run { from, to, vote: vote.into(), author: Author::Unremarkable.into() });
    }

    /// Corrects a height that was already recorded, and keeps the later ones.
    pub fn amend(&mut self, height: i64, vote: InBlock, author: Author) {
        let amended = Run { from: height, to: height, vote: vote.into(), author: author.into() };
        if self.run_at(height).is_none_or(|run| run.has_outcome_of(amended)) {
            return;
        }

        let later = self.runs.iter().filter(|run| run.to > height);
        let later: Vec<Run> =
            later.map(|run| Run { from: run.from.max(height + 1), ..*run }).collect();
        self.edition = self.edition.saturating_add(1);
        [amended].into_iter().chain(later).for_each(|run| self.push(run));
    }

    /// Adopts a peer's runs if they are newer. They may cover only the latest heights, or be
    /// invalid.
    pub fn merge(&mut self, other: &Self) {
        if other.edition > self.edition {
            self.edition = other.edition;
            for run in other.runs.iter().take(MAX_RUNS) {
                self.push(*run);
            }
        }
    }

    /// Returns only the runs that may be new to a peer that asked a few seconds ago.
    pub fn recent(&self) -> Self {
        let runs = self.runs.iter().skip(self.runs.len().saturating_sub(RECENT_RUNS));
        Self { runs: runs.copied().collect(), edition: self.edition }
    }

    /// Appends a run, and drops whatever was recorded from its first height upwards. Ignores an
    /// invalid run.
    fn push(&mut self, run: Run) {
        if run.from < 1 || run.to < run.from {
            return;
        }

        self.runs.truncate(self.runs.partition_point(|earlier| earlier.from < run.from));
        match self.runs.last_mut() {
            Some(last) if last.has_outcome_of(run) && last.to >= run.from - 1 => last.to = run.to,
            Some(last) => {
                last.to = last.to.min(run.from - 1);
                self.runs.push(run);
            }
            None => self.runs.push(run),
        }

        if self.runs.len() > MAX_RUNS {
            self.runs.remove(0);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds blocks starting at `from`, one for each letter: commit (`c`), nil (`n`), absent
    /// (`a`), not in the set (`-`) or unknown (`?`).
    pub(in crate::history) fn blocks(from: i64, letters: &str) -> Blocks {
        let mut blocks = Blocks::default();
        for (height, letter) in (from..).zip(letters.chars()) {
            let vote = InBlock::ALL["cna-?".find(letter).unwrap()];
            blocks.record(HeightRange { from: height, to: height }, vote);
        }
        blocks
    }

    fn absent(blocks: &Blocks) -> Vec<(i64, i64)> {
        blocks.ranges_with(InBlock::Absent).map(|range| (range.from, range.to)).collect()
    }

    #[test]
    fn consecutive_heights_with_the_same_result_share_one_run() {
        let blocks = blocks(10, "ccaaacna-");
        assert_eq!((blocks.runs.len(), absent(&blocks)), (6, vec![(12, 14), (17, 17)]));
        let expected = [InBlock::Unknown, InBlock::Commit, InBlock::NotInSet, InBlock::Unknown];
        assert_eq!([9, 10, 18, 19].map(|height| blocks.at(height)), expected);
        let flapping = self::blocks(1, &"ca".repeat(MAX_RUNS));
        assert_eq!(flapping.compared(), Some(HeightRange { from: 2001, to: 4000 }));
    }

    #[test]
    fn amended_height_keeps_its_neighbours_and_reaches_a_peer() {
        let mut own = blocks(10, "c???ca");
        let mut peer = own.clone();
        own.amend(12, InBlock::Commit, Author::Other);
        own.amend(99, InBlock::Commit, Author::Other);
        peer.merge(&own.recent());

        assert_eq!(peer.recent_unknown().collect::<Vec<_>>(), [11, 13]);
        assert_eq!([12, 14].map(|at| peer.author_at(at)), [Author::Other, Author::Unremarkable]);
        assert_eq!((absent(&peer), peer.at(99)), (vec![(15, 15)], InBlock::Unknown));
    }

    #[test]
    fn recent_blocks_from_a_peer_are_merged_unless_stale() {
        let all = "ca".repeat(40);
        let mut own = blocks(1, all.split_at(60).0);
        let other = blocks(1, &all);
        own.merge(&other.recent());
        assert_eq!(own, other);
        own.merge(&blocks(1, "aaa"));
        assert_eq!(own, other, "an earlier edition");
    }

    #[test]
    fn runs_stay_ordered_after_a_chain_restart_or_invalid_input() {
        let mut own = blocks(500, "caac");
        own.record(HeightRange { from: 1, to: 2 }, InBlock::Absent);
        assert_eq!(
            (own.compared(), absent(&own)),
            (Some(HeightRange { from: 1, to: 2 }), vec![(1, 2)])
        );

        let runs = [(9, 3), (i64::MIN, 4), (5, i64::MAX), (7, 8)];
        let runs = runs.map(|(from, to)| Run { from, to, vote: 77, author: 77 }).into();
        own.merge(&Blocks { runs, edition: u64::MAX });
        assert_eq!(
            (own.compared(), own.at(6)),
            (Some(HeightRange { from: 1, to: 8 }), InBlock::Unknown)
        );
    }
}
