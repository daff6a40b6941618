//! Coordinates reloads, so that the cosigners of a cluster restart one at a time. A cosigner signs
//! for a chain only if it loaded the chain at startup, so a share for a new chain needs a restart.
//!
//! This affects only liveness. A malicious peer can delay a cosigner's reload, or make it start
//! using a share that it already holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, Cluster, MemberId};
use cosigner_engine::call::CallError;
use cosigner_engine::log::warn;
use cosigner_engine::peer_call;
use cosigner_monitor::Source;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{POLL_INTERVAL, Reload, Reloader};
use crate::control::ReloadProgress;
use crate::runtime::peer_calls::PeerCaller;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a command waits for the peers to restart with their new shares.
const PEER_RESTART_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a silent peer counts as stopping. A peer that is silent and still connected after that
/// is only unreachable from here, for example at a wrong address that this reload corrects.
const MAX_STOPPING_TIME: Duration = Duration::from_secs(5);

/// When each peer stopped answering or signing. Only measured while this cosigner has the turn.
#[derive(Default)]
pub(super) struct SilentPeers(BTreeMap<u16, Instant>);

impl SilentPeers {
    /// Records the peers that are `silent` now, and returns those that may be stopping.
    fn update(&mut self, mut silent: BTreeSet<u16>, now: Instant) -> BTreeSet<u16> {
        self.0.retain(|member, _| silent.contains(member));
        silent.retain(|member| now < *self.0.entry(*member).or_insert(now) + MAX_STOPPING_TIME);
        silent
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

/// Asks whether the receiver is about to restart or to be drained.
#[derive(Serialize, Deserialize)]
pub(crate) struct WantsTurn;
peer_call!(WantsTurn: "wants_turn" => bool: "wants_turn", PEER_TIMEOUT);

/// Asks the receiver to restart if it has a share for a chain that it does not serve.
#[derive(Serialize, Deserialize)]
pub(crate) struct Serve;
peer_call!(Serve: "serve" => Serving, PEER_TIMEOUT);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Serving {
    /// The peer serves every chain for which it has a share.
    Serves,
    /// The peer is about to restart, or is waiting for its turn.
    NotYet,
    /// The peer's reload has failed, and its operator must check why.
    Refused,
}

/// The peers with which a reload is coordinated.
#[derive(Clone)]
pub(crate) struct ReloadPeers {
    pub(crate) list: watch::Receiver<Arc<Cluster>>,
    pub(crate) peers: PeerCaller,
}

impl ReloadPeers {
    pub(super) fn list(&self) -> Arc<Cluster> {
        Arc::clone(&self.list.borrow())
    }

    /// Waits until a peer serves every chain for which it has a share. Returns a message for the
    /// operator, unless the peer needed no restart or is unreachable from the start.
    async fn wait_until_serving(&self, member: MemberId) -> Option<String> {
        let started = Instant::now();
        let mut is_restarting = false;

        while started.elapsed() < PEER_RESTART_TIMEOUT {
            match self.peers.ask(member, &Serve).await {
                Ok(Serving::NotYet) => is_restarting = true,
                Ok(Serving::Refused) => break,
                // The peer does not answer while it restarts.
                Err(_) if is_restarting => {}
                _ => {
                    return is_restarting.then(|| {
                        format!("cosigner {member} has restarted and is using its share")
                    });
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        Some(format!(
            "cosigner {member} is not using its share yet. Run `cosigner reload` on it to see why"
        ))
    }
}

impl Reloader {
    pub(crate) async fn wants_turn(&self, _: WantsTurn) -> Result<bool, CallError> {
        Ok(self.turn.is_wanted() || self.drain_turn.is_wanted())
    }

    pub(crate) async fn serve(&self, _: Serve) -> Result<Serving, CallError> {
        Ok(match self.request(Reload::ForShares).await {
            Ok(ReloadProgress::Applied(_)) => Serving::Serves,
            Ok(ReloadProgress::Pending { .. }) => Serving::NotYet,
            Err(_) => Serving::Refused,
        })
    }

    /// Asks all cosigners, including this one, to reload if they have a chain that they do not serve
    /// yet. Each logs its own failure.
    pub(crate) async fn ask_all_to_serve(&self) {
        if let Some(ReloadPeers { peers, .. }) = &self.members {
            peers.ask_all(peers.others(), &Serve).await;
        }
        let _ = self.serve(Serve).await;
    }

    /// Makes all peers use the shares that they have received. Returns a message for each peer that
    /// needed a restart.
    pub(crate) async fn wait_until_peers_serve(&self) -> Vec<String> {
        let Some(members) = &self.members else { return Vec::new() };
        let all =
            members.peers.others().into_iter().map(|member| members.wait_until_serving(member));
        join_all(all).await.into_iter().flatten().collect()
    }

    /// Waits until no peer is restarting or being drained, or explains why that took too long. The
    /// cosigner then holds `drain_turn`.
    pub(in crate::lifecycle) async fn wait_for_drain_turn(
        &self,
        source: &impl Source,
    ) -> Option<String> {
        let peers = &self.members.as_ref()?.peers;
        let started = Instant::now();
        loop {
            let is_late = started.elapsed() > MAX_STOPPING_TIME;
            match self.drain_turn.take(peers, &WantsTurn).await {
                Err(other) if is_late => {
                    return Some(format!("cosigner {other} is stopping first"));
                }
                Err(_) => {}
                // A peer that is stopping falls silent before it disconnects.
                Ok(mut silent) => {
                    let offline: Vec<u16> = source.status().await?.unavailable_members().collect();
                    silent.retain(|member| !offline.contains(&member.get()));
                    if silent.is_empty() || is_late {
                        return None;
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the reason why this cosigner must not restart now. If there is none, the cosigner
    /// holds the turn until its process ends.
    pub(super) async fn restart_obstacle(
        &self,
        source: &impl Source,
        chains: &BTreeSet<ChainId>,
        silent_peers: &mut SilentPeers,
    ) -> Option<String> {
        // A standalone signer has no peers to wait for.
        let members = self.members.as_ref()?;
        let chains: Vec<&str> = chains.iter().map(ChainId::as_str).collect();

        // A stopped engine has no status. It signs nothing, so a restart then costs nothing.
        let status = source.status().await?;

        // Do not compete for a turn that cannot be used, because a peer may have to restart first.
        if let Some(obstacle) = status.reload_obstacle(&chains, &[])
            && !source.view().await.is_reload_deadlocked(&chains)
        {
            self.turn.give_up();
            silent_peers.clear();
            return Some(obstacle);
        }

        let silent = match self.turn.take(&members.peers, &WantsTurn).await {
            Ok(silent) => silent,
            Err(other) => {
                silent_peers.clear();
                return Some(format!("cosigner {other} is restarting first"));
            }
        };

        // Check the quorum again, because a peer that had the turn may just have gone offline.
        // Keep the turn meanwhile. The first check releases it if the obstacle lasts.
        let status = source.status().await?;

        // A restarted peer answers calls before it can sign.
        let silent = silent.into_iter().map(MemberId::get).chain(status.unavailable_members());
        let stopping = Vec::from_iter(silent_peers.update(silent.collect(), Instant::now()));
        let obstacle = status.reload_obstacle(&chains, &stopping)?;
        if stopping.is_empty() && source.view().await.is_reload_deadlocked(&chains) {
            warn!(obstacle, "reload: restarting anyway, because a peer cannot restart first");
            return None;
        }
        Some(obstacle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_peer_counts_as_stopping_only_for_a_short_time() {
        let peer = BTreeSet::from([2]);
        let start = Instant::now();
        let later = start + MAX_STOPPING_TIME;
        let mut peers = SilentPeers::default();

        assert_eq!(peers.update(peer.clone(), start), peer);
        assert!(peers.update(peer.clone(), later).is_empty());

        peers.update(BTreeSet::new(), later);
        assert_eq!(peers.update(peer.clone(), later), peer, "an answer starts the time again");
    }
}
