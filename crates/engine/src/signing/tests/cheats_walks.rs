//! Random walks with one malicious cosigner, which sends replayed, mutated and invented messages to
//! any peer at any time.
//!
//! Each walk is a seeded sequence of random events in a 3-of-4 cluster. No engine may panic, and no
//! honest cosigner may agree to two different votes or proposals at one height, round and step,
//! lower its watermark or be blamed for cheating. Once the malicious cosigner is gone, the others
//! must sign.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::frost::{RawCommitment, RawShare};
use cosigner_core::privval::{Fields, RawMessage};
use cosigner_core::types::{
    Algorithm, Hrs, Incarnation, MemberId, Signature, Timestamp, UnixMillis,
};
use cosigner_core::watermark::{Denial, Mark, Record};
use rand_core::TryRng as _;

use super::cheats::assert_is_signed;
use super::cluster::{Cluster, TestRng, chain, id, incarnation, precommit, prevote, proposal};
use crate::protocol::{
    Answer, AnswerBody, ApprovalRequest, Declined, Forward, Forwarded, KnownWatermark, Message,
    Misbehaviour, Outcome, Part, PeerKnowledge, RawAnswer, RawAnswerBody, RawShareRequest,
    RecoveryAnswer, RecoveryBody, Report, RequestId, SessionId, SetShare, SignVerdict, Signed,
    SignedIncarnation, Standing,
};

/// The member ID of the malicious cosigner.
const MALICIOUS: u64 = 2;
/// How many sent and received messages the malicious cosigner keeps for replay.
const MAX_CAPTURED_MESSAGES: usize = 100;

struct Walk {
    cluster: Cluster,
    rng: TestRng,
    captured: Vec<Message>,
    height: i64,
    /// The content that each honest cosigner has agreed to at each step.
    agreed: BTreeMap<(MemberId, Hrs), Fields>,
    /// The latest watermark of each honest cosigner.
    last: BTreeMap<MemberId, Hrs>,
    /// The content that honest cosigners have produced a signature for at each step.
    signed: BTreeMap<Hrs, Fields>,
}

impl Walk {
    fn random_below(&mut self, limit: u32) -> u32 {
        self.rng.try_next_u32().unwrap() % limit
    }

    fn honest(&mut self) -> MemberId {
        id([1, 3, 4][self.random_below(3) as usize])
    }

    fn any_member(&mut self) -> MemberId {
        id(u64::from(self.random_below(4)) + 1)
    }

    fn fields(&mut self) -> Fields {
        let ahead = [0, 0, 0, 1, 2, 50, 20_000, -1][self.random_below(8) as usize];
        let height = (self.height + ahead).max(1);
        let block = self.random_below(3) as u8;
        match self.random_below(3) {
            0 => prevote(height, block, 1_700_000_000),
            1 => precommit(height, block, 1_700_000_000),
            _ => proposal(height, block.max(1), 1_700_000_000),
        }
    }

    fn incarnation(&mut self) -> Incarnation {
        let number = u64::from(self.random_below(5));
        Incarnation { number, id: [self.random_below(3) as u8; 16] }
    }

    fn commitment(&mut self) -> RawCommitment {
        let mut bytes = [0; 64];
        self.rng.try_fill_bytes(&mut bytes).unwrap();
        RawCommitment(bytes)
    }

    fn session(&mut self) -> SessionId {
        let known = self.captured.iter().filter_map(|message| match message {
            Message::ShareRequest(request) => Some(request.session),
            Message::Answer(answer) => Some(answer.session),
            _ => None,
        });
        let known: Vec<SessionId> = known.collect();
        match known.len() {
            0 => SessionId([7; 16]),
            count => known[self.random_below(count as u32) as usize],
        }
    }

    fn body(&mut self) -> AnswerBody {
        match self.random_below(3) {
            0 => AnswerBody::Failed(crate::protocol::ALL_FAILURES[self.random_below(11) as usize]),
            1 => AnswerBody::Denied(Denial::BytesUnknown { hrs: self.fields().hrs() }),
            _ => {
                let shares = (0..self.random_below(4)).map(|set| SetShare {
                    set,
                    part: Part::Vote,
                    share: RawShare([3; 32]),
                });
                AnswerBody::Shares(
                    shares
                        .flat_map(|share| [share, SetShare { part: Part::Extension, ..share }])
                        .collect(),
                )
            }
        }
    }

