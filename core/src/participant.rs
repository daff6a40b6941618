//! The member's side: takes the nonces, applies the rule, and holds the shares back until the
//! watermark is on disk. For a whole key, the member gives an approval in place of a share
//! (`approvals`).
//!
//! A share request passes through three functions. [`Participant::admit`] applies the rule and
//! returns the record to write. [`Participant::compute`] computes the shares while that write is in
//! flight. [`Participant::written`] takes the receipt of the write and releases the shares that it
//! covers.

mod approvals;
mod commands;
mod extension_cache;
mod nonce_pool;
mod observed_height;
mod pending_response;
mod preconditions;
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
use crate::protocol::{Carried, Failure, KnownSigners, Part, ShareRequest, SigningSet};
use crate::provenance::Agreements;
use crate::state_current::StateCurrent;
use crate::types::{
    ChainId, Hrs, Incarnation, MemberId, SetupHash, Threshold, UnixMillis, always_meet,
};
use crate::watermark::{
    Decision, Denial, JumpLimit, ObservedHeight, Record, Transition, Watermarked, decide,
};
pub use approvals::Approving;
pub use commands::KeyCommand;
use extension_cache::ExtensionCache;
use nonce_pool::NoncePool;
pub use nonce_pool::POOL_TARGET;
pub use pending_response::{Caller, Evidence, PendingResponse, ReadyResponse};
pub use raw_shares::{RawDenial, RawReadyResponse, RawWork};
use work::Spent;
pub use work::Work;

/// Most different vote extensions that are signed at one height and round. The next one is denied.
const MOST_EXTENSIONS: u32 = 16;

/// Most answers for one chain and coordinator that may wait for the disk. If the disk hangs,
/// further requests of that coordinator are refused as busy. Other coordinators are not affected.
const MOST_PENDING_RESPONSES: usize = 256;

/// Most requests of one caller and chain whose long extensions may be hashed beside the engine at a
/// time. Further ones are refused as busy, so that one caller cannot fill the memory or take the
/// capacity of others.
const MOST_COMPUTING: usize = 4;

/// One chain's key, its record and the receipt of the write that made the record durable.
pub struct Starting {
    /// The key.
    pub key: Arc<ChainKey>,
    /// What the watermark file holds; `None` if no slot of it can be read.
    pub record: Option<Record>,
    /// Receipt that the file holds the record durably. `None` if the file is damaged or missing:
    /// state recovery then repairs it.
    pub receipt: Option<Watermarked>,
    /// How far above the watermark a height may be.
    pub height_jump: JumpLimit,
}

/// The member's side of signing, for all chains.
pub struct Participant {
    me: MemberId,
    incarnation: Incarnation,
    /// The highest recorded incarnation of each other member (I8).
    incarnations: BTreeMap<MemberId, Incarnation>,
    state_current: Option<StateCurrent>,
    hedge: HedgeSecret,
    pools: BTreeMap<Caller, NoncePool>,
    /// The extensions that each link has carried lately.
    extensions: HashMap<Caller, ExtensionCache>,
    /// How many admitted requests are being computed beside the engine.
    computing: HashMap<(Caller, ChainId), usize>,
    chains: BTreeMap<ChainId, ChainState>,
}

/// An admitted share request: the record to write before any share leaves, and the shares to
/// compute meanwhile.
pub struct Admission {
    /// The record to write. `None` if the watermark covers these fields, or a write in flight will.
    pub write: Option<Transition>,
    /// The shares to compute.
    pub work: Work,
}

/// The state of one chain: everything that the rule reads and writes in one critical section.
struct ChainState {
    /// The key, in the generation of shares that this member coordinates with.
    key: Arc<ChainKey>,
    /// The same key in other generations of shares: this member gives shares of them, too, while
    /// some member may still coordinate with them.
    others: Vec<Arc<ChainKey>>,
    /// Who had shares before a change of which this member does not know yet all that was signed: they are asked, too, if this
    /// disk may have gone back.
    unsettled: Option<BTreeSet<MemberId>>,
    /// The highest record agreed to. Its write may still be in flight.
    record: Record,
    /// The votes agreed to lately, for the chain check.
    agreements: Agreements,
    /// Receipt of the latest write that returned. `None` while the file is damaged.
    receipt: Option<Watermarked>,
    /// No slot of the file could be read, so `record` is not what this member has signed.
    unread: bool,
    height_jump: JumpLimit,
    /// The highest height at which a signature of this key was verified here. Only looked up for a
    /// large rise.
    observed: Option<ObservedHeight>,
    pending: Vec<PendingResponse>,
    extensions: Extensions,
    /// A write failed. The chain gives no more shares or approvals.
    stopped: bool,
}

