//! A node that treats its signers as CometBFT does (`privval/signer_listener_endpoint.go` and
//! `retry_signer_client.go`). `node_link` is the cosigners' side.
//!
//! The node uses one connection at a time. Other cosigners wait in the kernel's backlog, first in,
//! first out. If an entry's machine is unreachable, the node learns only from a timeout that the
//! entry is dead. The node sends no pings, so it notices a lost connection at its next request.

use std::collections::{BTreeSet, VecDeque};

use cosigner::privval::Fields;
use cosigner::types::{Height, Round};

use super::node_plan::one_way;
use super::plan::{MS, Micros, SECOND};
use super::validators::fields;
use super::world::{Pid, World};

/// How long the node waits for a reply, or for a handshake.
pub const READ_TIMEOUT: Micros = 5 * SECOND;
/// How long one try waits for a connection.
const ACCEPT_TIMEOUT: Micros = 3 * SECOND;
pub const MAX_TRIES: u64 = 50;
pub const RETRY_DELAY: Micros = 100 * MS;
pub const HANDSHAKE_ROUND_TRIPS: u64 = 2;

/// An index into `Node::sockets`.
pub type SocketId = usize;

/// A TCP connection from a cosigner or the relay to the node.
pub struct Socket {
    pub pid: Pid,
    pub machine: usize,
    pub is_closed_by_cosigner: bool,
    pub is_closed_by_node: bool,
}

impl Socket {
    pub fn new(pid: Pid, machine: usize) -> Self {
        Self { pid, machine, is_closed_by_cosigner: false, is_closed_by_node: false }
    }
}

