//! One cosigner's side of a [run](crate::custody): it answers calls, and checks every step itself.
//!
//! The leader of a run is not trusted. Before a cosigner stores, activates or wipes shares, it
//! checks its own operator's approval or asks the other holders directly, as the step requires. The
//! rules are described in the parent module, and `lead` contains the leader's side.
//!
//! A cosigner first stores the new generation of shares, then activates it, and then wipes the
//! earlier ones. After a change of holders, it also settles: it raises its watermark to cover
//! everything that the retired shares signed.
//!
//! Invariants I1 and I8 are defined in `docs/internals/design.md`.

mod adopt;
mod lead;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cosigner_core::frost::dkg::DkgError;
use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{ChainId, Cluster, ClusterKey, MemberId};
use cosigner_core::watermark::Record;
use cosigner_core::wipe::with_wiped_stack;
use futures_util::future::join_all;

use super::adopt::{ImportExtras, PendingShard, SigningHistory};
use super::call::{Call, CallReply, Generation, Holding, Proposal, SplitKey};
use super::ceremony::Ceremony;
use super::error::CustodyError;
use super::holders::{Holders, ReshareRequest};
use super::secret::Bytes;
use crate::call::CallError;
use crate::wire_text::Refusal;

/// The connections to the other cosigners.
pub trait Peers: Send + Sync {
    /// Calls a peer. The error says why there is no answer.
    fn call(
        &self,
        to: MemberId,
        call: &Call,
    ) -> impl Future<Output = Result<CallReply, CallError>> + Send;
}

/// This cosigner's storage for shares and watermarks. Errors are messages for the operator that say
/// what is wrong and what to do.
pub trait ShareStore: Send + Sync {
    /// Reads the local state of a chain's key.
    fn local_state(
        &self,
        chain: &ChainId,
    ) -> impl Future<Output = Result<LocalKeyState, CallError>> + Send;

    /// Returns the share that has this verifying share, from any generation that is held.
    fn share(
        &self,
        chain: &ChainId,
        public: Bytes,
    ) -> impl Future<Output = Result<KeyShare, CallError>> + Send;

    /// Stores an additional generation. On return, it is durable and this cosigner signs with it on
    /// request. For a key that is new here, the watermark is created first. Only an imported
    /// key has a `past`.
    fn hold(
        &self,
        key: ClusterKey,
        share: KeyShare,
        past: Option<SigningHistory>,
    ) -> impl Future<Output = Result<Generation, CallError>> + Send;

