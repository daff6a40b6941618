//! A single-threaded simulation of cosigners whose processes, disks and network can fail at any
//! step.
//!
//! Nothing is signed here: a simulated watermark is the set of generations that could no longer
//! sign when it was read. After a change of holders, a cosigner settles by merging its peers'
//! watermarks.

mod adopt;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};

use cosigner_core::frost::deal::deal;
use cosigner_core::key_share::{KeyShare, combine, split};
use cosigner_core::types::{
    self, Algorithm, CertificatePin, ChainId, Cluster, ClusterKey, MemberId, Threshold,
};
use cosigner_core::watermark::{KeyEvent, Record, Stored, transition};
use rand_core::TryRng as _;

use super::{
    Bytes, Call, CallReply, CustodyError, Generation, LocalKeyState, Member, Peers, Proposal,
    ReshareRequest, ShareStore, SplitKey,
};
use crate::call::CallError;
use crate::custody::{ImportExtras, SigningHistory};
use crate::signing::tests::TestRng;

type Process = Member<Net, Disk>;

/// All cosigners, their disks, and the scheduled failures.
struct World {
    me: Weak<World>,
    disks: BTreeMap<MemberId, Arc<Mutex<DiskState>>>,
    processes: Mutex<BTreeMap<MemberId, Arc<Process>>>,
    /// The number of steps until a crash. The cosigner that takes the last step crashes.
    steps_until_crash: Mutex<Option<u32>>,
    crashed: Mutex<BTreeSet<MemberId>>,
    /// Whether the test has removed shares, which disables `check`.
    has_lost_shares: Mutex<bool>,
    /// A cosigner that always reports that it does not yet know what was signed.
    never_settles: Mutex<Option<MemberId>>,
    /// For each generation, the cosigners that know everything that it has signed, because it could
    /// no longer sign when they asked.
    informed_members: Mutex<BTreeMap<u32, BTreeSet<MemberId>>>,
    /// Every generation that was ever held.
    all_generations: Mutex<BTreeMap<Generation, ClusterKey>>,
    /// The cosigners that have ever held a share of each generation.
    holders_ever: Mutex<BTreeMap<Generation, BTreeSet<MemberId>>>,
    rng: Mutex<TestRng>,
}

/// The state that survives a restart.
struct DiskState {
    cluster: Cluster,
    held: BTreeMap<Generation, (ClusterKey, [u8; 32])>,
    is_settled: bool,
    /// Whether the cosigner's process has yet to start signing for the chain.
    is_idle: bool,
    /// Its disk may be rolled back.
    is_unproven: bool,
    /// Its watermark says that earlier generations are retired.
    min_generation: u32,
    /// The initial watermark of an imported key.
    initial_history: Option<SigningHistory>,
    /// The stops of its key.
    record: Record,
}

/// One cosigner's simulated connections to its peers.
struct Net(MemberId, Weak<World>);
/// One cosigner's simulated storage.
struct Disk(MemberId, Weak<World>);

fn chain() -> ChainId {
    ChainId::new("test-1").unwrap()
}

fn id(number: u16) -> MemberId {
    MemberId::new(number.into()).unwrap()
}

fn members(n: u16) -> Cluster {
    let member = |number: u16| types::Member {
        id: id(number),
        address: format!("10.0.0.{number}:2222"),
        certificate: CertificatePin([u8::try_from(number).unwrap(); 32]),
    };
    Cluster::new(1, (1..=n).map(member).collect(), vec![]).unwrap()
}

fn generation(cluster: &Cluster) -> Option<Generation> {
    let number = cluster.keys().get(&chain())?.generation;
    Some(Generation { number, setup: cluster.key_hash(&chain())? })
}

impl World {
    /// A cluster of `n` cosigners with a `t`-of-`n` key, or without a key if `t` is `None`.
    fn new(t: Option<u16>, n: u16, seed: u64) -> Arc<Self> {
        Self::with_others(t, n, 0, seed)
    }

    /// Approves the request on all cosigners. Crashed cosigners miss it.
    async fn approve_on_all(self: &Arc<Self>, request: &ReshareRequest) {
        for member in self.disks.keys() {
            drop(self.process(*member).approve_reshare(&chain(), request).await);
        }
    }

    /// A cluster with `n` share holders, and `others` listed members without a share.
    fn with_others(t: Option<u16>, n: u16, others: u16, seed: u64) -> Arc<Self> {
        Self::with_algorithm(Algorithm::Ed25519, t, (n, others), seed)
    }

    fn with_algorithm(
        algorithm: Algorithm,
        t: Option<u16>,
        (n, others): (u16, u16),
        seed: u64,
    ) -> Arc<Self> {
        let mut cluster = members(n);
        let mut shares = BTreeMap::new();
        if let Some(t) = t {
            let threshold = Threshold::new(t, n).unwrap();
            let holders = (threshold, &cluster.members().keys().copied().collect());
            let public_key;
            (public_key, shares) =
                split(algorithm, &[3; 32], holders, &mut TestRng(seed, 0), |_, _| ()).unwrap();
            let key = ClusterKey {
                chain: chain(),
                public_key,
                threshold: Some(threshold),
                generation: 1,
                verifying_shares: shares
                    .iter()
                    .map(|(&id, share)| (id, share.public().clone()))
                    .collect(),
            };
            cluster = cluster.with_key(key).unwrap();
        }

        if others > 0 {
            let all = members(n + others).members().values().cloned().collect();
            cluster = cluster.with_members(all).unwrap();
        }

        let disk = |me: &MemberId| {
            let key = cluster.keys().get(&chain()).cloned();
            let held = shares.get(me).zip(key).map(|(share, key)| (key, *share.to_bytes()));
            let held = generation(&cluster).zip(held).into_iter().collect();
            let state = DiskState {
                cluster: cluster.clone(),
                held,
                is_settled: true,
                is_idle: false,
                is_unproven: false,
                min_generation: 0,
                initial_history: None,
                record: Record::never_signed(types::UnixMillis(1)),
            };
            (*me, Arc::new(Mutex::new(state)))
        };
        let disks = cluster.members().keys().map(disk).collect();

        let world = Arc::new_cyclic(|me| Self {
            me: me.clone(),
            disks,
            processes: Mutex::default(),
            steps_until_crash: Mutex::new(None),
            crashed: Mutex::default(),
            has_lost_shares: Mutex::default(),
            never_settles: Mutex::default(),
            informed_members: Mutex::default(),
            all_generations: Mutex::default(),
            holders_ever: Mutex::default(),
            rng: Mutex::new(TestRng(seed, 1)),
        });
        world.start_all();
        world
    }

