//! Reads the evidence of double signs from the blocks whose header announces some.
//!
//! A block can take a minute to download, so this runs apart from following the commits. A block
//! that cannot be read is reported, and requested again.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::privval::FieldsDiff;
use cosigner_core::provenance::{SignedVote, is_before_reset};
use cosigner_engine::backoff::{Backoff, BackoffPolicy};
use cosigner_engine::log::{error, warn};
use cosigner_net::rpc::{ChainReader, UnverifiedVote};
use tokio::time::{Instant, timeout};

use super::{ChainChecker, WatchedChain};
use crate::runtime::peer_calls::PeerTransport;

const RETRY_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_secs(1),
    max_delay: Duration::from_secs(60),
    reset_after: Duration::from_secs(600),
};

/// A block that has been unreadable for this long is given up, with an error in the log.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(3600);

/// An RPC could announce evidence in every block. Only the newest are kept.
const MAX_QUEUED_BLOCKS: usize = 64;

/// A block that could not be read.
struct FailedBlock {
    since: Instant,
    backoff: Backoff,
    retry_at: Instant,
}

impl WatchedChain {
    pub(super) fn queue_evidence(&self, height: i64) {
        self.evidence_queue.send_modify(|queue| {
            queue.insert(height);
            if queue.len() > MAX_QUEUED_BLOCKS {
                queue.pop_first();
            }
        });
    }

    /// Stores two votes if they are a double sign, and returns whether they are. Valid signatures
    /// are not enough, because an RPC could present any two genuine votes as evidence.
    pub(super) fn record_double_sign(&self, pair: &[SignedVote; 2]) -> bool {
        let [first, second] = pair.each_ref().map(SignedVote::fields);
        let hrs = first.hrs();
        let is_obsolete = self.gate.record().is_some_and(|record| is_before_reset(&record, first));
        if hrs != second.hrs() || first.diff(second) != FieldsDiff::Different || is_obsolete {
            return false;
        }

        if self.sightings.borrow().double_sign_height() < Some(hrs.height) {
            error!(chain = %self.id, %hrs,
                "a block contains evidence that this key has double-signed");
            self.update_sightings(|sightings| sightings.double_sign = Some(pair.clone()));
        }
        true
    }
}

impl<T: PeerTransport> ChainChecker<T> {
    pub(super) async fn read_evidence(&self, chain: &WatchedChain, reader: &ChainReader) {
        let mut queue = chain.evidence_queue.subscribe();
        let mut failed = BTreeMap::<i64, FailedBlock>::new();

        loop {
            let queued = queue.borrow_and_update().clone();
            failed.retain(|height, _| queued.contains(height));
            chain.observations().unread_evidence = failed.keys().max().copied();

            let now = Instant::now();
            let is_due =
                |height: &&i64| failed.get(height).is_none_or(|block| block.retry_at <= now);
            let Some(&height) = queued.iter().rfind(is_due) else {
                let retry_at = failed.values().map(|block| block.retry_at).min();
                let delay =
                    retry_at.map_or(GIVE_UP_TIMEOUT, |at| at.saturating_duration_since(now));
                // Either way, the loop looks at the queue again.
                let _ = timeout(delay, queue.changed()).await;
                continue;
            };

            match reader.evidence(height).await {
                Ok(pairs) => self.examine_evidence(chain, &pairs).await,
                Err(error) => {
                    let block = failed.entry(height).or_insert_with(|| {
                        warn!(chain = %chain.id, height, %error, "cannot read the evidence in a block");
                        FailedBlock { since: now, backoff: Backoff::default(), retry_at: now }
                    });
                    let failed_at = Instant::now().into_std();
                    block.retry_at = block.backoff.record_failure(RETRY_BACKOFF, failed_at).into();
                    if block.since.elapsed() < GIVE_UP_TIMEOUT {
                        continue;
                    }
                    error!(chain = %chain.id, height, %error,
                        "giving up on the evidence in a block. Check whether the validator was slashed");
                }
            }
            chain.evidence_queue.send_modify(|queue| queue.retain(|other| *other != height));
        }
    }

    async fn examine_evidence(&self, chain: &WatchedChain, pairs: &[[UnverifiedVote; 2]]) {
        for [first, second] in pairs {
            let Some(pair) = chain.verify(first).zip(chain.verify(second)).map(<[_; 2]>::from)
            else {
                continue;
            };
            if chain.record_double_sign(&pair) {
                for vote in &pair {
                    self.examine(chain, vote).await;
                }
            }
        }
    }
}
