//! The coordinator's side of signing, which usually runs on the leader. It orders requests, opens
//! signing sets, aggregates shares and finishes requests.
//!
//! Safety does not depend on the coordinator. Each cosigner's [`Participant`] applies the
//! double-sign rule itself, whatever the coordinator does.
//!
//! A [session] signs one vote or proposal, with any extension. With FROST, it opens a signing set
//! of t cosigners, and a further set when one is late. With a split BLS key or a whole key, it asks
//! all cosigners at once. After each leadership change, the coordinator first collects the peers'
//! watermarks (see [`chain_queue`]).
//!
//! [session]: signing_session::SigningSession

mod approvals;
mod bls;
mod bls_collector;
pub(crate) mod chain_queue;
mod commitments;
pub(crate) mod member_table;
mod open_sets;
mod outcomes;
mod raw;
pub(crate) mod raw_session;
mod refusals;
mod share_sets;
mod signer_cost;
pub(crate) mod signing_session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::approvals::Approved;
use cosigner_core::frost::{NonceCommitment, RawCommitment, SigningPackage};
use cosigner_core::key::ChainKey;
use cosigner_core::participant::{Evidence, Participant};
use cosigner_core::privval::{Extension, Fields, RawAllowed, extension_sign_bytes_len};
use cosigner_core::types::{ChainId, Incarnation, LineLimit, MemberId, UnixMillis};
use cosigner_core::verified::Verified;
use cosigner_core::watermark::{Mark, Record};

use crate::protocol::{
    Answer, AnswerBody, Declined, Failure, LinkId, Message, Misbehaviour, Outcome, Report,
    RequestId, SessionId, SettledSignature, SignVerdict,
};
use crate::signing::KeyFault;
use crate::signing::engine::io::Effect;
use crate::signing::request_trace::RequestTrace;
use crate::signing::verified::Content;
use chain_queue::{ChainQueue, NextStep, WrongSignature};
use member_table::MemberTable;
use raw_session::RawQueue;
use signing_session::{SigningRequest, SigningSession};

/// Requests as many commitments as a cosigner generates at once.
const NEED_COMMITMENTS: Message = Message::NeedCommitments(8);

/// Where a request came from, and so where its answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// A node that is connected to this cosigner. The daemon assigns the number.
    Validator(u64),
    /// A peer that forwarded the request.
    Peer { link: LinkId, id: RequestId },
}

/// An action that the coordinator asks the engine to carry out.
pub(crate) enum Action {
    /// Send a request to a cosigner, which may be the local one.
    Send {
        to: MemberId,
        message: Message,
    },
    /// An effect that the engine passes on unchanged.
    Effect(Effect),
    /// Use the whole key: a quorum has approved it.
    UseKey {
        chain: ChainId,
        content: Content,
        approved: Approved,
    },
    /// Use the whole key for raw bytes, after any votes that wait for it.
    SignRaw {
        chain: ChainId,
        session: SessionId,
        allowed: RawAllowed,
    },
    Finish {
        origin: Origin,
        outcome: Outcome,
        trace: Box<RequestTrace>,
    },
    /// Replicate a new signature.
    Settle(SettledSignature),
    Blame {
        member: MemberId,
        kind: Misbehaviour,
    },
}

/// The coordinator's side of signing, for all chains.
pub struct Coordinator {
    chain_queues: BTreeMap<ChainId, ChainQueue>,
    member_table: MemberTable,
    /// Counts the leadership changes that this cosigner has seen. A term is the period between two.
    term: u64,
    session_base: u64,
    last_session: u64,
    /// When recent sessions sent their requests to each cosigner, for latency samples.
    sent: VecDeque<(SessionId, BTreeMap<MemberId, Instant>)>,
    raw: RawQueue,
    log_limits: BTreeMap<(MemberId, Failure), LineLimit>,
    actions: Vec<Action>,
}

/// The local participant and the time, as the coordinator sees them during one event.
#[derive(Clone, Copy)]
pub(crate) struct EventContext<'a> {
    pub(crate) participant: &'a Participant,
    pub(crate) now: Instant,
    pub(crate) wall: UnixMillis,
}

