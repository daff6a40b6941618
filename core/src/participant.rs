//! One cosigner's part in a signature: it spends the nonces, applies the double-sign rule, and
//! holds the shares back until the watermark is on disk. For a whole key, the cosigner gives an
//! approval instead of a share (see the `approvals` submodule).
//!
//! A share request passes through three functions. [`Participant::admit`] applies the rule and
//! returns the record to write. [`Participant::compute`] computes the shares while that write is in
//! flight. [`Participant::written`] takes the receipt of the write and releases the shares that it
//! covers.
//!
//! This module writes no files. The binary must write every [`Transition`] that it is given, and
//! must use only one [`Participant`] for each chain and key.

mod approvals;
mod commands;
mod convergence;
mod durability;
mod extension_cache;
mod nonce_pool;
mod observed_height;
mod pending_response;
mod preconditions;
mod predecessors;
mod promises;
mod raw_shares;
mod testimony;
mod work;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use rand_core::TryCryptoRng;

use crate::frost::{FrostError, HedgeSecret, NonceCommitment, RawCommitment, commit};
use crate::key::ChainKey;
use crate::privval::{Extension, Fields};
use crate::protocol::{CarriedExtension, Failure, KnownSigners, Part, ShareRequest, SigningSet};
use crate::provenance::{Agreements, Hold};
use crate::recovery::{Holders, IncarnationLogs};
use crate::state_current::StateCurrent;
use crate::types::{
    ChainId, Hrs, Incarnation, MemberId, SetupHash, Threshold, UnixMillis, quorums_intersect,
};
use crate::watermark::{
    Decision, Denial, JumpLimit, ObservedHeight, Record, Transition, Watermarked, decide,
};
pub use approvals::ApprovalOutcome;
pub use commands::{CommandError, KeyCommand};
pub use durability::Checkpoint;
use extension_cache::ExtensionCache;
use nonce_pool::NoncePool;
pub use nonce_pool::POOL_TARGET;
pub use pending_response::{Caller, Evidence, PendingResponse, ReadyResponse};
pub use raw_shares::{RawDenial, RawReadyResponse, RawWork};
use work::SpentNonces;
pub use work::Work;

/// The maximum number of different vote extensions that are signed at one height and round.
const MAX_EXTENSIONS: u32 = 16;

/// The maximum number of responses for one chain and coordinator that may wait for the disk. If the
/// disk hangs, further requests from that coordinator are refused as busy. Other coordinators are
/// not affected.
const MAX_PENDING_RESPONSES: usize = 256;

/// The maximum number of slow requests (long extensions or BLS) for one caller and chain that may
/// be computed on another thread at a time. Further requests are refused as busy, so that one
/// caller cannot exhaust the memory or starve other callers.
const MAX_BACKGROUND_COMPUTATIONS: usize = 4;

/// One chain's key and watermark at startup.
pub struct InitialChainState {
    /// The key.
    pub key: Arc<ChainKey>,
    /// The record in the watermark file. `None` if neither slot of the file can be read.
    pub record: Option<Record>,
    /// Receipt that the file holds the record durably. `None` if the file is damaged or missing:
    /// state recovery then repairs it.
    pub receipt: Option<Watermarked>,
    /// How far above the watermark a requested height may be.
    pub height_jump: JumpLimit,
    /// The signatures that the chain check forbids at startup.
    pub hold: Hold,
}

/// One cosigner's signing state for all of its chains.
pub struct Participant {
    me: MemberId,
    incarnation: Incarnation,
    /// The highest recorded incarnation of each other member (I8).
    incarnations: BTreeMap<MemberId, Incarnation>,
    /// The proof that the disk was not rolled back. Without it, every request is refused.
    state_current: Option<StateCurrent>,
    /// A secret that is mixed into each nonce, in case the random generator is weak.
    hedge: HedgeSecret,
    /// The unused nonces whose commitments each coordinator has been given.
    pools: BTreeMap<Caller, NoncePool>,
    /// The extensions that each link has recently carried.
    extension_caches: HashMap<Caller, ExtensionCache>,
    /// How many admitted requests are being computed on another thread.
    computing: HashMap<(Caller, ChainId), usize>,
    chains: BTreeMap<ChainId, ChainState>,
    predecessors: predecessors::Predecessors,
    logs: IncarnationLogs,
}

