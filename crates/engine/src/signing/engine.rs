//! The signing engine of one cosigner, without sockets, disks or clocks.
//!
//! Inputs enter through [`Engine::handle`], and effects leave through [`Engine::take_effects`].
//! [`Engine::work`] computes the shares. Call it after the effects were carried out, so that
//! messages travel and the watermark is written while this cosigner computes.
//!
//! The engine only dispatches. A node's request passes through [`Requests`] to the [`Coordinator`]
//! of one of the cosigners, and from there to the [`Participant`] of each signer.
//!
//! A cosigner signs nothing until its disk is [proven] not to be rolled back (I8).
//!
//! [proven]: crate::signing::StateCurrent

mod commands;
pub(crate) mod context;
mod faults;
pub(crate) mod io;
mod key_states;
mod nonces;
mod queries;
pub(crate) mod quorum_shortfall;
mod reports;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::key::ChainKey;
use cosigner_core::participant::{
    Admission, Caller, Evidence, POOL_TARGET, Participant, RawWork, Work,
};
use cosigner_core::privval::SignRequest;
use cosigner_core::provenance::{Claim, Statement};
use cosigner_core::state_current::{PlannedStop, Start};
use cosigner_core::types::{ChainId, Incarnation, MemberId, UnixMillis};
use cosigner_core::watermark::Record;
use rand_core::TryCryptoRng;

use crate::log::error;
use crate::protocol::{
    ApprovalRequest, Declined, Forward, Forwarded, LinkId, Message, Misbehaviour, RawShareRequest,
    Report, ShareRequest, SignVerdict, SigningSet,
};
use crate::signing::coordinator::raw_session::RawSigningRequest;
use crate::signing::coordinator::signing_session::SigningRequest;
use crate::signing::coordinator::{Action, Coordinator, Origin};
use crate::signing::local_delays::LocalDelays;
use crate::signing::placement::Placement;
use crate::signing::recovery::StateRecovery;
use crate::signing::requests::Requests;
use crate::signing::requests::failure_timer::FailureTimer;
use crate::signing::task::{Task, TaskResult};
use crate::signing::verified;
use crate::signing::whole_keys::WholeKeys;
use crate::wire_text;
use commands::Commands;
use context::Peer;
use faults::Faults;
use key_states::KeyStates;
use nonces::NonceSupply;
use reports::SettingsMismatches;

pub(crate) use context::Context;
pub use io::{
    Cause, ChainSnapshot, CommandResult, Conclusion, Effect, EngineOptions, Input, PeerSnapshot,
    RecoverySnapshot, Replica, Snapshot,
};

const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of open forwarded requests per peer.
const MAX_FORWARDED_REQUESTS: usize = 64;

/// Nonces generated at once for a coordinator that has just connected or runs short.
const NONCE_REFILL_COUNT: usize = POOL_TARGET / 8;

/// One cosigner's signing state machine. `R` is the source of randomness for nonces.
pub struct Engine<R> {
    cx: Context,
    requests: Requests,
    commands: Commands,
    key_states: KeyStates,
    whole_keys: WholeKeys,
    recovery: StateRecovery,
    nonces: NonceSupply<R>,
    /// Admitted requests whose shares are still to be computed.
    work: VecDeque<Work>,
    raw_work: VecDeque<RawWork>,
    /// The number of raw-bytes requests that are being computed off the signing thread.
    raw_tasks_running: usize,
    placement: Placement,
    /// The distances of disconnected peers, so that placement continues as soon as they return.
    last_distances: BTreeMap<MemberId, Duration>,
    next_ping: Instant,
    pings: u64,
}

