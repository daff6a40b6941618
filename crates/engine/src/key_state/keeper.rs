//! Holds the local operator's approvals, and acts on them together with the peers' keepers.
//!
//! A keeper never relies on what one peer says about the others. Before it changes a key, it asks
//! the share holders for their approvals itself. Approvals are kept only in memory.

mod activation;
mod cutover_watch;
mod first_uses;
mod missed;
mod proposals;
mod removal;
mod rename;
mod reports;
mod suspension;
mod withdrawal;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, KeyId, MemberId, PublicKey, Threshold};
use cosigner_core::watermark::{KeyUse, Record};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::sync::{Mutex as AsyncMutex, Notify, OnceCell, Semaphore, watch};

use super::Host;
use super::calls::{
    ApplyProposal, ApplyRename, OpenProposals, OpenRenames, RemoveHere, ReportActivation,
    ReportKey, ReportRename, ResumeKey, StoreFirstUse,
};
use crate::call;
use crate::call::{Call, CallError, Channel, Incoming, PeerCall};
use crate::custody::{Action, ApprovedStates, ChainApprovals, Completions, RenameApprovals};
use crate::log::info;
use crate::signing::ChainSnapshot;
pub use activation::{Activation, ActivationProgress};
pub use cutover_watch::CutoverRpc;
use cutover_watch::CutoverWatch;
pub use missed::KeeperHandoff;
pub use suspension::KeyReports;
pub use withdrawal::Withdrawal;

/// Limits the calls for which a peer makes further calls. They could otherwise take all of its
/// slots for calls, and wait for each other.
const MAX_NESTED_CALLS: usize = 4;

pub struct KeyKeeper {
    pub(super) me: MemberId,
    pub(super) host: Box<dyn Host>,
    keys: BTreeMap<ChainId, PublicKey>,
    inactive_at_start: BTreeSet<ChainId>,

    /// Locked until an activation has been sent to the engine. A withdrawal therefore either
    /// prevents the activation or sees it.
    activations: AsyncMutex<ApprovedStates>,
    /// A copy of the unused ones, which the status reads without waiting for that lock.
    open_activations: Mutex<Vec<Action>>,
    activation_approved: Notify,
    /// A search holds the lock of its chain's watch, but not of the map.
    watches: Mutex<BTreeMap<ChainId, CutoverWatch>>,
    not_dialled: watch::Sender<BTreeSet<ChainId>>,

    proposals: Mutex<ChainApprovals>,
    renames: Mutex<RenameApprovals>,
    completions: Mutex<Completions>,
    /// The highest [`Requester::number`](super::Requester::number) of a withdrawal.
    withdrawn_by: AtomicU64,
    /// Has a receiver for each running command. A withdrawal waits until all have dropped theirs.
    running: Mutex<watch::Sender<()>>,

    /// Held from collecting approvals until the engine has the command, so that an earlier proposal
    /// cannot overtake a later one. Edits of `cosigner.toml` hold it too.
    applying: AsyncMutex<()>,
    catching_up: AsyncMutex<()>,
    nested_calls: Semaphore,
    imported_first_uses: OnceCell<()>,
}

impl KeyKeeper {
    /// `chains` has the key and the record of each served chain. The caller must spawn
    /// [`Self::run`].
    pub fn new<'c>(
        me: MemberId,
        host: Box<dyn Host>,
        chains: impl IntoIterator<Item = (&'c ChainId, &'c PublicKey, Option<&'c Record>)>,
    ) -> Self {
        let mut keys = BTreeMap::new();
        let mut inactive_at_start = BTreeSet::new();
        let mut not_dialled = BTreeSet::new();
        let mut completions = Completions::default();
        completions.observe_peers(BTreeSet::new(), &host.peers(), host.now());
        for (chain, key, record) in chains {
            keys.insert(chain.clone(), key.clone());
            if let Some(record) = record {
                completions.observe(chain, record.state(), host.now());
            }
            if record.is_some_and(|record| !record.state().is_active()) {
                inactive_at_start.insert(chain.clone());
            }
            if record.is_some_and(|record| !record.state().permits(KeyUse::Dial)) {
                info!(%chain,
                    "the key is staged: not connecting to the chain's nodes until `cosigner \
                     begin` activates it");
                not_dialled.insert(chain.clone());
            }
        }

        Self {
            me,
            host,
            keys,
            inactive_at_start,
            activations: AsyncMutex::default(),
            open_activations: Mutex::default(),
            activation_approved: Notify::new(),
            watches: Mutex::default(),
            not_dialled: watch::Sender::new(not_dialled),
            proposals: Mutex::default(),
            renames: Mutex::default(),
            completions: Mutex::new(completions),
            withdrawn_by: AtomicU64::new(0),
            running: Mutex::default(),
            applying: AsyncMutex::default(),
            catching_up: AsyncMutex::default(),
            nested_calls: Semaphore::new(MAX_NESTED_CALLS),
            imported_first_uses: OnceCell::new(),
        }
    }

    /// The chains whose nodes are not dialled yet, because a node could accept this cosigner in
    /// place of the old signer.
    pub fn not_dialled(&self) -> watch::Receiver<BTreeSet<ChainId>> {
        self.not_dialled.subscribe()
    }

    /// This cosigner's approvals that are waiting for other operators.
    pub fn open_approvals(&self) -> Vec<Action> {
        let now = self.host.now();
        let mut all = lock(&self.open_activations).clone();
        all.extend(lock(&self.proposals).open(now).into_iter().map(Action::Chain));
        all.extend(lock(&self.renames).open(now).into_iter().map(Action::Rename));
        all
    }

