//! A simulated cluster: real engines, with an in-memory network, disks and clock.
//!
//! A test submits a request with [`Cluster::ask`]. The engines' effects go into queues, which
//! [`Cluster::run`] drains without advancing the clock. Only [`Cluster::advance`] fires timers. To
//! inject a fault, a test stalls a queue, or holds back, modifies or drops messages. Raft is not
//! simulated: the test sets the leader and the replicated signature.
//!
//! A key is either *split* into threshold shares, or *whole* and usable with the approval of a
//! majority. An *incarnation* is a number that a cosigner raises in each state recovery, which
//! *supersedes* its older processes.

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
use crate::raft::SettledSignature;
use crate::signing::{
    ChainKey, Conclusion, Effect, Engine, EngineOptions, InitialChainState, Input, RawReply, Task,
    WholeKeyInfo,
};
use crate::types::{
    Algorithm, ChainId, ClusterKey, Height, Incarnation, KeyId, MemberId, PublicKey, Round,
    SetupHash, Signature, Threshold, Timestamp, UnixMillis,
};
use crate::watermark::{JumpLimit, Record, SlotDisk, Transition, WatermarkFile};

/// The wall-clock time at which every test starts.
pub(super) const START_TIME: UnixMillis = UnixMillis(1_700_000_000_000);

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

/// An in-memory watermark file. Clones share the bytes, so a test can read them after the process
/// that wrote them has crashed.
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

/// One cosigner process: its engine, its disk, and the effects that are still pending.
pub(super) struct SimCosigner {
    pub(super) member: MemberId,
    pub(super) key: Arc<ChainKey>,
    pub(super) give_up_after: Option<Duration>,
    pub(super) disk: Disk,
    pub(super) bytes: MemoryDisk,
    pub(super) engine: Engine<TestRng>,
    pub(super) file: WatermarkFile<MemoryDisk>,
    pub(super) writes: VecDeque<Transition>,
    /// Writes stay in the queue until [`Cluster::flush_watermark_writes`].
    pub(super) slow_watermark_writes: bool,
    pub(super) replies: Vec<Conclusion>,
    pub(super) replicated: Vec<SettledSignature>,
    /// The latest signature in this cosigner's Raft replica. The test sets it.
    pub(super) replica: Arc<Mutex<Option<SettledSignature>>>,
    /// The addresses of the nodes that this cosigner was asked to leave.
    pub(super) left: Vec<String>,
    pub(super) stepped_down: usize,
    /// The members to which placement has asked to transfer leadership.
    pub(super) transfers: Vec<MemberId>,
    pub(super) raw_replies: Vec<RawReply>,
    /// Pending calls to the whole key for raw bytes.
    pub(super) raw_key_calls: VecDeque<RawAllowed>,
    /// Pending calls to the whole key for approved votes and proposals.
    pub(super) key_calls: VecDeque<Approved>,
    pub(super) key_behaviour: KeyBehaviour,
    /// Pending computations that the engine has delegated to a background thread.
    pub(super) tasks: VecDeque<Task>,
    /// Tasks stay in the queue until [`Cluster::compute_all`].
    pub(super) slow_tasks: bool,
    pub(super) alive: bool,
    /// Pending writes of incarnations and of the results of state recovery.
    pub(super) recovery_writes: VecDeque<RecoveryWrite>,
    /// Recovery writes stay in the queue until [`Cluster::flush_recovery_writes`].
    pub(super) slow_recovery_writes: bool,
    /// The newer incarnation of the same member that has stopped this process.
    pub(super) superseded: Option<Incarnation>,
}

/// A pending write of an incarnation, of the results of state recovery, or of the boot record.
pub(super) enum RecoveryWrite {
    SignedIncarnation(SignedIncarnation),
    /// Starts an own incarnation with this number.
    Begin(u64),
    Adopt {
        incarnations: Vec<SignedIncarnation>,
        unconfigured_chains: Vec<(ChainId, KeyId, Transition)>,
    },
    /// Writes the boot record.
    Prove,
}

/// Selects messages by the sender's seat, the receiver's seat and the content.
pub(super) type MessageFilter = Box<dyn Fn(MemberId, MemberId, &Message) -> bool>;

