//! Decides which cosigners get the node's request, and which reply the node gets. It does no I/O.
//!
//! A request goes to the *primary*. If the primary is late, the request also goes to the next
//! cosigner (a *hedge*), and after a refusal it goes to all. The first success wins, and its
//! cosigner becomes the primary. A refusal is passed on once the others could not sign any more,
//! or after a timeout.
//!
//! Cosigners rank by the cost of the whole route: the distance to the cosigner, plus the cost that
//! it reports from there. One that is clearly cheaper than the primary is asked too, as a *spare*,
//! and becomes the primary once it has signed in time. A failure thus needs no penalty, and trying
//! a cosigner again delays no vote.
//!
//! A relay that cannot get votes signed must leave the node to another signer. It therefore dials
//! the node only while it has a cosigner, and lets go if a request times out, if every cosigner
//! says that the node belongs to another chain, or if a cosigner has let go and none has signed.
//!
//! The relay also pings each cosigner, which measures the round trip. A ping can carry a
//! `RelaySignal`, which tells the cosigner that it is a standby, that the node is disconnected,
//! that another cosigner is late, or that the next request has already gone to another cosigner.

mod costs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_engine::signing::{Samples, travel_allowance};
use cosigner_engine::wire_text;
use cosigner_net::node::{RelaySignal, Response, relay_pong};
use prost::Message as _;

use super::link::{Awaited, Link};
use crate::privval::delimited;
use crate::privval::proto::Message;
use crate::privval::proto::message::Sum;
use crate::types::MemberId;

/// The relay lets go of the node after this long. CometBFT closes the connection itself after 5 s,
/// which uses up exactly one of its 50 tries. An earlier close would use up two on a Unix socket.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(5200);
/// How long the node is kept after the last cosigner has gone. A distant one needs that to redial.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long cosigners of the node's chain may take to connect, if only others have so far.
const OTHER_CHAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a refusal waits for another cosigner's signature.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// A cosigner is late once it has exceeded a generous estimate of its time by this margin.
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

/// Identifies a connection. A cosigner that has redialled may have two.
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

struct ReplyClass {
    outcome: Outcome,
    is_watermark_denial: bool,
}

/// Returns `None` if the message is not a reply to a request.
fn classify(reply: &[u8], names_own_chain: bool) -> Option<ReplyClass> {
    let error = match Message::decode(reply).ok()?.sum {
        None => return Some(ReplyClass { outcome: Outcome::Retry, is_watermark_denial: false }),
        Some(Sum::PubKeyResponse(response)) => response.error,
        Some(Sum::SignedVoteResponse(response)) => response.error,
        Some(Sum::SignedProposalResponse(response)) => response.error,
        Some(Sum::SignBytesResponse(response)) => response.error,
        Some(_) => return None,
    };

    let text = error.map(|error| error.description);
    let outcome = match &text {
        Some(text) if names_own_chain && wire_text::is_other_chain(text) => Outcome::OtherChain,
        Some(_) => Outcome::Denied,
        None => Outcome::Success,
    };
    let is_watermark_denial =
        outcome == Outcome::Denied && text.as_deref().is_some_and(wire_text::is_watermark_denial);
    Some(ReplyClass { outcome, is_watermark_denial })
}

