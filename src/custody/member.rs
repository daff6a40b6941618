//! One member's answers.

mod adopt;
mod lead;

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, ready};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::future::join_all;

use super::adopt::{Brought, KeptShard, Past};
use super::call::{Call, CallReply, Generation, Holding, Proposal, SplitKey};
use super::ceremony::Ceremony;
use super::error::CustodyError;
use super::holders::{Holders, Wish};
use super::secret::Bytes;
use crate::frost::dkg::DkgError;
use crate::key_share::KeyShare;
use crate::types::{ChainId, Cluster, ClusterKey, MemberId};
use crate::watermark::Record;
use crate::wire_text::Refusal;

pub trait Peers: Send + Sync {
    /// Asks another member. An error says why there is no answer.
    fn call(
        &self,
        to: MemberId,
        call: &Call,
    ) -> impl Future<Output = Result<CallReply, String>> + Send;
}

/// What this member keeps. An error says what is wrong, and what to do.
pub trait Vault: Send + Sync {
    /// What is held of a chain's key.
    fn look(&self, chain: &ChainId) -> impl Future<Output = Result<Local, String>> + Send;

    /// The share with this public half, of any generation that is held.
    fn share(
        &self,
        chain: &ChainId,
        public: Bytes,
    ) -> impl Future<Output = Result<KeyShare, String>> + Send;

    /// Stores one more generation beside the others. When this returns it is durable, and this member
    /// gives shares of it. If the key is new here, its watermark begins first, above its `past`.
    fn hold(
        &self,
        key: ClusterKey,
        share: KeyShare,
        past: Past,
    ) -> impl Future<Output = Result<Generation, String>> + Send;

    /// Puts a generation in force, with this edition of the member list; never an earlier one than is in force. Returns
    /// what is left to do for the operator.
    fn put_in_force(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> impl Future<Output = Result<Option<String>, String>> + Send;

    /// Wipes all generations before the one in force, which must be this one. Returns what is left to do for the
    /// operator.
    fn forget(
        &self,
        chain: &ChainId,
        generation: Generation,
    ) -> impl Future<Output = Result<Option<String>, String>> + Send;

    /// The record of what this member has signed, if there is one.
    fn marks(&self, chain: &ChainId) -> impl Future<Output = Result<Option<Bytes>, String>> + Send;

    /// The watermark of a key that is held, also before it is in the member list.
    fn record(
        &self,
        _: &ClusterKey,
    ) -> impl Future<Output = Result<Option<Record>, String>> + Send {
        ready(Ok(None))
    }

    /// Takes over the records of others, and gives no shares before this generation any more. When this returns it is
    /// durable.
    fn take_over(
        &self,
        chain: &ChainId,
        records: Vec<Bytes>,
        lowest: u32,
    ) -> impl Future<Output = Result<(), String>> + Send;

    /// Stores that nothing is unknown any more that was signed with shares which other members had.
    fn settle(&self, chain: &ChainId) -> impl Future<Output = Result<(), String>> + Send;

    /// Keeps in mind what this member's operator has brought with a key, until that is stored.
    fn keep(&self, _: &ChainId, _public_key: Bytes, _: Brought) {}

    /// Puts a whole key into the member list, after its watermark. Returns what is left to do for the operator.
    fn list_whole(
        &self,
        _: ClusterKey,
        _: Past,
    ) -> impl Future<Output = Result<Option<String>, String>> + Send {
        ready(Err("it does not support whole keys".to_owned()))
    }

    /// This member's settings of a chain that others may take over, as lines.
    fn settings(&self, _: &ChainId) -> impl Future<Output = Result<String, String>> + Send {
        ready(Ok(String::new()))
    }

    /// Takes over those of another member, if the chain is new here.
    fn take_settings(
        &self,
        _: &ChainId,
        _: String,
    ) -> impl Future<Output = Result<(), String>> + Send {
        ready(Ok(()))
    }
}

/// What a member holds of one chain's key.
pub struct Local {
    pub cluster: Cluster,
    /// With which shares it coordinates.
    pub in_force: Option<Generation>,
    /// Of which generations it gives shares, and what all members know of them.
    pub held: BTreeMap<Generation, ClusterKey>,
    /// Whether it knows all that was signed with shares that other members had.
    pub is_settled: bool,
    /// Whether its disk is proven to be current (I8).
    pub is_proven: bool,
    /// It gives no shares of generations before this one.
    pub lowest: u32,
    /// Whether this process signs for the chain.
    pub serves: bool,
}

pub struct Member<P, V> {
    me: MemberId,
    peers: P,
    vault: V,
    run: Mutex<Option<Ceremony>>,
    /// Shards that wait for those of the other members. In memory only: their files are still there.
    shards: Mutex<BTreeMap<ChainId, KeptShard>>,
    /// What the operator of this member has asked for.
    agreed: Mutex<BTreeMap<ChainId, Agreed>>,
}

#[derive(Clone, Default)]
struct Agreed {
    wish: Wish,
    /// Those that shall have no share any more and did not answer when he said so.
    gone: BTreeSet<MemberId>,
}

/// The name of a run is random, and has so many bytes.
const RUN_BYTES: usize = 16;

/// Nobody is so many renewals, or editions of the list, behind the others.
const MOST_BEHIND: u32 = 10_000;

impl<P: Peers, V: Vault> Member<P, V> {
    /// A member that takes part in no run yet.
    pub fn new(me: MemberId, peers: P, vault: V) -> Self {
        let (shards, agreed) = (BTreeMap::new(), BTreeMap::new());
        let run = Mutex::new(None);
        Self { me, peers, vault, run, shards: Mutex::new(shards), agreed: Mutex::new(agreed) }
    }

