//! Members in one thread, whose processes, disks and network fail at any step.

mod adopt;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};

use rand_core::TryRng as _;

use super::{
    Bytes, Call, CallReply, CustodyError, Generation, Local, Member, Peers, Proposal, SplitKey,
    Vault, Wish,
};
use crate::custody::Past;
use crate::frost::deal::deal;
use crate::key_share::{KeyShare, combine, split};
use crate::signing::tests::TestRng;
use crate::types::{
    self, Algorithm, CertificatePin, ChainId, Cluster, ClusterKey, MemberId, Threshold,
};
use crate::watermark::Record;

type Process = Member<Net, Disk>;

/// All members, their disks, and what fails next.
struct World {
    me: Weak<World>,
    disks: BTreeMap<MemberId, Arc<Mutex<Kept>>>,
    processes: Mutex<BTreeMap<MemberId, Arc<Process>>>,
    /// After so many steps the member that is making one dies.
    fuse: Mutex<Option<u32>>,
    dead: Mutex<BTreeSet<MemberId>>,
    /// A test has taken shares away.
    has_lost: Mutex<bool>,
    /// Says for ever that it does not know yet what was signed.
    never_settles: Mutex<Option<MemberId>>,
    /// Who knows all that was signed with the shares of a generation, because nobody could sign with them any more when
    /// it asked.
    known: Mutex<BTreeMap<u32, BTreeSet<MemberId>>>,
    /// Every generation that was ever held.
    made: Mutex<BTreeMap<Generation, ClusterKey>>,
    /// Who has had a share of each.
    holders_ever: Mutex<BTreeMap<Generation, BTreeSet<MemberId>>>,
    rng: Mutex<TestRng>,
}

/// What outlives a process.
struct Kept {
    cluster: Cluster,
    held: BTreeMap<Generation, (ClusterKey, [u8; 32])>,
    is_settled: bool,
    /// Its process does not sign for the chain yet.
    is_idle: bool,
    /// Its disk may have gone back.
    is_unproven: bool,
    /// Its watermark says that earlier generations are over.
    lowest: u32,
    /// Where the watermark of a key begins that has signed elsewhere.
    begins_above: Option<Past>,
}