/// An admitted share request: the record to write before any share leaves, and the shares to
/// compute meanwhile.
pub struct Admission {
    /// The record to write. `None` if the watermark or a write in flight covers these fields.
    pub write: Option<Transition>,
    /// The shares to compute.
    pub work: Work,
}

/// The state of one chain: everything that the rule reads and writes in one critical section.
struct ChainState {
    /// The key, in the generation of shares that this cosigner uses when it coordinates.
    key: Arc<ChainKey>,
    /// The same key in other generations of shares. This cosigner also signs with them, as long as
    /// a peer may still coordinate with them.
    other_generations: Vec<Arc<ChainKey>>,
    /// The share holders before a membership change, until this cosigner knows everything that they
    /// have signed. State recovery must ask them too.
    unsettled_holders: Option<BTreeSet<MemberId>>,
    /// The highest record that this cosigner has agreed to. Its write may still be in flight.
    record: Record,
    /// The votes that this cosigner has recently agreed to, to detect another signer's votes.
    agreements: Agreements,
    hold: Hold,
    /// The receipt of the latest completed write. `None` while the file is damaged.
    receipt: Option<Watermarked>,
    /// How many commands have changed the record, and how many of those changes are on disk.
    revision: u64,
    written_revision: u64,
    /// Neither slot of the file could be read, so `record` does not reflect what was signed.
    is_unreadable: bool,
    height_jump: JumpLimit,
    /// The highest height at which this cosigner has verified a signature of this key. It is looked
    /// up only for a large height jump.
    observed: Option<ObservedHeight>,
    /// The responses that are waiting for their watermark write.
    pending: Vec<PendingResponse>,
    /// The extensions signed at the latest step, of which there may be only `MAX_EXTENSIONS`.
    extensions: SignedExtensions,
    /// A write failed. The chain gives no more shares or approvals.
    stopped: bool,
}

/// The digests of the vote extensions that were signed at one height, round and step.
#[derive(Default)]
struct SignedExtensions {
    at: Option<Hrs>,
    digests: BTreeSet<[u8; 32]>,
}

impl Participant {
    /// Creates the participant for the chains for which this cosigner gives shares or approvals.
    pub fn new(
        me: MemberId,
        incarnation: Incarnation,
        incarnations: BTreeMap<MemberId, Incarnation>,
        state_current: Option<StateCurrent>,
        hedge: HedgeSecret,
        chains: Vec<InitialChainState>,
    ) -> Self {
        let chain_state = |initial: InitialChainState| {
            let state = ChainState {
                key: initial.key,
                other_generations: Vec::new(),
                unsettled_holders: None,
                is_unreadable: initial.record.is_none(),
                agreements: Agreements::above(initial.record.as_ref().and_then(Record::hrs)),
                record: initial.record.unwrap_or(Record::never_signed(UnixMillis(0))),
                hold: initial.hold,
                receipt: initial.receipt,
                revision: 0,
                written_revision: 0,
                height_jump: initial.height_jump,
                observed: None,
                pending: Vec::new(),
                extensions: SignedExtensions::default(),
                stopped: false,
            };
            (state.key.chain.clone(), state)
        };

        let chains = chains.into_iter().map(chain_state).collect();
        Self {
            predecessors: predecessors::Predecessors::default(),
            logs: IncarnationLogs::new(),
            me,
            incarnation,
            incarnations,
            state_current,
            hedge,
            pools: BTreeMap::new(),
            extension_caches: HashMap::new(),
            computing: HashMap::new(),
            chains,
        }
    }