    /// Activates a generation in version `serial` of the member list. It never activates a
    /// generation earlier than the active one. Returns what the operator still has to do, if
    /// anything.
    fn activate(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> impl Future<Output = Result<Option<String>, CallError>> + Send;

    /// Wipes all generations before `generation`, which must be the active one. Returns what the
    /// operator still has to do, if anything.
    fn forget(
        &self,
        chain: &ChainId,
        generation: Generation,
    ) -> impl Future<Output = Result<Option<String>, CallError>> + Send;

    /// This cosigner's encoded watermark record, if there is one.
    fn marks(
        &self,
        chain: &ChainId,
    ) -> impl Future<Output = Result<Option<Bytes>, CallError>> + Send;

    /// The watermark record of a key that is held, even if it is not in the member list yet.
    fn record(
        &self,
        key: &ClusterKey,
    ) -> impl Future<Output = Result<Option<Record>, CallError>> + Send;

    /// Merges the peers' watermark records, and stops signing with generations before
    /// `min_generation`. Both are durable on return.
    fn merge_watermarks(
        &self,
        chain: &ChainId,
        records: Vec<Bytes>,
        min_generation: u32,
    ) -> impl Future<Output = Result<(), CallError>> + Send;

    /// Records that this cosigner knows everything that was signed with the previous holders'
    /// shares.
    fn settle(&self, chain: &ChainId) -> impl Future<Output = Result<(), CallError>> + Send;

    /// Keeps the settings and the last signature that came with an imported key in memory, until
    /// the key is stored.
    fn keep(&self, chain: &ChainId, public_key: Bytes, extras: ImportExtras);

    /// Creates the watermark of a whole key, then adds the key to the member list. Returns what the
    /// operator still has to do, if anything.
    fn list_whole(
        &self,
        key: ClusterKey,
        past: SigningHistory,
    ) -> impl Future<Output = Result<Option<String>, CallError>> + Send;

    /// The chain's settings that peers may copy, as lines of `cosigner.toml`.
    fn settings(&self, chain: &ChainId) -> impl Future<Output = Result<String, CallError>> + Send;

    /// Copies a peer's settings if the chain is new here. Returns what the operator still has to do,
    /// if anything.
    fn take_settings(
        &self,
        chain: &ChainId,
        settings: String,
    ) -> impl Future<Output = Result<Option<String>, CallError>> + Send;
}

/// The state of one chain's key on this cosigner.
pub struct LocalKeyState {
    pub cluster: Cluster,
    /// The active generation, with which this cosigner coordinates signing.
    pub active: Option<Generation>,
    /// The generations with which it signs on request, and their public data.
    pub held: BTreeMap<Generation, ClusterKey>,
    /// Whether it knows everything that was signed with the previous holders' shares.
    pub is_settled: bool,
    /// Whether its disk is proven to be current (I8).
    pub is_proven: bool,
    /// It refuses to sign with generations before this number.
    pub min_generation: u32,
    /// Whether this process signs for the chain, or will once its operator has set a required `rpc`.
    pub serves: bool,
    pub lacks_required_rpc: bool,
}

/// A cosigner as a participant in runs, and as their leader.
pub struct Member<P, V> {
    me: MemberId,
    peers: P,
    share_store: V,
    /// The latest run in which this cosigner takes part.
    ceremony: Mutex<Option<Ceremony>>,
    /// Imported shards that are waiting for those of the peers. They are kept only in memory,
    /// because their files still exist.
    shards: Mutex<BTreeMap<ChainId, PendingShard>>,
    /// The reshares that the local operator has approved.
    approvals: Mutex<BTreeMap<ChainId, ApprovedReshare>>,
}

#[derive(Clone, Default)]
struct ApprovedReshare {
    request: ReshareRequest,
    /// The members to be removed that did not answer when the operator approved the request.
    lost: BTreeSet<MemberId>,
}

/// The length of a run's random ID.
const RUN_ID_BYTES: usize = 16;

/// No cosigner plausibly lags its peers by more share generations or member list versions.
const MAX_VERSION_LAG: u32 = 10_000;

impl<P: Peers, V: ShareStore> Member<P, V> {
    pub fn new(me: MemberId, peers: P, share_store: V) -> Self {
        Self {
            me,
            peers,
            share_store,
            ceremony: Mutex::new(None),
            shards: Mutex::default(),
            approvals: Mutex::default(),
        }
    }

    /// Call this when the members change, because an approval may name a member ID that now belongs
    /// to another cosigner.
    pub fn clear_approvals(&self) {
        lock(&self.approvals).clear();
    }

    /// The chains for which the local operator wants other holders or another threshold.
    pub fn approved_reshares(&self) -> Vec<ChainId> {
        let approvals = lock(&self.approvals);
        let changing =
            approvals.iter().filter(|(_, approval)| approval.request != ReshareRequest::default());
        changing.map(|(chain, _)| chain.clone()).collect()
    }

    pub const fn share_store(&self) -> &V {
        &self.share_store
    }

    /// Handles a call from a peer or from this cosigner itself. Errors become refusals.
    pub async fn answer(&self, from: MemberId, call: Call) -> CallReply {
        let result = match call {
            Call::Look { chain } => self.holding(&chain).await.map(CallReply::Holds),
            Call::Shard { chain } => Ok(CallReply::Shard(self.public_shard(&chain))),
            Call::ListWhole { chain } => self.list_whole(&chain).await.map(done_reply),
            Call::Deal(proposal) => self.deal(&proposal).await.map(CallReply::Dealt),
            Call::Agree { run, dealings } => self
                .with_ceremony(&run, |ceremony| ceremony.dealings.agree(&dealings))
                .map(CallReply::Agreed),
            Call::Store { run } => self.store(&run).await.map(CallReply::Stored),
            Call::Part { run, transcript } => self
                .with_ceremony(&run, |ceremony| ceremony.dealings.part(from, &transcript))
                .map(CallReply::Part),
            Call::Use { chain, generation, serial, key } => {
                self.activate(&chain, generation, serial, key).await.map(done_reply)
            }
            Call::Marks { chain } => self.marks(&chain).await.map(CallReply::Marks),
            Call::Settle { chain, generation } => {
                self.settle(&chain, generation).await.map(|()| CallReply::Done)
            }
            Call::Forget { chain, generation } => {
                self.forget(&chain, generation).await.map(done_reply)
            }
            Call::TellSettings { chain } => self
                .share_store
                .settings(&chain)
                .await
                .map(CallReply::Settings)
                .map_err(CustodyError::ShareStore),
            Call::Settings { chain, lines } => self
                .share_store
                .take_settings(&chain, lines)
                .await
                .map(done_reply)
                .map_err(CustodyError::ShareStore),
        };

        result.unwrap_or_else(|error| CallReply::Refused(error.to_string()))
    }