impl<R: TryCryptoRng> Engine<R> {
    /// Creates an engine that has no links yet and knows no leader.
    pub fn new(mut options: EngineOptions, rng: R, now: Instant, wall: UnixMillis) -> Self {
        let me = options.me;
        let incarnation = options.signed_incarnation.incarnation();
        let state_current = match options.start {
            Start::StateCurrent(state_current) => Some(state_current),
            Start::StateRecovery(_) => None,
        };

        // Unless its disk is already proven to be current, the engine starts with a state recovery
        // (I8).
        let recovery = StateRecovery::new(&mut options, now);

        // The participant needs the key and the record of each chain, the coordinator only the key.
        let mut keys = BTreeMap::new();
        let mut failure_timers = HashMap::new();
        let mut initial_states = Vec::new();
        for (chain, give_up_after) in options.chains {
            let name = chain.key.chain.clone();
            keys.insert(name.clone(), Arc::clone(&chain.key));
            failure_timers.insert(name, FailureTimer::new(give_up_after));
            initial_states.push(chain);
        }

        let all_keys = keys.values().cloned();
        let mut coordinator =
            Coordinator::new(me, incarnation, &options.members, all_keys, options.session_base);
        coordinator.record_standing(me, incarnation, state_current.is_some());

        let recorded =
            options.incarnations.iter().map(|(member, signed)| (*member, signed.incarnation()));
        let mut participant = Participant::new(
            me,
            incarnation,
            recorded.collect(),
            state_current,
            options.hedge,
            initial_states,
        );
        participant.open_pool(Caller::Own);
        participant.recall_logs(options.logs);
        if let Start::StateRecovery(plan) = options.start {
            participant.begin_recovery(plan);
        }
        for (member, predecessor) in options.predecessors {
            participant.recall_predecessor(member, predecessor);
        }

        let whole = keys.values().filter(|key| key.is_whole()).map(|key| key.chain.clone());
        let has_shares = keys.values().any(|key| key.has_nonces());
        Self {
            requests: Requests::new(failure_timers, options.keep_open),
            commands: Commands::default(),
            key_states: KeyStates::default(),
            whole_keys: WholeKeys::new(whole),
            recovery,
            nonces: NonceSupply::new(rng, has_shares),
            work: VecDeque::new(),
            raw_work: VecDeque::new(),
            raw_tasks_running: 0,
            placement: Placement::default(),
            last_distances: BTreeMap::new(),
            next_ping: now,
            pings: 0,
            cx: Context {
                me,
                members: options.members,
                keys,
                participant,
                incarnations: options.incarnations,
                coordinator,
                peers: BTreeMap::new(),
                leader: None,
                last_leader: None,
                leader_lost: Some(now),
                delays: LocalDelays::new(now),
                routes: BTreeMap::new(),
                key_faults: BTreeMap::new(),
                mismatches: SettingsMismatches::default(),
                faults: Faults::default(),
                replica: options.replica,
                effects: Vec::new(),
                now,
                wall,
            },
        }
    }

    /// Takes one input. Effects are then available from [`Self::take_effects`], and there may be
    /// work.
    pub fn handle(&mut self, input: Input, now: Instant, wall: UnixMillis) {
        let cx = &mut self.cx;
        (cx.now, cx.wall) = (now, wall);
        cx.delays.record_input(now);

        // Each input goes to the part that owns its state.
        match input {
            Input::Ask { ticket, chain, fields, extension } => {
                self.placement.on_request(cx, &chain);
                self.requests.ask(cx, ticket, chain, SignRequest { fields, extension });
            }
            Input::Abandoned(ticket) => self.requests.abandon(cx, ticket),
            Input::AskRaw { ticket, chain, message } => {
                let received = now;
                let deadline = now + cx.request_timeout();
                let (coordinator, event) = cx.coordinating();
                coordinator.on_raw_request(
                    RawSigningRequest { ticket, chain, message, received, deadline },
                    event,
                );
            }
            Input::Up { peer, link, incarnation } => self.on_link_up(peer, link, incarnation),
            Input::Down { peer, link } => self.on_link_down(peer, link),
            Input::UnsupportedRelease(peer) => cx.participant.saw_earlier_release(peer),
            Input::Message { peer, link, message } => self.on_message(peer, link, message),
            Input::Written { chain, receipt } => {
                cx.delays.end_write(&chain, now);
                self.recovery.file_written(cx, &receipt);
                let ready = cx.participant.written(&chain, receipt);
                cx.respond_all(ready);
                self.recovery.send_answers(cx);
                self.key_states.send_durable(cx);
                self.commands.send_replies(cx);
            }
            Input::WriteFailed { chain } => self.on_write_failed(&chain),
            Input::IncarnationStored { member, incarnation } => {
                self.recovery.incarnation_stored(cx, member, incarnation);
            }
            Input::IncarnationNotStored(member) => self.recovery.incarnation_not_stored(member),
            Input::IncarnationBegun(signed) => self.recovery.on_own_incarnation_stored(cx, signed),
            Input::Adopted => self.recovery.on_adopted(cx),
            Input::AdoptionFailed => self.recovery.write_failed(),
            Input::Proven => {
                if self.recovery.on_proven(cx) {
                    self.start_signing();
                }
            }
            Input::KeyUsed { chain, result } => self.whole_keys.on_vote_signed(cx, &chain, result),
            Input::KeyUsedRaw { chain, result } => self.whole_keys.on_raw_signed(cx, chain, result),
            Input::Computed(computed) => self.on_task_result(computed.into_result()),
            Input::KeyHealth { chain, health } => self.whole_keys.record_health(cx, &chain, health),
            Input::Generations { key, others, unsettled } => {
                self.set_generations(&key, others, unsettled);
            }
            Input::SharesDeleted(chain) => self.drop_shares(chain),
            Input::Hold(chain, hold) => cx.participant.set_hold(&chain, hold),
            Input::Command { ticket, chain, command } => {
                self.commands.execute(cx, &mut self.key_states, ticket, chain, command);
            }
            Input::Unserved(key, record) => self.recovery.update_unserved(key, record),
            Input::SettingsMismatch { chain, reason } => cx.mismatches.set(chain, reason, now),
            Input::Members(members) => self.set_members(members),
            Input::Leader(leader) => self.on_leader_change(leader),
            Input::HoldLeader(leader) => self.placement.hold_leader(cx, leader),
            Input::Node { chain, address, event } => {
                self.placement.on_node_event(cx, chain, address, event);
            }
            Input::LateAtRelay(member) => self.on_late_at_relay(member),
            Input::Fault { member, kind } => cx.fault(member, kind),
            Input::Timer => self.timer(),
        }

        self.run_actions();
    }