    /// Checks the fields against the double-sign rule without changing any state.
    ///
    /// # Errors
    /// The rule's [`Denial`].
    pub fn check_rule(
        &self,
        chain: &ChainId,
        fields: &Fields,
        now: UnixMillis,
    ) -> Result<(), Denial> {
        let Some(state) = self.chains.get(chain) else { return Ok(()) };
        state.decide(fields, now).map(|_| ())
    }

    /// Denies a height above this cosigner's ceiling, even if it was signed before.
    pub fn above_ceiling(&self, chain: &ChainId, fields: &Fields) -> Option<Denial> {
        self.record(chain)?.check_ceiling(fields.hrs().height).err()
    }

    /// The highest record that this cosigner has agreed to on this chain.
    pub fn record(&self, chain: &ChainId) -> Option<&Record> {
        self.chains.get(chain).map(|state| &state.record)
    }

    /// Applies the rule to a share request. The nonces that the request names are consumed even if
    /// it is refused (I4).
    ///
    /// # Errors
    /// The response to send instead of shares.
    pub fn admit(
        &mut self,
        caller: Caller,
        request: ShareRequest,
        now: UnixMillis,
    ) -> Result<Admission, Box<ReadyResponse>> {
        let session = request.session;
        let sets: Vec<u32> = request.sets.iter().map(|set| set.id).collect();
        let failure =
            |failure, sets| Box::new(ReadyResponse::failure(caller, session, sets, failure));

        // I4: take the nonces out of the pool before any check can fail.
        let taken = self.spend(caller, &request.sets);
        let extension = self.resolve_extension(caller, request.extension.as_ref());

        // Check key, members and incarnations (I8) before the rule: a refused request must not move
        // the watermark.
        let Some(state) = self.chains.get(&request.chain) else {
            return Err(failure(Failure::UnknownKey, sets));
        };
        let checked = check_share_request(&request, state, &preconditions::LocalMember::new(self));
        let (state_current, key) = match checked {
            Ok((state_current, key)) => (state_current, Arc::clone(key)),
            Err(error) => return Err(failure(error, sets)),
        };
        let Some(state) = self.chains.get_mut(&request.chain) else {
            return Err(failure(Failure::UnknownKey, sets));
        };

        let Some(spent) = taken else {
            return Err(failure(Failure::UnknownNonce, sets));
        };
        let extension = match extension {
            Ok(extension) => extension,
            Err(error) => return Err(failure(error, sets)),
        };

        // Each cosigner checks its own settings, whatever the coordinator allows.
        let Ok(non_rp) = state.key.non_rp_allowed(extension.as_ref()) else {
            return Err(failure(Failure::RefusedExtension, sets));
        };
        if non_rp.is_none() && request.wants(Part::NonRp) {
            return Err(failure(Failure::Malformed, sets));
        }

        // Limit what one caller can queue, before the rule can cause a write.
        let is_long = extension.as_ref().is_some_and(Extension::is_long);
        let computing_key = is_long.then(|| (caller, request.chain.clone()));
        let computing = computing_key
            .as_ref()
            .and_then(|computing_key| self.computing.get(computing_key).copied());
        let computing = computing.unwrap_or_default();
        if state.is_busy(caller) || computing >= MAX_BACKGROUND_COMPUTATIONS {
            return Err(failure(Failure::Busy, sets));
        }

        let wants_extension = request.wants(Part::Extension) || request.wants(Part::NonRp);
        // I1, I2: apply the rule. If it agrees, the record must be durable before any share leaves.
        match state.apply_rule(&request.fields, extension.as_ref().filter(|_| wants_extension), now)
        {
            Ok(write) => {
                let fields = request.fields;
                if let Some(computing_key) = computing_key {
                    self.computing.insert(computing_key, computing.saturating_add(1));
                }
                let work =
                    Work { state_current, caller, session, key, fields, extension, non_rp, spent };
                Ok(Admission { write, work })
            }
            Err(denial) => Err(Box::new(ReadyResponse::denial(caller, session, sets, denial))),
        }
    }