struct Net(MemberId, Weak<World>);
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
    fn new(t: Option<u16>, n: u16, seed: u64) -> Arc<Self> {
        Self::with_others(t, n, 0, seed)
    }

    /// Who is dead does not hear it.
    async fn all_agree(self: &Arc<Self>, wish: &Wish) {
        for member in self.disks.keys() {
            drop(self.process(*member).agree(&chain(), wish).await);
        }
    }

    /// Besides the n members that have shares there are others in the list.
    fn with_others(t: Option<u16>, n: u16, others: u16, seed: u64) -> Arc<Self> {
        Self::of(Algorithm::Ed25519, t, (n, others), seed)
    }

    fn of(algorithm: Algorithm, t: Option<u16>, (n, others): (u16, u16), seed: u64) -> Arc<Self> {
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
            let kept = Kept {
                cluster: cluster.clone(),
                held,
                is_settled: true,
                is_idle: false,
                is_unproven: false,
                lowest: 0,
                begins_above: None,
            };
            (*me, Arc::new(Mutex::new(kept)))
        };
        let disks = cluster.members().keys().map(disk).collect();
        let world = Arc::new_cyclic(|me| Self {
            me: me.clone(),
            disks,
            processes: Mutex::default(),
            fuse: Mutex::new(None),
            dead: Mutex::default(),
            has_lost: Mutex::default(),
            never_settles: Mutex::default(),
            known: Mutex::default(),
            made: Mutex::default(),
            holders_ever: Mutex::default(),
            rng: Mutex::new(TestRng(seed, 1)),
        });
        world.start_all();
        world
    }

    /// Every member has a process that knows only what is on its disk.
    fn start_all(&self) {
        *self.fuse.lock().unwrap() = None;
        self.dead.lock().unwrap().clear();
        let process = |&me: &MemberId| {
            let (net, disk) = (Net(me, self.me.clone()), Disk(me, self.me.clone()));
            (me, Arc::new(Member::new(me, net, disk)))
        };
        *self.processes.lock().unwrap() = self.disks.keys().map(process).collect();
    }

    fn process(&self, member: MemberId) -> Arc<Process> {
        Arc::clone(&self.processes.lock().unwrap()[&member])
    }

    /// One step of a member. `false` if it is dead, or dies with this one.
    fn step(&self, member: MemberId) -> bool {
        let mut dead = self.dead.lock().unwrap();
        let mut fuse = self.fuse.lock().unwrap();
        if let Some(left) = fuse.as_mut() {
            *left = left.saturating_sub(1);
            if *left == 0 {
                *fuse = None;
                dead.insert(member);
            }
        }
        !dead.contains(&member)
    }

    fn random(&self, below: u32) -> u32 {
        self.rng.lock().unwrap().try_next_u32().unwrap() % below
    }

    /// Whatever has happened: each member coordinates with shares that all their holders hold, and no two signing sets
    /// without a common member can sign two contents at one height.
    fn check(&self) {
        if *self.has_lost.lock().unwrap() {
            return;
        }
        let mut holders: BTreeMap<Generation, BTreeSet<MemberId>> = BTreeMap::new();
        let mut made = self.made.lock().unwrap();
        for (member, disk) in &self.disks {
            for (generation, (key, _)) in &disk.lock().unwrap().held {
                holders.entry(*generation).or_default().insert(*member);
                made.insert(*generation, key.clone());
            }
        }
        let in_force = |disk: &Arc<Mutex<Kept>>| generation(&disk.lock().unwrap().cluster);
        let newest = self.disks.values().filter_map(in_force).max();
        let newest = newest.and_then(|newest| made.get(&newest));
        for (member, disk) in &self.disks {
            let Some(in_force) = in_force(disk) else { continue };
            let Some(key) = made.get(&in_force) else { continue };
            // Who has no share any more leaves the coordination to the others.
            if !newest.is_some_and(|newest| newest.verifying_shares.contains_key(member)) {
                continue;
            }
            for other in key.verifying_shares.keys() {
                let holds = holders.get(&in_force).is_some_and(|it| it.contains(other));
                assert!(holds, "{member} uses {in_force:?}, {other} lacks it");
            }
        }
        let mut holders_ever = self.holders_ever.lock().unwrap();
        for (generation, holders) in &holders {
            holders_ever.entry(*generation).or_default().extend(holders);
        }
        let known = self.known.lock().unwrap();
        let t = |generation: &Generation| made[generation].threshold.unwrap().t();
        for (one, signers) in holders_ever.iter() {
            for (other, others) in holders.iter().filter(|(other, _)| *other != one) {
                let knows =
                    |it: &&MemberId| known.get(&one.number).is_some_and(|all| all.contains(it));
                let others: BTreeSet<MemberId> =
                    others.iter().filter(|it| !knows(it)).copied().collect();
                let can_both = signers.len() >= t(one).into()
                    && others.len() >= t(other).into()
                    && signers.union(&others).count() >= usize::from(t(one) + t(other));
                assert!(!can_both, "{one:?} of {signers:?} and {other:?} of {others:?}");
            }
        }
    }

    /// The generations of shares with which nobody can sign any more.
    fn gone(&self) -> BTreeSet<u32> {
        let made = self.made.lock().unwrap().clone();
        let is_gone = |(generation, key): &(&Generation, &ClusterKey)| {
            let holds =
                |it: &&MemberId| self.disks[*it].lock().unwrap().held.contains_key(generation);
            key.verifying_shares.keys().filter(holds).count() < key.threshold.unwrap().t().into()
        };
        made.iter().filter(is_gone).map(|(generation, _)| generation.number).collect()
    }

    /// The key that any t of the shares in force make.
    fn key(&self) -> ClusterKey {
        let key = self.disks[&id(1)].lock().unwrap().cluster.keys()[&chain()].clone();
        let t = usize::from(key.threshold.unwrap().t());
        let mut shares = BTreeMap::new();
        for (member, disk) in &self.disks {
            let disk = disk.lock().unwrap();
            assert_eq!(disk.cluster.keys()[&chain()], key, "all have the same");
            if !key.verifying_shares.contains_key(member) {
                assert!(disk.held.is_empty(), "{member} has a share still");
                continue;
            }
            let held = &disk.held[&generation(&disk.cluster).unwrap()];
            shares.insert(*member, share_of(held));
        }
        while shares.len() > t {
            let left_out = *shares.keys().nth(self.random(shares.len() as u32) as usize).unwrap();
            shares.remove(&left_out);
        }
        assert!(combine(&shares, &key.public_key).is_some(), "these shares are not the key");
        key
    }
}

fn share_of((key, share): &(ClusterKey, [u8; 32])) -> KeyShare {
    KeyShare::from_bytes(key.public_key.algorithm(), share).unwrap()
}

fn signers(key: &ClusterKey) -> (BTreeSet<MemberId>, Threshold) {
    (key.verifying_shares.keys().copied().collect(), key.threshold.unwrap())
}

impl Peers for Net {
    fn call(
        &self,
        to: MemberId,
        call: &Call,
    ) -> impl Future<Output = Result<CallReply, String>> + Send {
        let (from, world, call) = (self.0, self.1.upgrade().unwrap(), call.clone());
        let answered: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(async move {
            // In any order.
            for _ in 0..world.random(4) {
                tokio::task::yield_now().await;
            }
            let gone = || "is gone".to_owned();
            if !world.step(from) || !world.step(to) {
                return Err(gone());
            }
            let text = serde_json::to_vec(&call).unwrap();
            let reply =
                world.process(to).answer(from, serde_json::from_slice(&text).unwrap()).await;
            if world.step(to) && world.step(from) { Ok(reply) } else { Err(gone()) }
        });
        answered
    }
}

impl Disk {
    fn with<T>(&self, action: impl FnOnce(&mut Kept) -> T) -> Result<T, String> {
        let world = self.1.upgrade().unwrap();
        let gone = || "is gone".to_owned();
        if !world.step(self.0) {
            return Err(gone());
        }
        let done = action(&mut world.disks[&self.0].lock().unwrap());
        world.check();
        // It may die before it can say so.
        if world.step(self.0) { Ok(done) } else { Err(gone()) }
    }
}

