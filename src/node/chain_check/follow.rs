//! Follows the blocks of a chain while it is this cosigner's turn.
//!
//! Following has two jobs: *counting* the blocks that contain or lack the validator's vote, and
//! *checking* that the cosigners signed each such vote. The cosigners take turns to spare the RPC.
//! The lowest turn number goes first.

use std::time::Duration;

use tokio::time::sleep;
use tracing::{error, warn};

use super::{ChainChecker, WatchedChain};
use crate::config::ChainCheck;
use crate::history::{HeightRange, History};
use crate::ops::View;
use crate::privval::FieldsDiff;
use crate::rpc::{ChainReader, Commit, Comparison, ComparisonStep};

/// The delay between two polls adapts within these bounds, and settles at about half the block
/// time.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the cosigner that follows the blocks needs to know about the cluster.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    /// The last height that the cluster has signed.
    last_signed_height: Option<i64>,
    /// The highest turn number of any cosigner. After an RPC error, this cosigner queues behind it.
    last_turn: u64,
    /// Another cosigner counts the blocks, but does not check them.
    only_checks: bool,
}

impl WatchedChain {
    /// Starts or stops following the blocks. All cosigners derive the same turn from their views.
    pub(in crate::node) fn take_turn(&self, view: &View) {
        let statuses = view.chain_statuses(self.id.as_str()).map(|(_, chain)| chain);
        let id = self.id.as_str();
        let me = Some(view.me.get());
        let counts_blocks = view.rpc_caller(id) == me;
        let turn = Turn {
            only_checks: !counts_blocks,
            last_signed_height: statuses
                .clone()
                .filter_map(|chain| Some(chain.last_signed.as_ref()?.height))
                .max(),
            last_turn: statuses
                .filter_map(|chain| Some(chain.rpc.as_ref()?.turn))
                .max()
                .unwrap_or(0),
        };

        let is_own_turn = counts_blocks || view.chain_checker(id) == me;
        self.turn.send_replace(is_own_turn.then_some(turn));
    }

    fn record(&self, step: &ComparisonStep, turn: Turn, history: &History) {
        let counted = if turn.only_checks { &[] } else { step.heights.as_slice() };
        for &(heights, vote) in counted {
            history.update_blocks(&self.id, |blocks| blocks.record(heights, vote));
        }

        let mut observations = self.observations();
        for &(HeightRange { from, to }, vote) in counted {
            let count = observations.counts.entry(vote).or_default();
            *count = count.saturating_add(to.abs_diff(from).saturating_add(1));
        }
        observations.rpc.backlog = step.backlog;
        observations.rpc.silent = step.error.as_ref().map(ToString::to_string);

        if step.error.is_some() {
            observations.rpc.turn = turn.last_turn.saturating_add(1);
            self.turn.send_replace(None);
        }
    }
}

impl ChainChecker {
    pub(super) async fn follow(
        &self,
        chain: &WatchedChain,
        reader: &ChainReader,
        history: &History,
    ) {
        let mut turns = chain.turn.subscribe();
        let mut comparison = Comparison::default();
        let mut delay = MAX_POLL_INTERVAL / 2;
        let mut checked_height = None;

        while let Ok(Some(turn)) = turns.wait_for(Option::is_some).await.map(|turn| *turn) {
            let counted = history.blocks(&chain.id).compared().map(|heights| heights.to);
            let compared = if turn.only_checks { checked_height } else { counted };
            let step = comparison.step(reader, compared, turn.last_signed_height).await;
            checked_height = step.heights.last().map(|(heights, _)| heights.to).or(compared);

            if chain.mode != ChainCheck::Off {
                for (height, commit) in &step.commits {
                    self.check_block(chain, reader, *height, commit).await;
                }
            }
            chain.record(&step, turn, history);

            delay = if step.heights.is_empty() { delay * 4 / 3 } else { delay * 3 / 4 };
            delay = delay.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
            if step.backlog == 0 {
                sleep(delay).await;
            }
        }
    }

    async fn check_block(
        &self,
        chain: &WatchedChain,
        reader: &ChainReader,
        height: i64,
        commit: &Commit,
    ) {
        if let Some(vote) = commit.vote.as_ref().and_then(|vote| chain.verify(vote)) {
            self.examine(chain, &vote).await;
        }
        if !commit.has_evidence {
            return;
        }

        let pairs = reader.evidence(height).await.unwrap_or_else(|error| {
            warn!(chain = %chain.id, height, %error, "cannot read the evidence in a block");
            Vec::new()
        });
        for [first, second] in pairs {
            let Some((first, second)) = chain.verify(&first).zip(chain.verify(&second)) else {
                continue;
            };
            let hrs = first.fields().hrs();
            // An RPC could present any two genuine votes as evidence.
            if hrs != second.fields().hrs()
                || first.fields().diff(second.fields()) != FieldsDiff::Different
            {
                continue;
            }
            if chain.observations().evidence.replace(hrs.height) != Some(hrs.height) {
                error!(chain = %chain.id, block = height, %hrs,
                    "a block contains evidence that this key has double-signed");
            }
            self.examine(chain, &first).await;
            self.examine(chain, &second).await;
        }
    }
}
