//! Resharing while the cluster is signing. This runs the real `custody` code on simulated versions
//! of its two interfaces: `OtherMembers` calls the peers over the simulated links, and
//! [`HomeShareStore`] stores shares and watermarks with the steps of
//! `cosigner_daemon::shares::maker`.

use std::sync::Arc;

use cosigner::key_share::KeyShare;
use cosigner::types::{ChainId, ClusterKey, MemberId, UnixMillis};
use cosigner::watermark::{JumpLimit, Record, Stored};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{
    Bytes, Call, CallReply, Generation, ImportExtras, LocalKeyState, Member, Peers, ShareStore,
    SigningHistory,
};
use cosigner_engine::signing::{Input, KeyCommand, Snapshot};
use futures_util::future::BoxFuture;

use super::home::Home;
use super::key_commands::execute;
use super::keys::chain;
use super::peer_calls::call_peer;
use super::tasks::{CALL_TIMEOUT, WorldHandle};
use super::world::{Pid, Process, World};

pub type ShareMaker = Member<OtherMembers, HomeShareStore>;

/// Mirrors `peer_calls::PeerCaller`.
pub struct OtherMembers {
    pid: Pid,
    handle: WorldHandle,
}

/// Mirrors `cosigner_daemon::shares::maker::HomeShareStore`.
pub struct HomeShareStore {
    pid: Pid,
    /// Whether this process signs for the chain.
    has_chain_loaded: bool,
    handle: WorldHandle,
}

