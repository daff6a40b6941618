//! Requests of this node's validators. They are sent to the present coordinator, sent elsewhere if
//! that fails, tried again while the validator waits, and answered.

mod coordinator_health;
pub(crate) mod failure_timer;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::privval::{Extension, Fields, SignRequest};
use crate::protocol::{
    Declined, Forward, Forwarded, Message, Misbehaviour, Outcome, RequestId, Verdict,
};
use crate::signing::coordinator::signing_session::{SigningRequest, allowance};
use crate::signing::coordinator::{Origin, REQUEST_TIMEOUT, unsignable};
use crate::signing::engine::context::Context;
use crate::signing::engine::io::{Cause, Conclusion, Effect};
use crate::signing::request_trace::RequestTrace;
use crate::signing::task::{Check, Task};
use crate::types::{ChainId, Hrs, MemberId, Step};
use crate::watermark::Denial;
use coordinator_health::{CoordinatorHealth, Outstanding, Route, route};
use cosigner_core::participant::Caller;
use cosigner_core::verified::Verified;
use failure_timer::FailureTimer;

/// A forwarded request is sent elsewhere when it takes twice as long as nearly all that its
/// coordinator has answered. This is the shortest timeout, because disks and schedulers stall now
/// and then.
const SHORTEST_FORWARD_TIMEOUT: Duration = Duration::from_millis(50);

/// The longest timeout. It also applies to a coordinator that has not answered any request yet.
const FORWARD_TIMEOUT: Duration = Duration::from_millis(250);

/// The longest timeout for a whole key, whose backend may be far away.
const KEY_FORWARD_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a node keeps a request open while it cannot be signed. CometBFT drops a signer that is silent
/// for 5 s, and asks 50 times for each vote: every answer without a signature uses up one of these.
pub const KEEP_OPEN: Duration = Duration::from_millis(4400);

/// Pause between two attempts at a request.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A member that has not answered a ping for this long is away, not dishonest.
const PING_TIMEOUT: Duration = Duration::from_millis(250);

/// All open requests of the validators of this node.
pub(crate) struct Requests {
    pending: BTreeMap<u64, Pending>,
    /// Requests between two attempts, with the time of the next one.
    paused: BTreeMap<u64, (Instant, Pending)>,
    pub(crate) keep_open: Duration,
    /// Every forwarding of a request, until the request ends.
    forwards: HashMap<RequestId, Sent>,
    next_id: u64,
    health: BTreeMap<MemberId, CoordinatorHealth>,
    failure_timers: HashMap<ChainId, FailureTimer>,
}

/// One attempt at a validator's request on this node.
struct Pending {
    chain: ChainId,
    fields: Fields,
    extension: Option<Extension>,
    received: Instant,
    deadline: Instant,
    /// No further attempt is planned after this.
    open_until: Instant,
    /// Set if the chain was given up on: the validator is answered at this time. A later signature
    /// only ends the failure.
    answer_by: Option<Instant>,
    answered: bool,
    /// Members that were tried without success.
    tried: BTreeSet<MemberId>,
    forwarded: Option<Sent>,
    /// Members whose answers are being verified beside the engine.
    checking: BTreeSet<MemberId>,
    /// Why the first member failed. The failures that follow from it are less informative.
    failed_with: Option<String>,
    /// The first coordinator that denied the request although the rule of this member would allow
    /// it. Another one is asked.
    denied: Option<(MemberId, Denial)>,
}

impl Pending {
    fn trace(&self) -> RequestTrace {
        RequestTrace::of(&self.chain, &self.fields, self.received)
    }
}

#[derive(Clone, Copy)]
struct Sent {
    ticket: u64,
    to: MemberId,
    id: RequestId,
    at: Instant,
    retry_at: Instant,
}

impl Requests {
    pub(crate) fn new(failure_timers: HashMap<ChainId, FailureTimer>, keep_open: Duration) -> Self {
        let (pending, paused, forwards, health) = Default::default();
        Self { pending, paused, keep_open, forwards, next_id: 0, health, failure_timers }
    }

    pub(crate) fn ask(
        &mut self,
        cx: &mut Context,
        ticket: u64,
        chain: ChainId,
        request: SignRequest,
    ) {
        self.attempt(cx, ticket, chain, request, cx.now + self.keep_open);
    }