    /// Restarts every cosigner, so that it knows only what is on its disk.
    fn start_all(&self) {
        *self.steps_until_crash.lock().unwrap() = None;
        self.crashed.lock().unwrap().clear();
        let process = |&me: &MemberId| {
            let net = Net(me, self.me.clone());
            let disk = Disk(me, self.me.clone());
            (me, Arc::new(Member::new(me, net, disk)))
        };
        *self.processes.lock().unwrap() = self.disks.keys().map(process).collect();
    }

    fn process(&self, member: MemberId) -> Arc<Process> {
        Arc::clone(&self.processes.lock().unwrap()[&member])
    }

    /// Counts one step of a cosigner. Returns `false` if it has crashed, or crashes in this step.
    fn step(&self, member: MemberId) -> bool {
        let mut crashed = self.crashed.lock().unwrap();
        let mut countdown = self.steps_until_crash.lock().unwrap();
        if let Some(left) = countdown.as_mut() {
            *left = left.saturating_sub(1);
            if *left == 0 {
                *countdown = None;
                crashed.insert(member);
            }
        }
        !crashed.contains(&member)
    }

    fn random(&self, below: u32) -> u32 {
        self.rng.lock().unwrap().try_next_u32().unwrap() % below
    }

    /// Checks the invariants that must hold at every step. Each cosigner coordinates with a
    /// generation that all its holders hold, and no two disjoint signing sets can sign different
    /// contents at one height.
    fn check(&self) {
        if *self.has_lost_shares.lock().unwrap() {
            return;
        }

        let mut holders: BTreeMap<Generation, BTreeSet<MemberId>> = BTreeMap::new();
        let mut all_generations = self.all_generations.lock().unwrap();
        for (member, disk) in &self.disks {
            for (generation, (key, _)) in &disk.lock().unwrap().held {
                holders.entry(*generation).or_default().insert(*member);
                all_generations.insert(*generation, key.clone());
            }
        }

        let active = |disk: &Arc<Mutex<DiskState>>| generation(&disk.lock().unwrap().cluster);
        let newest = self.disks.values().filter_map(active).max();
        let newest = newest.and_then(|newest| all_generations.get(&newest));
        for (member, disk) in &self.disks {
            let Some(active) = active(disk) else { continue };
            let Some(key) = all_generations.get(&active) else { continue };
            // A cosigner that has been removed leaves the coordination to the others.
            if !newest.is_some_and(|newest| newest.verifying_shares.contains_key(member)) {
                continue;
            }
            for other in key.verifying_shares.keys() {
                let holds = holders.get(&active).is_some_and(|members| members.contains(other));
                assert!(holds, "{member} uses {active:?}, {other} lacks it");
            }
        }

        let mut holders_ever = self.holders_ever.lock().unwrap();
        for (generation, holders) in &holders {
            holders_ever.entry(*generation).or_default().extend(holders);
        }

        // No quorum that ever held one generation may be disjoint from a quorum that holds another
        // and does not know what the first has signed.
        let informed_members = self.informed_members.lock().unwrap();
        let t = |generation: &Generation| all_generations[generation].threshold.unwrap().t();
        for (one, signers) in holders_ever.iter() {
            for (other, others) in holders.iter().filter(|(other, _)| *other != one) {
                let knows = |member: &&MemberId| {
                    informed_members.get(&one.number).is_some_and(|all| all.contains(member))
                };
                let others: BTreeSet<MemberId> =
                    others.iter().filter(|member| !knows(member)).copied().collect();
                let has_disjoint_quorums = signers.len() >= t(one).into()
                    && others.len() >= t(other).into()
                    && signers.union(&others).count() >= usize::from(t(one) + t(other));
                assert!(
                    !has_disjoint_quorums,
                    "disjoint quorums: {one:?} of {signers:?}, {other:?} of {others:?}"
                );
            }
        }
    }

    /// The generations that can no longer sign.
    fn retired_generations(&self) -> BTreeSet<u32> {
        let all_generations = self.all_generations.lock().unwrap().clone();
        let is_retired = |(generation, key): &(&Generation, &ClusterKey)| {
            let holds = |member: &&MemberId| {
                self.disks[*member].lock().unwrap().held.contains_key(generation)
            };
            key.verifying_shares.keys().filter(holds).count() < key.threshold.unwrap().t().into()
        };
        all_generations.iter().filter(is_retired).map(|(generation, _)| generation.number).collect()
    }

    /// Returns the key, after checking that a random threshold of the active shares reconstructs
    /// it.
    fn key(&self) -> ClusterKey {
        let key = self.disks[&id(1)].lock().unwrap().cluster.keys()[&chain()].clone();
        let t = usize::from(key.threshold.unwrap().t());
        let mut shares = BTreeMap::new();
        for (member, disk) in &self.disks {
            let disk = disk.lock().unwrap();
            assert_eq!(
                disk.cluster.keys()[&chain()],
                key,
                "all member lists must have the same key"
            );
            if !key.verifying_shares.contains_key(member) {
                assert!(disk.held.is_empty(), "removed member {member} still has a share");
                continue;
            }
            let held = &disk.held[&generation(&disk.cluster).unwrap()];
            shares.insert(*member, share_of(held));
        }

        while shares.len() > t {
            let left_out = *shares.keys().nth(self.random(shares.len() as u32) as usize).unwrap();
            shares.remove(&left_out);
        }
        assert!(combine(&shares, &key.public_key).is_some(), "the shares must reconstruct the key");
        key
    }
}

fn share_of((key, share): &(ClusterKey, [u8; 32])) -> KeyShare {
    KeyShare::from_bytes(key.public_key.algorithm(), share).unwrap()
}

/// The part of a simulated watermark that precedes the retired generations.
fn encode(record: Record) -> Vec<u8> {
    let key = types::KeyId::from_bytes([1; 32]);
    Stored { chain: chain(), key, seq: 0, record }.to_full_bytes().unwrap()
}

