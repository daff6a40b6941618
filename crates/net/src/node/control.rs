//! Lets the rest of the cosigner observe and close the connections to nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use cosigner_core::types::{ChainId, Height, UnixMillis};
use tokio::sync::watch;

use super::fault::Stage;
use super::origin::OtherValidator;
use super::{Address, NodeFault};

/// A handle to all connections. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Control {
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
    connection: Connection,
    lines_left_out: Arc<AtomicU64>,
    leave: watch::Sender<()>,
}

/// One connection as `/status` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    pub chain: ChainId,
    pub address: Address,
    pub state: ConnectionState,
    pub fault: Option<NodeFault>,
    /// The IP address and port that the current connection has reached.
    pub remote: Option<SocketAddr>,
    /// Whether the other end has accepted the current connection: it has finished the handshake, or
    /// has sent a message.
    pub has_answered: bool,
    /// `None` until the other end has sent a message.
    pub is_relay: Option<bool>,
    /// The height of the last request in this state.
    pub height: Option<Height>,
    /// Set if the last vote in this state named another validator.
    pub other_validator: Option<OtherValidator>,
    /// When this state began.
    pub since: UnixMillis,
    /// How often the node has accepted the connection since startup.
    pub connects: u64,
    /// How often the connection was lost after it had been accepted.
    pub losses: u64,
    /// The number of log lines about the connection that were suppressed.
    pub lines_left_out: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionState {
    /// No node answers at the address, or behind the relay there.
    Dialling,
    /// The node is using another signer. The connection is in its backlog, or is a relay's standby.
    Waiting,
    Connected,
}

impl Control {
    pub fn new() -> Self {
        Self::default()
    }

    /// Closes the current connection to a node, and redials. A connection in the backlog is closed
    /// at once. A connection that the node is using is closed between two heights. The request does
    /// not affect later connections.
    pub fn leave(&self, chain: &ChainId, address: &str) {
        for Row { connection, leave, .. } in self.table().rows.values() {
            if connection.chain == *chain && connection.address.to_string() == address {
                leave.send_replace(());
            }
        }
    }

    /// Ends every connection after its current request, and prevents new ones.
    pub fn shut_down(&self) {
        self.shutdown.send_replace(true);
    }

    /// All connections, in the order in which they were registered.
    pub fn connections(&self) -> Vec<Connection> {
        let snapshot = |row: &Row| {
            let lines_left_out = row.lines_left_out.load(Ordering::Relaxed);
            Connection { lines_left_out, ..row.connection.clone() }
        };
        self.table().rows.values().map(snapshot).collect()
    }

    pub fn any_connected(&self) -> bool {
        self.table().rows.values().any(|row| row.connection.state == ConnectionState::Connected)
    }

    /// Adds a connection. `lines_left_out` counts its suppressed log lines.
    pub(super) fn register(
        &self,
        chain: &ChainId,
        address: &Address,
        lines_left_out: Arc<AtomicU64>,
    ) -> (Entry, Commands) {
        let mut table = self.table();
        let number = table.next;
        table.next = table.next.wrapping_add(1);

        let connection = Connection {
            chain: chain.clone(),
            address: address.clone(),
            state: ConnectionState::Dialling,
            fault: None,
            remote: None,
            has_answered: false,
            is_relay: None,
            height: None,
            other_validator: None,
            since: now(),
            connects: 0,
            losses: 0,
            lines_left_out: 0,
        };

        let leave = watch::Sender::new(());
        let commands = Commands { leave: leave.subscribe(), shutdown: self.shutdown.subscribe() };
        table.rows.insert(number, Row { connection, lines_left_out, leave });
        drop(table);
        (Entry { control: self.clone(), number }, commands)
    }

    /// Every change leaves a valid table, so a poisoned lock can be used.
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The receivers of the commands that end a connection.
#[derive(Debug)]
pub(super) struct Commands {
    /// Changes with each [`Control::leave`].
    pub(super) leave: watch::Receiver<()>,
    pub(super) shutdown: watch::Receiver<bool>,
}

/// Waits until a shutdown is requested.
pub(super) async fn wait_for_shutdown(shutdown: &mut watch::Receiver<bool>) {
    // An error means that the sender is gone. The connection then ends, too.
    let _ = shutdown.wait_for(|is_requested| *is_requested).await;
}

/// A connection's row in the table. Dropping it removes the row.
#[derive(Debug)]
pub(super) struct Entry {
    control: Control,
    number: u64,
}

impl Entry {
    pub(super) fn set(&self, state: ConnectionState) {
        if let Some(Row { connection, .. }) = self.control.table().rows.get_mut(&self.number)
            && connection.state != state
        {
            if state == ConnectionState::Connected {
                connection.connects = connection.connects.saturating_add(1);
            } else if (connection.state, state)
                == (ConnectionState::Connected, ConnectionState::Dialling)
            {
                connection.losses = connection.losses.saturating_add(1);
            }
            connection.state = state;
            connection.height = None;
            connection.other_validator = None;
            connection.since = now();
        }
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Connection)) {
        if let Some(row) = self.control.table().rows.get_mut(&self.number) {
            change(&mut row.connection);
        }
    }

    /// Clears a fault of this stage, or of an earlier one.
    pub(super) fn passed(&self, stage: Stage) {
        self.update(|connection| drop(connection.fault.take_if(|fault| fault.stage() <= stage)));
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
