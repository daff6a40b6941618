//! Three engines in one thread: what they say to each other for a vote, and how often they allocate memory for it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use allocation_counter::measure;
use cosigner::frost::HedgeSecret;
use cosigner::frost::deal::deal;
use cosigner::protocol::{Identity, LinkId, Message, SignedIncarnation};
use cosigner::signing::{ChainKey, Effect, Engine, EngineOptions, Input, Starting, Verdict};
use cosigner::types::{
    ChainId, ClusterKey, Incarnation, MemberId, SetupHash, Threshold, UnixMillis,
};
use cosigner::watermark::{JumpLimit, Record, WatermarkFile, Watermarked};
use getrandom::SysRng;
use tempfile::TempDir;

use crate::support::asker::{Ask, Kind};

/// The member that leads.
pub const LEADER: u64 = 1;

const WALL: UnixMillis = UnixMillis(1_700_000_000_000);

/// What one vote took.
pub struct Vote {
    /// The messages that were sent until its validator had the reply.
    pub messages: Vec<String>,
    /// Allocations in the leader's engine.
    pub leader: u64,
    /// Allocations in the other engines.
    pub others: u64,
}

struct Node {
    engine: Engine<SysRng>,
    file: WatermarkFile,
    /// Receipts that the engine has not got yet.
    written: VecDeque<Watermarked>,
    allocations: u64,
}

/// A 2-of-3 cluster whose clock stands still.
pub struct Engines {
    nodes: BTreeMap<MemberId, Node>,
    /// Messages under way: from whom, on which of its links.
    wire: VecDeque<(MemberId, LinkId, Message)>,
    /// Messages sent since the last request.
    sent: Vec<String>,
    verdict: Option<Verdict>,
    now: Instant,
    _directory: TempDir,
}

fn chain() -> ChainId {
    ChainId::new("counted-1").unwrap()
}

fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

fn incarnation(member: MemberId) -> Incarnation {
    Incarnation { number: 1, id: [u8::try_from(member.get()).unwrap(); 16] }
}

/// The link of a member to another one; both ends have their own number for it.
fn link(at: MemberId, to: MemberId) -> LinkId {
    LinkId(u64::from(at.get()) * 10 + u64::from(to.get()))
}

