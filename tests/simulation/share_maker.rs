//! Resharing while the cluster is signing. This runs the real `custody` code on simulated versions
//! of its two interfaces: `OtherMembers` calls the peers over the simulated links, and
//! [`HomeShareStore`] calls the product's storage in the order of `cosigner_daemon::shares::maker`.

use std::collections::BTreeSet;
use std::sync::Arc;

use cosigner::key_share::KeyShare;
use cosigner::privval::VoteEncoding;
use cosigner::types::{ChainId, Cluster, ClusterKey, MemberId, UnixMillis};
use cosigner::watermark::{JumpLimit, Record, Stored};
use cosigner_core::added_key::AddedBy;
use cosigner_daemon::parts::{KeyShares, RunningHome, Task, generations_input, unserved_input};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{
    Bytes, Call, CallReply, Generation, ImportExtras, LocalKeyState, Member, Peers, ShareStore,
    SigningHistory,
};
use cosigner_engine::signing::{Input, KeyCommand, Snapshot};
use cosigner_home::load::{KnownShares, generation_of};
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::crash::{Crash, attempt};
use super::key_commands::execute;
use super::keys::dialect;
use super::peer_calls::call_peer;
use super::tasks::{CALL_TIMEOUT, WorldHandle};
use super::world::{Pid, Process, World};

const MAX_WRITES_OF_A_CHANGE: u64 = 3;

pub type ShareMaker = Member<OtherMembers, HomeShareStore>;

/// Mirrors `peer_calls::PeerCaller`.
pub struct OtherMembers {
    pid: Pid,
    handle: WorldHandle,
}

/// Mirrors `cosigner_daemon::shares::maker::HomeShareStore`.
pub struct HomeShareStore {
    pid: Pid,
    served: BTreeSet<ChainId>,
    handle: WorldHandle,
}

pub fn share_maker(
    me: MemberId,
    pid: Pid,
    served: BTreeSet<ChainId>,
    handle: &WorldHandle,
) -> Arc<ShareMaker> {
    let peers = OtherMembers { pid, handle: handle.clone() };
    Arc::new(Member::new(me, peers, HomeShareStore { pid, served, handle: handle.clone() }))
}

impl Peers for OtherMembers {
    async fn call(&self, to: MemberId, call: &Call) -> Result<CallReply, CallError> {
        let pid = self.pid;
        let call = call.clone();
        let answer = |process: &Process, from| answer(process, from, call);
        match call_peer(&self.handle, (pid, to), CALL_TIMEOUT, answer).await {
            Err(CallError::Rejected(reason)) => Ok(CallReply::Refused(reason)),
            reply => reply.map_err(CallError::failed),
        }
    }
}

fn answer(process: &Process, from: MemberId, call: Call) -> BoxFuture<'static, CallReply> {
    let share_manager = Arc::clone(&process.share_manager);
    Box::pin(async move { share_manager.answer(from, call).await })
}

impl ShareStore for HomeShareStore {
    async fn local_state(&self, chain: &ChainId) -> Result<LocalKeyState, CallError> {
        let chain = chain.clone();
        let is_proven = self.status().await.recovery.is_none();
        let (pid, serves) = (self.pid, self.serves(&chain));
        let cluster = move |world: &mut World| {
            Cluster::clone(&world.home_at(world.processes[&pid].seat).cluster().unwrap())
        };
        self.with_home_after(cluster, move |home, cluster| {
            let KnownShares { held, unsettled } = home.open()?.known(&cluster, &chain)?;
            let stored =
                cluster.keys().get(&chain).map_or(Ok(None), |key| home.watermark_of(key))?;
            Ok(LocalKeyState {
                active: generation_of(&cluster, &chain),
                cluster,
                held,
                is_settled: unsettled.is_none(),
                is_proven,
                min_generation: stored.map_or(0, |stored| stored.record.min_generation()),
                serves,
                lacks_required_rpc: false,
            })
        })
        .await
    }