#[derive(Default)]
struct Extensions {
    at: Option<Hrs>,
    digests: BTreeSet<[u8; 32]>,
}

impl Participant {
    /// Creates the participant for the chains of which this member holds a share or may approve.
    pub fn new(
        me: MemberId,
        incarnation: Incarnation,
        incarnations: BTreeMap<MemberId, Incarnation>,
        state_current: Option<StateCurrent>,
        hedge: HedgeSecret,
        chains: Vec<Starting>,
    ) -> Self {
        let chain_state = |starting: Starting| {
            let state = ChainState {
                key: starting.key,
                others: Vec::new(),
                unsettled: None,
                unread: starting.record.is_none(),
                agreements: Agreements::above(starting.record.as_ref().and_then(Record::hrs)),
                record: starting.record.unwrap_or(Record::never_signed(UnixMillis(0))),
                receipt: starting.receipt,
                height_jump: starting.height_jump,
                observed: None,
                pending: Vec::new(),
                extensions: Extensions::default(),
                stopped: false,
            };
            (state.key.chain.clone(), state)
        };
        let chains = chains.into_iter().map(chain_state).collect();
        Self {
            me,
            incarnation,
            incarnations,
            state_current,
            hedge,
            pools: BTreeMap::new(),
            extensions: HashMap::new(),
            computing: HashMap::new(),
            chains,
        }
    }

    /// Checks the fields against the rule and changes nothing.
    /// Fails with the rule's denial.
    pub fn ruling(&self, chain: &ChainId, fields: &Fields, now: UnixMillis) -> Result<(), Denial> {
        let Some(state) = self.chains.get(chain) else { return Ok(()) };
        state.decide(fields, now).map(|_| ())
    }

    /// Denies a height above this member's ceiling, even if it was signed before.
    pub fn above_ceiling(&self, chain: &ChainId, fields: &Fields) -> Option<Denial> {
        self.record(chain)?.check_ceiling(fields.hrs().height).err()
    }

    /// The highest record agreed to on this chain.
    pub fn record(&self, chain: &ChainId) -> Option<&Record> {
        self.chains.get(chain).map(|state| &state.record)
    }

    /// Applies the rule to a share request. The nonces that it names are consumed whatever the
    /// answer is (I4).
    /// The error is the answer to send instead of shares.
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
        let extension = self.extension_of(caller, request.extension.as_ref());
        // Check key, members and incarnations (I8) before the rule: a refused request must not move
        // the watermark.
        let Some(state) = self.chains.get(&request.chain) else {
            return Err(failure(Failure::UnknownKey, sets));
        };
        let checked = check(&request, state, &preconditions::LocalMember::of(self));
        let (state_current, key) = match checked {
            Ok((state_current, key)) => (state_current, Arc::clone(key)),
            Err(why) => return Err(failure(why, sets)),
        };
        let Some(state) = self.chains.get_mut(&request.chain) else {
            return Err(failure(Failure::UnknownKey, sets));
        };
        let Some(spent) = taken else {
            return Err(failure(Failure::UnknownNonce, sets));
        };
        let extension = match extension {
            Ok(extension) => extension,
            Err(why) => return Err(failure(why, sets)),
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
        let slot = is_long.then(|| (caller, request.chain.clone()));
        let computing = slot.as_ref().and_then(|slot| self.computing.get(slot).copied());
        let computing = computing.unwrap_or_default();
        if state.is_busy(caller) || computing >= MOST_COMPUTING {
            return Err(failure(Failure::Busy, sets));
        }
        let wanted = request.wants(Part::Extension) || request.wants(Part::NonRp);
        // I1, I2: apply the rule. If it agrees, the record must be written before the shares leave.
        match state.rule(&request.fields, extension.as_ref().filter(|_| wanted), now) {
            Ok(write) => {
                let fields = request.fields;
                if let Some(slot) = slot {
                    self.computing.insert(slot, computing.saturating_add(1));
                }
                let work =
                    Work { state_current, caller, session, key, fields, extension, non_rp, spent };
                Ok(Admission { write, work })
            }
            Err(denial) => Err(Box::new(ReadyResponse::denial(caller, session, sets, denial))),
        }
    }