    fn outcome(&mut self) -> Outcome {
        match self.random_below(5) {
            0 => Ok(SignVerdict::NotNow("no".to_owned())),
            1 => Ok(SignVerdict::Denied(Denial::BytesUnknown { hrs: self.fields().hrs() })),
            2 => Err(Declined::NotLeader(Some(self.any_member()))),
            3 => Err(Declined::KeyUnavailable("no".to_owned())),
            _ => Ok(SignVerdict::Signed(Signed {
                signature: Signature::new(Algorithm::Ed25519, [5; 64]),
                timestamp: Timestamp::GO_ZERO,
                extension_signature: None,
            })),
        }
    }

    /// A captured message with random changes.
    fn mutated_message(&mut self) -> Message {
        let index = self.random_below(self.captured.len().max(1) as u32) as usize;
        let Some(mut message) = self.captured.get(index).cloned() else { return Message::Ping(1) };

        match &mut message {
            Message::ShareRequest(request) => {
                match self.random_below(4) {
                    0 => request.fields = self.fields(),
                    1 => request.sets.extend(request.sets.clone()),
                    2 => request.sets.iter_mut().for_each(|set| set.part = Part::Extension),
                    _ => {}
                }
                for signer in request.sets.iter_mut().flat_map(|set| set.signers.values_mut()) {
                    match self.random_below(6) {
                        0 => signer.commitment = self.commitment(),
                        1 => signer.incarnation = self.incarnation(),
                        _ => {}
                    }
                }
                if self.random_below(4) == 0 {
                    let removed_signer = self.any_member();
                    for set in &mut request.sets {
                        set.signers.remove(&removed_signer);
                    }
                }
            }
            Message::Answer(answer) => answer.body = self.body(),
            Message::Forwarded(forwarded) => forwarded.outcome = self.outcome(),
            Message::Forward(forward) => forward.fields = self.fields(),
            Message::Commitments(list) => list.push(self.commitment()),
            _ => {}
        }

        message
    }

    /// An invented message.
    fn invented_message(&mut self) -> Message {
        let chain = chain();
        let key = self.cluster.key.id;
        let setup = self.cluster.key.setup;
        match self.random_below(15) {
            0 | 1 => Message::Forward(Forward {
                id: RequestId(u64::from(self.random_below(1000))),
                chain,
                fields: self.fields(),
                extension: None,
                deadline_ms: self.random_below(2000),
                deputy: self.random_below(2) == 0,
            }),
            2 => Message::Forwarded(Forwarded {
                id: RequestId(u64::from(self.random_below(40))),
                outcome: self.outcome(),
            }),
            3 => Message::Answer(Answer {
                session: self.session(),
                sets: (0..self.random_below(3)).collect(),
                body: self.body(),
            }),
            4 => {
                let commitments = (0..self.random_below(20)).map(|_| self.commitment());
                Message::Commitments(commitments.collect())
            }
            5 => Message::NeedCommitments(u32::MAX),
            6 => {
                let signature = Some(Signature::new(Algorithm::Ed25519, [5; 64]));
                let signature = signature.filter(|_| self.random_below(2) == 0);
                let fields = Some(self.fields());
                let key_ready = self.random_below(2) == 0;
                Message::Watermark(Report {
                    fields,
                    signature,
                    key_ready,
                    setups: (0..self.random_below(3)).map(|_| setup).collect(),
                    ..Report::new(chain, key)
                })
            }
            7..=10 => self.invented_recovery_message(),
            11 => Message::ApprovalRequest(ApprovalRequest {
                session: self.session(),
                chain,
                key,
                setup,
                fields: self.fields(),
                extension: None,
                asked: self
                    .cluster
                    .members
                    .iter()
                    .map(|&member| (member, incarnation(member)))
                    .collect(),
            }),
            12 => {
                let sets = self.captured.iter().find_map(|message| match message {
                    Message::ShareRequest(request) => Some(request.sets.clone()),
                    _ => None,
                });
                let message = RawMessage::Plain(vec![8; 40]);
                let session = self.session();
                let sets = sets.unwrap_or_default();
                Message::RawShareRequest(RawShareRequest {
                    session,
                    chain,
                    key,
                    setup,
                    message,
                    sets,
                })
            }
            13 => {
                let shares = vec![SetShare { set: 0, part: Part::Vote, share: RawShare([3; 32]) }];
                let body = RawAnswerBody::Shares(shares);
                Message::RawAnswer(RawAnswer { session: self.session(), sets: vec![0], body })
            }
            _ => Message::Pong(u64::from(self.random_below(9))),
        }
    }