impl Vault for Disk {
    async fn look(&self, _: &ChainId) -> Result<Local, String> {
        self.with(|kept| Local {
            cluster: kept.cluster.clone(),
            in_force: generation(&kept.cluster),
            held: kept.held.iter().map(|(held, (key, _))| (*held, key.clone())).collect(),
            is_settled: kept.is_settled,
            is_proven: !kept.is_unproven,
            lowest: kept.lowest,
            serves: !kept.is_idle,
        })
    }

    async fn share(&self, _: &ChainId, public: Bytes) -> Result<KeyShare, String> {
        self.with(|kept| {
            let mut all = kept.held.values().map(share_of);
            let share = all.find(|share| *share.public() == public.0);
            share.ok_or_else(|| "has no such share".to_owned())
        })?
    }

    async fn hold(
        &self,
        key: ClusterKey,
        share: KeyShare,
        past: Past,
    ) -> Result<Generation, String> {
        self.with(|kept| {
            kept.begins_above = kept.begins_above.max(Some(past));
            let next = signers(&key);
            let meets = |(held, _): &(ClusterKey, _)| {
                let held = signers(held);
                types::always_meet((&next.0, next.1), (&held.0, held.1))
            };
            if !kept.held.values().all(meets) {
                return Err("has shares that could sign beside these".to_owned());
            }
            let next = kept.cluster.with_key(key.clone()).unwrap();
            let generation = generation(&next).unwrap();
            kept.held.insert(generation, (key, *share.to_bytes()));
            Ok(generation)
        })?
    }