/// The node's open request.
pub struct Request {
    frame: Frame,
    needs_signature: bool,
    names_own_chain: bool,
    received: Instant,
    asked: Vec<LinkId>,
    /// The cosigners in `asked` that are not spares, in order.
    relied_on: Vec<LinkId>,
    /// When the next cosigner is asked.
    hedge_at: Instant,
    /// The reply with the greatest `Outcome` so far.
    best: Option<ReceivedReply>,
    /// How many cosigners have replied.
    replies: usize,
    /// The cosigners that have denied it because of a watermark. After any other error, a cosigner
    /// might still give its share to a peer.
    deniers: BTreeSet<MemberId>,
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
            relied_on: Vec::new(),
            hedge_at: now,
            best: None,
            replies: 0,
            deniers: BTreeSet::new(),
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
    /// How much longer than the distance of their route the primaries' signatures have taken.
    delays: Samples,
    has_signed: bool,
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
        let is_timely_spare = link.is_timely_spare(now);
        let classified = match link.record_received(now) {
            Some(Awaited::Pong) => {
                link.route = relay_pong::parse(reply);
                return;
            }
            Some(Awaited::LateReply) => {
                let is_success = |class: ReplyClass| class.outcome == Outcome::Success;
                if is_timely_spare && classify(reply, false).is_some_and(is_success) {
                    self.primary = Some(from);
                }
                return;
            }
            Some(Awaited::Reply) => {
                self.request.as_ref().and_then(|request| classify(reply, request.names_own_chain))
            }
            None => None,
        };
        let Some((ReplyClass { outcome, is_watermark_denial }, request)) =
            classified.zip(self.request.as_mut())
        else {
            return self.close(from, "it sent a message that answers no request");
        };

