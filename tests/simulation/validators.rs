//! Simulated CometBFT nodes (`Validator` here), which send requests while random faults are
//! injected. Most requests follow the order of consensus. The others repeat, go back, skip ahead or
//! conflict, as those of a faulty node or of several nodes with the same key would.
//!
//! This module also checks the cosigners' replies to all requests of the simulation.

use std::collections::BTreeMap;

use cosigner::privval::{BlockId, Extension, Fields, Proposal, RawMessage, Vote, VoteKind};
use cosigner::relay::LinkId;
use cosigner::types::{Height, MemberId, Round, Timestamp};
use cosigner_engine::signing::{Conclusion, Input, RawReply, RawVerdict, SignVerdict};

use super::keys::chain;
use super::node::SocketId;
use super::plan::{FaultKind, MS, Micros, Plan};
use super::random::Rng;
use super::world::{Pid, Process, QueuedEvent, World};

/// How long a node waits for a response before it sends its next request.
const RESPONSE_TIMEOUT: Micros = 1300 * MS;

/// Why a request was sent.
#[derive(Clone, Debug)]
pub enum Purpose {
    Validator {
        validator: usize,
        turn: u64,
    },
    /// A request of the liveness check. The fields are those of `QueuedEvent::FreshVote`.
    FreshVote {
        seat: usize,
        since: Micros,
        first_asked_at: Micros,
    },
    /// A vote of the node phase that a relay has passed on.
    Relay {
        link: LinkId,
    },
    /// A vote of the node phase.
    Node {
        socket: SocketId,
    },
    /// Nothing waits for the response.
    Noise,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub pid: Pid,
    pub fields: Fields,
    pub extension: Option<Extension>,
    pub purpose: Purpose,
}

struct Validator {
    seat: usize,
    height: i64,
    round: i32,
    /// 0 proposal, 1 prevote, 2 precommit.
    step: u8,
    /// Counts requests, so that outdated timeouts and responses can be ignored.
    turn: u64,
    last: Option<Fields>,
}

pub struct Validators {
    all: Vec<Validator>,
    pub requests: BTreeMap<u64, Request>,
    pub raw: BTreeMap<u64, Vec<u8>>,
    pub next_ticket: u64,
    /// The leader according to the simulated Raft.
    pub leader: Option<MemberId>,
    /// The highest height that the chain has reached.
    pub highest: i64,
    /// When a cosigner last started. The liveness deadline counts from then at the earliest.
    pub last_start: Micros,
    /// Liveness checks whose process died before it answered, as `(seat, since, first_asked_at)`.
    pub unanswered: Vec<(usize, Micros, Micros)>,
}

impl Validators {
    /// Moves a dead process's pending liveness checks to `unanswered`, to be retried.
    pub fn requeue_fresh_votes(&mut self, pid: Pid) {
        self.requests.retain(|_, request| match request.purpose {
            Purpose::FreshVote { seat, since, first_asked_at } if request.pid == pid => {
                self.unanswered.push((seat, since, first_asked_at));
                false
            }
            _ => true,
        });
    }

    pub fn new(plan: &Plan, rng: &mut Rng) -> Self {
        let validator = |_| Validator {
            seat: usize::try_from(rng.below(plan.key_setup.n().into())).unwrap(),
            height: 5,
            round: 0,
            step: 1,
            turn: 0,
            last: None,
        };
        let all = (0..plan.validators).map(validator).collect();
        let leader = MemberId::new(1 + plan.seed % u64::from(plan.key_setup.n())).ok();
        Self {
            all,
            requests: BTreeMap::new(),
            raw: BTreeMap::new(),
            next_ticket: 1,
            leader,
            highest: 5,
            last_start: 0,
            unanswered: Vec::new(),
        }
    }
}

/// `block` 0 is nil.
fn block_id(block: u8) -> Option<BlockId> {
    let hash = Some([block; 32]);
    (block != 0).then_some(BlockId { hash, parts_total: 1, parts_hash: hash })
}

/// Builds a proposal (`step` 0), a prevote (1) or a precommit (2). `block` 0 is nil, and `time` is
/// the seconds and nanoseconds into the run.
pub fn fields(height: Height, round: Round, step: u8, block: u8, time: (i64, i32)) -> Fields {
    let timestamp = Timestamp::new(1_700_000_000 + time.0, time.1).unwrap();
    let block_id = block_id(block);
    let vote =
        |kind| Fields::Vote(Vote { kind, height, round, block_id: block_id.clone(), timestamp });
    match step {
        0 => Fields::Proposal(Proposal {
            height,
            round,
            pol_round: -1,
            block_id: block_id.clone(),
            timestamp,
        }),
        1 => vote(VoteKind::Prevote),
        _ => vote(VoteKind::Precommit),
    }
}

pub fn prevote(height: Height, block: u8, seconds: i64) -> Fields {
    fields(height, Round::new(0).unwrap(), 1, block, (seconds, 0))
}

