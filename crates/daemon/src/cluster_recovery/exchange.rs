//! Lets the participants of a cluster recovery agree on a plan, over the peer port.
//!
//! Each one polls all other members for their offer, and for the hash of the plan that they have
//! derived. It takes an offer only from a connection that it has dialled itself. A revoked
//! certificate is therefore useless anywhere but at its member's address.
//!
//! A backup knows neither the certificate nor the address of a machine that joined later. That
//! machine therefore [visits](Visit) it, so that both can agree on who is left out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::{CertificatePin, MemberId, Refusal, name_members};
use cosigner_engine::custody::cluster_recovery::{
    Machine, Machines, Offer, Plan, add_visitors, describe_shares, expected_members,
};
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
    identity: Option<CertificatePin>,
}

impl Statement {
    fn machine(&self, is_verified: bool) -> Machine {
        Machine { offer: self.offer.clone(), identity: self.identity, is_verified }
    }
}

/// The call of a machine to a peer that does not know it. Anyone can make this call.
#[derive(Clone, Serialize, Deserialize)]
struct Visit {
    member: MemberId,
    statement: Statement,
    /// Takes the place of [`FINISHED`].
    is_finished: bool,
}

/// What one round of calls has found.
#[derive(Default)]
struct Round {
    /// The statements from the members' own addresses.
    verified: BTreeMap<MemberId, Statement>,
    /// The other participants, with the reasons.
    unanswered: Missing,
    /// The unknown certificates at their addresses.
    unknown: BTreeMap<MemberId, CertificatePin>,
}

#[derive(Clone)]
struct Exchange {
    me: MemberId,
    channels: RaftChannels,
    own: watch::Sender<Statement>,
    visits: watch::Sender<BTreeMap<MemberId, Visit>>,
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
            other => {
                let visit = serde_json::from_slice::<Visit>(other).ok();
                self.visits.send_modify(|all| all.extend(visit.map(|it| (it.member, it))));
            }
        }
        Bytes::new()
    }
}

/// Returns the plan once all peers have derived it too. Only `listening` may accept visitors.
pub(super) fn agree(
    listener: std::net::TcpListener,
    listening: Arc<Setup>,
    dialling: Arc<Setup>,
    offer: Offer,
    keeps_waiting: impl FnMut(&Missing) -> bool,
) -> Result<Plan, RecoveryError> {
    let identity = Some(dialling.identity.pin());
    let exchange = Exchange {
        me: dialling.me,
        channels: RaftChannels::new(dialling).map_err(RecoveryError::failed)?,
        own: watch::Sender::new(Statement { offer, plan_hash: None, identity }),
        visits: watch::Sender::default(),
        finished: watch::Sender::default(),
    };

    let runtime =
        Builder::new_current_thread().enable_all().build().map_err(RecoveryError::failed)?;
    runtime.block_on(async {
        let listener = TcpListener::from_std(listener).map_err(RecoveryError::failed)?;
        // Nobody receives these events, so a signing link ends at once.
        let (events, _) = mpsc::unbounded_channel();
        tokio::spawn(serve(listener, listening, events, exchange.clone(), std::future::pending()));
        exchange.poll_until_agreed(keeps_waiting).await
    })
}

