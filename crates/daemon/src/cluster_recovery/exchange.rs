//! Lets the participants of a cluster recovery agree on a plan, over the peer port.
//!
//! Each one polls all other members for their offer, and for the hash of the plan that they have
//! derived. It takes an offer only from a connection that it has dialled itself. A revoked
//! certificate is therefore useless anywhere but at its member's address.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::{MemberId, Refusal, name_members};
use cosigner_engine::custody::cluster_recovery::{Offer, Plan};
use cosigner_net::peer::{RaftCallError, RaftChannels, RaftHandler, Setup, serve};
use futures_util::future::join_all;
use prost::bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::RecoveryError;

/// Asks for a [`Statement`]. A running cosigner does not know this call.
const ASK: &[u8] = b"\"recover_cluster\"";
/// Says that the caller needs no further statement.
const FINISHED: &[u8] = b"\"recover_cluster_finished\"";

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long participants that have found each other wait for the slowest one.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(30);

/// The participants that have not answered, with the reasons.
pub type Missing = BTreeMap<MemberId, String>;

#[derive(Clone, Serialize, Deserialize)]
struct Statement {
    offer: Offer,
    plan_hash: Option<[u8; 32]>,
}

#[derive(Clone)]
struct Exchange {
    me: MemberId,
    channels: RaftChannels,
    own: watch::Sender<Statement>,
    /// The peers that need no further statement.
    finished: watch::Sender<BTreeSet<MemberId>>,
}

impl RaftHandler for Exchange {
    async fn handle(&self, _: MemberId, _: Vec<u8>) -> Vec<u8> {
        Vec::new()
    }

    async fn history(&self, _: Vec<u8>) -> Vec<u8> {
        Vec::new()
    }

    async fn call_peer(&self, from: MemberId, call: Vec<u8>) -> Bytes {
        match call.as_slice() {
            ASK => {
                self.finished.send_if_modified(|finished| finished.remove(&from));
                return serde_json::to_vec(&*self.own.borrow()).unwrap_or_default().into();
            }
            FINISHED => self.finished.send_modify(|finished| finished.extend([from])),
            _ => {}
        }
        Bytes::new()
    }
}

/// Returns the plan once all participants have derived it too.
pub(super) fn agree(
    listener: std::net::TcpListener,
    setup: Arc<Setup>,
    offer: Offer,
    keeps_waiting: impl FnMut(&Missing) -> bool,
) -> Result<Plan, RecoveryError> {
    let exchange = Exchange {
        me: setup.me,
        channels: RaftChannels::new(Arc::clone(&setup)).map_err(RecoveryError::failed)?,
        own: watch::Sender::new(Statement { offer, plan_hash: None }),
        finished: watch::Sender::default(),
    };

    let runtime =
        Builder::new_current_thread().enable_all().build().map_err(RecoveryError::failed)?;
    runtime.block_on(async {
        let listener = TcpListener::from_std(listener).map_err(RecoveryError::failed)?;
        // Nobody receives these events, so a signing link ends at once.
        let (events, _) = mpsc::unbounded_channel();
        tokio::spawn(serve(listener, setup, events, exchange.clone(), std::future::pending()));
        exchange.poll_until_agreed(keeps_waiting).await
    })
}

impl Exchange {
    async fn poll_until_agreed(
        &self,
        mut keeps_waiting: impl FnMut(&Missing) -> bool,
    ) -> Result<Plan, RecoveryError> {
        let mut last_incomplete = Instant::now();
        loop {
            let (statements, missing) = self.poll().await?;
            let peers = statements.iter().map(|(member, it)| (*member, it.offer.clone()));
            let offers = peers.chain([(self.me, self.own.borrow().offer.clone())]).collect();

            let plan = Plan::new(self.me, &offers).transpose();
            let hash = plan.as_ref().and_then(|plan| plan.as_ref().ok()).map(|plan| plan.hash);
            self.own.send_modify(|own| own.plan_hash = hash);

            match plan {
                Some(Ok(_)) if statements.values().any(|peer| peer.plan_hash != hash) => {
                    // A peer may be about to write this plan, so `--wait` does not apply yet.
                    if last_incomplete.elapsed() > COMPLETION_TIMEOUT
                        && !keeps_waiting(&undecided(&statements, hash))
                    {
                        return Err(timed_out(&undecided(&statements, hash)));
                    }
                }
                Some(result) => {
                    self.finish(&statements.into_keys().collect()).await;
                    return Ok(result?);
                }
                None if keeps_waiting(&missing) => last_incomplete = Instant::now(),
                None => return Err(timed_out(&missing)),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks all other members, including those that are said to be destroyed.
    async fn poll(&self) -> Result<(BTreeMap<MemberId, Statement>, Missing), RecoveryError> {
        let others = self.channels.others();
        let answers = join_all(others.iter().map(|member| self.ask(*member))).await;

        let (mut statements, mut missing) = (BTreeMap::new(), Missing::new());
        for (member, answer) in others.into_iter().zip(answers) {
            match (answer?, self.own.borrow().offer.participants.contains(&member)) {
                (Ok(statement), true) => statements.extend([(member, statement)]),
                (Ok(_), false) => return Err(RecoveryError::NotDestroyed(member)),
                (Err(reason), true) => missing.extend([(member, reason.to_string())]),
                (Err(_), false) => {}
            }
        }
        Ok((statements, missing))
    }

    /// The inner error says that the member is offline. The outer one ends the recovery.
    async fn ask(
        &self,
        member: MemberId,
    ) -> Result<Result<Statement, RaftCallError>, RecoveryError> {
        let running = RecoveryError::PeerIsRunning(member);
        match self.channels.call_peer(member, ASK.to_vec(), CALL_TIMEOUT).await {
            Ok(reply) => serde_json::from_slice(&reply).map(Ok).map_err(|_| running),
            Err(error @ (RaftCallError::Unreachable { .. } | RaftCallError::Deadline { .. })) => {
                match self.channels.refusal(member).await {
                    None | Some(Refusal::OtherMember(_)) => Ok(Err(error)),
                    Some(Refusal::FormerThere) => Err(running),
                    Some(_) => Err(RecoveryError::UnknownMachine(member)),
                }
            }
            Err(_) => Err(running),
        }
    }

    /// Keeps answering until these peers have reached their result too.
    async fn finish(&self, peers: &BTreeSet<MemberId>) {
        let notify =
            |peer: &MemberId| self.channels.call_peer(*peer, FINISHED.to_vec(), CALL_TIMEOUT);
        join_all(peers.iter().map(notify)).await;

        let mut finished = self.finished.subscribe();
        // A peer that has failed instead reports that to its own operator.
        let _ = timeout(COMPLETION_TIMEOUT, finished.wait_for(|all| all.is_superset(peers))).await;
    }
}

/// The peers that have not derived the plan with this hash.
fn undecided(statements: &BTreeMap<MemberId, Statement>, hash: Option<[u8; 32]>) -> Missing {
    let others = statements.iter().filter(|(_, peer)| peer.plan_hash != hash);
    others
        .map(|(member, _)| (*member, format!("cosigner {member} cannot reach all participants")))
        .collect()
}

fn timed_out(missing: &Missing) -> RecoveryError {
    RecoveryError::Failed(format!(
        "{} did not take part in time. Run this command on all cosigners at once, with --wait in a \
         script. Pass --destroyed for each member that no longer exists",
        name_members(missing.keys())
    ))
}