    async fn holding(&self, chain: &ChainId) -> Result<Holding, CustodyError> {
        let local = self.local_state(chain).await?;
        Ok(Holding {
            serial: local.cluster.serial(),
            list: local.cluster.hash_excluding(chain),
            active: local.active,
            held: local.held.into_keys().collect(),
            is_settled: local.is_settled,
            is_proven: local.is_proven,
            min_generation: local.min_generation,
            serves: local.serves && !local.lacks_required_rpc,
        })
    }

    async fn marks(&self, chain: &ChainId) -> Result<Option<Bytes>, CustodyError> {
        // A rolled-back disk has forgotten the signatures that the peers need to learn.
        self.check_proven(&self.local_state(chain).await?)?;
        self.share_store.marks(chain).await.map_err(CustodyError::ShareStore)
    }

    async fn local_state(&self, chain: &ChainId) -> Result<LocalKeyState, CustodyError> {
        self.share_store.local_state(chain).await.map_err(CustodyError::ShareStore)
    }

    /// Checks a proposal and joins its run. Returns this cosigner's dealing if it is a dealer.
    async fn deal(&self, proposal: &Proposal) -> Result<Option<Bytes>, CustodyError> {
        let chain = proposal.chain.clone();
        // Check the shard even if this cosigner is not a dealer, because its last signature counts.
        proposal.shards.as_ref().map(|shards| self.own_shard(&chain, shards)).transpose()?;

        let local = self.local_state(&chain).await?;
        if local.cluster.hash_excluding(&chain) != proposal.list {
            return Err(CustodyError::DifferentLists(vec![self.me]));
        }
        if proposal.run.0.len() != RUN_ID_BYTES {
            return Err(CustodyError::NoSuchRun);
        }

        let newest = local.held.keys().next_back().copied().max(local.active);
        let newest = newest.map_or(0, |newest| newest.number);
        if proposal.generation <= newest {
            return Err(CustodyError::HasNewerShares);
        }
        if proposal.generation > newest.saturating_add(MAX_VERSION_LAG) {
            return Err(CustodyError::Implausible);
        }

        self.check_approved(&local, &chain, proposal)?;
        local.check_not_retired(&chain, proposal)?;

        let is_dealer = |dealers: &BTreeMap<MemberId, Bytes>| dealers.contains_key(&self.me);
        let share = if proposal.dealers.as_ref().is_some_and(is_dealer) {
            Some(self.share_to_deal(&chain, proposal).await?)
        } else {
            None
        };

        let ceremony = Ceremony::new(self.me, &local.cluster, proposal, share.as_ref())?;
        let dealing = ceremony.dealings.own();
        *lock(&self.ceremony) = Some(ceremony);
        Ok(dealing)
    }

    /// Records that the local operator wants different holders or a different threshold.
    ///
    /// Returns the request with an explicit threshold if the holders change, because the default
    /// would resolve differently in the middle of the change.
    pub async fn approve_reshare(
        &self,
        chain: &ChainId,
        request: &ReshareRequest,
    ) -> Result<ReshareRequest, CustodyError> {
        let local = self.local_state(chain).await?;
        let mut request = request.clone();

        let previous_request =
            lock(&self.approvals).get(chain).map(|approval| approval.request.clone());
        let changes_holders = request.changes_holders();
        let is_same = |earlier: &ReshareRequest| {
            changes_holders && earlier.add == request.add && earlier.remove == request.remove
        };
        // A repeated command without a threshold keeps the one from its first approval.
        if let Some(previous_request) = previous_request.filter(is_same) {
            request.threshold = request.threshold.or(previous_request.threshold);
        }

        let current = local.cluster.keys().get(chain).and_then(Holders::from_key);
        if changes_holders && let Some(current) = current {
            request.threshold = Some(current.wanted(&local.cluster, &request)?.threshold.t());
        }

        let call = Call::Look { chain: chain.clone() };
        let replies = self.ask_others(request.remove.iter().copied(), &call).await;
        let offline = replies.into_iter().filter(|(_, reply)| reply.is_err());
        let offline = offline.map(|(member, _)| member).collect();

        lock(&self.approvals)
            .insert(chain.clone(), ApprovedReshare { request: request.clone(), lost: offline });
        Ok(request)
    }

