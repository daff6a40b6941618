//! The simulated cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ed25519_dalek::{Signer as _, SigningKey};
use rand_core::{TryCryptoRng, TryRng};
use sha2::{Digest as _, Sha256};

use super::process::{Disk, Process};
use crate::backend::{Approved, KeyFault, Signatures};
use crate::frost::HedgeSecret;
use crate::frost::deal::deal;
use crate::privval::{
    BlockId, Dialect, Extension, Fields, Proposal, RawAllowed, RawMessage, Version, Vote,
    VoteEncoding, VoteKind,
};
use crate::protocol::{Answer, AnswerBody, Failure, LinkId, Message, SignedIncarnation};
use crate::raft::Settled;
use crate::signing::{
    ChainKey, Conclusion, Effect, Engine, EngineOptions, Input, RawReply, Starting, Task,
    WholeKeyInfo,
};
use crate::types::{
    Algorithm, ChainId, ClusterKey, Height, Incarnation, KeyId, MemberId, PublicKey, Round,
    SetupHash, Signature, Threshold, Timestamp, UnixMillis,
};
use crate::watermark::{JumpLimit, Record, SlotDisk, Transition, WatermarkFile};

/// When every test begins.
pub(super) const WALL: UnixMillis = UnixMillis(1_700_000_000_000);

/// Deterministic bytes: SHA-256 of seed and counter.
pub(crate) struct TestRng(pub(crate) u64, pub(crate) u64);

impl TryRng for TestRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        let mut bytes = [0; 4];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Infallible> {
        for chunk in out.chunks_mut(32) {
            self.1 += 1;
            let block: [u8; 32] =
                Sha256::digest([self.0.to_le_bytes(), self.1.to_le_bytes()].concat()).into();
            chunk.copy_from_slice(&block[..chunk.len()]);
        }
        Ok(())
    }
}

impl TryCryptoRng for TestRng {}

/// A file in memory; whoever holds it can look at it, and outlives the process that writes it.
#[derive(Clone)]
pub(super) struct MemoryDisk(pub(super) Arc<Mutex<Vec<u8>>>);

impl SlotDisk for MemoryDisk {
    fn read(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.0.lock().unwrap().clone())
    }

    fn write_slot(&mut self, index: usize, slot: &[u8; 4096]) -> io::Result<()> {
        self.0.lock().unwrap()[index * 4096..][..4096].copy_from_slice(slot);
        Ok(())
    }

    fn is_in_place(&self) -> io::Result<bool> {
        Ok(true)
    }
}

/// One process of a member.
pub(super) struct Node {
    pub(super) member: MemberId,
    pub(super) key: Arc<ChainKey>,
    pub(super) give_up_after: Option<Duration>,
    pub(super) disk: Disk,
    pub(super) bytes: MemoryDisk,
    pub(super) engine: Engine<TestRng>,
    pub(super) file: WatermarkFile<MemoryDisk>,
    pub(super) writes: VecDeque<Transition>,
    /// Writes stay in the queue until [`Cluster::write_all`].
    pub(super) slow_disk: bool,
    pub(super) replies: Vec<Conclusion>,
    pub(super) replicated: Vec<Settled>,
    /// What Raft says.
    pub(super) replica: Arc<Mutex<Option<Settled>>>,
    pub(super) disconnect_validators: usize,
    pub(super) stepped_down: usize,
    pub(super) raw_replies: Vec<RawReply>,
    /// A whole key's receipts for raw bytes that it has not come to yet.
    pub(super) raw_uses: VecDeque<RawAllowed>,
    /// A whole key's receipts that it has not come to yet.
    pub(super) uses: VecDeque<Approved>,
    pub(super) key_is: KeyIs,
    /// What is to be computed beside the engine.
    pub(super) tasks: VecDeque<Task>,
    /// Tasks stay in the queue until [`Cluster::compute_all`].
    pub(super) slow_arithmetic: bool,
    pub(super) alive: bool,
    /// What is to be stored about incarnations.
    pub(super) incarnations: VecDeque<Keeps>,
    /// Stays in the queue until [`Cluster::keep_all`].
    pub(super) slow_lives: bool,
    pub(super) superseded: Option<Incarnation>,
}