    /// An invented message about incarnations or state recovery.
    fn invented_recovery_message(&mut self) -> Message {
        let chain = chain();
        let key = self.cluster.key.id;
        match self.random_below(4) {
            0 => {
                Message::AskRecovery(SignedIncarnation::unsigned(id(MALICIOUS), self.incarnation()))
            }
            1 => {
                let record = Record::at_mark(Mark::signed(self.fields()), UnixMillis(0));
                let watermarks = vec![KnownWatermark::from_record(chain, key, &record, 0)];
                let incarnation = self.incarnation();
                let body = RecoveryBody::Given(PeerKnowledge {
                    incarnation,
                    watermarks,
                    incarnations: vec![],
                    signers: crate::protocol::KnownSigners::default(),
                    replaced: BTreeMap::new(),
                    predecessor: None,
                    logs: BTreeMap::new(),
                });
                Message::RecoveryAnswer(RecoveryAnswer { asked: self.incarnation(), body })
            }
            2 => Message::Standing(Standing {
                incarnation: self.incarnation(),
                state_current: self.random_below(2) == 0,
                raft_generation: u64::from(self.random_below(9)),
                recorded: Vec::new(),
            }),
            // It cannot forge a peer's incarnation, so it can only present one that the peer
            // signed.
            _ => {
                let of = self.any_member();
                Message::Superseded(SignedIncarnation::unsigned(of, incarnation(of)))
            }
        }
    }

    fn step(&mut self) {
        match self.random_below(100) {
            0..=9 => {
                self.height += i64::from(self.random_below(2));
                let at = self.honest();
                let height = self.height;
                self.cluster.ask(at, prevote(height, 1, 1_700_000_000), None);
            }
            10..=34 => {
                let to = self.honest();
                let message = match self.random_below(3) {
                    0 => self.invented_message(),
                    1 => self.mutated_message(),
                    _ => {
                        let index = self.random_below(self.captured.len().max(1) as u32) as usize;
                        self.captured.get(index).cloned().unwrap_or(Message::Ping(2))
                    }
                };
                self.cluster.deliver(id(MALICIOUS), to, message);
            }
            35..=36 => {
                let leader = self.any_member();
                for me in [1, 2, 3, 4].map(id) {
                    self.cluster.input(me, crate::signing::Input::Leader(Some(leader)));
                }
            }
            37..=40 => {
                self.cluster.now += Duration::from_millis(20);
                self.cluster.wall.0 += 20;
                let at = self.any_member();
                self.cluster.input(at, crate::signing::Input::Timer);
            }
            41..=45 => {
                let at = self.honest();
                self.cluster.cosigners.get_mut(&at).unwrap().engine.idle(self.cluster.now);
                self.cluster.input(at, crate::signing::Input::Timer);
            }
            _ => self.deliver(),
        }

        for member in [1, 2, 3, 4].map(id) {
            self.cluster.flush_watermark_writes(member);
            self.cluster.flush_recovery_writes(member);
        }
        self.check_invariants();
    }

    fn deliver(&mut self) {
        let Some((from, to, mut message)) = self.cluster.wire.pop_front() else { return };
        if from == id(MALICIOUS) || to == id(MALICIOUS) {
            if self.captured.len() < MAX_CAPTURED_MESSAGES {
                self.captured.push(message.clone());
            } else {
                let index = self.random_below(MAX_CAPTURED_MESSAGES as u32) as usize;
                self.captured[index] = message.clone();
            }
        }

        if from == id(MALICIOUS) && self.random_below(3) == 0 {
            message = self.mutated_message();
        }
        self.cluster.deliver(from, to, message);
    }

