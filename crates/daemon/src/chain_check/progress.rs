//! Decides whether the chain check, which searches each new block for another signer's vote, is
//! keeping up with the chain. The limit is a duration rather than a number of blocks, because block
//! times differ widely between chains.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The height that is being signed is normally this far above the last final commit.
const USUAL_LEAD_BLOCKS: i64 = 2;
/// The check is stalled if it has not read a commit this long after it became final.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) at: Instant,
    /// The highest height that the cluster has signed or the RPC has reported.
    pub(super) tip: i64,
    /// The last height whose final commit was read.
    pub(super) checked: i64,
}

/// The samples of the last [`STALL_TIMEOUT`], and the one before them.
#[derive(Default)]
pub(super) struct Progress(VecDeque<Sample>);

impl Progress {
    pub(super) fn note(&mut self, sample: Sample) {
        self.0.push_back(sample);
        while self.0.get(1).is_some_and(|second| second.at + STALL_TIMEOUT <= sample.at) {
            self.0.pop_front();
        }
    }

    pub(super) fn has_moved_to(&self, checked: i64) -> bool {
        self.0.back().is_some_and(|last| last.checked != checked)
    }

    /// The last height that was checked, if the check is not keeping up.
    pub(super) fn stalled_height(&self) -> Option<i64> {
        let (earlier, now) = self.0.front().zip(self.0.back())?;
        let is_behind = earlier.tip.min(now.tip).saturating_sub(USUAL_LEAD_BLOCKS) > now.checked;
        // An RPC has reported blocks that do not exist, and the check is waiting above them.
        let is_ahead =
            earlier.checked == now.checked && earlier.tip < now.tip && now.tip < now.checked;

        let has_waited = earlier.at + STALL_TIMEOUT <= now.at;
        (has_waited && (is_behind || is_ahead)).then_some(now.checked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds, out of 30, at which the check is stalled. `heights` gives the tip and the
    /// checked height at each second.
    fn stalled_seconds(heights: impl Fn(i64) -> (i64, i64)) -> Vec<i64> {
        let start = Instant::now();
        let mut progress = Progress::default();
        let is_stalled = |second: &i64| {
            let (tip, checked) = heights(*second);
            let at = start + Duration::from_secs(second.unsigned_abs());
            progress.note(Sample { at, tip, checked });
            progress.stalled_height().is_some()
        };
        (0..30).filter(is_stalled).collect()
    }

    #[test]
    fn halted_chain_and_fast_chain_do_not_stall_the_check() {
        assert_eq!(stalled_seconds(|_| (100, 98)), [0; 0]);
        assert_eq!(stalled_seconds(|second| (100 + 5 * second, 80 + 5 * second)), [0; 0]);
        // The validator is jailed, and another cosigner reads the blocks.
        assert_eq!(stalled_seconds(|second| (50, 100 + second)), [0; 0]);
    }

    #[test]
    fn check_stalls_if_it_stands_still_lags_steadily_or_waits_above_the_chain() {
        let from = |first: i64| (first..30).collect::<Vec<_>>();
        assert_eq!(stalled_seconds(|second| (100 + second, 98)), from(11));
        assert_eq!(stalled_seconds(|second| (100 + second, 82 + second)), from(10));
        assert_eq!(stalled_seconds(|second| (100 + second, 160)), from(10));
    }
}
