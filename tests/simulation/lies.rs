//! A member that cheats: a real process whose messages are spoilt on their way out and, where 2t > n + 1,
//! one that has no rule, orders what it likes and says what it likes.

use std::collections::{BTreeMap, BTreeSet};

use cosigner::frost::{HedgeSecret, RawCommitment, RawShare, commit};
use cosigner::privval::Fields;
use cosigner::protocol::{
    Answer, AnswerBody, ApprovalRequest, Declined, Failure, Forward, Forwarded, KnownWatermark,
    Message, Part, RecoveryAnswer, RecoveryBody, Report, RequestId, SessionId, SetShare,
    ShareRequest, Signed, SignedIncarnation, Signer, SigningSet, Standing, Verdict,
};
use cosigner::types::{Algorithm, Height, Incarnation, MemberId, Round, Signature, Timestamp};
use cosigner::watermark::{Denial, Mark};

use super::keys::{chain, identity};
use super::plan::{Cheat, Plan};
use super::random::Rng;
use super::validators::fields;
use super::world::World;

/// What a cheat remembers of one kind.
const MOST_KNOWN: usize = 64;

pub struct Lies {
    who: Option<(MemberId, Cheat)>,
    per_mille: u64,
    /// Others' commitments that it has been given.
    commitments: BTreeMap<MemberId, Vec<RawCommitment>>,
    incarnations: BTreeMap<MemberId, Incarnation>,
    heard: Vec<Message>,
    reformed: bool,
}

impl Lies {
    pub fn new(plan: &Plan, rng: &mut Rng) -> Self {
        Self {
            who: plan.cheat,
            per_mille: rng.between(20, 500),
            commitments: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            heard: Vec::new(),
            reformed: false,
        }
    }

    pub fn teller(&self) -> Option<MemberId> {
        self.who.map(|(member, _)| member).filter(|_| !self.reformed)
    }

    /// It cheats no more.
    pub fn reform(&mut self) {
        self.reformed = true;
    }

    fn is_lawless(&self) -> bool {
        matches!(self.who, Some((_, Cheat::Lawless)))
    }

    pub fn learn(&mut self, member: MemberId, from: MemberId, message: &Message) {
        if self.teller() != Some(member) {
            return;
        }
        match message {
            Message::Commitments(list) => {
                let known = self.commitments.entry(from).or_default();
                known.extend(list);
                let most = known.len().saturating_sub(MOST_KNOWN);
                known.drain(..most);
            }
            Message::Standing(standing) => {
                self.incarnations.insert(from, standing.incarnation);
            }
            Message::ShareRequest(_) | Message::Answer(_) | Message::RecoveryAnswer(_)
                if self.heard.len() < MOST_KNOWN =>
            {
                self.heard.push(message.clone());
            }
            _ => {}
        }
    }
}

impl World {
    /// What leaves in the place of a message of the cheat's; perhaps nothing.
    pub fn tamper(&mut self, conn: usize, side: usize, message: Message) -> Option<Message> {
        if !self.rng.chance(self.lies.per_mille) {
            return Some(message);
        }
        self.figures.tampered += 1;
        if self.rng.chance(100) {
            return None;
        }
        let from = self.conns[conn].ends[side].pid;
        self.story.tell(self.now, from, || format!("spoils: {}", super::story::brief(&message)));
        Some(match message {
            Message::Answer(answer) => Message::Answer(self.spoil_answer(answer)),
            Message::Commitments(list) => Message::Commitments(self.spoil_commitments(list)),
            Message::RecoveryAnswer(answer) => Message::RecoveryAnswer(self.spoil_fence(answer)),
            Message::Watermark(report) => Message::Watermark(self.spoil_report(report)),
            Message::Forwarded(forwarded) => Message::Forwarded(self.spoil_end(forwarded)),
            Message::ShareRequest(order) => Message::ShareRequest(self.spoil_order(order)),
            Message::Standing(standing) => {
                let number = standing.incarnation.number + self.rng.below(3) - self.rng.below(2);
                let incarnation = self.rng.incarnation(number);
                Message::Standing(Standing {
                    incarnation,
                    state_current: self.rng.chance(700),
                    ..standing
                })
            }
            Message::Forward(forward) => {
                let deputy = !forward.deputy;
                Message::Forward(Forward { deputy, ..forward })
            }
            other => other,
        })
    }

