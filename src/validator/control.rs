//! Shows the connections to validators to the rest of the node, and passes its commands to them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use tokio::sync::watch;

use super::Address;
use crate::types::{ChainId, UnixMillis};

/// A handle to all connections. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Control {
    /// For each chain, how often its connections had to be closed.
    disconnect_validators: Arc<Mutex<BTreeMap<ChainId, watch::Sender<u64>>>>,
    shutdown: watch::Sender<bool>,
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    next: u64,
    rows: BTreeMap<u64, Row>,
}

#[derive(Debug)]
struct Row {
    shown: Connection,
    lines_left_out: Arc<AtomicU64>,
}

/// One connection as `/status` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    pub chain: ChainId,
    pub address: Address,
    pub state: ConnectionState,
    /// When this state began.
    pub since: UnixMillis,
    /// How often the validator has accepted it since the start.
    pub connects: u64,
    /// How often it was lost after it had been accepted.
    pub losses: u64,
    /// Log lines about it that were suppressed because there were too many.
    pub lines_left_out: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionState {
    /// No validator answers at the address.
    Dialling,
    /// In the validator's backlog, while the validator uses another signer.
    Waiting,
    Connected,
}

impl Control {
    pub fn new() -> Self {
        Self::default()
    }

    /// Closes every connection that a validator uses, and redials, so that the validators turn to
    /// another signer in their backlog. Connections in a backlog stay, because giving up a place
    /// there costs the validator up to 5 s. Connections that are accepted after this call stay,
    /// too.
    pub fn disconnect_validators(&self) {
        self.chains().values().for_each(close);
    }

    /// The same for the validators of one chain.
    pub fn disconnect_validators_of(&self, chain: &ChainId) {
        self.chains().get(chain).into_iter().for_each(close);
    }

    /// Ends every connection after its current request, and prevents new ones.
    pub fn shut_down(&self) {
        self.shutdown.send_replace(true);
    }

    /// All connections, in the order of their start.
    pub fn connections(&self) -> Vec<Connection> {
        let shown = |row: &Row| {
            let lines_left_out = row.lines_left_out.load(Ordering::Relaxed);
            Connection { lines_left_out, ..row.shown.clone() }
        };
        self.table().rows.values().map(shown).collect()
    }

    pub fn any_connected(&self) -> bool {
        self.table().rows.values().any(|row| row.shown.state == ConnectionState::Connected)
    }

    /// The commands that end a connection of this chain.
    pub(super) fn commands(&self, chain: &ChainId) -> Commands {
        let disconnect_validators = self.chains().entry(chain.clone()).or_default().subscribe();
        Commands { disconnect_validators, shutdown: self.shutdown.subscribe() }
    }

    /// Adds a connection. `lines_left_out` counts its suppressed log lines.
    pub(super) fn enter(
        &self,
        chain: &ChainId,
        address: &Address,
        lines_left_out: Arc<AtomicU64>,
    ) -> Entry {
        let mut table = self.table();
        let number = table.next;
        table.next = table.next.wrapping_add(1);
        let (chain, address, state) = (chain.clone(), address.clone(), ConnectionState::Dialling);
        let shown = Connection {
            chain,
            address,
            state,
            since: now(),
            connects: 0,
            losses: 0,
            lines_left_out: 0,
        };
        table.rows.insert(number, Row { shown, lines_left_out });
        drop(table);
        Entry { control: self.clone(), number }
    }

    fn chains(&self) -> MutexGuard<'_, BTreeMap<ChainId, watch::Sender<u64>>> {
        self.disconnect_validators.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Every change leaves a valid table, so a poisoned lock can be used.
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn close(connections: &watch::Sender<u64>) {
    connections.send_modify(|calls| *calls = calls.wrapping_add(1));
}

/// Commands of this node that end a connection.
#[derive(Debug)]
pub(super) struct Commands {
    pub(super) disconnect_validators: watch::Receiver<u64>,
    pub(super) shutdown: watch::Receiver<bool>,
}

impl Commands {
    pub(super) async fn shut_down(&mut self) {
        // An error means that the sender is gone. The connection then ends, too.
        let _ = self.shutdown.wait_for(|begun| *begun).await;
    }
}

/// A connection's row in the table. Dropping it removes the row.
#[derive(Debug)]
pub(super) struct Entry {
    control: Control,
    number: u64,
}

impl Entry {
    pub(super) fn set(&self, state: ConnectionState) {
        if let Some(Row { shown, .. }) = self.control.table().rows.get_mut(&self.number)
            && shown.state != state
        {
            if state == ConnectionState::Connected {
                shown.connects = shown.connects.saturating_add(1);
            } else if shown.state == ConnectionState::Connected {
                shown.losses = shown.losses.saturating_add(1);
            }
            shown.state = state;
            shown.since = now();
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.control.table().rows.remove(&self.number);
    }
}

impl ConnectionState {
    /// The name in the status and the logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Dialling => "dialling",
            Self::Waiting => "waiting",
            Self::Connected => "connected",
        }
    }
}

/// The wall clock. It is only shown; no decision depends on it.
fn now() -> UnixMillis {
    SystemTime::now().into()
}