    /// Checks a proposal against the local operator's approval. The threshold and the set of
    /// holders protect the key from malicious or compromised cosigners, so no peer may change them.
    fn check_approved(
        &self,
        local: &LocalKeyState,
        chain: &ChainId,
        proposal: &Proposal,
    ) -> Result<(), CustodyError> {
        let proposed = Holders::from_proposal(proposal)?;
        let cluster_key = local.cluster.keys().get(chain);
        let Some(current) = cluster_key.and_then(Holders::from_key) else {
            return local.check_covers_all_signers(&proposed);
        };

        let ApprovedReshare { request: approved, .. } =
            lock(&self.approvals).get(chain).cloned().unwrap_or_default();
        let wanted = current.wanted(&local.cluster, &approved)?;
        if !proposed.may_follow(&current, &wanted) {
            return Err(CustodyError::NotApproved);
        }

        // The holders or the threshold may change only on a disk that is proven to be current, and
        // once the previous run is settled and its earlier shares are wiped.
        let has_earlier = local.held.keys().any(|held| Some(*held) < local.active);
        let is_ready = local.is_proven && local.is_settled && !has_earlier;
        if proposed != current && !is_ready {
            return Err(CustodyError::Unsettled(vec![self.me]));
        }
        Ok(())
    }

    /// This cosigner's share of the existing key, or its shard of an imported key.
    async fn share_to_deal(
        &self,
        chain: &ChainId,
        proposal: &Proposal,
    ) -> Result<KeyShare, CustodyError> {
        match &proposal.shards {
            Some(shards) => self.own_shard(chain, shards),
            None => {
                let dealers = proposal.dealers.as_ref();
                let public = dealers.and_then(|dealers| dealers.get(&self.me)).cloned();
                let public = public.ok_or(DkgError::NotADealer(self.me))?;
                self.share_store.share(chain, public).await.map_err(CustodyError::ShareStore)
            }
        }
    }

    /// Applies `action` to the current ceremony if it belongs to `run`.
    fn with_ceremony<T>(
        &self,
        run: &Bytes,
        action: impl FnOnce(&mut Ceremony) -> Result<T, CustodyError>,
    ) -> Result<T, CustodyError> {
        let mut newest = lock(&self.ceremony);
        let ceremony = newest.as_mut().filter(|ceremony| ceremony.run == *run);
        let ceremony = ceremony.ok_or(CustodyError::NoSuchRun)?;
        with_wiped_stack(|| action(ceremony))
    }

    /// Checks that this cosigner may store a share for `holders`. If the holders change or the
    /// threshold falls, the peers must know everything that was signed with retired shares. A
    /// cosigner that has no share yet also merges the current holders' watermarks.
    async fn check_settled(&self, chain: &ChainId, holders: &Holders) -> Result<(), CustodyError> {
        let local = self.local_state(chain).await?;
        let Some(current) = local.cluster.keys().get(chain).and_then(Holders::from_key) else {
            return Ok(());
        };

        let holders_differ = current.members != holders.members;
        if !holders_differ && holders.threshold.t() >= current.threshold.t() {
            if holders.members.contains(&self.me) && local.held.is_empty() {
                // This machine replaces a lost one. The chain may have been handed over since the
                // machine started.
                return self.merge_watermarks(chain, &current.members, local.min_generation).await;
            }
            return Ok(());
        }

        // A lower threshold needs only settled peers. For other holders, each peer must also have a
        // proven disk, the same active generation, and no earlier shares.
        let is_settled = |holding: &Holding| {
            let has_earlier = holding.held.iter().any(|held| Some(*held) < local.active);
            let is_current = holding.active == local.active && !has_earlier;
            holding.is_settled && (!holders_differ || (holding.is_proven && is_current))
        };
        let unsettled = self.failing_peers(chain, &holders.members, is_settled).await;
        if !unsettled.is_empty() {
            return Err(CustodyError::Unsettled(unsettled));
        }

        if !holders_differ || current.members.contains(&self.me) {
            return Ok(());
        }
        let min_generation = local.active.map_or(0, |generation| generation.number);
        self.merge_watermarks(chain, &current.members, min_generation).await
    }