    /// Computes the shares of an admitted request and holds them until the watermark is durable.
    /// Returns them at once if it already is. `known` finds commitments that are already decoded.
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
        made: Result<PendingResponse, Box<ReadyResponse>>,
    ) -> Option<ReadyResponse> {
        if let Some(computing) = self.computing.get_mut(&(caller, chain.clone())) {
            *computing = computing.saturating_sub(1);
        }
        self.computing.retain(|_, computing| *computing > 0);
        // The caller is gone if its pool is gone: drop the shares.
        self.pools.get(&caller)?;
        match made {
            Ok(pending) => self.chains.get_mut(chain)?.add_pending_response(pending),
            Err(failure) => Some(*failure),
        }
    }

    /// Keeps an extension that a link has carried, so that a later request can name it by its
    /// digest.
    pub fn keep_extension(&mut self, caller: Caller, extension: &Extension) {
        if let Some(cache) = self.extensions.get_mut(&caller) {
            cache.insert(extension);
        }
    }

    /// The extension of a request: its bytes, or those that the link carried earlier under this
    /// digest.
    fn extension_of(
        &mut self,
        caller: Caller,
        carried: Option<&Carried>,
    ) -> Result<Option<Extension>, Failure> {
        match carried {
            None => Ok(None),
            Some(Carried::Whole(extension)) => {
                self.keep_extension(caller, extension);
                Ok(Some(extension.clone()))
            }
            Some(Carried::Named(digest)) => {
                let known = self.extensions.get(&caller).and_then(|cache| cache.get(digest));
                known.map(Some).ok_or(Failure::UnknownExtension)
            }
        }
    }

    /// A watermark write has returned: releases every share that it covers (I3).
    pub fn written(&mut self, chain: &ChainId, receipt: Watermarked) -> Vec<ReadyResponse> {
        let Some(state) = self.chains.get_mut(chain) else { return Vec::new() };
        state.receipt = Some(receipt);
        state.unread = false;
        let pending = std::mem::take(&mut state.pending);
        pending.into_iter().filter_map(|pending| state.add_pending_response(pending)).collect()
    }

    /// A watermark write has failed. The chain gives nothing more, and pending shares never leave.
    pub fn write_failed(&mut self, chain: &ChainId) -> Vec<ReadyResponse> {
        let Some(state) = self.chains.get_mut(chain) else { return Vec::new() };
        state.stopped = true;
        let refuse = |pending: PendingResponse| pending.refuse(Failure::State);
        state.pending.drain(..).map(refuse).collect()
    }

    /// Replaces the generations of shares that this member gives. The watermark stays what it is: it
    /// belongs to the key.
    ///
    /// I1: `false` if one of them has another key, or if signing sets of two of them need not have a member in common.
    /// Nothing changes then.
    pub fn set_generations(
        &mut self,
        key: &Arc<ChainKey>,
        others: Vec<Arc<ChainKey>>,
        unsettled: Option<BTreeSet<MemberId>>,
    ) -> bool {
        let Some(state) = self.chains.get_mut(&key.chain) else { return false };
        let fits = |new: &Arc<ChainKey>| {
            new.chain == state.key.chain
                && new.id == state.key.id
                && !new.is_whole()
                && !state.key.is_whole()
        };
        let all: Vec<&Arc<ChainKey>> = std::iter::once(key).chain(&others).collect();
        let meets_all = |one: &&Arc<ChainKey>| {
            let one = (&one.members, one.threshold);
            all.iter().all(|other| always_meet(one, (&other.members, other.threshold)))
        };
        if !all.iter().copied().all(fits) || !all.iter().all(meets_all) {
            return false;
        }
        (state.key, state.others, state.unsettled) = (Arc::clone(key), others, unsettled);
        true
    }

    /// The members that can have signed with the key of each chain, as far as this one knows.
    pub(crate) fn signers(&self) -> impl Iterator<Item = KnownSigners> {
        self.chains.values().map(ChainState::signers)
    }

    /// The generations of shares that this member gives for a chain.
    pub fn setups(&self, chain: &ChainId) -> Vec<SetupHash> {
        let Some(state) = self.chains.get(chain) else { return Vec::new() };
        let split = state.generations().filter(|key| !key.is_whole()).map(|key| key.setup);
        split.filter(|setup| state.generation(*setup).is_some()).collect()
    }

    /// Whether all that this member holds of a chain's key is from before others got shares or lost them.
    pub fn is_over(&self, chain: &ChainId) -> bool {
        self.chains.get(chain).is_some_and(|state| state.generations().all(|it| state.is_over(it)))
    }

    /// Whether a write of this chain has failed.
    pub fn has_stopped(&self, chain: &ChainId) -> bool {
        self.chains.get(chain).is_some_and(|state| state.stopped)
    }

    /// Opens the nonce pool of a caller. A link's pool starts empty and is dropped with the link
    /// (I4).
    pub fn open_pool(&mut self, caller: Caller) {
        self.pools.entry(caller).or_default();
        // This node's own coordinator has no link, so it needs no extension cache.
        if caller != Caller::Own {
            self.extensions.entry(caller).or_default();
        }
    }

    /// Drops a pool with all its nonces (I4), and the pending answers of its caller.
    pub fn close_pool(&mut self, caller: Caller) {
        self.pools.remove(&caller);
        self.extensions.remove(&caller);
        for state in self.chains.values_mut() {
            state.pending.retain(|pending| pending.caller != caller);
        }
    }

    /// How many nonces the pool lacks. 0 if there is no such pool.
    pub fn missing(&self, caller: Caller) -> usize {
        self.pools.get(&caller).map_or(0, NoncePool::missing)
    }

    /// The callers whose pools lack nonces, with the number that each lacks.
    pub fn short_pools(&self) -> impl Iterator<Item = (Caller, usize)> + '_ {
        let missing = self.pools.iter().map(|(&caller, pool)| (caller, pool.missing()));
        missing.filter(|&(_, missing)| missing > 0)
    }

    /// Makes up to `count` nonces for a caller and returns their commitments.
    /// Fails if the random generator fails.
    pub fn refill(
        &mut self,
        caller: Caller,
        count: usize,
        rng: &mut impl TryCryptoRng,
    ) -> Result<Vec<NonceCommitment>, FrostError> {
        let Some(pool) = self.pools.get_mut(&caller) else { return Ok(Vec::new()) };
        let count = count.min(POOL_TARGET.saturating_mul(2).saturating_sub(pool.len()));
        let mut made = Vec::with_capacity(count);
        for _ in 0..count {
            let (nonces, commitment) = commit(&self.hedge, rng)?;
            made.push(commitment.clone());
            pool.put(nonces, commitment);
        }
        Ok(made)
    }

    /// Takes the nonces that these sets name for this member out of the pool: all of them, before
    /// any can fail. `None` if one is not in the pool of the caller.
    fn spend(&mut self, caller: Caller, sets: &[SigningSet]) -> Option<Vec<Spent>> {
        let me = self.me;
        let pool = self.pools.get_mut(&caller)?;
        let spend = |set: &SigningSet| {
            let signer = set.signers.get(&me)?;
            let (nonces, commitment) = pool.take(&signer.commitment)?;
            Some(Spent { set: set.clone(), nonces, commitment })
        };
        let spent: Vec<Option<Spent>> = sets.iter().map(spend).collect();
        spent.into_iter().collect()
    }
}

