//! What members ask each other about starting anew. All of it is for liveness: a member that lies can delay another one's reload, and
//! make it use a share that it has anyway.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{LOOK_AGAIN, Reload, Reloader};
use crate::node::control_socket::ControlReply;
use crate::node::drain::passing_obstacle;
use crate::node::share_calls::OtherMembers;
use crate::node::status_source::StatusSource;
use crate::types::{ChainId, Cluster, MemberId};

/// How long a member may take to answer.
const ANSWER: Duration = Duration::from_secs(1);

/// How long a command waits for other members to start anew with their shares.
const SERVING: Duration = Duration::from_secs(20);

/// Members of 0.2.0 and before refuse these.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum ReloadCall {
    /// Are you about to start anew?
    WantsTurn,
    /// Start anew if you have a share of a chain that you do not serve.
    Serve,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum ReloadReply {
    WantsTurn(bool),
    Serves,
    /// It is about to start anew, or waits to.
    NotYet,
    /// Its own operator has to look.
    Refused,
}

/// The other members of a cluster.
#[derive(Clone)]
pub(in crate::node) struct Members {
    pub(in crate::node) me: MemberId,
    pub(in crate::node) list: watch::Receiver<Arc<Cluster>>,
    pub(in crate::node) others: OtherMembers,
}

impl Members {
    pub(super) fn list(&self) -> Arc<Cluster> {
        Arc::clone(&self.list.borrow())
    }

    fn ids(&self) -> Vec<MemberId> {
        self.list().members().keys().copied().filter(|member| *member != self.me).collect()
    }

    async fn ask(&self, member: MemberId, call: ReloadCall) -> Option<ReloadReply> {
        self.others.ask(member, &call, ANSWER).await.ok()
    }

    /// The lowest other member that is about to start anew.
    async fn first_in_turn(&self) -> Option<MemberId> {
        let ask = async |member| (member, self.ask(member, ReloadCall::WantsTurn).await);
        let replies = join_all(self.ids().into_iter().map(ask)).await;
        let wanting =
            replies.into_iter().filter(|(_, it)| *it == Some(ReloadReply::WantsTurn(true)));
        wanting.map(|(member, _)| member).min()
    }

    /// Waits until a member serves all chains of which it has a share. Returns what an operator should know of that.
    async fn let_serve(&self, member: MemberId) -> Option<String> {
        let (began, mut has_begun) = (Instant::now(), false);
        while began.elapsed() < SERVING {
            match self.ask(member, ReloadCall::Serve).await {
                Some(ReloadReply::NotYet) => has_begun = true,
                Some(ReloadReply::Refused) => break,
                // It is starting.
                None if has_begun => {}
                _ => {
                    return has_begun.then(|| {
                        format!("cosigner {member} has restarted and is using its share")
                    });
                }
            }
            tokio::time::sleep(LOOK_AGAIN).await;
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

    /// Has all other members use the shares that they have got. Returns a sentence for each that had to.
    pub(in crate::node) async fn let_others_serve(&self) -> Vec<String> {
        let Some(members) = &self.members else { return Vec::new() };
        let all = members.ids().into_iter().map(|member| members.let_serve(member));
        join_all(all).await.into_iter().flatten().collect()
    }

    /// Why this node must not start anew now. If nothing hinders it, it has the turn until its process ends.
    ///
    /// It says that it wants the turn before it asks the others. So of two that ask at once, at least one hears of the other, and the
    /// one with the higher number gives way.
    pub(super) async fn hindrance(
        &self,
        node: &StatusSource,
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
        // Only now: a member that had the turn may just have gone.
        let kept = node.chains.iter().filter(|(chain, _)| chains.contains(*chain));
        let obstacle = passing_obstacle(kept, &node.snapshot_with_findings().await?)?;
        self.give_up_turn();
        Some(obstacle)
    }

    pub(super) fn give_up_turn(&self) {
        self.wants_turn.store(false, Ordering::SeqCst);
    }
}
