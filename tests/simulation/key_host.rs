//! Runs the real `key_state::KeyKeeper` in a simulated process. Mirrors
//! `cosigner_daemon::key_state`.
//!
//! Outside the general operator's schedules, the RPC shows only the cluster's own votes. No safety
//! check can then pass just because a command has seen the other signer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cosigner::privval::Fields;
use cosigner::types::{ChainId, ClusterKey, Height, Hrs, MemberId, UnixMillis};
use cosigner::watermark::ledger::Binding;
use cosigner::watermark::{KeyState, Record};
use cosigner_core::added_key::{AddedBy, Admission};
use cosigner_daemon::parts::{HomeShareStore, RunningHome, renamed_key, settings_after_rename};
use cosigner_engine::call::{CallError, Incoming};
use cosigner_engine::chain::{LaterVote, NodeStatus, RpcError, RpcUrls, Search};
use cosigner_engine::custody::{Bytes, Form, Rename, ShareStore as _};
use cosigner_engine::key_state::{
    ChainFacts, ChainRpc, ExportedKey, HomeFiles, Host, KeyKeeper, ProvenKey, RenamePlan,
    VoteEvidence,
};
use cosigner_engine::signing::{CommandError, Engine, KeyCommand, Snapshot};
use cosigner_home::addition::Arrival;
use cosigner_home::config::Overrides;
use cosigner_net::peer::Setup;
use futures_util::future::BoxFuture;
use serde_json::Value;
use serde_json::value::to_raw_value;
use tokio::sync::{Notify, oneshot};

use super::chains::ChainNode;
use super::home::Home;
use super::key_commands::CommandReply;
use super::keys::chain;
use super::peer_calls::call_peer;
use super::plan::{FaultKind, MS, micros};
use super::random::Rng;
use super::share_maker::ShareMaker;
use super::tasks::WorldHandle;
use super::world::{Pid, Process, World};

/// The ID that `chain rename` adds.
pub fn new_id() -> ChainId {
    ChainId::new("simulated-2").unwrap()
}

pub struct RunningKeeper {
    pub keeper: Arc<KeyKeeper>,
    shared: Arc<Shared>,
    states: BTreeMap<ChainId, Option<KeyState>>,
}

#[derive(Default)]
struct Shared {
    /// The commands that the engine gets before it answers the next query.
    queued: Mutex<Vec<(ChainId, KeyCommand, CommandReply)>>,
    key_change: Notify,
    is_reload_pending: AtomicBool,
}

struct SimulatedHost {
    pid: Pid,
    home: usize,
    has_modelled_chains: bool,
    /// `None` for a standalone signer.
    setup: Option<Arc<Setup>>,
    /// Both clocks at virtual time 0.
    start: (Instant, UnixMillis),
    shared: Arc<Shared>,
    shares: Option<Arc<ShareMaker>>,
    handle: WorldHandle,
}

impl RunningKeeper {
    pub fn observe(&mut self, engine: &Engine<Rng>) {
        for (chain, known) in &mut self.states {
            let state = engine.proven_record(chain).map(Record::state);
            if std::mem::replace(known, state) != state {
                self.shared.key_change.notify_one();
            }
        }
    }

    pub fn is_reload_pending(&self) -> bool {
        self.shared.is_reload_pending.load(Ordering::Relaxed)
    }
}

impl World {
    pub fn key_keeper(
        &self,
        pid: Pid,
        seat: usize,
        records: &BTreeMap<ChainId, Option<Record>>,
        shares: Option<Arc<ShareMaker>>,
        setup: Option<Arc<Setup>>,
    ) -> RunningKeeper {
        let (me, home) = (self.seats[seat].member, self.seats[seat].home);
        let shared = Arc::<Shared>::default();
        let host = SimulatedHost {
            pid,
            home,
            has_modelled_chains: self.has_fault(FaultKind::Operations),
            setup,
            start: (self.base, UnixMillis(self.wall(seat).0 - self.now / MS)),
            shared: Arc::clone(&shared),
            shares,
            handle: self.tasks.handle.clone(),
        };

        let key = &self.initial_key.key.public_key;
        let served = records.iter().map(|(chain, record)| (chain, key, record.as_ref()));
        let keeper = Arc::new(KeyKeeper::new(me, Box::new(host), served));
        RunningKeeper {
            keeper,
            shared,
            states: records.keys().map(|chain| (chain.clone(), None)).collect(),
        }
    }

    /// Returns the process, unless it has died of a command's effects.
    fn deliver_queued_commands(&mut self, pid: Pid) -> Option<&Process> {
        let queued = std::mem::take(&mut *self.processes[&pid].keys.shared.queued.lock().unwrap());
        for (chain, command, reply) in queued {
            self.trace.log(self.now, pid, || format!("executes {command:?} on {chain}"));
            self.command(pid, chain, command, reply);
        }
        self.processes.get(&pid)
    }