    /// The list has other members: what the operator has asked for may name a number that another one has now.
    pub fn forget_agreed(&self) {
        lock(&self.agreed).clear();
    }

    pub const fn vault(&self) -> &V {
        &self.vault
    }

    pub async fn answer(&self, from: MemberId, call: Call) -> CallReply {
        let answered = match call {
            Call::Look { chain } => self.holding(&chain).await.map(CallReply::Holds),
            Call::Shard { chain } => Ok(CallReply::Shard(self.public_shard(&chain))),
            Call::ListWhole { chain } => self.list_whole(&chain).await.map(done),
            Call::Deal(proposal) => self.deal(&proposal).await.map(CallReply::Dealt),
            Call::Agree { run, dealings } => {
                self.run(&run, |ceremony| ceremony.dealings.agree(&dealings)).map(CallReply::Agreed)
            }
            Call::Store { run } => self.store(&run).await.map(CallReply::Stored),
            Call::Part { run, transcript } => self
                .run(&run, |ceremony| ceremony.dealings.part(from, &transcript))
                .map(CallReply::Part),
            Call::Use { chain, generation, serial, key } => {
                self.put_in_force(&chain, generation, serial, key).await.map(done)
            }
            Call::Marks { chain } => self.marks(&chain).await.map(CallReply::Marks),
            Call::Settle { chain, generation } => {
                self.settle(&chain, generation).await.map(|()| CallReply::Done)
            }
            Call::Forget { chain, generation } => self.forget(&chain, generation).await.map(done),
            Call::TellSettings { chain } => self
                .vault
                .settings(&chain)
                .await
                .map(CallReply::Settings)
                .map_err(CustodyError::Vault),
            Call::Settings { chain, lines } => self
                .vault
                .take_settings(&chain, lines)
                .await
                .map(|()| CallReply::Done)
                .map_err(CustodyError::Vault),
        };
        answered.unwrap_or_else(|why| CallReply::Refused(why.to_string()))
    }

    async fn holding(&self, chain: &ChainId) -> Result<Holding, CustodyError> {
        let local = self.look(chain).await?;
        Ok(Holding {
            serial: local.cluster.serial(),
            list: local.cluster.hash_beside(chain),
            in_force: local.in_force,
            held: local.held.into_keys().collect(),
            is_settled: local.is_settled,
            is_proven: local.is_proven,
            lowest: local.lowest,
            serves: local.serves,
        })
    }

    async fn marks(&self, chain: &ChainId) -> Result<Option<Bytes>, CustodyError> {
        // A disk that went back has forgotten what the others are to learn from it.
        self.check_proven(&self.look(chain).await?)?;
        self.vault.marks(chain).await.map_err(CustodyError::Vault)
    }

    async fn look(&self, chain: &ChainId) -> Result<Local, CustodyError> {
        self.vault.look(chain).await.map_err(CustodyError::Vault)
    }

