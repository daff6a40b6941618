//! Runs the product's `custody` and share store in a simulated process. [`OtherMembers`] calls the
//! peers over the simulated links, and [`SimulatedHost`] stands in for the process's threads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cosigner::types::{ChainId, MemberId};
use cosigner::watermark::Record;
use cosigner_daemon::parts::{HomeShareStore, RunningHome, ServedKey, ShareHost, Task};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{Call, CallReply, Member, Peers};
use cosigner_engine::signing::{Input, KeyCommand, Snapshot};
use futures_util::future::BoxFuture;
use tokio::sync::{oneshot, watch};

use super::crash::{Crash, attempt};
use super::key_commands::execute;
use super::peer_calls::call_peer;
use super::plan::micros;
use super::tasks::{CALL_TIMEOUT, WorldHandle};
use super::world::{Pid, Process, World};

const MAX_WRITES_OF_A_CHANGE: u64 = 3;

pub type ShareMaker = Member<OtherMembers, HomeShareStore>;

pub struct OtherMembers {
    pid: Pid,
    handle: WorldHandle,
}

struct SimulatedHost {
    pid: Pid,
    handle: WorldHandle,
}

pub fn share_maker(
    me: MemberId,
    pid: Pid,
    home: RunningHome,
    served: BTreeMap<ChainId, ServedKey>,
    handle: &WorldHandle,
) -> Arc<ShareMaker> {
    let host = Arc::new(SimulatedHost { pid, handle: handle.clone() });
    let store = HomeShareStore::new(home, me, served, host, watch::Sender::default());
    Arc::new(Member::new(me, OtherMembers { pid, handle: handle.clone() }, store))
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
    let maker = process.share_maker();
    Box::pin(async move { maker.answer(from, call).await })
}

#[async_trait]
impl ShareHost for SimulatedHost {
    async fn snapshot(&self) -> Result<Snapshot, CallError> {
        let pid = self.pid;
        Ok(self.handle.with(move |world| world.processes[&pid].engine.snapshot()).await)
    }

    async fn apply(&self, input: Input) -> Result<(), CallError> {
        let pid = self.pid;
        self.handle.with(move |world| world.input(pid, input)).await;
        Ok(())
    }

    async fn execute(&self, chain: &ChainId, command: KeyCommand) -> Result<Record, CallError> {
        let result = execute(&self.handle, self.pid, chain, command).await;
        result.map(|record| *record).map_err(CallError::failed)
    }

    async fn count_change(&self) -> Result<(), CallError> {
        let (pid, (counted, done)) = (self.pid, oneshot::channel());
        self.handle.soon(move |world| world.queue_task(pid, Task::CountChange(counted)));
        done.await.map_err(CallError::failed)
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let pid = self.pid;
        self.handle.soon(move |world| world.run_blocking(pid, work));
    }

    async fn sleep(&self, duration: Duration) {
        self.handle.sleep(micros(duration)).await;
    }
}

impl World {
    /// The process may die between any two writes of the work.
    fn run_blocking(&mut self, pid: Pid, work: impl FnOnce()) {
        let dies = !self.faults_ended && self.rng.per_mille(10 * self.plan.rates.die_at_effect);
        let crash = dies.then(|| Crash::draw(&mut self.rng, MAX_WRITES_OF_A_CHANGE));
        let outcome = attempt(crash, work);

        if !outcome.writes.is_empty() {
            self.check_disk(self.seats[self.processes[&pid].seat].home);
        }
        if outcome.result.is_none() {
            self.die(pid, "while it changes its shares");
        }
    }
}
