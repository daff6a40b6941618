//! What the blocks of a chain have of this validator's precommits, as a node's RPC has told it.

use serde::{Deserialize, Serialize};

use crate::types::{Hrs, Step};

/// Most runs that are kept: the oldest go first.
const MOST_RUNS: usize = 2000;
/// As many runs as can be new within some seconds.
const RECENT_RUNS: usize = 32;

/// What the commit of a height has of this validator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum InBlock {
    /// The height was not compared, or the node has pruned it.
    Unknown = 0,
    Commit = 1,
    /// A precommit for no block. It is not missed.
    Nil = 2,
    /// No precommit, though the validator was in the set.
    Absent = 3,
    /// The validator was not in the set: jailed, or not bonded.
    NotInSet = 4,
}

impl InBlock {
    pub const ALL: [Self; 5] =
        [Self::Commit, Self::Nil, Self::Absent, Self::NotInSet, Self::Unknown];

    pub const fn word(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Commit => "commit",
            Self::Nil => "nil",
            Self::Absent => "absent",
            Self::NotInSet => "not_in_set",
        }
    }
}

/// Heights that follow each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heights {
    pub from: i64,
    pub to: i64,
}

/// Heights that follow each other, and are alike.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Run {
    #[prost(int64, tag = "1")]
    from: i64,
    #[prost(int64, tag = "2")]
    to: i64,
    #[prost(enumeration = "InBlock", tag = "3")]
    vote: i32,
}

/// The newest heights of one chain. One member at a time adds to them, and the others take them over.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Blocks {
    /// The oldest first.
    #[prost(message, repeated, tag = "1")]
    runs: Vec<Run>,
    /// Rises with each change, whoever makes it.
    #[prost(uint64, tag = "2")]
    edition: u64,
}

impl Blocks {
    /// The first and the last height that were compared.
    pub fn compared(&self) -> Option<Heights> {
        Some(Heights { from: self.runs.first()?.from, to: self.runs.last()?.to })
    }

    pub fn at(&self, height: i64) -> InBlock {
        let run = self.runs.get(self.runs.partition_point(|run| run.to < height));
        run.filter(|run| run.from <= height).map_or(InBlock::Unknown, Run::vote)
    }

    pub fn with(&self, vote: InBlock) -> impl Iterator<Item = Heights> {
        let runs = self.runs.iter().filter(move |run| run.vote() == vote);
        runs.map(|&Run { from, to, .. }| Heights { from, to })
    }

    /// The highest height that has a precommit of this validator, if that is later than `last` in whatever round it was.
    pub fn vote_after(&self, last: Option<Hrs>) -> Option<i64> {
        let voted = self.with(InBlock::Commit).chain(self.with(InBlock::Nil));
        let last = last.map(|it| (it.height.get(), it.round.get(), it.step));
        voted.map(|heights| heights.to).max().filter(|it| Some((*it, 0, Step::Precommit)) > last)
    }

    /// Notes heights. What was known of them, and of higher ones, is dropped: the chain has begun anew then.
    pub fn note(&mut self, Heights { from, to }: Heights, vote: InBlock) {
        self.edition = self.edition.saturating_add(1);
        self.push(Run { from, to, vote: vote.into() });
    }

    /// Takes over what another member knows, if that is newer. It may be only the newest part, or nonsense.
    pub fn merge(&mut self, other: &Self) {
        if other.edition > self.edition {
            self.edition = other.edition;
            other.runs.iter().take(MOST_RUNS).for_each(|run| self.push(*run));
        }
    }

    /// Only what may be new to a member that has asked some seconds ago.
    pub fn recent(&self) -> Self {
        let runs = self.runs.iter().skip(self.runs.len().saturating_sub(RECENT_RUNS));
        Self { runs: runs.copied().collect(), edition: self.edition }
    }

    fn push(&mut self, run: Run) {
        if run.from < 1 || run.to < run.from {
            return;
        }
        self.runs.truncate(self.runs.partition_point(|earlier| earlier.from < run.from));
        match self.runs.last_mut() {
            Some(last) if last.vote == run.vote && last.to >= run.from - 1 => last.to = run.to,
            last => {
                last.into_iter().for_each(|last| last.to = last.to.min(run.from - 1));
                self.runs.push(run);
            }
        }
        if self.runs.len() > MOST_RUNS {
            self.runs.remove(0);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// From a height on, a letter for each: commit, nil, absent, not in the set (`-`), unknown.
    pub(in crate::history) fn blocks(from: i64, letters: &str) -> Blocks {
        let mut blocks = Blocks::default();
        for (height, letter) in (from..).zip(letters.chars()) {
            let vote = InBlock::ALL["cna-?".find(letter).unwrap()];
            blocks.note(Heights { from: height, to: height }, vote);
        }
        blocks
    }

    fn absent(blocks: &Blocks) -> Vec<(i64, i64)> {
        blocks.with(InBlock::Absent).map(|it| (it.from, it.to)).collect()
    }

    #[test]
    fn heights_that_are_alike_take_the_room_of_one() {
        let blocks = blocks(10, "ccaaacna-");
        assert_eq!((blocks.runs.len(), absent(&blocks)), (6, vec![(12, 14), (17, 17)]));
        let expected = [InBlock::Unknown, InBlock::Commit, InBlock::NotInSet, InBlock::Unknown];
        assert_eq!([9, 10, 18, 19].map(|height| blocks.at(height)), expected);
        let flapping = self::blocks(1, &"ca".repeat(MOST_RUNS));
        assert_eq!(flapping.compared(), Some(Heights { from: 2001, to: 4000 }));
    }

    #[test]
    fn the_newest_part_of_another_member_completes_what_is_known() {
        let all = "ca".repeat(40);
        let (mut own, other) = (blocks(1, all.split_at(60).0), blocks(1, &all));
        own.merge(&other.recent());
        assert_eq!(own, other);
        own.merge(&blocks(1, "aaa"));
        assert_eq!(own, other, "an earlier edition");
    }

    #[test]
    fn a_chain_that_begins_anew_and_nonsense_leave_the_runs_in_order() {
        let mut own = blocks(500, "caac");
        own.note(Heights { from: 1, to: 2 }, InBlock::Absent);
        assert_eq!(
            (own.compared(), absent(&own)),
            (Some(Heights { from: 1, to: 2 }), vec![(1, 2)])
        );
        let runs = [(9, 3), (i64::MIN, 4), (5, i64::MAX), (7, 8)];
        let runs = runs.map(|(from, to)| Run { from, to, vote: 77 }).into();
        own.merge(&Blocks { runs, edition: u64::MAX });
        assert_eq!(
            (own.compared(), own.at(6)),
            (Some(Heights { from: 1, to: 8 }), InBlock::Unknown)
        );
    }
}
