//! Runs three engines in one thread, and counts the messages and allocations of a vote.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use allocation_counter::measure;
use cosigner::frost::HedgeSecret;
use cosigner::frost::deal::deal;
use cosigner::protocol::{Identity, LinkId, Message, SignedIncarnation};
use cosigner::signing::{
    ChainKey, Effect, Engine, EngineOptions, InitialChainState, Input, Verdict,
};
use cosigner::types::{
    ChainId, ClusterKey, Incarnation, MemberId, SetupHash, Threshold, UnixMillis,
};
use cosigner::watermark::{JumpLimit, Record, WatermarkFile, Watermarked};
use getrandom::SysRng;
use tempfile::TempDir;

use crate::support::mock_node::{Kind, NodeRequest};

/// The member ID of the leader.
pub const LEADER: u64 = 1;

const WALL_CLOCK: UnixMillis = UnixMillis(1_700_000_000_000);

/// The cost of one vote.
pub struct VoteCost {
    /// The messages that were sent until the node had its reply.
    pub messages: Vec<String>,
    /// Allocations in the leader's engine.
    pub leader_allocations: u64,
    /// Allocations in the other engines.
    pub follower_allocations: u64,
}

struct EngineHost {
    engine: Engine<SysRng>,
    file: WatermarkFile,
    /// Write receipts that have not been delivered to the engine yet.
    written: VecDeque<Watermarked>,
    allocations: u64,
}

/// A 2-of-3 cluster whose clock stands still.
pub struct Engines {
    hosts: BTreeMap<MemberId, EngineHost>,
    /// Messages in flight, with their sender and the sender's link.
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

/// The ID of the link from `member` to `to`. Each end has its own ID, whose last digit is the peer.
fn link(member: MemberId, to: MemberId) -> LinkId {
    LinkId(u64::from(member.get()) * 10 + u64::from(to.get()))
}

impl Engines {
    /// Creates three engines that are connected to each other and have a leader.
    pub fn connected() -> Self {
        let threshold = Threshold::new(2, 3).unwrap();
        let mut dealt = deal(&[3; 32], threshold, &mut SysRng).unwrap();
        let shares = dealt.verifying_shares.iter();
        let cluster_key = ClusterKey {
            chain: chain(),
            public_key: dealt.public_key.clone(),
            threshold: Some(threshold),
            generation: 1,
            verifying_shares: shares.map(|(&id, share)| (id, share.to_bytes().to_vec())).collect(),
        };

        let members: BTreeSet<MemberId> = dealt.shares.keys().copied().collect();
        let directory = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut hosts = BTreeMap::new();
        for &me in &members {
            let share = dealt.shares.remove(&me).unwrap();
            let key = ChainKey::new(me, &cluster_key, SetupHash([1; 32]), share).unwrap();
            let home = directory.path().join(me.to_string());
            hosts.insert(me, EngineHost::new(me, &members, key, &home, now));
        }

        let wire = VecDeque::new();
        let sent = Vec::new();
        let mut engines = Self { hosts, wire, sent, verdict: None, now, _directory: directory };

        for &member in &members {
            for &peer in members.iter().filter(|peer| **peer != member) {
                let incarnation = incarnation(peer);
                engines.input(member, Input::Up { peer, link: link(member, peer), incarnation });
            }
        }
        engines.settle();

        for &member in &members {
            engines.input(member, Input::Leader(Some(id(LEADER))));
        }
        engines
    }

    /// Has the node of `member` request a prevote.
    pub fn vote(&mut self, member: u64, height: i64) -> VoteCost {
        self.settle();
        self.sent.clear();
        self.verdict = None;
        for host in self.hosts.values_mut() {
            host.allocations = 0;
        }

        let fields = NodeRequest::new(Kind::Prevote, height, [9; 32]).fields;
        self.input(id(member), Input::Ask { ticket: 0, chain: chain(), fields, extension: None });
        while self.verdict.is_none() && self.deliver() {}
        assert!(matches!(self.verdict, Some(Verdict::Signed(_))), "{:?}", self.verdict);

        let total: u64 = self.hosts.values().map(|host| host.allocations).sum();
        let leader_allocations = self.hosts[&id(LEADER)].allocations;
        VoteCost {
            messages: self.sent.clone(),
            leader_allocations,
            follower_allocations: total - leader_allocations,
        }
    }