/// What a node stores about incarnations.
pub(super) enum Keeps {
    SignedIncarnation(SignedIncarnation),
    Begin(u64),
    Adopt {
        incarnations: Vec<SignedIncarnation>,
        unconfigured_chains: Vec<(ChainId, KeyId, Transition)>,
    },
    Prove,
}

/// Decides about a message from one seat to another.
pub(super) type Catch = Box<dyn Fn(MemberId, MemberId, &Message) -> bool>;

/// What a whole key does with a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyIs {
    Well,
    /// Uses stay in the queue until [`Cluster::use_all`].
    Slow,
    /// Fails every time.
    Broken,
    /// Signs other bytes.
    Lying,
    /// Leaves the raw bytes out.
    Forgetful,
}

/// n engines, links between all, and messages in flight. Each process has a seat: that of a member is its own
/// number, so that a second process of a member can have another.
pub(super) struct Cluster {
    pub(super) nodes: BTreeMap<MemberId, Node>,
    pub(super) members: BTreeSet<MemberId>,
    pub(super) wire: VecDeque<(MemberId, MemberId, Message)>,
    /// Members whose incoming messages are held back.
    pub(super) deaf: BTreeSet<MemberId>,
    pub(super) held: Vec<(MemberId, MemberId, Message)>,
    /// Further messages that are held back.
    pub(super) catch: Option<Catch>,
    pub(super) key: Arc<ChainKey>,
    pub(super) now: Instant,
    pub(super) wall: UnixMillis,
    pub(super) tamper: Option<fn(&mut Message, MemberId, MemberId)>,
    /// Messages that get lost, and those that have.
    pub(super) lose: Option<fn(&Message) -> bool>,
    pub(super) lost: Vec<(MemberId, MemberId, Message)>,
    /// Failures that members have answered.
    pub(super) failures: Vec<Failure>,
    /// Bytes of extensions that were delivered, message by message; 0 where one was named.
    pub(super) carried: Vec<(MemberId, MemberId, usize)>,
    tickets: u64,
    /// Processes that were begun, and incarnations: no two are the same.
    pub(super) begun: u64,
}

pub(super) fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

/// The whole key of every test.
fn whole_key() -> SigningKey {
    SigningKey::from_bytes(&[3; 32])
}

pub(super) fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

pub(super) fn incarnation(member: MemberId) -> Incarnation {
    Incarnation { number: 1, id: [u8::try_from(member.get()).unwrap(); 16] }
}

/// A prevote or precommit; `block` 0 is nil.
pub(super) fn vote(kind: VoteKind, height: i64, block: u8, seconds: i64) -> Fields {
    Fields::Vote(Vote {
        kind,
        height: Height::new(height).unwrap(),
        round: Round::new(0).unwrap(),
        block_id: block_id(block),
        timestamp: Timestamp::new(seconds, 0).unwrap(),
    })
}

pub(super) fn prevote(height: i64, block: u8, seconds: i64) -> Fields {
    vote(VoteKind::Prevote, height, block, seconds)
}

pub(super) fn precommit(height: i64, block: u8, seconds: i64) -> Fields {
    vote(VoteKind::Precommit, height, block, seconds)
}

pub(super) fn proposal(height: i64, block: u8, seconds: i64) -> Fields {
    Fields::Proposal(Proposal {
        height: Height::new(height).unwrap(),
        round: Round::new(0).unwrap(),
        pol_round: -1,
        block_id: block_id(block),
        timestamp: Timestamp::new(seconds, 0).unwrap(),
    })
}

fn block_id(block: u8) -> Option<BlockId> {
    let hash = Some([block; 32]);
    (block != 0).then_some(BlockId { hash, parts_total: 1, parts_hash: hash })
}

/// The number of a link as seen by the seat `at`: both ends of a pair use their own.
pub(super) fn link(at: MemberId, peer: MemberId) -> LinkId {
    LinkId(u64::from(at.get()) * 100 + u64::from(peer.get()))
}

