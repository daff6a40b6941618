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
    Stopped(FinalStates),
    /// With the evidence.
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
    ) -> Option<Verdict> {
        if states != self.states && !(self.is_replicated && states.last() == self.states.last()) {
            return Some(Verdict::StillSigning("the state file has changed".into()));
        }
        if let Some(evidence) = later_vote(blocks, &states) {
            return Some(Verdict::StillSigning(evidence));
        }
        self.states = states;

        let is_missing = blocks.is_some_and(|blocks| {
            blocks.vote == BlockVote::Absent
                && blocks.in_a_row >= MIN_BLOCKS_WITHOUT_VOTE.into()
                && blocks.height.saturating_sub(self.states.height())
                    >= MIN_BLOCKS_WITHOUT_VOTE.into()
        });
        let has_ended = elapsed >= self.duration || (is_missing && self.may_end_early);
        has_ended.then(|| Verdict::Stopped(FinalStates(self.states.clone())))
    }
}

/// Describes a vote that the states do not cover. They must be read after the blocks.
pub(super) fn later_vote(blocks: Option<&LatestBlocks>, states: &States) -> Option<String> {
    let later = blocks.filter(|it| it.vote == BlockVote::Present && it.height > states.height())?;
    Some(format!("block {} has a vote, but the state ends at {}", later.height, states.height()))
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{blocks, request, states};
    use super::*;

    fn ends(request: &Request, seconds: u64, seen: Option<LatestBlocks>) -> bool {
        let mut watch = Watch::new(request, states(&[100]));
        match watch.observe(Duration::from_secs(seconds), seen.as_ref(), states(&[100])) {
            Some(Verdict::StillSigning(reason)) => panic!("{reason}"),
            verdict => verdict.is_some(),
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
            matches!(verdict, Some(Verdict::StillSigning(_)))
        };

        assert!(is_signing(Program::Horcrux, blocks(BlockVote::Absent, 102, 2), &[100, 101]));
        assert!(is_signing(Program::Kms, blocks(BlockVote::Present, 101, 1), &[100, 98]));
        assert!(is_signing(Program::Kms, None, &[100, 99]));
        assert!(!is_signing(Program::Horcrux, None, &[100, 99]));
    }
}