    async fn put_in_force(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> Result<Option<String>, String> {
        self.with(|kept| {
            if self::generation(&kept.cluster) > Some(generation) {
                return Err("later shares are in force".to_owned());
            }
            let present = kept.cluster.keys().get(&chain()).map(|key| signers(key).0);
            let is_change = present.is_some_and(|present| present != signers(&key).0);
            kept.is_settled &= !is_change || !kept.held.contains_key(&generation);
            kept.cluster = kept.cluster.with_key(key).unwrap().as_edition(serial);
            assert_eq!(self::generation(&kept.cluster), Some(generation));
            Ok(None)
        })?
    }

    async fn forget(&self, _: &ChainId, generation: Generation) -> Result<Option<String>, String> {
        self.with(|kept| {
            if self::generation(&kept.cluster) != Some(generation) {
                return Err("later shares are in force".to_owned());
            }
            let key = &kept.cluster.keys()[&chain()];
            let is_holder = key.verifying_shares.contains_key(&self.0);
            kept.held.retain(|held, _| is_holder && *held >= generation);
            kept.is_settled |= !is_holder;
            Ok(None)
        })?
    }

    async fn marks(&self, _: &ChainId) -> Result<Option<Bytes>, String> {
        let gone = self.1.upgrade().unwrap().gone();
        self.with(|_| Some(Bytes(serde_json::to_vec(&gone).unwrap())))
    }

    async fn record(&self, _: &ClusterKey) -> Result<Option<Record>, String> {
        self.with(|kept| Some(kept.begins_above?.record(None, types::UnixMillis(1))))
    }

    async fn take_over(&self, _: &ChainId, records: Vec<Bytes>, _: u32) -> Result<(), String> {
        let world = self.1.upgrade().unwrap();
        // What was signed with shares that were gone when the first of them answered.
        let gone = records.iter().map(|it| serde_json::from_slice::<BTreeSet<u32>>(&it.0).unwrap());
        let gone = gone.reduce(|one, other| &one & &other).unwrap_or_default();
        self.with(|_| ())?;
        let mut known = world.known.lock().unwrap();
        for generation in gone {
            known.entry(generation).or_default().insert(self.0);
        }
        Ok(())
    }

    async fn settle(&self, _: &ChainId) -> Result<(), String> {
        let never = *self.1.upgrade().unwrap().never_settles.lock().unwrap();
        self.with(|kept| kept.is_settled = never != Some(self.0))
    }
}

fn quiet(_: String) {}

/// So many sign from now on.
fn to(threshold: u16) -> Wish {
    Wish { threshold: Some(threshold), ..Wish::default() }
}

/// These have a share from now on, too.
fn with(members: &[u16]) -> Wish {
    Wish { with: ids(members), ..Wish::default() }
}

/// These have no share from now on.
fn without(members: &[u16]) -> Wish {
    Wish { without: ids(members), ..Wish::default() }
}

#[tokio::test]
async fn members_make_a_key_that_none_of_them_has_and_renew_it() {
    make_and_renew(Algorithm::Ed25519).await;
    make_and_renew(Algorithm::Bls12381).await;
}

async fn make_and_renew(algorithm: Algorithm) {
    let world = World::new(None, 3, 1);
    let made = world.process(id(2)).new_key(&chain(), (2, algorithm), &quiet).await.unwrap();
    assert_eq!((world.key(), made.public_key.algorithm()), (made.clone(), algorithm));
    let refused = world.process(id(1)).new_key(&chain(), (2, algorithm), &quiet).await;
    assert_eq!(refused, Err(CustodyError::HasKey(chain())));
    for (threshold, t) in [(None, 2), (Some(3), 3), (None, 3), (Some(2), 2)] {
        let before = world.key();
        let wish = Wish { threshold, ..Wish::default() };
        if threshold.is_some() {
            // Each member waits for its own operator.
            for member in [1, 2] {
                let refused = world.process(id(member)).renew(&chain(), &wish, &quiet).await;
                let refused = refused.unwrap_err().to_string();
                let says = "cosigner 3 refused: waits for its own operator";
                assert!(refused.contains(says), "{refused}");
            }
        }
        let renewed = world.process(id(3)).renew(&chain(), &wish, &quiet).await.unwrap();
        assert_eq!(world.key(), renewed);
        assert_eq!(renewed.public_key, made.public_key);
        assert_eq!(
            (renewed.generation, renewed.threshold.unwrap().t()),
            (before.generation + 1, t)
        );
        for (member, share) in &before.verifying_shares {
            assert_ne!(renewed.verifying_shares[member], *share);
        }
        for disk in world.disks.values() {
            assert_eq!(disk.lock().unwrap().held.len(), 1, "the former share is wiped");
        }
    }
}

#[tokio::test]
async fn what_cannot_be_made_is_refused_with_the_members_that_are_missing() {
    let world = World::new(Some(2), 3, 1);
    let (one, key) = (world.process(id(1)), world.key());
    let refused = one.renew(&chain(), &to(1), &quiet).await.unwrap_err().to_string();
    assert!(refused.contains("1-of-3 threshold is unsafe"), "{refused}");
    let other = ChainId::new("other-1").unwrap();
    world.dead.lock().unwrap().extend([id(2), id(3)]);
    let refused = one.renew(&chain(), &Wish::default(), &quiet).await.unwrap_err().to_string();
    assert_eq!(refused, "cosigner 2 is gone; cosigner 3 is gone");
    world.start_all();
    let refused =
        World::new(None, 3, 1).process(id(1)).renew(&other, &Wish::default(), &quiet).await;
    assert_eq!(refused, Err(CustodyError::NoSplitKey(other)));
    assert_eq!(world.key(), key);
    // A member that has one chain more in its list.
    let more = world.disks[&id(3)]
        .lock()
        .unwrap()
        .cluster
        .with_key(ClusterKey { chain: ChainId::new("other-1").unwrap(), ..key });
    world.disks[&id(3)].lock().unwrap().cluster = more.unwrap();
    let refused = world.process(id(1)).renew(&chain(), &Wish::default(), &quiet).await;
    assert_eq!(refused, Err(CustodyError::DifferentLists(vec![id(3)])));
}

/// All members have stored new shares, and nobody uses them yet.
async fn made_and_not_used() -> (Arc<World>, Generation) {
    let world = World::new(Some(2), 3, 1);
    // The leader dies before it can say so.
    let dies = |what: String| {
        if what.contains("stored") {
            world.dead.lock().unwrap().insert(id(1));
        }
    };
    world.process(id(1)).renew(&chain(), &Wish::default(), &dies).await.unwrap_err();
    world.start_all();
    let held = world.disks[&id(1)].lock().unwrap().held.keys().next_back().copied().unwrap();
    assert_eq!(held.number, 2);
    (world, held)
}

fn use_it(world: &World, generation: Generation) -> Call {
    let key = SplitKey::of(&world.disks[&id(1)].lock().unwrap().held[&generation].0);
    Call::Use { chain: chain(), generation, serial: 3, key }
}

fn is_refused(reply: CallReply, says: &str) {
    let CallReply::Refused(why) = reply else { panic!("{reply:?}") };
    assert!(why.contains(says), "{why}");
}

#[tokio::test]
async fn shares_are_put_in_force_only_where_all_hold_them() {
    let (world, generation) = made_and_not_used().await;
    world.disks[&id(3)].lock().unwrap().held.remove(&generation);
    let call = use_it(&world, generation);
    is_refused(
        world.process(id(1)).answer(id(2), call).await,
        "cosigner 3 has not confirmed having these shares",
    );
}

/// Its operator has said that it shall leave, and it is up.
#[tokio::test]
async fn shares_that_somebody_has_not_who_is_to_leave_are_not_put_in_force() {
    let (world, generation) = made_and_not_used().await;
    world.disks[&id(3)].lock().unwrap().held.remove(&generation);
    let call = use_it(&world, generation);
    let one = world.process(id(1));
    let ask = || one.answer(id(2), call.clone());
    let leave = Wish { threshold: Some(2), ..without(&[3]) };
    one.agree(&chain(), &leave).await.unwrap();
    is_refused(ask().await, "cosigner 3 has not confirmed having these shares");
    world.dead.lock().unwrap().insert(id(3));
    is_refused(ask().await, "cosigner 3 has not confirmed having these shares");
    // Only if it was gone when he said so.
    *world.has_lost.lock().unwrap() = true;
    one.agree(&chain(), &leave).await.unwrap();
    assert_eq!(ask().await, CallReply::Done);
}

#[tokio::test]
async fn a_member_that_never_finishes_does_not_keep_the_others_busy() {
    let world = World::with_others(Some(2), 3, 1, 1);
    *world.never_settles.lock().unwrap() = Some(id(3));
    let join = with(&[4]);
    world.all_agree(&join).await;
    let made = world.process(id(1)).renew(&chain(), &join, &quiet).await;
    assert_eq!(made, Err(CustodyError::Unfinished));
    *world.never_settles.lock().unwrap() = None;
    let renewed = world.process(id(1)).renew(&chain(), &join, &quiet).await.unwrap();
    assert_eq!(signers(&renewed), (ids(&[1, 2, 3, 4]), Threshold::new(3, 4).unwrap()));
}

#[tokio::test]
async fn nobody_takes_a_share_beside_others_before_all_know_what_was_signed() {
    let world = World::with_others(Some(2), 3, 1, 1);
    let join = with(&[4]);
    world.all_agree(&join).await;
    // After the leader has asked.
    let unsettles = |what: String| {
        if what.contains("contributed") {
            world.disks[&id(3)].lock().unwrap().is_settled = false;
        }
    };
    let refused = world.process(id(1)).renew(&chain(), &join, &unsettles).await.unwrap_err();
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
async fn who_has_joined_is_needed_only_once_it_signs() {
    let world = World::with_others(Some(2), 3, 2, 1);
    for member in [4, 5] {
        world.disks[&id(member)].lock().unwrap().is_idle = true;
    }
    let join = with(&[4, 5]);
    world.all_agree(&join).await;
    let idle = world.process(id(1)).renew(&chain(), &join, &quiet).await;
    assert_eq!(idle, Err(CustodyError::Idle(vec![id(4), id(5)])));
    assert_eq!(signers(&world.key()), (ids(&[1, 2, 3, 4]), Threshold::new(3, 4).unwrap()));
    world.disks[&id(4)].lock().unwrap().is_idle = false;
    let renewed = world.process(id(1)).renew(&chain(), &join, &quiet).await.unwrap();
    assert_eq!(signers(&renewed), (ids(&[1, 2, 3, 4, 5]), Threshold::new(3, 5).unwrap()));
}

#[tokio::test]
async fn a_key_that_no_process_serves_waits_for_nobody() {
    let world = World::new(Some(3), 5, 1);
    world.disks.values().for_each(|disk| disk.lock().unwrap().is_idle = true);
    let leave = without(&[4, 5]);
    world.all_agree(&leave).await;
    let renewed = world.process(id(1)).renew(&chain(), &leave, &quiet).await.unwrap();
    assert_eq!(signers(&renewed), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));
}

#[tokio::test]
async fn a_change_that_has_stopped_in_between_ends_with_the_threshold_that_was_wanted() {
    let world = World::new(Some(3), 5, 1);
    let leave = without(&[4, 5]);
    world.all_agree(&leave).await;
    let stops = |what: String| {
        if what.contains("are active") {
            world.dead.lock().unwrap().insert(id(1));
        }
    };
    world.process(id(1)).renew(&chain(), &leave, &stops).await.unwrap_err();
    world.dead.lock().unwrap().clear();
    world.all_agree(&leave).await;
    let renewed = world.process(id(1)).renew(&chain(), &leave, &quiet).await.unwrap();
    assert_eq!(signers(&renewed), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));
    // Nobody remembers what was wanted: it has to be said.
    let world = World::new(Some(3), 3, 1);
    let refused = world.process(id(1)).renew(&chain(), &leave, &quiet).await.unwrap_err();
    assert!(refused.to_string().contains("the threshold is currently 3-of-3"), "{refused}");
    let unknown = world.process(id(1)).renew(&chain(), &with(&[7]), &quiet).await;
    assert_eq!(unknown, Err(CustodyError::Unlisted(vec![id(7)])));
}

