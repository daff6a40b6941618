//! A malicious member: a simulated process that runs the real engine, but whose outgoing messages
//! are randomly corrupted or dropped.
//!
//! If 2t > n + 1, any two signing sets share at least two members, so one of them is honest. Such a
//! cluster must also withstand a member that equivocates: it ignores its watermark, requests
//! conflicting blocks and injects messages. It also forges incarnations.

use std::collections::{BTreeMap, BTreeSet};

use cosigner::frost::{HedgeSecret, RawCommitment, RawShare, commit};
use cosigner::privval::Fields;
use cosigner::types::{Algorithm, Height, Incarnation, MemberId, Round, Signature, Timestamp};
use cosigner::watermark::{Denial, Mark};
use cosigner_engine::protocol::{
    Answer, AnswerBody, ApprovalRequest, Declined, Failure, Forward, Forwarded, KnownWatermark,
    Message, Part, PeerKnowledge, RecoveryAnswer, RecoveryBody, Report, RequestId, SessionId,
    SetShare, ShareRequest, SignVerdict, Signed, SignedIncarnation, Signer, SigningSet, Standing,
};

use super::keys::{chain, identity};
use super::plan::{ByzantineMode, Plan};
use super::random::Rng;
use super::validators::fields;
use super::world::World;

/// The limit on remembered messages, and on remembered commitments per peer.
const MAX_REMEMBERED: usize = 64;

// Arbitrary timestamps for forged votes, as seconds and nanoseconds into the run.
const FORGED_TIME: (i64, i32) = (7, 0);
const CONFLICTING_TIME: (i64, i32) = (9, 0);

/// The state of the malicious member, if the schedule has one.
pub struct Adversary {
    malicious: Option<(MemberId, ByzantineMode)>,
    /// The probability that an outgoing message is corrupted.
    tamper_per_mille: u64,
    /// The commitments that it has received from each peer.
    commitments: BTreeMap<MemberId, Vec<RawCommitment>>,
    incarnations: BTreeMap<MemberId, Incarnation>,
    /// Whether it has forged a later incarnation of itself. Peers that accepted the forgery no
    /// longer ask it for shares.
    pub has_superseded_itself: bool,
    received: Vec<Message>,
    is_disabled: bool,
}

impl Adversary {
    pub fn new(plan: &Plan, rng: &mut Rng) -> Self {
        Self {
            malicious: plan.malicious,
            tamper_per_mille: rng.between(20, 500),
            commitments: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            has_superseded_itself: false,
            received: Vec::new(),
            is_disabled: false,
        }
    }

    pub fn active_member(&self) -> Option<MemberId> {
        self.malicious.map(|(member, _)| member).filter(|_| !self.is_disabled)
    }

    /// Makes the member behave honestly from now on.
    pub fn disable(&mut self) {
        self.is_disabled = true;
    }

    fn is_equivocating(&self) -> bool {
        matches!(self.malicious, Some((_, ByzantineMode::Equivocating)))
    }

    /// Remembers a message that the malicious member received, for later misuse.
    pub fn learn(&mut self, member: MemberId, from: MemberId, message: &Message) {
        if self.active_member() != Some(member) {
            return;
        }

        match message {
            Message::Commitments(list) => {
                let known = self.commitments.entry(from).or_default();
                known.extend(list);
                let excess = known.len().saturating_sub(MAX_REMEMBERED);
                known.drain(..excess);
            }
            Message::Standing(standing) => {
                self.incarnations.insert(from, standing.incarnation);
            }
            Message::ShareRequest(_) | Message::Answer(_) | Message::RecoveryAnswer(_)
                if self.received.len() < MAX_REMEMBERED =>
            {
                self.received.push(message.clone());
            }
            _ => {}
        }
    }
}

