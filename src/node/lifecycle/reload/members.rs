//! Coordinates reloads, so that the cosigners of a cluster restart one at a time. The *turn* is the
//! right to restart next. A cosigner *serves* a chain only if it loaded the chain at startup, so a
//! share for a new chain needs a restart.
//!
//! This affects only liveness. A malicious peer can delay a cosigner's reload, or make it start
//! using a share that it already holds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{POLL_INTERVAL, Reload, Reloader};
use crate::node::control::ControlReply;
use crate::node::lifecycle::drain::{ClusterHealth, restart_obstacle};
use crate::node::runtime::peer_calls::PeerCaller;
use crate::types::{ChainId, Cluster, MemberId};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a command waits for the peers to restart with their new shares.
const PEER_RESTART_TIMEOUT: Duration = Duration::from_secs(20);

/// A peer's call about reloads. Releases up to 0.2.0 refuse these calls.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum ReloadCall {
    /// Asks whether the receiver is about to restart.
    WantsTurn,
    /// Asks the receiver to restart if it has a share for a chain that it does not serve.
    Serve,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum ReloadReply {
    WantsTurn(bool),
    Serves,
    /// The peer is about to restart, or is waiting for its turn.
    NotYet,
    /// The peer's reload has failed, and its operator must check why.
    Refused,
}

/// The peers with which a reload is coordinated.
#[derive(Clone)]
pub(in crate::node) struct ReloadPeers {
    pub(in crate::node) me: MemberId,
    pub(in crate::node) list: watch::Receiver<Arc<Cluster>>,
    pub(in crate::node) others: PeerCaller,
}

impl ReloadPeers {
    pub(super) fn list(&self) -> Arc<Cluster> {
        Arc::clone(&self.list.borrow())
    }

    fn ids(&self) -> Vec<MemberId> {
        self.list().members().keys().copied().filter(|member| *member != self.me).collect()
    }

    async fn ask(&self, member: MemberId, call: ReloadCall) -> Option<ReloadReply> {
        self.others.ask(member, &call, PEER_TIMEOUT).await.ok()
    }

    /// The peer with the lowest ID among the peers that are about to restart.
    async fn first_in_turn(&self) -> Option<MemberId> {
        let ask = async |member| (member, self.ask(member, ReloadCall::WantsTurn).await);
        let replies = join_all(self.ids().into_iter().map(ask)).await;
        let restarting_peers =
            replies.into_iter().filter(|(_, reply)| *reply == Some(ReloadReply::WantsTurn(true)));
        restarting_peers.map(|(member, _)| member).min()
    }

    /// Waits until a peer serves every chain for which it has a share. Returns a message for the
    /// operator, unless the peer needed no restart.
    async fn wait_until_serving(&self, member: MemberId) -> Option<String> {
        let started = Instant::now();
        let mut is_restarting = false;

        while started.elapsed() < PEER_RESTART_TIMEOUT {
            match self.ask(member, ReloadCall::Serve).await {
                Some(ReloadReply::NotYet) => is_restarting = true,
                Some(ReloadReply::Refused) => break,
                // The peer does not answer while it restarts.
                None if is_restarting => {}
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
    pub(in crate::node) async fn answer(&self, call: ReloadCall) -> ReloadReply {
        match call {
            ReloadCall::WantsTurn => ReloadReply::WantsTurn(self.wants_turn.load(Ordering::SeqCst)),
            ReloadCall::Serve => match self.request(Reload::ForShares).await {
                ControlReply::Changed { .. } => ReloadReply::Serves,
                ControlReply::Step { .. } => ReloadReply::NotYet,
                _ => ReloadReply::Refused,
            },
        }
    }

    /// Makes all peers use the shares that they have received. Returns a message for each peer that
    /// needed a restart.
    pub(in crate::node) async fn wait_until_peers_serve(&self) -> Vec<String> {
        let Some(members) = &self.members else { return Vec::new() };
        let all = members.ids().into_iter().map(|member| members.wait_until_serving(member));
        join_all(all).await.into_iter().flatten().collect()
    }

    /// Returns the reason why this cosigner must not restart now. If there is none, the cosigner
    /// holds the turn until its process ends.
    ///
    /// It announces that it wants the turn before it asks its peers. So if two cosigners ask at the
    /// same time, at least one learns of the other, and the one with the higher ID yields.
    pub(super) async fn restart_obstacle(
        &self,
        source: &impl ClusterHealth,
        chains: &BTreeSet<ChainId>,
    ) -> Option<String> {
        let members = self.members.as_ref()?;

        self.wants_turn.store(true, Ordering::SeqCst);
        if let Some(other) = members.first_in_turn().await {
            if other < members.me {
                self.give_up_turn();
            }
            return Some(format!("cosigner {other} is restarting first"));
        }

        // Check the quorum only now, because a peer that had the turn may just have gone offline.
        let remaining_keys = source.keys().iter().filter(|(chain, _)| chains.contains(*chain));
        let obstacle = restart_obstacle(remaining_keys, &source.snapshot_with_findings().await?)?;
        self.give_up_turn();
        Some(obstacle)
    }

    pub(super) fn give_up_turn(&self) {
        self.wants_turn.store(false, Ordering::SeqCst);
    }
}