    async fn deal(&self, proposal: &Proposal) -> Result<Option<Bytes>, CustodyError> {
        let chain = proposal.chain.clone();
        // Also where it deals nothing: its last signature counts.
        proposal.shards.as_ref().map(|shards| self.own_shard(&chain, shards)).transpose()?;
        let local = self.look(&chain).await?;
        if local.cluster.hash_beside(&chain) != proposal.list {
            return Err(CustodyError::DifferentLists(vec![self.me]));
        }
        if proposal.run.0.len() != RUN_BYTES {
            return Err(CustodyError::NoSuchRun);
        }
        let newest = local.held.keys().next_back().copied().max(local.in_force);
        let newest = newest.map_or(0, |newest| newest.number);
        if proposal.generation <= newest {
            return Err(CustodyError::Later);
        }
        if proposal.generation > newest.saturating_add(MOST_BEHIND) {
            return Err(CustodyError::Implausible);
        }
        self.check_agreed(&local, &chain, proposal)?;
        local.check_not_over(&chain, proposal)?;
        let is_dealer = |dealers: &BTreeMap<MemberId, Bytes>| dealers.contains_key(&self.me);
        let share = match proposal.dealers.as_ref().is_some_and(is_dealer) {
            true => Some(self.share_to_deal(&chain, proposal).await?),
            false => None,
        };
        let ceremony = Ceremony::begin(self.me, &local.cluster, proposal, share.as_ref())?;
        let dealing = ceremony.dealings.own();
        *lock(&self.run) = Some(ceremony);
        Ok(dealing)
    }

    /// The operator of this member wants other holders, or another threshold. Returns what he wants in numbers: in the
    /// middle of a change the same words would mean something else.
    pub async fn agree(&self, chain: &ChainId, wish: &Wish) -> Result<Wish, CustodyError> {
        let local = self.look(chain).await?;
        let mut wish = wish.clone();
        let before = lock(&self.agreed).get(chain).map(|agreed| agreed.wish.clone());
        let changes = wish.changes_holders();
        let is_same = |it: &Wish| changes && it.with == wish.with && it.without == wish.without;
        if let Some(before) = before.filter(is_same) {
            wish.threshold = wish.threshold.or(before.threshold);
        }
        let present = local.cluster.keys().get(chain).and_then(Holders::of);
        if let Some(present) = present.filter(|_| changes) {
            wish.threshold = Some(present.wanted(&local.cluster, &wish)?.threshold.t());
        }
        let call = Call::Look { chain: chain.clone() };
        let replies = self.ask_others(wish.without.iter().copied(), &call).await;
        let gone = replies.into_iter().filter(|(_, reply)| reply.is_err());
        let gone = gone.map(|(member, _)| member).collect();
        lock(&self.agreed).insert(chain.clone(), Agreed { wish: wish.clone(), gone });
        Ok(wish)
    }

    /// The threshold, and who holds shares, protect the key from members that lie or were broken into: none of them may
    /// change it.
    fn check_agreed(
        &self,
        local: &Local,
        chain: &ChainId,
        proposal: &Proposal,
    ) -> Result<(), CustodyError> {
        let proposed = Holders::proposed(proposal)?;
        let listed = local.cluster.keys().get(chain);
        let Some(present) = listed.and_then(Holders::of) else {
            return local.check_for_all(&proposed);
        };
        let Agreed { wish, .. } = lock(&self.agreed).get(chain).cloned().unwrap_or_default();
        let wanted = present.wanted(&local.cluster, &wish)?;
        if !proposed.may_follow(&present, &wanted) {
            return Err(CustodyError::NotAgreed);
        }
        let has_others = local.held.keys().any(|held| Some(*held) < local.in_force);
        let is_fit = local.is_proven && local.is_settled && !has_others;
        if proposed != present && !is_fit {
            return Err(CustodyError::Unsettled(vec![self.me]));
        }
        Ok(())
    }