    async fn share(&self, chain: &ChainId, public: Bytes) -> Result<KeyShare, CallError> {
        let chain = chain.clone();
        let share = self.with_home(move |home| home.open()?.share(&chain, &public.0)).await?;
        share.ok_or_else(|| CallError::failed("has no share of this key"))
    }

    async fn hold(
        &self,
        key: ClusterKey,
        share: KeyShare,
        _: Option<SigningHistory>,
    ) -> Result<Generation, CallError> {
        self.change(key.chain.clone(), move |shares, now| {
            shares.hold(key, &share, (Record::never_signed(now), AddedBy::Dkg), now)
        })
        .await
    }

    async fn activate(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> Result<Option<String>, CallError> {
        let warning = self.change(key.chain.clone(), move |shares, _| {
            shares.activate(key, generation, serial, None)
        });
        Ok(warning.await?.map(|warning| warning.to_string()))
    }

    async fn forget(
        &self,
        chain: &ChainId,
        generation: Generation,
    ) -> Result<Option<String>, CallError> {
        let chain = chain.clone();
        self.change(chain.clone(), move |shares, _| shares.forget_previous(&chain, generation))
            .await?;
        Ok(None)
    }

    async fn marks(&self, chain: &ChainId) -> Result<Option<Bytes>, CallError> {
        let chain = chain.clone();
        let stored = if self.serves(&chain) {
            Some(self.command(&chain, KeyCommand::Read).await?)
        } else {
            self.with_home(move |home| home.watermark(&chain)).await?
        };
        Ok(stored.map(|stored| Bytes(stored.to_full_bytes().unwrap())))
    }

    async fn merge_watermarks(
        &self,
        chain: &ChainId,
        records: Vec<Bytes>,
        min_generation: u32,
    ) -> Result<(), CallError> {
        let chain = chain.clone();
        let reported: Vec<Stored> =
            records.iter().filter_map(|stored| Stored::from_peer_bytes(&stored.0)).collect();
        let name = chain.clone();
        let own = self.with_home(move |home| home.watermark(&name)).await?;
        let pid = self.pid;
        let now = self.handle.with(move |world| world.wall(world.processes[&pid].seat)).await;

        let mut records: Vec<&Record> = reported.iter().map(|stored| &stored.record).collect();
        // To guard against a single false report, measure each reported height against the second
        // highest, or against the local watermark if there is no second.
        records.sort_by_key(|record| std::cmp::Reverse(record.hrs()));
        let known = records.get(1).copied().or(own.as_ref().map(|own| &own.record));
        if reported.iter().any(|stored| is_too_far_ahead(&stored.record, known, now)) {
            return Err(CallError::failed("was told of a height that is too far above its own"));
        }

        let records: Vec<Record> = reported.into_iter().map(|stored| stored.record).collect();
        if !self.serves(&chain) {
            return self
                .change(chain.clone(), move |shares, now| {
                    shares.merge_records(&chain, &records, min_generation, now)
                })
                .await;
        }
        self.command(&chain, KeyCommand::Adopt { records, min_generation }).await.map(drop)
    }

    async fn settle(&self, chain: &ChainId) -> Result<(), CallError> {
        let chain = chain.clone();
        self.change(chain.clone(), move |shares, _| shares.settle(&chain)).await
    }

    async fn record(&self, key: &ClusterKey) -> Result<Option<Record>, CallError> {
        let chain = key.chain.clone();
        self.with_home(move |home| Ok(home.watermark(&chain)?.map(|stored| stored.record))).await
    }

    fn keep(&self, _: &ChainId, _: Bytes, _: ImportExtras) {
        panic!("the simulation imports no settings or last signature")
    }

    async fn list_whole(
        &self,
        _: ClusterKey,
        _: SigningHistory,
    ) -> Result<Option<String>, CallError> {
        panic!("the simulation imports no whole key")
    }

    async fn settings(&self, chain: &ChainId) -> Result<String, CallError> {
        let chain = chain.clone();
        self.with_home(move |home| home.settings_of(&chain)).await
    }

    async fn take_settings(
        &self,
        chain: &ChainId,
        settings: String,
    ) -> Result<Option<String>, CallError> {
        let chain = chain.clone();
        if !self.serves(&chain) {
            self.with_home(move |home| home.adopt_settings_of(&chain, &settings)).await?;
        }
        Ok(None)
    }
}

/// Whether the reported height exceeds the jump limit, measured from the known record.
fn is_too_far_ahead(reported: &Record, known: Option<&Record>, now: UnixMillis) -> bool {
    let both = reported.hrs().zip(known);
    both.is_some_and(|(hrs, record)| !record.allows_rise_to(hrs.height, now, JumpLimit::default()))
}

impl HomeShareStore {
    fn serves(&self, chain: &ChainId) -> bool {
        self.served.contains(chain)
    }