fn signers(key: &ClusterKey) -> (BTreeSet<MemberId>, Threshold) {
    (key.verifying_shares.keys().copied().collect(), key.threshold.unwrap())
}

impl Peers for Net {
    fn call(
        &self,
        to: MemberId,
        call: &Call,
    ) -> impl Future<Output = Result<CallReply, CallError>> + Send {
        let from = self.0;
        let world = self.1.upgrade().unwrap();
        let call = call.clone();
        let answered: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(async move {
            // Deliver calls in a random order.
            for _ in 0..world.random(4) {
                tokio::task::yield_now().await;
            }

            let crash_error = || CallError::failed("is gone");
            if !world.step(from) || !world.step(to) {
                return Err(crash_error());
            }

            let text = serde_json::to_vec(&call).unwrap();
            let reply =
                world.process(to).answer(from, serde_json::from_slice(&text).unwrap()).await;
            if world.step(to) && world.step(from) { Ok(reply) } else { Err(crash_error()) }
        });
        answered
    }
}

impl Disk {
    fn with<T>(&self, action: impl FnOnce(&mut DiskState) -> T) -> Result<T, CallError> {
        let world = self.1.upgrade().unwrap();
        let crash_error = || CallError::failed("is gone");
        if !world.step(self.0) {
            return Err(crash_error());
        }

        let done = action(&mut world.disks[&self.0].lock().unwrap());
        world.check();
        // The cosigner may crash before it can report the result.
        if world.step(self.0) { Ok(done) } else { Err(crash_error()) }
    }
}

impl ShareStore for Disk {
    async fn local_state(&self, _: &ChainId) -> Result<LocalKeyState, CallError> {
        self.with(|state| LocalKeyState {
            cluster: state.cluster.clone(),
            active: generation(&state.cluster),
            held: state.held.iter().map(|(held, (key, _))| (*held, key.clone())).collect(),
            is_settled: state.is_settled,
            is_proven: !state.is_unproven,
            min_generation: state.min_generation,
            serves: !state.is_idle,
            lacks_required_rpc: false,
        })
    }

    async fn share(&self, _: &ChainId, public: Bytes) -> Result<KeyShare, CallError> {
        self.with(|state| {
            let mut all = state.held.values().map(share_of);
            let share = all.find(|share| *share.public() == public.0);
            share.ok_or_else(|| CallError::failed("has no such share"))
        })?
    }

    async fn hold(
        &self,
        key: ClusterKey,
        share: KeyShare,
        past: Option<SigningHistory>,
    ) -> Result<Generation, CallError> {
        self.with(|state| {
            state.initial_history =
                state.initial_history.max(Some(past.unwrap_or(SigningHistory::Nothing)));

            let next = signers(&key);
            let quorums_overlap = |(held, _): &(ClusterKey, _)| {
                let held = signers(held);
                types::quorums_intersect((&next.0, next.1), (&held.0, held.1))
            };
            if !state.held.values().all(quorums_overlap) {
                return Err(CallError::failed("has shares that could sign beside these"));
            }

            let next = state.cluster.with_key(key.clone()).unwrap();
            let generation = generation(&next).unwrap();
            state.held.insert(generation, (key, *share.to_bytes()));
            Ok(generation)
        })?
    }