    /// Merges the watermarks of these cosigners. All of them must answer.
    async fn merge_watermarks(
        &self,
        chain: &ChainId,
        members: &BTreeSet<MemberId>,
        min_generation: u32,
    ) -> Result<(), CustodyError> {
        let call = Call::Marks { chain: chain.clone() };
        let replies = self.ask_others(members.iter().copied(), &call).await;
        let records = answers_of_all(replies, |reply| match reply {
            CallReply::Marks(record) => Ok(record),
            other => Err(other),
        })?;

        let records = records.into_values().flatten().collect();
        self.share_store
            .merge_watermarks(chain, records, min_generation)
            .await
            .map_err(CustodyError::ShareStore)
    }

    /// Fetches this cosigner's part from every dealer, and stores the sum as its share.
    async fn store(&self, run: &Bytes) -> Result<Generation, CustodyError> {
        let (transcript, dealers) =
            self.with_ceremony(run, |ceremony| ceremony.dealings.agreed())?;
        let call = Call::Part { run: run.clone(), transcript: transcript.clone() };
        let replies = self.ask_others(dealers.iter().copied(), &call).await;
        let mut parts = answers_of_all(replies, |reply| match reply {
            CallReply::Part(part) => Ok(part),
            other => Err(other),
        })?;

        let (chain, holders) = self.with_ceremony(run, |ceremony| {
            Ok((ceremony.chain.clone(), ceremony.holders.clone()))
        })?;
        self.check_settled(&chain, &holders).await?;

        let (past, (key, share)) = self.with_ceremony(run, |ceremony| {
            if dealers.contains(&self.me) {
                parts.insert(self.me, ceremony.dealings.part(self.me, &transcript)?);
            }
            Ok((ceremony.past, ceremony.dealings.finish(&parts)?))
        })?;
        self.share_store.hold(key, share, past).await.map_err(CustodyError::ShareStore)
    }

    /// Activates a generation, but only if all its holders hold it, and never an earlier one.
    async fn activate(
        &self,
        chain: &ChainId,
        generation: Generation,
        serial: u64,
        key: SplitKey,
    ) -> Result<Option<String>, CustodyError> {
        let local = self.local_state(chain).await?;
        if serial > local.cluster.serial().saturating_add(MAX_VERSION_LAG.into()) {
            return Err(CustodyError::Implausible);
        }

        let serial = serial.max(local.cluster.serial());
        if (local.active, local.cluster.serial()) == (Some(generation), serial) {
            return Ok(None);
        }
        if local.active > Some(generation) {
            return Err(CustodyError::HasNewerShares);
        }

        let key = key.into_cluster_key(chain, generation.number)?;
        let next =
            Holders::from_key(&key).ok_or_else(|| CustodyError::NoSplitKey(chain.clone()))?;
        self.check_successor(&local, chain, &key, &next)?;

        let holds = |holding: &Holding| holding.held.contains(&generation);
        self.check_others(chain, &next, holds).await?;
        let is_next_holder = next.members.contains(&self.me);
        if is_next_holder && !local.held.contains_key(&generation) {
            return Err(CustodyError::Unconfirmed(vec![self.me]));
        }

        let result = self.share_store.activate(key, generation, serial).await;
        // The dealt parts are secret, and are no longer needed.
        lock(&self.ceremony).take();

        // Drop the operator's approval once it is fulfilled.
        let mut approvals = lock(&self.approvals);
        let is_fulfilled = |approval: &ApprovedReshare| {
            next.wanted(&local.cluster, &approval.request).is_ok_and(|target| target == next)
        };
        if approvals.get(chain).is_some_and(is_fulfilled) {
            approvals.remove(chain);
        }
        drop(approvals);

        lock(&self.shards).remove(chain);
        result.map_err(CustodyError::ShareStore)
    }