    /// Its share in force, or its shard of a key that comes from outside.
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
                self.vault.share(chain, public).await.map_err(CustodyError::Vault)
            }
        }
    }

    /// Does something with a run that this member takes part in.
    fn run<T>(
        &self,
        run: &Bytes,
        action: impl FnOnce(&mut Ceremony) -> Result<T, CustodyError>,
    ) -> Result<T, CustodyError> {
        let mut newest = lock(&self.run);
        let ceremony = newest.as_mut().filter(|ceremony| ceremony.run == *run);
        action(ceremony.ok_or(CustodyError::NoSuchRun)?)
    }

    /// Whether this member may hold the shares of a run: it must know all that was signed with shares that are gone, if
    /// others hold them than the present ones.
    async fn check_settled(&self, chain: &ChainId, holders: &Holders) -> Result<(), CustodyError> {
        let local = self.look(chain).await?;
        let Some(present) = local.cluster.keys().get(chain).and_then(Holders::of) else {
            return Ok(());
        };
        let is_change = present.members != holders.members;
        if !is_change && holders.threshold.t() >= present.threshold.t() {
            if holders.members.contains(&self.me) && local.held.is_empty() {
                // A machine in the place of a lost one: the chain may have been handed over since it began.
                return self.learn(chain, &present.members, local.lowest).await;
            }
            return Ok(());
        }
        let is_settled = |it: &Holding| {
            let has_others = it.held.iter().any(|held| Some(*held) < local.in_force);
            let is_present = it.in_force == local.in_force && !has_others;
            it.is_settled && (!is_change || (it.is_proven && is_present))
        };
        let unfit = self.unfit(chain, &holders.members, is_settled).await;
        if !unfit.is_empty() {
            return Err(CustodyError::Unsettled(unfit));
        }
        if !is_change || present.members.contains(&self.me) {
            return Ok(());
        }
        let lowest = local.in_force.map_or(0, |generation| generation.number);
        self.learn(chain, &present.members, lowest).await
    }

    /// Takes over what these members have signed.
    async fn learn(
        &self,
        chain: &ChainId,
        members: &BTreeSet<MemberId>,
        lowest: u32,
    ) -> Result<(), CustodyError> {
        let call = Call::Marks { chain: chain.clone() };
        let replies = self.ask_others(members.iter().copied(), &call).await;
        let records = answers_of_all(replies, |reply| match reply {
            CallReply::Marks(record) => Ok(record),
            other => Err(other),
        })?;
        let records = records.into_values().flatten().collect();
        self.vault.take_over(chain, records, lowest).await.map_err(CustodyError::Vault)
    }

    /// Fetches this member's part from every dealer, and stores the sum.
    async fn store(&self, run: &Bytes) -> Result<Generation, CustodyError> {
        let (transcript, dealers) = self.run(run, |ceremony| ceremony.dealings.agreed())?;
        let call = Call::Part { run: run.clone(), transcript: transcript.clone() };
        let replies = self.ask_others(dealers.iter().copied(), &call).await;
        let mut parts = answers_of_all(replies, |reply| match reply {
            CallReply::Part(part) => Ok(part),
            other => Err(other),
        })?;
        let (chain, holders) =
            self.run(run, |ceremony| Ok((ceremony.chain.clone(), ceremony.holders.clone())))?;
        self.check_settled(&chain, &holders).await?;
        let (past, (key, share)) = self.run(run, |ceremony| {
            if dealers.contains(&self.me) {
                parts.insert(self.me, ceremony.dealings.part(self.me, &transcript)?);
            }
            Ok((ceremony.past, ceremony.dealings.finish(&parts)?))
        })?;
        self.vault.hold(key, share, past).await.map_err(CustodyError::Vault)
    }

    /// Only what all its holders hold, and never an earlier generation.
    async fn put_in_force(
        &self,
        chain: &ChainId,
        generation: Generation,
        serial: u64,
        key: SplitKey,
    ) -> Result<Option<String>, CustodyError> {
        let local = self.look(chain).await?;
        if serial > local.cluster.serial().saturating_add(MOST_BEHIND.into()) {
            return Err(CustodyError::Implausible);
        }
        let serial = serial.max(local.cluster.serial());
        if (local.in_force, local.cluster.serial()) == (Some(generation), serial) {
            return Ok(None);
        }
        if local.in_force > Some(generation) {
            return Err(CustodyError::Later);
        }
        let key = key.listed(chain, generation.number)?;
        let next = Holders::of(&key).ok_or_else(|| CustodyError::NoSplitKey(chain.clone()))?;
        self.check_successor(&local, chain, &key, &next)?;
        let holds = |holding: &Holding| holding.held.contains(&generation);
        self.check_others(chain, &next, holds).await?;
        let is_own = next.members.contains(&self.me);
        if is_own && !local.held.contains_key(&generation) {
            return Err(CustodyError::NotAtAll(vec![self.me]));
        }
        let done = self.vault.put_in_force(key, generation, serial).await;
        // What was dealt is secret, and nobody needs it any more.
        lock(&self.run).take();
        // The operator has what he wanted.
        let mut agreed = lock(&self.agreed);
        let has_all =
            |it: &Agreed| next.wanted(&local.cluster, &it.wish).is_ok_and(|it| it == next);
        if agreed.get(chain).is_some_and(has_all) {
            agreed.remove(chain);
        }
        drop(agreed);
        lock(&self.shards).remove(chain);
        done.map_err(CustodyError::Vault)
    }

    /// Enough present holders must be among the next ones to sign: those of them that are honest hold only what their own
    /// operators have agreed to. So no member puts a key of its own making in force here.
    fn check_successor(
        &self,
        local: &Local,
        chain: &ChainId,
        key: &ClusterKey,
        next: &Holders,
    ) -> Result<(), CustodyError> {
        let Some(listed) = local.cluster.keys().get(chain) else {
            return local.check_for_all(next);
        };
        let present = Holders::of(listed).ok_or_else(|| CustodyError::HasKey(chain.clone()))?;
        let gone = self.gone(chain);
        let staying = present.members.intersection(&next.members);
        let staying = staying.filter(|member| !gone.contains(member)).count();
        if listed.public_key != key.public_key || staying < present.threshold.t().into() {
            return Err(CustodyError::NotAgreed);
        }
        if present.members == next.members { Ok(()) } else { self.check_proven(local) }
    }

    /// Only once all members have this generation in force.
    async fn forget(
        &self,
        chain: &ChainId,
        generation: Generation,
    ) -> Result<Option<String>, CustodyError> {
        let local = self.look(chain).await?;
        if local.in_force != Some(generation) {
            return Err(CustodyError::NotAtAll(vec![self.me]));
        }
        if !local.is_settled {
            self.check_proven(&local)?;
        }
        let uses = |holding: &Holding| holding.in_force == Some(generation);
        let holders = local.present(chain)?;
        self.check_others(chain, &holders, uses).await?;
        if !holders.members.contains(&self.me) {
            // Nor does this process give shares that are still in its memory.
            let done = self.vault.take_over(chain, Vec::new(), generation.number).await;
            done.map_err(CustodyError::Vault)?;
        }
        self.vault.forget(chain, generation).await.map_err(CustodyError::Vault)
    }

    /// While holders change, a member whose disk may have gone back does nothing: it could have forgotten a later step.
    fn check_proven(&self, local: &Local) -> Result<(), CustodyError> {
        if local.is_proven { Ok(()) } else { Err(CustodyError::Unsettled(vec![self.me])) }
    }

    /// Only once nobody can sign with earlier shares any more: then all that was signed with them can be known.
    async fn settle(&self, chain: &ChainId, generation: Generation) -> Result<(), CustodyError> {
        let local = self.look(chain).await?;
        if local.in_force != Some(generation) {
            return Err(CustodyError::NotAtAll(vec![self.me]));
        }
        if local.is_settled {
            return Ok(());
        }
        self.check_proven(&local)?;
        let has_only = |it: &Holding| {
            it.is_proven && it.in_force == Some(generation) && it.held.first() == Some(&generation)
        };
        let left = self.check_others(chain, &local.present(chain)?, has_only).await?;
        self.learn(chain, &left, generation.number).await?;
        self.vault.settle(chain).await.map_err(CustodyError::Vault)
    }

    /// Members that are gone for good: the operator of this one has said that they shall have no share, and they did not
    /// answer then.
    fn gone(&self, chain: &ChainId) -> BTreeSet<MemberId> {
        lock(&self.agreed).get(chain).map(|agreed| agreed.gone.clone()).unwrap_or_default()
    }

    /// Asks all holders what they hold. Those that are gone for good need not answer, if the others can sign. Returns who is
    /// left.
    async fn check_others(
        &self,
        chain: &ChainId,
        holders: &Holders,
        is_fit: impl Fn(&Holding) -> bool,
    ) -> Result<BTreeSet<MemberId>, CustodyError> {
        let (call, gone) = (Call::Look { chain: chain.clone() }, self.gone(chain));
        let (mut left, mut unfit) = (holders.members.clone(), Vec::new());
        for (member, reply) in self.ask_others(holders.members.iter().copied(), &call).await {
            match reply {
                Ok(CallReply::Holds(holding)) if is_fit(&holding) => {}
                Err(_) if gone.contains(&member) => drop(left.remove(&member)),
                _ => unfit.push(member),
            }
        }
        if !unfit.is_empty() {
            return Err(CustodyError::NotAtAll(unfit));
        }
        let needed = holders.threshold.t();
        if left.len() < needed.into() {
            return Err(CustodyError::TooFew { needed, holders: left.into_iter().collect() });
        }
        Ok(left)
    }

    /// Those of them, without this member, that are not so, or do not answer.
    async fn unfit(
        &self,
        chain: &ChainId,
        members: &BTreeSet<MemberId>,
        is_fit: impl Fn(&Holding) -> bool,
    ) -> Vec<MemberId> {
        let call = Call::Look { chain: chain.clone() };
        let replies = self.ask_others(members.iter().copied(), &call).await;
        let is_unfit = |reply: &Result<CallReply, String>| match reply {
            Ok(CallReply::Holds(holding)) => !is_fit(holding),
            _ => true,
        };
        let unfit = replies.into_iter().filter(|(_, reply)| is_unfit(reply));
        unfit.map(|(member, _)| member).collect()
    }

    /// Asks these members at the same time, without this one.
    async fn ask_others(
        &self,
        members: impl Iterator<Item = MemberId>,
        call: &Call,
    ) -> Vec<(MemberId, Result<CallReply, String>)> {
        let others = members.filter(|member| *member != self.me);
        join_all(others.map(|member| async move { (member, self.peers.call(member, call).await) }))
            .await
    }
}