    async fn activate(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> Result<Option<String>, CallError> {
        self.with(|state| {
            if self::generation(&state.cluster) > Some(generation) {
                return Err(CallError::failed("newer shares are active"));
            }

            let present = state.cluster.keys().get(&chain()).map(|key| signers(key).0);
            let is_change = present.is_some_and(|present| present != signers(&key).0);
            state.is_settled &= !is_change || !state.held.contains_key(&generation);
            state.cluster = state.cluster.with_key(key).unwrap().as_edition(serial);
            assert_eq!(self::generation(&state.cluster), Some(generation));
            Ok(None)
        })?
    }

    async fn forget(
        &self,
        _: &ChainId,
        generation: Generation,
    ) -> Result<Option<String>, CallError> {
        self.with(|state| {
            if self::generation(&state.cluster) != Some(generation) {
                return Err(CallError::failed("newer shares are active"));
            }

            let key = &state.cluster.keys()[&chain()];
            let is_holder = key.verifying_shares.contains_key(&self.0);
            state.held.retain(|held, _| is_holder && *held >= generation);
            state.is_settled |= !is_holder;
            Ok(None)
        })?
    }

    async fn marks(&self, _: &ChainId) -> Result<Option<Bytes>, CallError> {
        let retired = self.1.upgrade().unwrap().retired_generations();
        let retired = serde_json::to_vec(&retired).unwrap();
        self.with(|state| Some(Bytes([encode(state.record.clone()), retired].concat())))
    }

    async fn record(&self, _: &ClusterKey) -> Result<Option<Record>, CallError> {
        self.with(|state| Some(state.initial_history?.record(None, types::UnixMillis(1))))
    }

    async fn merge_watermarks(
        &self,
        _: &ChainId,
        records: Vec<Bytes>,
        _: u32,
    ) -> Result<(), CallError> {
        let world = self.1.upgrade().unwrap();
        // Only the generations that were already retired when the first peer answered become known.
        let start = encode(Record::never_signed(types::UnixMillis(1))).len();
        let retired = records
            .iter()
            .map(|record| serde_json::from_slice::<BTreeSet<u32>>(&record.0[start..]).unwrap());
        let retired = retired.reduce(|one, other| &one & &other).unwrap_or_default();

        self.with(|_| ())?;
        let mut informed_members = world.informed_members.lock().unwrap();
        for generation in retired {
            informed_members.entry(generation).or_default().insert(self.0);
        }
        Ok(())
    }

    fn keep(&self, _: &ChainId, _: Bytes, _: ImportExtras) {
        panic!("these tests import no settings or last signature")
    }

    async fn list_whole(
        &self,
        _: ClusterKey,
        _: SigningHistory,
    ) -> Result<Option<String>, CallError> {
        panic!("these tests import no whole key")
    }

    /// The chain has only default settings.
    async fn settings(&self, _: &ChainId) -> Result<String, CallError> {
        Ok(String::new())
    }

    async fn take_settings(
        &self,
        _: &ChainId,
        settings: String,
    ) -> Result<Option<String>, CallError> {
        assert_eq!(settings, "");
        Ok(None)
    }

    async fn settle(&self, _: &ChainId) -> Result<(), CallError> {
        let never = *self.1.upgrade().unwrap().never_settles.lock().unwrap();
        self.with(|state| state.is_settled = never != Some(self.0))
    }
}

fn ignore_progress(_: String) {}

/// A request for this threshold.
fn with_threshold(threshold: u16) -> ReshareRequest {
    ReshareRequest { threshold: Some(threshold), ..ReshareRequest::default() }
}

/// A request to give these members a share.
fn adding(members: &[u16]) -> ReshareRequest {
    ReshareRequest { add: ids(members), ..ReshareRequest::default() }
}

/// A request to take the shares of these members away.
fn removing(members: &[u16]) -> ReshareRequest {
    ReshareRequest { remove: ids(members), ..ReshareRequest::default() }
}

#[tokio::test]
async fn cosigners_create_a_key_with_dkg_and_reshare_it() {
    create_and_reshare(Algorithm::Ed25519).await;
    create_and_reshare(Algorithm::Bls12381).await;
}

async fn create_and_reshare(algorithm: Algorithm) {
    let world = World::new(None, 3, 1);
    let created_key =
        world.process(id(2)).new_key(&chain(), (2, algorithm), &ignore_progress).await.unwrap();
    assert_eq!((world.key(), created_key.public_key.algorithm()), (created_key.clone(), algorithm));

    let refused = world.process(id(1)).new_key(&chain(), (2, algorithm), &ignore_progress).await;
    assert_eq!(refused, Err(CustodyError::HasKey(chain())));

    for (threshold, t) in [(None, 2), (Some(3), 3), (None, 3), (Some(2), 2)] {
        let before = world.key();
        let request = ReshareRequest { threshold, ..ReshareRequest::default() };
        if threshold.is_some() {
            // Each cosigner waits for its own operator.
            for member in [1, 2] {
                let refused =
                    world.process(id(member)).reshare(&chain(), &request, &ignore_progress).await;
                let refused = refused.unwrap_err().to_string();
                let expected = "cosigner 3 refused: waits for its own operator";
                assert!(refused.contains(expected), "{refused}");
            }
        }

        let reshared =
            world.process(id(3)).reshare(&chain(), &request, &ignore_progress).await.unwrap();
        assert_eq!(world.key(), reshared);
        assert_eq!(reshared.public_key, created_key.public_key);
        assert_eq!(
            (reshared.generation, reshared.threshold.unwrap().t()),
            (before.generation + 1, t)
        );
        for (member, share) in &before.verifying_shares {
            assert_ne!(reshared.verifying_shares[member], *share);
        }
        for disk in world.disks.values() {
            assert_eq!(disk.lock().unwrap().held.len(), 1, "the previous share must be wiped");
        }
    }
}

#[tokio::test]
async fn reshare_refuses_unsafe_thresholds_offline_peers_and_mismatched_lists() {
    let world = World::new(Some(2), 3, 1);
    let one = world.process(id(1));
    let key = world.key();
    let refused =
        one.reshare(&chain(), &with_threshold(1), &ignore_progress).await.unwrap_err().to_string();
    assert!(refused.contains("1-of-3 threshold is unsafe"), "{refused}");

    let other = ChainId::new("other-1").unwrap();
    world.crashed.lock().unwrap().extend([id(2), id(3)]);
    let refused = one
        .reshare(&chain(), &ReshareRequest::default(), &ignore_progress)
        .await
        .unwrap_err()
        .to_string();
    assert_eq!(refused, "cosigner 2 is gone; cosigner 3 is gone");

    world.start_all();
    let refused = World::new(None, 3, 1)
        .process(id(1))
        .reshare(&other, &ReshareRequest::default(), &ignore_progress)
        .await;
    assert_eq!(refused, Err(CustodyError::NoSplitKey(other)));
    assert_eq!(world.key(), key);

    // One cosigner has an additional chain in its member list.
    let more = world.disks[&id(3)]
        .lock()
        .unwrap()
        .cluster
        .with_key(ClusterKey { chain: ChainId::new("other-1").unwrap(), ..key });
    world.disks[&id(3)].lock().unwrap().cluster = more.unwrap();
    let refused =
        world.process(id(1)).reshare(&chain(), &ReshareRequest::default(), &ignore_progress).await;
    assert_eq!(refused, Err(CustodyError::DifferentLists(vec![id(3)])));
}

/// All cosigners have stored new shares, and none has activated them yet.
async fn stored_but_inactive() -> (Arc<World>, Generation) {
    let world = World::new(Some(2), 3, 1);
    // The leader crashes before it can activate the shares.
    let crash_on_progress = |message: String| {
        if message.contains("stored") {
            world.crashed.lock().unwrap().insert(id(1));
        }
    };
    world
        .process(id(1))
        .reshare(&chain(), &ReshareRequest::default(), &crash_on_progress)
        .await
        .unwrap_err();

    world.start_all();
    let held = world.disks[&id(1)].lock().unwrap().held.keys().next_back().copied().unwrap();
    assert_eq!(held.number, 2);
    (world, held)
}

fn activation_call(world: &World, generation: Generation) -> Call {
    let key = SplitKey::from_key(&world.disks[&id(1)].lock().unwrap().held[&generation].0);
    Call::Use { chain: chain(), generation, serial: 3, key }
}

fn assert_refused(reply: CallReply, expected: &str) {
    let CallReply::Refused(reason) = reply else { panic!("{reply:?}") };
    assert!(reason.contains(expected), "{reason}");
}

#[tokio::test]
async fn shares_are_activated_only_when_all_holders_have_them() {
    let (world, generation) = stored_but_inactive().await;
    world.disks[&id(3)].lock().unwrap().held.remove(&generation);
    let call = activation_call(&world, generation);
    assert_refused(
        world.process(id(1)).answer(id(2), call).await,
        "cosigner 3 has not confirmed having these shares",
    );
}

/// Cosigner 3 is online when the operator approves its removal.
#[tokio::test]
async fn leaving_holder_must_confirm_shares_unless_offline_at_approval() {
    let (world, generation) = stored_but_inactive().await;
    world.disks[&id(3)].lock().unwrap().held.remove(&generation);
    let call = activation_call(&world, generation);
    let one = world.process(id(1));
    let ask = || one.answer(id(2), call.clone());

    let leave = ReshareRequest { threshold: Some(2), ..removing(&[3]) };
    one.approve_reshare(&chain(), &leave).await.unwrap();
    assert_refused(ask().await, "cosigner 3 has not confirmed having these shares");
    world.crashed.lock().unwrap().insert(id(3));
    assert_refused(ask().await, "cosigner 3 has not confirmed having these shares");

    // It counts as lost only if it was offline at the time of the approval.
    *world.has_lost_shares.lock().unwrap() = true;
    one.approve_reshare(&chain(), &leave).await.unwrap();
    assert_eq!(ask().await, CallReply::Done);
}

#[tokio::test]
async fn reshare_ends_as_unfinished_if_a_member_never_settles() {
    let world = World::with_others(Some(2), 3, 1, 1);
    *world.never_settles.lock().unwrap() = Some(id(3));
    let join = adding(&[4]);
    world.approve_on_all(&join).await;
    let result = world.process(id(1)).reshare(&chain(), &join, &ignore_progress).await;
    assert_eq!(result, Err(CustodyError::Unfinished));

    *world.never_settles.lock().unwrap() = None;
    let reshared = world.process(id(1)).reshare(&chain(), &join, &ignore_progress).await.unwrap();
    assert_eq!(signers(&reshared), (ids(&[1, 2, 3, 4]), Threshold::new(3, 4).unwrap()));
}

#[tokio::test]
async fn new_shares_are_not_stored_while_a_holder_is_unsettled() {
    let world = World::with_others(Some(2), 3, 1, 1);
    let join = adding(&[4]);
    world.approve_on_all(&join).await;

    // Cosigner 3 becomes unsettled after the leader has asked it.
    let unsettles = |message: String| {
        if message.contains("contributed") {
            world.disks[&id(3)].lock().unwrap().is_settled = false;
        }
    };

    let refused = world.process(id(1)).reshare(&chain(), &join, &unsettles).await.unwrap_err();
    assert!(
        refused.to_string().contains("an earlier membership change or a state recovery"),
        "{refused}"
    );

    for member in [1, 2, 4] {
        let disk = world.disks[&id(member)].lock().unwrap();
        assert!(disk.held.keys().all(|held| held.number == 1), "{member}");
    }
}

#[tokio::test]
async fn membership_change_waits_for_a_new_holder_to_serve_the_key() {
    let world = World::with_others(Some(2), 3, 2, 1);
    for member in [4, 5] {
        world.disks[&id(member)].lock().unwrap().is_idle = true;
    }

    let join = adding(&[4, 5]);
    world.approve_on_all(&join).await;
    let idle = world.process(id(1)).reshare(&chain(), &join, &ignore_progress).await;
    assert_eq!(idle, Err(CustodyError::NotServing(vec![id(4), id(5)])));
    assert_eq!(signers(&world.key()), (ids(&[1, 2, 3, 4]), Threshold::new(3, 4).unwrap()));

    world.disks[&id(4)].lock().unwrap().is_idle = false;
    let reshared = world.process(id(1)).reshare(&chain(), &join, &ignore_progress).await.unwrap();
    assert_eq!(signers(&reshared), (ids(&[1, 2, 3, 4, 5]), Threshold::new(3, 5).unwrap()));
}

/// A 3-of-4 cluster with a fifth member, in which these holders have run `state ceiling`.
fn paused_on(members: &[u16]) -> Arc<World> {
    let world = World::with_others(Some(3), 4, 1, 1);
    for member in members {
        let record = &mut world.disks[&id(*member)].lock().unwrap().record;
        let pause = KeyEvent::SetCeiling(types::Height::new(9).ok());
        *record = transition(Some(record), pause, record.at()).unwrap().record().clone();
    }
    world
}

async fn approve_and_reshare(
    world: &Arc<World>,
    request: &ReshareRequest,
) -> Result<ClusterKey, CustodyError> {
    world.approve_on_all(request).await;
    world.process(id(1)).reshare(&chain(), request, &ignore_progress).await
}

#[tokio::test]
async fn holders_and_threshold_do_not_change_while_one_holder_is_stopped_alone() {
    for stopped in [1, 4] {
        for request in [removing(&[3]), removing(&[4]), adding(&[5]), with_threshold(4)] {
            let world = paused_on(&[stopped]);
            let refusal = CustodyError::StoppedAlone { chain: chain(), members: vec![id(stopped)] };
            assert_eq!(approve_and_reshare(&world, &request).await, Err(refusal));
            assert!(world.disks.values().all(|disk| disk.lock().unwrap().held.len() <= 1));
        }
    }
}

#[tokio::test]
async fn stop_does_not_delay_a_reshare_that_cannot_spread_it() {
    approve_and_reshare(&paused_on(&[4]), &ReshareRequest::default()).await.unwrap();
    approve_and_reshare(&paused_on(&[1, 2, 3, 4]), &removing(&[4])).await.unwrap();

    let world = paused_on(&[4]);
    world.crashed.lock().unwrap().insert(id(4));
    approve_and_reshare(&world, &removing(&[4])).await.unwrap();
}

#[tokio::test]
async fn reshare_of_an_unserved_key_does_not_wait_for_holders_to_serve_it() {
    let world = World::new(Some(3), 5, 1);
    world.disks.values().for_each(|disk| disk.lock().unwrap().is_idle = true);
    let leave = removing(&[4, 5]);
    world.approve_on_all(&leave).await;
    let reshared = world.process(id(1)).reshare(&chain(), &leave, &ignore_progress).await.unwrap();
    assert_eq!(signers(&reshared), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));
}