    /// Checks that a threshold of the current holders are among the next ones. Honest holders store
    /// only what their own operators have approved, so a malicious peer cannot activate a key of
    /// its own making here.
    fn check_successor(
        &self,
        local: &LocalKeyState,
        chain: &ChainId,
        key: &ClusterKey,
        next: &Holders,
    ) -> Result<(), CustodyError> {
        let Some(cluster_key) = local.cluster.keys().get(chain) else {
            return local.check_covers_all_signers(next);
        };
        let current =
            Holders::from_key(cluster_key).ok_or_else(|| CustodyError::HasKey(chain.clone()))?;

        let lost = self.lost_members(chain);
        let staying = current.members.intersection(&next.members);
        let staying = staying.filter(|member| !lost.contains(member)).count();
        if cluster_key.public_key != key.public_key || staying < current.threshold.t().into() {
            return Err(CustodyError::NotApproved);
        }

        if current.members == next.members { Ok(()) } else { self.check_proven(local) }
    }

    /// Wipes earlier generations, but only once all holders have activated `generation`.
    async fn forget(
        &self,
        chain: &ChainId,
        generation: Generation,
    ) -> Result<Option<String>, CustodyError> {
        let local = self.local_state(chain).await?;
        if local.active != Some(generation) {
            return Err(CustodyError::Unconfirmed(vec![self.me]));
        }
        if !local.is_settled {
            self.check_proven(&local)?;
        }

        let uses = |holding: &Holding| holding.active == Some(generation);
        let holders = local.current_holders(chain)?;
        self.check_others(chain, &holders, uses).await?;

        if !holders.members.contains(&self.me) {
            // This cosigner has left. It must also stop signing with the shares that are still in
            // memory.
            let result =
                self.share_store.merge_watermarks(chain, Vec::new(), generation.number).await;
            result?;
        }
        self.share_store.forget(chain, generation).await.map_err(CustodyError::ShareStore)
    }

    /// While the holders change, a cosigner whose disk may be rolled back takes no step, because it
    /// may have forgotten a later one.
    fn check_proven(&self, local: &LocalKeyState) -> Result<(), CustodyError> {
        if local.is_proven { Ok(()) } else { Err(CustodyError::Unsettled(vec![self.me])) }
    }

    /// Merges the other holders' watermarks, but only once no holder can sign with earlier shares.
    /// Only then do the watermarks cover everything that was signed with those shares.
    async fn settle(&self, chain: &ChainId, generation: Generation) -> Result<(), CustodyError> {
        let local = self.local_state(chain).await?;
        if local.active != Some(generation) {
            return Err(CustodyError::Unconfirmed(vec![self.me]));
        }
        if local.is_settled {
            return Ok(());
        }
        self.check_proven(&local)?;

        let has_only = |holding: &Holding| {
            holding.is_proven
                && holding.active == Some(generation)
                && holding.held.first() == Some(&generation)
        };
        let remaining = self.check_others(chain, &local.current_holders(chain)?, has_only).await?;

        self.merge_watermarks(chain, &remaining, generation.number).await?;
        self.share_store.settle(chain).await.map_err(CustodyError::ShareStore)
    }

    /// The members that are permanently lost: the local operator has approved their removal, and
    /// they did not answer at that time.
    fn lost_members(&self, chain: &ChainId) -> BTreeSet<MemberId> {
        lock(&self.approvals).get(chain).map(|approval| approval.lost.clone()).unwrap_or_default()
    }

    /// Checks that the state of every other holder satisfies `condition`. Lost members need not
    /// answer if the rest still reach the threshold. Returns the remaining holders.
    async fn check_others(
        &self,
        chain: &ChainId,
        holders: &Holders,
        condition: impl Fn(&Holding) -> bool,
    ) -> Result<BTreeSet<MemberId>, CustodyError> {
        let call = Call::Look { chain: chain.clone() };
        let lost = self.lost_members(chain);
        let mut remaining = holders.members.clone();
        let mut failing = Vec::new();

        for (member, reply) in self.ask_others(holders.members.iter().copied(), &call).await {
            match reply {
                Ok(CallReply::Holds(holding)) if condition(&holding) => {}
                Err(_) if lost.contains(&member) => drop(remaining.remove(&member)),
                _ => failing.push(member),
            }
        }

        if !failing.is_empty() {
            return Err(CustodyError::Unconfirmed(failing));
        }

        let needed = holders.threshold.t();
        if remaining.len() < needed.into() {
            return Err(CustodyError::TooFewHolders {
                needed,
                holders: remaining.into_iter().collect(),
            });
        }
        Ok(remaining)
    }