    /// Checks that no honest watermark has gone down, and that no step has two contents.
    fn check_invariants(&mut self) {
        for member in [1, 3, 4].map(id) {
            let cosigner = self.cluster.cosigners.get_mut(&member).unwrap();
            let record = cosigner.file.record();
            if let Some(mark) = record.mark() {
                let hrs = mark.hrs();
                let fields = mark.fields().unwrap().clone();
                assert!(
                    self.last.insert(member, hrs) <= Some(hrs),
                    "{member} lowered its watermark"
                );
                let known = self.agreed.entry((member, hrs)).or_insert_with(|| fields.clone());
                assert_eq!(*known, fields, "{member} has agreed to two contents");
            }

            let replicated = std::mem::take(&mut cosigner.replicated);
            for settled in replicated {
                let (_, fields) =
                    cosigner_core::privval::parse_sign_bytes(&settled.sign_bytes).unwrap();
                let signature = settled.signature.as_bytes().try_into().unwrap();
                self.cluster.assert_verifies(&settled.sign_bytes, signature);
                let known = self.signed.entry(fields.hrs()).or_insert_with(|| fields.clone());
                assert_eq!(known.block_id(), fields.block_id(), "two contents");
            }
        }
    }

    /// Checks that honest cosigners were blamed only for faults that can occur without cheating.
    /// Then stops the malicious cosigner, and checks that each of the others gets a new vote
    /// signed. Returns the number of signed steps and of kinds of misbehaviour.
    fn finish(mut self) -> (usize, usize) {
        let mut kinds = BTreeMap::<Misbehaviour, u64>::new();
        for at in [1, 3, 4].map(id) {
            for ((member, kind), count) in self.cluster.cosigners[&at].engine.snapshot().faults {
                let needs_no_malice = kind.is_common() || kind == Misbehaviour::HeightJump;
                assert!(
                    member == id(MALICIOUS) || needs_no_malice,
                    "{at} blames {member}: {kind:?}"
                );
                *kinds.entry(kind).or_default() += count;
            }
            assert_eq!(
                self.cluster.cosigners[&at].superseded, None,
                "no other member is superseded"
            );
            assert!(self.cluster.is_state_current(at));
        }

        self.cluster.kill(id(MALICIOUS));
        self.cluster.set_leader(Some(id(1)));
        self.cluster.run();
        self.cluster.advance(Duration::from_secs(12));
        self.cluster.fill_pools();
        self.check_invariants();

        let highest = self.last.values().max().map_or(1, |hrs| hrs.height.get());
        // A watermark may have been raised by the full credit for height jumps. The other cosigners
        // accept that height once enough time has passed.
        self.cluster.wall.0 += 24 * 3_600_000;
        for (above, at) in [(1, 1), (2, 3), (3, 4)] {
            let ticket = self.cluster.ask(id(at), prevote(highest + above, 1, 1_700_000_060), None);
            self.cluster.advance(Duration::from_secs(1));
            assert_is_signed(&self.cluster.reply(id(at), ticket).expect("no reply").verdict);
            self.cluster.fill_pools();
        }

        (self.signed.len(), kinds.len())
    }
}

fn walk(seeds: std::ops::Range<u64>, steps: usize) {
    let mut signed = 0;
    let mut max_kinds = 0;
    for seed in seeds {
        let mut cluster = Cluster::new(3, 4);
        cluster.set_leader(Some(id(1)));
        let rng = TestRng(seed, 0);
        let captured = Vec::new();
        let agreed = BTreeMap::new();
        let last = BTreeMap::new();
        let settled = BTreeMap::new();
        let mut walk = Walk { cluster, rng, captured, height: 1, agreed, last, signed: settled };

        for _ in 0..steps {
            walk.step();
        }
        let (count, kinds) = walk.finish();
        signed += count;
        max_kinds = max_kinds.max(kinds);
    }

    println!(
        "{signed} heights signed meanwhile, up to {max_kinds} kinds of misbehaviour in one walk"
    );
    assert!(signed > 0 && max_kinds >= 5, "{signed} {max_kinds}");
}

#[test]
fn one_byzantine_cosigner_of_four_cannot_cause_a_double_sign() {
    walk(0..12, 600);
}

#[test]
#[ignore = "many walks; step: slow-unit"]
fn one_byzantine_cosigner_cannot_cause_a_double_sign_in_many_walks() {
    walk(1000..1500, 1500);
}