    /// Its validator does not wait any more: a request gets no attempt after the present or next one.
    pub(crate) fn abandon(&mut self, cx: &Context, ticket: u64) {
        let paused = self.paused.get_mut(&ticket).map(|(_, pending)| pending);
        if let Some(pending) = self.pending.get_mut(&ticket).or(paused) {
            pending.open_until = cx.now;
        }
    }

    fn attempt(
        &mut self,
        cx: &mut Context,
        ticket: u64,
        chain: ChainId,
        SignRequest { fields, extension }: SignRequest,
        open_until: Instant,
    ) {
        let allowed = self
            .failure_timers
            .get(&chain)
            .map_or(REQUEST_TIMEOUT, |timer| timer.deadline(REQUEST_TIMEOUT, cx.now));
        let answer_by = (allowed < REQUEST_TIMEOUT).then(|| cx.now + allowed);
        let pending = Pending {
            chain,
            fields,
            extension,
            received: cx.now,
            deadline: cx.now + REQUEST_TIMEOUT,
            open_until,
            answer_by,
            answered: false,
            tried: BTreeSet::new(),
            forwarded: None,
            checking: BTreeSet::new(),
            failed_with: None,
            denied: None,
        };
        self.pending.insert(ticket, pending);
        self.dispatch(cx, ticket);
    }

    // ---- forwarding to a coordinator ------------------------------------------------------------