#[tokio::test]
async fn interrupted_change_resumes_to_the_intended_threshold() {
    let world = World::new(Some(3), 5, 1);
    let leave = removing(&[4, 5]);
    world.approve_on_all(&leave).await;

    let crash_leader = |message: String| {
        if message.contains("are active") {
            world.crashed.lock().unwrap().insert(id(1));
        }
    };
    world.process(id(1)).reshare(&chain(), &leave, &crash_leader).await.unwrap_err();

    world.crashed.lock().unwrap().clear();
    world.approve_on_all(&leave).await;
    let reshared = world.process(id(1)).reshare(&chain(), &leave, &ignore_progress).await.unwrap();
    assert_eq!(signers(&reshared), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));

    // If no cosigner remembers the request, the threshold must be specified.
    let world = World::new(Some(3), 3, 1);
    let refused =
        world.process(id(1)).reshare(&chain(), &leave, &ignore_progress).await.unwrap_err();
    assert!(refused.to_string().contains("the threshold is currently 3-of-3"), "{refused}");
    let unknown = world.process(id(1)).reshare(&chain(), &adding(&[7]), &ignore_progress).await;
    assert_eq!(unknown, Err(CustodyError::Unlisted(vec![id(7)])));
}

#[tokio::test]
async fn previous_shares_are_wiped_only_when_all_use_the_new_ones() {
    let (world, generation) = stored_but_inactive().await;
    let name = || chain();
    let forget = || Call::Forget { chain: name(), generation };
    assert_refused(world.process(id(1)).answer(id(2), forget()).await, "cosigner 1 has not");

    for member in [1, 2] {
        let call = activation_call(&world, generation);
        assert_eq!(world.process(id(member)).answer(id(1), call).await, CallReply::Done);
    }
    assert_refused(world.process(id(1)).answer(id(2), forget()).await, "cosigner 3 has not");
    assert_eq!(world.disks[&id(1)].lock().unwrap().held.len(), 2);
}

