//! Decides when the old signer's state is final.
//!
//! A signer that has survived the stop shows itself by a change of its state file, or by a vote in a
//! block. Two blocks without that vote end the watch. If none come, our stop may have halted the
//! chain, so the watch also ends after a fixed time.

use std::time::Duration;

use cosigner_monitor::{BlockVote, LatestBlocks};

use super::request::{Program, Request};
use super::states::States;

const MIN_BLOCKS_WITHOUT_VOTE: u8 = 2;

/// States from which the key may be activated.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FinalStates(States);

impl FinalStates {
    pub(super) const fn get(&self) -> &States {
        &self.0
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Undecided,
    Stopped(FinalStates),
    StillSigning(String),
}

pub(super) struct Watch {
    states: States,
    duration: Duration,
    may_end_early: bool,
    /// Horcrux copies the last signature to a machine that has restarted.
    is_replicated: bool,
}

impl Watch {
    /// `states` must be read after the stop.
    pub(super) fn new(request: &Request, states: States) -> Self {
        Self {
            states,
            duration: request.watch(),
            may_end_early: request.watch_seconds.is_none(),
            is_replicated: request.program == Program::Horcrux,
        }
    }

    /// `states` must be read after `elapsed` and `blocks`.
    pub(super) fn observe(
        &mut self,
        elapsed: Duration,
        blocks: Option<&LatestBlocks>,
        states: States,
    ) -> Verdict {
        if states != self.states && !(self.is_replicated && states.last() == self.states.last()) {
            return Verdict::StillSigning("its state file has changed".into());
        }
        self.states = states;

        let last = self.states.height();
        let is_missing = match blocks {
            Some(LatestBlocks { vote: BlockVote::Present, height, .. }) if *height > last => {
                return Verdict::StillSigning(format!("block {height} has its vote"));
            }
            Some(LatestBlocks { vote: BlockVote::Absent, height, in_a_row, .. }) => {
                *in_a_row >= MIN_BLOCKS_WITHOUT_VOTE.into()
                    && height.saturating_sub(last) >= MIN_BLOCKS_WITHOUT_VOTE.into()
            }
            _ => false,
        };

        if elapsed >= self.duration || (is_missing && self.may_end_early) {
            return Verdict::Stopped(FinalStates(self.states.clone()));
        }
        Verdict::Undecided
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{blocks, request, states};
    use super::*;

    fn ends(request: &Request, seconds: u64, seen: Option<LatestBlocks>) -> bool {
        let mut watch = Watch::new(request, states(&[100]));
        match watch.observe(Duration::from_secs(seconds), seen.as_ref(), states(&[100])) {
            Verdict::StillSigning(reason) => panic!("{reason}"),
            verdict => verdict != Verdict::Undecided,
        }
    }

    #[test]
    fn only_two_blocks_above_the_state_without_the_vote_end_the_watch_early() {
        let request = request(Program::Tmkms);
        assert!(ends(&request, 0, blocks(BlockVote::Absent, 102, 2)));

        for seen in [
            None,
            blocks(BlockVote::Absent, 101, 5),
            blocks(BlockVote::Absent, 102, 1),
            blocks(BlockVote::NotInSet, 102, 2),
            blocks(BlockVote::Present, 100, 9),
        ] {
            assert!(!ends(&request, 11, seen.clone()), "{seen:?}");
            assert!(ends(&request, 12, seen));
        }
    }

    #[test]
    fn given_watch_never_ends_early() {
        let request = Request { watch_seconds: Some(5), ..request(Program::Tmkms) };
        assert!(!ends(&request, 4, blocks(BlockVote::Absent, 110, 10)));
        assert!(ends(&request, 5, None));
    }

    #[test]
    fn changed_state_or_later_vote_is_a_surviving_signer() {
        let is_signing = |program, seen: Option<LatestBlocks>, heights: &[i64]| {
            let mut watch = Watch::new(&request(program), states(&[100, 98]));
            let verdict = watch.observe(Duration::from_secs(12), seen.as_ref(), states(heights));
            matches!(verdict, Verdict::StillSigning(_))
        };

        assert!(is_signing(Program::Horcrux, blocks(BlockVote::Absent, 102, 2), &[100, 101]));
        assert!(is_signing(Program::Kms, blocks(BlockVote::Present, 101, 1), &[100, 98]));
        assert!(is_signing(Program::Kms, None, &[100, 99]));
        assert!(!is_signing(Program::Horcrux, None, &[100, 99]));
    }
}
