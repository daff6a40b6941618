//! Follows the blocks of a chain while it is this cosigner's turn.
//!
//! Following has two jobs: counting the blocks that contain or lack the validator's vote, and
//! checking that the cosigners signed each such vote. To spare the RPC, one cosigner normally does
//! both. If that cosigner cannot check, a second one follows the blocks only to check them.
//!
//! Each cosigner reports a turn number in its status, and the lowest goes first. After an RPC
//! error, or without new blocks, a cosigner takes the highest number, so that a peer takes over.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::provenance::{Provenance, precedes_reset};
use cosigner_core::types::{Height, Hrs, Step};
use cosigner_engine::history::{Author, Blocks, HeightRange};
use cosigner_home::config::ChainCheck;
use cosigner_monitor::{ChainStatus, View};
use cosigner_net::rpc::{ChainReader, Commit, Comparison, ComparisonStep, UnverifiedVote};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{ChainChecker, WatchedChain, unix_millis};
use crate::runtime::peer_calls::PeerTransport;

/// The delay between two polls adapts within these bounds, and settles at about half the block
/// time.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// After this long without a new block, another URL and another cosigner are tried. A node can
/// freeze and still answer, and on a stopped chain no signature shows that.
const NEW_BLOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// What the cosigner that follows the blocks needs to know about the cluster.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    /// The last height that the cluster has signed. `None` if it has stopped, because the chain has
    /// then moved on.
    last_signed_height: Option<i64>,
    /// Whether the cluster has stopped signing for the chain.
    is_stopped: bool,
    /// The highest turn number of any cosigner. After an RPC error, this cosigner queues behind it.
    last_turn: u64,
    /// Another cosigner counts the blocks, but does not check them.
    only_checks: bool,
}

/// The cosigner that checks the blocks for votes of another signer. This is the one that counts
/// them, unless it has the check disabled or cannot sign. A cosigner with a stale share may not know
/// whom to ask.
fn checker<'s>(statuses: impl Iterator<Item = (u16, &'s ChainStatus)>) -> Option<u16> {
    let candidates = statuses.filter(|(_, status)| status.checks_blocks());
    let ranks = candidates
        .filter_map(|(id, status)| Some((status.unable.is_some(), status.rpc.as_ref()?.turn, id)));
    ranks.min().map(|(.., id)| id)
}

impl WatchedChain {
    /// Starts or stops following the blocks. All cosigners derive the same turn from their views.
    pub(super) fn take_turn(&self, view: &View, last_signed_height: Option<i64>) {
        let id = self.id.as_str();
        let me = Some(view.me.get());
        let counts_blocks = view.rpc_caller(id) == me;
        let turns = view.chain_statuses(id).filter_map(|(_, chain)| Some(chain.rpc.as_ref()?.turn));
        let last_turn = turns.max().unwrap_or(0);
        let is_stopped = view.chain_statuses(id).any(|(_, chain)| chain.stopped.is_some());
        let last_signed_height = last_signed_height.filter(|_| !is_stopped);
        let turn = Turn { last_signed_height, is_stopped, last_turn, only_checks: !counts_blocks };

        let is_own_turn = counts_blocks || checker(view.chain_statuses(id)) == me;
        // A cosigner that only checks starts at the counted height, and then keeps its own place.
        let checked_only = (is_own_turn && turn.only_checks).then(|| self.checked_blocks());
        self.observations().checked_only = checked_only;
        self.turn.send_replace(is_own_turn.then_some(turn));
    }

    /// Stores the result of one poll, and gives up the turn after an RPC error. Only the cosigner
    /// that counts the blocks adds them to the history, which the peers copy.
    fn record(&self, step: &ComparisonStep, authors: &BTreeMap<i64, Author>, turn: Turn) {
        let add_step = |blocks: &mut Blocks| {
            step.heights.iter().for_each(|&(heights, vote)| blocks.record(heights, vote));
            if let Some((height, vote)) = step.retried {
                blocks.amend(height, vote, Author::Unremarkable);
            }
            for (&height, &author) in authors {
                blocks.amend(height, blocks.at(height), author);
            }
        };
        if !turn.only_checks {
            self.history.update_blocks(&self.id, add_step);
        }

        let mut observations = self.observations();
        if turn.only_checks {
            observations.checked_only.iter_mut().for_each(add_step);
        } else {
            let retried = step.retried.map(|(at, vote)| (HeightRange { from: at, to: at }, vote));
            for &(HeightRange { from, to }, vote) in step.heights.iter().chain(&retried) {
                let count = observations.counts.entry(vote).or_default();
                *count = count.saturating_add(to.abs_diff(from).saturating_add(1));
            }
        }
        observations.latest = step.latest;
        observations.rpc.backlog = step.backlog;
        observations.rpc.silent = step.error.as_ref().map(ToString::to_string);

        if step.error.is_some() {
            drop(observations);
            self.give_up_turn(turn);
        }
    }