/// How a whole key responds to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyBehaviour {
    Healthy,
    /// Calls stay in the queue until [`Cluster::run_key_calls`].
    Slow,
    /// Fails every time.
    Broken,
    /// Returns a signature over other bytes.
    SignsWrongBytes,
    /// Omits the signature of the non-replay-protected extension.
    OmitsNonRp,
}

/// The cosigner processes of a cluster, and the messages in flight between them.
///
/// Each process is addressed by its *seat*. The seat is normally the member ID. A second process of
/// the same member gets another seat from `clone_of`.
pub(super) struct Cluster {
    pub(super) cosigners: BTreeMap<MemberId, SimCosigner>,
    pub(super) members: BTreeSet<MemberId>,
    /// Messages in flight, as (sender, receiver, message).
    pub(super) wire: VecDeque<(MemberId, MemberId, Message)>,
    /// Seats whose incoming messages are held back in `held`.
    pub(super) unresponsive: BTreeSet<MemberId>,
    pub(super) held: Vec<(MemberId, MemberId, Message)>,
    /// Selects further messages to hold back.
    pub(super) hold_filter: Option<MessageFilter>,
    pub(super) key: Arc<ChainKey>,
    pub(super) now: Instant,
    pub(super) wall: UnixMillis,
    /// Modifies each message before delivery. It is given the sender and the receiver.
    pub(super) tamper: Option<fn(&mut Message, MemberId, MemberId)>,
    /// Selects messages to drop. They are collected in `lost`.
    pub(super) drop_filter: Option<fn(&Message) -> bool>,
    pub(super) lost: Vec<(MemberId, MemberId, Message)>,
    /// The failures that cosigners have answered with, except in answers for raw bytes.
    pub(super) failures: Vec<Failure>,
    /// The size of the extension in each delivered message that has one, as (sender, receiver,
    /// bytes). The size is 0 if the message only names the extension by its digest.
    pub(super) carried: Vec<(MemberId, MemberId, usize)>,
    tickets: u64,
    /// The source of unique process seeds and incarnation IDs.
    pub(super) id_counter: u64,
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

/// The ID of the link to `peer`, as seen from the seat `at`. Each end has its own ID. The last two
/// decimal digits are the peer's seat, which `apply_effects` uses to route messages.
pub(super) fn link(at: MemberId, peer: MemberId) -> LinkId {
    LinkId(u64::from(at.get()) * 100 + u64::from(peer.get()))
}

impl Cluster {
    /// Asserts that `signature` is a valid Ed25519 signature of `message` by the cluster's key.
    pub(super) fn assert_verifies(&self, message: &[u8], signature: &[u8; 64]) {
        let signature = Signature::new(Algorithm::Ed25519, *signature);
        assert!(self.key.verifier.accepts(message, &signature));
    }

    /// A connected t-of-n cluster with full nonce pools and cosigner 1 as leader.
    pub(super) fn new(t: u16, n: u16) -> Self {
        let mut cluster = Self::unconnected(t, n, Some(Duration::from_secs(3)));
        cluster.connect_all();
        cluster.set_leader(Some(id(1)));
        cluster
    }

    /// Like [`Self::new`], but `members` are configured for a v2 chain with non-replay-protected
    /// extensions.
    pub(super) fn v2(t: u16, n: u16, members: &[u64]) -> Self {
        let dialect = |me| dialect(me, members);
        let mut cluster = Self::split_ed25519(t, n, Some(Duration::from_secs(3)), &[], dialect);
        cluster.connect_all();
        cluster.set_leader(Some(id(1)));
        cluster
    }

    /// Like [`Self::new`], with a ceiling on some cosigners.
    pub(super) fn with_ceilings(t: u16, n: u16, ceilings: &[(MemberId, i64)]) -> Self {
        let default_dialect = |_| Dialect::default();
        let mut cluster =
            Self::split_ed25519(t, n, Some(Duration::from_secs(3)), ceilings, default_dialect);
        cluster.connect_all();
        cluster.set_leader(Some(id(1)));
        cluster
    }

    pub(super) fn unconnected(t: u16, n: u16, give_up_after: Option<Duration>) -> Self {
        Self::split_ed25519(t, n, give_up_after, &[], |_| Dialect::default())
    }