        request.replies += 1;
        request
            .deniers
            .extend(link.route.filter(|_| is_watermark_denial).map(|route| route.member));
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
        for id in self.links_where(|_, link| !link.is_responsive(now)) {
            self.report_late(id, now);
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

    /// Sends the request to further cosigners: to one if the last is late or gone, and to all that
    /// are available after a refusal.
    fn ask_more(&mut self, request: &mut Request, now: Instant) {
        let outcome = request.best.as_ref().map(|best| best.outcome);
        while outcome != Some(Outcome::Success) {
            let awaited = request.relied_on.last().copied().filter(|id| self.is_awaited(*id));
            match awaited {
                Some(id) if now >= request.hedge_at => self.report_late(id, now),
                Some(_) if outcome.is_none() => return,
                _ => {}
            }

            let is_candidate = |id: &LinkId| !request.asked.contains(id);
            let primary =
                self.primary.filter(is_candidate).filter(|id| self.is_available(*id, now));
            let Some(id) = primary.or_else(|| self.ranked(now).into_iter().find(is_candidate))
            else {
                return;
            };

            let is_first = request.asked.is_empty();
            let is_second_opinion = outcome == Some(Outcome::Denied)
                || request.relied_on.iter().any(|id| self.is_awaited(*id));
            self.ask(id, request, is_second_opinion, now);
            request.relied_on.push(id);
            request.hedge_at = now + self.hedge_delay(id, request);
            if is_first {
                self.primary = Some(id);
                self.ask_spares(id, request, now);
            }
        }
    }

    fn ask_spares(&mut self, primary: LinkId, request: &mut Request, now: Instant) {
        let is_spare = |id, link: &Link| {
            request.needs_signature
                && link.may_be_spare(now)
                && self.is_available(id, now)
                && self.is_cheaper(id, primary)
        };
        for id in self.links_where(is_spare) {
            // Until placement follows, a spare's request takes a detour to the primary's coordinator.
            let due = request.hedge_at.max(now + self.hedge_delay(id, request));
            self.links.entry(id).and_modify(|link| link.record_spare(due, now));
            self.ask(id, request, true, now);
        }
    }

    fn ask(&mut self, id: LinkId, request: &mut Request, is_second_opinion: bool, now: Instant) {
        if is_second_opinion {
            self.ping(id, Some(RelaySignal::SecondOpinion), now);
        } else if let Some(link) = self.links.get_mut(&id) {
            link.told = None;
        }
        self.send(id, Arc::clone(&request.frame), Awaited::Reply, now);
        request.asked.push(id);
    }

    /// Tells the other cosigners not to wait for this one. A busy cosigner would take any message
    /// for the withdrawal of its request.
    fn report_late(&mut self, id: LinkId, now: Instant) {
        let Some(link) = self.links.get_mut(&id).filter(|link| !link.is_reported_late) else {
            return;
        };
        link.is_reported_late = true;
        let Some(route) = link.route else { return };

        let signal: Frame = delimited(&RelaySignal::Late(route.member).encode()).into();
        for other in self.links_where(|id, link| link.route.is_some() && self.is_available(id, now))
        {
            self.send(other, Arc::clone(&signal), Awaited::Pong, now);
        }
    }

    fn hedge_delay(&self, id: LinkId, request: &Request) -> Duration {
        let usual = if request.needs_signature {
            travel_allowance(self.route_distance(id))
                + self.delays.median().unwrap_or_default() * 3 / 2
        } else {
            travel_allowance(self.distance(id).unwrap_or_default())
        };

        let kib = u32::try_from(request.frame.len() >> 10).unwrap_or(u32::MAX);
        (HEDGE_MARGIN + usual + HEDGE_DELAY_PER_KIB * kib).min(MAX_HEDGE_DELAY)
    }

    /// Whether to answer the node: after a success, after a refusal that the remaining cosigners
    /// cannot overturn, or at the deadline.
    fn is_settled(&self, request: &Request, now: Instant) -> bool {
        let may_succeed = |link: &Link| link.awaits(Awaited::Reply) && link.is_responsive(now);
        let is_final = |best: &ReceivedReply| match best.outcome {
            Outcome::Success => true,
            Outcome::Denied if self.leaves_too_few_signers(request.deniers.len()) => true,
            Outcome::Denied | Outcome::Retry => !self.links.values().any(may_succeed),
            Outcome::OtherChain => false,
        };
        request.best.as_ref().is_some_and(is_final) || now >= request.deadline()
    }

    fn leaves_too_few_signers(&self, denials: usize) -> bool {
        let needed = self.links.values().filter_map(|link| Some(link.route?.final_denials)).max();
        needed.is_some_and(|needed| denials >= needed.into())
    }

    fn answer(&mut self, request: Request, now: Instant) {
        let is_other_chain = request.is_other_chain();
        let Request { needs_signature, received, relied_on, best, is_let_go, .. } = request;
        let took = now.saturating_duration_since(received);
        let first = relied_on.first().copied();
        let winner =
            best.as_ref().filter(|best| best.outcome == Outcome::Success).map(|best| best.from);
        let is_failover = winner.is_some() && winner != first && relied_on.len() > 1;
        self.has_signed |= needs_signature && winner.is_some();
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

        match winner {
            Some(_) if winner != first => self.primary = winner,
            Some(id) if needs_signature => {
                self.delays.record(took.saturating_sub(self.route_distance(id)))
            }
            _ => {}
        }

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
        ids.sort_by_cached_key(|id| self.cost(*id).unwrap_or(Duration::MAX));
        ids
    }

    /// Replaces a primary that is unavailable. Before the first signature, a cheaper cosigner
    /// replaces it too, because neither has shown that it can sign.
    fn choose_primary(&mut self, now: Instant) {
        let current = self.primary.filter(|id| self.is_available(*id, now));
        if current.is_some() && self.has_signed {
            return;
        }
        let best = self.ranked(now).first().copied();
        let is_better =
            |best: &LinkId| current.is_none_or(|current| self.is_cheaper(*best, current));
        self.primary = best.filter(is_better).or(self.primary);
    }

    const fn standby_signal(&self) -> RelaySignal {
        if self.reaches_node { RelaySignal::Standby } else { RelaySignal::NoNode }
    }

    /// The signal for a cosigner, or `None` for the primary.
    fn role(&self, id: LinkId) -> Option<RelaySignal> {
        (!self.has_node || self.primary != Some(id)).then(|| self.standby_signal())
    }

    fn send_pings(&mut self, now: Instant) {
        let is_due = |id, link: &Link| {
            (link.told != self.role(id) && !link.is_timely_spare(now)) || link.is_ping_due(now)
        };
        for id in self.links_where(is_due) {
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

    fn is_awaited(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(|link| link.awaits(Awaited::Reply))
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