impl Exchange {
    async fn poll_until_agreed(
        &self,
        mut keeps_waiting: impl FnMut(&Missing) -> bool,
    ) -> Result<Plan, RecoveryError> {
        let (mut last_incomplete, mut ever_heard) = (Instant::now(), BTreeSet::new());
        loop {
            let round = self.poll().await?;
            let (machines, visitors) = self.machines(&round);
            ever_heard.extend(machines.keys().copied());

            let plan = Plan::new(self.me, &machines).transpose();
            let hash = plan.as_ref().and_then(|plan| plan.as_ref().ok()).map(|plan| plan.hash);
            self.own.send_modify(|own| own.plan_hash = hash);
            self.visit(&round, false).await;

            // A machine that is left out must agree too, so that it joins no second recovery.
            let undecided = undecided(round.verified.iter().chain(&visitors), hash);
            match plan {
                Some(Ok(_)) if !undecided.is_empty() => {
                    // A peer may be about to write this plan, so `--wait` does not apply yet.
                    if last_incomplete.elapsed() > COMPLETION_TIMEOUT && !keeps_waiting(&undecided)
                    {
                        return Err(round.timed_out(undecided.into_keys().collect()));
                    }
                }
                Some(result) => {
                    self.finish(&round, &visitors).await;
                    return result
                        .map_err(|error| RecoveryError::Plan(error, describe_shares(&machines)));
                }
                None if keeps_waiting(&round.missing(&machines)) => {
                    last_incomplete = Instant::now();
                }
                None => {
                    // A peer that has just given up on the same members is not the cause.
                    let missing = BTreeSet::from_iter(round.missing(&machines).into_keys());
                    let absent = &missing - &ever_heard;
                    return Err(round.timed_out(if absent.is_empty() { missing } else { absent }));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks all other members, including those that are said to be destroyed.
    async fn poll(&self) -> Result<Round, RecoveryError> {
        let others = self.channels.others();
        let answers = join_all(others.iter().map(|member| self.ask(*member))).await;

        let mut round = Round::default();
        for (member, answer) in others.into_iter().zip(answers) {
            match (answer?, self.own.borrow().offer.participants.contains(&member)) {
                (Ok(statement), true) => round.verified.extend([(member, statement)]),
                (Ok(_), false) => return Err(RecoveryError::NotDestroyed(member)),
                (Err((error, unknown)), true) => {
                    round.unanswered.insert(member, error.to_string());
                    round.unknown.extend(unknown.map(|found| (member, found)));
                }
                (Err((_, Some(_))), false) => return Err(RecoveryError::UnknownMachine(member)),
                (Err((_, None)), false) => {}
            }
        }
        Ok(round)
    }

    /// The inner error says that the member is offline, or that a machine with this unknown
    /// certificate is at its address. The outer one ends the recovery.
    async fn ask(
        &self,
        member: MemberId,
    ) -> Result<Result<Statement, (RaftCallError, Option<CertificatePin>)>, RecoveryError> {
        let running = RecoveryError::PeerIsRunning(member);
        match self.channels.call_peer(member, ASK.to_vec(), CALL_TIMEOUT).await {
            Ok(reply) => serde_json::from_slice(&reply).map(Ok).map_err(|_| running),
            Err(error @ (RaftCallError::Unreachable { .. } | RaftCallError::Deadline { .. })) => {
                match self.channels.refusal(member).await {
                    None | Some(Refusal::OtherMember(_)) => Ok(Err((error, None))),
                    Some(Refusal::UnknownHere(found)) => Ok(Err((error, Some(found)))),
                    Some(Refusal::FormerThere) => Err(running),
                    Some(_) => Err(RecoveryError::UnknownMachine(member)),
                }
            }
            Err(_) => Err(running),
        }
    }

    /// All machines that count. Also returns the statements of the visitors among them.
    fn machines(&self, round: &Round) -> (Machines, BTreeMap<MemberId, Statement>) {
        let verified = round.verified.iter().map(|(member, it)| (*member, it.machine(true)));
        let mut machines: Machines =
            verified.chain([(self.me, self.own.borrow().machine(true))]).collect();

        // A visitor cannot speak for another machine that is running at the member's address.
        let mut visitors = BTreeMap::new();
        for Visit { member, statement, .. } in self.visits.borrow().values() {
            if round.unknown.get(member).is_none_or(|found| statement.identity == Some(*found)) {
                visitors.insert(*member, statement.clone());
            }
        }
        add_visitors(
            &mut machines,
            visitors.iter().map(|(id, it)| (*id, it.machine(false))).collect(),
        );
        visitors.retain(|member, _| machines.get(member).is_some_and(|it| !it.is_verified));
        (machines, visitors)
    }

    fn is_known_to(&self, peer: &Statement) -> bool {
        peer.machine(true).knows((&self.me, &self.own.borrow().machine(true)))
    }

    /// Sends this cosigner's statement to the peers that cannot ask for it.
    async fn visit(&self, round: &Round, is_finished: bool) {
        let visit = Visit { member: self.me, statement: self.own.borrow().clone(), is_finished };
        let call = serde_json::to_vec(&visit).unwrap_or_default();
        let hosts = round.verified.iter().filter(|(_, peer)| !self.is_known_to(peer));
        join_all(hosts.map(|(host, _)| self.channels.call_peer(*host, call.clone(), CALL_TIMEOUT)))
            .await;
    }

    /// Keeps answering until the peers and these visitors have reached their result too.
    async fn finish(&self, round: &Round, visitors: &BTreeMap<MemberId, Statement>) {
        let peers = round.verified.iter().filter(|(_, peer)| self.is_known_to(peer));
        let peers = BTreeSet::from_iter(peers.map(|(member, _)| *member));
        let notify =
            |peer: &MemberId| self.channels.call_peer(*peer, FINISHED.to_vec(), CALL_TIMEOUT);
        join_all(peers.iter().map(notify)).await;
        self.visit(round, true).await;

        let is_over = |visit: &Visit| visit.is_finished || !visitors.contains_key(&visit.member);
        let all_finished = async {
            let _ = self.finished.subscribe().wait_for(|all| all.is_superset(&peers)).await;
            let _ = self.visits.subscribe().wait_for(|all| all.values().all(is_over)).await;
        };
        // A peer that has failed instead reports that to its own operator.
        let _ = timeout(COMPLETION_TIMEOUT, all_finished).await;
    }
}

impl Round {
    fn missing(&self, machines: &Machines) -> Missing {
        let with_reason = |member| {
            let reason = self.unanswered.get(&member).map(String::as_str);
            (member, reason.unwrap_or("another cosigner's cluster.toml lists it").to_owned())
        };
        let missing =
            expected_members(machines).into_iter().filter(|it| !machines.contains_key(it));
        missing.map(with_reason).collect()
    }

    fn timed_out(&self, missing: BTreeSet<MemberId>) -> RecoveryError {
        if let Some(member) = missing.iter().find(|member| self.unknown.contains_key(member)) {
            return RecoveryError::UnknownMachine(*member);
        }
        RecoveryError::Failed(format!(
            "{} did not take part in time. Run this command on all cosigners at once, with --wait \
             in a script. If a member has neither a disk nor a backup, pass --destroyed with its ID \
             on each cosigner whose cluster.toml lists it",
            name_members(&missing)
        ))
    }
}

/// The peers that have not derived the plan with this hash.
fn undecided<'s>(
    statements: impl Iterator<Item = (&'s MemberId, &'s Statement)>,
    hash: Option<[u8; 32]>,
) -> Missing {
    let others = statements.filter(|(_, peer)| peer.plan_hash != hash);
    others
        .map(|(member, _)| (*member, format!("cosigner {member} cannot reach all participants")))
        .collect()
}