    /// Like [`Self::new`], with a dialect for each cosigner.
    pub(super) fn with_dialects(t: u16, n: u16, dialect: impl Fn(MemberId) -> Dialect) -> Self {
        let mut cluster = Self::split_ed25519(t, n, Some(Duration::from_secs(3)), &[], dialect);
        cluster.connect_all();
        cluster.set_leader(Some(id(1)));
        cluster
    }

    fn split_ed25519(
        t: u16,
        n: u16,
        give_up_after: Option<Duration>,
        ceilings: &[(MemberId, i64)],
        dialect: impl Fn(MemberId) -> Dialect,
    ) -> Self {
        Self::split(Algorithm::Ed25519, (t, n), give_up_after, ceilings, dialect)
    }

    /// A connected cluster with a BLS key, and cosigner 1 as leader.
    pub(super) fn bls(t: u16, n: u16, dialect: impl Fn(MemberId) -> Dialect) -> Self {
        let mut cluster =
            Self::split(Algorithm::Bls12381, (t, n), Some(Duration::from_secs(3)), &[], dialect);
        cluster.connect_all();
        cluster.set_leader(Some(id(1)));
        cluster
    }

    /// A connected cluster of three, led by cosigner 1, in which each cosigner has its own vote
    /// encoding. The key is split 2-of-3 for `Some(algorithm)`, and whole otherwise.
    pub(super) fn with_vote_encodings(
        split: Option<Algorithm>,
        encodings: [VoteEncoding; 3],
    ) -> Self {
        let configure = |me: MemberId, key: ChainKey| {
            key.with_vote_encoding(encodings[usize::from(me.get()) - 1])
        };
        let Some(algorithm) = split else { return Self::whole_with(3, None, configure) };

        let give_up_after = Some(Duration::from_secs(3));
        let mut cluster = Self::split_with(algorithm, (2, 3), give_up_after, &[], configure);
        cluster.connect_all();
        cluster.set_leader(Some(id(1)));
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
        let threshold = Threshold::new(t, n).unwrap();
        let members = (1..=n.into()).map(id).collect();
        let (public_key, mut shares) = crate::key_share::split(
            algorithm,
            &[3; 32],
            (threshold, &members),
            &mut TestRng(7, 0),
            |_, _| (),
        )
        .unwrap();
        let cluster_key = ClusterKey {
            chain: chain(),
            public_key,
            threshold: Some(threshold),
            generation: 1,
            verifying_shares: shares
                .iter()
                .map(|(&member, share)| (member, share.public().clone()))
                .collect(),
        };

        Self::from_keys(&members, give_up_after, ceilings, |me| {
            let share = shares.remove(&me).unwrap();
            let key = ChainKey::new(me, &cluster_key, SetupHash([1; 32]), share).unwrap();
            configure(me, key)
        })
    }

    /// A connected cluster that uses one whole key, with cosigner 1 as leader. With n = 1, it is a
    /// standalone signer.
    pub(super) fn whole(n: u16) -> Self {
        Self::whole_with_dialects(n, |_| Dialect::default())
    }

    /// Like [`Self::whole`], but the cosigners in `v2` are configured as in [`Self::v2`].
    pub(super) fn whole_v2(n: u16, v2: &[u64]) -> Self {
        Self::whole_with_dialects(n, |me| dialect(me, v2))
    }

    /// Like [`Self::whole`], with a dialect for each cosigner.
    pub(super) fn whole_with_dialects(n: u16, dialect: impl Fn(MemberId) -> Dialect) -> Self {
        Self::whole_with_limit(n, dialect, Some(4096))
    }

    /// Like [`Self::whole_v2`], with a key that signs messages of any length.
    pub(super) fn whole_without_limit(n: u16, v2: &[u64]) -> Self {
        Self::whole_with_limit(n, |me| dialect(me, v2), None)
    }

    fn whole_with_limit(
        n: u16,
        dialect: impl Fn(MemberId) -> Dialect,
        message_limit: Option<usize>,
    ) -> Self {
        Self::whole_with(n, message_limit, |me, key| key.with_dialect(dialect(me)))
    }