    /// The peers among `members` that do not satisfy `condition` or do not answer.
    async fn failing_peers(
        &self,
        chain: &ChainId,
        members: &BTreeSet<MemberId>,
        condition: impl Fn(&Holding) -> bool,
    ) -> Vec<MemberId> {
        let call = Call::Look { chain: chain.clone() };
        let replies = self.ask_others(members.iter().copied(), &call).await;

        let fails = |reply: &Result<CallReply, CallError>| match reply {
            Ok(CallReply::Holds(holding)) => !condition(holding),
            _ => true,
        };
        let failing = replies.into_iter().filter(|(_, reply)| fails(reply));
        failing.map(|(member, _)| member).collect()
    }

    /// Calls these members concurrently, skipping the local cosigner.
    async fn ask_others(
        &self,
        members: impl Iterator<Item = MemberId>,
        call: &Call,
    ) -> Vec<(MemberId, Result<CallReply, CallError>)> {
        let others = members.filter(|member| *member != self.me);
        join_all(others.map(|member| async move { (member, self.peers.call(member, call).await) }))
            .await
    }
}

impl LocalKeyState {
    /// I1: retired shares are never reshared. The new generation would be above `min_generation`,
    /// so it could sign alongside the shares of the current holders.
    fn check_not_retired(&self, chain: &ChainId, proposal: &Proposal) -> Result<(), CustodyError> {
        let is_being_reshared = |key: &&ClusterKey| {
            let mut dealers = proposal.dealers.iter().flatten();
            dealers.any(|(dealer, share)| key.verifying_shares.get(dealer) == Some(&share.0))
        };

        let mut reshared_keys =
            self.held.values().chain(self.cluster.keys().get(chain)).filter(is_being_reshared);
        match reshared_keys.find(|key| key.generation < self.min_generation) {
            Some(key) => Err(CustodyError::RetiredGeneration(key.generation)),
            None => Ok(()),
        }
    }

    /// A key that is new here must be shared among all share holders of the cluster.
    fn check_covers_all_signers(&self, holders: &Holders) -> Result<(), CustodyError> {
        let is_all = holders.members == self.cluster.signers();
        if is_all { Ok(()) } else { Err(CustodyError::NotApproved) }
    }

    /// The holders and the threshold of the active generation.
    fn current_holders(&self, chain: &ChainId) -> Result<Holders, CustodyError> {
        let cluster_key = self.cluster.keys().get(chain).and_then(Holders::from_key);
        cluster_key.ok_or_else(|| CustodyError::NoSplitKey(chain.clone()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn done_reply(follow_up: Option<String>) -> CallReply {
    follow_up.map_or(CallReply::Done, CallReply::DoneBut)
}

/// Collects the answers of all members, or the reasons why some are missing. `answer` extracts the
/// value, and returns an unexpected reply as its error.
fn answers_of_all<T>(
    replies: Vec<(MemberId, Result<CallReply, CallError>)>,
    answer: impl Fn(CallReply) -> Result<T, CallReply>,
) -> Result<BTreeMap<MemberId, T>, CustodyError> {
    let mut answers = BTreeMap::new();
    let mut missing = Vec::new();
    for (member, reply) in replies {
        let reply = reply.map_err(|error| error.to_string());
        match reply.and_then(|reply| answer(reply).map_err(describe_unexpected)) {
            Ok(answer) => drop(answers.insert(member, answer)),
            Err(reason) => missing.push((member, reason)),
        }
    }

    if missing.is_empty() { Ok(answers) } else { Err(CustodyError::Members(missing)) }
}

fn describe_unexpected(reply: CallReply) -> String {
    match reply {
        CallReply::Refused(reason) if Refusal::from_peer(&reason) == Refusal::UnknownRequest => {
            "is running an older release that does not support this step. Upgrade it \
             first"
                .to_owned()
        }
        CallReply::Refused(reason) => format!("refused: {reason}"),
        _ => "sent an unexpected answer".to_owned(),
    }
}