impl Local {
    /// I1: shares that are over are not renewed. The new ones would be above `lowest`, and sign beside those of the present holders.
    fn check_not_over(&self, chain: &ChainId, proposal: &Proposal) -> Result<(), CustodyError> {
        let is_dealt = |key: &&ClusterKey| {
            let mut dealers = proposal.dealers.iter().flatten();
            dealers.any(|(dealer, share)| key.verifying_shares.get(dealer) == Some(&share.0))
        };
        let mut dealt = self.held.values().chain(self.cluster.keys().get(chain)).filter(is_dealt);
        match dealt.find(|key| key.generation < self.lowest) {
            Some(key) => Err(CustodyError::Over(key.generation)),
            None => Ok(()),
        }
    }

    /// A key that is new here is for all that hold shares.
    fn check_for_all(&self, holders: &Holders) -> Result<(), CustodyError> {
        let is_all = holders.members == self.cluster.signers();
        if is_all { Ok(()) } else { Err(CustodyError::NotAgreed) }
    }

    /// Who has shares of the generation in force, and how many of them sign.
    fn present(&self, chain: &ChainId) -> Result<Holders, CustodyError> {
        let listed = self.cluster.keys().get(chain).and_then(Holders::of);
        listed.ok_or_else(|| CustodyError::NoSplitKey(chain.clone()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn done(left: Option<String>) -> CallReply {
    left.map_or(CallReply::Done, CallReply::DoneBut)
}

/// What all of them have answered, or why some have not. `answer` gives a reply back that is none.
fn answers_of_all<T>(
    replies: Vec<(MemberId, Result<CallReply, String>)>,
    answer: impl Fn(CallReply) -> Result<T, CallReply>,
) -> Result<BTreeMap<MemberId, T>, CustodyError> {
    let (mut answers, mut missing) = (BTreeMap::new(), Vec::new());
    for (member, reply) in replies {
        match reply.and_then(|reply| answer(reply).map_err(unexpected)) {
            Ok(answer) => drop(answers.insert(member, answer)),
            Err(why) => missing.push((member, why)),
        }
    }
    if missing.is_empty() { Ok(answers) } else { Err(CustodyError::Members(missing)) }
}

fn unexpected(reply: CallReply) -> String {
    match reply {
        CallReply::Refused(why) if Refusal::from_peer(&why) == Refusal::UnknownRequest => {
            "is running an older release that does not support this step. Upgrade it \
             first"
                .to_owned()
        }
        CallReply::Refused(why) => format!("refused: {why}"),
        _ => "sent an unexpected answer".to_owned(),
    }
}