    fn whole_with(
        n: u16,
        message_limit: Option<usize>,
        configure: impl Fn(MemberId, ChainKey) -> ChainKey,
    ) -> Self {
        let members: BTreeSet<MemberId> = (1..=u64::from(n)).map(id).collect();
        let mut cluster = Self::from_keys(&members, Some(Duration::from_secs(3)), &[], |me| {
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
        cluster.set_leader(Some(id(1)));
        cluster
    }

    fn from_keys(
        members: &BTreeSet<MemberId>,
        give_up_after: Option<Duration>,
        ceilings: &[(MemberId, i64)],
        mut key: impl FnMut(MemberId) -> ChainKey,
    ) -> Self {
        let now = Instant::now();
        let wall = START_TIME;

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
            nodes.insert(me, process.spawn(members, now, wall));
        }

        Self {
            cosigners: nodes,
            members: members.clone(),
            wire: VecDeque::new(),
            unresponsive: BTreeSet::new(),
            held: Vec::new(),
            hold_filter: None,
            key: any_key.unwrap(),
            now,
            wall,
            tamper: None,
            drop_filter: None,
            lost: Vec::new(),
            failures: Vec::new(),
            carried: Vec::new(),
            tickets: 0,
            id_counter: 1000,
        }
    }

    /// Makes the cosigner serve a different chain from its peers. Call it before any link is up.
    pub(super) fn serve_another_chain(&mut self, member: MemberId) {
        let mut rng = TestRng(9, 0);
        let threshold = self.key.threshold;
        let mut dealt = deal(&[4; 32], threshold, &mut rng).unwrap();
        let shares = dealt.verifying_shares.iter();
        let cluster_key = ClusterKey {
            chain: ChainId::new("another-1").unwrap(),
            public_key: dealt.public_key.clone(),
            threshold: Some(threshold),
            generation: 1,
            verifying_shares: shares
                .map(|(&member, share)| (member, share.to_bytes().to_vec()))
                .collect(),
        };

        let share = dealt.shares.remove(&member).unwrap();
        let key = ChainKey::new(member, &cluster_key, SetupHash([2; 32]), share).unwrap();

        let dir = tempfile::tempdir().unwrap();
        let record = Record::never_signed(self.wall);
        WatermarkFile::create(dir.path(), &cluster_key.chain, &key.id, &record).unwrap();
        let (_file, record, receipt) =
            WatermarkFile::open(dir.path(), &cluster_key.chain, &key.id).unwrap();
        let height_jump = JumpLimit::default();
        let record = Some(record);
        let receipt = Some(receipt);
        let initial_state = InitialChainState {
            key: Arc::new(key),
            record,
            receipt,
            height_jump,
            hold: cosigner_core::provenance::Hold::default(),
        };

        let options = EngineOptions {
            me: member,
            signed_incarnation: SignedIncarnation::unsigned(member, incarnation(member)),
            start: super::starts::proven(),
            announces_incarnation: false,
            keep_open: Duration::ZERO,
            raft_generation: 1,
            unconfigured_chains: Vec::new(),
            unserved_keys: Vec::new(),
            members: self.cosigners.keys().copied().collect(),
            incarnations: BTreeMap::new(),
            hedge: HedgeSecret::random(&mut rng).unwrap(),
            chains: vec![(initial_state, None)],
            session_base: u64::from(member.get()),
            replica: Box::new(|_, _, _| None),
        };

        let engine = Engine::new(options, rng, self.now, self.wall);
        self.cosigners.get_mut(&member).unwrap().engine = engine;
    }

    pub(super) fn connect_all(&mut self) {
        let all: Vec<MemberId> = self.cosigners.keys().copied().collect();
        for &a in &all {
            for &b in all.iter().filter(|&&b| b != a) {
                self.input(a, Input::Up { peer: b, link: link(a, b), incarnation: incarnation(b) });
            }
        }

        self.run();
        self.fill_pools();
    }

    /// Lets the first pings pass without delay, so that a later delay is not taken for distance.
    pub(super) fn measure_distances(&mut self) {
        self.advance(Duration::ZERO);
    }

    /// Gives every engine the idle time to generate nonces and send their commitments.
    pub(super) fn fill_pools(&mut self) {
        let all: Vec<MemberId> = self.cosigners.keys().copied().collect();
        for me in all {
            while self.cosigners.get_mut(&me).unwrap().engine.idle(self.now) {
                self.apply_effects(me);
            }
        }
        self.run();
    }

    pub(super) fn set_leader(&mut self, leader: Option<MemberId>) {
        let all: Vec<MemberId> = self.cosigners.keys().copied().collect();
        for me in all {
            self.input(me, Input::Leader(leader));
        }
        self.run();
    }

    /// Stops the cosigner and notifies its peers that the links are down. Messages to it are lost.
    pub(super) fn kill(&mut self, member: MemberId) {
        self.cosigners.get_mut(&member).unwrap().alive = false;
        let all: Vec<MemberId> = self.cosigners.keys().copied().collect();
        for me in all.into_iter().filter(|&me| me != member) {
            self.input(me, Input::Down { peer: member, link: link(me, member) });
        }
    }

    /// Submits a node's request to the cosigner `at`. Returns the ticket for [`Self::reply`].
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

    /// Requests a signature of raw bytes, runs until the cluster is idle, and returns the reply.
    pub(super) fn answer_raw(&mut self, at: MemberId, message: RawMessage) -> RawReply {
        let ticket = self.ask_raw(at, message);
        self.run();
        self.raw_reply(at, ticket).expect("no reply")
    }

    pub(super) fn raw_reply(&mut self, at: MemberId, ticket: u64) -> Option<RawReply> {
        let replies = &mut self.cosigners.get_mut(&at).unwrap().raw_replies;
        let index = replies.iter().position(|reply| reply.ticket == ticket)?;
        Some(replies.remove(index))
    }

    /// Requests a signature, runs until the cluster is idle, and returns the reply.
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
        let replies = &mut self.cosigners.get_mut(&at).unwrap().replies;
        let index = replies.iter().position(|reply| reply.ticket == ticket)?;
        Some(replies.remove(index))
    }

