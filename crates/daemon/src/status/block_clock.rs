//! Notes when the latest compared block of each chain appeared. A block's own time would depend on
//! the chain's clock.

use std::collections::BTreeMap;
use std::time::Instant;

use cosigner_core::types::ChainId;
use cosigner_engine::history::{HeightRange, History, InBlock};
use cosigner_monitor::{BlockVote, LatestBlocks};

#[derive(Clone, Default)]
pub(crate) struct BlockClock(BTreeMap<ChainId, Sighting>);

#[derive(Clone, Copy)]
struct Sighting {
    run: Option<(InBlock, HeightRange)>,
    at: Instant,
    is_first: bool,
}

impl BlockClock {
    pub(crate) fn update<'c>(
        &mut self,
        history: &History,
        chains: impl Iterator<Item = &'c ChainId>,
    ) {
        for chain in chains {
            let run = history.update_blocks(chain, |blocks| blocks.latest_known()).flatten();
            let now = Sighting { run, at: Instant::now(), is_first: true };
            let known = self.0.entry(chain.clone()).or_insert(now);

            let height = |sighting: &Sighting| sighting.run.map(|(_, heights)| heights.to);
            if height(known) == height(&now) {
                known.run = run;
            } else {
                *known = Sighting { is_first: false, ..now };
            }
        }
    }

    pub(crate) fn latest(&self, chain: &ChainId) -> Option<LatestBlocks> {
        let Sighting { run, at, is_first } = *self.0.get(chain)?;
        let (vote, HeightRange { from, to }) = run?;
        Some(LatestBlocks {
            vote: match vote {
                InBlock::Absent => BlockVote::Absent,
                InBlock::NotInSet => BlockVote::NotInSet,
                InBlock::Commit | InBlock::Nil | InBlock::Unknown => BlockVote::Present,
            },
            height: to,
            in_a_row: to.abs_diff(from).saturating_add(1),
            age_seconds: at.elapsed().as_secs(),
            is_from_history: is_first,
        })
    }
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::UnixMillis;

    use super::*;

    #[test]
    fn only_a_known_block_that_appears_after_startup_is_new() {
        let chain = ChainId::new("c").unwrap();
        let history = History::new([&chain], UnixMillis(1), &[]);
        let mut clock = BlockClock::default();
        let mut add = |height, vote| {
            let heights = HeightRange { from: height, to: height };
            history.update_blocks(&chain, |blocks| blocks.record(heights, vote));
            clock.update(&history, [&chain].into_iter());
            let latest = clock.latest(&chain).unwrap();
            (latest.vote, latest.in_a_row, latest.is_from_history)
        };

        assert_eq!(add(1, InBlock::Nil), (BlockVote::Present, 1, true));
        assert_eq!(add(2, InBlock::Unknown), (BlockVote::Present, 1, true));
        assert_eq!(add(3, InBlock::Absent), (BlockVote::Absent, 1, false));
        assert_eq!(add(4, InBlock::Unknown), (BlockVote::Absent, 1, false));
        assert_eq!(add(5, InBlock::Absent), (BlockVote::Absent, 3, false));
    }
}