impl World {
    /// Randomly passes on, corrupts or drops a message from the malicious member.
    pub fn tamper(&mut self, conn: usize, side: usize, message: Message) -> Option<Message> {
        if !self.rng.per_mille(self.adversary.tamper_per_mille) {
            return Some(message);
        }

        self.stats.tampered += 1;
        if self.rng.per_mille(100) {
            return None;
        }

        let from = self.conns[conn].ends[side].pid;
        self.trace
            .log(self.now, from, || format!("corrupts: {}", super::trace::summarize(&message)));
        Some(match message {
            Message::Answer(answer) => Message::Answer(self.corrupt_answer(answer)),
            Message::Commitments(list) => Message::Commitments(self.corrupt_commitments(list)),
            Message::RecoveryAnswer(answer) => {
                Message::RecoveryAnswer(self.corrupt_recovery_answer(answer))
            }
            Message::Watermark(report) => Message::Watermark(self.corrupt_report(report)),
            Message::Forwarded(forwarded) => Message::Forwarded(self.corrupt_forwarded(forwarded)),
            Message::ShareRequest(request) => {
                Message::ShareRequest(self.corrupt_share_request(request))
            }
            Message::Standing(standing) => {
                // A status announcement: forge the incarnation, and whether the disk is current.
                let number = standing.incarnation.number + self.rng.below(3) - self.rng.below(2);
                let incarnation = self.rng.incarnation(number);
                self.adversary.has_superseded_itself |= incarnation > standing.incarnation;
                Message::Standing(Standing {
                    incarnation,
                    state_current: self.rng.per_mille(700),
                    ..standing
                })
            }
            Message::Forward(forward) => {
                // `deputy` asks the receiver to coordinate the request even if it is not leader.
                let deputy = !forward.deputy;
                Message::Forward(Forward { deputy, ..forward })
            }
            other => other,
        })
    }

    fn corrupt_answer(&mut self, answer: Answer) -> Answer {
        let body = match (answer.body, self.rng.below(5)) {
            (AnswerBody::Shares(mut shares), 0..=2) => {
                for share in &mut shares {
                    // Either a scalar below the group order, or arbitrary bytes.
                    let mut bytes: [u8; 32] = self.rng.bytes();
                    bytes[31] &= if self.rng.per_mille(700) { 0x0f } else { 0xff };
                    share.share = RawShare(bytes);
                }
                AnswerBody::Shares(shares)
            }
            (AnswerBody::Shares(shares), 3) => {
                let other = |share: SetShare| SetShare { set: share.set + 1, ..share };
                let shares = shares.into_iter().map(other).collect();
                AnswerBody::Shares(shares)
            }
            (AnswerBody::BlsShares(mut shares), draw @ 0..=3) => {
                for share in &mut shares {
                    // Either arbitrary bytes, or the negated point.
                    match draw {
                        0 => share.0 = self.rng.bytes(),
                        _ => share.0[0] ^= 0x20,
                    }
                }
                AnswerBody::BlsShares(shares)
            }
            (AnswerBody::Denied(_), _) => AnswerBody::Failed(Failure::UnknownNonce),
            _ => {
                let [asked, recorded] = [5, 6].map(|height| Height::new(height).unwrap());
                match self.rng.below(3) {
                    0 => AnswerBody::Denied(Denial::HeightRegression { asked, recorded }),
                    1 => AnswerBody::Failed(Failure::SupersededSigner),
                    _ => AnswerBody::Failed(Failure::Busy),
                }
            }
        };
        Answer { body, ..answer }
    }

    fn corrupt_commitments(&mut self, mut list: Vec<RawCommitment>) -> Vec<RawCommitment> {
        match self.rng.below(3) {
            0 => {
                list.iter_mut().for_each(|commitment| *commitment = RawCommitment(self.rng.bytes()))
            }
            1 => {
                let foreign = self.adversary.commitments.values().flatten().copied();
                list = foreign.take(list.len()).collect();
            }
            _ => list = list.iter().chain(&list).copied().collect(),
        }
        list
    }

    fn random_mark(&mut self) -> Mark {
        let height = self.validators.highest + i64::try_from(self.rng.below(12)).unwrap() - 6;
        let step = self.rng.below(3);
        let block = self.rng.below(3);
        let fields = self.forged_fields(height, step, block);
        if self.rng.per_mille(300) {
            Mark::bytes_unknown(fields.hrs())
        } else {
            Mark::signed(fields)
        }
    }

    fn forged_fields(&mut self, height: i64, step: u64, block: u64) -> Fields {
        let height = Height::new(height.max(1)).unwrap();
        let step = u8::try_from(step).unwrap();
        let block = u8::try_from(block).unwrap();
        fields(height, Round::new(0).unwrap(), step, block, FORGED_TIME)
    }

