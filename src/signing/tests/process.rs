//! Processes of the simulated cluster: their disks, and how they begin, die, and are copied.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::cluster::{Cluster, KeyIs, MemoryDisk, Node, TestRng, chain, id, link};
use crate::frost::HedgeSecret;
use crate::privval::Fields;
use crate::protocol::{Message, RecoveryAnswer, SignedIncarnation};
use crate::signing::{
    ChainKey, Engine, EngineOptions, Input, Start, Starting, UnconfiguredChain, Verdict,
};
use crate::types::{ChainId, Incarnation, KeyId, MemberId, UnixMillis};
use crate::watermark::{JumpLimit, Record, WatermarkFile};

/// Everything that a process leaves behind.
#[derive(Clone)]
pub(super) struct Disk {
    watermark: Vec<u8>,
    pub(super) damage: Option<Damage>,
    /// The incarnation of the latest state recovery.
    pub(super) own: Incarnation,
    pub(super) incarnations: BTreeMap<MemberId, SignedIncarnation>,
    pub(super) unconfigured_chains: BTreeMap<(ChainId, KeyId), Record>,
}

/// What is wrong with a watermark file.
#[derive(Clone)]
pub(super) enum Damage {
    /// Nothing can be read.
    Unread,
    /// One slot can be read, and the other one may have been higher.
    Half(Box<Record>),
}

impl Disk {
    pub(super) fn new(key: &ChainKey, record: &Record, own: Incarnation) -> Self {
        let dir = tempfile::tempdir().unwrap();
        WatermarkFile::create(dir.path(), &chain(), &key.id, record).unwrap();
        let entry = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap();
        let watermark = std::fs::read(entry.path()).unwrap();
        let (incarnations, unconfigured_chains) = (BTreeMap::new(), BTreeMap::new());
        Self { watermark, damage: None, own, incarnations, unconfigured_chains }
    }

    /// The highest of each member stays.
    pub(super) fn record(&mut self, incarnations: &[SignedIncarnation]) {
        for signed_incarnation in incarnations {
            let known = self
                .incarnations
                .get(&signed_incarnation.member())
                .map(SignedIncarnation::incarnation);
            if known < Some(signed_incarnation.incarnation()) {
                self.incarnations.insert(signed_incarnation.member(), signed_incarnation.clone());
            }
        }
    }
}

/// What a process is begun with.
pub(super) struct Process {
    pub(super) signed_incarnation: SignedIncarnation,
    pub(super) start: Start,
    pub(super) key: Arc<ChainKey>,
    pub(super) disk: Disk,
    pub(super) give_up_after: Option<Duration>,
    pub(super) seed: u64,
}

impl Process {
    pub(super) fn node(self, members: &BTreeSet<MemberId>, now: Instant, wall: UnixMillis) -> Node {
        let Self { signed_incarnation, start, key, disk, give_up_after, seed } = self;
        let member = signed_incarnation.member();
        // The next write makes a damaged file whole.
        let content = match disk.damage {
            None => disk.watermark.clone(),
            Some(_) => Disk::new(&key, &Record::never_signed(wall), disk.own).watermark,
        };
        let bytes = MemoryDisk(Arc::new(Mutex::new(content)));
        let (file, record, receipt) =
            WatermarkFile::open_on(bytes.clone(), Path::new("memory"), &chain(), &key.id).unwrap();
        let (record, receipt) = match &disk.damage {
            None => (Some(record), Some(receipt)),
            Some(Damage::Unread) => (None, None),
            Some(Damage::Half(best)) => (Some(*best.clone()), None),
        };
        let height_jump = JumpLimit::default();
        let starting = Starting { key: Arc::clone(&key), record, receipt, height_jump };
        let mut rng = TestRng(seed, 0);
        let replica = Arc::new(Mutex::new(None));
        let read = Arc::clone(&replica);
        let unconfigured_chains = disk.unconfigured_chains.iter().map(|((chain, key), record)| {
            UnconfiguredChain { chain: chain.clone(), key: *key, record: record.clone() }
        });
        let tells_all = matches!(start, Start::StateRecovery(it) if it.is_operator_trusted());
        let options = EngineOptions {
            me: member,
            signed_incarnation,
            start,
            tells_all,
            keep_open: Duration::ZERO,
            raft_generation: 1,
            unconfigured_chains: unconfigured_chains.collect(),
            unserved_keys: Vec::new(),
            members: members.clone(),
            incarnations: disk.incarnations.clone(),
            hedge: HedgeSecret::random(&mut rng).unwrap(),
            chains: vec![(starting, give_up_after)],
            session_base: seed,
            replica: Box::new(move |_, _, _| read.lock().unwrap().clone()),
        };
        Node {
            member,
            key,
            give_up_after,
            disk,
            bytes,
            engine: Engine::new(options, rng, now, wall),
            file,
            writes: VecDeque::new(),
            slow_disk: false,
            replies: Vec::new(),
            replicated: Vec::new(),
            replica,
            disconnect_validators: 0,
            stepped_down: 0,
            raw_replies: Vec::new(),
            raw_uses: VecDeque::new(),
            uses: VecDeque::new(),
            key_is: KeyIs::Well,
            tasks: VecDeque::new(),
            slow_arithmetic: false,
            alive: true,
            incarnations: VecDeque::new(),
            slow_lives: false,
            superseded: None,
        }
    }
}