pub fn share_maker(
    me: MemberId,
    pid: Pid,
    has_chain_loaded: bool,
    handle: &WorldHandle,
) -> Arc<ShareMaker> {
    let peers = OtherMembers { pid, handle: handle.clone() };
    Arc::new(Member::new(
        me,
        peers,
        HomeShareStore { pid, has_chain_loaded, handle: handle.clone() },
    ))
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
    async fn local_state(&self, _: &ChainId) -> Result<LocalKeyState, CallError> {
        let is_proven = self.status().await.recovery.is_none();
        let has_chain_loaded = self.has_chain_loaded;
        self.with_home(move |home| {
            let min_generation =
                home.watermark().map_or(0, |stored| stored.record.min_generation());
            Ok(LocalKeyState {
                cluster: home.keys.cluster.clone(),
                active: home.keys.active_generation(),
                held: home.keys.known(),
                is_settled: home.keys.unsettled.is_none(),
                is_proven,
                min_generation,
                serves: has_chain_loaded,
                lacks_required_rpc: false,
            })
        })
        .await
    }

    async fn share(&self, _: &ChainId, public: Bytes) -> Result<KeyShare, CallError> {
        let no_share = || "has no share of this key".to_owned();
        self.with_home(move |home| home.keys.share(&public.0).ok_or_else(no_share)).await
    }

    async fn hold(
        &self,
        key: ClusterKey,
        share: KeyShare,
        _: Option<SigningHistory>,
    ) -> Result<Generation, CallError> {
        self.change(move |home| home.keys.hold(key, &share)).await
    }

    async fn activate(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> Result<Option<String>, CallError> {
        self.change(move |home| home.keys.activate(key, generation, serial)).await.map(|()| None)
    }

    async fn forget(
        &self,
        _: &ChainId,
        generation: Generation,
    ) -> Result<Option<String>, CallError> {
        self.change(move |home| home.keys.forget_previous(generation)).await.map(|()| None)
    }

    async fn marks(&self, _: &ChainId) -> Result<Option<Bytes>, CallError> {
        let stored = if self.has_chain_loaded {
            Some(self.command(KeyCommand::Read).await?)
        } else {
            self.with_home(|home| Ok(home.watermark())).await?
        };
        Ok(stored.map(|stored| Bytes(stored.to_full_bytes().unwrap())))
    }

    async fn merge_watermarks(
        &self,
        _: &ChainId,
        records: Vec<Bytes>,
        min_generation: u32,
    ) -> Result<(), CallError> {
        let reported: Vec<Stored> =
            records.iter().filter_map(|stored| Stored::from_peer_bytes(&stored.0)).collect();
        let own = self.with_home(|home| Ok(home.watermark())).await?;
        let now = self.handle.with(|world| world.wall(0)).await;

        let mut records: Vec<&Record> = reported.iter().map(|stored| &stored.record).collect();
        // To guard against a single false report, measure each reported height against the second
        // highest, or against the local watermark if there is no second.
        records.sort_by_key(|record| std::cmp::Reverse(record.hrs()));
        let known = records.get(1).copied().or(own.as_ref().map(|own| &own.record));
        if reported.iter().any(|stored| is_too_far_ahead(&stored.record, known, now)) {
            return Err(CallError::failed("was told of a height that is too far above its own"));
        }

        let records: Vec<Record> = reported.into_iter().map(|stored| stored.record).collect();
        if !self.has_chain_loaded {
            return self
                .change(move |home| home.merge_watermarks(&records, min_generation, now))
                .await;
        }
        self.command(KeyCommand::Adopt { records, min_generation }).await.map(drop)
    }

    async fn settle(&self, _: &ChainId) -> Result<(), CallError> {
        self.change(|home| {
            home.keys.unsettled = None;
            Ok(())
        })
        .await
    }

    async fn record(&self, _: &ClusterKey) -> Result<Option<Record>, CallError> {
        self.with_home(|home| Ok(home.watermark().map(|stored| stored.record))).await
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
}

/// Whether the reported height exceeds the jump limit, measured from the known record.
fn is_too_far_ahead(reported: &Record, known: Option<&Record>, now: UnixMillis) -> bool {
    let both = reported.hrs().zip(known);
    both.is_some_and(|(hrs, record)| !record.allows_rise_to(hrs.height, now, JumpLimit::default()))
}

impl HomeShareStore {
    async fn status(&self) -> Snapshot {
        let pid = self.pid;
        self.handle.with(move |world| world.processes[&pid].engine.snapshot()).await
    }

    async fn send_to_engine(&self, input: Input) {
        let pid = self.pid;
        self.handle.with(move |world| world.input(pid, input)).await;
    }

    /// Runs an action on the home, then checks the disk.
    async fn with_home<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut Home) -> Result<T, String> + Send + 'static,
    ) -> Result<T, CallError> {
        let pid = self.pid;
        self.handle
            .with(move |world| {
                let home = world.seats[world.processes[&pid].seat].home;
                let result = action(&mut world.homes[home]);
                world.check_disk(home);
                result.map_err(CallError::Failed)
            })
            .await
    }

    /// Changes the home, then sends the engine its updated shares.
    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Home) -> Result<T, String> + Send + 'static,
    ) -> Result<T, CallError> {
        let pid = self.pid;
        let count = move |world: &mut World| {
            let home = world.seats[world.processes[&pid].seat].home;
            let process = world.processes.get_mut(&pid).unwrap();
            process.keeper.count_change(&mut world.homes[home]);
        };
        self.handle.with(count).await;

        let has_chain_loaded = self.has_chain_loaded;
        let changed = move |home: &mut Home| {
            let writes = |home: &Home| home.watermark().map_or(0, |stored| stored.seq);
            let before = writes(home);
            let result = change(home)?;
            home.unseen_writes += writes(home) - before;
            let record = home.watermark().map(|stored| stored.record);
            let input = if has_chain_loaded {
                home.keys.engine_input()
            } else {
                home.keys.unserved().map(|key| Input::Unserved(key, record))
            };
            Ok((result, input, format!("{:?}", home.keys)))
        };
        let (result, input, keys) = self.with_home(changed).await?;

        let log_keys =
            move |world: &mut World| world.trace.log(world.now, pid, || format!("has {keys}"));
        self.handle.with(log_keys).await;
        if let Some(input) = input {
            self.send_to_engine(input).await;
        }
        Ok(result)
    }

    /// Returns the durable record after a command.
    async fn command(&self, command: KeyCommand) -> Result<Stored, CallError> {
        let record = execute(&self.handle, self.pid, command).await.map_err(CallError::failed)?;
        let key = self.handle.with(|world| world.initial_key.key.id).await;
        Ok(Stored { chain: chain().clone(), key, seq: 0, record: *record })
    }
}
