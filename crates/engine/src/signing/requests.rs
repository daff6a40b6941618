//! Tracks the requests of this cosigner's nodes. Each request goes to the current coordinator,
//! fails over to another one if necessary, and is retried while the node waits.
//!
//! A remote coordinator is not trusted: its signatures are verified before the node gets them (I5).
//!
//! If the leader fails, a [deputy] coordinates instead. A chain that has failed for too long is
//! [given up on], and its node then gets errors instead of being asked to retry.
//!
//! [deputy]: coordinator_health
//! [given up on]: failure_timer::FailureTimer

mod coordinator_health;
pub(crate) mod failure_timer;
mod let_go;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::participant::Caller;
use cosigner_core::privval::{Extension, Fields, SignRequest};
use cosigner_core::types::{ChainId, Hrs, MemberId, Round, Step};
use cosigner_core::verified::Verified;
use cosigner_core::watermark::Denial;

use crate::protocol::{
    Declined, Forward, Forwarded, Message, Misbehaviour, Outcome, RequestId, SignVerdict,
};
use crate::signing::coordinator::signing_session::{SigningRequest, transfer_allowance};
use crate::signing::coordinator::{Origin, unsignable};
use crate::signing::distance::travel_allowance;
use crate::signing::engine::context::Context;
use crate::signing::engine::io::{Cause, Conclusion, Effect};
use crate::signing::request_trace::RequestTrace;
use crate::signing::task::{SignatureCheck, Task};
use coordinator_health::{CoordinatorHealth, OverdueRequest, Route, route};
use failure_timer::FailureTimer;
pub use let_go::LetGoPace;

/// The lower bound of the forward timeout, after which a forwarded request goes to another
/// coordinator. The timeout is twice the coordinator's usual delay, but at least this, because
/// disks and schedulers stall occasionally. The distance is added to it.
const MIN_FORWARD_TIMEOUT: Duration = Duration::from_millis(50);

/// The upper bound. It also applies until a delay has been measured.
const MAX_FORWARD_TIMEOUT: Duration = Duration::from_millis(250);

/// The upper bound for a whole key, whose backend may be far away.
const MAX_WHOLE_KEY_FORWARD_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a cosigner keeps a request open while it cannot be signed. CometBFT drops a signer that
/// is silent for 5 s. It tries each vote 50 times, and every answer without a signature uses up one
/// try.
pub const KEEP_OPEN: Duration = Duration::from_millis(4400);

/// The delay between two attempts at a request.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A peer that has not answered a ping for this long is considered offline, not malicious.
const PING_TIMEOUT: Duration = Duration::from_millis(250);

/// All open requests of this cosigner's nodes.
pub(crate) struct Requests {
    pending: BTreeMap<u64, PendingRequest>,
    /// Requests between two attempts, with the time of the next one.
    paused: BTreeMap<u64, (Instant, PendingRequest)>,
    pub(crate) keep_open: Duration,
    /// Every forwarding of a request, until the request ends.
    forwards: HashMap<RequestId, ForwardAttempt>,
    next_id: u64,
    health: BTreeMap<MemberId, CoordinatorHealth>,
    failure_timers: HashMap<ChainId, FailureTimer>,
    /// When this cosigner last closed a node's connection for each chain, so that the node would
    /// try another cosigner.
    let_go: HashMap<ChainId, LetGoPace>,
}

/// One attempt at a node's request.
struct PendingRequest {
    chain: ChainId,
    fields: Fields,
    extension: Option<Extension>,
    received: Instant,
    deadline: Instant,
    /// No further attempt is planned after this.
    open_until: Instant,
    /// Set if the chain was given up on: the node is answered at this time. A later signature only
    /// ends the chain's failure state.
    answer_by: Option<Instant>,
    /// The node was already answered at `answer_by`, and must not be answered again.
    answered: bool,
    /// Coordinators that were tried without success.
    tried: BTreeSet<MemberId>,
    forwarded: Option<ForwardAttempt>,
    /// Peers whose answers are being verified off the signing thread.
    checking: BTreeSet<MemberId>,
    /// The reason of the first failure. Later failures follow from it, and are less informative.
    failed_with: Option<String>,
    /// The first coordinator that denied the request although this cosigner's double-sign rule
    /// would allow it. A second coordinator is then asked.
    denied: Option<(MemberId, Denial)>,
    /// The cosigners that deny the request for a reason that their peers may not have.
    deniers: BTreeSet<MemberId>,
}