    /// Computes the shares of an admitted request and holds them until the watermark is durable.
    /// Returns them immediately if it already is. `known` looks up commitments that are already
    /// decoded.
    pub fn compute(
        &mut self,
        work: Work,
        known: impl Fn(&RawCommitment) -> Option<NonceCommitment>,
    ) -> Option<ReadyResponse> {
        let state = self.chains.get_mut(work.chain())?;
        match work.pending_response(self.me, known) {
            Ok(pending) => state.add_pending_response(pending),
            Err(failure) => Some(*failure),
        }
    }

    /// Takes shares that were computed on another thread. They wait for the watermark like all
    /// others.
    pub fn computed(
        &mut self,
        chain: &ChainId,
        caller: Caller,
        result: Result<PendingResponse, Box<ReadyResponse>>,
    ) -> Option<ReadyResponse> {
        if let Some(computing) = self.computing.get_mut(&(caller, chain.clone())) {
            *computing = computing.saturating_sub(1);
        }
        self.computing.retain(|_, computing| *computing > 0);

        // A missing pool means that the caller has disconnected, so drop the shares.
        self.pools.get(&caller)?;

        match result {
            Ok(pending) => self.chains.get_mut(chain)?.add_pending_response(pending),
            Err(failure) => Some(*failure),
        }
    }

    /// Caches an extension that a link has carried, so that a later request can refer to it by its
    /// digest.
    pub fn cache_extension(&mut self, caller: Caller, extension: &Extension) {
        if let Some(cache) = self.extension_caches.get_mut(&caller) {
            cache.insert(extension);
        }
    }

    /// Returns the extension of a request, from the request itself or from the link's cache.
    fn resolve_extension(
        &mut self,
        caller: Caller,
        carried: Option<&CarriedExtension>,
    ) -> Result<Option<Extension>, Failure> {
        match carried {
            None => Ok(None),
            Some(CarriedExtension::Whole(extension)) => {
                self.cache_extension(caller, extension);
                Ok(Some(extension.clone()))
            }
            Some(CarriedExtension::Named(digest)) => {
                let cached = self.extension_caches.get(&caller).and_then(|cache| cache.get(digest));
                cached.map(Some).ok_or(Failure::UnknownExtension)
            }
        }
    }

    /// Takes the receipt of a watermark write, and releases every response that it covers (I3).
    pub fn written(&mut self, chain: &ChainId, receipt: Watermarked) -> Vec<ReadyResponse> {
        let Some(state) = self.chains.get_mut(chain) else { return Vec::new() };
        state.written_revision = state.written_revision.max(receipt.revision());
        state.receipt = Some(receipt);
        state.is_unreadable = false;

        let pending = std::mem::take(&mut state.pending);
        pending.into_iter().filter_map(|pending| state.add_pending_response(pending)).collect()
    }

    /// Stops a chain after a failed watermark write. Its pending shares are never released.
    pub fn write_failed(&mut self, chain: &ChainId) -> Vec<ReadyResponse> {
        let Some(state) = self.chains.get_mut(chain) else { return Vec::new() };
        state.stopped = true;
        let refuse = |pending: PendingResponse| pending.refuse(Failure::State);
        state.pending.drain(..).map(refuse).collect()
    }

    /// Replaces the generations of shares that this cosigner signs with. The watermark belongs to
    /// the key, so it does not change. `key` is the generation to coordinate with. `unsettled` are
    /// the previous holders, as long as this cosigner does not know everything that they have
    /// signed.
    ///
    /// I1: returns `false` and changes nothing if a generation belongs to another key, or if the
    /// signing sets of two generations could be disjoint.
    pub fn set_generations(
        &mut self,
        key: &Arc<ChainKey>,
        others: Vec<Arc<ChainKey>>,
        unsettled: Option<BTreeSet<MemberId>>,
    ) -> bool {
        let Some(state) = self.chains.get_mut(&key.chain) else { return false };

        let is_same_split_key = |new: &Arc<ChainKey>| {
            new.chain == state.key.chain
                && new.id == state.key.id
                && !new.is_whole()
                && !state.key.is_whole()
        };
        let all: Vec<&Arc<ChainKey>> = std::iter::once(key).chain(&others).collect();
        let overlaps_all = |generation: &&Arc<ChainKey>| {
            let generation = (&generation.members, generation.threshold);
            all.iter().all(|other| quorums_intersect(generation, (&other.members, other.threshold)))
        };
        if !all.iter().copied().all(is_same_split_key) || !all.iter().all(overlaps_all) {
            return false;
        }

        state.key = Arc::clone(key);
        state.other_generations = others;
        state.unsettled_holders = unsettled;
        true
    }

