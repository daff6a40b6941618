//! Polls each chain for the validator's standing: whether it is active, jailed or tombstoned, and
//! how many missed blocks the slashing module counts against it.
//!
//! The tasks run on the background runtime, and hold no channel to the signing engine. Their
//! results appear only in the status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::ChainId;
use cosigner_engine::log::debug;
use cosigner_engine::standing::Standing;
use cosigner_monitor::View;
use cosigner_net::rpc::{StandingError, StandingReader};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::chains::KeyFacts;

/// A change in the recent votes shortens the interval to the minimum.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// For a chain that has never shown a slashing module.
const UNSUPPORTED_POLL_INTERVAL: Duration = Duration::from_secs(600);

/// An older standing is not reported, unless it is a tombstone. This covers the poll interval and a
/// reading whose queries all take nearly their timeout.
const MAX_STANDING_AGE: Duration = Duration::from_secs(90);

/// The standings that this cosigner has read itself.
#[derive(Clone)]
pub(crate) struct Standings(Arc<BTreeMap<ChainId, PolledChain>>);

struct PolledChain {
    /// `None` while a peer is polling.
    turn: watch::Sender<Option<RecentVotes>>,
    latest: watch::Receiver<Readings>,
}

#[derive(Default)]
struct Readings {
    last_success: Option<(Instant, Standing)>,
    /// Why the readings have been failing since then.
    error: Option<String>,
}

impl Readings {
    fn record(&mut self, result: Result<Standing, StandingError>) {
        self.error = match result {
            Ok(standing) => {
                self.last_success = Some((Instant::now(), standing));
                None
            }
            // The finding `rpc_silent` covers an RPC without a usable node.
            Err(StandingError::NoNode(_)) => None,
            Err(error) if self.lacks_module(&error) => None,
            Err(error) => Some(error.to_string()),
        };
    }

    /// If the chain has ever shown a slashing module, its absence is a failure of the RPC.
    fn lacks_module(&self, error: &StandingError) -> bool {
        *error == StandingError::NoModule && self.last_success.is_none()
    }
}

/// What the recent votes show. If it changes, the standing has probably changed too.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RecentVotes {
    missed: usize,
    is_outside_set: bool,
}

impl Standings {
    pub(crate) fn start(chains: &BTreeMap<ChainId, KeyFacts>) -> Self {
        let start = |(chain, facts): (&ChainId, &KeyFacts)| {
            let (urls, id, key) = (facts.rpc.clone()?, chain.clone(), facts.public_key.clone());
            let (turn, turns) = watch::channel(None);
            let (results, latest) = watch::channel(Readings::default());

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

    pub(crate) fn get(&self, chain: &ChainId) -> Option<Standing> {
        let (read_at, standing) = self.0.get(chain)?.latest.borrow().last_success?;
        (read_at.elapsed() < MAX_STANDING_AGE || standing.is_tombstoned()).then_some(standing)
    }

    pub(crate) fn error(&self, chain: &ChainId) -> Option<String> {
        self.0.get(chain)?.latest.borrow().error.clone()
    }

    /// Takes the cluster's view, once a second. To spare the RPC, a cosigner polls only while none
    /// with a lower ID reports a standing.
    pub(crate) fn observe(&self, view: &View) {
        for (chain, polled) in self.0.iter() {
            let votes = view.votes.get(chain.as_str()).map_or(&[][..], Vec::as_slice);
            let recent = RecentVotes {
                missed: votes.iter().filter(|vote| vote.missed).count(),
                is_outside_set: view.is_in_set(chain.as_str()) == Some(false),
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
    results: watch::Sender<Readings>,
) {
    while turns.wait_for(Option::is_some).await.is_ok() {
        let result = reader.read().await;
        let mut pause = MIN_POLL_INTERVAL;
        if let Err(error) = &result {
            debug!(%chain, %error, "cannot read the validator's standing");
            if results.borrow().lacks_module(error) {
                pause = UNSUPPORTED_POLL_INTERVAL;
            }
        }
        results.send_modify(|readings| readings.record(result));

        sleep(pause).await;
        // Either outcome starts the next poll.
        let _ = timeout(MAX_POLL_INTERVAL - MIN_POLL_INTERVAL, turns.changed()).await;
    }
}

#[cfg(test)]
mod tests {
    use cosigner_engine::chain::RpcError;

    use super::*;
    use crate::chain_check::tests::{Nodes, Slashing, chain_id, public_key};

    const NO_MISSES: RecentVotes = RecentVotes { missed: 0, is_outside_set: false };

    /// Starts polling a chain with this slashing module.
    fn polling(slashing: Option<Slashing>) -> (Nodes, Standings) {
        let nodes = Nodes::new();
        nodes.chain().slashing = slashing;
        let reader = StandingReader::with_client(nodes.client(), &chain_id(), &public_key());
        let (turn, turns) = watch::channel(Some(NO_MISSES));
        let (results, latest) = watch::channel(Readings::default());
        tokio::spawn(async move { poll(&chain_id(), reader, turns, results).await });
        (nodes, Standings(Arc::new([(chain_id(), PolledChain { turn, latest })].into())))
    }

    async fn standing_after(standings: &Standings, seconds: u64) -> Option<Standing> {
        sleep(Duration::from_secs(seconds)).await;
        standings.get(&chain_id())
    }

    #[tokio::test(start_paused = true)]
    async fn missed_vote_shortens_the_poll_interval() {
        for (has_missed, unchanged_seconds) in [(false, 13), (true, 0)] {
            let (nodes, standings) = polling(Some(Slashing::default()));
            let first = standing_after(&standings, 1).await.unwrap();
            nodes.chain().slashing = Some(Slashing { missed: 1, ..Slashing::default() });
            if has_missed {
                let recent = RecentVotes { missed: 1, ..NO_MISSES };
                standings.0[&chain_id()].turn.send_replace(Some(recent));
            }

            assert_eq!(standing_after(&standings, unchanged_seconds).await, Some(first));
            assert_ne!(standing_after(&standings, 2).await.unwrap(), first);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_tombstone_outlasts_a_failing_rpc() {
        for is_tombstoned in [false, true] {
            let jailed = Slashing { is_tombstoned, jailed_until: 1, ..Slashing::default() };
            let (nodes, standings) = polling(Some(jailed));
            assert!(standing_after(&standings, 1).await.is_some());

            nodes.chain().fails_with = Some(502);
            assert!(standing_after(&standings, 88).await.is_some());
            assert_eq!(standing_after(&standings, 2).await.is_some(), is_tombstoned);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn chain_without_the_module_is_asked_again_after_ten_minutes() {
        let (nodes, standings) = polling(None);
        assert_eq!(standing_after(&standings, 1).await, None);
        nodes.chain().slashing = Some(Slashing::default());
        assert_eq!(standing_after(&standings, 598).await, None);
        assert!(standing_after(&standings, 15).await.is_some());
    }

    #[test]
    fn missing_module_is_an_error_only_if_the_chain_has_shown_one() {
        let mut readings = Readings::default();
        for (result, is_reported) in [
            (Err(StandingError::Unreadable(RpcError::Lagging)), true),
            (Err(StandingError::NoModule), false),
            (Err(StandingError::NoNode(RpcError::RateLimited)), false),
            (Ok(Standing::default()), false),
            (Err(StandingError::NoModule), true),
            (Ok(Standing::default()), false),
        ] {
            readings.record(result.clone());
            assert_eq!(readings.error.is_some(), is_reported, "{result:?}");
        }
    }
}
