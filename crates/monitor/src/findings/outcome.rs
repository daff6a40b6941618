//! Judges whether the validator is voting, whoever signs for it and whatever the state of the key.
//! The first line of `status` and the alert `CosignerVotesStopped` follow from this outcome.
//!
//! New blocks outrank everything else. Without them, only the nodes' requests are known.

use cosigner_engine::history::{Vote, VoteVerdict};

use super::votes::MIN_MISSED_VOTES;
use super::{Code, Finding, Stop};
use crate::status::{BlockVote, ChainStatus, LatestBlocks, VoteOutcome};
use crate::view::View;

/// An older block or signature no longer shows that the validator is voting.
const MAX_VOTE_AGE_SECS: u64 = 60;
/// A request is retried, and a node reconnects, within this time. It also limits how long a block
/// outranks an unsigned request, because a chain that needs the vote halts at once.
const RETRY_TIMEOUT_SECS: u64 = 15;

/// Fills in the outcome of each chain that this cosigner serves.
pub(super) fn derive_outcomes(view: &mut View) {
    let chains = view.own().into_iter().flat_map(|own| &own.chains);
    let outcomes: Vec<VoteOutcome> = chains.map(|chain| judge(view, chain)).collect();

    let own = view.members.get_mut(&view.me).into_iter().flatten();
    for (chain, outcome) in own.flat_map(|own| &mut own.chains).zip(outcomes) {
        chain.outcome = Some(outcome);
    }
}

fn judge(view: &View, chain: &ChainStatus) -> VoteOutcome {
    let has_unsigned_request = has_unsigned_request(view, &chain.id);
    let max_age = if has_unsigned_request { RETRY_TIMEOUT_SECS } else { MAX_VOTE_AGE_SECS };
    let blocks = chain.latest_blocks.as_ref();
    if let Some(blocks) = blocks.filter(|it| !it.is_from_history && it.age_seconds < max_age) {
        return from_blocks(blocks);
    }

    if has_unsigned_request {
        return VoteOutcome::NotVoting;
    }
    if chain.stopped.is_none() {
        return from_signatures(view, &chain.id);
    }

    match blocks.map(|blocks| (from_blocks(blocks), blocks.age_seconds)) {
        Some((VoteOutcome::NotVoting, _)) => VoteOutcome::NotVoting,
        // The RPC is often the validator's own node, which stops with its signer.
        Some((VoteOutcome::Voting, MAX_VOTE_AGE_SECS..)) => VoteOutcome::Unseen,
        _ if chain.is_left_out => VoteOutcome::Unseen,
        _ => VoteOutcome::Unknown,
    }
}

fn from_blocks(blocks: &LatestBlocks) -> VoteOutcome {
    match blocks.vote {
        BlockVote::NotInSet => VoteOutcome::OutsideSet,
        BlockVote::Absent if blocks.in_a_row >= MIN_MISSED_VOTES as u64 => VoteOutcome::NotVoting,
        _ => VoteOutcome::Voting,
    }
}

/// The outcome for an active key, if no new block is known.
fn from_signatures(view: &View, chain: &str) -> VoteOutcome {
    let votes = view.votes.get(chain).map_or(&[][..], Vec::as_slice);
    let latest = || votes.iter().rev().filter(|vote| vote.is_known());
    let is_recent =
        |vote: &Vote| vote.at.is_some_and(|at| age(view, at / 1000) < MAX_VOTE_AGE_SECS);

    if votes.last().is_some_and(|vote| vote.verdict == VoteVerdict::NotInSet) {
        VoteOutcome::OutsideSet
    } else if latest().take_while(|vote| vote.missed).count() >= MIN_MISSED_VOTES {
        VoteOutcome::NotVoting
    } else if latest().find(|vote| !vote.missed).is_some_and(is_recent) {
        VoteOutcome::Voting
    } else {
        VoteOutcome::Unknown
    }
}

/// Whether a node is still without the vote that it has requested.
fn has_unsigned_request(view: &View, chain: &str) -> bool {
    let all = || view.chain_statuses(chain).map(|(_, status)| status);
    let signed = all().filter_map(|status| status.last_signed.as_ref());
    let signed = signed.map(|last| (last.at, (last.height, last.round, last.step))).max();
    // The cosigner that has served the node since may be offline now.
    let marks = all().filter_map(|status| status.watermark).filter(|mark| !mark.is_raised());
    let reached = marks.map(|mark| mark.height).max();

    let denied = all().filter_map(|status| status.last_denied.as_ref());
    let denied = denied.map(|last| (last.at, (last.height, last.round, last.step)));
    let failed = all().filter_map(|status| status.last_failed.as_ref());
    let failed = failed.map(|last| (last.at, (last.height, last.round, last.step)));

    let is_connected = view.nodes(chain).any(|(_, node)| node.connected);
    denied.chain(failed).any(|(at, position @ (height, ..))| {
        let is_latest = signed.is_none_or(|(signed_at, signed)| {
            at >= signed_at && position > signed && age(view, signed_at) >= RETRY_TIMEOUT_SECS
        });
        is_latest && Some(height) >= reached && (is_connected || age(view, at) < RETRY_TIMEOUT_SECS)
    })
}

/// `at` is in seconds since the Unix epoch.
const fn age(view: &View, at: u64) -> u64 {
    (view.now.0 / 1000).saturating_sub(at)
}

/// Reports that nobody is voting for a chain that the cluster has stopped. `votes` reports the
/// other chains.
pub(super) fn finding(chain: &ChainStatus) -> Option<Finding> {
    const NOT_VOTING: &str = "the validator is not voting";
    const UNSEEN: &str = "nothing shows that another signer is voting";

    let blocks = chain.latest_blocks.as_ref();
    let (summary, detail) = match (chain.outcome.as_ref()?, blocks) {
        _ if chain.stopped == Some(Stop::Paused) => return None,
        (VoteOutcome::NotVoting, Some(blocks)) if from_blocks(blocks) == VoteOutcome::NotVoting => {
            (NOT_VOTING, format!("the last {} blocks lack its vote", blocks.in_a_row))
        }
        (VoteOutcome::NotVoting, _) => (NOT_VOTING, "its node's requests are not signed".into()),
        (VoteOutcome::Unseen, Some(blocks)) => {
            (UNSEEN, format!("the RPC has shown no block above {}", blocks.height))
        }
        (VoteOutcome::Unseen, None) => (UNSEEN, "the key was not exported".into()),
        _ => return None,
    };

    let remedy =
        "check the node, its RPC and the signer that should be voting. Never run two signers";
    let finding = Finding::warning(Code::VotesStopped, format!("{summary}: {detail}"), remedy);
    Some(finding.with_summary(summary).problem_if(true))
}