#[tokio::test]
async fn former_shares_are_wiped_only_where_all_use_the_new_ones() {
    let (world, generation) = made_and_not_used().await;
    let name = || chain();
    let forget = || Call::Forget { chain: name(), generation };
    is_refused(world.process(id(1)).answer(id(2), forget()).await, "cosigner 1 has not");
    for member in [1, 2] {
        let call = use_it(&world, generation);
        assert_eq!(world.process(id(member)).answer(id(1), call).await, CallReply::Done);
    }
    is_refused(world.process(id(1)).answer(id(2), forget()).await, "cosigner 3 has not");
    assert_eq!(world.disks[&id(1)].lock().unwrap().held.len(), 2);
}

#[tokio::test]
async fn what_was_signed_is_learnt_only_once_nobody_has_former_shares() {
    let (world, generation) = made_and_not_used().await;
    for member in [1, 2, 3] {
        let call = use_it(&world, generation);
        assert_eq!(world.process(id(member)).answer(id(1), call).await, CallReply::Done);
    }
    world.disks[&id(1)].lock().unwrap().is_settled = false;
    let settle = || Call::Settle { chain: chain(), generation };
    is_refused(world.process(id(1)).answer(id(2), settle()).await, "cosigners 2 and 3 have not");
    for member in [1, 2, 3] {
        let forget = Call::Forget { chain: chain(), generation };
        assert_eq!(world.process(id(member)).answer(id(1), forget).await, CallReply::Done);
    }
    assert_eq!(world.process(id(1)).answer(id(2), settle()).await, CallReply::Done);
    assert!(world.disks[&id(1)].lock().unwrap().is_settled);
}

