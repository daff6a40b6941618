//! Decides which cosigners get the node's request, and which reply the node gets. It does no I/O.
//!
//! A request goes to the *primary*, which is the nearest cosigner that signs. If the primary is
//! late, the request also goes to the next one (a *hedge*). After a refusal it goes to all. The
//! first success wins, and its cosigner becomes the primary. A refusal is passed on only when the
//! others have refused too, or after a timeout.
//!
//! A relay that cannot get votes signed must leave the node to another signer. It therefore dials
//! the node only while it has a cosigner, and lets go if a request times out, if every cosigner
//! says that the node belongs to another chain, or if a cosigner has let go and none has signed.
//!
//! The relay also pings each cosigner, which measures the round trip. A ping can carry a
//! `RelaySignal`, which tells the cosigner that it is a standby, that the node is disconnected, or
//! that the next request has already gone to another cosigner.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;

use super::link::{Awaited, Link};
use crate::privval::delimited;
use crate::privval::proto::{Message, message::Sum};
use crate::signing::is_clear_gain;
use crate::validator::{RelaySignal, Response};
use crate::wire_text;

/// The relay lets go of the node after this long. CometBFT closes the connection itself after 5 s,
/// which uses up exactly one of its 50 tries. An earlier close would use up two on a Unix socket.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(5200);
/// How long the node is kept after the last cosigner has gone. A distant one needs that to redial.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long cosigners of the node's chain may take to connect, if only others have so far.
const OTHER_CHAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a refusal waits for another cosigner's signature.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// A cosigner is late after this margin plus one and a half times its usual time.
const HEDGE_MARGIN: Duration = Duration::from_millis(30);
const MAX_HEDGE_DELAY: Duration = Duration::from_secs(2);
/// The further time for each KiB of a request, so that large extensions are not sent to all.
const HEDGE_DELAY_PER_KIB: Duration = Duration::from_micros(100);
/// How often the links are checked while nothing else happens.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Twice the largest cluster, because a dead connection stays for a few seconds.
const MAX_LINKS: usize = 30;

/// An encoded privval `Message` with an empty `PingRequest`.
const PING: [u8; 2] = [0x3a, 0];

/// A message with its length prefix.
pub(super) type Frame = Arc<[u8]>;

/// Identifies a connection. Cosigners share one identity, so they cannot be told apart otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(u64);

impl LinkId {
    pub const fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }
}

#[derive(Debug)]
pub enum Action {
    Send(LinkId, Frame),
    Close(LinkId, &'static str),
    Answer(Answer),
}

/// The end of the node's request.
#[derive(Debug)]
pub struct Answer {
    pub response: Response,
    pub outcome: Outcome,
    pub needs_signature: bool,
    pub took: Duration,
    /// Whether a cosigner other than the first was needed.
    pub is_failover: bool,
}

/// Of two replies, the greater one is passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The cosigner has this relay's address configured for another chain than the node's.
    OtherChain,
    /// The empty reply, or none at all. The node retries.
    Retry,
    /// A denial or another error, after which the node continues without the signature.
    Denied,
    Success,
}

impl Outcome {
    /// Returns `None` if the message is not a reply to a request.
    fn from_reply(reply: &[u8], request: &Request) -> Option<Self> {
        let error = match Message::decode(reply).ok()?.sum {
            None => return Some(Self::Retry),
            Some(Sum::PubKeyResponse(response)) => response.error,
            Some(Sum::SignedVoteResponse(response)) => response.error,
            Some(Sum::SignedProposalResponse(response)) => response.error,
            Some(Sum::SignBytesResponse(response)) => response.error,
            Some(_) => return None,
        };
        Some(match error {
            Some(error)
                if request.names_own_chain && wire_text::is_other_chain(&error.description) =>
            {
                Self::OtherChain
            }
            Some(_) => Self::Denied,
            None => Self::Success,
        })
    }
}

/// The node's open request.
pub struct Request {
    frame: Frame,
    needs_signature: bool,
    names_own_chain: bool,
    received: Instant,
    /// The cosigners that were asked, in order.
    asked: Vec<LinkId>,
    /// When the next cosigner is asked.
    hedge_at: Instant,
    /// The reply with the greatest `Outcome` so far.
    best: Option<ReceivedReply>,
    /// How many cosigners have replied.
    replies: usize,
    /// Whether a cosigner has closed its connection instead of replying.
    is_let_go: bool,
}