impl Cluster {
    /// Members of one split key that are connected, each of which coordinates what it is asked.
    pub(super) fn of_leaders(t: u16, n: u16) -> Self {
        let mut cluster = Self::unconnected(t, n, Some(Duration::from_secs(3)));
        cluster.connect_everyone();
        cluster
    }

    /// The same around a whole key.
    pub(super) fn whole_of_leaders(n: u16) -> Self {
        let mut cluster = Self::whole(n);
        cluster.connect_everyone();
        cluster
    }

    fn connect_everyone(&mut self) {
        let all: Vec<MemberId> = self.nodes.keys().copied().collect();
        for (index, &a) in all.iter().enumerate() {
            self.input(a, Input::Leader(Some(a)));
            for &b in all.iter().skip(index + 1) {
                self.connect(a, b);
            }
        }
        self.run();
    }

    /// What is on the disk of a seat now; of what is on its way to it nothing.
    pub(super) fn disk(&self, seat: MemberId) -> Disk {
        let node = &self.nodes[&seat];
        Disk { watermark: node.bytes.0.lock().unwrap().clone(), damage: None, ..node.disk.clone() }
    }

    /// The process is gone with all that was on its way to its disk. Its peers see nothing of it yet.
    pub(super) fn crash(&mut self, seat: MemberId) {
        self.nodes.get_mut(&seat).unwrap().alive = false;
    }

    /// A process that nothing proves begins on this disk: a new incarnation, stored, and all peers to ask.
    pub(super) fn boot(&mut self, seat: MemberId, of: MemberId, disk: Disk) {
        let lost = disk.damage.is_some();
        self.begin(seat, of, disk, true, super::starts::unproven(self.key.members.clone(), lost));
    }

    /// Its machine goes down and comes up again, and it begins on the disk that it had.
    pub(super) fn reboot(&mut self, seat: MemberId) {
        self.crash(seat);
        let disk = self.disk(seat);
        self.boot(seat, seat, disk);
    }

    /// The same; but its disk stays unproven, for want of answers. It knows of no leader: its Raft begins with the proof.
    pub(super) fn reboot_unproven(&mut self, seat: MemberId, linked: &[MemberId]) {
        self.reboot(seat);
        self.input(seat, Input::Leader(None));
        self.join(seat, linked);
        assert!(!self.is_state_current(seat));
    }

    /// Begins as [`Self::boot`] does with a boot record that proves the disk: the incarnation stays.
    pub(super) fn restart(&mut self, seat: MemberId, disk: Disk) {
        let of = self.nodes[&seat].member;
        self.begin(seat, of, disk, false, super::starts::proven());
    }

    /// Begins as [`Self::boot`] does where the operator answers for the disk at every boot.
    pub(super) fn trust_disk(&mut self, seat: MemberId, of: MemberId, disk: Disk) {
        self.begin(seat, of, disk, true, super::starts::trusted(self.key.members.clone()));
    }

    /// The id of an incarnation: no other has it, and later ones are higher.
    pub(super) fn new_id(&mut self) -> [u8; 16] {
        self.begun += 1;
        u128::from(self.begun).to_be_bytes()
    }