/// A member that was broken into says that all use a key of its own making.
#[tokio::test]
async fn nobody_learns_from_a_disk_that_may_have_gone_back() {
    let world = World::with_others(Some(2), 3, 0, 1);
    let marks = || {
        let call = Call::Marks { chain: chain() };
        async { world.process(id(2)).answer(id(1), call).await }
    };
    assert!(matches!(marks().await, CallReply::Marks(Some(_))));
    world.disks[&id(2)].lock().unwrap().is_unproven = true;
    is_refused(marks().await, "cosigner 2");
}

#[tokio::test]
async fn nobody_puts_a_key_in_force_that_the_present_holders_do_not_hold() {
    let world = World::new(Some(2), 3, 1);
    let key = world.key();
    let mut own = key.clone();
    own.generation = 9;
    own.verifying_shares.retain(|member, _| *member == id(3));
    own.threshold = Threshold::new(1, 1).ok();
    let dealt = deal(&[4; 32], Threshold::new(2, 3).unwrap(), &mut TestRng(2, 0)).unwrap();
    let other = ClusterKey { generation: 9, public_key: dealt.public_key, ..key.clone() };
    for made in [own, other] {
        let list = members(3).with_key(made.clone()).unwrap();
        let generation = generation(&list).unwrap();
        let key = SplitKey::of(&made);
        let call = Call::Use { chain: chain(), generation, serial: 3, key };
        is_refused(world.process(id(1)).answer(id(3), call).await, "waits for its own operator");
    }
    assert_eq!(world.key(), key);
}

/// Who shall leave does not count as one that has the new shares.
#[tokio::test]
async fn a_removal_is_no_cover_for_shares_of_others() {
    let world = World::new(Some(3), 5, 1);
    world.dead.lock().unwrap().insert(id(4));
    world.all_agree(&without(&[4])).await;
    let mut made = world.key();
    made.generation = 9;
    made.verifying_shares.retain(|member, _| ids(&[2, 3, 4]).contains(member));
    made.threshold = Threshold::new(2, 3).ok();
    let generation = generation(&members(5).with_key(made.clone()).unwrap()).unwrap();
    let key = SplitKey::of(&made);
    let call = Call::Use { chain: chain(), generation, serial: 3, key };
    is_refused(world.process(id(1)).answer(id(3), call).await, "waits for its own operator");
}

/// A member dies before it has stored its share, and shall leave again.
#[tokio::test]
async fn shares_that_one_has_never_stored_are_not_put_in_force() {
    let world = World::with_others(Some(2), 3, 1, 1);
    let join = with(&[4]);
    world.all_agree(&join).await;
    let dies = |what: String| {
        if what.contains("stored") {
            world.disks[&id(4)].lock().unwrap().held.clear();
            world.dead.lock().unwrap().insert(id(4));
        }
    };
    world.process(id(1)).renew(&chain(), &join, &dies).await.unwrap_err();
    *world.has_lost.lock().unwrap() = true;
    let leave = without(&[4]);
    world.all_agree(&leave).await;
    let has_three = |_: String| {
        let disk = world.disks[&id(1)].lock().unwrap();
        assert_eq!(signers(&disk.cluster.keys()[&chain()]).0, ids(&[1, 2, 3]));
    };
    let renewed = world.process(id(1)).renew(&chain(), &leave, &has_three).await.unwrap();
    assert_eq!(signers(&renewed), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));
}

#[tokio::test]
async fn two_that_are_gone_leave_and_the_rest_is_as_safe_as_before() {
    let world = World::new(Some(3), 5, 1);
    world.dead.lock().unwrap().extend(ids(&[4, 5]));
    *world.has_lost.lock().unwrap() = true;
    let leave = without(&[4, 5]);
    world.all_agree(&leave).await;
    let renewed = world.process(id(1)).renew(&chain(), &leave, &quiet).await.unwrap();
    assert_eq!(signers(&renewed), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));
}

/// All have new holders in force; one of them is lost before the others know what was signed.
#[tokio::test]
async fn a_holder_that_is_lost_in_the_middle_of_a_change_can_be_removed() {
    let world = World::with_others(Some(2), 3, 1, 1);
    let join = with(&[4]);
    world.all_agree(&join).await;
    let dies = |what: String| {
        if what.contains("are active") {
            world.dead.lock().unwrap().insert(id(4));
        }
    };
    world.process(id(1)).renew(&chain(), &join, &dies).await.unwrap_err();
    *world.has_lost.lock().unwrap() = true;
    let leave = without(&[4]);
    world.all_agree(&leave).await;
    let renewed = world.process(id(1)).renew(&chain(), &leave, &quiet).await.unwrap();
    assert_eq!(signers(&renewed), (ids(&[1, 2, 3]), Threshold::new(2, 3).unwrap()));
}