impl Cluster {
    /// That these are 64 bytes of an Ed25519 signature of the cluster's key.
    pub(super) fn assert_verifies(&self, message: &[u8], signature: &[u8; 64]) {
        let signature = Signature::new(Algorithm::Ed25519, *signature);
        assert!(self.key.verifier.accepts(message, &signature));
    }

    /// A connected cluster with full pools and member 1 as leader.
    pub(super) fn new(t: u16, n: u16) -> Self {
        let mut cluster = Self::unconnected(t, n, Some(Duration::from_secs(3)));
        cluster.connect_all();
        cluster.lead(Some(id(1)));
        cluster
    }

    /// The same; the settings of these members say that the chain is v2 with extensions without replay
    /// protection.
    pub(super) fn v2(t: u16, n: u16, members: &[u64]) -> Self {
        let dialect = |me| dialect(me, members);
        let mut cluster = Self::begun(t, n, Some(Duration::from_secs(3)), &[], dialect);
        cluster.connect_all();
        cluster.lead(Some(id(1)));
        cluster
    }

    /// The same, with a ceiling on some members.
    pub(super) fn with_ceilings(t: u16, n: u16, ceilings: &[(MemberId, i64)]) -> Self {
        let silent = |_| Dialect::default();
        let mut cluster = Self::begun(t, n, Some(Duration::from_secs(3)), ceilings, silent);
        cluster.connect_all();
        cluster.lead(Some(id(1)));
        cluster
    }

    pub(super) fn unconnected(t: u16, n: u16, give_up_after: Option<Duration>) -> Self {
        Self::begun(t, n, give_up_after, &[], |_| Dialect::default())
    }

    /// A connected cluster whose members speak as each one's own settings say.
    pub(super) fn speaking(t: u16, n: u16, dialect: impl Fn(MemberId) -> Dialect) -> Self {
        let mut cluster = Self::begun(t, n, Some(Duration::from_secs(3)), &[], dialect);
        cluster.connect_all();
        cluster.lead(Some(id(1)));
        cluster
    }

    fn begun(
        t: u16,
        n: u16,
        give_up_after: Option<Duration>,
        ceilings: &[(MemberId, i64)],
        dialect: impl Fn(MemberId) -> Dialect,
    ) -> Self {
        Self::split(Algorithm::Ed25519, (t, n), give_up_after, ceilings, dialect)
    }

    /// A connected cluster with a BLS key, and member 1 as leader.
    pub(super) fn bls(t: u16, n: u16, dialect: impl Fn(MemberId) -> Dialect) -> Self {
        let mut cluster =
            Self::split(Algorithm::Bls12381, (t, n), Some(Duration::from_secs(3)), &[], dialect);
        cluster.connect_all();
        cluster.lead(Some(id(1)));
        cluster
    }

    /// A connected cluster of three, led by member 1, in which each member has its own vote
    /// encoding. The key is split 2-of-3 for `Some(algorithm)`, and whole otherwise.
    pub(super) fn with_vote_encodings(
        split: Option<Algorithm>,
        encodings: [VoteEncoding; 3],
    ) -> Self {
        let configure = |me: MemberId, key: ChainKey| {
            key.with_vote_encoding(encodings[usize::from(me.get()) - 1])
        };
        let Some(algorithm) = split else { return Self::around_with(3, None, configure) };
        let give_up_after = Some(Duration::from_secs(3));
        let mut cluster = Self::split_with(algorithm, (2, 3), give_up_after, &[], configure);
        cluster.connect_all();
        cluster.lead(Some(id(1)));
        cluster
    }

    fn split(
        algorithm: Algorithm,
        threshold: (u16, u16),
        give_up_after: Option<Duration>,
        ceilings: &[(MemberId, i64)],
        dialect: impl Fn(MemberId) -> Dialect,
    ) -> Self {
        let configure = |me, key: ChainKey| key.with_dialect(dialect(me));
        Self::split_with(algorithm, threshold, give_up_after, ceilings, configure)
    }

