//! A cosigner's connection to the simulated `node`: it dials, waits in the backlog, serves and
//! redials. Mirrors `validator::run` and `validator::serve`.

use cosigner::signing::{Input, Verdict};

use super::node::{Reply, Request, Socket, SocketId};
use super::plan::{MS, Micros, SECOND};
use super::validators::Purpose;
use super::world::{Pid, World};

const CONNECT_TIMEOUT: Micros = 2 * SECOND;
const ANSWER_TIMEOUT: Micros = 4500 * MS;
/// When TCP keepalive ends a connection that has lost its route.
const KEEPALIVE_TIMEOUT: Micros = 11 * SECOND;

/// A process's open connection to the node.
pub struct NodeLink {
    socket: SocketId,
    /// Whether the node has sent a request. Until then, the cosigner is waiting.
    is_connected: bool,
    /// The ticket of the vote that the engine is working on.
    ticket: Option<u64>,
}

impl World {
    /// Dials the node after the redial delay.
    pub fn dial_node(&mut self, pid: Pid) {
        let delay = self.rng.between(150 * MS, 300 * MS);
        self.run_after(delay, move |world| world.connect_to_node(pid));
    }

    fn connect_to_node(&mut self, pid: Pid) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let machine = self.seats[process.seat].machine;
        if self.node.unreachable.contains(&machine) {
            return self.run_after(CONNECT_TIMEOUT, move |world| world.dial_node(pid));
        }

        let socket = self.node.sockets.len();
        self.node.sockets.push(Socket {
            pid,
            machine,
            is_closed_by_cosigner: false,
            is_closed_by_node: false,
        });
        process.node_link = Some(NodeLink { socket, is_connected: false, ticket: None });
        self.trace.log(self.now, pid, || "dials the node".to_owned());
        self.carry(socket, move |world| world.enter_backlog(socket));
    }

    /// The link that uses a socket, unless its cosigner has closed it.
    fn link_on(&mut self, socket: SocketId) -> Option<&mut NodeLink> {
        let process = self.processes.get_mut(&self.node.sockets[socket].pid)?;
        process.node_link.as_mut().filter(|link| link.socket == socket)
    }

    pub fn serve_request(&mut self, socket: SocketId, request: Request) {
        let pid = self.node.sockets[socket].pid;
        let ticket = self.validators.next_ticket;
        let Some(link) = self.link_on(socket) else {
            return self.carry(socket, move |world| world.receive_reset(socket));
        };
        link.is_connected = true;

        let (Request::Prevote(vote) | Request::Precommit(vote)) = request else {
            return self.send_reply(socket, Reply::Success);
        };
        link.ticket = Some(ticket);
        self.ask(pid, vote, None, Purpose::Node { socket });
        self.run_after(ANSWER_TIMEOUT, move |world| {
            if world.link_on(socket).is_some_and(|link| link.ticket == Some(ticket)) {
                world.answer_node(socket, ticket, &Verdict::NotNow(String::new()));
                world.input(pid, Input::Abandoned(ticket));
            }
        });
    }

    pub fn answer_node(&mut self, socket: SocketId, ticket: u64, verdict: &Verdict) {
        let link = self.link_on(socket);
        if link.and_then(|link| link.ticket.take_if(|open| *open == ticket)).is_none() {
            return;
        }

        match verdict {
            Verdict::Signed(_) | Verdict::Repeated(_) => self.send_reply(socket, Reply::Success),
            Verdict::Denied(_) | Verdict::GivenUp(_) => self.send_reply(socket, Reply::Error),
            Verdict::NotNow(_) => self.send_reply(socket, Reply::Empty),
        }
    }

    fn send_reply(&mut self, socket: SocketId, reply: Reply) {
        self.carry(socket, move |world| world.receive_reply(socket, reply));
    }

    /// Closes the cosigner's end with a reset, and redials if the process is still running.
    pub fn close_socket(&mut self, socket: SocketId) {
        if std::mem::replace(&mut self.node.sockets[socket].is_closed_by_cosigner, true) {
            return;
        }
        self.carry(socket, move |world| world.receive_reset(socket));

        let pid = self.node.sockets[socket].pid;
        let link = self.processes.get_mut(&pid).and_then(|process| process.node_link.take());
        let Some(link) = link else { return };
        self.trace.log(self.now, pid, || "closes its connection to the node".to_owned());
        self.dial_node(pid);
        if let Some(ticket) = link.ticket {
            self.run_after(0, move |world| world.input(pid, Input::Abandoned(ticket)));
        }
    }

    /// Closes the sockets of a process that has ended.
    pub fn close_sockets_of(&mut self, pid: Pid) {
        for socket in 0..self.node.sockets.len() {
            if self.node.sockets[socket].pid == pid {
                self.close_socket(socket);
            }
        }
    }

    /// Closes a connection that the node is using. A cosigner that is waiting stays in the backlog.
    pub fn disconnect_node(&mut self, pid: Pid) {
        let link = self.processes.get(&pid).and_then(|process| process.node_link.as_ref());
        if let Some(socket) = link.filter(|link| link.is_connected).map(|link| link.socket) {
            self.close_socket(socket);
        }
    }

    /// Removes the route between a machine and the node.
    pub fn cut_from_node(&mut self, machine: usize) {
        self.node.unreachable.insert(machine);
        let Some(socket) = self.node.sockets.iter().rposition(|socket| socket.machine == machine)
        else {
            return;
        };

        self.run_after(KEEPALIVE_TIMEOUT, move |world| {
            if world.node.is_dead(socket) || world.node.sockets[socket].is_closed_by_node {
                world.close_socket(socket);
            }
        });
    }
}
