//! A cosigner's connection to the simulated `relay`. Mirrors `node::serve`.

use std::time::Duration;

use cosigner::privval::{Reply, ReplyKind};
use cosigner::relay::LinkId;
use cosigner_engine::signing::{Input, NodeEvent, SignVerdict};
use cosigner_net::node::{RelaySignal, relay_pong};

use super::keys::chain;
use super::node::Request;
use super::node_link::{ANSWER_TIMEOUT, CONNECT_TIMEOUT};
use super::plan::{MS, Micros, SECOND};
use super::validators::Purpose;
use super::world::{Pid, World};

const ADDRESS: &str = "noise://relay:26661";
const IDLE_TIMEOUT: Micros = 8 * SECOND;
/// A `SignedVoteResponse` without an error, with its length prefix.
const SUCCESS: [u8; 3] = [2, 0x22, 0];

pub struct RelayLink {
    pid: Pid,
    machine: usize,
    /// A message was lost, so nothing more arrives.
    is_broken: bool,
    last_arrival: Micros,
    is_in_use: bool,
    is_second_opinion: bool,
    /// The ticket of the vote that the engine is working on.
    ticket: Option<u64>,
}

impl World {
    pub fn reaches_relay(&self, machine: usize) -> bool {
        !self.node.unreachable.contains(&machine) && !self.relay.firewalled.contains(&machine)
    }

    /// Connects after the redial delay. TCP, Noise and the first ping take 3.5 round trips.
    pub fn dial_relay(&mut self, pid: Pid) {
        let Some(process) = self.processes.get(&pid) else { return };
        let machine = self.seats[process.seat].machine;
        let handshake = self.node_plan().round_trip_to_node(machine) * 7 / 2;
        let delay = self.rng.between(150 * MS, 300 * MS) + handshake;
        self.run_after(delay, move |world| world.open_relay_link(pid, machine));
    }

    fn open_relay_link(&mut self, pid: Pid, machine: usize) {
        if !self.processes.contains_key(&pid) || !self.reaches_relay(machine) {
            return self.run_after(CONNECT_TIMEOUT, move |world| world.dial_relay(pid));
        }

        let id = self.relay.next_link;
        self.relay.next_link = id.next();
        let link = RelayLink {
            pid,
            machine,
            is_broken: false,
            last_arrival: 0,
            is_in_use: false,
            is_second_opinion: false,
            ticket: None,
        };
        self.relay.links.insert(id, link);
        self.trace.log(self.now, pid, || "connects to the relay".to_owned());

        let distance = Duration::from_micros(self.node_plan().round_trip_to_node(machine));
        self.report_relay_link(pid, NodeEvent::Dialled { distance });
        self.report_relay_link(pid, NodeEvent::Relayed { is_in_use: false });
        self.relay.dispatcher.add_link(id, self.instant());
        self.advance_relay();
    }

    fn report_relay_link(&mut self, pid: Pid, event: NodeEvent) {
        self.input(pid, Input::Node { chain: chain().clone(), address: ADDRESS.to_owned(), event });
    }

    /// Carries a message in either direction. Simultaneous events run in a random order, so each
    /// message arrives after the previous one.
    fn carry_on_link(&mut self, id: LinkId, arrive: impl FnOnce(&mut Self) + 'static) {
        let Some(link) = self.relay.links.get(&id).filter(|link| !link.is_broken) else { return };
        if self.reaches_relay(link.machine) {
            let delay = self.node_plan().round_trip_to_node(link.machine) / 2;
            let arrival = (self.now + self.pause(link.machine) + delay).max(link.last_arrival + 1);
            self.relay.links.entry(id).and_modify(|link| link.last_arrival = arrival);
            return self.run_after(arrival - self.now, arrive);
        }
        self.relay.links.entry(id).and_modify(|link| link.is_broken = true);
        self.run_after(IDLE_TIMEOUT, move |world| world.close_relay_link(id));
    }

    /// `message` is a ping, or the empty placeholder for the node's request.
    pub fn send_to_cosigner(&mut self, id: LinkId, message: Vec<u8>) {
        let request = message.is_empty().then(|| self.relay.request.clone());
        let signal = RelaySignal::parse(&message);
        self.carry_on_link(id, move |world| world.serve_relay(id, signal, request));
    }