#[tokio::test]
async fn nobody_goes_back_to_earlier_shares() {
    let (world, generation) = made_and_not_used().await;
    let call = |generation| use_it(&world, generation);
    assert_eq!(world.process(id(1)).answer(id(1), call(generation)).await, CallReply::Done);
    let former = *world.disks[&id(1)].lock().unwrap().held.keys().next().unwrap();
    is_refused(world.process(id(1)).answer(id(2), call(former)).await, "already has newer shares");
}

#[tokio::test]
async fn shares_that_are_over_are_not_renewed_whoever_knows_it() {
    for knows in [1, 2, 3] {
        let world = World::new(Some(2), 3, 1);
        let key = world.key();
        world.disks[&id(knows)].lock().unwrap().lowest = 3;
        let refused = world.process(id(1)).renew(&chain(), &Wish::default(), &quiet).await;
        assert_eq!(refused, Err(CustodyError::Over(1)));

        // Whoever leads may not care. Member 3 only receives.
        let dealer = |member| (id(member), Bytes(key.verifying_shares[&id(member)].clone()));
        let proposal = Proposal {
            run: Bytes(vec![1; 16]),
            chain: chain(),
            holders: ids(&[1, 2, 3]),
            threshold: 2,
            generation: 4,
            list: members(3).hash_beside(&chain()),
            dealers: Some([1, 2].map(dealer).into()),
            is_bls: false,
            shards: None,
        };
        let reply = world.process(id(knows)).answer(id(1), Call::Deal(proposal)).await;
        assert_eq!(reply, CallReply::Refused(CustodyError::Over(1).to_string()));
    }
}

