//! The signing engine's thread: receives events, lets the engine decide, and carries out its
//! effects.
//!
//! The engine does no I/O: it takes inputs and returns effects. This thread connects it to the
//! nodes, the peers and the other threads.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use cosigner_core::privval::SignRequest;
use cosigner_core::types::{ChainId, MemberId};
use cosigner_core::watermark::Transition;
use cosigner_engine::key_state::ProvenKey;
use cosigner_engine::log::{debug, warn};
use cosigner_engine::protocol::LinkId;
use cosigner_engine::signing::{
    Cause, CommandResult, Conclusion, Effect, Engine, Input, RawReply, RawVerdict, SignVerdict,
};
use cosigner_net::node::{Control, Origin};
use cosigner_net::peer::{self, Link, Permit};
use getrandom::SysRng;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep_until;

use crate::clock::wall;
use crate::runtime::compute::Compute;
use crate::runtime::deferred_work::{DeferredWork, IDLE_DELAY};
use crate::runtime::event::{EngineEvent, EngineStatus, KnownIncarnations, Requester, StopReason};
use crate::runtime::incarnation_keeper::{IncarnationKeeper, Task};
use crate::runtime::key_threads::{KeyThread, thread_exited_fault};
use crate::runtime::steps;
use crate::runtime::writers::Writer;

/// Peer messages handled in a row before the sockets are polled again, so that a burst from one
/// peer does not starve the others.
const MAX_BURST: usize = 16;

/// The threads that do the engine's slow work.
pub(crate) struct Threads {
    pub(crate) writers: BTreeMap<ChainId, Writer>,
    pub(crate) keys: BTreeMap<ChainId, KeyThread>,
    pub(crate) compute: Compute,
    /// `None` for a standalone signer.
    pub(crate) incarnations: Option<IncarnationKeeper>,
}

/// The engine, and everything that its effects act on.
pub(crate) struct EngineThread {
    engine: Engine<SysRng>,
    links: HashMap<LinkId, Link>,
    /// The software version that each peer reported when it last connected.
    versions: BTreeMap<MemberId, String>,
    threads: Threads,
    stop_reason: Option<StopReason>,
    raft_generations: watch::Sender<BTreeMap<MemberId, u64>>,
    /// How many messages of each link are on the compute thread (see `input_or_prepare`).
    preparing: HashMap<LinkId, usize>,
    /// The unanswered requests by ticket, each with its arrival time. A ticket is the number by
    /// which the engine names a request in its reply.
    requests: HashMap<u64, (Instant, Requester)>,
    raw_requests: HashMap<u64, oneshot::Sender<RawVerdict>>,
    commands: HashMap<u64, oneshot::Sender<CommandResult>>,
    next_ticket: u64,
    deferred_work: DeferredWork,
    control: Control,
    /// Pending watermark writes. They start after the messages have been queued on their links.
    writes: Vec<(ChainId, Transition)>,
    /// Whether a message was queued since `run_pending_work` last checked.
    has_sent: bool,
}

impl EngineThread {
    pub(crate) fn new(
        engine: Engine<SysRng>,
        threads: Threads,
        deferred_work: DeferredWork,
        control: Control,
    ) -> Self {
        Self {
            engine,
            links: HashMap::new(),
            versions: BTreeMap::new(),
            threads,
            stop_reason: None,
            raft_generations: watch::Sender::default(),
            preparing: HashMap::new(),
            requests: HashMap::new(),
            raw_requests: HashMap::new(),
            commands: HashMap::new(),
            next_ticket: 0,
            deferred_work,
            control,
            writes: Vec::new(),
            has_sent: false,
        }
    }

    pub(crate) fn raft_generations(&self) -> watch::Receiver<BTreeMap<MemberId, u64>> {
        self.raft_generations.subscribe()
    }

