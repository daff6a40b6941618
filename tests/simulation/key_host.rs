//! Runs the real `key_state::KeyKeeper` in a simulated process. Mirrors
//! `cosigner_daemon::key_state`.
//!
//! The simulated RPC shows only the cluster's own votes, so no safety check of the simulation can
//! pass just because a command has seen the other signer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cosigner::privval::Fields;
use cosigner::types::{ChainId, Height, Hrs, MemberId, Threshold, UnixMillis};
use cosigner::watermark::ledger::Binding;
use cosigner::watermark::{KeyState, Record};
use cosigner_core::added_key::AddedBy;
use cosigner_engine::call::{CallError, Incoming};
use cosigner_engine::chain::{LaterVote, NodeStatus, RpcError, RpcUrls, Search};
use cosigner_engine::custody::{Bytes, Form, Rename};
use cosigner_engine::key_state::{
    ChainFacts, ChainRpc, ExportedKey, HomeFiles, Host, KeyKeeper, ProvenKey, RenamePlan,
    VoteEvidence,
};
use cosigner_engine::signing::{ChainSnapshot, CommandError, Engine, KeyCommand, Snapshot};
use futures_util::future::BoxFuture;
use serde_json::Value;
use serde_json::value::to_raw_value;
use tokio::sync::{Notify, oneshot};

use super::home::Home;
use super::key_commands::CommandReply;
use super::keys::chain;
use super::peer_calls::call_peer;
use super::plan::{MS, Micros};
use super::random::Rng;
use super::tasks::WorldHandle;
use super::world::{Pid, Process, World};

/// The ID that `chain rename` adds.
pub fn new_id() -> ChainId {
    ChainId::new("simulated-2").unwrap()
}

pub struct RunningKeeper {
    pub keeper: Arc<KeyKeeper>,
    shared: Arc<Shared>,
    state: Option<KeyState>,
    serves_new_id: bool,
}

#[derive(Default)]
struct Shared {
    /// The commands that the engine gets before it answers the next query.
    queued: Mutex<Vec<(KeyCommand, CommandReply)>>,
    key_change: Notify,
    is_reload_pending: AtomicBool,
}

struct SimulatedHost {
    pid: Pid,
    home: usize,
    peers: Vec<MemberId>,
    /// Both clocks at virtual time 0.
    start: (Instant, UnixMillis),
    shared: Arc<Shared>,
    handle: WorldHandle,
}

impl RunningKeeper {
    pub fn observe(&mut self, engine: &Engine<Rng>) {
        let state = engine.proven_record(chain()).map(Record::state);
        if std::mem::replace(&mut self.state, state) != state {
            self.shared.key_change.notify_one();
        }
    }

    pub fn is_reload_pending(&self) -> bool {
        self.shared.is_reload_pending.load(Ordering::Relaxed)
    }
}

impl World {
    pub fn key_keeper(&self, pid: Pid, seat: usize, has_chain_loaded: bool) -> RunningKeeper {
        let (me, home) = (self.seats[seat].member, self.seats[seat].home);
        let shared = Arc::<Shared>::default();
        let host = SimulatedHost {
            pid,
            home,
            peers: self.plan.members().into_iter().filter(|member| *member != me).collect(),
            start: (self.base, UnixMillis(self.wall(seat).0 - self.now / MS)),
            shared: Arc::clone(&shared),
            handle: self.tasks.handle.clone(),
        };

        let served = has_chain_loaded.then_some((chain(), &self.initial_key.key.public_key, None));
        let keeper = Arc::new(KeyKeeper::new(me, Box::new(host), served));
        RunningKeeper { keeper, shared, state: None, serves_new_id: self.homes[home].has_new_id() }
    }

    /// Returns the process, unless it has died of a command's effects.
    fn deliver_queued_commands(&mut self, pid: Pid) -> Option<&Process> {
        let queued = std::mem::take(&mut *self.processes[&pid].keys.shared.queued.lock().unwrap());
        for (command, reply) in queued {
            self.trace.log(self.now, pid, || format!("executes {command:?}"));
            self.command(pid, command, reply);
        }
        self.processes.get(&pid)
    }

    fn reload(&mut self, pid: Pid) {
        self.processes[&pid].keys.shared.is_reload_pending.store(true, Ordering::Relaxed);
        let delay = self.rng.between(20, 300) * MS;
        self.run_after(delay, move |world| world.kill(pid, false));
    }
}

fn micros(duration: Duration) -> Micros {
    duration.as_micros().try_into().unwrap()
}

impl SimulatedHost {
    async fn query<T: Send + 'static>(&self, read: fn(&Process) -> T) -> T {
        let pid = self.pid;
        // The tasks of a dead process are never polled again.
        self.handle.with(move |world| world.deliver_queued_commands(pid).map(read)).await.unwrap()
    }

    async fn with_files<T: Send + 'static>(&self, access: fn(&Home) -> T) -> T {
        let home = self.home;
        self.handle.with(move |world| access(&world.homes[home])).await
    }
}