impl PendingRequest {
    fn trace(&self) -> RequestTrace {
        RequestTrace::new(&self.chain, &self.fields, self.received)
    }

    /// Whether a denial may be due to one cosigner's state alone, such as a ceiling on a restored
    /// disk or a watermark that was raised only there.
    fn may_be_local(&self, cx: &Context, denial: &Denial) -> bool {
        match denial {
            Denial::CeilingReached { .. } | Denial::HeightJump { .. } => true,
            // A raised watermark is at the highest round of its height.
            Denial::HeightRegression { .. }
            | Denial::RoundRegression { recorded: Round::MAX, .. } => {
                let settled = cx.coordinator.settled(&self.chain);
                settled.is_none_or(|settled| settled.fields().hrs() < self.fields.hrs())
            }
            _ => false,
        }
    }

    /// Counts a denial that [may be local](Self::may_be_local). Returns whether so many cosigners
    /// deny the request that no signing set is left.
    fn count_denier(&mut self, cx: &Context, denier: MemberId) -> bool {
        let is_denied_here = cx.participant.check_rule(&self.chain, &self.fields, cx.wall).is_err();
        // If this cosigner coordinated and its own rule allows the request, it has denied it only
        // because too many peers refused. No signing set is left then.
        if denier == cx.me && !is_denied_here {
            return true;
        }

        self.deniers.insert(denier);
        self.deniers.extend(is_denied_here.then_some(cx.me));
        let needed = cx.keys.get(&self.chain).map(|key| key.threshold.intersecting());
        self.deniers.len() >= usize::from(needed.unwrap_or_default())
    }
}

/// One forwarding of a request to a peer.
#[derive(Clone, Copy)]
struct ForwardAttempt {
    ticket: u64,
    to: MemberId,
    id: RequestId,
    at: Instant,
    retry_at: Instant,
}

impl Requests {
    pub(crate) fn new(failure_timers: HashMap<ChainId, FailureTimer>, keep_open: Duration) -> Self {
        Self {
            pending: BTreeMap::new(),
            paused: BTreeMap::new(),
            keep_open,
            forwards: HashMap::new(),
            next_id: 0,
            health: BTreeMap::new(),
            failure_timers,
            let_go: HashMap::new(),
        }
    }

    pub(crate) fn ask(
        &mut self,
        cx: &mut Context,
        ticket: u64,
        chain: ChainId,
        request: SignRequest,
    ) {
        let keep_open = if cx.is_standalone() {
            self.keep_open
        } else {
            self.let_go.get(&chain).copied().unwrap_or_default().keep_open(self.keep_open, cx.now)
        };
        self.attempt(cx, ticket, chain, request, cx.now + keep_open);
    }

    /// Stops retrying a request that the node no longer waits for. The current or next attempt is
    /// the last.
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
        let timeout = cx.request_timeout();
        let time_limit = self
            .failure_timers
            .get(&chain)
            .map_or(timeout, |timer| timer.deadline(timeout, cx.now));
        let answer_by = (time_limit < timeout).then(|| cx.now + time_limit);

        let pending = PendingRequest {
            chain,
            fields,
            extension,
            received: cx.now,
            deadline: cx.now + timeout,
            open_until,
            answer_by,
            answered: false,
            tried: BTreeSet::new(),
            forwarded: None,
            checking: BTreeSet::new(),
            failed_with: None,
            denied: None,
            deniers: BTreeSet::new(),
        };