    fn spoil_answer(&mut self, answer: Answer) -> Answer {
        let body = match (answer.body, self.rng.below(5)) {
            (AnswerBody::Shares(mut shares), 0..=2) => {
                for share in &mut shares {
                    // A share of less than the group's order, or any bytes.
                    let mut bytes: [u8; 32] = self.rng.bytes();
                    bytes[31] &= if self.rng.chance(700) { 0x0f } else { 0xff };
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
                    // The opposite point, or any bytes.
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

    fn spoil_commitments(&mut self, mut list: Vec<RawCommitment>) -> Vec<RawCommitment> {
        match self.rng.below(3) {
            0 => list.iter_mut().for_each(|it| *it = RawCommitment(self.rng.bytes())),
            1 => {
                let foreign = self.lies.commitments.values().flatten().copied();
                list = foreign.take(list.len()).collect();
            }
            _ => list = list.iter().chain(&list).copied().collect(),
        }
        list
    }

    fn any_mark(&mut self) -> Mark {
        let height = self.validators.highest + i64::try_from(self.rng.below(12)).unwrap() - 6;
        let (step, block) = (self.rng.below(3), self.rng.below(3));
        let fields = self.made_up(height, step, block);
        match self.rng.chance(300) {
            true => Mark::bytes_unknown(fields.hrs()),
            false => Mark::signed(fields),
        }
    }

    fn made_up(&mut self, height: i64, step: u64, block: u64) -> Fields {
        let height = Height::new(height.max(1)).unwrap();
        let (step, block) = (u8::try_from(step).unwrap(), u8::try_from(block).unwrap());
        fields(height, Round::new(0).unwrap(), step, block, (7, 0))
    }

    fn spoil_fence(&mut self, answer: RecoveryAnswer) -> RecoveryAnswer {
        let body = match answer.body {
            RecoveryBody::Refused(signed_incarnation) => RecoveryBody::Refused(signed_incarnation),
            RecoveryBody::Given { incarnation, watermarks, incarnations, signers, replaced } => {
                let draw = self.rng.below(4);
                let other = |world: &mut Self, told: KnownWatermark| {
                    let mark = if draw == 0 { None } else { Some(world.any_mark()) };
                    KnownWatermark { mark, ..told }
                };
                let watermarks = watermarks.into_iter().map(|told| other(self, told)).collect();
                let incarnation = match self.rng.below(3) {
                    0 => self.rng.incarnation(incarnation.number + 1),
                    1 => self.rng.incarnation(0),
                    _ => incarnation,
                };
                let incarnations = if self.rng.chance(300) { Vec::new() } else { incarnations };
                RecoveryBody::Given { incarnation, watermarks, incarnations, signers, replaced }
            }
        };
        RecoveryAnswer { body, ..answer }
    }

    fn spoil_report(&mut self, report: Report) -> Report {
        let mark = self.any_mark();
        let signature = Some(self.no_signature());
        Report { fields: mark.fields().cloned(), signature, ..report }
    }

    fn no_signature(&mut self) -> Signature {
        match self.dealt.key.is_split_bls() {
            true => Signature::new(Algorithm::Bls12381, self.rng.bytes::<96>()),
            false => Signature::new(Algorithm::Ed25519, self.rng.bytes::<64>()),
        }
    }

    fn spoil_end(&mut self, forwarded: Forwarded) -> Forwarded {
        let outcome = match forwarded.outcome {
            Ok(Verdict::Signed(signed) | Verdict::Repeated(signed)) => {
                let signed = match self.rng.below(3) {
                    0 => Signed { signature: self.no_signature(), ..signed },
                    1 => Signed { timestamp: Timestamp::new(1, 1).unwrap(), ..signed },
                    _ => Signed { extension_signature: None, ..signed },
                };
                Ok(Verdict::Signed(signed))
            }
            Ok(Verdict::NotNow(_)) => Err(Declined::NotLeader(None)),
            other => other,
        };
        Forwarded { outcome, ..forwarded }
    }

    fn spoil_order(&mut self, mut order: ShareRequest) -> ShareRequest {
        if self.lies.is_lawless() && self.rng.chance(700) {
            // Other bytes to each member.
            let (hrs, block) = (order.fields.hrs(), self.rng.below(3));
            let (step, block) = (hrs.step.number(), u8::try_from(block).unwrap());
            order.fields = fields(hrs.height, hrs.round, step - 1, block, (9, 0));
            return order;
        }
        for signer in order.sets.iter_mut().flat_map(|set| set.signers.values_mut()) {
            if self.rng.chance(500) {
                match self.rng.below(3) {
                    0 => signer.commitment = RawCommitment(self.rng.bytes()),
                    1 => signer.incarnation = self.rng.incarnation(signer.incarnation.number),
                    _ => signer.incarnation.number += 1,
                }
            }
        }
        order
    }

    /// Something that nobody has asked the cheat for.
    pub fn lie(&mut self) {
        let Some(me) = self.lies.teller() else { return };
        let process = self.processes.values().find(|process| process.member == me);
        let Some((pid, links)) = process.map(|it| (it.pid, it.links.clone())) else { return };
        self.figures.lies += 1;
        let draw = self.rng.below(12);
        self.story.tell(self.now, pid, || format!("lies ({draw})"));
        match draw {
            0..=5 => self.order_two(me),
            6 => {
                let number = self.seats_life(me).number + self.rng.below(2);
                let signed_incarnation =
                    SignedIncarnation::begin(identity(me), me, self.rng.incarnation(number))
                        .unwrap();
                let message = match self.rng.chance(500) {
                    true => Message::AskRecovery(signed_incarnation),
                    false => Message::Superseded(signed_incarnation),
                };
                self.say_to_some(me, &links, &message);
            }
            7 => {
                if !self.lies.heard.is_empty() {
                    let message = self.rng.pick(&self.lies.heard);
                    self.say_to_some(me, &links, &message);
                }
            }
            8 => {
                let (session, share) = (SessionId(self.rng.bytes()), RawShare(self.rng.bytes()));
                let shares = vec![SetShare { set: 0, part: Part::Vote, share }];
                let body = AnswerBody::Shares(shares);
                let answer = Answer { session, sets: vec![0], body };
                self.say_to_some(me, &links, &Message::Answer(answer));
            }
            9 => {
                let signed = Signed {
                    signature: self.no_signature(),
                    timestamp: Timestamp::new(1, 1).unwrap(),
                    extension_signature: None,
                };
                let id = RequestId(self.rng.below(20));
                let forwarded = Forwarded { id, outcome: Ok(Verdict::Signed(signed)) };
                self.say_to_some(me, &links, &Message::Forwarded(forwarded));
            }
            _ => self.forward_two(me, &links),
        }
    }

    fn seats_life(&self, member: MemberId) -> Incarnation {
        let home = self.homes.iter().find(|home| home.member == member).unwrap();
        home.incarnations.own
    }

    fn say_to_some(&mut self, me: MemberId, links: &BTreeMap<MemberId, usize>, message: &Message) {
        for &conn in links.values() {
            if self.rng.chance(600) {
                self.say(me, conn, message.clone());
            }
        }
    }

    fn say(&mut self, me: MemberId, conn: usize, message: Message) {
        let to = usize::from(self.conns[conn].ends[0].member == me);
        self.travel(conn, to, message);
    }

    /// Another content to each part of the others, as if a validator had asked for it here.
    fn forward_two(&mut self, me: MemberId, links: &BTreeMap<MemberId, usize>) {
        let height = self.validators.highest + i64::try_from(self.rng.below(2)).unwrap();
        let step = self.rng.between(1, 2);
        for &conn in links.values() {
            let block = self.rng.below(3);
            let id = RequestId(1_000_000 + self.rng.below(1000));
            let fields = self.made_up(height, step, block);
            let forward = Forward {
                id,
                chain: chain().clone(),
                fields,
                extension: None,
                deadline_ms: 1000,
                deputy: self.rng.chance(800),
            };
            self.say(me, conn, Message::Forward(forward));
        }
    }

    /// Two contents of one height, round and step, each to as many as it takes with the cheat.
    fn order_two(&mut self, me: MemberId) {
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
            while chosen.len() < self.oracle.needed - 1 && chosen.len() < others.len() {
                chosen.insert(self.rng.pick(&others));
            }
            if self.dealt.key.is_split_bls() {
                let known =
                    |member: &MemberId| Some((*member, *self.lies.incarnations.get(member)?));
                let request = ApprovalRequest {
                    session: SessionId(self.rng.bytes()),
                    chain: chain().clone(),
                    key: self.dealt.key.id,
                    setup: self.dealt.key.setup,
                    asked: chosen.iter().filter_map(known).chain([(me, own)]).collect(),
                    fields: self.made_up(height, step, block),
                    extension: None,
                };
                for member in chosen {
                    self.say(me, links[&member], Message::ApprovalRequest(request.clone()));
                }
                continue;
            }
            let mut signers = BTreeMap::new();
            for member in &chosen {
                let known = self.lies.commitments.get_mut(member).filter(|it| !it.is_empty());
                // Now and then one that was used before.
                let commitment = match (known, self.rng.chance(200)) {
                    (Some(known), true) => known.last().copied(),
                    (Some(known), false) => known.pop(),
                    (None, _) => None,
                };
                let incarnation = self.lies.incarnations.get(member).copied();
                if let (Some(commitment), Some(incarnation)) = (commitment, incarnation) {
                    signers.insert(*member, Signer { incarnation, commitment });
                }
            }
            let hedge = HedgeSecret::random(&mut self.rng).unwrap();
            let (_, commitment) = commit(&hedge, &mut self.rng).unwrap();
            signers.insert(me, Signer { incarnation: own, commitment: commitment.raw() });
            let key = &self.dealt.key;
            let (id, setup) = (key.id, key.setup);
            let order = ShareRequest {
                session: SessionId(self.rng.bytes()),
                chain: chain().clone(),
                key: id,
                setup,
                fields: self.made_up(height, step, block),
                sets: vec![SigningSet { id: 0, part: Part::Vote, signers }],
                extension: None,
            };
            for member in chosen {
                self.say(me, links[&member], Message::ShareRequest(order.clone()));
            }
        }
    }
}