    fn corrupt_recovery_answer(&mut self, answer: RecoveryAnswer) -> RecoveryAnswer {
        let body = match answer.body {
            RecoveryBody::Refused(signed_incarnation) => RecoveryBody::Refused(signed_incarnation),
            RecoveryBody::Given(PeerKnowledge {
                incarnation,
                watermarks,
                incarnations,
                signers,
                replaced,
                logs,
                ..
            }) => {
                let draw = self.rng.below(4);
                let corrupt = |world: &mut Self, known: KnownWatermark| {
                    let mark = if draw == 0 { None } else { Some(world.random_mark()) };
                    KnownWatermark { mark, ..known }
                };
                let watermarks = watermarks.into_iter().map(|known| corrupt(self, known)).collect();
                let incarnation = match self.rng.below(3) {
                    0 => self.rng.incarnation(incarnation.number + 1),
                    1 => self.rng.incarnation(0),
                    _ => incarnation,
                };
                let incarnations = if self.rng.per_mille(300) { Vec::new() } else { incarnations };
                RecoveryBody::Given(PeerKnowledge {
                    incarnation,
                    watermarks,
                    incarnations,
                    signers,
                    replaced,
                    predecessor: None,
                    logs,
                })
            }
        };
        RecoveryAnswer { body, ..answer }
    }

    fn corrupt_report(&mut self, report: Report) -> Report {
        let mark = self.random_mark();
        let signature = Some(self.invalid_signature());
        Report { fields: mark.fields().cloned(), signature, ..report }
    }

    fn invalid_signature(&mut self) -> Signature {
        if self.initial_key.key.is_split_bls() {
            Signature::new(Algorithm::Bls12381, self.rng.bytes::<96>())
        } else {
            Signature::new(Algorithm::Ed25519, self.rng.bytes::<64>())
        }
    }

    fn corrupt_forwarded(&mut self, forwarded: Forwarded) -> Forwarded {
        let outcome = match forwarded.outcome {
            Ok(SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) => {
                let signed = match self.rng.below(3) {
                    0 => Signed { signature: self.invalid_signature(), ..signed },
                    1 => Signed { timestamp: Timestamp::new(1, 1).unwrap(), ..signed },
                    _ => Signed { extension_signature: None, ..signed },
                };
                Ok(SignVerdict::Signed(signed))
            }
            Ok(SignVerdict::NotNow(_)) => Err(Declined::NotLeader(None)),
            other => other,
        };
        Forwarded { outcome, ..forwarded }
    }

    fn corrupt_share_request(&mut self, mut request: ShareRequest) -> ShareRequest {
        if self.adversary.is_equivocating() && self.rng.per_mille(700) {
            // Send different content to each peer.
            let hrs = request.fields.hrs();
            let block = self.rng.below(3);
            let step = hrs.step.number();
            let block = u8::try_from(block).unwrap();
            request.fields = fields(hrs.height, hrs.round, step - 1, block, CONFLICTING_TIME);
            return request;
        }
        for signer in request.sets.iter_mut().flat_map(|set| set.signers.values_mut()) {
            if self.rng.per_mille(500) {
                match self.rng.below(3) {
                    0 => signer.commitment = RawCommitment(self.rng.bytes()),
                    1 => signer.incarnation = self.rng.incarnation(signer.incarnation.number),
                    _ => signer.incarnation.number += 1,
                }
            }
        }
        request
    }

    /// Sends a random unsolicited message from the malicious member.
    pub fn send_malicious_message(&mut self) {
        let Some(me) = self.adversary.active_member() else { return };
        let process = self.processes.values().find(|process| process.member == me);
        let Some((pid, links)) = process.map(|process| (process.pid, process.links.clone())) else {
            return;
        };

        self.stats.injections += 1;
        let draw = self.rng.below(12);
        self.trace.log(self.now, pid, || format!("injects a message ({draw})"));

        match draw {
            0..=5 => self.request_conflicting_shares(me),
            6 => {
                let number = self.incarnation_of(me).number + self.rng.below(2);
                let signed_incarnation =
                    SignedIncarnation::sign(identity(me), me, self.rng.incarnation(number))
                        .unwrap();
                let message = if self.rng.per_mille(500) {
                    Message::AskRecovery(signed_incarnation)
                } else {
                    Message::Superseded(signed_incarnation)
                };
                self.inject_to_some(me, &links, &message);
            }
            7 => {
                if !self.adversary.received.is_empty() {
                    let message = self.rng.pick(&self.adversary.received);
                    self.inject_to_some(me, &links, &message);
                }
            }
            8 => {
                let session = SessionId(self.rng.bytes());
                let share = RawShare(self.rng.bytes());
                let shares = vec![SetShare { set: 0, part: Part::Vote, share }];
                let body = AnswerBody::Shares(shares);
                let answer = Answer { session, sets: vec![0], body };
                self.inject_to_some(me, &links, &Message::Answer(answer));
            }
            9 => {
                let signed = Signed {
                    signature: self.invalid_signature(),
                    timestamp: Timestamp::new(1, 1).unwrap(),
                    extension_signature: None,
                };
                let id = RequestId(self.rng.below(20));
                let forwarded = Forwarded { id, outcome: Ok(SignVerdict::Signed(signed)) };
                self.inject_to_some(me, &links, &Message::Forwarded(forwarded));
            }
            _ => self.forward_conflicting(me, &links),
        }
    }

