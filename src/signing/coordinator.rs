//! The leader's side: orders requests, opens signing sets, aggregates shares and finishes requests.
//!
//! It makes no decision that safety depends on: the rule of each participant decides, whatever the
//! coordinator does.

mod approvals;
mod bls;
pub(crate) mod chain_queue;
mod commitments;
mod first_shares;
pub(crate) mod member_table;
mod open_sets;
mod outcomes;
mod raw;
pub(crate) mod raw_session;
mod refusals;
mod share_sets;
pub(crate) mod signing_session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::backend::{Approved, KeyFault};
use crate::frost::{NonceCommitment, RawCommitment, SigningPackage};
use crate::privval::{Extension, Fields, RawAllowed, extension_sign_bytes_len};
use crate::protocol::{
    Answer, AnswerBody, Declined, Failure, LinkId, Message, Misbehaviour, Outcome, Report,
    RequestId, SessionId, Verdict,
};
use crate::raft::Settled;
use crate::signing::engine::io::Effect;
use crate::signing::request_trace::RequestTrace;
use crate::signing::verified::Content;
use crate::types::{ChainId, Incarnation, LineLimit, MemberId, UnixMillis};
use crate::watermark::{Mark, Record};
use chain_queue::{ChainQueue, NextStep, WrongSignature};
use cosigner_core::key::ChainKey;
use cosigner_core::participant::{Evidence, Participant};
use cosigner_core::verified::Verified;
use member_table::MemberTable;
use raw_session::RawQueue;
use signing_session::{SigningRequest, SigningSession};

/// Asks for as many commitments as a member makes at once.
const NEED_COMMITMENTS: Message = Message::NeedCommitments(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// A validator connected to this node. The composition root assigns the number.
    Validator(u64),
    /// Another member, which forwarded the request.
    Peer { link: LinkId, id: RequestId },
}

/// An action that the coordinator asks the engine to carry out.
pub(crate) enum Action {
    /// Ask a member, perhaps this one.
    Send {
        to: MemberId,
        message: Message,
    },
    /// Nothing that the engine has to look at.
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
    Settle(Settled),
    Blame {
        member: MemberId,
        kind: Misbehaviour,
    },
}

/// The leader's side of signing, for all chains.
pub struct Coordinator {
    chain_queues: BTreeMap<ChainId, ChainQueue>,
    member_table: MemberTable,
    epoch: u64,
    session_base: u64,
    last_session: u64,
    sent: VecDeque<(SessionId, BTreeMap<MemberId, Instant>)>,
    raw: RawQueue,
    log_limits: BTreeMap<(MemberId, Failure), LineLimit>,
    actions: Vec<Action>,
}