    fn split_with(
        algorithm: Algorithm,
        (t, n): (u16, u16),
        give_up_after: Option<Duration>,
        ceilings: &[(MemberId, i64)],
        configure: impl Fn(MemberId, ChainKey) -> ChainKey,
    ) -> Self {
        let (threshold, members) =
            (Threshold::new(t, n).unwrap(), (1..=n.into()).map(id).collect());
        let (public_key, mut shares) = crate::key_share::split(
            algorithm,
            &[3; 32],
            (threshold, &members),
            &mut TestRng(7, 0),
            |_, _| (),
        )
        .unwrap();
        let listed = ClusterKey {
            chain: chain(),
            public_key,
            threshold: Some(threshold),
            generation: 1,
            verifying_shares: shares
                .iter()
                .map(|(&member, share)| (member, share.public().clone()))
                .collect(),
        };
        Self::of(&members, give_up_after, ceilings, |me| {
            let share = shares.remove(&me).unwrap();
            let key = ChainKey::new(me, &listed, SetupHash([1; 32]), share).unwrap();
            configure(me, key)
        })
    }

    /// A connected cluster of n around one whole key, with member 1 as leader; n = 1 is a node alone.
    pub(super) fn whole(n: u16) -> Self {
        Self::whole_speaking(n, |_| Dialect::default())
    }

    /// The same, as in [`Self::v2`].
    pub(super) fn whole_v2(n: u16, v2: &[u64]) -> Self {
        Self::whole_speaking(n, |me| dialect(me, v2))
    }

    /// The same, whose members speak as each one's own settings say.
    pub(super) fn whole_speaking(n: u16, dialect: impl Fn(MemberId) -> Dialect) -> Self {
        Self::around(n, dialect, Some(4096))
    }

    /// The same with a key that signs messages of any length.
    pub(super) fn of_whole_without_limit(n: u16, v2: &[u64]) -> Self {
        Self::around(n, |me| dialect(me, v2), None)
    }

    fn around(n: u16, dialect: impl Fn(MemberId) -> Dialect, message_limit: Option<usize>) -> Self {
        Self::around_with(n, message_limit, |me, key| key.with_dialect(dialect(me)))
    }

    fn around_with(
        n: u16,
        message_limit: Option<usize>,
        configure: impl Fn(MemberId, ChainKey) -> ChainKey,
    ) -> Self {
        let members: BTreeSet<MemberId> = (1..=u64::from(n)).map(id).collect();
        let mut cluster = Self::of(&members, Some(Duration::from_secs(3)), &[], |me| {
            let info = WholeKeyInfo {
                chain: chain(),
                public_key: PublicKey::ed25519(whole_key().verifying_key().to_bytes()),
                approvals: Threshold::majority(n).unwrap(),
                setup: SetupHash([1; 32]),
                members: members.clone(),
                message_limit,
            };
            configure(me, ChainKey::whole(info).unwrap())
        });
        cluster.connect_all();
        cluster.lead(Some(id(1)));
        cluster
    }

    fn of(
        members: &BTreeSet<MemberId>,
        give_up_after: Option<Duration>,
        ceilings: &[(MemberId, i64)],
        mut key: impl FnMut(MemberId) -> ChainKey,
    ) -> Self {
        let now = Instant::now();
        let wall = WALL;
        let mut nodes = BTreeMap::new();
        let mut any_key = None;
        for &me in members {
            let key = Arc::new(key(me));
            any_key = Some(Arc::clone(&key));
            let ceiling = ceilings.iter().find(|(member, _)| *member == me);
            let ceiling = ceiling.map(|(_, height)| Height::new(*height).unwrap());
            let record = Record::never_signed(wall).with_ceiling(ceiling);
            let disk = Disk::new(&key, &record, incarnation(me));
            let signed_incarnation = SignedIncarnation::unsigned(me, incarnation(me));
            let start = super::starts::proven();
            let seed = u64::from(me.get()) + 100;
            let process = Process { signed_incarnation, start, key, disk, give_up_after, seed };
            nodes.insert(me, process.node(members, now, wall));
        }
        Self {
            nodes,
            members: members.clone(),
            wire: VecDeque::new(),
            deaf: BTreeSet::new(),
            held: Vec::new(),
            catch: None,
            key: any_key.unwrap(),
            now,
            wall,
            tamper: None,
            lose: None,
            lost: Vec::new(),
            failures: Vec::new(),
            carried: Vec::new(),
            tickets: 0,
            begun: 1000,
        }
    }