struct ReceivedReply {
    from: LinkId,
    outcome: Outcome,
    message: Vec<u8>,
    at: Instant,
}

impl Request {
    pub fn new(message: &[u8], needs_signature: bool, names_own_chain: bool, now: Instant) -> Self {
        let frame = delimited(message).into();
        Self {
            frame,
            needs_signature,
            names_own_chain,
            received: now,
            asked: Vec::new(),
            hedge_at: now,
            best: None,
            replies: 0,
            is_let_go: false,
        }
    }

    /// Whether every cosigner that was asked says that the node belongs to another chain.
    fn is_other_chain(&self) -> bool {
        self.replies == self.asked.len()
            && self.best.as_ref().is_some_and(|best| best.outcome == Outcome::OtherChain)
    }

    fn deadline(&self) -> Instant {
        let early = match &self.best {
            Some(best) if self.is_other_chain() => Some(best.at + OTHER_CHAIN_TIMEOUT),
            Some(best) if best.outcome != Outcome::OtherChain => Some(best.at + REFUSAL_TIMEOUT),
            _ => None,
        };
        early.into_iter().fold(self.received + REQUEST_TIMEOUT, Instant::min)
    }
}

#[derive(Default)]
pub struct Dispatcher {
    links: BTreeMap<LinkId, Link>,
    primary: Option<LinkId>,
    has_node: bool,
    /// Whether the node is using the relay, or has it in its backlog.
    reaches_node: bool,
    /// When a cosigner was last connected.
    last_cosigner: Option<Instant>,
    request: Option<Request>,
    actions: Vec<Action>,
}

impl Dispatcher {
    pub fn add_link(&mut self, id: LinkId, now: Instant) {
        if self.links.len() >= MAX_LINKS {
            return self.close(id, "too many cosigners are connected");
        }
        self.links.insert(id, Link::new(now));
        self.ping(id, Some(self.standby_signal()), now);
    }

    pub fn remove_link(&mut self, id: LinkId) {
        if let Some((link, request)) = self.links.remove(&id).zip(self.request.as_mut()) {
            request.is_let_go |= link.awaits(Awaited::Reply);
        }
    }

    pub const fn enter_backlog(&mut self) {
        self.reaches_node = true;
    }

    pub fn set_node(&mut self, has_node: bool, now: Instant) {
        (self.has_node, self.reaches_node) = (has_node, has_node);
        if let Some(request) = self.request.take() {
            self.answer(Request { best: None, ..request }, now);
        }
    }

    pub fn on_request(&mut self, request: Request) {
        self.end_request();
        self.request = Some(request);
    }

    pub fn on_reply(&mut self, from: LinkId, reply: &[u8], now: Instant) {
        let Some(link) = self.links.get_mut(&from) else { return };
        let outcome = match link.record_received(now) {
            Some(Awaited::Pong | Awaited::LateReply) => return,
            Some(Awaited::Reply) => {
                self.request.as_ref().and_then(|request| Outcome::from_reply(reply, request))
            }
            None => None,
        };
        let Some((outcome, request)) = outcome.zip(self.request.as_mut()) else {
            return self.close(from, "it sent a message that answers no request");
        };

        request.replies += 1;
        if request.best.as_ref().is_none_or(|best| outcome > best.outcome) {
            request.best =
                Some(ReceivedReply { from, outcome, message: delimited(reply), at: now });
        }
    }

    /// Takes the next steps. Call it after each input, and at [`Self::next_timer`].
    pub fn advance(&mut self, now: Instant) -> Vec<Action> {
        for id in self.links_where(|_, link| link.is_silent(now)) {
            self.close(id, "it has stopped responding");
        }
        if !self.links.is_empty() {
            self.last_cosigner = Some(now);
        }

        if let Some(mut request) = self.request.take() {
            self.ask_more(&mut request, now);
            if self.is_settled(&request, now) {
                self.answer(request, now);
            } else {
                self.request = Some(request);
            }
        }

        // A signal would withdraw an open request, so roles change only between requests.
        if self.request.is_none() {
            self.choose_primary(now);
            self.send_pings(now);
        }
        std::mem::take(&mut self.actions)
    }