    async fn status(&self) -> Snapshot {
        let pid = self.pid;
        self.handle.with(move |world| world.processes[&pid].engine.snapshot()).await
    }

    async fn send_to_engine(&self, input: Input) {
        let pid = self.pid;
        self.handle.with(move |world| world.input(pid, input)).await;
    }

    pub async fn with_home<T: Send + 'static>(
        &self,
        action: impl FnOnce(&RunningHome) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        self.with_home_after(|_| (), |home, ()| action(home)).await
    }

    /// Reads from the world, and runs an action on the home in the same instant. The process may
    /// die between any two writes of the action.
    async fn with_home_after<R, T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut World) -> R + Send + 'static,
        action: impl FnOnce(&RunningHome, R) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        let pid = self.pid;
        let run = move |world: &mut World| {
            let dies =
                !world.faults_ended && world.rng.per_mille(10 * world.plan.rates.die_at_effect);
            let crash = dies.then(|| Crash::draw(&mut world.rng, MAX_WRITES_OF_A_CHANGE));

            let read = read(world);
            let process = &world.processes[&pid];
            let home = process.running_home.as_ref().unwrap();
            let result = attempt(crash, || action(home, read)).result;

            world.check_disk(world.seats[process.seat].home);
            if result.is_none() {
                world.die(pid, "while it changes its shares");
            }
            result
        };
        // The tasks of a dead process are never polled again.
        self.handle.with(run).await.unwrap()
    }

    /// Counts a change, makes it, and then sends the engine its updated shares.
    pub async fn change<T: Send + 'static>(
        &self,
        chain: ChainId,
        change: impl FnOnce(&KeyShares<'_>, UnixMillis) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        let (pid, (counted, done)) = (self.pid, oneshot::channel());
        self.handle.soon(move |world| world.queue_task(pid, Task::CountChange(counted)));
        done.await.map_err(CallError::failed)?;

        let is_served = self.serves(&chain);
        let member = move |world: &mut World| world.processes[&pid].member;
        let change = move |home: &RunningHome, me| {
            let shares = home.open()?;
            let result = change(&shares, home.home.now())?;
            let input = if is_served {
                generations_input(&shares, me, (dialect(), VoteEncoding::Standard), &chain)
            } else {
                unserved_input(home, &shares, me, &chain)
            };
            Ok((result, input?))
        };

        let (result, input) = self.with_home_after(member, change).await?;
        if let Some(input) = input {
            self.send_to_engine(input).await;
        }
        Ok(result)
    }

    /// Returns the durable record after a command.
    async fn command(&self, chain: &ChainId, command: KeyCommand) -> Result<Stored, CallError> {
        let record =
            execute(&self.handle, self.pid, chain, command).await.map_err(CallError::failed)?;
        let key = self.handle.with(|world| world.initial_key.key.id).await;
        Ok(Stored { chain: chain.clone(), key, seq: 0, record: *record })
    }
}