    /// The member serves a chain of its own, and not the one of all others. To be called before links are up.
    pub(super) fn serve_another_chain(&mut self, member: MemberId) {
        let mut rng = TestRng(9, 0);
        let threshold = self.key.threshold;
        let mut dealt = deal(&[4; 32], threshold, &mut rng).unwrap();
        let shares = dealt.verifying_shares.iter();
        let listed = ClusterKey {
            chain: ChainId::new("another-1").unwrap(),
            public_key: dealt.public_key.clone(),
            threshold: Some(threshold),
            generation: 1,
            verifying_shares: shares
                .map(|(&member, share)| (member, share.to_bytes().to_vec()))
                .collect(),
        };
        let share = dealt.shares.remove(&member).unwrap();
        let key = ChainKey::new(member, &listed, SetupHash([2; 32]), share).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let record = Record::never_signed(self.wall);
        WatermarkFile::create(dir.path(), &listed.chain, &key.id, &record).unwrap();
        let (_file, record, receipt) =
            WatermarkFile::open(dir.path(), &listed.chain, &key.id).unwrap();
        let height_jump = JumpLimit::default();
        let (record, receipt) = (Some(record), Some(receipt));
        let starting = Starting { key: Arc::new(key), record, receipt, height_jump };
        let options = EngineOptions {
            me: member,
            signed_incarnation: SignedIncarnation::unsigned(member, incarnation(member)),
            start: super::starts::proven(),
            tells_all: false,
            keep_open: Duration::ZERO,
            raft_generation: 1,
            unconfigured_chains: Vec::new(),
            unserved_keys: Vec::new(),
            members: self.nodes.keys().copied().collect(),
            incarnations: BTreeMap::new(),
            hedge: HedgeSecret::random(&mut rng).unwrap(),
            chains: vec![(starting, None)],
            session_base: u64::from(member.get()),
            replica: Box::new(|_, _, _| None),
        };
        let engine = Engine::new(options, rng, self.now, self.wall);
        self.nodes.get_mut(&member).unwrap().engine = engine;
    }

    pub(super) fn connect_all(&mut self) {
        let all: Vec<MemberId> = self.nodes.keys().copied().collect();
        for &a in &all {
            for &b in all.iter().filter(|&&b| b != a) {
                self.input(a, Input::Up { peer: b, link: link(a, b), incarnation: incarnation(b) });
            }
        }
        self.run();
        self.fill_pools();
    }

    pub(super) fn fill_pools(&mut self) {
        let all: Vec<MemberId> = self.nodes.keys().copied().collect();
        for me in all {
            while self.nodes.get_mut(&me).unwrap().engine.idle(self.now) {
                self.carry_out(me);
            }
        }
        self.run();
    }

    pub(super) fn lead(&mut self, leader: Option<MemberId>) {
        let all: Vec<MemberId> = self.nodes.keys().copied().collect();
        for me in all {
            self.input(me, Input::Leader(leader));
        }
        self.run();
    }

    /// The member is gone: its links drop, its messages are lost.
    pub(super) fn kill(&mut self, member: MemberId) {
        self.nodes.get_mut(&member).unwrap().alive = false;
        let all: Vec<MemberId> = self.nodes.keys().copied().collect();
        for me in all.into_iter().filter(|&me| me != member) {
            self.input(me, Input::Down { peer: member, link: link(me, member) });
        }
    }

    pub(super) fn ask(&mut self, at: MemberId, fields: Fields, extension: Option<&[u8]>) -> u64 {
        let extension = extension.map(|bytes| Extension::new(bytes.to_vec()));
        self.ask_for(at, fields, extension)
    }