#[tokio::test]
async fn change_settles_only_after_all_previous_shares_are_wiped() {
    let (world, generation) = stored_but_inactive().await;
    for member in [1, 2, 3] {
        let call = activation_call(&world, generation);
        assert_eq!(world.process(id(member)).answer(id(1), call).await, CallReply::Done);
    }

    world.disks[&id(1)].lock().unwrap().is_settled = false;
    let settle = || Call::Settle { chain: chain(), generation };
    assert_refused(
        world.process(id(1)).answer(id(2), settle()).await,
        "cosigners 2 and 3 have not",
    );

    for member in [1, 2, 3] {
        let forget = Call::Forget { chain: chain(), generation };
        assert_eq!(world.process(id(member)).answer(id(1), forget).await, CallReply::Done);
    }
    assert_eq!(world.process(id(1)).answer(id(2), settle()).await, CallReply::Done);
    assert!(world.disks[&id(1)].lock().unwrap().is_settled);
}

#[tokio::test]
async fn unproven_cosigner_refuses_to_report_its_watermarks() {
    let world = World::with_others(Some(2), 3, 0, 1);
    let marks = || {
        let call = Call::Marks { chain: chain() };
        async { world.process(id(2)).answer(id(1), call).await }
    };
    assert!(matches!(marks().await, CallReply::Marks(Some(_))));
    world.disks[&id(2)].lock().unwrap().is_unproven = true;
    assert_refused(marks().await, "cosigner 2");
}

/// A compromised cosigner claims that all cosigners use a key of its own making.
#[tokio::test]
async fn key_not_held_by_the_current_holders_cannot_be_activated() {
    let world = World::new(Some(2), 3, 1);
    let key = world.key();
    let mut own = key.clone();
    own.generation = 9;
    own.verifying_shares.retain(|member, _| *member == id(3));
    own.threshold = Threshold::new(1, 1).ok();
    let dealt = deal(&[4; 32], Threshold::new(2, 3).unwrap(), &mut TestRng(2, 0)).unwrap();
    let other = ClusterKey { generation: 9, public_key: dealt.public_key, ..key.clone() };

    for created_key in [own, other] {
        let list = members(3).with_key(created_key.clone()).unwrap();
        let generation = generation(&list).unwrap();
        let key = SplitKey::from_key(&created_key);
        let call = Call::Use { chain: chain(), generation, serial: 3, key };
        assert_refused(
            world.process(id(1)).answer(id(3), call).await,
            "waits for its own operator",
        );
    }
    assert_eq!(world.key(), key);
}

/// A leaving cosigner does not count as a holder of the new shares.
#[tokio::test]
async fn leaving_cosigner_does_not_count_as_a_holder_of_new_shares() {
    let world = World::new(Some(3), 5, 1);
    world.crashed.lock().unwrap().insert(id(4));
    world.approve_on_all(&removing(&[4])).await;

    let mut created_key = world.key();
    created_key.generation = 9;
    created_key.verifying_shares.retain(|member, _| ids(&[2, 3, 4]).contains(member));
    created_key.threshold = Threshold::new(2, 3).ok();

    let generation = generation(&members(5).with_key(created_key.clone()).unwrap()).unwrap();
    let key = SplitKey::from_key(&created_key);
    let call = Call::Use { chain: chain(), generation, serial: 3, key };
    assert_refused(world.process(id(1)).answer(id(3), call).await, "waits for its own operator");
}

/// A joining cosigner crashes before it has stored its share, and is removed again.
#[tokio::test]
async fn shares_lost_by_a_joining_cosigner_are_not_activated() {
    let world = World::with_others(Some(2), 3, 1, 1);
    let join = adding(&[4]);
    world.approve_on_all(&join).await;

    let crash_on_progress = |message: String| {
        if message.contains("stored") {
            world.disks[&id(4)].lock().unwrap().held.clear();
            world.crashed.lock().unwrap().insert(id(4));
        }
    };
    world.process(id(1)).reshare(&chain(), &join, &crash_on_progress).await.unwrap_err();

    *world.has_lost_shares.lock().unwrap() = true;
    let leave = removing(&[4]);
    world.approve_on_all(&leave).await;

    let has_three = |_: String| {
        let disk = world.disks[&id(1)].lock().unwrap();
        assert_eq!(signers(&disk.cluster.keys()[&chain()]).0, ids(&[1, 2, 3]));
    };
    let reshared = world.process(id(1)).reshare(&chain(), &leave, &has_three).await.unwrap();
    assert_eq!(signers(&reshared), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));
}

#[tokio::test]
async fn removing_two_lost_holders_turns_3_of_5_into_2_of_3() {
    let world = World::new(Some(3), 5, 1);
    world.crashed.lock().unwrap().extend(ids(&[4, 5]));
    *world.has_lost_shares.lock().unwrap() = true;
    let leave = removing(&[4, 5]);
    world.approve_on_all(&leave).await;
    let reshared = world.process(id(1)).reshare(&chain(), &leave, &ignore_progress).await.unwrap();
    assert_eq!(signers(&reshared), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));
}

