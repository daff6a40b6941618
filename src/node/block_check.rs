//! Asks the RPC of a chain for its blocks while it is this member's turn, on a thread that no vote waits for.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::task::{JoinHandle, spawn_blocking};

use crate::history::{Heights, History, InBlock};
use crate::ops::{Comparison, RpcStatus, View, get_from};
use crate::types::{ChainId, HostPort, PublicKey};

type Get = Box<dyn Fn(&str) -> Result<String, String> + Send>;

/// The RPC of one chain, and what this node has found there. Cheap to clone.
#[derive(Clone)]
pub(super) struct BlockCheck {
    chain: ChainId,
    comparison: Arc<Mutex<Comparison<Get>>>,
    found: Arc<Mutex<Found>>,
}

#[derive(Default)]
struct Found {
    status: RpcStatus,
    counts: BTreeMap<InBlock, u64>,
}

impl BlockCheck {
    pub(super) fn new(chain: ChainId, key: &PublicKey, rpc: HostPort) -> Self {
        let status = RpcStatus { url: format!("http://{rpc}"), ..RpcStatus::default() };
        let get: Get = Box::new(move |path| get_from(&rpc, path).map(|(_, body)| body));
        let comparison = Comparison::new(get, chain.to_string(), hex::encode(key.address()));
        let found = Found { status, ..Found::default() };
        Self {
            chain,
            comparison: Arc::new(Mutex::new(comparison)),
            found: Arc::new(Mutex::new(found)),
        }
    }

    pub(super) fn status(&self) -> RpcStatus {
        lock(&self.found).status.clone()
    }

    pub(super) fn counts(&self) -> BTreeMap<InBlock, u64> {
        lock(&self.found).counts.clone()
    }

    /// Compares the blocks that are new, unless another member does.
    pub(super) fn begin(&self, view: &View, history: &History) -> Option<JoinHandle<()>> {
        view.rpc_caller(self.chain.as_str()).filter(|caller| *caller == view.me.get())?;
        let all = view.of_chain(self.chain.as_str()).map(|(_, chain)| chain);
        let signed = all.clone().filter_map(|it| Some(it.last_signed.as_ref()?.height)).max();
        let last_turn = all.filter_map(|it| Some(it.rpc.as_ref()?.turn)).max().unwrap_or(0);
        let (this, history) = (self.clone(), history.clone());
        Some(spawn_blocking(move || {
            let silent = this.compare(&history, signed).err();
            let status = &mut lock(&this.found).status;
            if silent.is_some() {
                status.turn = last_turn.saturating_add(1);
            }
            status.silent = silent;
        }))
    }

    fn compare(&self, history: &History, signed: Option<i64>) -> Result<(), String> {
        let compared = history.blocks(&self.chain).compared().map(|heights| heights.to);
        let note = |heights: Heights, vote| {
            history.change_blocks(&self.chain, |blocks| blocks.note(heights, vote));
            let mut found = lock(&self.found);
            let count = found.counts.entry(vote).or_default();
            *count = count.saturating_add(heights.to.abs_diff(heights.from).saturating_add(1));
        };
        lock(&self.comparison).go_on(compared, signed, note)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