impl Engines {
    /// All of them, with links to each other and a leader.
    pub fn connected() -> Self {
        let threshold = Threshold::new(2, 3).unwrap();
        let mut dealt = deal(&[3; 32], threshold, &mut SysRng).unwrap();
        let shares = dealt.verifying_shares.iter();
        let listed = ClusterKey {
            chain: chain(),
            public_key: dealt.public_key.clone(),
            threshold: Some(threshold),
            generation: 1,
            verifying_shares: shares.map(|(&id, share)| (id, share.to_bytes().to_vec())).collect(),
        };
        let members: BTreeSet<MemberId> = dealt.shares.keys().copied().collect();
        let (directory, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let mut nodes = BTreeMap::new();
        for &me in &members {
            let share = dealt.shares.remove(&me).unwrap();
            let key = ChainKey::new(me, &listed, SetupHash([1; 32]), share).unwrap();
            let home = directory.path().join(me.to_string());
            nodes.insert(me, Node::new(me, &members, key, &home, now));
        }
        let (wire, sent) = (VecDeque::new(), Vec::new());
        let mut engines = Self { nodes, wire, sent, verdict: None, now, _directory: directory };
        for &at in &members {
            for &peer in members.iter().filter(|peer| **peer != at) {
                let incarnation = incarnation(peer);
                engines.input(at, Input::Up { peer, link: link(at, peer), incarnation });
            }
        }
        engines.rest();
        for &at in &members {
            engines.input(at, Input::Leader(Some(id(LEADER))));
        }
        engines
    }

    /// The validator of a member asks for a prevote.
    pub fn vote(&mut self, at: u64, height: i64) -> Vote {
        self.rest();
        self.sent.clear();
        self.verdict = None;
        for node in self.nodes.values_mut() {
            node.allocations = 0;
        }
        let fields = Ask::new(Kind::Prevote, height, [9; 32]).fields;
        self.input(id(at), Input::Ask { ticket: 0, chain: chain(), fields, extension: None });
        while self.verdict.is_none() && self.deliver() {}
        assert!(matches!(self.verdict, Some(Verdict::Signed(_))), "{:?}", self.verdict);
        let all: u64 = self.nodes.values().map(|node| node.allocations).sum();
        let leader = self.nodes[&id(LEADER)].allocations;
        Vote { messages: self.sent.clone(), leader, others: all - leader }
    }

    /// All messages arrive, and every engine prepares what it can: nonces, and commitments of others.
    fn rest(&mut self) {
        let (now, members) = (self.now, self.nodes.keys().copied().collect::<Vec<_>>());
        let mut is_busy = true;
        while is_busy {
            while self.deliver() {}
            is_busy = false;
            for &at in &members {
                is_busy |= self.run(at, |engine| engine.idle(now));
            }
        }
    }

    /// The next message arrives; `false` if none is under way.
    fn deliver(&mut self) -> bool {
        let Some((from, on, message)) = self.wire.pop_front() else { return false };
        let to = id(on.0 % 10);
        self.input(to, Input::Message { peer: from, link: link(to, from), message });
        true
    }

    fn input(&mut self, at: MemberId, input: Input) {
        let now = self.now;
        self.run(at, |engine| engine.handle(input, now, WALL));
        // Shares are computed while the watermark is being written.
        while self.run(at, |engine| engine.work(now)) {}
        while let Some(receipt) = self.nodes.get_mut(&at).unwrap().written.pop_front() {
            self.input(at, Input::Written { chain: chain(), receipt });
        }
    }

    /// Has an engine do something, counts its allocations, and carries out what it wants.
    fn run<T>(&mut self, at: MemberId, act: impl FnOnce(&mut Engine<SysRng>) -> T) -> T {
        let node = self.nodes.get_mut(&at).unwrap();
        let mut done = None;
        let counted = measure(|| {
            let result = act(&mut node.engine);
            done = Some((result, node.engine.take_effects()));
        });
        node.allocations += counted.count_total;
        let (result, effects) = done.unwrap();
        for effect in effects {
            match effect {
                Effect::Send { link, message } => {
                    if self.verdict.is_none() {
                        self.sent.push(name(&message));
                    }
                    self.wire.push_back((at, link, message));
                }
                Effect::Write { transition, .. } => {
                    node.written.push_back(node.file.commit(&transition).unwrap());
                }
                Effect::Reply(reply) => self.verdict = Some(reply.verdict),
                // Raft's, which is not here.
                _ => {}
            }
        }
        result
    }
}

impl Node {
    fn new(
        me: MemberId,
        members: &BTreeSet<MemberId>,
        key: ChainKey,
        home: &Path,
        now: Instant,
    ) -> Self {
        fs::create_dir(home).unwrap();
        WatermarkFile::create(home, &chain(), &key.id, &Record::never_signed(WALL)).unwrap();
        let (file, record, receipt) = WatermarkFile::open(home, &chain(), &key.id).unwrap();
        let starting = Starting {
            key: Arc::new(key),
            record: Some(record),
            receipt: Some(receipt),
            height_jump: JumpLimit::default(),
        };
        let options = EngineOptions {
            me,
            signed_incarnation: SignedIncarnation::begin(
                &Identity::generate().unwrap(),
                me,
                incarnation(me),
            )
            .unwrap(),
            start: crate::support::starts::proven(),
            tells_all: false,
            keep_open: cosigner::signing::KEEP_OPEN,
            raft_generation: 1,
            unconfigured_chains: Vec::new(),
            unserved_keys: Vec::new(),
            members: members.clone(),
            incarnations: BTreeMap::new(),
            hedge: HedgeSecret::random(&mut SysRng).unwrap(),
            chains: vec![(starting, None)],
            session_base: u64::from(me.get()),
            replica: Box::new(|_, _, _| None),
        };
        let engine = Engine::new(options, SysRng, now, WALL);
        Self { engine, file, written: VecDeque::new(), allocations: 0 }
    }
}

/// `ShareRequest`, `Answer` and so on.
fn name(message: &Message) -> String {
    let text = format!("{message:?}");
    text.split(['(', ' ']).next().unwrap_or_default().to_owned()
}