    pub(super) fn input(&mut self, at: MemberId, input: Input) {
        let cosigner = self.cosigners.get_mut(&at).unwrap();
        if cosigner.alive {
            cosigner.engine.handle(input, self.now, self.wall);
            self.apply_effects(at);
            while self.cosigners.get_mut(&at).unwrap().engine.work(self.now) {
                self.apply_effects(at);
            }
            while self.cosigners.get_mut(&at).unwrap().engine.work_raw(self.now) {
                self.apply_effects(at);
            }
        }
    }

    /// Advances the clock by `time`, and fires the timers in order.
    pub(super) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            self.run();

            let alive = self.cosigners.iter().filter(|(_, cosigner)| cosigner.alive);
            let next = alive.map(|(&me, cosigner)| (cosigner.engine.next_timer(), me)).min();
            let Some((at, me)) = next.filter(|&(at, _)| at <= end) else { break };

            let passed = at.saturating_duration_since(self.now);
            self.now = self.now.max(at);
            self.wall.0 += u64::try_from(passed.as_millis()).unwrap();
            self.input(me, Input::Timer);
        }

        self.now = end;
    }

    /// Delivers messages and drains every queue that is not stalled, until the cluster is idle.
    pub(super) fn run(&mut self) {
        loop {
            let writing: Vec<MemberId> = self
                .cosigners
                .iter()
                .filter(|(_, cosigner)| {
                    cosigner.alive && !cosigner.slow_watermark_writes && !cosigner.writes.is_empty()
                })
                .map(|(&me, _)| me)
                .collect();
            for me in &writing {
                self.flush_watermark_writes(*me);
            }

            let signing: Vec<MemberId> = self
                .cosigners
                .iter()
                .filter(|(_, cosigner)| {
                    cosigner.alive && cosigner.key_behaviour != KeyBehaviour::Slow
                })
                .filter(|(_, cosigner)| {
                    !cosigner.key_calls.is_empty() || !cosigner.raw_key_calls.is_empty()
                })
                .map(|(&me, _)| me)
                .collect();
            for me in &signing {
                self.run_key_calls(*me);
            }

            let computing: Vec<MemberId> = self
                .cosigners
                .iter()
                .filter(|(_, cosigner)| {
                    cosigner.alive && !cosigner.slow_tasks && !cosigner.tasks.is_empty()
                })
                .map(|(&me, _)| me)
                .collect();
            for me in &computing {
                self.compute_all(*me);
            }

            let storing: Vec<MemberId> = self
                .cosigners
                .iter()
                .filter(|(_, cosigner)| {
                    cosigner.alive
                        && !cosigner.slow_recovery_writes
                        && !cosigner.recovery_writes.is_empty()
                })
                .map(|(&me, _)| me)
                .collect();
            for me in &storing {
                self.flush_recovery_writes(*me);
            }

            let Some((from, to, mut message)) = self.wire.pop_front() else {
                if writing.is_empty()
                    && signing.is_empty()
                    && computing.is_empty()
                    && storing.is_empty()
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
            if self.drop_filter.is_some_and(|drop_filter| drop_filter(&message)) {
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
        let caught = || self.hold_filter.as_ref().is_some_and(|catch| catch(from, to, message));
        self.unresponsive.contains(&to) || caught()
    }

    /// Delivers one message immediately, bypassing all filters.
    pub(super) fn deliver(&mut self, from: MemberId, to: MemberId, message: Message) {
        let peer = self.cosigners[&from].member;
        self.input(to, Input::Message { peer, link: link(to, from), message });
    }

    /// Completes the cosigner's pending watermark writes.
    pub(super) fn flush_watermark_writes(&mut self, member: MemberId) {
        while let Some(next) = self.cosigners.get_mut(&member).unwrap().writes.pop_front() {
            let receipt = self.cosigners.get_mut(&member).unwrap().file.commit(&next).unwrap();
            self.input(member, Input::Written { chain: chain(), receipt });
        }
    }

    /// Delivers a state recovery request to `asked`, as if another process of the member `of` had
    /// started `incarnation`.
    pub(super) fn ask_recovery(&mut self, of: MemberId, incarnation: Incarnation, asked: MemberId) {
        let message = Message::AskRecovery(SignedIncarnation::unsigned(of, incarnation));
        self.input(asked, Input::Message { peer: of, link: link(asked, of), message });
        self.run();
    }

    /// Completes the cosigner's pending recovery writes.
    pub(super) fn flush_recovery_writes(&mut self, member: MemberId) {
        while self.complete_recovery_write(member) {}
    }

    /// Completes the next recovery write. Returns `false` if none is pending.
    pub(super) fn complete_recovery_write(&mut self, member: MemberId) -> bool {
        let Some(write) = self.cosigners.get_mut(&member).unwrap().recovery_writes.pop_front()
        else {
            return false;
        };

        let id = self.new_id();
        let cosigner = self.cosigners.get_mut(&member).unwrap();
        let input = match write {
            RecoveryWrite::SignedIncarnation(signed_incarnation) => {
                let member = signed_incarnation.member();
                let incarnation = signed_incarnation.incarnation();
                cosigner.disk.record(&[signed_incarnation]);
                Input::IncarnationStored { member, incarnation }
            }
            RecoveryWrite::Begin(number) => {
                cosigner.disk.own = Incarnation { number, id };
                Input::IncarnationBegun(SignedIncarnation::unsigned(
                    cosigner.member,
                    cosigner.disk.own,
                ))
            }
            RecoveryWrite::Adopt { incarnations, unconfigured_chains } => {
                cosigner.disk.record(&incarnations);
                let unconfigured_chains = unconfigured_chains
                    .into_iter()
                    .map(|(chain, key, next)| ((chain, key), next.record().clone()));
                cosigner.disk.unconfigured_chains.extend(unconfigured_chains);
                Input::Adopted
            }
            RecoveryWrite::Prove => Input::Proven,
        };

        self.input(member, input);
        true
    }

    /// Runs the cosigner's pending background computations.
    pub(super) fn compute_all(&mut self, member: MemberId) {
        while let Some(task) = self.cosigners.get_mut(&member).unwrap().tasks.pop_front() {
            self.input(member, Input::Computed(Box::new(task.run())));
        }
    }

    /// Completes the pending calls to the cosigner's whole key.
    pub(super) fn run_key_calls(&mut self, member: MemberId) {
        while self.run_key_call(member) {}
    }

    /// Completes the next call to the whole key. Returns `false` if none is pending.
    pub(super) fn run_key_call(&mut self, member: MemberId) -> bool {
        if let Some(approved) = self.cosigners.get_mut(&member).unwrap().key_calls.pop_front() {
            let sign = |bytes: &[u8]| {
                Signature::new(Algorithm::Ed25519, whole_key().sign(bytes).to_bytes())
            };
            let result = match self.cosigners[&member].key_behaviour {
                KeyBehaviour::Broken => Err(KeyFault::Unreachable("gone".to_owned())),
                KeyBehaviour::SignsWrongBytes => Ok(Signatures {
                    vote: approved.vote().map(|_| sign(b"other bytes")),
                    extension: approved.extension().map(sign),
                    non_rp: approved.non_rp().map(sign),
                }),
                KeyBehaviour::OmitsNonRp => Ok(Signatures {
                    vote: approved.vote().map(sign),
                    extension: approved.extension().map(sign),
                    non_rp: None,
                }),
                KeyBehaviour::Healthy | KeyBehaviour::Slow => Ok(Signatures {
                    vote: approved.vote().map(sign),
                    extension: approved.extension().map(sign),
                    non_rp: approved.non_rp().map(sign),
                }),
            };
            self.input(member, Input::KeyUsed { chain: chain(), result });
            return true;
        }

        if let Some(allowed) = self.cosigners.get_mut(&member).unwrap().raw_key_calls.pop_front() {
            let sign = |bytes: &[u8]| {
                Signature::new(Algorithm::Ed25519, whole_key().sign(bytes).to_bytes())
            };
            let result = match self.cosigners[&member].key_behaviour {
                KeyBehaviour::Broken => Err(KeyFault::Unreachable("gone".to_owned())),
                KeyBehaviour::SignsWrongBytes => Ok(sign(b"other bytes")),
                KeyBehaviour::Healthy | KeyBehaviour::Slow | KeyBehaviour::OmitsNonRp => {
                    Ok(sign(allowed.as_bytes()))
                }
            };
            self.input(member, Input::KeyUsedRaw { chain: chain(), result });
            return true;
        }

        false
    }

    fn apply_effects(&mut self, me: MemberId) {
        let cosigner = self.cosigners.get_mut(&me).unwrap();
        for effect in cosigner.engine.take_effects() {
            match effect {
                Effect::Write { transition, .. } => cosigner.writes.push_back(transition),
                Effect::Send { link: LinkId(link), message } => {
                    let to = id(link % 100);
                    self.wire.push_back((me, to, message));
                }
                Effect::UseKey { approved, .. } => cosigner.key_calls.push_back(approved),
                Effect::SignRaw { allowed, .. } => cosigner.raw_key_calls.push_back(allowed),
                Effect::RawReply(reply) => cosigner.raw_replies.push(reply),
                Effect::Compute(task) => cosigner.tasks.push_back(*task),
                Effect::StepDown => cosigner.stepped_down += 1,
                Effect::TransferLeadership(to) => cosigner.transfers.push(to),
                Effect::Reply(reply) => cosigner.replies.push(reply),
                Effect::Replicate(settled) => cosigner.replicated.push(settled),
                Effect::Leave { address, .. } => cosigner.left.push(address),
                Effect::StoreIncarnation(signed_incarnation) => cosigner
                    .recovery_writes
                    .push_back(RecoveryWrite::SignedIncarnation(signed_incarnation)),
                Effect::BeginIncarnation { number } => {
                    cosigner.recovery_writes.push_back(RecoveryWrite::Begin(number))
                }
                Effect::Adopt { incarnations, unconfigured_chains } => {
                    cosigner
                        .recovery_writes
                        .push_back(RecoveryWrite::Adopt { incarnations, unconfigured_chains });
                }
                Effect::Prove => cosigner.recovery_writes.push_back(RecoveryWrite::Prove),
                Effect::Superseded { begun, .. } => cosigner.superseded = Some(begun),
                Effect::ForgetMembers(members) => {
                    cosigner.disk.incarnations.retain(|member, _| !members.contains(member));
                }
                Effect::RaftGeneration { .. } | Effect::Count(_) => {}
            }
        }
    }
}

/// The dialect of cosigner `me`: v2 with non-replay-protected extensions if it is listed in `v2`,
/// and the default otherwise.
pub(super) fn dialect(me: MemberId, v2: &[u64]) -> Dialect {
    if v2.contains(&u64::from(me.get())) {
        Dialect { version: Version::V2, non_rp_extensions: true, ..Dialect::default() }
    } else {
        Dialect::default()
    }
}