/// The node's requests at each height, in order.
#[derive(Clone, Debug, Default)]
pub enum Request {
    #[default]
    PublicKey,
    Prevote(Fields),
    Precommit(Fields),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The signature or the public key.
    Success,
    /// The node does not retry after an error, so the vote is lost.
    Error,
    /// The node retries on the same connection.
    Empty,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Listener {
    #[default]
    Accepting,
    InHandshake,
    Connected(SocketId),
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Client {
    /// Between two requests, or between two tries.
    #[default]
    Idle,
    AwaitingConnection,
    AwaitingReply,
}

/// The tries that the node has used for its current request.
#[derive(Clone, Copy, Default)]
pub struct Tries {
    pub since: Micros,
    pub count: u64,
    /// How many of them had a connection.
    pub sent: u64,
}

#[derive(Default)]
pub struct Node {
    pub sockets: Vec<Socket>,
    pub backlog: VecDeque<SocketId>,
    /// The machines that have no route to the node, in either direction.
    pub unreachable: BTreeSet<usize>,
    pub height: i64,
    listener: Listener,
    client: Client,
    request: Request,
    tries: Tries,
    /// Counts all tries, so that outdated timeouts can be ignored.
    try_id: u64,
}

impl Node {
    pub fn connection(&self) -> Option<SocketId> {
        match self.listener {
            Listener::Connected(socket) => Some(socket),
            Listener::Accepting | Listener::InHandshake => None,
        }
    }

    pub fn is_dead(&self, socket: SocketId) -> bool {
        self.unreachable.contains(&self.sockets[socket].machine)
    }

    fn is_awaiting_reply_on(&self, socket: SocketId) -> bool {
        self.client == Client::AwaitingReply && self.connection() == Some(socket)
    }
}

impl World {
    pub fn start_node(&mut self, height: i64) {
        self.node.height = height;
        self.begin_request(Request::PublicKey);
    }

    /// Carries a packet between the node and a socket's machine, unless there is no route.
    pub fn carry(&mut self, socket: SocketId, arrive: impl FnOnce(&mut Self) + 'static) {
        if !self.node.is_dead(socket) {
            let round_trip = self.round_trip_of(socket);
            let delay = one_way(round_trip, &mut self.rng);
            self.run_after(delay, arrive);
        }
    }

    pub fn round_trip_of(&self, socket: SocketId) -> Micros {
        self.node_plan().round_trip_to_node(self.node.sockets[socket].machine)
    }

    fn log_node(&self, describe: impl FnOnce() -> String) {
        self.trace.log(self.now, 0, || format!("the node {}", describe()));
    }

    // ---- The listener ----

    pub fn enter_backlog(&mut self, socket: SocketId) {
        self.node.backlog.push_back(socket);
        self.accept();
    }

    fn accept(&mut self) {
        if self.node.listener != Listener::Accepting {
            return;
        }
        let Some(socket) = self.node.backlog.pop_front() else { return };

        self.node.listener = Listener::InHandshake;
        let duration = HANDSHAKE_ROUND_TRIPS * self.round_trip_of(socket);
        if self.node.sockets[socket].is_closed_by_cosigner && !self.node.is_dead(socket) {
            return self.drop_connection(socket);
        }
        self.run_after(duration, move |world| world.finish_handshake(socket, duration));
    }

    fn finish_handshake(&mut self, socket: SocketId, elapsed: Micros) {
        let Socket { pid, is_closed_by_cosigner, .. } = self.node.sockets[socket];
        if self.node.is_dead(socket) {
            self.log_node(|| format!("waits for a dead backlog entry of p{pid}"));
            self.note_dead_entry();
            return self
                .run_after(READ_TIMEOUT - elapsed, move |world| world.drop_connection(socket));
        }
        if is_closed_by_cosigner {
            return self.drop_connection(socket);
        }

        self.log_node(|| format!("accepts p{pid}"));
        self.stats.node_connections += 1;
        self.note_new_signer();
        self.placement.quiet_since = self.now;
        self.node.listener = Listener::Connected(socket);
        if self.node.client == Client::AwaitingConnection {
            self.send_request(socket);
        }
    }

    fn drop_connection(&mut self, socket: SocketId) {
        self.node.sockets[socket].is_closed_by_node = true;
        self.carry(socket, move |world| world.close_socket(socket));
        self.node.listener = Listener::Accepting;
        self.accept();
    }

    // ---- Requests ----

    fn begin_request(&mut self, request: Request) {
        self.node.request = request;
        self.node.tries = Tries { since: self.now, ..Tries::default() };
        self.begin_try();
    }

    fn begin_try(&mut self) {
        self.node.tries.count += 1;
        self.node.try_id += 1;
        if let Some(socket) = self.node.connection() {
            return self.send_request(socket);
        }

        self.node.client = Client::AwaitingConnection;
        let try_id = self.node.try_id;
        self.run_after(ACCEPT_TIMEOUT, move |world| {
            if world.node.try_id == try_id && world.node.client == Client::AwaitingConnection {
                world.retry("no connection");
            }
        });
    }

    fn send_request(&mut self, socket: SocketId) {
        self.node.client = Client::AwaitingReply;
        self.node.tries.sent += 1;
        let request = self.node.request.clone();
        self.carry(socket, move |world| world.serve_request(socket, request));

        let try_id = self.node.try_id;
        self.run_after(READ_TIMEOUT, move |world| {
            if world.node.try_id == try_id && world.node.is_awaiting_reply_on(socket) {
                world.retry("a read timeout");
                world.drop_connection(socket);
            }
        });
    }

    /// Handles a TCP reset, which the node notices only while it is reading.
    pub fn receive_reset(&mut self, socket: SocketId) {
        if self.node.is_awaiting_reply_on(socket) {
            self.retry("a closed connection");
            self.drop_connection(socket);
        }
    }

    pub fn receive_reply(&mut self, socket: SocketId, reply: Reply) {
        match reply {
            _ if !self.node.is_awaiting_reply_on(socket) => {}
            Reply::Empty => self.retry("an empty reply"),
            _ => self.finish_request(reply == Reply::Success),
        }
    }

    fn retry(&mut self, cause: &str) {
        let tries = self.node.tries;
        self.log_node(|| format!("loses try {} to {cause}", tries.count));
        self.node.client = Client::Idle;
        if tries.count < MAX_TRIES {
            return self.run_after(RETRY_DELAY, Self::begin_try);
        }

        self.check_pacing(tries);
        self.finish_request(false);
    }

    fn finish_request(&mut self, is_success: bool) {
        self.node.client = Client::Idle;
        if let Request::Prevote(vote) | Request::Precommit(vote) = &self.node.request {
            let outcome = if is_success { "has" } else { "loses" };
            self.log_node(|| format!("{outcome} its vote at {}", vote.hrs()));
            self.note_vote(is_success, self.now - self.node.tries.since);
        }

        let block_interval = self.node_plan().block_interval;
        let (delay, next) = match self.node.request {
            Request::PublicKey => (block_interval * 3 / 4, Request::Prevote(self.vote(1))),
            Request::Prevote(_) => (block_interval / 8, Request::Precommit(self.vote(2))),
            Request::Precommit(_) => {
                self.node.height += 1;
                (block_interval / 8, Request::PublicKey)
            }
        };
        self.run_after(delay, |world| world.begin_request(next));
    }

    fn vote(&mut self, step: u8) -> Fields {
        let height = Height::new(self.node.height).unwrap();
        fields(height, Round::new(0).unwrap(), step, 1, self.request_time())
    }
}