    /// Answers a peer. Returns `None` if the call is for another component.
    pub async fn answer(&self, call: Incoming<'_>) -> Option<Result<Value, CallError>> {
        let now = self.host.now();
        Some(match call.tag(&[]).as_str() {
            ReportActivation::TAG => {
                reply(call, |ReportActivation(chain)| self.own_reply(chain)).await
            }
            ReportKey::TAG => {
                reply(call, |ReportKey(chain)| async move {
                    self.report(&chain).await.ok_or(CallError::NotReady)
                })
                .await
            }
            StoreFirstUse::TAG => reply(call, |call| self.store_first_use(call)).await,
            ResumeKey::TAG => reply(call, |call| self.lift_suspension(call)).await,

            OpenProposals::TAG => {
                reply(call, |OpenProposals| async { Ok(lock(&self.proposals).open(now)) }).await
            }
            ApplyProposal::TAG => {
                reply(
                    call,
                    |call: ApplyProposal| async move { Ok(self.apply(&call).await.is_ok()) },
                )
                .await
            }
            RemoveHere::TAG => reply(call, |call| self.remove_for_peer(call)).await,

            OpenRenames::TAG => {
                reply(call, |OpenRenames| async { Ok(lock(&self.renames).open(now)) }).await
            }
            ReportRename::TAG => {
                reply(call, |ReportRename(rename)| async move {
                    Ok(self.rename_report(&rename).await?.0)
                })
                .await
            }
            ApplyRename::TAG => reply(call, |call| self.rename_for_peer(call)).await,
            _ => return None,
        })
    }

    /// Returns the served chains, and notes their changes of state. Fails unless the disk is proven
    /// to be current (I8).
    pub(super) async fn chains(&self) -> Result<BTreeMap<ChainId, ChainSnapshot>, CallError> {
        let snapshot = self.host.snapshot().await?;
        if snapshot.recovery.is_some() {
            return Err(CallError::rejected(
                "this cosigner is still in state recovery. Run `cosigner status` to see which \
                 cosigners it is waiting for",
            ));
        }

        let (mut completions, now) = (lock(&self.completions), self.host.now());
        for (chain, own) in &snapshot.chains {
            if let Some(record) = &own.record {
                completions.observe(chain, record.state(), now);
            }
        }
        completions.observe_peers(
            snapshot.reachable.into_keys().collect(),
            &self.host.peers(),
            now,
        );
        drop(completions);
        Ok(snapshot.chains)
    }

    async fn chain(&self, chain: &ChainId) -> Result<ChainSnapshot, CallError> {
        self.chains().await?.remove(chain).ok_or_else(|| not_served(chain))
    }

    pub(super) async fn record(&self, chain: &ChainId) -> Result<Record, CallError> {
        self.chain(chain).await?.record.ok_or(CallError::NotReady)
    }

    pub(super) async fn public_key(&self, chain: &ChainId) -> Option<PublicKey> {
        match self.keys.get(chain) {
            Some(key) => Some(key.clone()),
            None => Some(self.host.exported_key(chain).await?.public_key),
        }
    }

    fn key_id(&self, chain: &ChainId) -> Option<KeyId> {
        self.keys.get(chain).map(PublicKey::id)
    }

    pub(super) fn elapsed(&self, since: Instant) -> Duration {
        self.host.now().saturating_duration_since(since)
    }

    async fn ask<C: PeerCall>(&self, to: MemberId, call: &C) -> Result<C::Reply, CallError> {
        let call = serde_json::to_value(call::encode(call)).map_err(CallError::failed)?;
        call::decode_reply::<C>(&self.host.call(to, call, C::TIMEOUT).await?)
    }

    /// Calls these members concurrently, except this cosigner.
    async fn ask_each<C: PeerCall>(
        &self,
        members: Vec<MemberId>,
        call: &C,
    ) -> Vec<(MemberId, Result<C::Reply, CallError>)> {
        let others = members.into_iter().filter(|member| *member != self.me);
        join_all(others.map(|member| async move { (member, self.ask(member, call).await) })).await
    }

    /// Like [`Self::ask_each`], but keeps only the members that reply.
    async fn ask_all<C: PeerCall>(
        &self,
        members: impl IntoIterator<Item = MemberId>,
        call: &C,
    ) -> BTreeMap<MemberId, C::Reply> {
        let results = self.ask_each(Vec::from_iter(members), call).await;
        results.into_iter().filter_map(|(member, reply)| Some((member, reply.ok()?))).collect()
    }
}

async fn reply<C: Call, F: Future<Output = Result<C::Reply, CallError>>>(
    call: Incoming<'_>,
    answer: impl FnOnce(C) -> F,
) -> Result<Value, CallError> {
    let reply = answer(call.parse()?).await;
    serde_json::to_value(Channel::Peer.encode::<C>(&reply)).map_err(CallError::failed)
}

/// Returns `None` if `work` takes longer than `limit`.
async fn within<T>(host: &dyn Host, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = host.sleep(limit) => None,
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_inactive(chain: &ChainSnapshot) -> bool {
    chain.record.as_ref().is_some_and(|record| !record.state().is_active())
}

/// The threshold. If it is unknown, no number of approvals is enough.
fn required_approvals(chain: &ChainSnapshot) -> u16 {
    chain.threshold.map_or(u16::MAX, Threshold::t)
}

pub fn not_served(chain: &ChainId) -> CallError {
    CallError::Rejected(format!("this cosigner does not serve chain {chain}"))
}