impl Coordinator {
    /// Creates a coordinator for these chains. `session_base` is random and makes session ids
    /// unique.
    pub fn new(
        me: MemberId,
        incarnation: Incarnation,
        members: &BTreeSet<MemberId>,
        keys: impl IntoIterator<Item = Arc<ChainKey>>,
        session_base: u64,
    ) -> Self {
        let chain_queues =
            keys.into_iter().map(|key| (key.chain.clone(), ChainQueue::new(key))).collect();
        Self {
            chain_queues,
            member_table: MemberTable::new(me, incarnation, members),
            term: 0,
            session_base,
            last_session: 0,
            sent: VecDeque::new(),
            raw: RawQueue::default(),
            log_limits: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    pub(crate) fn set_members(&mut self, members: &BTreeSet<MemberId>) {
        self.member_table.set_members(members);
    }

    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        let mut actions = std::mem::take(&mut self.actions);
        let faults = self.member_table.take_faults().into_iter();
        actions.extend(faults.map(|(member, kind)| Action::Blame { member, kind }));
        actions
    }

    /// Starts a new term after a leadership change, so that peers must report their watermarks
    /// again. Chains with waiting requests ask at once, because earlier reports no longer count.
    pub(crate) fn on_leadership_change(&mut self, event: EventContext<'_>) {
        self.term = self.term.wrapping_add(1);
        let waiting = self.chain_queues.iter().filter(|(_, queue)| !queue.waiting.is_empty());
        let waiting: Vec<ChainId> = waiting.map(|(chain, _)| chain.clone()).collect();
        for chain in waiting {
            self.recover_chain_queue(&chain, event);
        }
    }

    /// Asks all reachable peers for their watermarks of all chains.
    pub(crate) fn recover(&mut self, event: EventContext<'_>) {
        let chains: Vec<ChainId> = self.chain_queues.keys().cloned().collect();
        for chain in chains {
            self.recover_chain_queue(&chain, event);
        }
    }

    fn recover_chain_queue(&mut self, chain: &ChainId, event: EventContext<'_>) {
        let me = self.member_table.me();
        let Some(queue) = self.chain_queues.get_mut(chain) else { return };

        if queue.begin_recovery(self.term, me) {
            let key = queue.key.id;
            for to in queue.key.members.iter().copied().filter(|&member| member != me) {
                if self.member_table.incarnation(to).is_some() {
                    self.actions.push(Action::Send {
                        to,
                        message: Message::AskWatermark { chain: chain.clone(), key },
                    });
                }
            }
            self.resume_waiting(chain, event);
        }
    }

    /// Answers a request from a known signature, rejects it, queues it or starts a session for it.
    pub(crate) fn on_request(
        &mut self,
        chain: &ChainId,
        request: SigningRequest,
        event: EventContext<'_>,
    ) {
        self.recover_chain_queue(chain, event);
        let Some(queue) = self.chain_queues.get_mut(chain) else {
            let trace = RequestTrace::new(chain, &request.fields, request.received);
            let outcome = Ok(SignVerdict::NotNow(format!("no key for chain {chain}")));
            self.finish(request.origin, outcome, trace);
            return;
        };

        // Repeating a signature needs no shares, so it works even if they are stale.
        let is_repeat =
            || request.extension.is_none() && queue.repeat_of(&request.fields).is_some();
        if queue.has_stale_shares() && !is_repeat() {
            let trace = RequestTrace::new(chain, &request.fields, request.received);
            return self.finish(
                request.origin,
                Err(Declined::KeyUnavailable(STALE_SHARE_REASON.to_owned())),
                trace,
            );
        }

        if let Some(denial) = event.participant.above_ceiling(chain, &request.fields) {
            let trace = RequestTrace::new(chain, &request.fields, request.received);
            return self.finish(request.origin, Ok(SignVerdict::Denied(denial)), trace);
        }

        match queue.next_step(request, self.term) {
            NextStep::Nothing => {}
            NextStep::Repeat(request, settled) => {
                self.repeat(chain, &request, &settled, event.now);
            }
            NextStep::Busy(request) => {
                let trace = RequestTrace::new(chain, &request.fields, request.received);
                let outcome = Ok(SignVerdict::NotNow("too many requests are waiting".to_owned()));
                self.finish(request.origin, outcome, trace);
            }
            NextStep::Extend(request, settled) => {
                let fields = settled.fields().clone();
                // Check this cosigner's double-sign rule first, so that a regression costs no
                // cosigner a nonce.
                if let Err(denial) = event.participant.check_rule(chain, &fields, event.wall) {
                    let trace = RequestTrace::new(chain, &request.fields, request.received);
                    return self.finish(request.origin, Ok(SignVerdict::Denied(denial)), trace);
                }
                self.start_session(chain, fields, Some(settled), request, event);
            }
            NextStep::Sign(request) => self.sign(chain, request, event),
        }
    }

    fn sign(&mut self, chain: &ChainId, request: SigningRequest, event: EventContext<'_>) {
        if let Err(denial) = event.participant.check_rule(chain, &request.fields, event.wall) {
            let trace = RequestTrace::new(chain, &request.fields, request.received);
            self.finish(request.origin, Ok(SignVerdict::Denied(denial)), trace);
            return;
        }

        let Some(queue) = self.chain_queues.get(chain) else { return };
        let recorded =
            event.participant.record(chain).and_then(Record::mark).and_then(Mark::fields);
        let fields = queue.fields_to_sign(&request.fields, recorded);
        self.start_session(chain, fields, None, request, event);
    }

    /// Starts a session for `fields`. `vote` is their existing signature, if only the extension is
    /// still to be signed.
    fn start_session(
        &mut self,
        chain: &ChainId,
        fields: Fields,
        vote: Option<Verified>,
        request: SigningRequest,
        event: EventContext<'_>,
    ) {
        let id = self.next_session();
        let Some(queue) = self.chain_queues.get_mut(chain) else { return };

        if let Some(reason) = unsignable(&queue.key, &fields, request.extension.as_ref()) {
            let trace = RequestTrace::new(chain, &request.fields, request.received);
            self.finish(request.origin, Ok(SignVerdict::NotNow(reason)), trace);
            return;
        }

        let mut session = SigningSession::new(id, Arc::clone(&queue.key), fields, vote, request);
        session.excluded.clone_from(&queue.unable_to_serve);
        queue.sessions.push(session);
        self.open_set(chain, id, event.now);
    }

    /// Handles a cosigner's answer. `evidence` accompanies the local participant's answers.
    pub(crate) fn answer(
        &mut self,
        member: MemberId,
        answer: Answer,
        mut evidence: Evidence,
        event: EventContext<'_>,
    ) {
        let Answer { session: id, sets, body } = answer;
        let took = self.take_answer_time(member, id, event.now);
        self.member_table.record_answer(member, &body, took);

        // Ignore answers to ended sessions, and report those that were never asked for.
        let chain = self.chain_queues.iter().find_map(|(chain, queue)| {
            queue.sessions.iter().any(|session| session.id == id).then(|| chain.clone())
        });
        let solicited_chain = chain.filter(|chain| self.was_asked(chain, id, member, &body));
        let Some(chain) = solicited_chain else { return self.on_unsolicited_answer(member, id) };

        if let Some(session) = find_session(&mut self.chain_queues, &chain, id) {
            session.trace_answer(member, body.refusal(), event.now);
        }

        match body {
            AnswerBody::Shares(shares) => {
                let mut culprits = BTreeSet::new();
                let Some(session) = find_session(&mut self.chain_queues, &chain, id) else {
                    return;
                };
                for share in shares {
                    let package = evidence.take_package(share.set);
                    culprits.extend(session.add_share(member, share.set, share.share, package));
                }
                self.blame(&chain, id, &culprits, event);
                self.settle_if_complete(&chain, id, event);
            }
            AnswerBody::BlsShares(shares) => self.on_bls_shares(&chain, id, member, shares),
            AnswerBody::Approval(approval) => {
                self.on_approval(&chain, id, member, approval, evidence.into_approval(), event);
            }
            AnswerBody::Denied(denial) => {
                let Some(session) = find_session(&mut self.chain_queues, &chain, id) else {
                    return;
                };
                session.refusals.insert(member, denial);
                self.on_signer_lost(&chain, id, member, &sets, true, event);
                self.deny_if_refused(&chain, id, member, event);
            }
            AnswerBody::Failed(failure) => {
                self.on_failure(&chain, id, member, &sets, failure, event);
            }
        }
    }

    /// Stops relying on a signer that was late in another role, until it has sent a share.
    pub(crate) fn suspect(&mut self, member: MemberId) {
        self.member_table.suspect(member);
    }

    pub(crate) fn record_distance(&mut self, member: MemberId, distance: Duration) {
        self.member_table.record_distance(member, distance);
    }

    /// How long ago the member was asked in this session. Each request is timed only once.
    fn take_answer_time(
        &mut self,
        member: MemberId,
        id: SessionId,
        now: Instant,
    ) -> Option<Duration> {
        let mut entries = self.sent.iter_mut().rev().filter(|(sent, _)| *sent == id);
        Some(now.saturating_duration_since(entries.find_map(|(_, times)| times.remove(&member))?))
    }

    /// Accepts the packages that a task has computed for signing sets without this cosigner.
    pub(crate) fn on_packages(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        packages: Vec<(u32, SigningPackage)>,
        event: EventContext<'_>,
    ) {
        let Some(session) = find_session(&mut self.chain_queues, chain, id) else { return };
        let mut culprits = BTreeSet::new();
        for (set, package) in packages {
            culprits.extend(session.set_package(set, package));
        }

        self.blame(chain, id, &culprits, event);
        self.settle_if_complete(chain, id, event);
    }

    /// Handles a peer's watermark report. A follower ignores it unless it is collecting reports for
    /// this term. Returns a signature that was not known here, to be replicated.
    pub(crate) fn report(
        &mut self,
        member: MemberId,
        report: Report,
        is_follower: bool,
        event: EventContext<'_>,
    ) -> Option<SettledSignature> {
        let chain = report.chain.clone();
        let queue = self.chain_queues.get_mut(&chain).filter(|queue| queue.key.id == report.key)?;

        let is_recovering = queue.recovery.term == Some(self.term);
        if is_follower && !is_recovering {
            return None;
        }

        let new_signature = match queue.report(member, report, is_recovering) {
            Ok(new_signature) => new_signature,
            Err(WrongSignature) => {
                self.actions.push(Action::Blame { member, kind: Misbehaviour::WrongSignature });
                None
            }
        };

        if is_recovering {
            self.resume_waiting(&chain, event);
        }
        new_signature
    }

    /// Coordinates further requests with another share generation of the same key.
    pub(crate) fn set_key(&mut self, key: Arc<ChainKey>) {
        if let Some(queue) = self.chain_queues.get_mut(&key.chain) {
            queue.key = key;
            queue.other_generation_since.clear();
            for member in std::mem::take(&mut queue.on_other_generation) {
                queue.unable_to_serve.remove(&member);
            }
        }
    }

    /// Whether a peer must coordinate, because too few peers have this cosigner's share generation.
    pub(crate) fn has_stale_shares(&self, chain: &ChainId) -> bool {
        self.chain_queues.get(chain).is_some_and(ChainQueue::has_stale_shares)
    }

    pub(crate) fn learn(&mut self, chain: &ChainId, verified: Verified) {
        if let Some(queue) = self.chain_queues.get_mut(chain) {
            queue.learn(verified);
        }
    }

    pub(crate) fn settled(&self, chain: &ChainId) -> Option<&Verified> {
        self.chain_queues.get(chain)?.settled.as_ref()
    }

    /// Whether the chain's highest known signature answers a request for these fields.
    pub(crate) fn has_signed(&self, chain: &ChainId, fields: &Fields) -> bool {
        self.chain_queues.get(chain).is_some_and(|queue| queue.repeat_of(fields).is_some())
    }

    /// Records the incarnation that a cosigner reports, and whether its disk is current (known not
    /// to be rolled back). This is also called for the local cosigner.
    pub(crate) fn record_standing(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        state_current: bool,
    ) {
        self.member_table.record_standing(member, incarnation, state_current);
    }

    /// Records a member's new incarnation. Its earlier ones are excluded from every signing set.
    pub(crate) fn record_new_incarnation(&mut self, member: MemberId, incarnation: Incarnation) {
        self.member_table.record_new_incarnation(member, incarnation);
    }

    pub(crate) fn link_up(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        event: EventContext<'_>,
    ) {
        self.member_table.up(member, incarnation);

        for (chain, queue) in &mut self.chain_queues {
            queue.unable_to_serve.remove(&member);
            queue.on_other_generation.remove(&member);
            queue.other_generation_since.remove(&member);
            let recovering = queue.recovery.term == Some(self.term);
            if recovering && !queue.recovery.answered.contains(&member) {
                let chain = chain.clone();
                let key = queue.key.id;
                self.actions.push(Action::Send {
                    to: member,
                    message: Message::AskWatermark { chain, key },
                });
            }
        }

        self.retry(event.now);
    }

    pub(crate) fn link_down(&mut self, member: MemberId, event: EventContext<'_>) {
        self.member_table.down(member);

        let sessions = self.chain_queues.values_mut().flat_map(|queue| &mut queue.sessions);
        // A peer forgets the extensions that it received over a link when that link closes.
        for session in sessions {
            session.peers_with_extension.remove(&member);
        }

        for (chain, id) in self.sessions() {
            let waits = find_session(&mut self.chain_queues, &chain, id)
                .is_some_and(|session| session.late().contains(&member));
            if waits {
                self.on_signer_lost(&chain, id, member, &[], false, event);
                if let Some(session) = find_session(&mut self.chain_queues, &chain, id) {
                    session.ask_again_when_back(member);
                }
            }
        }

        self.raw_link_down(member, event.now);
    }

    pub(crate) fn commitments(
        &mut self,
        member: MemberId,
        commitments: Vec<RawCommitment>,
        event: EventContext<'_>,
    ) {
        self.member_table.push_raw(member, commitments);
        self.retry(event.now);
    }

    pub(crate) fn own_commitments(&mut self, commitments: Vec<NonceCommitment>, now: Instant) {
        self.member_table.push_own(commitments);
        self.retry(now);
    }

    /// Decodes one pending commitment in idle time. Returns `false` if there is none.
    pub(crate) fn decode_one(&mut self, now: Instant) -> bool {
        self.member_table.decode_one(now)
    }

    /// The smallest number of commitments that is held for any available cosigner.
    pub(crate) fn nonces_ready(&self) -> usize {
        self.member_table.fewest_commitments()
    }
}

/// Why this request can never be signed here: the settings forbid it, or the key backend would
/// refuse it. Checked before any watermark is written for it.
pub(crate) fn unsignable(
    key: &ChainKey,
    fields: &Fields,
    extension: Option<&Extension>,
) -> Option<String> {
    if let Err(refused) = key.non_rp_allowed(extension) {
        return Some(refused.to_string());
    }

    let extension = extension?;
    let limit = key.message_limit()?;
    let hrs = fields.hrs();
    let bytes = extension.bytes().len();
    let signed = extension_sign_bytes_len(&key.chain, hrs.height, hrs.round, bytes);
    let length = signed.max(extension.total_bytes().saturating_sub(bytes));

    let fault = KeyFault::TooLong { length, limit };
    (length > limit).then(|| format!("the key's backend {fault}"))
}

/// Why a cosigner that missed a reshare cannot coordinate.
const STALE_SHARE_REASON: &str =
    "its share of the key is stale and does not match the other cosigners' shares";

/// The factor by which a delay grows after `retries` retries. It doubles each time, up to a limit.
fn backoff_factor(retries: u32) -> u32 {
    const MAX_DOUBLINGS: u32 = 5;
    2_u32.pow(retries.min(MAX_DOUBLINGS))
}

fn find_session<'a>(
    chain_queues: &'a mut BTreeMap<ChainId, ChainQueue>,
    chain: &ChainId,
    id: SessionId,
) -> Option<&'a mut SigningSession> {
    chain_queues.get_mut(chain)?.sessions.iter_mut().find(|session| session.id == id)
}

/// How long one try at signing a request may take on a local network, forwarding included.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