    /// Drops this cosigner's shares of a chain's key, and returns the key without them.
    pub fn drop_shares(&mut self, chain: &ChainId) -> Option<Arc<ChainKey>> {
        let state = self.chains.get_mut(chain)?;
        for key in std::iter::once(&mut state.key).chain(&mut state.other_generations) {
            *key = Arc::new(key.without_share());
        }
        Some(Arc::clone(&state.key))
    }

    /// For each chain, the members that may have signed with its key, as far as this cosigner
    /// knows.
    pub(crate) fn signers(&self) -> impl Iterator<Item = KnownSigners> {
        self.chains.values().map(ChainState::signers)
    }

    /// The setup hashes of the generations of shares that this cosigner signs with on a chain.
    pub fn setups(&self, chain: &ChainId) -> Vec<SetupHash> {
        let Some(state) = self.chains.get(chain) else { return Vec::new() };
        let split = state.generations().filter(|key| !key.is_whole()).map(|key| key.setup);
        split.filter(|setup| state.generation(*setup).is_some()).collect()
    }

    /// Whether a membership change has retired every generation that this cosigner holds of a
    /// chain's key.
    pub fn is_key_retired(&self, chain: &ChainId) -> bool {
        self.chains
            .get(chain)
            .is_some_and(|state| state.generations().all(|key| state.is_retired(key)))
    }

    /// Whether a watermark write for this chain has failed.
    pub fn has_stopped(&self, chain: &ChainId) -> bool {
        self.chains.get(chain).is_some_and(|state| state.stopped)
    }

    /// Opens the nonce pool of a caller. A link's pool starts empty and is dropped with the link
    /// (I4).
    pub fn open_pool(&mut self, caller: Caller) {
        self.pools.entry(caller).or_default();
        // The local coordinator has no link, so it needs no extension cache.
        if caller != Caller::Own {
            self.extension_caches.entry(caller).or_default();
        }
    }

    /// Drops a caller's pool with all its nonces (I4), and the caller's pending responses.
    pub fn close_pool(&mut self, caller: Caller) {
        self.pools.remove(&caller);
        self.extension_caches.remove(&caller);
        for state in self.chains.values_mut() {
            state.pending.retain(|pending| pending.caller != caller);
        }
    }

    /// How many nonces the pool lacks. 0 if there is no such pool.
    pub fn missing_nonces(&self, caller: Caller) -> usize {
        self.pools.get(&caller).map_or(0, NoncePool::missing)
    }