    /// Reloads each process whose settings have a chain that it does not serve.
    pub fn reload_where_due(&mut self) {
        let is_due = |own: &&Process| {
            let settings = self.home_at(own.seat).dir.settings(&Overrides::default()).unwrap();
            settings.chains.iter().any(|chain| !own.serves(&chain.id))
        };
        let due: Vec<Pid> = self.processes.values().filter(is_due).map(|own| own.pid).collect();
        due.into_iter().for_each(|pid| self.reload(pid));
    }

    fn reload(&mut self, pid: Pid) {
        self.processes[&pid].keys.shared.is_reload_pending.store(true, Ordering::Relaxed);
        let delay = self.rng.between(20, 300) * MS;
        self.run_after(delay, move |world| world.kill(pid, false));
    }
}

impl SimulatedHost {
    fn share_store(&self) -> &HomeShareStore {
        self.shares.as_ref().unwrap().share_store()
    }

    async fn plan(
        &self,
        rename: &Rename,
        by: AddedBy,
    ) -> Result<(RenamePlan, ClusterKey), CallError> {
        let store = self.share_store();
        let states = [store.local_state(&rename.from).await?, store.local_state(&rename.to).await?];

        let rename = rename.clone();
        let plan = move |RunningHome { home, .. }: &RunningHome| {
            let text = home.settings_text()?;
            let is_added =
                settings_after_rename(home, &text, &Overrides::default(), &rename)?.is_none();
            let (key, threshold, setup) = renamed_key(states, &rename, is_added)?;

            let arrival = Arrival::running(&rename.to, key.public_key.id(), by);
            let origin = Arrival { renamed_from: Some(&rename.from), ..arrival }.admit(home);
            let origin = origin.map(Admission::origin).map_err(|error| error.to_string());
            Ok((RenamePlan { is_added, threshold, setup, origin }, key))
        };
        store.blocking(|home, _| plan(home)).await
    }

    async fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Process) -> T + Send + 'static,
    ) -> T {
        let pid = self.pid;
        // The tasks of a dead process are never polled again.
        self.handle.with(move |world| world.deliver_queued_commands(pid).map(read)).await.unwrap()
    }

    async fn with_files<T: Send + 'static>(
        &self,
        access: impl FnOnce(&Home) -> T + Send + 'static,
    ) -> T {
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
        Ok(self.query(|own| own.engine.snapshot()).await)
    }

    async fn proven_key(&self, chain: &ChainId) -> Option<ProvenKey> {
        let chain = chain.clone();
        self.query(move |Process { engine, .. }| {
            let record = engine.proven_record(&chain)?.clone();
            Some(ProvenKey { record, is_signing: engine.can_take_part(&chain) })
        })
        .await
    }

    async fn key_change(&self) {
        self.shared.key_change.notified().await;
    }

    fn queue(
        &self,
        chain: &ChainId,
        command: KeyCommand,
    ) -> BoxFuture<'static, Result<Record, CallError>> {
        let (pid, (reply, result)) = (self.pid, oneshot::channel());
        self.shared.queued.lock().unwrap().push((chain.clone(), command, reply));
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
        let Some(setup) = &self.setup else { return Vec::new() };
        setup.cluster.borrow().members().keys().copied().filter(|id| *id != setup.me).collect()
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

    fn rpc(
        &self,
        chain: &ChainId,
        _: &RpcUrls,
        _: Duration,
    ) -> Result<Box<dyn ChainRpc>, CallError> {
        if self.has_modelled_chains {
            Ok(Box::new(ChainNode::new(chain, &self.handle)))
        } else {
            Ok(Box::new(self.handle.clone()))
        }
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
    async fn is_configured(&self, chain: &ChainId) -> bool {
        let chain = chain.clone();
        self.with_files(move |home| home.is_configured(&chain)).await
    }

    async fn successor(&self, _: &ChainId) -> Option<ChainId> {
        None
    }

    async fn remove_chain(&self, chain: &ChainId) -> Result<(), CallError> {
        let (pid, chain) = (self.pid, chain.clone());
        self.with_files(move |home| home.remove_chain(&chain)).await;
        self.handle.with(move |world| world.reload(pid)).await;
        Ok(())
    }

    /// An export is not repeated after its chain was removed.
    async fn exported_key(&self, _: &ChainId) -> Option<ExportedKey> {
        None
    }

    async fn plan_rename(&self, rename: &Rename, by: AddedBy) -> Result<RenamePlan, CallError> {
        Ok(self.plan(rename, by).await?.0)
    }

    async fn add_renamed(
        &self,
        rename: &Rename,
        setup: [u8; 32],
        by: AddedBy,
    ) -> Result<bool, CallError> {
        let (plan, key) = self.plan(rename, by).await?;
        if plan.is_added || plan.setup != setup {
            return Ok(false);
        }

        let (store, rename) = (self.share_store(), rename.clone());
        store.copy_key(&rename.from, key, by).await?;
        let edit = move |home: &cosigner_home::Home, text: &str| {
            settings_after_rename(home, text, &Overrides::default(), &rename)
        };
        store.blocking(|home, _| home.settings.edit(edit)).await.map(|_| true)
    }

    async fn serve_new_chains(&self) {
        self.handle.with(World::reload_where_due).await;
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