#[tokio::test]
async fn a_part_is_only_for_who_has_the_same_dealings() {
    let world = World::new(None, 3, 1);
    let run = Bytes(vec![1; 16]);
    let proposal = Proposal {
        run: run.clone(),
        chain: chain(),
        holders: [1, 2, 3].map(id).into(),
        threshold: 2,
        generation: 1,
        list: members(3).hash_beside(&chain()),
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
    is_refused(one.answer(id(2), part(Bytes(vec![0; 32]))).await, "different contributions");
}

#[tokio::test]
async fn a_member_without_a_share_or_with_a_former_one_gets_a_new_one() {
    let world = World::new(Some(2), 3, 1);
    *world.has_lost.lock().unwrap() = true;
    let first = world.disks[&id(3)].lock().unwrap().held.clone();
    let list = world.disks[&id(3)].lock().unwrap().cluster.clone();
    world.process(id(1)).renew(&chain(), &Wish::default(), &quiet).await.unwrap();
    for lost in [BTreeMap::new(), first] {
        let is_put_back = !lost.is_empty();
        world.disks[&id(3)].lock().unwrap().held = lost;
        if is_put_back {
            world.disks[&id(3)].lock().unwrap().cluster = list.clone();
            let refused = world.process(id(3)).renew(&chain(), &Wish::default(), &quiet).await;
            assert_eq!(refused, Err(CustodyError::Outdated(vec![id(1), id(2)])));
        }
        let renewed = world.process(id(2)).renew(&chain(), &Wish::default(), &quiet).await.unwrap();
        assert_eq!(world.key(), renewed);
    }
    world.disks[&id(3)].lock().unwrap().held.clear();
    world.disks[&id(2)].lock().unwrap().held.clear();
    let refused = world
        .process(id(1))
        .renew(&chain(), &Wish::default(), &quiet)
        .await
        .unwrap_err()
        .to_string();
    assert_eq!(
        refused,
        "2 cosigners with a share of the key are needed, but only cosigner 1 has one"
    );
}

#[tokio::test]
async fn members_get_shares_and_lose_them_while_the_key_stays() {
    let world = World::with_others(Some(2), 3, 2, 1);
    let public_key =
        world.disks[&id(1)].lock().unwrap().cluster.keys()[&chain()].public_key.clone();
    let renewed = world.process(id(2)).renew(&chain(), &Wish::default(), &quiet).await.unwrap();
    assert_eq!(signers(&renewed).0, ids(&[1, 2, 3]), "nobody gets a share unasked");
    // Nobody gives or takes a share for the others.
    let join = with(&[4, 5]);
    let refused = world.process(id(2)).renew(&chain(), &join, &quiet).await.unwrap_err();
    assert!(
        refused.to_string().contains("cosigner 3 refused: waits for its own operator"),
        "{refused}"
    );
    for member in [1, 3, 4, 5] {
        world.process(id(member)).agree(&chain(), &join).await.unwrap();
    }
    let renewed = world.process(id(2)).renew(&chain(), &join, &quiet).await.unwrap();
    assert_eq!(signers(&renewed), (ids(&[1, 2, 3, 4, 5]), Threshold::new(3, 5).unwrap()));
    assert_eq!(world.key(), renewed);
    let leave = without(&[1, 5]);
    let refused = world.process(id(2)).renew(&chain(), &leave, &quiet).await.unwrap_err();
    assert!(
        refused.to_string().contains("cosigner 3 refused: waits for its own operator"),
        "{refused}"
    );
    let own = world.process(id(1)).renew(&chain(), &leave, &quiet).await;
    assert_eq!(own, Err(CustodyError::Leaves));
    for member in [1, 3, 4, 5] {
        world.process(id(member)).agree(&chain(), &leave).await.unwrap();
    }
    // One of them is gone already.
    world.dead.lock().unwrap().insert(id(5));
    *world.has_lost.lock().unwrap() = true;
    let renewed = world.process(id(2)).renew(&chain(), &leave, &quiet).await.unwrap();
    assert_eq!(signers(&renewed), (ids(&[2, 3, 4]), Threshold::new(2, 3).unwrap()));
    assert_eq!(renewed.public_key, public_key);
    assert!(world.disks[&id(1)].lock().unwrap().held.is_empty());
}

fn ids(members: &[u16]) -> BTreeSet<MemberId> {
    members.iter().map(|member| id(*member)).collect()
}

/// Ends what was begun, and gives everybody a share.
async fn renew_for_all(
    world: &Arc<World>,
    process: &Process,
    all: u16,
) -> Result<ClusterKey, CustodyError> {
    let renew = async |wish: Wish| {
        world.all_agree(&wish).await;
        process.renew(&chain(), &wish, &quiet).await
    };
    let mut key = renew(Wish::default()).await?;
    while key.verifying_shares.len() < all.into() {
        let (holders, t) = signers(&key);
        // Where all must sign, fewer do first.
        if t.t() == t.n() && t.n() > 2 {
            renew(to(t.n() / 2 + 1)).await?;
        }
        let joining = (1..=all).find(|member| !holders.contains(&id(*member))).unwrap();
        let threshold = Some(t.n().div_ceil(2) + 1);
        key = renew(Wish { threshold, ..with(&[joining]) }).await?;
    }
    Ok(key)
}

/// Runs of two members at once, in which processes die, their commands too; then one that ends well.
async fn schedule(seed: u64) {
    let sizes = [(2, 3, 0), (3, 4, 0), (3, 5, 0), (2, 3, 1), (2, 3, 2), (3, 4, 1)];
    let (t, n, others) = sizes[usize::try_from(seed % 6).unwrap()];
    let is_new = others == 0 && seed.is_multiple_of(4);
    let algorithm = if seed % 7 == 1 { Algorithm::Bls12381 } else { Algorithm::Ed25519 };
    let world = World::of(algorithm, (!is_new).then_some(t), (n, others), seed);
    let all = n + others;
    let public_key = |world: &World| {
        let disk = world.disks[&id(1)].lock().unwrap();
        disk.cluster.keys().get(&chain()).map(|key| key.public_key.clone())
    };
    let before = public_key(&world);
    let any = || id(u16::try_from(world.random(all.into())).unwrap() + 1);
    for _ in 0..=world.random(4) {
        *world.fuse.lock().unwrap() = Some(1 + world.random(150 * u32::from(all)));
        let lead = |member: MemberId, wanted: u32| {
            let process = world.process(member);
            let everybody: Vec<_> = world.disks.keys().map(|it| world.process(*it)).collect();
            let leaves = any();
            async move {
                if is_new {
                    return process.new_key(&chain(), (t, algorithm), &quiet).await;
                }
                let mut wish = match wanted {
                    0 => to(t + 1),
                    1 if others > 0 => without(&[leaves.get()]),
                    2 if others > 0 => with(&[leaves.get()]),
                    _ => Wish::default(),
                };
                // Also after a change that has stopped in between.
                if others > 0 && seed.is_multiple_of(5) {
                    wish.threshold = Some(all / 2 + 1);
                }
                for process in everybody {
                    // It may have no key yet, or be dead.
                    drop(process.agree(&chain(), &wish).await);
                }
                process.renew(&chain(), &wish, &quiet).await
            }
        };
        let (first, second) = (any(), any());
        let (one, two) = (lead(first, world.random(4)), lead(second, world.random(4)));
        match world.random(2) {
            0 => drop(one.await),
            _ => drop(futures_util::future::join(one, two).await),
        }
        world.check();
        world.start_all();
    }
    // Begun again, it finishes; on a member without a share it says so.
    let mut done = Err(CustodyError::Leaves);
    for member in 1..=all {
        let process = world.process(id(member));
        done = match is_new {
            true => process.new_key(&chain(), (t, algorithm), &quiet).await,
            false => Err(CustodyError::HasKey(chain())),
        };
        if let Err(CustodyError::HasKey(_)) = done {
            done = renew_for_all(&world, &process, all).await;
        }
        if done.is_ok() {
            break;
        }
    }
    let key = done.unwrap_or_else(|why| panic!("schedule {seed}: {why}"));
    assert_eq!(world.key(), key, "schedule {seed}");
    assert_eq!(key.verifying_shares.len(), usize::from(all), "schedule {seed}");
    assert!(before.is_none_or(|before| before == key.public_key), "schedule {seed}");
}

#[tokio::test]
async fn wherever_runs_end_there_is_a_key_that_all_members_hold_and_the_next_run_finishes() {
    let schedules = std::env::var("COSIGNER_SCHEDULES").ok().and_then(|it| it.parse().ok());
    for seed in 0..schedules.unwrap_or(50) {
        schedule(seed).await;
    }
}