/// What the coordinator knows of its surroundings during one event.
#[derive(Clone, Copy)]
pub(crate) struct Present<'a> {
    pub(crate) own: &'a Participant,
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
            epoch: 0,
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

    /// Leadership has changed, so the other members must report their watermarks again. Chains with
    /// waiting requests ask at once, because answers to the earlier question no longer count.
    pub(crate) fn new_epoch(&mut self, present: Present<'_>) {
        self.epoch = self.epoch.wrapping_add(1);
        let waiting = self.chain_queues.iter().filter(|(_, queue)| !queue.waiting.is_empty());
        let waiting: Vec<ChainId> = waiting.map(|(chain, _)| chain.clone()).collect();
        for chain in waiting {
            self.recover_chain_queue(&chain, present);
        }
    }

    /// Asks all reachable members for their watermarks of all chains.
    pub(crate) fn recover(&mut self, present: Present<'_>) {
        let chains: Vec<ChainId> = self.chain_queues.keys().cloned().collect();
        for chain in chains {
            self.recover_chain_queue(&chain, present);
        }
    }

    fn recover_chain_queue(&mut self, chain: &ChainId, present: Present<'_>) {
        let me = self.member_table.me();
        let Some(queue) = self.chain_queues.get_mut(chain) else { return };
        if queue.begin_recovery(self.epoch, me) {
            let key = queue.key.id;
            for to in queue.key.members.iter().copied().filter(|&member| member != me) {
                if self.member_table.incarnation(to).is_some() {
                    self.actions.push(Action::Send {
                        to,
                        message: Message::AskWatermark { chain: chain.clone(), key },
                    });
                }
            }
            self.resume_waiting(chain, present);
        }
    }

    pub(crate) fn take_request(
        &mut self,
        chain: &ChainId,
        request: SigningRequest,
        present: Present<'_>,
    ) {
        self.recover_chain_queue(chain, present);
        let Some(queue) = self.chain_queues.get_mut(chain) else {
            let trace = RequestTrace::of(chain, &request.fields, request.received);
            let outcome = Ok(Verdict::NotNow(format!("no key for chain {chain}")));
            self.finish(request.origin, outcome, trace);
            return;
        };
        // It needs no share to repeat a signature.
        let is_repeat =
            || request.extension.is_none() && queue.repeat_of(&request.fields).is_some();
        if queue.has_former_shares() && !is_repeat() {
            let trace = RequestTrace::of(chain, &request.fields, request.received);
            return self.finish(
                request.origin,
                Err(Declined::KeyUnavailable(FORMER.to_owned())),
                trace,
            );
        }
        if let Some(denial) = present.own.above_ceiling(chain, &request.fields) {
            let trace = RequestTrace::of(chain, &request.fields, request.received);
            return self.finish(request.origin, Ok(Verdict::Denied(denial)), trace);
        }
        match queue.sort(request, self.epoch) {
            NextStep::Nothing => {}
            NextStep::Repeat(request, settled) => {
                self.repeat(chain, &request, &settled, present.now);
            }
            NextStep::Busy(request) => {
                let trace = RequestTrace::of(chain, &request.fields, request.received);
                let outcome = Ok(Verdict::NotNow("too many requests are waiting".to_owned()));
                self.finish(request.origin, outcome, trace);
            }
            NextStep::Extend(request, settled) => {
                let fields = settled.fields().clone();
                // Check this member's own rule first, so that a regression costs no member a nonce.
                if let Err(denial) = present.own.ruling(chain, &fields, present.wall) {
                    let trace = RequestTrace::of(chain, &request.fields, request.received);
                    return self.finish(request.origin, Ok(Verdict::Denied(denial)), trace);
                }
                self.start(chain, fields, Some(settled), request, present);
            }
            NextStep::Sign(request) => self.sign(chain, request, present),
        }
    }

    fn sign(&mut self, chain: &ChainId, request: SigningRequest, present: Present<'_>) {
        if let Err(denial) = present.own.ruling(chain, &request.fields, present.wall) {
            let trace = RequestTrace::of(chain, &request.fields, request.received);
            self.finish(request.origin, Ok(Verdict::Denied(denial)), trace);
            return;
        }
        let Some(queue) = self.chain_queues.get(chain) else { return };
        let recorded = present.own.record(chain).and_then(Record::mark).and_then(Mark::fields);
        let fields = queue.fields_to_sign(&request.fields, recorded);
        self.start(chain, fields, None, request, present);
    }

    fn start(
        &mut self,
        chain: &ChainId,
        fields: Fields,
        vote: Option<Verified>,
        request: SigningRequest,
        present: Present<'_>,
    ) {
        let id = self.next_session();
        let Some(queue) = self.chain_queues.get_mut(chain) else { return };
        if let Some(why) = unsignable(&queue.key, &fields, request.extension.as_ref()) {
            let trace = RequestTrace::of(chain, &request.fields, request.received);
            self.finish(request.origin, Ok(Verdict::NotNow(why)), trace);
            return;
        }
        let mut session = SigningSession::new(id, Arc::clone(&queue.key), fields, vote, request);
        session.excluded.clone_from(&queue.absent);
        queue.sessions.push(session);
        self.open_set(chain, id, present.now);
    }

    /// Takes a member's answer. `evidence` accompanies the answers of this node's own participant.
    pub(crate) fn answer(
        &mut self,
        member: MemberId,
        answer: Answer,
        mut evidence: Evidence,
        present: Present<'_>,
    ) {
        let Answer { session: id, sets, body } = answer;
        self.heard(member);
        self.record_latency(member, id, present.now);
        // Ignore answers to ended sessions, and report those that were never asked for.
        let chain = self.chain_queues.iter().find_map(|(chain, queue)| {
            queue.sessions.iter().any(|session| session.id == id).then(|| chain.clone())
        });
        let asked = chain.filter(|chain| self.was_asked(chain, id, member, &body));
        let Some(chain) = asked else { return self.unasked(member, id) };
        if let Some(session) = find(&mut self.chain_queues, &chain, id) {
            session.trace_answer(member, body.refusal(), present.now);
        }
        match body {
            AnswerBody::Shares(shares) => {
                let mut culprits = BTreeSet::new();
                let Some(session) = find(&mut self.chain_queues, &chain, id) else { return };
                for share in shares {
                    let package = evidence.take_package(share.set);
                    culprits.extend(session.offer(member, share.set, share.share, package));
                }
                self.blame(&chain, id, &culprits, present);
                self.settle_if_complete(&chain, id, present);
            }
            AnswerBody::BlsShares(shares) => self.take_shares(&chain, id, member, shares),
            AnswerBody::Approval(approval) => {
                self.approved(&chain, id, member, approval, evidence.into_approval(), present);
            }
            AnswerBody::Denied(denial) => {
                let Some(session) = find(&mut self.chain_queues, &chain, id) else { return };
                session.refusals.insert(member, denial);
                self.lost(&chain, id, member, &sets, true, present);
                self.deny_if_refused(&chain, id, member, present);
            }
            AnswerBody::Failed(failure) => {
                self.failed(&chain, id, member, &sets, failure, present);
            }
        }
    }

    pub(crate) fn heard(&mut self, member: MemberId) {
        self.member_table.heard(member);
    }

    /// Whether the disk of this node is slow while another member's is not.
    pub(crate) fn has_slow_disk(&self, now: Instant) -> bool {
        self.member_table.has_slow_disk(now)
    }

    fn record_latency(&mut self, member: MemberId, id: SessionId, now: Instant) {
        let sent = self.sent.iter_mut().rev().find(|(sent, _)| *sent == id);
        if let Some(at) = sent.and_then(|(_, times)| times.remove(&member)) {
            self.member_table.sample(member, now.saturating_duration_since(at), now);
        }
    }

    /// Takes packages that were computed beside the engine for signing sets without this member.
    pub(crate) fn prepared(
        &mut self,
        chain: &ChainId,
        id: SessionId,
        packages: Vec<(u32, SigningPackage)>,
        present: Present<'_>,
    ) {
        let Some(session) = find(&mut self.chain_queues, chain, id) else { return };
        let mut culprits = BTreeSet::new();
        for (set, package) in packages {
            culprits.extend(session.prepared(set, package));
        }
        self.blame(chain, id, &culprits, present);
        self.settle_if_complete(chain, id, present);
    }

    /// Takes a member's watermark report. `follows` means that another member leads, which then
    /// knows what was signed. Returns a signature that was not known here, to be replicated.
    pub(crate) fn report(
        &mut self,
        member: MemberId,
        report: Report,
        follows: bool,
        present: Present<'_>,
    ) -> Option<Settled> {
        let chain = report.chain.clone();
        let queue = self.chain_queues.get_mut(&chain).filter(|queue| queue.key.id == report.key)?;
        let is_recovering = queue.recovery.epoch == Some(self.epoch);
        if follows && !is_recovering {
            return None;
        }
        let learnt = match queue.report(member, report, is_recovering) {
            Ok(learnt) => learnt,
            Err(WrongSignature) => {
                self.actions.push(Action::Blame { member, kind: Misbehaviour::WrongSignature });
                None
            }
        };
        if is_recovering {
            self.resume_waiting(&chain, present);
        }
        learnt
    }

    /// Coordinates further requests with other shares of the same key.
    pub(crate) fn set_key(&mut self, key: Arc<ChainKey>) {
        if let Some(queue) = self.chain_queues.get_mut(&key.chain) {
            queue.key = key;
            queue.tell_other_shares.clear();
            for member in std::mem::take(&mut queue.have_other_shares) {
                queue.absent.remove(&member);
            }
        }
    }

    /// Whether another member must coordinate, because too few others have the shares of this one.
    pub(crate) fn has_former_shares(&self, chain: &ChainId) -> bool {
        self.chain_queues.get(chain).is_some_and(ChainQueue::has_former_shares)
    }

    pub(crate) fn learn(&mut self, chain: &ChainId, verified: Verified) {
        if let Some(queue) = self.chain_queues.get_mut(chain) {
            queue.learn(verified);
        }
    }

    pub(crate) fn settled(&self, chain: &ChainId) -> Option<&Verified> {
        self.chain_queues.get(chain)?.settled.as_ref()
    }

    /// Whether the highest signature known of a chain answers a request for these fields.
    pub(crate) fn has_signed(&self, chain: &ChainId, fields: &Fields) -> bool {
        self.chain_queues.get(chain).is_some_and(|queue| queue.repeat_of(fields).is_some())
    }

    /// Takes the incarnation of a member, this one included, and whether its disk is proven, as
    /// that member reports them.
    pub(crate) fn member_present(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        state_current: bool,
    ) {
        self.member_table.present(member, incarnation, state_current);
    }

    /// A member has begun an incarnation. Its earlier ones are left out of every signing set.
    pub(crate) fn member_begun(&mut self, member: MemberId, incarnation: Incarnation) {
        self.member_table.begun(member, incarnation);
    }

    pub(crate) fn link_up(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        present: Present<'_>,
    ) {
        self.member_table.up(member, incarnation);
        for (chain, queue) in &mut self.chain_queues {
            queue.absent.remove(&member);
            queue.have_other_shares.remove(&member);
            queue.tell_other_shares.remove(&member);
            let recovering = queue.recovery.epoch == Some(self.epoch);
            if recovering && !queue.recovery.answered.contains(&member) {
                let (chain, key) = (chain.clone(), queue.key.id);
                self.actions.push(Action::Send {
                    to: member,
                    message: Message::AskWatermark { chain, key },
                });
            }
        }
        self.retry(present.now);
    }

    pub(crate) fn link_down(&mut self, member: MemberId, present: Present<'_>) {
        self.member_table.down(member);
        let sessions = self.chain_queues.values_mut().flat_map(|queue| &mut queue.sessions);
        // The extensions that a link has carried are forgotten with it.
        sessions.for_each(|session| session.carried.retain(|&known| known != member));
        for (chain, id) in self.sessions() {
            let waits = find(&mut self.chain_queues, &chain, id)
                .is_some_and(|session| session.late().contains(&member));
            if waits {
                self.lost(&chain, id, member, &[], false, present);
                if let Some(session) = find(&mut self.chain_queues, &chain, id) {
                    session.ask_again_when_back(member);
                }
            }
        }
        self.raw_link_down(member, present.now);
    }

    pub(crate) fn commitments(
        &mut self,
        member: MemberId,
        commitments: Vec<RawCommitment>,
        present: Present<'_>,
    ) {
        self.member_table.push_raw(member, commitments);
        self.retry(present.now);
    }

    pub(crate) fn own_commitments(&mut self, commitments: Vec<NonceCommitment>, now: Instant) {
        self.member_table.push_own(commitments);
        self.retry(now);
    }

    /// Decodes one waiting commitment in idle time; `false` if none waits.
    pub(crate) fn decode_one(&mut self, now: Instant) -> bool {
        self.member_table.decode_one(now)
    }

    /// The number of commitments held of the reachable member with the fewest.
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
    let (extension, limit, hrs) = (extension?, key.message_limit()?, fields.hrs());
    let bytes = extension.bytes().len();
    let signed = extension_sign_bytes_len(&key.chain, hrs.height, hrs.round, bytes);
    let length = signed.max(extension.total_bytes().saturating_sub(bytes));
    let fault = KeyFault::TooLong { length, limit };
    (length > limit).then(|| format!("the key's backend {fault}"))
}

/// Why a member cannot coordinate whose shares were renewed without it.
const FORMER: &str = "its share of the key is stale and does not match the other cosigners' shares";

fn find<'a>(
    chain_queues: &'a mut BTreeMap<ChainId, ChainQueue>,
    chain: &ChainId,
    id: SessionId,
) -> Option<&'a mut SigningSession> {
    chain_queues.get_mut(chain)?.sessions.iter_mut().find(|session| session.id == id)
}

/// How long one try at signing a request may take, forwarding included.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