    fn begin(&mut self, seat: MemberId, of: MemberId, mut disk: Disk, anew: bool, start: Start) {
        self.begun += 1;
        if anew {
            let number = disk.own.number + 1;
            disk.own = Incarnation { number, id: self.new_id() };
        }
        let signed_incarnation = SignedIncarnation::unsigned(of, disk.own);
        let Node { key, give_up_after, .. } = &self.nodes[&of];
        let (key, give_up_after) = (Arc::clone(key), *give_up_after);
        let process =
            Process { signed_incarnation, start, key, disk, give_up_after, seed: self.begun };
        self.nodes.insert(seat, process.node(&self.members, self.now, self.wall));
        self.input(seat, Input::Leader(Some(of)));
    }

    /// A link between two seats, in the place of any that these members had.
    pub(super) fn connect(&mut self, a: MemberId, b: MemberId) {
        for (at, peer) in [(a, b), (b, a)] {
            let incarnation = self.incarnation_of(peer);
            let member = self.nodes[&peer].member;
            self.input(at, Input::Up { peer: member, link: link(at, peer), incarnation });
        }
    }

    /// The link between two seats is gone.
    pub(super) fn cut(&mut self, a: MemberId, b: MemberId) {
        for (at, peer) in [(a, b), (b, a)] {
            let member = self.nodes[&peer].member;
            self.input(at, Input::Down { peer: member, link: link(at, peer) });
        }
    }

    /// Connects a seat with others, and runs.
    pub(super) fn join(&mut self, seat: MemberId, others: &[MemberId]) {
        for &other in others {
            self.connect(seat, other);
        }
        self.run();
    }

    pub(super) fn incarnation_of(&self, seat: MemberId) -> Incarnation {
        self.nodes[&seat].engine.snapshot().incarnation
    }

    pub(super) fn is_state_current(&self, seat: MemberId) -> bool {
        self.nodes[&seat].engine.snapshot().recovery.is_none()
    }

    /// Holds back what this says, until [`Self::deliver_held`].
    pub(super) fn hold_back(
        &mut self,
        catch: impl Fn(MemberId, MemberId, &Message) -> bool + 'static,
    ) {
        self.catch = Some(Box::new(catch));
    }

    /// What was held back arrives now, after the death of its sender, too.
    pub(super) fn deliver_held(&mut self) {
        self.catch = None;
        self.wire.extend(self.held.drain(..));
        self.run();
    }

    /// Nothing is held back any more; what was, to be delivered or not.
    pub(super) fn caught(&mut self) -> Vec<(MemberId, MemberId, Message)> {
        self.catch = None;
        self.held.drain(..).collect()
    }

    /// Somewhere a process of a member begins an incarnation, and its question is on its way.
    pub(super) fn asks(&mut self, from: MemberId, to: MemberId, incarnation: Incarnation) {
        let signed_incarnation = SignedIncarnation::unsigned(from, incarnation);
        self.wire.push_back((from, to, Message::AskRecovery(signed_incarnation)));
    }

    /// Runs; the answers to state recoveries that a seat has sent meanwhile, and nobody receives.
    pub(super) fn recovery_answers_of(&mut self, seat: MemberId) -> Vec<RecoveryAnswer> {
        self.hold_back(move |from, _, it| from == seat && matches!(it, Message::RecoveryAnswer(_)));
        self.run();
        let answers = self.caught().into_iter().filter_map(|(_, _, message)| match message {
            Message::RecoveryAnswer(answer) => Some(answer),
            _ => None,
        });
        answers.collect()
    }

    /// Whether these fields are signed when a seat is asked, within the time of one attempt.
    pub(super) fn signs(&mut self, at: MemberId, fields: Fields) -> bool {
        let ticket = self.ask(at, fields, None);
        self.pass(Duration::from_millis(1100));
        let verdict = self.reply(at, ticket).expect("no reply").verdict;
        matches!(verdict, Verdict::Signed(_) | Verdict::Repeated(_))
    }

    /// A member promises this and nobody hears of it.
    pub(super) fn promise_alone(&mut self, at: MemberId, fields: Fields) {
        self.hold_back(move |from, _, _| from == at);
        self.ask(at, fields.clone(), None);
        self.run();
        self.caught();
        assert_eq!(self.nodes[&at].file.record().hrs(), Some(fields.hrs()), "it has promised it");
    }
}

/// The seat of a second process of a member.
pub(super) fn clone_of(member: MemberId) -> MemberId {
    id(u64::from(member.get()) + 10)
}