/// Checks everything about a request except the rule.
fn check<'s>(
    request: &ShareRequest,
    state: &'s ChainState,
    local: &preconditions::LocalMember<'_>,
) -> Result<(StateCurrent, &'s Arc<ChainKey>), Failure> {
    let (state_current, key) = preconditions::split_key(state, local, request.key, request.setup)?;
    let wants_extension = request.wants(Part::Extension) || request.wants(Part::NonRp);
    let extension_fits = match request.extension {
        Some(_) => request.fields.may_carry_extension(),
        None => !wants_extension,
    };
    if !extension_fits {
        return Err(Failure::Malformed);
    }
    preconditions::sets(key, local, &request.sets)?;
    Ok((state_current, key))
}

impl ChainState {
    /// The key in the generation of shares with this setup, unless others can have signed without them since.
    fn generation(&self, setup: SetupHash) -> Option<&Arc<ChainKey>> {
        self.generations().filter(|key| !self.is_over(key)).find(|key| key.setup == setup)
    }

    /// Whether others can have got shares, or lost them, since this generation. So a key that was whole before it was split is over,
    /// too; but not at a node alone, which was never among them.
    fn is_over(&self, key: &ChainKey) -> bool {
        key.members.len() > 1 && key.generation < self.record.lowest()
    }

