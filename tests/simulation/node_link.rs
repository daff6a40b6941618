//! A cosigner's connection to the simulated `node`: it dials, waits in the backlog, serves and
//! redials. Mirrors `node::run` and `node::serve`.

use std::time::Duration;

use cosigner::privval::Fields;
use cosigner_engine::signing::{Input, NodeEvent, SignVerdict};

use super::keys::chain;
use super::node::{Reply, Request, Socket, SocketId};
use super::node_plan::{Route, one_way};
use super::plan::{MS, Micros, SECOND};
use super::validators::Purpose;
use super::world::{Pid, World};

const ADDRESS: &str = "tcp://node:26659";

pub const CONNECT_TIMEOUT: Micros = 2 * SECOND;
pub const ANSWER_TIMEOUT: Micros = 4500 * MS;
/// When TCP keepalive ends a connection that has lost its route.
pub const KEEPALIVE_TIMEOUT: Micros = 11 * SECOND;

/// A process's open connection to the node.
pub struct NodeLink {
    socket: SocketId,
    /// Whether the node has sent a request. Until then, the cosigner is waiting.
    is_connected: bool,
    /// Whether placement has asked to close the connection between two heights.
    is_leaving: bool,
    /// Whether the last request was a precommit.
    follows_precommit: bool,
    /// The ticket of the vote that the engine is working on.
    ticket: Option<u64>,
}

impl World {
    pub fn start_dialling(&mut self, pid: Pid) {
        if self.node_plan().route != Route::Relay {
            self.dial_node(pid);
        }
        if self.node_plan().route != Route::Direct {
            self.dial_relay(pid);
        }
    }

    /// Dials the node after the redial delay.
    fn dial_node(&mut self, pid: Pid) {
        let Some(process) = self.processes.get(&pid) else { return };
        let machine = self.seats[process.seat].machine;
        let round_trip = self.node_plan().round_trip_to_node(machine);
        let distance = 2 * one_way(round_trip, &mut self.rng);

        let delay = self.rng.between(150 * MS, 300 * MS) + distance;
        self.run_after(delay, move |world| world.finish_dial(pid, machine, distance));
    }

    fn finish_dial(&mut self, pid: Pid, machine: usize, distance: Micros) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        if self.node.unreachable.contains(&machine) {
            return self.run_after(CONNECT_TIMEOUT, move |world| {
                world.report_link(pid, NodeEvent::Closed);
                world.dial_node(pid);
            });
        }

        let socket = self.node.sockets.len();
        self.node.sockets.push(Socket::new(pid, machine));
        process.node_link = Some(NodeLink {
            socket,
            is_connected: false,
            is_leaving: false,
            follows_precommit: false,
            ticket: None,
        });
        self.trace.log(self.now, pid, || "dials the node".to_owned());
        self.carry(socket, move |world| world.enter_backlog(socket));
        self.report_link(pid, NodeEvent::Dialled { distance: Duration::from_micros(distance) });
    }

    fn report_link(&mut self, pid: Pid, event: NodeEvent) {
        self.input(pid, Input::Node { chain: chain().clone(), address: ADDRESS.to_owned(), event });
    }

    /// The link that uses a socket, unless its cosigner has closed it.
    fn link_on(&mut self, socket: SocketId) -> Option<&mut NodeLink> {
        let process = self.processes.get_mut(&self.node.sockets[socket].pid)?;
        process.node_link.as_mut().filter(|link| link.socket == socket)
    }

    pub fn serve_request(&mut self, socket: SocketId, request: Request) {
        if self.is_relay_socket(socket) {
            return self.pass_on_request(request);
        }

        let pid = self.node.sockets[socket].pid;
        let Some(link) = self.link_on(socket) else {
            return self.carry(socket, move |world| world.receive_reset(socket));
        };
        // The first request after a precommit belongs to the next height, so leave now.
        if link.is_leaving && link.follows_precommit {
            return self.close_socket(socket);
        }

        link.follows_precommit = matches!(request, Request::Precommit(_));
        if !std::mem::replace(&mut link.is_connected, true) {
            self.report_link(pid, NodeEvent::Accepted);
        }

        match request {
            Request::PublicKey => self.send_reply(socket, Reply::Success),
            Request::Prevote(vote) | Request::Precommit(vote) => self.sign_for_node(socket, vote),
        }
    }

    fn sign_for_node(&mut self, socket: SocketId, vote: Fields) {
        let pid = self.node.sockets[socket].pid;
        let ticket = self.validators.next_ticket;
        let Some(link) = self.link_on(socket) else { return };
        link.ticket = Some(ticket);

        self.ask(pid, vote, None, Purpose::Node { socket });
        self.run_after(ANSWER_TIMEOUT, move |world| {
            if world.link_on(socket).is_some_and(|link| link.ticket == Some(ticket)) {
                world.close_socket(socket);
            }
        });
    }

    pub fn answer_node(&mut self, socket: SocketId, ticket: u64, verdict: &SignVerdict) {
        let link = self.link_on(socket);
        if link.and_then(|link| link.ticket.take_if(|open| *open == ticket)).is_none() {
            return;
        }

        match verdict {
            SignVerdict::Signed(_) | SignVerdict::Repeated(_) => {
                self.send_reply(socket, Reply::Success)
            }
            SignVerdict::Denied(_) | SignVerdict::GivenUp(_) => {
                self.send_reply(socket, Reply::Error)
            }
            SignVerdict::NotNow(_) => self.close_socket(socket),
        }
    }

    pub fn send_reply(&mut self, socket: SocketId, reply: Reply) {
        self.carry(socket, move |world| world.receive_reply(socket, reply));
    }

    /// Closes the cosigner's end with a reset, and redials if the process is still running.
    pub fn close_socket(&mut self, socket: SocketId) {
        if std::mem::replace(&mut self.node.sockets[socket].is_closed_by_cosigner, true) {
            return;
        }
        self.carry(socket, move |world| world.receive_reset(socket));
        if self.is_relay_socket(socket) {
            return self.relay_loses_node();
        }

        let pid = self.node.sockets[socket].pid;
        let link = self.processes.get_mut(&pid).and_then(|process| process.node_link.take());
        let Some(link) = link else { return };
        self.trace.log(self.now, pid, || "closes its connection to the node".to_owned());
        self.dial_node(pid);

        // The engine's effects may still be running, so it gets these inputs afterwards.
        self.run_after(0, move |world| {
            world.report_link(pid, NodeEvent::Closed);
            if let Some(ticket) = link.ticket {
                world.input(pid, Input::Abandoned(ticket));
            }
        });
    }

    /// Closes the sockets of a process that has ended.
    pub fn close_sockets_of(&mut self, pid: Pid) {
        self.placement.exits.insert(pid, self.now);
        self.close_relay_link_of(pid);
        for socket in 0..self.node.sockets.len() {
            if self.node.sockets[socket].pid == pid {
                self.close_socket(socket);
            }
        }
    }

    /// Gives up the connection to the node, as automatic placement has asked. A connection in the
    /// backlog is closed at once. One that the node is using is closed between two heights.
    pub fn leave_node(&mut self, pid: Pid) {
        let link = self.processes.get_mut(&pid).and_then(|process| process.node_link.as_mut());
        let Some(link) = link else { return };
        link.is_leaving = true;

        let socket = link.socket;
        if !link.is_connected {
            self.close_socket(socket);
        } else if self.node.connection() == Some(socket) && !self.node.is_dead(socket) {
            self.check_handover();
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