impl World {
    /// The current time as a node would put it in a request, in seconds and nanoseconds.
    pub fn request_time(&mut self) -> (i64, i32) {
        let nanos = self.now * 1000 + self.rng.below(1000);
        let seconds = nanos / 1_000_000_000;
        let rest = nanos % 1_000_000_000;
        (i64::try_from(seconds).unwrap(), i32::try_from(rest).unwrap())
    }

    /// Sends the node's next request, unless `turn` is outdated.
    pub fn take_turn(&mut self, validator: usize, turn: u64) {
        if self.faults_ended || self.validators.all[validator].turn != turn {
            return;
        }

        self.validators.all[validator].turn += 1;
        let turn = turn + 1;
        if self.rng.per_mille(self.plan.rates.raw) {
            self.ask_raw(validator);
        }

        let fields = self.choose_request(validator);
        let has_extension =
            fields.may_carry_extension() && self.rng.per_mille(self.plan.rates.extension);
        let extension = has_extension.then(|| {
            let length = if self.rng.per_mille(50) { 5000 } else { self.rng.below(60) };
            let byte = u8::try_from(self.rng.below(3)).unwrap();
            Extension::new(vec![byte; usize::try_from(length).unwrap()])
        });
        self.validators.all[validator].last = Some(fields.clone());

        if self.rng.per_mille(100) {
            self.validators.all[validator].seat = self.random_seat();
        }
        self.after(RESPONSE_TIMEOUT, QueuedEvent::ValidatorTurn { validator, turn });

        if self.rng.per_mille(50) {
            // Send the request to all cosigners at once.
            for seat in 0..self.seats.len() {
                if let Some(pid) = self.serving(seat) {
                    self.ask(pid, fields.clone(), None, Purpose::Noise);
                }
            }
        }

        let seat = self.validators.all[validator].seat;
        match self.serving(seat) {
            Some(pid) => self.ask(pid, fields, extension, Purpose::Validator { validator, turn }),
            None => {
                self.validators.all[validator].seat = self.random_seat();
                self.after(50 * MS, QueuedEvent::ValidatorTurn { validator, turn });
            }
        }
    }

    /// The process at a seat, if it signs for the chain.
    pub fn serving(&self, seat: usize) -> Option<Pid> {
        self.seats[seat].process.filter(|pid| self.processes[pid].has_chain_loaded)
    }

    fn random_seat(&mut self) -> usize {
        usize::try_from(self.rng.below(self.seats.len() as u64)).unwrap()
    }

    /// Picks the node's next step, or sometimes a request that an honest node would not send.
    fn choose_request(&mut self, validator: usize) -> Fields {
        let time = self.request_time();
        let draw = self.rng.below(1000);
        let conflict = self.rng.per_mille(self.plan.rates.conflict);
        let own = &self.validators.all[validator];
        let mut height = own.height;
        let mut round = own.round;
        let mut step = own.step;

        // Repeat the last request: 10 % of the time with a new timestamp, and 5 % unchanged.
        if let Some(last) = own.last.clone() {
            match draw {
                0..=99 => {
                    return last
                        .with_timestamp(Timestamp::new(1_700_000_000 + time.0, time.1).unwrap());
                }
                100..=149 => return last,
                _ => {}
            }
        }

        match draw {
            150..=179 => height -= i64::try_from(self.rng.below(4)).unwrap(),
            180..=199 => height += i64::try_from(self.rng.below(6)).unwrap(),
            200..=229 => round += i32::try_from(self.rng.below(3)).unwrap(),
            230..=249 => step = u8::try_from(self.rng.below(3)).unwrap(),
            // No chain jumps this far, so it is denied unless it is the first signature.
            250..=253 if self.all_have_watermarks() => height += 30_000,
            _ => {}
        }

        let height = Height::new(height.max(1)).unwrap();
        // The block that all honest nodes agree on.
        let mut block = u8::try_from(1 + height.get() % 2).unwrap();
        if conflict {
            block = u8::try_from(self.rng.below(3)).unwrap();
        }
        fields(height, Round::new(round).unwrap(), step, block, time)
    }

    /// Whether every member has a watermark and cannot lose it. Without one, it accepts any height.
    fn all_have_watermarks(&self) -> bool {
        let faults = [FaultKind::RollBack, FaultKind::Clone, FaultKind::Damage];
        let has_record = |process: &Process| process.disk.durable(chain()).is_some();
        self.processes.len() == self.seats.len()
            && self.processes.values().all(has_record)
            && !faults.iter().any(|&fault| self.has_fault(fault))
    }

    pub fn ask(
        &mut self,
        pid: Pid,
        fields: Fields,
        extension: Option<Extension>,
        purpose: Purpose,
    ) {
        let ticket = self.validators.next_ticket;
        self.validators.next_ticket += 1;
        self.stats.requests += 1;

        self.trace.log(self.now, pid, || {
            let block = fields.block_id().and_then(|block| block.hash).map_or(0, |hash| hash[0]);
            format!("is asked ({ticket}) for {} {} block {block}", fields.kind(), fields.hrs())
        });

        let request =
            Request { pid, fields: fields.clone(), extension: extension.clone(), purpose };
        self.validators.requests.insert(ticket, request);
        let chain = chain().clone();
        self.input(pid, Input::Ask { ticket, chain, fields, extension });
    }