    fn give_up_turn(&self, turn: Turn) {
        self.observations().rpc.turn = turn.last_turn.saturating_add(1);
        self.turn.send_replace(None);
    }
}

impl<T: PeerTransport> ChainChecker<T> {
    pub(super) async fn follow(&self, chain: &WatchedChain, reader: &ChainReader) {
        let mut turns = chain.turn.subscribe();
        let mut comparison = Comparison::default();
        let mut delay = MAX_POLL_INTERVAL / 2;
        let mut last_own_vote = None;
        // The node's newest block, and since when this turn has seen it.
        let mut newest = None;

        while let Ok(Some(turn)) = turns.wait_for(Option::is_some).await.map(|turn| *turn) {
            let blocks = chain.checked_blocks();
            let step = comparison.step(reader, &blocks, turn.last_signed_height).await;
            let authors = match chain.mode {
                ChainCheck::Off => BTreeMap::new(),
                _ => self.check_blocks(chain, &step.commits, &mut last_own_vote).await,
            };
            chain.record(&step, &authors, turn);

            newest.take_if(|(height, _)| *height != step.latest || !turn.is_stopped);
            let (_, since) = *newest.get_or_insert((step.latest, Instant::now()));
            if since.elapsed() >= NEW_BLOCK_TIMEOUT && step.backlog == 0 {
                newest = None;
                reader.client.fail_over();
                chain.give_up_turn(turn);
            }

            delay = if step.heights.is_empty() { delay * 4 / 3 } else { delay * 3 / 4 };
            delay = delay.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
            if step.backlog == 0 {
                sleep(delay).await;
            }
        }
    }

    /// Checks the blocks concurrently, because each may wait for a peer. Returns who made each vote
    /// that is not known to be the cosigners' own, by height.
    ///
    /// Each vote is read twice: first in the newest commit, and again once that commit is final.
    /// `last_own_vote` remembers the last explained vote, so that the peers are not asked twice.
    async fn check_blocks(
        &self,
        chain: &WatchedChain,
        commits: &[(i64, Commit)],
        last_own_vote: &mut Option<UnverifiedVote>,
    ) -> BTreeMap<i64, Author> {
        let with_evidence = commits.iter().filter(|(_, commit)| commit.has_evidence);
        with_evidence.for_each(|(height, _)| chain.queue_evidence(*height));

        let is_new =
            |(_, commit): &&(i64, Commit)| commit.vote.is_none() || commit.vote != *last_own_vote;
        let commits: Vec<&(i64, Commit)> = commits.iter().filter(is_new).collect();
        let checks =
            commits.iter().map(|(height, commit)| self.check_block(chain, *height, commit));
        let outcomes = join_all(checks).await;

        let mut authors = BTreeMap::new();
        for ((height, commit), outcome) in commits.into_iter().zip(outcomes) {
            match outcome {
                Some((Provenance::Explained, _)) => last_own_vote.clone_from(&commit.vote),
                Some((_, author)) => drop(authors.insert(*height, author)),
                None => {}
            }
        }
        authors
    }

    /// Returns `None` if the block has no vote to ask about.
    async fn check_block(
        &self,
        chain: &WatchedChain,
        height: i64,
        commit: &Commit,
    ) -> Option<(Provenance, Author)> {
        commit.in_block?;
        if let Some(vote) = commit.vote.as_ref().and_then(|vote| chain.verify(vote)) {
            let inquiry = self.examine(chain, &vote).await?;
            return Some((inquiry.verdict(), inquiry.author()));
        }

        // An aggregated commit has no signature to verify, so it can only be reported.
        let record = chain.gate.record()?;
        if !commit.is_canonical || precedes_reset(&record, unix_millis(commit.time)) {
            return None;
        }
        let hrs =
            Hrs { height: Height::new(height).ok()?, round: commit.round?, step: Step::Precommit };
        let inquiry = self.examine_step(chain, hrs).await?;
        if inquiry.verdict() == Provenance::Foreign {
            chain.report_unverified(hrs);
        }
        Some((inquiry.verdict(), inquiry.author()))
    }
}

#[cfg(test)]
mod tests {
    use cosigner_monitor::RpcStatus;
    use serde_json::json;

    use super::*;

    fn checking(is_able: bool) -> ChainStatus {
        let status = json!({
            "id": "c", "backend": "threshold", "public_key": "", "address": "", "valcons": "",
            "threshold": 2, "members": 3, "nonces_ready": 64,
            "counts": { "signed": 0, "repeated": 0, "denied": 0, "failed": 0 },
            "rpc": RpcStatus::default(), "settings": { "chain_check": "\"on\"" },
            "unable": (!is_able).then_some("its share is stale"),
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn cosigner_that_cannot_sign_checks_the_blocks_only_as_a_last_resort() {
        let elected = |able: [bool; 3]| checker((1..).zip(&able.map(checking)));
        assert_eq!(elected([true; 3]), Some(1));
        assert_eq!(elected([false, true, true]), Some(2));
        assert_eq!(elected([false; 3]), Some(1));
    }
}