    /// The callers whose pools lack nonces, with the number that each lacks.
    pub fn short_pools(&self) -> impl Iterator<Item = (Caller, usize)> + '_ {
        let missing = self.pools.iter().map(|(&caller, pool)| (caller, pool.missing()));
        missing.filter(|&(_, missing)| missing > 0)
    }

    /// Generates up to `count` nonces for a caller and returns their commitments.
    ///
    /// # Errors
    /// [`FrostError`] if the random number generator fails.
    pub fn refill(
        &mut self,
        caller: Caller,
        count: usize,
        rng: &mut impl TryCryptoRng,
    ) -> Result<Vec<NonceCommitment>, FrostError> {
        let Some(pool) = self.pools.get_mut(&caller) else { return Ok(Vec::new()) };
        // A pool never grows beyond twice its target, however many nonces are requested.
        let count = count.min(POOL_TARGET.saturating_mul(2).saturating_sub(pool.len()));

        let mut commitments = Vec::with_capacity(count);
        for _ in 0..count {
            let (nonces, commitment) = commit(&self.hedge, rng)?;
            commitments.push(commitment.clone());
            pool.put(nonces, commitment);
        }
        Ok(commitments)
    }

    /// Removes this cosigner's nonces for these sets from the caller's pool. Returns `None` if any
    /// of them is not in the pool, but still removes all the others.
    fn spend(&mut self, caller: Caller, sets: &[SigningSet]) -> Option<Vec<SpentNonces>> {
        let me = self.me;
        let pool = self.pools.get_mut(&caller)?;
        let spend = |set: &SigningSet| {
            let signer = set.signers.get(&me)?;
            let (nonces, commitment) = pool.take(&signer.commitment)?;
            Some(SpentNonces { set: set.clone(), nonces, commitment })
        };

        // Collect in two steps: collecting into an `Option` would stop at the first `None` (I4).
        let spent: Vec<Option<SpentNonces>> = sets.iter().map(spend).collect();
        spent.into_iter().collect()
    }
}

/// Checks everything about a request except the rule.
fn check_share_request<'s>(
    request: &ShareRequest,
    state: &'s ChainState,
    local: &preconditions::LocalMember<'_>,
) -> Result<(StateCurrent, &'s Arc<ChainKey>), Failure> {
    let (state_current, key) =
        preconditions::check_split_key(state, local, request.key, request.setup)?;

    let wants_extension = request.wants(Part::Extension) || request.wants(Part::NonRp);
    let is_extension_valid = match request.extension {
        Some(_) => request.fields.may_carry_extension(),
        None => !wants_extension,
    };
    if !is_extension_valid {
        return Err(Failure::Malformed);
    }

    preconditions::check_sets(key, local, &request.sets)?;
    preconditions::check_hold(state, &request.fields)?;
    Ok((state_current, key))
}

impl ChainState {
    /// The key in the generation with this setup hash. `None` if that generation is retired,
    /// because other holders may have signed without it since.
    fn generation(&self, setup: SetupHash) -> Option<&Arc<ChainKey>> {
        self.generations().filter(|key| !self.is_retired(key)).find(|key| key.setup == setup)
    }

    /// Whether the share holders may have changed since this generation. This also retires a whole
    /// key (generation 0) that was later split. A standalone signer is exempt, because it was never
    /// one of the holders.
    fn is_retired(&self, key: &ChainKey) -> bool {
        key.members.len() > 1 && key.generation < self.record.min_generation()
    }

    /// The key in every generation that this cosigner holds.
    fn generations(&self) -> impl Iterator<Item = &Arc<ChainKey>> {
        std::iter::once(&self.key).chain(&self.other_generations)
    }

    /// The members that may have signed with this key, as far as this cosigner knows.
    fn signers(&self) -> KnownSigners {
        if self.is_retired(&self.key) {
            // A cosigner whose share is retired does not know the current holders.
            return KnownSigners { is_changing: true, ..KnownSigners::default() };
        }

        // The holders of a previous generation count as long as this cosigner signs with it.
        let previous_holders = self.unsettled_holders.iter().flatten();
        let members: BTreeSet<MemberId> = self
            .generations()
            .flat_map(|key| &key.members)
            .chain(previous_holders)
            .copied()
            .collect();
        let holders_differ = self.generations().any(|key| key.members != members);
        let present = self.key.members.iter().copied().collect();
        KnownSigners {
            members,
            is_changing: self.unsettled_holders.is_some() || holders_differ,
            present,
        }
    }

    /// Of the thresholds of all generations that this cosigner holds, the one that needs the fewest
    /// peers to report a limit, such as a ceiling, before that limit counts.
    fn weakest_threshold(&self) -> Threshold {
        self.weakest_threshold_among(|_| true)
    }