    /// Sends a request to its present coordinator.
    fn dispatch(&mut self, cx: &mut Context, ticket: u64) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        // A late answer still counts: its id is kept until the request ends.
        pending.forwarded = None;
        let (tried, chain) = (pending.tried.clone(), pending.chain.clone());
        let able = self.able(cx, &chain, &tried);
        let Some(pending) = self.pending.get(&ticket) else { return };
        // A vote that was signed before gets the same signature. Another coordinator may have made
        // one of its own.
        let is_repeat = pending.extension.is_none()
            && !tried.contains(&cx.me)
            && cx.coordinator.has_signed(&chain, &pending.fields);
        let route = match is_repeat {
            true => Some(Route::Here),
            false => route(cx.me, cx.leader, cx.last_leader, &able),
        };
        match route {
            None => self.no_coordinator_left(cx, ticket),
            Some(Route::Here) => {
                let request = SigningRequest {
                    origin: Origin::Validator(ticket),
                    fields: pending.fields.clone(),
                    extension: pending.extension.clone(),
                    from: None,
                    received: pending.received,
                    deadline: pending.deadline,
                };
                cx.coordinate(&chain, request);
            }
            Some(Route::To { member, deputy }) => self.forward(cx, ticket, member, deputy),
        }
    }

    /// Members that could coordinate a request, this one included. They serve the chain and, if the
    /// key is whole, can use it. If none reports so, all reachable members are returned, because
    /// the key may work again.
    fn able(
        &self,
        cx: &Context,
        chain: &ChainId,
        tried: &BTreeSet<MemberId>,
    ) -> BTreeSet<MemberId> {
        let reachable = cx.peers.keys().copied().chain([cx.me]);
        let untried = reachable.filter(|member| !tried.contains(member)).collect();
        let own = cx.is_key_ready(chain).then_some(cx.me);
        let ready: BTreeSet<MemberId> = cx.others_ready(chain).chain(own).collect();
        let ready = prefer(untried, |member| ready.contains(member));
        // While the disk of this member is not proven, it cannot sign, and may not reach those that
        // can.
        let may_sign = cx.participant.is_state_current();
        let is_proven =
            |member: &MemberId| cx.peers.get(member).is_some_and(|peer| peer.seen.state_current);
        let may_sign = prefer(ready, |member| may_sign || is_proven(member));
        // Avoid members that fail requests, even the leader: any member may coordinate.
        prefer(may_sign, |member| !self.health.get(member).is_some_and(|it| it.is_avoided(cx.now)))
    }

    fn forward(&mut self, cx: &mut Context, ticket: u64, to: MemberId, deputy: bool) {
        let id = RequestId(self.next_id);
        self.next_id = self.next_id.wrapping_add(1);
        let Some(pending) = self.pending.get(&ticket) else { return };
        let timeout = self.forward_timeout(cx, &pending.chain, to);
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        let left = pending.deadline.saturating_duration_since(cx.now).as_millis();
        let forward = Forward {
            id,
            chain: pending.chain.clone(),
            fields: pending.fields.clone(),
            extension: pending.extension.clone(),
            deadline_ms: u32::try_from(left).unwrap_or(u32::MAX),
            deputy,
        };
        // The coordinator may name this extension by its digest when it asks this member for a
        // share.
        if let (Some(peer), Some(extension)) = (cx.peers.get(&to), &pending.extension) {
            cx.participant.keep_extension(Caller::Link(peer.link), extension);
        }
        // The extension travels twice: to the coordinator, and from there to the others.
        let timeout = timeout + allowance(pending.extension.as_ref()) * 2;
        let sent = Sent { ticket, to, id, at: cx.now, retry_at: cx.now + timeout };
        pending.forwarded = Some(sent);
        self.forwards.insert(id, sent);
        cx.send(to, Message::Forward(forward));
    }

    fn forward_timeout(&self, cx: &Context, chain: &ChainId, to: MemberId) -> Duration {
        let most = if cx.is_whole(chain) { KEY_FORWARD_TIMEOUT } else { FORWARD_TIMEOUT };
        let usually = self.health.get(&to).and_then(|health| health.usually_answers_within(chain));
        usually.map_or(most, |usually| (usually * 2).clamp(SHORTEST_FORWARD_TIMEOUT, most))
    }

    fn try_elsewhere(&mut self, cx: &mut Context, ticket: u64, instead_of: MemberId) {
        if let Some(pending) = self.pending.get_mut(&ticket) {
            pending.tried.insert(instead_of);
            self.dispatch(cx, ticket);
        }
    }

    /// A member has answered a ping, or its link has ended. If it was late, it was away, or it ignores requests: the next one shows which.
    pub(crate) fn try_again(&mut self, member: MemberId) {
        self.health.entry(member).or_default().late_since = None;
    }

    /// A member can no longer be reached.
    pub(crate) fn link_down(&mut self, cx: &mut Context, member: MemberId) {
        self.try_again(member);
        let to = |(&ticket, pending): (&u64, &Pending)| {
            pending.forwarded.is_some_and(|sent| sent.to == member).then_some(ticket)
        };
        for ticket in self.pending.iter().filter_map(to).collect::<Vec<_>>() {
            self.try_elsewhere(cx, ticket, member);
        }
    }

    /// This member cannot use the key. Another one may coordinate the request.
    fn unavailable_here(&mut self, cx: &mut Context, ticket: u64, why: String) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        pending.failed_with = Some(why);
        self.try_elsewhere(cx, ticket, cx.me);
    }

    /// Ends a request that no further member can coordinate.
    fn no_coordinator_left(&mut self, cx: &mut Context, ticket: u64) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        let why = pending.failed_with.take();
        let why = why.unwrap_or_else(|| "no cosigner is reachable".to_owned());
        let trace = pending.trace();
        self.conclude(cx, ticket, Ok(Verdict::NotNow(why)), trace, cx.me);
    }

    // ---- answers of coordinators ----------------------------------------------------------------

    /// I5: verifies the answer of a coordinator before the validator gets it.
    pub(crate) fn answered(&mut self, cx: &mut Context, peer: MemberId, forwarded: Forwarded) {
        self.late_reply(cx, peer, &forwarded);
        let Some(Sent { ticket, to, .. }) = self.forwards.get(&forwarded.id).copied() else {
            // The request has ended, or never existed.
            if forwarded.id.0 >= self.next_id {
                cx.fault(peer, Misbehaviour::UnaskedAnswer);
            }
            return;
        };
        if to != peer {
            return cx.fault(peer, Misbehaviour::UnaskedAnswer);
        }
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        let Ok(Verdict::Signed(signed) | Verdict::Repeated(signed)) = &forwarded.outcome else {
            return self.checked(cx, peer, forwarded, None);
        };
        let Some(key) = cx.keys.get(&pending.chain) else { return };
        let check = Check {
            key: Arc::clone(key),
            fields: pending.fields.clone(),
            extension: pending.extension.clone(),
            signed: signed.clone(),
        };
        if !key.is_slow() && !check.extension.as_ref().is_some_and(Extension::is_long) {
            let genuine = check.genuine();
            return self.checked(cx, peer, forwarded, genuine);
        }
        // Verify one answer of a member at a time, however many it sends.
        if pending.checking.insert(peer) {
            let task = Task::forwarded(check, peer, forwarded);
            cx.effects.push(Effect::Compute(Box::new(task)));
        }
    }

    /// Takes a verified answer. `genuine` is the signature of the vote if all signatures in the
    /// answer have verified.
    pub(crate) fn checked(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        forwarded: Forwarded,
        genuine: Option<Verified>,
    ) {
        let Forwarded { id, outcome } = forwarded;
        let Some(Sent { ticket, to, at, .. }) = self.forwards.get(&id).copied() else { return };
        let Some(pending) = self.pending.get_mut(&ticket).filter(|_| to == peer) else { return };
        pending.checking.remove(&peer);
        let is_late = pending.forwarded.is_none_or(|sent| sent.id != id);
        let has_signature = matches!(outcome, Ok(Verdict::Signed(_) | Verdict::Repeated(_)));
        // This member was given up on and another one is trying, so only a signature still helps.
        if is_late && !has_signature {
            return;
        }
        // Record how the coordinator did, and ask another member unless the outcome is final.
        match &outcome {
            Err(Declined::NotLeader(_)) => return self.try_elsewhere(cx, ticket, peer),
            Err(Declined::KeyUnavailable(why)) => {
                pending.failed_with.get_or_insert_with(|| format!("cosigner {peer}: {why}"));
                // For a split key, this means that the member does not serve the chain.
                let chain = pending.chain.clone();
                if !cx.is_whole(&chain)
                    && let Some(known) = cx.peers.get_mut(&peer)
                {
                    known.seen.key_ready.insert(chain, false);
                }
                return self.try_elsewhere(cx, ticket, peer);
            }
            Ok(Verdict::Signed(_) | Verdict::Repeated(_)) => {
                let (chain, step) = (pending.chain.clone(), pending.fields.hrs().step);
                let Some(verified) = genuine else {
                    cx.fault(peer, Misbehaviour::WrongSignature);
                    self.health.entry(peer).or_default().avoid(cx.now);
                    // Another member is already trying.
                    if is_late {
                        return;
                    }
                    return self.try_elsewhere(cx, ticket, peer);
                };
                cx.coordinator.learn(&chain, verified);
                self.record_success(cx, peer, chain, step, at);
            }
            Ok(Verdict::Denied(denial)) => {
                if self.needs_second_opinion(cx, ticket, peer, denial) {
                    return self.try_elsewhere(cx, ticket, peer);
                }
            }
            Ok(Verdict::NotNow(why) | Verdict::GivenUp(why)) => {
                pending.failed_with.get_or_insert_with(|| format!("cosigner {peer}: {why}"));
                let (chain, hrs) = (pending.chain.clone(), pending.fields.hrs());
                let has_time = pending.deadline >= cx.now + SHORTEST_FORWARD_TIMEOUT;
                // A request that no key can sign is not the fault of the member.
                if !self.is_unsignable(cx, ticket) {
                    self.record_failure(cx, peer, chain, hrs);
                }
                if has_time {
                    return self.try_elsewhere(cx, ticket, peer);
                }
            }
        }
        let Some(pending) = self.pending.get(&ticket) else { return };
        // The outcome is final: answer the validator.
        let mut trace = pending.trace();
        trace.settled = Some(cx.now);
        self.conclude(cx, ticket, outcome, trace, peer);
    }

    /// Whether to ask one more member after a denial that the rule of this member does not explain:
    /// a dishonest coordinator could deny every precommit.
    fn needs_second_opinion(
        &mut self,
        cx: &Context,
        ticket: u64,
        of: MemberId,
        denial: &Denial,
    ) -> bool {
        let Some(pending) = self.pending.get_mut(&ticket) else { return false };
        let is_plain = cx.participant.ruling(&pending.chain, &pending.fields, cx.wall).is_err();
        let has_time = pending.deadline >= cx.now + SHORTEST_FORWARD_TIMEOUT;
        if is_plain || !has_time || pending.denied.is_some() {
            return false;
        }
        pending.denied = Some((of, denial.clone()));
        true
    }

    /// Whether the settings or the key of this member rule the request out for good.
    fn is_unsignable(&self, cx: &Context, ticket: u64) -> bool {
        let Some(pending) = self.pending.get(&ticket) else { return false };
        let key = cx.keys.get(&pending.chain);
        key.is_some_and(|key| {
            unsignable(key, &pending.fields, pending.extension.as_ref()).is_some()
        })
    }

    // ---- answers to validators ------------------------------------------------------------------

    pub(crate) fn conclude(
        &mut self,
        cx: &mut Context,
        ticket: u64,
        outcome: Outcome,
        trace: RequestTrace,
        coordinator: MemberId,
    ) {
        // If the request can never be signed, tell the node not to ask again: it does nothing else
        // while it asks.
        let is_unsignable = self.is_unsignable(cx, ticket);
        let verdict = match outcome {
            Ok(verdict) => verdict,
            Err(Declined::NotLeader(_)) => Verdict::NotNow("no leader".to_owned()),
            // That does not end the request: another member may be able to use the key.
            Err(Declined::KeyUnavailable(why)) => return self.unavailable_here(cx, ticket, why),
        };
        let Some(pending) = self.pending.remove(&ticket) else { return };
        self.forwards.retain(|_, sent| sent.ticket != ticket);
        let verdict = match (verdict, &pending.denied) {
            (Verdict::NotNow(why), _) if is_unsignable => Verdict::GivenUp(why),
            // No other member has contradicted the denial.
            (Verdict::NotNow(_), Some((_, denial))) => Verdict::Denied(denial.clone()),
            (signed @ (Verdict::Signed(_) | Verdict::Repeated(_)), Some((denier, _))) => {
                cx.fault(*denier, Misbehaviour::Refusal);
                self.record_failure(cx, *denier, pending.chain.clone(), pending.fields.hrs());
                signed
            }
            (other, _) => other,
        };
        // If members are missing, name them to the operator.
        let hindrance = match verdict {
            Verdict::NotNow(_) => cx.hindrance(),
            _ => None,
        };
        let timer = self.failure_timers.get_mut(&pending.chain);
        let verdict = match (verdict, timer) {
            (Verdict::NotNow(why), Some(timer)) => {
                // The missing members are more informative than the one that did not answer.
                let why = hindrance.map_or(why, |hindrance| hindrance.to_string());
                timer.record_reason(&why);
                match timer.failed(cx.leader_lost, cx.now) {
                    true => Verdict::GivenUp(why),
                    false => Verdict::NotNow(why),
                }
            }
            (Verdict::GivenUp(why), _) => Verdict::GivenUp(why),
            (other, Some(timer)) => {
                timer.succeeded(cx.now);
                other
            }
            (other, None) => other,
        };
        if pending.answered {
            return;
        }
        if matches!(verdict, Verdict::NotNow(_)) && cx.now + RETRY_AFTER < pending.open_until {
            self.paused.insert(ticket, (cx.now + RETRY_AFTER, pending));
        } else {
            let settings = is_unsignable.then_some(Cause::Settings);
            reply(cx, ticket, verdict, trace, coordinator, settings);
        }
    }

    /// Whether requests for this chain have failed for so long, without a success in between.
    pub(crate) fn has_failed_for(&self, chain: &ChainId, limit: Duration, now: Instant) -> bool {
        self.failure_timers.get(chain).is_some_and(|timer| timer.has_failed_for(limit, now))
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        let due = self.pending.values().map(|pending| {
            let retry = pending.forwarded.map(|sent| sent.retry_at);
            let answer = pending.answer_by.filter(|_| !pending.answered);
            retry.into_iter().chain(answer).fold(pending.deadline, Instant::min)
        });
        due.chain(self.paused.values().map(|(at, _)| *at)).min()
    }

    /// Ends requests whose deadline has passed, sends those elsewhere that their coordinator
    /// has not answered in time, and begins further attempts.
    pub(crate) fn timer(&mut self, cx: &mut Context) {
        for ticket in self.pending.keys().copied().collect::<Vec<_>>() {
            self.check(cx, ticket);
        }
        let due: Vec<_> = self.paused.extract_if(.., |_, (at, _)| *at <= cx.now).collect();
        for (ticket, (_, Pending { chain, fields, extension, open_until, .. })) in due {
            self.attempt(cx, ticket, chain, SignRequest { fields, extension }, open_until);
        }
    }

    fn check(&mut self, cx: &mut Context, ticket: u64) {
        self.answer_early(cx, ticket);
        let Some(pending) = self.pending.get(&ticket) else { return };
        if pending.deadline <= cx.now {
            let trace = pending.trace();
            let to = pending.forwarded.map_or(cx.me, |sent| sent.to);
            let (chain, hrs) = (pending.chain.clone(), pending.fields.hrs());
            let why = pending.failed_with.clone();
            self.record_late(cx, to, chain, hrs);
            let why = why.unwrap_or_else(|| format!("cosigner {to} did not answer in time"));
            self.conclude(cx, ticket, Ok(Verdict::NotNow(why)), trace, to);
        } else if let Some(sent) = pending.forwarded
            && sent.retry_at <= cx.now
        {
            let (chain, fields) = (pending.chain.clone(), pending.fields.clone());
            let hrs = fields.hrs();
            let outstanding = Outstanding { sent: sent.at, chain: chain.clone(), fields };
            self.health.entry(sent.to).or_default().record_late(sent.id, outstanding, cx.now);
            self.record_late(cx, sent.to, chain, hrs);
            self.try_elsewhere(cx, ticket, sent.to);
        }
    }

    /// Answers the validator early if the chain was given up on. The request stays open: a
    /// signature that takes longer than the validator waits still ends the failure.
    fn answer_early(&mut self, cx: &mut Context, ticket: u64) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        if pending.answered || pending.answer_by.is_none_or(|at| at > cx.now) {
            return;
        }
        pending.answered = true;
        let trace = pending.trace();
        let coordinator = pending.forwarded.map_or(cx.me, |sent| sent.to);
        let why = self.failure_timers.get(&pending.chain).map_or("", FailureTimer::why);
        let verdict =
            Verdict::GivenUp(format!("signing for this chain is still failing. Last error: {why}"));
        reply(cx, ticket, verdict, trace, coordinator, None);
    }

    // ---- health of coordinators -----------------------------------------------------------------

    /// The member has signed a request that was forwarded at `sent`.
    fn record_success(
        &mut self,
        cx: &Context,
        member: MemberId,
        chain: ChainId,
        step: Step,
        sent: Instant,
    ) {
        let took = cx.now.saturating_duration_since(sent);
        self.health.entry(member).or_default().record_success(chain, step, took, cx.now);
    }

    fn record_failure(&mut self, cx: &Context, member: MemberId, chain: ChainId, hrs: Hrs) {
        if member != cx.me {
            self.health.entry(member).or_default().record_failure(chain, hrs, cx.now);
        }
    }

    /// The member has not answered a request. If it answers pings, it is not merely away.
    fn record_late(&mut self, cx: &mut Context, member: MemberId, chain: ChainId, hrs: Hrs) {
        if !cx.participant.is_state_current() {
            // The cluster may lack only this member, whose disk is not proven yet.
            return;
        }
        cx.fault(member, Misbehaviour::Late);
        let ping = cx.peers.get(&member).and_then(|peer| peer.ping);
        if ping.is_none_or(|(_, sent)| cx.now.saturating_duration_since(sent) < PING_TIMEOUT) {
            self.record_failure(cx, member, chain, hrs);
        }
    }

    /// A late answer has arrived. A member that signs was only delayed.
    fn late_reply(&mut self, cx: &Context, member: MemberId, answer: &Forwarded) {
        let Some(health) = self.health.get_mut(&member) else { return };
        let Some(outstanding) = health.outstanding.remove(&answer.id) else { return };
        health.late_since = None;
        // If the request is still open, its own answer is counted instead.
        if self.forwards.contains_key(&answer.id) {
            return;
        }
        let Ok(Verdict::Signed(signed) | Verdict::Repeated(signed)) = &answer.outcome else {
            return;
        };
        let Outstanding { sent, chain, fields } = outstanding;
        let signed_fields = fields.with_timestamp(signed.timestamp);
        let key = cx.keys.get(&chain);
        if key.is_some_and(|key| Verified::check(key, &signed_fields, &signed.signature).is_some())
        {
            self.record_success(cx, member, chain, fields.hrs().step, sent);
        }
    }
}

fn reply(
    cx: &mut Context,
    ticket: u64,
    verdict: Verdict,
    trace: RequestTrace,
    coordinator: MemberId,
    cause: Option<Cause>,
) {
    let is_answered = !matches!(verdict, Verdict::NotNow(_) | Verdict::GivenUp(_));
    let deputy = is_answered && cx.leader != Some(coordinator);
    let cause = match cause {
        Some(cause) => cause,
        None if is_answered => Cause::Late,
        None => cx.cause_of_failure(&trace.chain),
    };
    let reply = Conclusion { ticket, verdict, trace, coordinator, deputy, cause };
    cx.effects.push(Effect::Reply(reply));
}

/// Returns the members that satisfy `is_better`, or all if none does.
fn prefer(
    mut members: BTreeSet<MemberId>,
    is_better: impl Fn(&MemberId) -> bool,
) -> BTreeSet<MemberId> {
    if members.iter().any(&is_better) {
        members.retain(is_better);
    }
    members
}