    /// Delivers all messages, and lets every engine prepare its nonces and fetch its peers'
    /// commitments.
    fn settle(&mut self) {
        let now = self.now;
        let members = self.hosts.keys().copied().collect::<Vec<_>>();
        let mut is_busy = true;
        while is_busy {
            while self.deliver() {}
            is_busy = false;
            for &member in &members {
                is_busy |= self.run(member, |engine| engine.idle(now));
            }
        }
    }

    /// Delivers the next message. Returns `false` if none is in flight.
    fn deliver(&mut self) -> bool {
        let Some((from, sender_link, message)) = self.wire.pop_front() else { return false };
        let to = id(sender_link.0 % 10);
        self.input(to, Input::Message { peer: from, link: link(to, from), message });
        true
    }

    fn input(&mut self, member: MemberId, input: Input) {
        let now = self.now;
        self.run(member, |engine| engine.handle(input, now, WALL_CLOCK));
        // Shares are computed while the watermark is being written.
        while self.run(member, |engine| engine.work(now)) {}
        while let Some(receipt) = self.hosts.get_mut(&member).unwrap().written.pop_front() {
            self.input(member, Input::Written { chain: chain(), receipt });
        }
    }

    /// Runs `action` on an engine, counts its allocations, and carries out its effects.
    fn run<T>(&mut self, member: MemberId, action: impl FnOnce(&mut Engine<SysRng>) -> T) -> T {
        let host = self.hosts.get_mut(&member).unwrap();
        let mut outcome = None;
        let counted = measure(|| {
            let result = action(&mut host.engine);
            outcome = Some((result, host.engine.take_effects()));
        });
        host.allocations += counted.count_total;

        let (result, effects) = outcome.unwrap();
        for effect in effects {
            match effect {
                Effect::Send { link, message } => {
                    if self.verdict.is_none() {
                        self.sent.push(name(&message));
                    }
                    self.wire.push_back((member, link, message));
                }
                Effect::Write { transition, .. } => {
                    host.written.push_back(host.file.commit(&transition).unwrap());
                }
                Effect::Reply(reply) => self.verdict = Some(reply.verdict),
                // The other effects are for Raft, which is not simulated.
                _ => {}
            }
        }
        result
    }
}

impl EngineHost {
    fn new(
        me: MemberId,
        members: &BTreeSet<MemberId>,
        key: ChainKey,
        home: &Path,
        now: Instant,
    ) -> Self {
        fs::create_dir(home).unwrap();
        WatermarkFile::create(home, &chain(), &key.id, &Record::never_signed(WALL_CLOCK)).unwrap();
        let (file, record, receipt) = WatermarkFile::open(home, &chain(), &key.id).unwrap();

        let initial_state = InitialChainState {
            key: Arc::new(key),
            record: Some(record),
            receipt: Some(receipt),
            height_jump: JumpLimit::default(),
            hold: cosigner_core::provenance::Hold::default(),
        };
        let options = EngineOptions {
            me,
            signed_incarnation: SignedIncarnation::sign(
                &Identity::generate().unwrap(),
                me,
                incarnation(me),
            )
            .unwrap(),
            // Skips state recovery, as if the disk were known not to be rolled back.
            start: crate::support::starts::proven(),
            announces_incarnation: false,
            keep_open: cosigner::signing::KEEP_OPEN,
            raft_generation: 1,
            unconfigured_chains: Vec::new(),
            unserved_keys: Vec::new(),
            members: members.clone(),
            incarnations: BTreeMap::new(),
            hedge: HedgeSecret::random(&mut SysRng).unwrap(),
            chains: vec![(initial_state, None)],
            session_base: u64::from(me.get()),
            replica: Box::new(|_, _, _| None),
        };

        let engine = Engine::new(options, SysRng, now, WALL_CLOCK);
        Self { engine, file, written: VecDeque::new(), allocations: 0 }
    }
}

/// The name of a message's variant, such as `ShareRequest` or `Answer`.
fn name(message: &Message) -> String {
    let text = format!("{message:?}");
    text.split(['(', ' ']).next().unwrap_or_default().to_owned()
}
