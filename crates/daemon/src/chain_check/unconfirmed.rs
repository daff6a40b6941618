//! Asks the remaining cosigners about an unconfirmed vote, and reports it unless one has signed it.
//!
//! An inquiry ends when a threshold of the connected cosigners have answered, so that signing can
//! continue. Just after a restart, the signer that remembers the vote may not be connected yet.
//! The vote stays settled meanwhile, unless the late answers prove that it is foreign.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::provenance::{Provenance, SignedVote, Testimony, judge};
use cosigner_engine::log::info;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::calls::Testify;
use super::{ChainChecker, WatchedChain};
use crate::runtime::peer_calls::PeerTransport;

/// A running cosigner connects and proves its disk within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Further votes are reported at once.
const MAX_QUEUED_VOTES: usize = 64;

impl WatchedChain {
    pub(super) fn queue_unconfirmed(&self, vote: &SignedVote) {
        let hrs = vote.fields().hrs();
        if self.unconfirmed_queue.borrow().len() >= MAX_QUEUED_VOTES {
            return self.report_unconfirmed(hrs);
        }

        info!(chain = %self.id, %hrs, "asking all cosigners whether they signed a vote on the chain");
        self.unconfirmed_queue.send_modify(|queue| queue.push(vote.clone()));
    }
}

impl<T: PeerTransport> ChainChecker<T> {
    pub(super) async fn resolve_unconfirmed(&self, chain: &WatchedChain) {
        let mut queue = chain.unconfirmed_queue.subscribe();
        while queue.wait_for(|queue| !queue.is_empty()).await.is_ok() {
            let votes = chain.unconfirmed_queue.send_replace(Vec::new());
            let results = join_all(votes.iter().map(|vote| self.is_confirmed(chain, vote))).await;
            for (vote, is_confirmed) in votes.iter().zip(results) {
                if is_confirmed == Some(false) {
                    chain.report_unconfirmed(vote.fields().hrs());
                }
            }
        }
    }

    /// Asks until the vote is explained, all holders have answered, or the missing ones are
    /// evidently offline. `None` if this process is stopping.
    async fn is_confirmed(&self, chain: &WatchedChain, vote: &SignedVote) -> Option<bool> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let holders = self.snapshot(&chain.id).await?.1.holders;
        let call = Testify(chain.id.clone(), chain.encode(vote));
        let mut others = BTreeMap::new();

        loop {
            let own = chain.with_history(&vote.claim(), self.testify(chain, vote.claim()).await?);
            let mut replies = self.ask_holders(chain, &call).await;
            while let Some((member, reply)) = replies.next().await {
                let answer = reply.ok().filter(|answer| answer.testimony != Testimony::Unknown);
                others.extend(answer.map(|statement| (member, statement)));
            }

            match judge(&own, &others) {
                Provenance::Explained => return Some(true),
                // A late denial has completed the proof, so the key must be suspended after all.
                Provenance::Foreign => return self.examine(chain, vote).await.map(|_| false),
                _ => {}
            }
            let have_answered = own.testimony != Testimony::Unknown
                && holders.iter().all(|id| *id == self.me || others.contains_key(id));
            if have_answered || Instant::now() >= deadline {
                return Some(false);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