/// All cosigners have activated the new holders. One is lost before the others have learned what
/// was signed.
#[tokio::test]
async fn a_holder_that_is_lost_in_the_middle_of_a_change_can_be_removed() {
    let world = World::with_others(Some(2), 3, 1, 1);
    let join = adding(&[4]);
    world.approve_on_all(&join).await;

    let crash_on_progress = |message: String| {
        if message.contains("are active") {
            world.crashed.lock().unwrap().insert(id(4));
        }
    };
    world.process(id(1)).reshare(&chain(), &join, &crash_on_progress).await.unwrap_err();

    *world.has_lost_shares.lock().unwrap() = true;
    let leave = removing(&[4]);
    world.approve_on_all(&leave).await;
    let reshared = world.process(id(1)).reshare(&chain(), &leave, &ignore_progress).await.unwrap();
    assert_eq!(signers(&reshared), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));
}

#[tokio::test]
async fn earlier_share_generation_cannot_be_reactivated() {
    let (world, generation) = stored_but_inactive().await;
    let call = |generation| activation_call(&world, generation);
    assert_eq!(world.process(id(1)).answer(id(1), call(generation)).await, CallReply::Done);
    let previous = *world.disks[&id(1)].lock().unwrap().held.keys().next().unwrap();
    assert_refused(
        world.process(id(1)).answer(id(2), call(previous)).await,
        "already has newer shares",
    );
}

#[tokio::test]
async fn reshare_is_refused_if_any_cosigner_knows_the_generation_is_retired() {
    for informed_member in [1, 2, 3] {
        let world = World::new(Some(2), 3, 1);
        let key = world.key();
        world.disks[&id(informed_member)].lock().unwrap().min_generation = 3;
        let refused = world
            .process(id(1))
            .reshare(&chain(), &ReshareRequest::default(), &ignore_progress)
            .await;
        assert_eq!(refused, Err(CustodyError::RetiredGeneration(1)));

        // A malicious leader may skip that check. Member 3 is not a dealer, and only receives.
        let dealer = |member| (id(member), Bytes(key.verifying_shares[&id(member)].clone()));
        let proposal = Proposal {
            run: Bytes(vec![1; 16]),
            chain: chain(),
            holders: ids(&[1, 2, 3]),
            threshold: 2,
            generation: 4,
            list: members(3).hash_excluding(&chain()),
            dealers: Some([1, 2].map(dealer).into()),
            is_bls: false,
            shards: None,
        };
        let reply = world.process(id(informed_member)).answer(id(1), Call::Deal(proposal)).await;
        assert_eq!(reply, CallReply::Refused(CustodyError::RetiredGeneration(1).to_string()));
    }
}

#[tokio::test]
async fn dkg_part_is_sent_only_to_a_peer_with_the_same_transcript() {
    let world = World::new(None, 3, 1);
    let run = Bytes(vec![1; 16]);
    let proposal = Proposal {
        run: run.clone(),
        chain: chain(),
        holders: [1, 2, 3].map(id).into(),
        threshold: 2,
        generation: 1,
        list: members(3).hash_excluding(&chain()),
        dealers: None,
        is_bls: false,
        shards: None,
    };

    let mut dealings = BTreeMap::new();
    for member in 1..=3 {
        let reply = world.process(id(member)).answer(id(1), Call::Deal(proposal.clone())).await;
        let CallReply::Dealt(Some(dealing)) = reply else { panic!("{reply:?}") };
        dealings.insert(id(member), dealing);
    }

    let one = world.process(id(1));
    let agree = Call::Agree { run: run.clone(), dealings };
    let CallReply::Agreed(transcript) = one.answer(id(1), agree).await else { panic!() };
    let part = |transcript| Call::Part { run: run.clone(), transcript };
    assert!(matches!(one.answer(id(2), part(transcript)).await, CallReply::Part(_)));
    assert_refused(one.answer(id(2), part(Bytes(vec![0; 32]))).await, "different contributions");
}

#[tokio::test]
async fn reshare_repairs_a_missing_or_stale_share() {
    let world = World::new(Some(2), 3, 1);
    *world.has_lost_shares.lock().unwrap() = true;
    let first = world.disks[&id(3)].lock().unwrap().held.clone();
    let list = world.disks[&id(3)].lock().unwrap().cluster.clone();
    world
        .process(id(1))
        .reshare(&chain(), &ReshareRequest::default(), &ignore_progress)
        .await
        .unwrap();

    for lost in [BTreeMap::new(), first] {
        let is_restored = !lost.is_empty();
        world.disks[&id(3)].lock().unwrap().held = lost;
        if is_restored {
            world.disks[&id(3)].lock().unwrap().cluster = list.clone();
            let refused = world
                .process(id(3))
                .reshare(&chain(), &ReshareRequest::default(), &ignore_progress)
                .await;
            assert_eq!(refused, Err(CustodyError::Outdated(vec![id(1), id(2)])));
        }
        let reshared = world
            .process(id(2))
            .reshare(&chain(), &ReshareRequest::default(), &ignore_progress)
            .await
            .unwrap();
        assert_eq!(world.key(), reshared);
    }

    world.disks[&id(3)].lock().unwrap().held.clear();
    world.disks[&id(2)].lock().unwrap().held.clear();
    let refused = world
        .process(id(1))
        .reshare(&chain(), &ReshareRequest::default(), &ignore_progress)
        .await
        .unwrap_err()
        .to_string();
    assert_eq!(
        refused,
        "2 cosigners with a share of the key are needed, but only cosigner 1 has one"
    );
}

