//! Polls each chain for the validator's standing: whether it is active, jailed or tombstoned, and
//! how many missed blocks the slashing module counts against it.
//!
//! The tasks run on the background runtime, and hold no channel to the signing engine. Their
//! results appear only in the status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::history::VoteVerdict;
use crate::node::chains::KeyFacts;
use crate::ops::View;
use crate::rpc::{RpcError, StandingReader};
use crate::standing::Standing;
use crate::types::ChainId;

/// A change in the recent votes shortens the interval to the minimum.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// For a chain that has never shown a slashing module.
const UNSUPPORTED_POLL_INTERVAL: Duration = Duration::from_secs(600);

/// An older standing is not reported, unless it is a tombstone.
const MAX_STANDING_AGE: Duration = Duration::from_secs(60);

/// The standings that this cosigner has read itself.
#[derive(Clone)]
pub(in crate::node) struct Standings(Arc<BTreeMap<ChainId, PolledChain>>);

struct PolledChain {
    /// `None` while a peer is polling.
    turn: watch::Sender<Option<RecentVotes>>,
    latest: watch::Receiver<Option<(Instant, Standing)>>,
}

/// What the recent votes show. If it changes, the standing has probably changed too.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RecentVotes {
    missed: usize,
    is_outside_set: bool,
}

impl Standings {
    pub(in crate::node) fn start(chains: &BTreeMap<ChainId, KeyFacts>) -> Self {
        let start = |(chain, facts): (&ChainId, &KeyFacts)| {
            let (urls, id, key) = (facts.rpc.clone()?, chain.clone(), facts.public_key.clone());
            let (turn, turns) = watch::channel(None);
            let (results, latest) = watch::channel(None);

            // Loading the root certificates reads the disk.
            let reader = spawn_blocking(move || StandingReader::new(&urls, &id, &key));
            let id = chain.clone();
            tokio::spawn(async move {
                if let Ok(Ok(reader)) = reader.await {
                    poll(&id, reader, turns, results).await;
                }
            });
            Some((chain.clone(), PolledChain { turn, latest }))
        };
        Self(Arc::new(chains.iter().filter_map(start).collect()))
    }

    pub(in crate::node) fn get(&self, chain: &ChainId) -> Option<Standing> {
        let (read_at, standing) = (*self.0.get(chain)?.latest.borrow())?;
        (read_at.elapsed() < MAX_STANDING_AGE || standing.is_tombstoned()).then_some(standing)
    }

    /// Takes the cluster's view, once a second. To spare the RPC, a cosigner polls only while none
    /// with a lower ID reports a standing.
    pub(in crate::node) fn observe(&self, view: &View) {
        for (chain, polled) in self.0.iter() {
            let votes = view.votes.get(chain.as_str()).map_or(&[][..], Vec::as_slice);
            let last_verdict = votes.last().map(|vote| &vote.verdict);
            let recent = RecentVotes {
                missed: votes.iter().filter(|vote| vote.missed).count(),
                is_outside_set: last_verdict == Some(&VoteVerdict::NotInSet),
            };

            let mut statuses = view.chain_statuses(chain.as_str());
            let is_covered =
                statuses.any(|(id, peer)| id < view.me.get() && peer.standing.is_some());
            let turn = (!is_covered).then_some(recent);
            polled.turn.send_if_modified(|current| std::mem::replace(current, turn) != turn);
        }
    }
}

async fn poll(
    chain: &ChainId,
    mut reader: StandingReader,
    mut turns: watch::Receiver<Option<RecentVotes>>,
    results: watch::Sender<Option<(Instant, Standing)>>,
) {
    while turns.wait_for(Option::is_some).await.is_ok() {
        match reader.read().await {
            Ok(standing) => drop(results.send_replace(Some((Instant::now(), standing)))),
            Err(error) => {
                debug!(%chain, %error, "cannot read the validator's standing");
                if matches!(error, RpcError::Unsupported(_)) && results.borrow().is_none() {
                    sleep(UNSUPPORTED_POLL_INTERVAL).await;
                }
            }
        }

        sleep(MIN_POLL_INTERVAL).await;
        // Either outcome starts the next poll.
        let _ = timeout(MAX_POLL_INTERVAL - MIN_POLL_INTERVAL, turns.changed()).await;
    }
}