    fn serve_relay(&mut self, id: LinkId, signal: Option<RelaySignal>, request: Option<Request>) {
        let Some(link) = self.relay.links.get_mut(&id) else { return };
        let (pid, withdrawn, was_in_use) = (link.pid, link.ticket.take(), link.is_in_use);
        let announces = signal == Some(RelaySignal::SecondOpinion);
        let keeps_role = announces || matches!(signal, Some(RelaySignal::Late(_)));
        if !std::mem::replace(&mut link.is_second_opinion, announces) && !keeps_role {
            link.is_in_use = signal.is_none();
        }

        if link.is_in_use != was_in_use {
            self.report_relay_link(pid, NodeEvent::Relayed { is_in_use: !was_in_use });
            if let Some(process) = self.processes.get(&pid).filter(|_| !was_in_use) {
                self.note_new_primary(process.member);
            }
        }
        if let Some(ticket) = withdrawn {
            self.input(pid, Input::Abandoned(ticket));
            self.send_to_relay(id, Reply::Empty.encode());
        }
        if let Some(RelaySignal::Late(member)) = signal {
            self.input(pid, Input::LateAtRelay(member));
        }

        let vote = match request {
            None => {
                let route = self.processes.get(&pid).and_then(|at| at.engine.route_report(chain()));
                return self.send_to_relay(id, relay_pong::encode(route));
            }
            Some(Request::PublicKey) => return self.send_to_relay(id, SUCCESS.to_vec()),
            Some(Request::Prevote(vote) | Request::Precommit(vote)) => vote,
        };
        let ticket = self.validators.next_ticket;
        self.relay.links.entry(id).and_modify(|link| link.ticket = Some(ticket));
        self.ask(pid, vote, None, Purpose::Relay { link: id });
        self.run_after(ANSWER_TIMEOUT, move |world| {
            if world.relay.links.get(&id).is_some_and(|link| link.ticket == Some(ticket)) {
                world.close_relay_link(id);
            }
        });
    }

    pub fn answer_relay(&mut self, id: LinkId, ticket: u64, verdict: &SignVerdict) {
        let link = self.relay.links.get_mut(&id);
        if link.and_then(|link| link.ticket.take_if(|open| *open == ticket)).is_none() {
            return;
        }

        let reply = match verdict {
            SignVerdict::Signed(_) | SignVerdict::Repeated(_) => SUCCESS.to_vec(),
            SignVerdict::Denied(denial) => Reply::error(ReplyKind::Vote, denial).encode(),
            SignVerdict::GivenUp(reason) => Reply::error(ReplyKind::Vote, reason).encode(),
            SignVerdict::NotNow(_) => return self.close_relay_link(id),
        };
        self.send_to_relay(id, reply);
    }

    fn send_to_relay(&mut self, id: LinkId, frame: Vec<u8>) {
        self.carry_on_link(id, move |world| {
            let mut message = frame.as_slice();
            prost::decode_length_delimiter(&mut message).unwrap();
            world.relay.dispatcher.on_reply(id, message, world.instant());
            world.advance_relay();
        });
    }

    /// Closes the relay's end.
    pub fn reset_relay_link(&mut self, id: LinkId) {
        self.carry_on_link(id, move |world| world.close_relay_link(id));
    }

    /// Closes the cosigner's end, and redials if the process is still running.
    fn close_relay_link(&mut self, id: LinkId) {
        self.carry_on_link(id, move |world| {
            world.relay.dispatcher.remove_link(id);
            world.advance_relay();
        });
        let Some(RelayLink { pid, ticket, .. }) = self.relay.links.remove(&id) else { return };
        self.trace.log(self.now, pid, || "closes its connection to the relay".to_owned());
        self.dial_relay(pid);

        // The engine's effects may still be running, so it gets these inputs afterwards.
        self.run_after(0, move |world| {
            world.report_relay_link(pid, NodeEvent::Closed);
            ticket.into_iter().for_each(|ticket| world.input(pid, Input::Abandoned(ticket)));
        });
    }

    pub fn close_relay_link_of(&mut self, pid: Pid) {
        if let Some((&id, _)) = self.relay.links.iter().find(|(_, link)| link.pid == pid) {
            self.close_relay_link(id);
        }
    }
}