    fn ask_raw(&mut self, validator: usize) {
        let Some(pid) = self.serving(self.validators.all[validator].seat) else { return };
        let ticket = self.validators.next_ticket;
        self.validators.next_ticket += 1;

        let bytes = vec![0xff; 20 + usize::try_from(self.rng.below(20)).unwrap()];
        self.validators.raw.insert(ticket, bytes.clone());
        let chain = chain().clone();
        let message = RawMessage::Plain(bytes);
        self.input(pid, Input::AskRaw { ticket, chain, message });
    }

    pub fn handle_reply(&mut self, pid: Pid, reply: &Conclusion) {
        let Some(request) = self.validators.requests.remove(&reply.ticket) else {
            return self.report_violation("each request is answered once", None);
        };

        self.trace.log(self.now, pid, || {
            format!(
                "answers ({}) {} {}",
                reply.ticket,
                reply.verdict.name(),
                match &reply.verdict {
                    SignVerdict::Denied(reason) => reason.to_string(),
                    SignVerdict::NotNow(reason) | SignVerdict::GivenUp(reason) => reason.clone(),
                    SignVerdict::Signed(_) | SignVerdict::Repeated(_) =>
                        request.fields.hrs().to_string(),
                }
            )
        });

        if let SignVerdict::Signed(signed) | SignVerdict::Repeated(signed) = &reply.verdict {
            self.check_signed(&request, signed);
        }

        match &reply.verdict {
            SignVerdict::Signed(_) => {
                self.stats.signed += 1;
                self.stats.deputies += u64::from(reply.deputy);
                self.stats.hedged += u64::from(reply.trace.sets > 1);
            }
            SignVerdict::Repeated(_) => self.stats.repeated += 1,
            SignVerdict::Denied(_) => self.stats.denied += 1,
            SignVerdict::NotNow(_) | SignVerdict::GivenUp(_) => self.stats.failed += 1,
        }

        match request.purpose {
            Purpose::Noise => {}
            Purpose::Relay { link } => self.answer_relay(link, reply.ticket, &reply.verdict),
            Purpose::Node { socket } => self.answer_node(socket, reply.ticket, &reply.verdict),
            Purpose::Validator { validator, turn } => {
                self.advance_validator(validator, turn, &request.fields, &reply.verdict);
            }
            Purpose::FreshVote { seat, since, first_asked_at } => match &reply.verdict {
                SignVerdict::Signed(_) | SignVerdict::Repeated(_) => {
                    self.stats.slowest_fresh = self
                        .stats
                        .slowest_fresh
                        .max(self.now - since.max(self.validators.last_start).min(self.now));
                    self.check_next_seat();
                }
                // A denial means that a request from before the end of the faults arrived first, so
                // this vote was not fresh.
                SignVerdict::Denied(_) | SignVerdict::NotNow(_) | SignVerdict::GivenUp(_) => {
                    self.after(100 * MS, QueuedEvent::FreshVote { seat, since, first_asked_at });
                }
            },
        }
    }

    fn advance_validator(
        &mut self,
        validator: usize,
        turn: u64,
        fields: &Fields,
        verdict: &SignVerdict,
    ) {
        let draw = self.rng.below(1000);
        let own = &mut self.validators.all[validator];
        if own.turn != turn {
            return;
        }

        let mut wait = self.rng.below(2 * self.plan.pace);
        match verdict {
            // The cosigner closes the connection, so the node retries with any of them.
            SignVerdict::NotNow(_) => {
                wait = 100 * MS;
                self.validators.all[validator].seat = self.random_seat();
            }
            SignVerdict::GivenUp(_) => wait += 100 * MS,
            SignVerdict::Denied(_) | SignVerdict::Signed(_) | SignVerdict::Repeated(_) => {
                let height = fields.hrs().height.get();
                // Do not follow the deliberate jump of `choose_request`.
                if height < own.height + 100 {
                    own.height = own.height.max(height);
                }
                // Usually go to the next step or height, and sometimes to a new round.
                match (own.step, draw) {
                    (0 | 1, 50..) => own.step += 1,
                    (_, 0..100) => (own.round, own.step) = (own.round + 1, 0),
                    _ => {
                        (own.height, own.round, own.step) =
                            (own.height + 1, 0, u8::from(draw < 700))
                    }
                }
                self.validators.highest =
                    self.validators.highest.max(self.validators.all[validator].height);
            }
        }

        self.after(wait, QueuedEvent::ValidatorTurn { validator, turn });
    }

    pub fn handle_raw_reply(&mut self, reply: &RawReply) {
        let Some(bytes) = self.validators.raw.remove(&reply.ticket) else { return };
        if let RawVerdict::Signed(signature) = &reply.verdict {
            self.stats.raw += 1;
            if !self.initial_key.key.verifier.accepts(&bytes, signature) {
                self.report_violation("a signature of raw bytes verifies (I5)", None);
            }
        }
    }
}