#[async_trait]
impl Host for SimulatedHost {
    fn now(&self) -> Instant {
        self.start.0 + Duration::from_micros(self.handle.now())
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.start.1.0 + self.handle.now() / MS)
    }

    async fn sleep(&self, duration: Duration) {
        self.handle.sleep(micros(duration)).await;
    }

    async fn snapshot(&self) -> Result<Snapshot, CallError> {
        let (mut snapshot, serves_new_id) =
            self.query(|own| (own.engine.snapshot(), own.keys.serves_new_id)).await;
        snapshot.chains.extend(serves_new_id.then(|| (new_id(), ChainSnapshot::default())));
        Ok(snapshot)
    }

    async fn proven_key(&self, _: &ChainId) -> Option<ProvenKey> {
        self.query(|Process { engine, .. }| {
            let record = engine.proven_record(chain())?.clone();
            Some(ProvenKey { record, is_signing: engine.can_take_part(chain()) })
        })
        .await
    }

    async fn key_change(&self) {
        self.shared.key_change.notified().await;
    }

    fn queue(
        &self,
        _: &ChainId,
        command: KeyCommand,
    ) -> BoxFuture<'static, Result<Record, CallError>> {
        let (pid, (reply, result)) = (self.pid, oneshot::channel());
        self.shared.queued.lock().unwrap().push((command, reply));
        self.handle.soon(move |world| _ = world.deliver_queued_commands(pid));

        Box::pin(async {
            match result.await.unwrap() {
                Ok(record) => Ok(*record),
                Err(error @ CommandError::NotWritten) => Err(CallError::failed(error)),
                Err(refusal) => Err(CallError::rejected(refusal)),
            }
        })
    }

    fn peers(&self) -> Vec<MemberId> {
        self.peers.clone()
    }

    async fn call(&self, to: MemberId, call: Value, limit: Duration) -> Result<Vec<u8>, CallError> {
        let call = to_raw_value(&call).unwrap();
        let answer = |process: &Process, _| -> BoxFuture<'static, _> {
            let keeper = Arc::clone(&process.keys.keeper);
            Box::pin(async move { keeper.answer(Incoming(&call)).await.unwrap() })
        };
        Ok(call_peer(&self.handle, (self.pid, to), micros(limit), answer)
            .await??
            .to_string()
            .into())
    }
}

impl ChainFacts for SimulatedHost {
    fn evidence(&self, _: &ChainId) -> VoteEvidence {
        VoteEvidence::default()
    }

    fn vote_after(&self, _: &ChainId, _: Hrs) -> Option<i64> {
        None
    }

    fn dismiss_foreign_votes(&self, _: &ChainId, _: Height) {}

    fn last_signature(&self, _: &ChainId) -> Option<(Bytes, Bytes)> {
        None
    }

    fn rpc(&self, _: &ChainId, _: &RpcUrls, _: Duration) -> Result<Box<dyn ChainRpc>, CallError> {
        Ok(Box::new(self.handle.clone()))
    }
}

#[async_trait]
impl ChainRpc for WorldHandle {
    async fn status(&self) -> Result<NodeStatus, RpcError> {
        Ok(NodeStatus {
            chain: chain().to_string(),
            earliest: 1,
            latest: self.with(|world| world.highest_height()).await,
            latest_time: None,
            is_catching_up: false,
            date: None,
        })
    }

    async fn vote_after(&self, last: Hrs, _: i64) -> Result<Search, RpcError> {
        let highest = self.with(|world| world.own_votes.iter().map(Fields::hrs).max()).await;
        let found = highest.filter(|vote| *vote > last).map_or(LaterVote::None, LaterVote::InBlock);
        Ok(Search { status: self.status().await?, found: Ok(found) })
    }

    /// Each operator's node may be at another height.
    async fn quiet_height(&self, _: &(dyn Fn(String) + Sync)) -> Result<i64, RpcError> {
        self.sleep(300 * MS).await;
        Ok(self.with(|world| world.highest_height() + world.rng.pick(&[0, 0, 1, 2])).await)
    }
}

#[async_trait]
impl HomeFiles for SimulatedHost {
    async fn is_configured(&self, _: &ChainId) -> bool {
        self.with_files(Home::is_chain_configured).await
    }

    async fn successor(&self, _: &ChainId) -> Option<ChainId> {
        None
    }

    async fn remove_chain(&self, _: &ChainId) -> Result<(), CallError> {
        let pid = self.pid;
        self.with_files(Home::remove_chain).await;
        self.handle.with(move |world| world.reload(pid)).await;
        Ok(())
    }

    /// No schedule removes a chain while it is handed over.
    async fn exported_key(&self, _: &ChainId) -> Option<ExportedKey> {
        None
    }

    async fn plan_rename(&self, _: &Rename, _: AddedBy) -> Result<RenamePlan, CallError> {
        let setup = self.handle.with(|world| world.plan.key_setup).await;
        let threshold = Threshold::new(setup.t(), setup.n()).unwrap();
        Ok(RenamePlan {
            is_added: self.with_files(Home::has_new_id).await,
            threshold,
            setup: [0; 32],
            origin: Ok(None),
        })
    }

    async fn add_renamed(&self, _: &Rename, _: [u8; 32], _: AddedBy) -> Result<bool, CallError> {
        let add = |home: &Home| {
            let is_new = !home.has_new_id();
            home.add_new_id();
            is_new
        };
        Ok(self.with_files(add).await)
    }

    async fn serve_new_chains(&self) {
        self.handle
            .with(|world| {
                let is_due = |own: &&Process| {
                    world.home_at(own.seat).has_new_id() && !own.keys.serves_new_id
                };
                let due: Vec<Pid> =
                    world.processes.values().filter(is_due).map(|own| own.pid).collect();
                due.into_iter().for_each(|pid| world.reload(pid));
            })
            .await;
    }

    fn is_reload_pending(&self) -> bool {
        self.shared.is_reload_pending.load(Ordering::Relaxed)
    }

    /// A simulated process ends at once.
    fn is_restarting(&self) -> bool {
        false
    }

    async fn legacy_first_uses(
        &self,
        _: &ChainId,
        _: Record,
    ) -> Result<Vec<(Form, Binding)>, CallError> {
        Ok(Vec::new())
    }
}