    /// The key in all generations of which this member has shares.
    fn generations(&self) -> impl Iterator<Item = &Arc<ChainKey>> {
        std::iter::once(&self.key).chain(&self.others)
    }

    /// The members that can have signed with this key, as far as this one knows.
    fn signers(&self) -> KnownSigners {
        if self.is_over(&self.key) {
            // Who has lost its share does not know who has one.
            return KnownSigners { is_changing: true, ..KnownSigners::default() };
        }
        // Former shares count as long as this member gives them.
        let former = self.unsettled.iter().flatten();
        let members: BTreeSet<MemberId> =
            self.generations().flat_map(|key| &key.members).chain(former).copied().collect();
        let has_others = self.generations().any(|key| key.members != members);
        let present = self.key.members.iter().copied().collect();
        KnownSigners { members, is_changing: self.unsettled.is_some() || has_others, present }
    }

    /// Of the generations that this member holds, that in which the fewest members have to tell a limit.
    fn weakest_threshold(&self) -> Threshold {
        let all = self.generations().map(|key| key.threshold);
        all.min_by_key(|threshold| threshold.limit_tellers()).unwrap_or(self.key.threshold)
    }

    /// Whether a write at or above this has returned.
    fn covers(&self, hrs: Hrs) -> bool {
        let receipt = self.receipt.as_ref();
        receipt.is_some_and(|receipt| receipt.covers(&self.key.chain, &self.key.id, hrs))
    }

    /// Whether too many answers for this coordinator already wait for the disk.
    fn is_busy(&self, caller: Caller) -> bool {
        let of_the_same = self.pending.iter().filter(|pending| pending.caller == caller);
        of_the_same.count() >= MOST_PENDING_RESPONSES
    }

    /// Applies the rule, and checks that the height is not far above what others have signed.
    fn decide(&self, fields: &Fields, now: UnixMillis) -> Result<Decision, Denial> {
        let limit = self.height_jump;
        let decision = decide(&self.record, &self.key.chain, fields, now, limit)?;
        if let Some(observed) = self.observed {
            observed.check(&self.record, fields.hrs().height, now, limit)?;
        }
        Ok(decision)
    }

    /// I1, I2: applies the rule and moves the record. The new record applies to every later request
    /// at once, before its write returns.
    fn rule(
        &mut self,
        fields: &Fields,
        extension: Option<&Extension>,
        now: UnixMillis,
    ) -> Result<Option<Transition>, Denial> {
        let hrs = fields.hrs();
        let digest = extension.map(Extension::digest);
        if digest.is_some_and(|digest| self.extensions.is_too_many(hrs, &digest)) {
            return Err(Denial::TooManyExtensions { hrs, limit: MOST_EXTENSIONS });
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
            self.extensions.count(hrs, digest);
        }
        Ok(write)
    }

    /// I3: releases the answer if a receipt covers it. Otherwise the answer stays pending.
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

impl Extensions {
    fn is_too_many(&self, hrs: Hrs, digest: &[u8; 32]) -> bool {
        self.at == Some(hrs)
            && !self.digests.contains(digest)
            && self.digests.len() >= MOST_EXTENSIONS as usize
    }

    fn count(&mut self, hrs: Hrs, digest: [u8; 32]) {
        if self.at != Some(hrs) {
            self.at = Some(hrs);
            self.digests.clear();
        }
        self.digests.insert(digest);
    }
}