#[tokio::test]
async fn adding_and_removing_holders_preserves_the_public_key() {
    let world = World::with_others(Some(2), 3, 2, 1);
    let public_key =
        world.disks[&id(1)].lock().unwrap().cluster.keys()[&chain()].public_key.clone();

    let reshared = world
        .process(id(2))
        .reshare(&chain(), &ReshareRequest::default(), &ignore_progress)
        .await
        .unwrap();
    assert_eq!(signers(&reshared).0, ids(&[1, 2, 3]), "a plain reshare must not add holders");

    // No cosigner can add or remove a holder on behalf of its peers.
    let join = adding(&[4, 5]);
    let refused =
        world.process(id(2)).reshare(&chain(), &join, &ignore_progress).await.unwrap_err();
    assert!(
        refused.to_string().contains("cosigner 3 refused: waits for its own operator"),
        "{refused}"
    );

    for member in [1, 3, 4, 5] {
        world.process(id(member)).approve_reshare(&chain(), &join).await.unwrap();
    }
    let reshared = world.process(id(2)).reshare(&chain(), &join, &ignore_progress).await.unwrap();
    assert_eq!(signers(&reshared), (ids(&[1, 2, 3, 4, 5]), Threshold::new(3, 5).unwrap()));
    assert_eq!(world.key(), reshared);

    let leave = removing(&[1, 5]);
    let refused =
        world.process(id(2)).reshare(&chain(), &leave, &ignore_progress).await.unwrap_err();
    assert!(
        refused.to_string().contains("cosigner 3 refused: waits for its own operator"),
        "{refused}"
    );
    let own = world.process(id(1)).reshare(&chain(), &leave, &ignore_progress).await;
    assert_eq!(own, Err(CustodyError::LeaderHasNoShare));

    for member in [1, 3, 4, 5] {
        world.process(id(member)).approve_reshare(&chain(), &leave).await.unwrap();
    }

    // One of the leaving cosigners is already lost.
    world.crashed.lock().unwrap().insert(id(5));
    *world.has_lost_shares.lock().unwrap() = true;
    let reshared = world.process(id(2)).reshare(&chain(), &leave, &ignore_progress).await.unwrap();
    assert_eq!(signers(&reshared), (ids(&[2, 3, 4]), Threshold::new(2, 3).unwrap()));
    assert_eq!(reshared.public_key, public_key);
    assert!(world.disks[&id(1)].lock().unwrap().held.is_empty());
}

fn ids(members: &[u16]) -> BTreeSet<MemberId> {
    members.iter().map(|member| id(*member)).collect()
}

/// Finishes any interrupted run, and gives every member a share.
async fn reshare_to_all(
    world: &Arc<World>,
    process: &Process,
    all: u16,
) -> Result<ClusterKey, CustodyError> {
    let approve_and_reshare = async |request: ReshareRequest| {
        world.approve_on_all(&request).await;
        process.reshare(&chain(), &request, &ignore_progress).await
    };

    let mut key = approve_and_reshare(ReshareRequest::default()).await?;
    while key.verifying_shares.len() < all.into() {
        let (holders, t) = signers(&key);
        // Lower an n-of-n threshold first.
        if t.t() == t.n() && t.n() > 2 {
            approve_and_reshare(with_threshold(t.n() / 2 + 1)).await?;
        }

        let joining = (1..=all).find(|member| !holders.contains(&id(*member))).unwrap();
        let threshold = Some(t.n().div_ceil(2) + 1);
        key = approve_and_reshare(ReshareRequest { threshold, ..adding(&[joining]) }).await?;
    }
    Ok(key)
}

/// Up to two cosigners lead runs concurrently while processes crash and commands fail. A final run
/// must then succeed.
async fn schedule(seed: u64) {
    let sizes = [(2, 3, 0), (3, 4, 0), (3, 5, 0), (2, 3, 1), (2, 3, 2), (3, 4, 1)];
    let (t, n, others) = sizes[usize::try_from(seed % 6).unwrap()];
    let is_new = others == 0 && seed.is_multiple_of(4);
    let algorithm = if seed % 7 == 1 { Algorithm::Bls12381 } else { Algorithm::Ed25519 };
    let world = World::with_algorithm(algorithm, (!is_new).then_some(t), (n, others), seed);
    let all = n + others;

    let public_key = |world: &World| {
        let disk = world.disks[&id(1)].lock().unwrap();
        disk.cluster.keys().get(&chain()).map(|key| key.public_key.clone())
    };
    let before = public_key(&world);
    let any = || id(u16::try_from(world.random(all.into())).unwrap() + 1);

    for _ in 0..=world.random(4) {
        *world.steps_until_crash.lock().unwrap() = Some(1 + world.random(150 * u32::from(all)));
        let lead = |member: MemberId, request_kind: u32| {
            let process = world.process(member);
            let all_processes: Vec<_> = world.disks.keys().map(|id| world.process(*id)).collect();
            let target_member = any();
            async move {
                if is_new {
                    return process.new_key(&chain(), (t, algorithm), &ignore_progress).await;
                }

                let mut request = match request_kind {
                    0 => with_threshold(t + 1),
                    1 if others > 0 => removing(&[target_member.get()]),
                    2 if others > 0 => adding(&[target_member.get()]),
                    _ => ReshareRequest::default(),
                };
                // An explicit threshold also works after an interrupted change.
                if others > 0 && seed.is_multiple_of(5) {
                    request.threshold = Some(all / 2 + 1);
                }

                for process in all_processes {
                    // The cosigner may have no key yet, or may have crashed.
                    drop(process.approve_reshare(&chain(), &request).await);
                }
                process.reshare(&chain(), &request, &ignore_progress).await
            }
        };

        let first = any();
        let second = any();
        let one = lead(first, world.random(4));
        let two = lead(second, world.random(4));
        match world.random(2) {
            0 => drop(one.await),
            _ => drop(futures_util::future::join(one, two).await),
        }

        world.check();
        world.start_all();
    }

    // A repeated command finishes. A cosigner without a share refuses, so try each in turn.
    let mut done = Err(CustodyError::LeaderHasNoShare);
    for member in 1..=all {
        let process = world.process(id(member));
        done = if is_new {
            process.new_key(&chain(), (t, algorithm), &ignore_progress).await
        } else {
            Err(CustodyError::HasKey(chain()))
        };
        if let Err(CustodyError::HasKey(_)) = done {
            done = reshare_to_all(&world, &process, all).await;
        }
        if done.is_ok() {
            break;
        }
    }

    let key = done.unwrap_or_else(|error| panic!("schedule {seed}: {error}"));
    assert_eq!(world.key(), key, "schedule {seed}");
    assert_eq!(key.verifying_shares.len(), usize::from(all), "schedule {seed}");
    assert!(before.is_none_or(|before| before == key.public_key), "schedule {seed}");
}

#[tokio::test]
async fn interrupted_reshares_keep_a_usable_key_and_can_be_completed() {
    let schedules = std::env::var("COSIGNER_SCHEDULES").ok().and_then(|value| value.parse().ok());
    for seed in 0..schedules.unwrap_or(50) {
        schedule(seed).await;
    }
}
