//! Follows the blocks of a chain while it is this cosigner's turn.

use std::time::Duration;

use tokio::time::sleep;
use tracing::{error, warn};

use super::{ChainChecker, WatchedChain};
use crate::config::ChainCheck;
use crate::history::{Heights, History};
use crate::ops::View;
use crate::privval::FieldsDiff;
use crate::rpc::{ChainReader, Commit, Compared, Comparison};

/// The pause between two steps settles at about half the time of a block.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the cosigner whose turn it is needs to know of the others.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    /// The last height that the cluster has signed.
    signed: Option<i64>,
    /// The end of the line.
    last_turn: u64,
    /// Another cosigner counts the blocks, but does not check them.
    only_checks: bool,
}

impl WatchedChain {
    /// Starts or stops following the blocks. All cosigners find the same turn in their views.
    pub(in crate::node) fn take_turn(&self, view: &View) {
        let all = view.of_chain(self.id.as_str()).map(|(_, chain)| chain);
        let (id, me) = (self.id.as_str(), Some(view.me.get()));
        let is_caller = view.rpc_caller(id) == me;
        let turn = Turn {
            only_checks: !is_caller,
            signed: all.clone().filter_map(|it| Some(it.last_signed.as_ref()?.height)).max(),
            last_turn: all.filter_map(|it| Some(it.rpc.as_ref()?.turn)).max().unwrap_or(0),
        };
        let is_own = is_caller || view.chain_checker(id) == me;
        self.turn.send_replace(is_own.then_some(turn));
    }

    fn record(&self, step: &Compared, turn: Turn, history: &History) {
        let counted = if turn.only_checks { &[] } else { step.heights.as_slice() };
        for &(heights, vote) in counted {
            history.change_blocks(&self.id, |blocks| blocks.note(heights, vote));
        }

        let mut found = self.found();
        for &(Heights { from, to }, vote) in counted {
            let count = found.counts.entry(vote).or_default();
            *count = count.saturating_add(to.abs_diff(from).saturating_add(1));
        }
        found.rpc.backlog = step.backlog;
        found.rpc.silent = step.error.as_ref().map(ToString::to_string);
        if step.error.is_some() {
            found.rpc.turn = turn.last_turn.saturating_add(1);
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
        let (mut turns, mut comparison) = (chain.turn.subscribe(), Comparison::default());
        let (mut pause, mut checked) = (MAX_POLL_INTERVAL / 2, None);
        while let Ok(Some(turn)) = turns.wait_for(Option::is_some).await.map(|turn| *turn) {
            let counted = history.blocks(&chain.id).compared().map(|heights| heights.to);
            let compared = if turn.only_checks { checked } else { counted };
            let step = comparison.step(reader, compared, turn.signed).await;
            checked = step.heights.last().map(|(heights, _)| heights.to).or(compared);
            if chain.mode != ChainCheck::Off {
                for (height, commit) in &step.commits {
                    self.check(chain, reader, *height, commit).await;
                }
            }
            chain.record(&step, turn, history);

            pause = if step.heights.is_empty() { pause * 4 / 3 } else { pause * 3 / 4 };
            pause = pause.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
            if step.backlog == 0 {
                sleep(pause).await;
            }
        }
    }

    async fn check(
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
            if chain.found().evidence.replace(hrs.height) != Some(hrs.height) {
                error!(chain = %chain.id, block = height, %hrs,
                    "a block contains evidence that this key has double-signed");
            }
            self.examine(chain, &first).await;
            self.examine(chain, &second).await;
        }
    }
}