    fn incarnation_of(&self, member: MemberId) -> Incarnation {
        let process = self.processes.values().find(|process| process.member == member);
        process.unwrap().engine.own_incarnation()
    }

    fn inject_to_some(
        &mut self,
        me: MemberId,
        links: &BTreeMap<MemberId, usize>,
        message: &Message,
    ) {
        for &conn in links.values() {
            if self.rng.per_mille(600) {
                self.inject(me, conn, message.clone());
            }
        }
    }

    fn inject(&mut self, me: MemberId, conn: usize, message: Message) {
        let to = usize::from(self.conns[conn].ends[0].member == me);
        self.transmit(conn, to, message);
    }

    /// Forwards a random block to each peer, as if a node had requested it from the malicious
    /// member.
    fn forward_conflicting(&mut self, me: MemberId, links: &BTreeMap<MemberId, usize>) {
        let height = self.validators.highest + i64::try_from(self.rng.below(2)).unwrap();
        let step = self.rng.between(1, 2);
        for &conn in links.values() {
            let block = self.rng.below(3);
            let id = RequestId(1_000_000 + self.rng.below(1000));
            let fields = self.forged_fields(height, step, block);
            let forward = Forward {
                id,
                chain: chain().clone(),
                fields,
                extension: None,
                deadline_ms: 1000,
                deputy: self.rng.per_mille(800),
            };
            self.inject(me, conn, Message::Forward(forward));
        }
    }

    /// Requests shares for two blocks at one height, round and step, each from t − 1 peers.
    fn request_conflicting_shares(&mut self, me: MemberId) {
        let Some(process) = self.processes.values().find(|process| process.member == me) else {
            return;
        };
        let links = process.links.clone();
        let own = process.engine.snapshot().incarnation;

        let height = self.validators.highest + i64::try_from(self.rng.below(2)).unwrap();
        let step = self.rng.between(1, 2);
        for block in [1, 2] {
            let others: Vec<MemberId> = links.keys().copied().collect();
            let mut chosen = BTreeSet::new();
            while chosen.len() < self.oracle.threshold - 1 && chosen.len() < others.len() {
                chosen.insert(self.rng.pick(&others));
            }

            if self.initial_key.key.is_split_bls() {
                let known =
                    |member: &MemberId| Some((*member, *self.adversary.incarnations.get(member)?));
                let request = ApprovalRequest {
                    session: SessionId(self.rng.bytes()),
                    chain: chain().clone(),
                    key: self.initial_key.key.id,
                    setup: self.initial_key.key.setup,
                    asked: chosen.iter().filter_map(known).chain([(me, own)]).collect(),
                    fields: self.forged_fields(height, step, block),
                    extension: None,
                };
                for member in chosen {
                    self.inject(me, links[&member], Message::ApprovalRequest(request.clone()));
                }
                continue;
            }

            let mut signers = BTreeMap::new();
            for member in &chosen {
                let known =
                    self.adversary.commitments.get_mut(member).filter(|list| !list.is_empty());
                // Sometimes leave the commitment in the list, so that it is used again.
                let commitment = match (known, self.rng.per_mille(200)) {
                    (Some(known), true) => known.last().copied(),
                    (Some(known), false) => known.pop(),
                    (None, _) => None,
                };
                let incarnation = self.adversary.incarnations.get(member).copied();
                if let (Some(commitment), Some(incarnation)) = (commitment, incarnation) {
                    signers.insert(*member, Signer { incarnation, commitment });
                }
            }

            let hedge = HedgeSecret::random(&mut self.rng).unwrap();
            let (_, commitment) = commit(&hedge, &mut self.rng).unwrap();
            signers.insert(me, Signer { incarnation: own, commitment: commitment.raw() });

            let request = ShareRequest {
                session: SessionId(self.rng.bytes()),
                chain: chain().clone(),
                key: self.initial_key.key.id,
                setup: self.initial_key.key.setup,
                fields: self.forged_fields(height, step, block),
                sets: vec![SigningSet { id: 0, part: Part::Vote, signers }],
                extension: None,
            };

            for member in chosen {
                self.inject(me, links[&member], Message::ShareRequest(request.clone()));
            }
        }
    }
}