    /// The same among the generations that match.
    fn weakest_threshold_among(&self, matches: impl Fn(&ChainKey) -> bool) -> Threshold {
        let all = self.generations().filter(|key| matches(key)).map(|key| key.threshold);
        all.min_by_key(|threshold| threshold.required_limit_reports()).unwrap_or(self.key.threshold)
    }

    /// The holders of the latest generation, or `None` for a whole key.
    fn latest_holders(&self) -> Option<Holders> {
        let latest = self.generations().max_by_key(|key| key.generation)?;
        let needed = latest.threshold.required_limit_reports();

        // A stop that an earlier generation would adopt must keep enough reports for the latest.
        let with_leavers = self.generations().filter(|key| !key.members.is_subset(&latest.members));
        let spare =
            with_leavers.map(|key| key.threshold.required_limit_reports().saturating_sub(needed));
        (!latest.is_whole()).then(|| Holders {
            members: latest.members.clone(),
            generation: latest.generation,
            max_ignored: spare.min().unwrap_or(usize::MAX),
        })
    }

    /// Whether a write at or above `hrs` has completed.
    fn covers(&self, hrs: Hrs) -> bool {
        let receipt = self.receipt.as_ref();
        receipt.is_some_and(|receipt| receipt.covers(&self.key.chain, &self.key.id, hrs))
    }

    /// Whether too many responses for this coordinator are already waiting for the disk.
    fn is_busy(&self, caller: Caller) -> bool {
        let waiting = self.pending.iter().filter(|pending| pending.caller == caller);
        waiting.count() >= MAX_PENDING_RESPONSES
    }

    /// Applies the rule without changing the record. Also denies a step that another signer may
    /// have signed, and a height too far above the highest observed signature.
    fn decide(&self, fields: &Fields, now: UnixMillis) -> Result<Decision, Denial> {
        let limit = self.height_jump;
        let decision = decide(&self.record, &self.key.chain, fields, now, limit)?;
        if decision != Decision::Again {
            self.hold.check_advance(fields.hrs())?;
        }
        if let Some(observed) = self.observed {
            observed.check(&self.record, fields.hrs().height, now, limit)?;
        }
        Ok(decision)
    }

    /// I1, I2: applies the rule and advances the record. The new record applies to every later
    /// request immediately, before its write completes.
    fn apply_rule(
        &mut self,
        fields: &Fields,
        extension: Option<&Extension>,
        now: UnixMillis,
    ) -> Result<Option<Transition>, Denial> {
        let hrs = fields.hrs();
        let digest = extension.map(Extension::digest);
        if digest.is_some_and(|digest| self.extensions.would_exceed_limit(hrs, &digest)) {
            return Err(Denial::TooManyExtensions { hrs, limit: MAX_EXTENSIONS });
        }

        let write = match self.decide(fields, now)? {
            Decision::Advance(record) => {
                self.record = (*record).clone();
                Some(Transition::of_vote(*record))
            }
            Decision::Again => None,
        };

        self.agreements.add(fields);
        if let Some(digest) = digest {
            self.extensions.insert(hrs, digest);
        }
        Ok(write)
    }

    /// I3: releases the response if a receipt covers it. Otherwise the response stays pending.
    fn add_pending_response(&mut self, pending: PendingResponse) -> Option<ReadyResponse> {
        if self.stopped {
            return Some(pending.refuse(Failure::State));
        }

        let ready = match &self.receipt {
            Some(receipt) => pending.release(receipt),
            None => Err(Box::new(pending)),
        };
        ready.map_err(|pending| self.pending.push(*pending)).ok()
    }
}

impl SignedExtensions {
    fn would_exceed_limit(&self, hrs: Hrs, digest: &[u8; 32]) -> bool {
        self.at == Some(hrs)
            && !self.digests.contains(digest)
            && self.digests.len() >= MAX_EXTENSIONS as usize
    }

    fn insert(&mut self, hrs: Hrs, digest: [u8; 32]) {
        if self.at != Some(hrs) {
            self.at = Some(hrs);
            self.digests.clear();
        }
        self.digests.insert(digest);
    }
}