    /// Runs until [`EngineEvent::Stop`], then finishes all pending writes. Stops on its own, and
    /// returns the reason, if this process can no longer release shares.
    pub(crate) async fn run(
        mut self,
        mut events: mpsc::UnboundedReceiver<EngineEvent>,
        mut peers: mpsc::UnboundedReceiver<peer::LinkEvent>,
    ) -> Option<StopReason> {
        let mut idle_at = Instant::now() + IDLE_DELAY;
        let mut has_idle_work = true;
        loop {
            // Sleep until the next timer, or until no event has arrived for a moment.
            let mut wake = self.engine.next_timer();
            if has_idle_work || !self.deferred_work.is_empty() {
                wake = wake.min(idle_at);
            }
            if self.engine.has_raw_work() {
                // Raw bytes are signed at once, but after all events that are already queued.
                wake = wake.min(Instant::now());
            }

            // Peer messages come first, because each may complete a signature.
            tokio::select! {
                biased;
                Some(event) = peers.recv() => self.handle_peer_event(event),
                Some(event) = events.recv() => match event {
                    EngineEvent::Stop { may_reboot, stopped } => {
                        self.stop(may_reboot);
                        if stopped.send(()).is_err() {
                            warn!("shutdown did not wait for the signing engine to finish its writes");
                        }
                        return None;
                    }
                    event => self.handle_event(event),
                },
                () = sleep_until(wake.into()) => {
                    let now = Instant::now();
                    if self.engine.next_timer() <= now {
                        self.handle_timer();
                    } else if self.engine.work_raw(now) {
                        self.apply_effects();
                        tokio::task::yield_now().await;
                    } else {
                        has_idle_work = self.use_idle_time(now);
                        // A timer in the past never suspends this task, so yield to the sockets'
                        // tasks.
                        tokio::task::yield_now().await;
                    }
                    self.run_pending_work().await;
                    continue;
                }
            }

            // Messages that arrived together are handled before the slow work that they cause.
            for _ in 0..MAX_BURST {
                match peers.try_recv() {
                    Ok(event) => self.handle_peer_event(event),
                    Err(_) => break,
                }
            }
            self.run_pending_work().await;

            // The engine of a superseded process, or of a failed start, already refuses to sign.
            if let Some(reason) = self.stop_reason.take() {
                self.stop(false);
                return Some(reason);
            }

            // A node may ask again soon, so postpone deferred work unless it is overdue.
            let now = Instant::now();
            idle_at = now + IDLE_DELAY;
            has_idle_work = true;
            if self.deferred_work.is_overdue(now) {
                self.deferred_work.flush();
            }
        }
    }

    /// Sends messages first, then starts the watermark writes, then computes this cosigner's
    /// shares, so that the three overlap.
    async fn run_pending_work(&mut self) {
        loop {
            if std::mem::take(&mut self.has_sent) && !self.writes.is_empty() {
                // Sending only queues a message. Its task must run before this thread starts to
                // compute.
                tokio::task::yield_now().await;
            }

            let writes = std::mem::take(&mut self.writes);
            let has_written = !writes.is_empty();
            for (chain, transition) in writes {
                steps::reached("write begun");
                let writer = self.threads.writers.get(&chain);
                if !writer.is_some_and(|writer| writer.handle.write(transition)) {
                    self.handle_input(Input::WriteFailed { chain });
                }
            }
            if has_written {
                // On a busy machine the writer's thread would otherwise wait until the shares are
                // computed.
                std::thread::yield_now();
            }

            let worked = self.engine.work(Instant::now());
            if worked {
                steps::reached("shares computed");
            }
            self.apply_effects();
            if !worked && self.writes.is_empty() {
                return;
            }
        }
    }

    /// Uses idle time for deferred work and new nonces. Returns `false` if nothing is left to do.
    fn use_idle_time(&mut self, now: Instant) -> bool {
        if !self.deferred_work.is_empty() {
            self.deferred_work.flush();
            return true;
        }
        let more = self.engine.idle(now);
        self.apply_effects();
        more
    }

    fn handle_event(&mut self, event: EngineEvent) {
        match event {
            EngineEvent::Sign(chain, SignRequest { fields, extension }, requester) => {
                steps::reached("asked");
                let ticket = self.issue_ticket();
                self.requests.insert(ticket, (Instant::now(), requester));
                self.input_or_prepare(Input::Ask { ticket, chain, fields, extension }, None);
            }
            EngineEvent::SignRaw(chain, message, reply) => {
                let ticket = self.issue_ticket();
                self.raw_requests.insert(ticket, reply);
                self.handle_input(Input::AskRaw { ticket, chain, message });
            }
            EngineEvent::RouteReport(chain, reply) => {
                // The relay's connection may have ended.
                let _ = reply.send(self.engine.route_report(&chain));
            }
            EngineEvent::Input(input) => self.handle_input(input),
            EngineEvent::Prepared(input, permit) => self.handle_prepared(*input, permit),
            EngineEvent::EngineStatus(reply) => {
                self.deferred_work.flush();
                let snapshot = self.engine.snapshot();
                let request_stats = self.deferred_work.request_stats().clone();
                let versions = self.versions.clone();
                // The caller may have stopped waiting.
                let _ = reply.send(EngineStatus { snapshot, versions, request_stats });
            }
            EngineEvent::Incarnations(peer, reply) => {
                let own = self.engine.own_incarnation();
                let peer = self.engine.peer_incarnation(peer);
                // The call may have timed out.
                let _ = reply.send(KnownIncarnations { own, peer });
            }
            EngineEvent::ProvenKey(chain, reply) => {
                let record = self.engine.proven_record(&chain).cloned();
                let is_signing = self.engine.can_take_part(&chain);
                // The call may have timed out.
                let _ = reply.send(record.map(|record| ProvenKey { record, is_signing }));
            }
            EngineEvent::Testify(chain, claim, reply) => {
                // The inquiry may have ended.
                let _ = reply.send(self.engine.testify(&chain, &claim));
            }
            EngineEvent::Command(chain, command, reply) => {
                let ticket = self.issue_ticket();
                self.commands.insert(ticket, reply);
                self.handle_input(Input::Command { ticket, chain, command });
            }
            EngineEvent::CountHomeChange(counted) => {
                self.send_to_incarnation_keeper(Task::CountChange(counted))
            }
            EngineEvent::BeginShutdown => self.engine.begin_shutdown(),
            EngineEvent::Stop { .. } => {}
        }
    }