    pub(super) fn ask_for(
        &mut self,
        at: MemberId,
        fields: Fields,
        extension: Option<Extension>,
    ) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.input(at, Input::Ask { ticket, chain: chain(), fields, extension });
        ticket
    }

    pub(super) fn ask_raw(&mut self, at: MemberId, message: RawMessage) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.input(at, Input::AskRaw { ticket, chain: chain(), message });
        ticket
    }

    /// Asks for raw bytes and runs until nothing moves, then the answer.
    pub(super) fn answer_raw(&mut self, at: MemberId, message: RawMessage) -> RawReply {
        let ticket = self.ask_raw(at, message);
        self.run();
        self.raw_reply(at, ticket).expect("no reply")
    }

    pub(super) fn raw_reply(&mut self, at: MemberId, ticket: u64) -> Option<RawReply> {
        let replies = &mut self.nodes.get_mut(&at).unwrap().raw_replies;
        let index = replies.iter().position(|reply| reply.ticket == ticket)?;
        Some(replies.remove(index))
    }

    /// Asks and runs until nothing moves, then the answer.
    pub(super) fn answer(
        &mut self,
        at: MemberId,
        fields: Fields,
        ext: Option<&[u8]>,
    ) -> Conclusion {
        let ticket = self.ask(at, fields, ext);
        self.run();
        self.reply(at, ticket).expect("no reply")
    }

    pub(super) fn reply(&mut self, at: MemberId, ticket: u64) -> Option<Conclusion> {
        let replies = &mut self.nodes.get_mut(&at).unwrap().replies;
        let index = replies.iter().position(|reply| reply.ticket == ticket)?;
        Some(replies.remove(index))
    }

    pub(super) fn input(&mut self, at: MemberId, input: Input) {
        let node = self.nodes.get_mut(&at).unwrap();
        if node.alive {
            node.engine.handle(input, self.now, self.wall);
            self.carry_out(at);
            while self.nodes.get_mut(&at).unwrap().engine.work(self.now) {
                self.carry_out(at);
            }
            while self.nodes.get_mut(&at).unwrap().engine.work_raw(self.now) {
                self.carry_out(at);
            }
        }
    }

    /// Time goes by, in steps of the nearest timer.
    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            self.run();
            let alive = self.nodes.iter().filter(|(_, node)| node.alive);
            let next = alive.map(|(&me, node)| (node.engine.next_timer(), me)).min();
            let Some((at, me)) = next.filter(|&(at, _)| at <= end) else { break };
            let passed = at.saturating_duration_since(self.now);
            self.now = self.now.max(at);
            self.wall.0 += u64::try_from(passed.as_millis()).unwrap();
            self.input(me, Input::Timer);
        }
        self.now = end;
    }

    /// Delivers messages and writes until nothing moves.
    pub(super) fn run(&mut self) {
        loop {
            let fast: Vec<MemberId> = self
                .nodes
                .iter()
                .filter(|(_, node)| node.alive && !node.slow_disk && !node.writes.is_empty())
                .map(|(&me, _)| me)
                .collect();
            for me in &fast {
                self.write_all(*me);
            }
            let willing: Vec<MemberId> = self
                .nodes
                .iter()
                .filter(|(_, node)| node.alive && node.key_is != KeyIs::Slow)
                .filter(|(_, node)| !node.uses.is_empty() || !node.raw_uses.is_empty())
                .map(|(&me, _)| me)
                .collect();
            for me in &willing {
                self.use_all(*me);
            }
            let counting: Vec<MemberId> = self
                .nodes
                .iter()
                .filter(|(_, node)| node.alive && !node.slow_arithmetic && !node.tasks.is_empty())
                .map(|(&me, _)| me)
                .collect();
            for me in &counting {
                self.compute_all(*me);
            }
            let keeping: Vec<MemberId> = self
                .nodes
                .iter()
                .filter(|(_, node)| node.alive && !node.slow_lives && !node.incarnations.is_empty())
                .map(|(&me, _)| me)
                .collect();
            for me in &keeping {
                self.keep_all(*me);
            }
            let Some((from, to, mut message)) = self.wire.pop_front() else {
                if fast.is_empty()
                    && willing.is_empty()
                    && counting.is_empty()
                    && keeping.is_empty()
                {
                    return;
                }
                continue;
            };
            if self.is_held_back(from, to, &message) {
                self.held.push((from, to, message));
                continue;
            }
            if let Some(tamper) = self.tamper {
                tamper(&mut message, from, to);
            }
            if self.lose.is_some_and(|lose| lose(&message)) {
                self.lost.push((from, to, message));
                continue;
            }
            if let Message::Answer(Answer { body: AnswerBody::Failed(failure), .. }) = &message {
                self.failures.push(*failure);
            }
            if let Some(extension) = message.extension() {
                self.carried.push((from, to, extension.total_bytes()));
            } else if message.names_extension() {
                self.carried.push((from, to, 0));
            }
            self.deliver(from, to, message);
        }
    }

    fn is_held_back(&self, from: MemberId, to: MemberId, message: &Message) -> bool {
        let caught = || self.catch.as_ref().is_some_and(|catch| catch(from, to, message));
        self.deaf.contains(&to) || caught()
    }

    /// One message arrives.
    pub(super) fn deliver(&mut self, from: MemberId, to: MemberId, message: Message) {
        let peer = self.nodes[&from].member;
        self.input(to, Input::Message { peer, link: link(to, from), message });
    }

    /// The disk of a member catches up.
    pub(super) fn write_all(&mut self, member: MemberId) {
        while let Some(next) = self.nodes.get_mut(&member).unwrap().writes.pop_front() {
            let receipt = self.nodes.get_mut(&member).unwrap().file.commit(&next).unwrap();
            self.input(member, Input::Written { chain: chain(), receipt });
        }
    }

    /// Somewhere a process of this member begins an incarnation, and asks another member.
    pub(super) fn ask_recovery(&mut self, of: MemberId, incarnation: Incarnation, asked: MemberId) {
        let message = Message::AskRecovery(SignedIncarnation::unsigned(of, incarnation));
        self.input(asked, Input::Message { peer: of, link: link(asked, of), message });
        self.run();
    }

    /// What a member stores about incarnations catches up.
    pub(super) fn keep_all(&mut self, member: MemberId) {
        while self.keep_one(member) {}
    }

    /// The same for the next thing; `false` if nothing waits.
    pub(super) fn keep_one(&mut self, member: MemberId) -> bool {
        let Some(keeps) = self.nodes.get_mut(&member).unwrap().incarnations.pop_front() else {
            return false;
        };
        let id = self.new_id();
        let node = self.nodes.get_mut(&member).unwrap();
        let input = match keeps {
            Keeps::SignedIncarnation(signed_incarnation) => {
                let (member, incarnation) =
                    (signed_incarnation.member(), signed_incarnation.incarnation());
                node.disk.record(&[signed_incarnation]);
                Input::IncarnationStored { member, incarnation }
            }
            Keeps::Begin(number) => {
                node.disk.own = Incarnation { number, id };
                Input::IncarnationBegun(SignedIncarnation::unsigned(node.member, node.disk.own))
            }
            Keeps::Adopt { incarnations, unconfigured_chains } => {
                node.disk.record(&incarnations);
                let unconfigured_chains = unconfigured_chains
                    .into_iter()
                    .map(|(chain, key, next)| ((chain, key), next.record().clone()));
                node.disk.unconfigured_chains.extend(unconfigured_chains);
                Input::Adopted
            }
            Keeps::Prove => Input::Proven,
        };
        self.input(member, input);
        true
    }

    /// The arithmetic of a member catches up.
    pub(super) fn compute_all(&mut self, member: MemberId) {
        while let Some(task) = self.nodes.get_mut(&member).unwrap().tasks.pop_front() {
            self.input(member, Input::Computed(Box::new(task.run())));
        }
    }

    /// The whole key of a member does what waits for it.
    pub(super) fn use_all(&mut self, member: MemberId) {
        while self.use_one(member) {}
    }

    /// The same for the next thing; `false` if nothing waits.
    pub(super) fn use_one(&mut self, member: MemberId) -> bool {
        if let Some(approved) = self.nodes.get_mut(&member).unwrap().uses.pop_front() {
            let sign = |bytes: &[u8]| {
                Signature::new(Algorithm::Ed25519, whole_key().sign(bytes).to_bytes())
            };
            let result = match self.nodes[&member].key_is {
                KeyIs::Broken => Err(KeyFault::Unreachable("gone".to_owned())),
                KeyIs::Lying => Ok(Signatures {
                    vote: approved.vote().map(|_| sign(b"other bytes")),
                    extension: approved.extension().map(sign),
                    non_rp: approved.non_rp().map(sign),
                }),
                KeyIs::Forgetful => Ok(Signatures {
                    vote: approved.vote().map(sign),
                    extension: approved.extension().map(sign),
                    non_rp: None,
                }),
                KeyIs::Well | KeyIs::Slow => Ok(Signatures {
                    vote: approved.vote().map(sign),
                    extension: approved.extension().map(sign),
                    non_rp: approved.non_rp().map(sign),
                }),
            };
            self.input(member, Input::KeyUsed { chain: chain(), result });
            return true;
        }
        if let Some(allowed) = self.nodes.get_mut(&member).unwrap().raw_uses.pop_front() {
            let sign = |bytes: &[u8]| {
                Signature::new(Algorithm::Ed25519, whole_key().sign(bytes).to_bytes())
            };
            let result = match self.nodes[&member].key_is {
                KeyIs::Broken => Err(KeyFault::Unreachable("gone".to_owned())),
                KeyIs::Lying => Ok(sign(b"other bytes")),
                KeyIs::Well | KeyIs::Slow | KeyIs::Forgetful => Ok(sign(allowed.as_bytes())),
            };
            self.input(member, Input::KeyUsedRaw { chain: chain(), result });
            return true;
        }
        false
    }

    fn carry_out(&mut self, me: MemberId) {
        let node = self.nodes.get_mut(&me).unwrap();
        for effect in node.engine.take_effects() {
            match effect {
                Effect::Write { transition, .. } => node.writes.push_back(transition),
                Effect::Send { link: LinkId(link), message } => {
                    let to = id(link % 100);
                    self.wire.push_back((me, to, message));
                }
                Effect::UseKey { approved, .. } => node.uses.push_back(approved),
                Effect::SignRaw { allowed, .. } => node.raw_uses.push_back(allowed),
                Effect::RawReply(reply) => node.raw_replies.push(reply),
                Effect::Compute(task) => node.tasks.push_back(*task),
                Effect::StepDown => node.stepped_down += 1,
                Effect::Reply(reply) => node.replies.push(reply),
                Effect::Replicate(settled) => node.replicated.push(settled),
                Effect::LetValidatorsGo | Effect::LetValidatorsOfGo(_) => {
                    node.disconnect_validators += 1;
                }
                Effect::StoreIncarnation(signed_incarnation) => {
                    node.incarnations.push_back(Keeps::SignedIncarnation(signed_incarnation))
                }
                Effect::BeginIncarnation { number } => {
                    node.incarnations.push_back(Keeps::Begin(number))
                }
                Effect::Adopt { incarnations, unconfigured_chains } => {
                    node.incarnations.push_back(Keeps::Adopt { incarnations, unconfigured_chains });
                }
                Effect::Prove => node.incarnations.push_back(Keeps::Prove),
                Effect::Superseded { begun, .. } => node.superseded = Some(begun),
                Effect::ForgetMembers(members) => {
                    node.disk.incarnations.retain(|member, _| !members.contains(member));
                }
                Effect::RaftGeneration { .. } | Effect::Count(_) => {}
            }
        }
    }
}

/// What a member's settings say of the chain.
pub(super) fn dialect(me: MemberId, v2: &[u64]) -> Dialect {
    match v2.contains(&u64::from(me.get())) {
        true => Dialect { version: Version::V2, non_rp_extensions: true, ..Dialect::default() },
        false => Dialect::default(),
    }
}