        self.pending.insert(ticket, pending);
        self.dispatch(cx, ticket);
    }

    // ---- forwarding to a coordinator ------------------------------------------------------------

    /// Sends a request to its current coordinator.
    fn dispatch(&mut self, cx: &mut Context, ticket: u64) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        // A late answer still counts: its ID is kept until the request ends.
        pending.forwarded = None;

        let Some(pending) = self.pending.get(&ticket) else { return };
        let chain = pending.chain.clone();
        // The chain check may be delaying this vote because it suspects another signer. Do not
        // forward the request either, because the peers may not know of that yet.
        if let Some(reason) = cx.participant.delays(&chain, pending.fields.hrs()) {
            let verdict = SignVerdict::NotNow(reason.to_string());
            return self.conclude(cx, ticket, Ok(verdict), pending.trace(), cx.me);
        }
        let candidates = self.candidates(cx, pending);

        // Answer a repeated vote locally, so that it gets the same signature. Another coordinator
        // may have produced a different one.
        let is_repeat = pending.extension.is_none()
            && !pending.tried.contains(&cx.me)
            && cx.coordinator.has_signed(&chain, &pending.fields);
        let route = if is_repeat {
            Some(Route::Here)
        } else {
            route(cx.me, cx.leader, cx.last_leader, cx.routes.get(&chain), &candidates)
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

    /// The untried, reachable cosigners that could coordinate a request, including the local one.
    /// They serve the chain and, if the key is whole, can use it. If none reports that, all are
    /// considered, because the key may be working again.
    fn candidates(&self, cx: &Context, pending: &PendingRequest) -> BTreeSet<MemberId> {
        let chain = &pending.chain;
        let reachable = cx.peers.keys().copied().chain([cx.me]);
        let untried = reachable.filter(|member| !pending.tried.contains(member)).collect();
        let own = cx.is_key_ready(chain).then_some(cx.me);
        let ready: BTreeSet<MemberId> = cx.others_ready(chain).chain(own).collect();
        let ready = prefer(untried, |member| ready.contains(member));

        // While its disk is unproven, this cosigner cannot sign, and may be unable to reach the
        // peers that can. Prefer a proven peer.
        let may_sign = cx.participant.is_state_current();
        let is_proven =
            |member: &MemberId| cx.peers.get(member).is_some_and(|peer| peer.status.state_current);
        let able = prefer(ready, |member| may_sign || is_proven(member));

        // Avoid cosigners that fail requests, even the leader: any cosigner may coordinate.
        prefer(able, |member| {
            !self.health.get(member).is_some_and(|health| health.is_avoided(cx.now))
        })
    }

    fn forward(&mut self, cx: &mut Context, ticket: u64, to: MemberId, deputy: bool) {
        let id = RequestId(self.next_id);
        self.next_id = self.next_id.wrapping_add(1);

        let Some(pending) = self.pending.get(&ticket) else { return };
        let timeout = self.forward_timeout(cx, &pending.chain, to);
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        let remaining_ms = pending.deadline.saturating_duration_since(cx.now).as_millis();
        let forward = Forward {
            id,
            chain: pending.chain.clone(),
            fields: pending.fields.clone(),
            extension: pending.extension.clone(),
            deadline_ms: u32::try_from(remaining_ms).unwrap_or(u32::MAX),
            deputy,
        };

        // The coordinator may refer to this extension by its digest when it asks this cosigner for
        // a share.
        if let (Some(peer), Some(extension)) = (cx.peers.get(&to), &pending.extension) {
            cx.participant.cache_extension(Caller::Link(peer.link), extension);
        }

        // The extension travels twice: to the coordinator, and from there to the others.
        let timeout = timeout + transfer_allowance(pending.extension.as_ref()) * 2;
        let sent = ForwardAttempt { ticket, to, id, at: cx.now, retry_at: cx.now + timeout };
        pending.forwarded = Some(sent);
        self.forwards.insert(id, sent);
        cx.send(to, Message::Forward(forward));
    }

    fn forward_timeout(&self, cx: &Context, chain: &ChainId, to: MemberId) -> Duration {
        let max_timeout =
            if cx.is_whole(chain) { MAX_WHOLE_KEY_FORWARD_TIMEOUT } else { MAX_FORWARD_TIMEOUT };

        // A new coordinator is expected to be as fast as this cosigner was.
        let usual_delay = |member| self.health.get(&member)?.usual_delay(chain);
        let delay = usual_delay(to).or_else(|| usual_delay(cx.me));
        travel_allowance(route_distance(cx, chain, to))
            + delay.map_or(max_timeout, |delay| (delay * 2).clamp(MIN_FORWARD_TIMEOUT, max_timeout))
    }

    fn try_elsewhere(&mut self, cx: &mut Context, ticket: u64, instead_of: MemberId) {
        if let Some(pending) = self.pending.get_mut(&ticket) {
            pending.tried.insert(instead_of);
            self.dispatch(cx, ticket);
        }
    }

    /// Keeps further requests from waiting for a late peer.
    pub(crate) fn stop_waiting_for(&mut self, cx: &mut Context, member: MemberId) {
        self.health.entry(member).or_default().is_late = true;
        cx.coordinator.suspect(member);
    }

    /// Clears a peer's late flag, after it has answered a ping or its link has closed. A late peer
    /// was either offline or is ignoring requests, and the next request shows which.
    pub(crate) fn clear_late(&mut self, member: MemberId) {
        self.health.entry(member).or_default().is_late = false;
    }

    /// Reroutes the requests that were forwarded to a peer whose link has closed.
    pub(crate) fn link_down(&mut self, cx: &mut Context, member: MemberId) {
        self.clear_late(member);
        let ticket_if_affected = |(&ticket, pending): (&u64, &PendingRequest)| {
            pending.forwarded.is_some_and(|sent| sent.to == member).then_some(ticket)
        };
        for ticket in self.pending.iter().filter_map(ticket_if_affected).collect::<Vec<_>>() {
            self.try_elsewhere(cx, ticket, member);
        }
    }

    /// Tries another coordinator, because this cosigner cannot use the key.
    fn unavailable_here(&mut self, cx: &mut Context, ticket: u64, reason: String) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        pending.failed_with = Some(reason);
        self.try_elsewhere(cx, ticket, cx.me);
    }

    /// Ends a request that no remaining cosigner can coordinate.
    fn no_coordinator_left(&mut self, cx: &mut Context, ticket: u64) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        let reason = pending.failed_with.take();
        let reason = reason.unwrap_or_else(|| "no cosigner is reachable".to_owned());
        let trace = pending.trace();
        self.conclude(cx, ticket, Ok(SignVerdict::NotNow(reason)), trace, cx.me);
    }

    // ---- answers of coordinators ----------------------------------------------------------------

    /// I5: verifies a coordinator's answer before the node gets it.
    pub(crate) fn on_answer(&mut self, cx: &mut Context, peer: MemberId, forwarded: Forwarded) {
        self.on_late_answer(cx, peer, &forwarded);

        let Some(ForwardAttempt { ticket, to, .. }) = self.forwards.get(&forwarded.id).copied()
        else {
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
        let Ok(SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = &forwarded.outcome
        else {
            return self.on_answer_checked(cx, peer, forwarded, None);
        };
        let Some(key) = cx.keys.get(&pending.chain) else { return };
        let check = SignatureCheck {
            key: Arc::clone(key),
            fields: pending.fields.clone(),
            extension: pending.extension.clone(),
            signed: signed.clone(),
        };

        if !key.is_slow() && !check.extension.as_ref().is_some_and(Extension::is_long) {
            let verified_vote = check.verify();
            return self.on_answer_checked(cx, peer, forwarded, verified_vote);
        }

        // Verify only one answer per peer at a time, however many it sends.
        if pending.checking.insert(peer) {
            let task = Task::forwarded(check, peer, forwarded);
            cx.effects.push(Effect::Compute(Box::new(task)));
        }
    }

    /// Handles an answer after its verification. `verified_vote` is the vote's signature if all
    /// signatures in the answer are valid.
    pub(crate) fn on_answer_checked(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        forwarded: Forwarded,
        verified_vote: Option<Verified>,
    ) {
        let Forwarded { id, outcome } = forwarded;
        let Some(ForwardAttempt { ticket, to, at, .. }) = self.forwards.get(&id).copied() else {
            return;
        };
        if to != peer {
            return;
        }
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        pending.checking.remove(&peer);

        let is_late = pending.forwarded.is_none_or(|sent| sent.id != id);
        let has_signature =
            matches!(outcome, Ok(SignVerdict::Signed(_) | SignVerdict::Repeated(_)));
        // Another coordinator has taken over, so only a signature from this peer is still useful.
        if is_late && !has_signature {
            return;
        }

        // Record how the coordinator did, and try another unless the outcome is final.
        match &outcome {
            Err(Declined::NotLeader(_)) => return self.try_elsewhere(cx, ticket, peer),
            Err(Declined::KeyUnavailable(reason)) => {
                pending.failed_with.get_or_insert_with(|| format!("cosigner {peer}: {reason}"));
                // For a split key, the peer does not serve the chain, or its shares are stale.
                let chain = pending.chain.clone();
                if !cx.is_whole(&chain)
                    && let Some(known) = cx.peers.get_mut(&peer)
                {
                    known.status.key_ready.insert(chain, false);
                }
                return self.try_elsewhere(cx, ticket, peer);
            }
            Ok(SignVerdict::Signed(_) | SignVerdict::Repeated(_)) => {
                let chain = pending.chain.clone();
                let step = pending.fields.hrs().step;
                let Some(verified) = verified_vote else {
                    cx.fault(peer, Misbehaviour::WrongSignature);
                    self.health.entry(peer).or_default().avoid(cx.now);
                    // Another coordinator is already trying.
                    if is_late {
                        return;
                    }
                    return self.try_elsewhere(cx, ticket, peer);
                };
                cx.coordinator.learn(&chain, verified);
                self.record_success(cx, peer, &chain, step, at);
            }
            Ok(SignVerdict::Denied(denial)) => {
                if self.needs_second_opinion(cx, ticket, peer, denial) {
                    return self.try_elsewhere(cx, ticket, peer);
                }
            }
            Ok(SignVerdict::NotNow(reason) | SignVerdict::GivenUp(reason)) => {
                pending.failed_with.get_or_insert_with(|| format!("cosigner {peer}: {reason}"));
                let chain = pending.chain.clone();
                let hrs = pending.fields.hrs();
                let has_time = pending.deadline >= cx.now + MIN_FORWARD_TIMEOUT;
                // An unsignable request is not the coordinator's fault.
                if !self.is_unsignable(cx, ticket) {
                    self.record_failure(cx, peer, chain, hrs);
                }
                if has_time {
                    return self.try_elsewhere(cx, ticket, peer);
                }
            }
        }

        let Some(pending) = self.pending.get(&ticket) else { return };
        // The outcome is final: answer the node.
        let mut trace = pending.trace();
        trace.settled = Some(cx.now);
        self.conclude(cx, ticket, outcome, trace, peer);
    }

    /// Whether to ask one more coordinator after a denial. A peer's denial needs a second opinion
    /// if this cosigner's own rule does not explain it, because a malicious coordinator could
    /// otherwise deny every precommit. If the denial may be due to one cosigner's state alone,
    /// further coordinators are asked until so many deny the request that no signing set is left.
    fn needs_second_opinion(
        &mut self,
        cx: &Context,
        ticket: u64,
        denier: MemberId,
        denial: &Denial,
    ) -> bool {
        let Some(pending) = self.pending.get_mut(&ticket) else { return false };
        let is_conclusive = if pending.may_be_local(cx, denial) {
            pending.count_denier(cx, denier)
        } else if denier == cx.me {
            true
        } else {
            pending.denied.is_some()
                || cx.participant.check_rule(&pending.chain, &pending.fields, cx.wall).is_err()
        };

        let has_time = pending.deadline >= cx.now + MIN_FORWARD_TIMEOUT;
        if is_conclusive || !has_time {
            return false;
        }
        pending.denied.get_or_insert((denier, denial.clone()));
        true
    }

    /// Whether this cosigner's settings or key permanently rule out the request.
    fn is_unsignable(&self, cx: &Context, ticket: u64) -> bool {
        let Some(pending) = self.pending.get(&ticket) else { return false };
        let key = cx.keys.get(&pending.chain);
        key.is_some_and(|key| {
            unsignable(key, &pending.fields, pending.extension.as_ref()).is_some()
        })
    }

    // ---- answers to nodes -----------------------------------------------------------------------

    /// Ends the current attempt at a request, and either answers the node or schedules a retry.
    pub(crate) fn conclude(
        &mut self,
        cx: &mut Context,
        ticket: u64,
        outcome: Outcome,
        trace: RequestTrace,
        coordinator: MemberId,
    ) {
        // If the request can never be signed, the node must not retry it: it does nothing else
        // while it retries.
        let is_unsignable = self.is_unsignable(cx, ticket);
        let verdict = match outcome {
            Ok(SignVerdict::Denied(denial))
                if coordinator == cx.me
                    && self.needs_second_opinion(cx, ticket, cx.me, &denial) =>
            {
                return self.try_elsewhere(cx, ticket, cx.me);
            }
            Ok(verdict) => verdict,
            Err(Declined::NotLeader(_)) => SignVerdict::NotNow("no leader".to_owned()),
            // This does not end the request: another cosigner may be able to use the key.
            Err(Declined::KeyUnavailable(reason)) => {
                return self.unavailable_here(cx, ticket, reason);
            }
        };

        let Some(mut pending) = self.pending.remove(&ticket) else { return };
        self.forwards.retain(|_, sent| sent.ticket != ticket);
        if matches!(verdict, SignVerdict::Signed(_)) {
            self.record_vote_time(cx, &pending, coordinator);
        }

        let is_conclusive = match &verdict {
            SignVerdict::Denied(denial) if pending.may_be_local(cx, denial) => {
                pending.count_denier(cx, coordinator)
            }
            SignVerdict::Signed(_) | SignVerdict::Repeated(_) | SignVerdict::Denied(_) => true,
            SignVerdict::NotNow(_) | SignVerdict::GivenUp(_) => is_unsignable,
        };
        if is_conclusive && let Some(pace) = self.let_go.get_mut(&pending.chain) {
            pace.succeeded();
        }

        let verdict = match verdict {
            SignVerdict::NotNow(reason) if is_unsignable => SignVerdict::GivenUp(reason),
            other => self.weigh_earlier_denial(cx, &pending, other),
        };
        let verdict = self.update_failure_timer(cx, &pending.chain, verdict, is_conclusive);
        if pending.answered {
            return;
        }

        if matches!(verdict, SignVerdict::NotNow(_)) && cx.now + RETRY_DELAY < pending.open_until {
            self.paused.insert(ticket, (cx.now + RETRY_DELAY, pending));
        } else {
            let cause = is_unsignable.then_some(Cause::Settings);
            let verdict = if is_conclusive {
                verdict
            } else {
                self.pace_failure(cx, &pending.chain, pending.fields.hrs(), verdict)
            };
            reply(cx, ticket, verdict, trace, coordinator, cause);
        }
    }

    /// Weighs the last coordinator's verdict against an earlier coordinator's denial, if any.
    fn weigh_earlier_denial(
        &mut self,
        cx: &mut Context,
        pending: &PendingRequest,
        verdict: SignVerdict,
    ) -> SignVerdict {
        match (verdict, &pending.denied) {
            // No other coordinator has contradicted the denial.
            (SignVerdict::NotNow(_), Some((_, denial))) => SignVerdict::Denied(denial.clone()),
            (signed @ (SignVerdict::Signed(_) | SignVerdict::Repeated(_)), Some((denier, _))) => {
                cx.fault(*denier, Misbehaviour::Refusal);
                self.record_failure(cx, *denier, pending.chain.clone(), pending.fields.hrs());
                signed
            }
            (other, _) => other,
        }
    }

    /// Counts a verdict towards `give_up_after`. A failure becomes final once that time has passed.
    fn update_failure_timer(
        &mut self,
        cx: &Context,
        chain: &ChainId,
        verdict: SignVerdict,
        is_conclusive: bool,
    ) -> SignVerdict {
        let Some(timer) = self.failure_timers.get_mut(chain) else { return verdict };
        match verdict {
            SignVerdict::NotNow(reason) => {
                // The missing quorum is more informative than the one coordinator that failed.
                let reason =
                    cx.quorum_shortfall_of(chain).map_or(reason, |missing| missing.to_string());
                timer.record_reason(&reason);
                if timer.failed(cx.leader_lost, cx.now) {
                    SignVerdict::GivenUp(reason)
                } else {
                    SignVerdict::NotNow(reason)
                }
            }
            SignVerdict::GivenUp(_) => verdict,
            SignVerdict::Signed(_) | SignVerdict::Repeated(_) | SignVerdict::Denied(_) => {
                if is_conclusive {
                    timer.succeeded(cx.now);
                }
                verdict
            }
        }
    }

    /// Chooses the answer to a failed request that another cosigner might get signed. In a cluster,
    /// `NotNow` closes the node's connection, so that the node tries the next cosigner. An error is
    /// turned into `NotNow` as often as [`let_go`] allows.
    fn pace_failure(
        &mut self,
        cx: &Context,
        chain: &ChainId,
        vote: Hrs,
        verdict: SignVerdict,
    ) -> SignVerdict {
        if cx.is_standalone() {
            return verdict;
        }

        let pace = self.let_go.entry(chain.clone()).or_default();
        let reason = match verdict {
            SignVerdict::NotNow(reason) => reason,
            SignVerdict::GivenUp(reason) if pace.replaces_error(vote, cx.now) => reason,
            SignVerdict::Denied(denial) if pace.replaces_error(vote, cx.now) => denial.to_string(),
            error => return error,
        };
        pace.record_let_go(vote, cx.now);
        SignVerdict::NotNow(reason)
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        let due = self.pending.values().map(|pending| {
            let retry = pending.forwarded.map(|sent| sent.retry_at);
            let answer = pending.answer_by.filter(|_| !pending.answered);
            retry.into_iter().chain(answer).fold(pending.deadline, Instant::min)
        });
        due.chain(self.paused.values().map(|(at, _)| *at)).min()
    }

    /// Ends expired requests, reroutes requests whose coordinator is late, and starts the retries
    /// that are due.
    pub(crate) fn timer(&mut self, cx: &mut Context) {
        for ticket in self.pending.keys().copied().collect::<Vec<_>>() {
            self.check_deadlines(cx, ticket);
        }

        let due: Vec<_> = self.paused.extract_if(.., |_, (at, _)| *at <= cx.now).collect();
        for (ticket, (_, PendingRequest { chain, fields, extension, open_until, .. })) in due {
            self.attempt(cx, ticket, chain, SignRequest { fields, extension }, open_until);
        }
    }

    fn check_deadlines(&mut self, cx: &mut Context, ticket: u64) {
        self.answer_early(cx, ticket);
        let Some(pending) = self.pending.get(&ticket) else { return };

        if pending.deadline <= cx.now {
            let trace = pending.trace();
            let to = pending.forwarded.map_or(cx.me, |sent| sent.to);
            let chain = pending.chain.clone();
            let hrs = pending.fields.hrs();
            let reason = pending.failed_with.clone();
            self.record_late(cx, to, chain, hrs);
            let reason = reason.unwrap_or_else(|| format!("cosigner {to} did not answer in time"));
            self.conclude(cx, ticket, Ok(SignVerdict::NotNow(reason)), trace, to);
        } else if let Some(sent) = pending.forwarded
            && sent.retry_at <= cx.now
        {
            let chain = pending.chain.clone();
            let fields = pending.fields.clone();
            let hrs = fields.hrs();
            let outstanding = OverdueRequest { sent: sent.at, chain: chain.clone(), fields };
            self.health.entry(sent.to).or_default().record_late(sent.id, outstanding, cx.now);
            self.record_late(cx, sent.to, chain, hrs);
            self.stop_waiting_for(cx, sent.to);
            self.try_elsewhere(cx, ticket, sent.to);
        }
    }

    /// Answers the node early if the chain was given up on. The request stays open, because a
    /// signature that arrives too late for the node still ends the failure state.
    fn answer_early(&mut self, cx: &mut Context, ticket: u64) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        if pending.answered || pending.answer_by.is_none_or(|at| at > cx.now) {
            return;
        }

        pending.answered = true;
        let trace = pending.trace();
        let coordinator = pending.forwarded.map_or(cx.me, |sent| sent.to);
        let reason = self.failure_timers.get(&pending.chain).map_or("", FailureTimer::last_reason);
        let verdict = SignVerdict::GivenUp(format!(
            "signing for this chain is still failing. Last error: {reason}"
        ));
        let verdict = self.pace_failure(cx, &trace.chain, trace.hrs, verdict);
        reply(cx, ticket, verdict, trace, coordinator, None);
    }

    // ---- health of coordinators -----------------------------------------------------------------

    /// Records that a coordinator has signed a request that it was given at `sent`.
    fn record_success(
        &mut self,
        cx: &Context,
        member: MemberId,
        chain: &ChainId,
        step: Step,
        sent: Instant,
    ) {
        let delay = cx.now.saturating_duration_since(sent + route_distance(cx, chain, member));
        self.health.entry(member).or_default().record_success(chain, step, delay);
    }

    fn record_vote_time(
        &mut self,
        cx: &mut Context,
        request: &PendingRequest,
        coordinator: MemberId,
    ) {
        if let Some(route) = cx.routes.get_mut(&request.chain) {
            // The request has also waited for a CPU before it was read.
            let took = cx.delays.cpu() + cx.now.saturating_duration_since(request.received);
            route.votes.record(took, cx.now);
        }
        if coordinator == cx.me && request.tried.is_empty() {
            let step = request.fields.hrs().step;
            self.record_success(cx, cx.me, &request.chain, step, request.received);
        }
    }

    fn record_failure(&mut self, cx: &Context, member: MemberId, chain: ChainId, hrs: Hrs) {
        if member != cx.me {
            self.health.entry(member).or_default().record_failure(chain, hrs, cx.now);
        }
    }

    /// Records that a coordinator has not answered in time. This counts as a failure only if it
    /// still answers pings, because otherwise it is merely offline.
    fn record_late(&mut self, cx: &mut Context, member: MemberId, chain: ChainId, hrs: Hrs) {
        if !cx.participant.is_state_current() {
            // The quorum may lack only this cosigner, whose disk is not proven yet.
            return;
        }

        cx.fault(member, Misbehaviour::Late);
        let ping = cx.peers.get(&member).and_then(|peer| peer.ping);
        let timeout = travel_allowance(cx.distance(member)) + PING_TIMEOUT;
        if ping.is_none_or(|(_, sent)| cx.now.saturating_duration_since(sent) < timeout) {
            self.record_failure(cx, member, chain, hrs);
        }
    }

    /// Handles an answer that arrives after its timeout. A valid signature shows that the peer was
    /// only delayed.
    fn on_late_answer(&mut self, cx: &Context, member: MemberId, answer: &Forwarded) {
        let Some(health) = self.health.get_mut(&member) else { return };
        let Some(outstanding) = health.outstanding.remove(&answer.id) else { return };
        health.is_late = false;

        // If the request is still open, its own answer is counted instead.
        if self.forwards.contains_key(&answer.id) {
            return;
        }
        let Ok(SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = &answer.outcome
        else {
            return;
        };

        let OverdueRequest { sent, chain, fields } = outstanding;
        let signed_fields = fields.with_timestamp(signed.timestamp);
        let key = cx.keys.get(&chain);
        if key.is_some_and(|key| Verified::check(key, &signed_fields, &signed.signature).is_some())
        {
            self.record_success(cx, member, &chain, fields.hrs().step, sent);
        }
    }
}

/// How long a request spends on the network with this coordinator. Until they are measured, its
/// signers count as being as far from it as this cosigner is.
fn route_distance(cx: &Context, chain: &ChainId, coordinator: MemberId) -> Duration {
    let measured = cx.routes.get(chain).and_then(|route| route.distances.get(&coordinator));
    measured.copied().unwrap_or_else(|| cx.distance(coordinator) * 2)
}

fn reply(
    cx: &mut Context,
    ticket: u64,
    verdict: SignVerdict,
    trace: RequestTrace,
    coordinator: MemberId,
    cause: Option<Cause>,
) {
    let is_answered = !matches!(verdict, SignVerdict::NotNow(_) | SignVerdict::GivenUp(_));
    let deputy =
        is_answered && ![cx.leader, cx.assigned(&trace.chain)].contains(&Some(coordinator));
    let cause = match cause {
        Some(cause) => cause,
        // A placeholder: a signed or denied request has no cause.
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
