//! A relay on the node's machine. The product's [`Dispatcher`] makes every decision, and this module
//! mirrors the I/O of `relay.rs` and `node::pass_on`. `relay_link` is the cosigners' side.

use std::collections::{BTreeMap, BTreeSet};

use cosigner::relay::{self, Action, Answer, Dispatcher, LinkId, Outcome};
use cosigner::types::MemberId;
use cosigner_net::node::Response;

use super::node::{Reply, Request, Socket, SocketId};
use super::plan::{MS, Micros};
use super::relay_link::RelayLink;
use super::world::{Pid, World};

/// No cosigner has this process ID or this machine.
pub const RELAY_PID: Pid = 0;
pub const NODE_MACHINE: usize = usize::MAX;

#[derive(Default)]
pub struct Relay {
    pub dispatcher: Dispatcher,
    pub links: BTreeMap<LinkId, RelayLink>,
    pub next_link: LinkId,
    /// The last cosigner that was told that it is the primary.
    pub primary: Option<MemberId>,
    /// The machines that a firewall keeps from the relay's port, but not from the node's.
    pub firewalled: BTreeSet<usize>,
    /// The node's last request. The dispatcher does not read requests, so it gets a placeholder.
    pub request: Request,
    socket: Option<SocketId>,
    redial_at: Micros,
    wake_at: Micros,
}

impl World {
    /// Carries out the dispatcher's next steps. Call it after each input.
    pub fn advance_relay(&mut self) {
        let now = self.instant();
        for action in self.relay.dispatcher.advance(now) {
            match action {
                Action::Send(link, frame) => self.send_to_cosigner(link, frame[1..].to_vec()),
                Action::Close(link, _) => self.reset_relay_link(link),
                Action::Answer(answer) => self.pass_on_answer(&answer),
            }
        }

        match (self.relay.dispatcher.wants_node(now), self.relay.socket) {
            (true, None) if self.now >= self.relay.redial_at => self.dial_from_relay(),
            (false, Some(socket)) => self.close_socket(socket),
            _ => {}
        }

        let delay = self.relay.dispatcher.next_timer(now) - now;
        let wake_at = self.now + Micros::try_from(delay.as_micros()).unwrap() + 1;
        if self.relay.wake_at <= self.now || wake_at < self.relay.wake_at {
            self.relay.wake_at = wake_at;
            self.run_after(wake_at - self.now, Self::advance_relay);
        }
    }

    fn dial_from_relay(&mut self) {
        self.trace.log(self.now, 0, || "the relay dials the node".to_owned());
        let socket = self.node.sockets.len();
        self.node.sockets.push(Socket::new(RELAY_PID, NODE_MACHINE));
        self.relay.socket = Some(socket);
        self.carry(socket, move |world| world.enter_backlog(socket));
    }

    pub fn is_relay_socket(&self, socket: SocketId) -> bool {
        self.relay.socket == Some(socket)
    }

    pub fn pass_on_request(&mut self, request: Request) {
        let now = self.instant();
        let needs_signature = !matches!(request, Request::PublicKey);
        self.relay.request = request;
        self.relay.dispatcher.set_node(true, now);
        self.relay.dispatcher.on_request(relay::Request::new(&[], needs_signature, true, now));
        self.advance_relay();
    }

    fn pass_on_answer(&mut self, answer: &Answer) {
        let Some(socket) = self.relay.socket else { return };
        let reply = match (&answer.response, answer.outcome) {
            (Response::LetGo | Response::OtherChain { .. }, _) => return self.close_socket(socket),
            (Response::Reply(_), Outcome::Success) => Reply::Success,
            (Response::Reply(_), Outcome::Retry) => Reply::Empty,
            (Response::Reply(_), Outcome::Denied | Outcome::OtherChain) => Reply::Error,
        };
        self.stats.relayed_votes += u64::from(answer.needs_signature && reply == Reply::Success);
        self.send_reply(socket, reply);
    }

    pub fn relay_loses_node(&mut self) {
        self.trace.log(self.now, 0, || "the relay closes its connection to the node".to_owned());
        let delay = self.rng.between(150 * MS, 300 * MS);
        self.relay.socket = None;
        self.relay.redial_at = self.now + delay;
        self.relay.dispatcher.set_node(false, self.instant());
        self.run_after(0, Self::advance_relay);
        self.run_after(delay, Self::advance_relay);
    }

    pub fn restart_relay(&mut self) {
        self.relay.dispatcher = Dispatcher::default();
        self.relay.socket.into_iter().for_each(|socket| self.close_socket(socket));
        for link in self.relay.links.keys().copied().collect::<Vec<_>>() {
            self.reset_relay_link(link);
        }
    }
}