    pub fn next_timer(&self, now: Instant) -> Instant {
        let timers = self.request.iter().flat_map(|request| [request.hedge_at, request.deadline()]);
        timers.filter(|at| *at > now).fold(now + TICK_INTERVAL, Instant::min)
    }

    /// Whether to dial the node, wait in its backlog and keep its connection.
    pub fn wants_node(&self, now: Instant) -> bool {
        self.request.is_some() || self.last_cosigner.is_some_and(|at| now < at + RECONNECT_TIMEOUT)
    }

    pub const fn has_node(&self) -> bool {
        self.has_node
    }

    /// The number of cosigners that answer pings.
    pub fn responsive(&self, now: Instant) -> usize {
        self.links.values().filter(|link| link.is_responsive(now)).count()
    }

    // ---- requests -------------------------------------------------------------------------------

    /// Sends the request to further cosigners: to one if no reply is awaited or the hedge is due,
    /// and to all that are available after a refusal.
    fn ask_more(&mut self, request: &mut Request, now: Instant) {
        let outcome = request.best.as_ref().map(|best| best.outcome);
        while outcome != Some(Outcome::Success) {
            let is_awaited = self.links.values().any(|link| link.awaits(Awaited::Reply));
            if outcome.is_none() && is_awaited && now < request.hedge_at {
                return;
            }

            let is_candidate = |id: &LinkId| !request.asked.contains(id);
            let primary =
                self.primary.filter(is_candidate).filter(|id| self.is_available(*id, now));
            let Some(id) = primary.or_else(|| self.ranked(now).into_iter().find(is_candidate))
            else {
                return;
            };

            if is_awaited || outcome == Some(Outcome::Denied) {
                self.ping(id, Some(RelaySignal::SecondOpinion), now);
            } else if let Some(link) = self.links.get_mut(&id) {
                link.told = None;
            }
            self.send(id, Arc::clone(&request.frame), Awaited::Reply, now);
            request.asked.push(id);
            request.hedge_at = now + self.hedge_delay(id, request);
        }
    }

    fn hedge_delay(&self, id: LinkId, request: &Request) -> Duration {
        let link = self.links.get(&id);
        let distance = link.and_then(Link::distance).unwrap_or_default();
        // Until this cosigner's signing time is measured, estimate it as the round trip to the
        // cosigner plus the round trip to the nearest other one, whose share it needs.
        let others = self.links.iter().filter(|(other, _)| **other != id);
        let estimate =
            || distance + others.filter_map(|(_, link)| link.distance()).min().unwrap_or_default();
        let usual = if request.needs_signature {
            link.and_then(Link::signing_time).unwrap_or_else(estimate)
        } else {
            distance
        };

        let kib = u32::try_from(request.frame.len() >> 10).unwrap_or(u32::MAX);
        (HEDGE_MARGIN + usual * 3 / 2 + HEDGE_DELAY_PER_KIB * kib).min(MAX_HEDGE_DELAY)
    }

    /// Whether to answer the node: after a success, after a refusal that no responsive cosigner can
    /// still overturn, or at the deadline.
    fn is_settled(&self, request: &Request, now: Instant) -> bool {
        let may_succeed = |link: &Link| link.awaits(Awaited::Reply) && link.is_responsive(now);
        let is_final = |best: &ReceivedReply| match best.outcome {
            Outcome::Success => true,
            Outcome::Denied | Outcome::Retry => !self.links.values().any(may_succeed),
            Outcome::OtherChain => false,
        };
        request.best.as_ref().is_some_and(is_final) || now >= request.deadline()
    }