    fn on_write_failed(&mut self, chain: &ChainId) {
        let cx = &mut self.cx;
        error!(%chain, "cannot write the watermark; signing has stopped for this chain");
        cx.delays.end_write(chain, cx.now);
        let refused = cx.participant.write_failed(chain);
        cx.respond_all(refused);
        self.recovery.write_failed();
        self.recovery.send_answers(cx);
        self.commands.send_replies(cx);
    }

    /// Takes the effects to carry out, in order. Messages come before this cosigner's own writes.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.cx.effects)
    }

    // ---- computations ---------------------------------------------------------------------------

    /// Computes the shares of one admitted request. Returns `false` if none is waiting.
    pub fn work(&mut self, now: Instant) -> bool {
        let Some(work) = self.work.pop_front() else { return false };
        let cx = &mut self.cx;
        cx.now = now;

        let coordinator = &cx.coordinator;
        let chain = work.chain().clone();
        let session = work.session();
        let is_own = work.caller() == Caller::Own;
        let known = |raw: &_| {
            if is_own { coordinator.decoded_commitment(&chain, session, raw) } else { None }
        };

        if work.is_long() {
            let known = work.commitments().filter_map(known).collect();
            let task = Task::shares(work, cx.me, known);
            cx.effects.push(Effect::Compute(Box::new(task)));
            return true;
        }

        let ready = cx.participant.compute(work, known);
        cx.respond_all(ready);
        self.run_actions();
        true
    }

    pub fn has_raw_work(&self) -> bool {
        !self.raw_work.is_empty()
    }

    /// Computes the shares of one admitted raw-bytes request. Returns `false` if none is waiting.
    /// Call it only when there is nothing else to do, because votes have priority over raw bytes.
    pub fn work_raw(&mut self, now: Instant) -> bool {
        let Some(work) = self.raw_work.pop_front() else { return false };
        self.cx.now = now;

        if work.is_long() {
            self.raw_tasks_running = self.raw_tasks_running.saturating_add(1);
            self.cx.effects.push(Effect::Compute(Box::new(Task::raw_shares(work, self.cx.me))));
            return true;
        }

        let ready = work.compute(self.cx.me);
        self.cx.respond_raw(ready);
        self.run_actions();
        true
    }

    /// Generates nonces and decodes commitments in idle time; `false` if there is nothing left to
    /// prepare.
    pub fn idle(&mut self, now: Instant) -> bool {
        self.cx.now = now;
        if self.cx.coordinator.decode_one(now) {
            return true;
        }

        let has_generated = self.nonces.idle(&mut self.cx);
        if has_generated {
            self.run_actions();
        }
        has_generated
    }

    /// Handles the result of a task that ran off the signing thread.
    fn on_task_result(&mut self, result: TaskResult) {
        let cx = &mut self.cx;
        match result {
            TaskResult::Shares { chain, caller, result: response } => {
                let ready = cx.participant.computed(&chain, caller, response);
                cx.respond_all(ready);
            }
            TaskResult::RawShares(ready) => {
                self.raw_tasks_running = self.raw_tasks_running.saturating_sub(1);
                cx.respond_raw(ready);
            }
            TaskResult::Aggregated { chain, result: aggregated } => {
                let (coordinator, event) = cx.coordinating();
                coordinator.on_aggregated(&chain, aggregated, event);
            }
            TaskResult::AggregatedRaw(aggregated) => {
                cx.coordinator.on_raw_aggregated(aggregated, cx.now)
            }
            TaskResult::Packages { chain, session, packages } => {
                let (coordinator, event) = cx.coordinating();
                coordinator.on_packages(&chain, session, packages, event);
            }
            TaskResult::Forwarded { peer, forwarded, verified_vote } => {
                self.requests.on_answer_checked(cx, peer, forwarded, verified_vote);
            }
            TaskResult::WholeKeyVerified { chain, result: signatures } => {
                self.whole_keys.finish_call(cx, &chain, signatures)
            }
        }
    }

    // ---- peers ----------------------------------------------------------------------------------

    fn on_link_up(&mut self, peer: MemberId, link: LinkId, incarnation: Incarnation) {
        // A removed member may still connect, in the moment before its certificate is refused.
        if !self.cx.members.contains(&peer) {
            return;
        }

        // Close the old link first. It may have been dead for a long time, so messages sent over it
        // may be lost.
        if let Some(old) = self.cx.peers.get(&peer).map(|known| known.link) {
            self.on_link_down(peer, old);
        }

        let cx = &mut self.cx;
        cx.peers.insert(peer, Peer::new(link, self.last_distances.remove(&peer)));
        cx.participant.open_pool(Caller::Link(link));

        let (coordinator, event) = cx.coordinating();
        coordinator.link_up(peer, incarnation, event);

        // Even without a record, this tells the peer that it need not ask for them.
        cx.send(peer, Message::KeyStates(Vec::new()));
        self.key_states.announce_all(cx, self.recovery.unserved_watermarks());
        self.recovery.introduce(cx, peer);

        self.nonces.generate_and_send(cx, Caller::Link(link), NONCE_REFILL_COUNT);
        self.nonces.generate_and_send(cx, Caller::Own, NONCE_REFILL_COUNT);
        self.next_ping = cx.now;
    }

    fn on_link_down(&mut self, peer: MemberId, link: LinkId) {
        let cx = &mut self.cx;
        cx.participant.close_pool(Caller::Link(link));
        self.nonces.forget(link);

        if cx.peers.get(&peer).is_none_or(|known| known.link != link) {
            return;
        }

        let distance = cx.peers.remove(&peer).and_then(|old| old.round_trips.settled_distance());
        self.last_distances.extend(distance.map(|distance| (peer, distance)));
        self.placement.on_link_down(peer, cx.now);
        let (coordinator, event) = cx.coordinating();
        coordinator.link_down(peer, event);
        self.requests.link_down(cx, peer);
    }

    /// Applies a membership change. A removed member's ID may be reassigned, so all state about the
    /// changed IDs is dropped.
    fn set_members(&mut self, members: BTreeSet<MemberId>) {
        let changed: BTreeSet<MemberId> =
            self.cx.members.symmetric_difference(&members).copied().collect();
        if changed.is_empty() {
            return;
        }

        for member in &changed {
            if let Some(link) = self.cx.peers.get(member).map(|peer| peer.link) {
                self.on_link_down(*member, link);
            }
        }

        let cx = &mut self.cx;
        cx.incarnations.retain(|member, _| !changed.contains(member));
        cx.participant.forget_incarnations(&changed);
        cx.coordinator.set_members(&members);
        self.recovery.forget(&changed);
        self.last_distances.retain(|member, _| !changed.contains(member));
        cx.members = members;
        cx.effects.push(Effect::ForgetMembers(changed));
    }

    fn on_message(&mut self, peer: MemberId, link: LinkId, message: Message) {
        let cx = &mut self.cx;
        if cx.peers.get(&peer).is_none_or(|known| known.link != link) {
            return;
        }

        match message {
            // The peer is coordinating, and asks this cosigner to take part.
            Message::ShareRequest(_)
            | Message::ApprovalRequest(_)
            | Message::RawShareRequest(_)
            | Message::NeedCommitments(_) => {
                self.on_coordinator_request(Caller::Link(link), peer, message)
            }

            // This cosigner is coordinating, and the peer answers.
            Message::Answer(answer) => {
                let (coordinator, event) = cx.coordinating();
                coordinator.answer(peer, answer, Evidence::default(), event);
            }
            Message::RawAnswer(answer) => {
                let (coordinator, event) = cx.coordinating();
                coordinator.raw_answer(peer, answer, event);
            }
            Message::Commitments(list) => {
                let (coordinator, event) = cx.coordinating();
                coordinator.commitments(peer, list, event);
            }

            // Node requests that are forwarded between cosigners.
            Message::Forward(forward) => self.on_forward(peer, link, forward),
            Message::Forwarded(forwarded) => self.requests.on_answer(cx, peer, forwarded),

            // Status reports, state recovery and pings.
            Message::AskWatermark { chain, key } => {
                let mut report = cx.report(chain, key);
                if report.unserved {
                    report.unable = Some(self.recovery.unserved_reason(&report.chain));
                }
                cx.send_on(link, Message::Watermark(report));
            }
            Message::Watermark(report) => self.on_watermark_report(peer, report),
            Message::AskRecovery(signed) => {
                self.recovery.on_recovery_request(cx, peer, link, signed)
            }
            Message::RecoveryAnswer(answer) => self.recovery.on_recovery_answer(cx, peer, answer),
            Message::Standing(standing) => {
                self.recovery.on_standing(cx, peer, standing);
                self.key_states.converge_all(cx);
            }
            Message::KeyStates(keys) => self.key_states.on_report(cx, peer, keys),
            Message::Superseded(signed) => self.recovery.on_superseded(cx, signed),
            Message::Ping(number) => cx.send_on(link, Message::Pong(number)),
            Message::Pong(number) => self.on_pong(peer, number),
            Message::Placement(report) => self.placement.on_report(cx, peer, report),
        }
    }

    /// Passes a request from a coordinator, which may be the local one, to the participant.
    fn on_coordinator_request(&mut self, caller: Caller, from: MemberId, message: Message) {
        match message {
            Message::ShareRequest(request) => self.on_share_request(caller, request),
            Message::ApprovalRequest(request) => self.on_approval_request(caller, from, request),
            Message::RawShareRequest(request) => self.on_raw_share_request(caller, request),
            Message::NeedCommitments(count) => {
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                self.nonces.generate_and_send(&mut self.cx, caller, count.min(NONCE_REFILL_COUNT));
            }
            _ => {}
        }
    }

    /// Takes a request for signature shares as a participant: applies the double-sign rule, starts
    /// the watermark write, and leaves the computation to [`Self::work`].
    fn on_share_request(&mut self, caller: Caller, request: ShareRequest) {
        let cx = &mut self.cx;
        let chain = request.chain.clone();
        cx.catch_up_for_request(&chain, request.fields.hrs());

        let later_incarnations = cx.later_incarnations(request.signer_incarnations());
        match cx.participant.admit(caller, request, cx.wall) {
            Ok(Admission { write, work }) => {
                if let Some(transition) = write {
                    cx.delays.begin_write(&chain, cx.now);
                    cx.effects.push(Effect::Write { chain, transition });
                }
                self.work.push_back(work);
            }
            Err(refusal) => {
                cx.report_superseded(caller, later_incarnations);
                cx.respond(*refusal);
            }
        }

        self.nonces.top_up_after_request(cx, caller);
    }

    /// Takes a request for raw bytes as a participant. [`Self::work_raw`] computes the shares.
    fn on_raw_share_request(&mut self, caller: Caller, request: RawShareRequest) {
        let cx = &mut self.cx;
        let later_incarnations =
            cx.later_incarnations(request.sets.iter().flat_map(SigningSet::signer_incarnations));

        match cx.participant.admit_raw(
            caller,
            request,
            self.raw_work.len().saturating_add(self.raw_tasks_running),
        ) {
            Ok(work) => self.raw_work.push_back(work),
            Err(refusal) => {
                cx.report_superseded(caller, later_incarnations);
                cx.respond_raw(*refusal);
            }
        }

        self.nonces.top_up_after_request(cx, caller);
    }

    /// Takes a request for an approval of a whole key, or for shares of a BLS signature.
    fn on_approval_request(&mut self, caller: Caller, from: MemberId, request: ApprovalRequest) {
        let cx = &mut self.cx;
        let chain = request.chain.clone();
        cx.catch_up_for_request(&chain, request.fields.hrs());

        let named = request.asked.iter().map(|(&member, &incarnation)| (member, incarnation));
        let later_incarnations = cx.later_incarnations(named);
        cx.report_superseded(caller, later_incarnations);

        let approving = cx.participant.approval(caller, from, request, cx.wall);
        if let Some(transition) = approving.write {
            cx.delays.begin_write(&chain, cx.now);
            cx.effects.push(Effect::Write { chain, transition });
        }
        cx.respond_all(approving.ready);
        self.work.extend(approving.work);
    }

    /// Coordinates a request that a peer has forwarded from its node.
    fn on_forward(&mut self, peer: MemberId, link: LinkId, forward: Forward) {
        let cx = &mut self.cx;
        let Forward { id, chain, fields, extension, deadline_ms, deputy } = forward;
        let refuse = |outcome| Message::Forwarded(Forwarded { id, outcome });

        let coordinates = cx.leader.or(cx.last_leader) == Some(cx.me);
        if !coordinates && !deputy {
            return cx.send_on(link, refuse(Err(Declined::NotLeader(cx.leader))));
        }
        if !cx.keys.contains_key(&chain) {
            let reason = format!("this cosigner is not serving chain {chain}");
            return cx.send_on(link, refuse(Err(Declined::KeyUnavailable(reason))));
        }

        let Some(known) = cx.peers.get_mut(&peer) else { return };
        if known.forwarded >= MAX_FORWARDED_REQUESTS {
            cx.fault(peer, Misbehaviour::TooManyRequests);
            return cx.send_on(
                link,
                refuse(Ok(SignVerdict::NotNow("too many requests are waiting".to_owned()))),
            );
        }
        known.forwarded = known.forwarded.saturating_add(1);

        let time_limit = Duration::from_millis(u64::from(deadline_ms)).min(cx.request_timeout());
        let request = SigningRequest {
            origin: Origin::Peer { link, id },
            fields,
            extension,
            from: Some(peer),
            received: cx.now,
            deadline: cx.now + time_limit,
        };
        cx.coordinate(&chain, request);
    }

    /// Records a peer's watermark report for the status page, and passes it to the coordinator.
    fn on_watermark_report(&mut self, peer: MemberId, report: Report) {
        let cx = &mut self.cx;
        // Record only chains that are served here, because a peer could name any number of others.
        if let Some(known) = cx.peers.get_mut(&peer)
            && cx.keys.contains_key(&report.chain)
        {
            cx.coordinator.record_generations(&report.chain, peer, &report.setups, cx.now);
            known.status.clock_ahead_ms = (report.now.0 > 0).then(|| {
                i64::try_from(report.now.0).unwrap_or(i64::MAX).saturating_sub_unsigned(cx.wall.0)
            });
            known.status.key_ready.insert(report.chain.clone(), report.key_ready);

            if report.unserved {
                known.status.unserved.insert(report.chain.clone());
            } else {
                known.status.unserved.remove(&report.chain);
            }

            if report.is_activated {
                known.status.active_chains.insert(report.chain.clone());
            } else {
                known.status.active_chains.remove(&report.chain);
            }

            match report.unable.clone() {
                Some(reason) => known.status.unable.insert(report.chain.clone(), reason),
                None => known.status.unable.remove(&report.chain),
            };

            match &report.mismatch {
                Some(reason) => {
                    known.status.mismatches.insert(report.chain.clone(), reason.clone())
                }
                None => known.status.mismatches.remove(&report.chain),
            };
            if let Some(fields) = &report.fields {
                known.status.watermarks.insert(report.chain.clone(), fields.hrs());
            }
        }

        let is_leader = cx.leader == Some(cx.me);
        let is_follower = cx.leader.is_some() && !is_leader;
        let (coordinator, event) = cx.coordinating();
        let new_signature = coordinator.report(peer, report, is_follower, event);
        if is_leader && let Some(signature) = new_signature {
            cx.effects.push(Effect::Replicate(signature));
        }
    }

    /// Stops waiting for a peer, as a coordinator and as a signer. If it is reachable from here,
    /// its answer to a ping lets it coordinate again.
    fn on_late_at_relay(&mut self, member: MemberId) {
        let cx = &mut self.cx;
        let Some(peer) = cx.peers.get_mut(&member) else { return };
        if peer.ping.is_none() {
            peer.ping = Some((self.pings, cx.now));
            cx.send(member, Message::Ping(self.pings));
        }
        self.requests.stop_waiting_for(cx, member);
    }

    fn on_pong(&mut self, member: MemberId, number: u64) {
        let now = self.cx.now;
        if let Some(peer) = self.cx.peers.get_mut(&member)
            && let Some((_, sent)) = peer.ping.take_if(|(expected, _)| *expected == number)
        {
            let round_trip = now.saturating_duration_since(sent);
            peer.status.rtt = Some(round_trip);
            peer.round_trips.record(round_trip);
            self.cx.coordinator.record_distance(member, peer.round_trips.distance());
            self.requests.clear_late(member);
        }
    }

    /// Sends nonce commitments to every coordinator, now that this disk is proven to be current
    /// (I8).
    fn start_signing(&mut self) {
        let cx = &mut self.cx;
        self.key_states.announce_all(cx, self.recovery.unserved_watermarks());
        self.nonces.generate_and_send(cx, Caller::Own, NONCE_REFILL_COUNT);
        let peers: Vec<(MemberId, LinkId)> =
            cx.peers.iter().map(|(&member, peer)| (member, peer.link)).collect();
        for (peer, link) in peers {
            self.recovery.introduce(cx, peer);
            self.nonces.generate_and_send(cx, Caller::Link(link), NONCE_REFILL_COUNT);
        }
    }

    /// Installs new share generations for a key. Open sessions keep the generation that they
    /// started with.
    fn set_generations(
        &mut self,
        key: &Arc<ChainKey>,
        others: Vec<Arc<ChainKey>>,
        unsettled: Option<BTreeSet<MemberId>>,
    ) {
        let cx = &mut self.cx;
        if cx.participant.set_generations(key, others, unsettled) {
            cx.coordinator.set_key(Arc::clone(key));
            cx.keys.insert(key.chain.clone(), Arc::clone(key));
            self.key_states.converge(cx, &key.chain);
        } else {
            error!(chain = %key.chain, "rejected the new shares: they belong to a different key, \
                or could sign independently of the current shares");
        }
    }

    /// Replaces every reference to the chain's key, so that its shares are wiped.
    fn drop_shares(&mut self, chain: ChainId) {
        let cx = &mut self.cx;
        if let Some(key) = cx.participant.drop_shares(&chain) {
            cx.coordinator.set_key(Arc::clone(&key));
            cx.keys.insert(chain, key);
        }
    }

    // ---- leadership -----------------------------------------------------------------------------

    fn on_leader_change(&mut self, leader: Option<MemberId>) {
        let cx = &mut self.cx;
        if leader == cx.leader {
            return;
        }

        let old = std::mem::replace(&mut cx.leader, leader);
        cx.last_leader = leader.or(cx.last_leader);
        cx.leader_lost = leader.is_none().then_some(cx.leader_lost.unwrap_or(cx.now));
        self.placement.on_leader_change(cx);

        // The previous leader keeps coordinating until a new one is elected, because requests still
        // go to it first.
        if leader.is_some() || old != Some(cx.me) {
            let (coordinator, event) = cx.coordinating();
            coordinator.on_leadership_change(event);
        }
        if leader == Some(cx.me) {
            let (coordinator, event) = cx.coordinating();
            coordinator.recover(event);
            self.replicate_known_signatures();
        }
    }

    /// Replicates signatures that were made while there was no leader.
    fn replicate_known_signatures(&mut self) {
        let cx = &mut self.cx;
        for (chain, key) in &cx.keys {
            let Some(settled) = cx.coordinator.settled(chain) else { continue };
            let replicated =
                (cx.replica)(chain, &key.id, None).and_then(|settled| settled.hrs().ok());
            if replicated < Some(settled.fields().hrs()) {
                cx.effects.push(Effect::Replicate(verified::settled(key, settled)));
            }
        }
    }

    /// Sends all peers a signature that this cosigner coordinated without being the leader, so that
    /// the next leader can replicate it. The report carries this cosigner's current watermark,
    /// because peers would take anything older for the latest content that it has agreed to.
    fn report_to_all(&mut self, chain: &ChainId) {
        let cx = &mut self.cx;
        let Some(key) = cx.keys.get(chain).map(|key| key.id) else { return };
        let report = cx.report(chain.clone(), key);
        if report.signature.is_none() {
            return;
        }

        for peer in cx.peers.values() {
            let message = Message::Watermark(report.clone());
            cx.effects.push(Effect::Send { link: peer.link, message });
        }
    }

    // ---- time -----------------------------------------------------------------------------------

    pub fn next_timer(&self) -> Instant {
        let timers = [
            self.requests.next_timer(),
            self.cx.coordinator.next_timer(),
            self.whole_keys.next_timer(),
            self.placement.next_timer(),
            Some(self.cx.delays.next_timer()),
        ];
        timers.into_iter().flatten().fold(self.next_ping, Instant::min)
    }

    fn timer(&mut self) {
        self.cx.delays.timer(self.cx.now);

        let (coordinator, event) = self.cx.coordinating();
        coordinator.timer(event);
        self.run_actions();

        self.whole_keys.timer(&mut self.cx);
        self.run_actions();

        self.requests.timer(&mut self.cx);

        if self.cx.now >= self.next_ping {
            self.ping_all();
        } else if self.placement.next_timer().is_some_and(|at| self.cx.now >= at) {
            self.placement.tick(&mut self.cx);
        }
    }

    /// Pings all peers and runs the periodic checks, once a second.
    fn ping_all(&mut self) {
        self.pings = self.pings.wrapping_add(1);
        self.next_ping = self.cx.now + PING_INTERVAL;

        self.cx.faults.log_suppressed(self.cx.now);

        let cx = &mut self.cx;
        self.recovery.ask_again(cx, None);
        self.recovery.stop_waiting_if_due(cx);
        self.key_states.retry_deferred(cx);

        for peer in cx.peers.values_mut() {
            peer.ping = Some((self.pings, cx.now));
            let message = Message::Ping(self.pings);
            cx.effects.push(Effect::Send { link: peer.link, message });

            for (number, key) in cx.keys.values().enumerate() {
                let is_due = reports::is_due(number, cx.keys.len(), self.pings);
                let is_new = !peer.status.key_ready.contains_key(&key.chain);
                // A whole key may fail at any time.
                if is_due || key.is_whole() || is_new {
                    let message = Message::AskWatermark { chain: key.chain.clone(), key: key.id };
                    cx.effects.push(Effect::Send { link: peer.link, message });
                }
            }
        }

        self.placement.tick(cx);
    }

    // ---- actions of the coordinator -------------------------------------------------------------

    /// Carries out the actions of the coordinator until there are none left.
    fn run_actions(&mut self) {
        loop {
            let actions = self.cx.coordinator.take_actions();
            if actions.is_empty() {
                return;
            }
            for action in actions {
                self.run_action(action);
            }
        }
    }

    fn run_action(&mut self, action: Action) {
        let cx = &mut self.cx;
        match action {
            // A request to the local participant needs no link.
            Action::Send { to, message } if to == cx.me => {
                self.on_coordinator_request(Caller::Own, to, message)
            }
            Action::Send { to, message } => cx.send(to, message),
            Action::Effect(effect) => cx.effects.push(effect),
            Action::UseKey { chain, content, approved } => {
                self.whole_keys.sign(cx, chain, content, approved);
            }
            Action::SignRaw { chain, session, allowed } => {
                self.whole_keys.sign_raw(cx, chain, session, allowed);
            }
            Action::Settle(settled) => {
                if cx.leader != Some(cx.me) {
                    self.report_to_all(&settled.chain);
                }
                self.cx.effects.push(Effect::Replicate(settled));
            }
            Action::Blame { member, kind } => cx.fault(member, kind),
            Action::Finish { origin: Origin::Validator(ticket), outcome, trace } => {
                let me = cx.me;
                self.requests.conclude(cx, ticket, outcome, *trace, me);
            }
            Action::Finish { origin: Origin::Peer { link, id }, outcome, .. } => {
                if let Some(peer) = cx.peers.values_mut().find(|peer| peer.link == link) {
                    peer.forwarded = peer.forwarded.saturating_sub(1);
                    cx.send_on(link, Message::Forwarded(Forwarded { id, outcome }));
                }
            }
        }
    }

    // ---- status ---------------------------------------------------------------------------------

    /// This cosigner's statement about a vote that was seen on a chain.
    pub fn testify(&self, chain: &ChainId, claim: &Claim) -> Option<Statement> {
        self.cx.participant.testify(chain, claim)
    }

    /// The state that `/status` shows.
    pub fn snapshot(&self) -> Snapshot {
        let cx = &self.cx;
        let nonces_ready = cx.coordinator.nonces_ready();

        let chain_snapshot = |chain: &ChainId| {
            let snapshot = ChainSnapshot {
                threshold: cx.keys.get(chain).map(|key| key.threshold),
                holders: cx.keys.get(chain).map(|key| key.members.clone()).unwrap_or_default(),
                watermark: cx.participant.record(chain).and_then(Record::hrs),
                ceiling: cx.participant.record(chain).and_then(Record::ceiling),
                record: cx.participant.record(chain).cloned(),
                settled_setup: cx.participant.settled_setup(chain),
                nonces_ready,
                coordinator: cx.assigned(chain).or(cx.leader),
                misplacements: self.placement.misplacements(chain),
                slow_route: cx.routes.get(chain).and_then(|route| route.votes.slow_route),
                mismatch: self.settings_mismatch(chain),
                unable: cx.inability(chain, cx.me),
                stopped: cx.participant.has_stopped(chain),
                key_fault: cx.key_faults.get(chain).map(|(fault, _)| fault.clone()),
            };
            (chain.clone(), snapshot)
        };

        let peer_snapshot = |member: MemberId, peer: &Peer| {
            let inability = |(chain, key): (&ChainId, &Arc<ChainKey>)| {
                if !key.members.contains(&member) {
                    return None;
                }
                Some((chain.clone(), cx.inability(chain, member)?))
            };
            PeerSnapshot {
                unable: cx.keys.iter().filter_map(inability).collect(),
                ..peer.status.clone()
            }
        };

        let recorded = cx.incarnations.iter();
        Snapshot {
            reachable: cx
                .peers
                .iter()
                .map(|(&member, peer)| (member, peer_snapshot(member, peer)))
                .collect(),
            incarnation: cx.participant.incarnation(),
            incarnations: recorded
                .map(|(&member, signed)| (member, signed.incarnation()))
                .collect(),
            recovery: self.recovery.snapshot(cx),
            quorum_shortfall: cx.quorum_shortfall(),
            faults: cx.faults.counts(),
            chains: cx.keys.keys().map(chain_snapshot).collect(),
            unserved: self.recovery.unserved_shares(),
        }
    }

    /// Describes what a node requests that the settings do not allow. The node may be connected to
    /// any cosigner.
    fn settings_mismatch(&self, chain: &ChainId) -> Option<String> {
        let from_peer = || {
            self.cx.peers.iter().find_map(|(member, peer)| {
                let reason = peer.status.mismatches.get(chain)?;
                Some(wire_text::observed_by(reason, *member))
            })
        };
        self.cx.mismatches.current(chain, self.cx.now).cloned().or_else(from_peer)
    }

    /// Chooses the confirmers for [`Self::stop`] while the links to the peers are still up.
    pub fn begin_shutdown(&mut self) {
        self.recovery.begin_shutdown(&self.cx);
    }

    /// Ends the engine. Returns the stop record to write once all other writes have finished, if the
    /// next start would otherwise have to wait for peers that are offline.
    pub fn stop(self) -> Option<PlannedStop> {
        self.recovery.plan_stop(&self.cx)
    }

    /// Whether a write that state recovery needs has failed. This process then never signs, but a
    /// restart may help.
    pub const fn has_failed_to_start(&self) -> bool {
        self.recovery.has_failed_to_start()
    }

    #[cfg(test)]
    pub(crate) const fn keep_open(&mut self, limit: Duration) {
        self.requests.keep_open = limit;
    }

    /// The number of raw-bytes requests that are waiting for the whole key.
    #[cfg(test)]
    pub(crate) fn waiting_raw(&self, chain: &ChainId) -> usize {
        self.whole_keys.waiting_raw(chain)
    }
}