    /// Fires the engine's timer. The timer retries requests, so first abandon those for which no
    /// node is waiting.
    fn handle_timer(&mut self) {
        let abandoned =
            self.requests.iter().filter(|(_, (_, requester))| requester.reply.is_closed());
        for ticket in abandoned.map(|(ticket, _)| *ticket).collect::<Vec<u64>>() {
            self.handle_input(Input::Abandoned(ticket));
        }
        self.handle_input(Input::Timer);
    }

    const fn issue_ticket(&mut self) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket = ticket.wrapping_add(1);
        ticket
    }

    fn handle_peer_event(&mut self, event: peer::LinkEvent) {
        match event {
            peer::LinkEvent::Up { link, hello } => {
                let peer = link.peer;
                let id = link.id;
                debug!(member = %peer, "link up");
                self.links.insert(id, link);
                self.versions.insert(peer, hello.software);
                self.handle_input(Input::Up { peer, link: id, incarnation: hello.incarnation });
            }
            peer::LinkEvent::Message { peer, link, message, permit } => {
                let message = *message;
                steps::received(&message);
                self.input_or_prepare(Input::Message { peer, link, message }, Some(permit));
            }
            peer::LinkEvent::Fault { peer, kind } => {
                self.handle_input(Input::Fault { member: peer, kind });
            }
            peer::LinkEvent::UnsupportedRelease { peer } => {
                self.handle_input(Input::UnsupportedRelease(peer))
            }
            peer::LinkEvent::Down { peer, link, reason } => {
                debug!(member = %peer, reason, "link down");
                self.links.remove(&link);
                self.handle_input(Input::Down { peer, link });
            }
        }
    }

    /// Sends an input with a long vote extension to the compute thread, which hashes the extension
    /// before the engine sees it. A later message on the same link may carry only the extension's
    /// digest. It takes the same route, so that it cannot overtake the extension's bytes.
    fn input_or_prepare(&mut self, input: Input, permit: Option<Permit>) {
        let must_keep_order = match &input {
            Input::Message { link, message, .. } => {
                message.names_extension() && self.preparing.contains_key(link)
            }
            _ => false,
        };
        if !must_keep_order && input.long_extension().is_none() {
            self.handle_input(input);
            return drop(permit);
        }

        if let Input::Message { link, .. } = &input {
            let count = self.preparing.entry(*link).or_default();
            *count = count.saturating_add(1);
        }
        self.threads.compute.prepare(Box::new(input), permit);
    }

    fn handle_prepared(&mut self, input: Input, permit: Option<Permit>) {
        if let Input::Message { link, .. } = &input
            && let Some(count) = self.preparing.get_mut(link)
        {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.preparing.remove(link);
            }
        }

        self.handle_input(input);
        drop(permit);
    }

    fn handle_input(&mut self, input: Input) {
        if matches!(input, Input::Written { .. }) {
            steps::reached("written");
        }
        self.engine.handle(input, Instant::now(), wall());
        if self.engine.has_failed_to_start() {
            self.stop_reason = Some(StopReason::NotStarted);
        }
        self.apply_effects();
    }

    fn apply_effects(&mut self) {
        // The results of whole keys that sign on this thread, or whose own thread has exited.
        let mut key_results = Vec::new();

        // The engine has already ordered its effects; none may overtake another.
        for effect in self.engine.take_effects() {
            match effect {
                Effect::Send { link, message } => {
                    steps::sent(&message);
                    self.has_sent = true;
                    if let Some(to) = self.links.get(&link)
                        && let Err(error) = to.send(message)
                    {
                        debug!(why = %error, "not sent");
                    }
                }
                Effect::Write { chain, transition } => self.writes.push((chain, transition)),
                Effect::StoreIncarnation { signed, predecessor, log } => {
                    self.send_to_incarnation_keeper(Task::Store(signed, predecessor, log))
                }
                Effect::BeginIncarnation { number } => {
                    self.send_to_incarnation_keeper(Task::Begin { number })
                }
                Effect::Adopt { incarnations, logs, unconfigured_chains } => self
                    .send_to_incarnation_keeper(Task::Adopt {
                        incarnations,
                        logs,
                        unconfigured_chains,
                    }),
                Effect::Prove => self.send_to_incarnation_keeper(Task::Prove),
                Effect::ForgetMembers(members) => {
                    self.raft_generations.send_if_modified(|known| {
                        known.extract_if(.., |member, _| members.contains(member)).count() > 0
                    });
                    self.send_to_incarnation_keeper(Task::Forget(members));
                }
                Effect::Superseded { own, begun } => {
                    self.send_to_incarnation_keeper(Task::MarkSuperseded);
                    self.stop_reason = Some(StopReason::Superseded { own, begun });
                }
                Effect::RaftGeneration { member, raft_generation } => {
                    self.raft_generations.send_if_modified(|known| {
                        known.insert(member, raft_generation) != Some(raft_generation)
                    });
                }
                Effect::UseKey { chain, approved } => {
                    let key = self.threads.keys.get_mut(&chain);
                    let result =
                        key.map_or(Some(Err(thread_exited_fault())), |key| key.use_key(approved));
                    key_results.extend(result.map(|result| (chain, result)));
                }
                Effect::SignRaw { chain, allowed } => {
                    if !self.threads.keys.get(&chain).is_some_and(|key| key.sign_raw(allowed)) {
                        self.handle_input(Input::KeyUsedRaw {
                            chain,
                            result: Err(thread_exited_fault()),
                        });
                    }
                }
                Effect::Compute(task) => self.threads.compute.run(task),
                Effect::StepDown => self.deferred_work.step_down(None),
                Effect::TransferLeadership(to) => self.deferred_work.step_down(Some(to)),
                Effect::Reply(reply) => self.reply(reply),
                Effect::CommandReply { ticket, result } => {
                    // The caller may have stopped waiting.
                    let _ = self.commands.remove(&ticket).map(|reply| reply.send(result));
                }
                Effect::Count(trace) => self.deferred_work.count(*trace, Instant::now()),
                Effect::RawReply(reply) => self.raw_reply(reply),
                Effect::Replicate(settled) => self.deferred_work.replicate(settled, Instant::now()),
                Effect::Leave { chain, address } => self.control.leave(&chain, &address),
            }
        }

        // Report the results last: the effects that follow from them come after the effects above.
        for (chain, result) in key_results {
            self.handle_input(Input::KeyUsed { chain, result });
        }
    }

    fn raw_reply(&mut self, reply: RawReply) {
        if let Some(reply_sender) = self.raw_requests.remove(&reply.ticket) {
            // The node's connection may have ended.
            let _ = reply_sender.send(reply.verdict.clone());
        }
        self.deferred_work.raw_reply(reply, Instant::now());
    }

    fn reply(&mut self, mut reply: Conclusion) {
        steps::reached("settled");
        if let Some((received, requester)) = self.requests.remove(&reply.ticket) {
            reply.trace.received = received;
            let is_gone = requester.reply.send(reply.verdict.clone()).is_err();
            let Origin { relayed, other_validator } = requester.origin;
            if relayed.is_some_and(|relayed| relayed.is_duplicate(&reply.verdict)) {
                return;
            }

            // The node has its reply. A signature that it cannot use is recorded as a failure.
            let is_signed =
                matches!(reply.verdict, SignVerdict::Signed(_) | SignVerdict::Repeated(_));
            if is_signed && let Some(other) = other_validator {
                let reason = format!("signed, but the vote names validator {other}");
                reply.verdict = SignVerdict::GivenUp(reason);
                reply.cause = Cause::Settings;
            } else if is_signed && is_gone {
                // The engine keeps the signature, and returns it if the node asks again.
                let reason = "signed too late: the node had stopped waiting".to_owned();
                reply.verdict = SignVerdict::NotNow(reason);
            }
        }
        self.deferred_work.reply(reply, Instant::now());
    }

    fn send_to_incarnation_keeper(&mut self, task: Task) {
        if !self.threads.incarnations.as_ref().is_some_and(|incarnations| incarnations.send(task)) {
            self.handle_input(Input::AdoptionFailed);
        }
    }

    fn stop(mut self, may_reboot: bool) {
        self.deferred_work.flush();
        let planned_stop = self.engine.stop().filter(|_| may_reboot);
        let Threads { writers, keys, incarnations, .. } = self.threads;

        // Finish the incarnation keeper first. Until the disk is proven, its storage holds handles to
        // the watermark writers, which cannot end until those are dropped.
        let storage = incarnations.and_then(IncarnationKeeper::finish);
        let last_write = storage.zip(planned_stop);
        for (chain, writer) in writers {
            debug!(%chain, "finishing the watermark's writes");
            writer.finish();
        }
        if let Some((storage, stop)) = last_write {
            storage.record_stop(stop);
        }
        for (chain, key) in keys {
            key.finish(&chain);
        }
    }
}