    fn answer(&mut self, request: Request, now: Instant) {
        let is_other_chain = request.is_other_chain();
        let Request { needs_signature, received, asked, best, is_let_go, .. } = request;
        let took = now.saturating_duration_since(received);
        let first = asked.first().copied();
        let winner =
            best.as_ref().filter(|best| best.outcome == Outcome::Success).map(|best| best.from);
        let is_failover = winner.is_some() && winner != first;
        let (outcome, response) = match best.map(|best| (best.outcome, best.message)) {
            Some((outcome, error)) if is_other_chain => {
                (outcome, Response::other_chain(error, needs_signature))
            }
            // A cosigner lets go once before it sends an error that may be its own. The signers
            // that the relay does not reach must get their turn too.
            Some((Outcome::Denied, _)) if is_let_go => (Outcome::Retry, Response::LetGo),
            None | Some((Outcome::OtherChain, _)) => (Outcome::Retry, Response::LetGo),
            Some((outcome, reply)) => (outcome, Response::Reply(reply)),
        };

        if let Some(link) = first.and_then(|first| self.links.get_mut(&first)) {
            if is_failover {
                link.demote(now);
            } else if needs_signature && outcome == Outcome::Success {
                link.record_signature(took);
            }
        }

        self.primary = winner.or(self.primary);
        self.end_request();
        self.actions.push(Action::Answer(Answer {
            response,
            outcome,
            needs_signature,
            took,
            is_failover,
        }));
    }

    fn end_request(&mut self) {
        self.request = None;
        self.links.values_mut().for_each(Link::end_request);
    }

    // ---- roles ----------------------------------------------------------------------------------

    fn is_available(&self, id: LinkId, now: Instant) -> bool {
        self.links.get(&id).is_some_and(|link| !link.is_busy() && link.is_responsive(now))
    }

    /// The cosigners that can take a request, best first.
    fn ranked(&self, now: Instant) -> Vec<LinkId> {
        let mut ids = self.links_where(|id, _| self.is_available(id, now));
        let rank =
            |link: &Link| (link.is_on_probation(now), link.distance().unwrap_or(Duration::MAX));
        ids.sort_by_key(|id| self.links.get(id).map(rank));
        ids
    }

    /// Keeps the primary, unless it is unavailable or another cosigner is clearly nearer.
    fn choose_primary(&mut self, now: Instant) {
        let Some(best) = self.ranked(now).first().copied() else { return };
        let current = self.primary.filter(|id| self.is_available(*id, now));

        let distance = |id| self.links.get(&id).and_then(Link::distance);
        let is_proven = self.links.get(&best).is_some_and(|link| !link.is_on_probation(now));
        let distances = current.and_then(distance).zip(distance(best));
        let is_nearer = distances.is_some_and(|(current, best)| is_clear_gain(current, best));
        if current.is_some() && !(is_proven && is_nearer) {
            return;
        }

        if let Some(times) = current.and_then(|id| self.links.get(&id)).map(Link::signing_times) {
            self.links.entry(best).and_modify(|link| link.inherit_signing_times(times));
        }
        self.primary = Some(best);
    }

    const fn standby_signal(&self) -> RelaySignal {
        if self.reaches_node { RelaySignal::Standby } else { RelaySignal::NoNode }
    }

    /// The signal for a cosigner, or `None` for the primary.
    fn role(&self, id: LinkId) -> Option<RelaySignal> {
        (!self.has_node || self.primary != Some(id)).then(|| self.standby_signal())
    }

    fn send_pings(&mut self, now: Instant) {
        for id in self.links_where(|id, link| link.told != self.role(id) || link.is_ping_due(now)) {
            self.ping(id, self.role(id), now);
        }
    }

    fn ping(&mut self, id: LinkId, role: Option<RelaySignal>, now: Instant) {
        let ping = role.map_or_else(|| delimited(&PING), |signal| delimited(&signal.encode()));
        self.send(id, ping.into(), Awaited::Pong, now);
        self.links.entry(id).and_modify(|link| link.told = role);
    }

    // ---- links ----------------------------------------------------------------------------------

    fn links_where(&self, is_match: impl Fn(LinkId, &Link) -> bool) -> Vec<LinkId> {
        self.links.iter().filter(|(id, link)| is_match(**id, link)).map(|(id, _)| *id).collect()
    }

    fn send(&mut self, id: LinkId, frame: Frame, awaited: Awaited, now: Instant) {
        self.links.entry(id).and_modify(|link| link.record_sent(awaited, now));
        self.actions.push(Action::Send(id, frame));
    }

    fn close(&mut self, id: LinkId, reason: &'static str) {
        self.remove_link(id);
        self.actions.push(Action::Close(id, reason));
    }
}

#[cfg(test)]
mod tests;
