//! The lifecycle of a simulated cosigner process: its disk, and how it starts, crashes and is
//! cloned.
//!
//! Each process has a seat in the `Cluster`: its member ID, or another ID for a clone. A process
//! that starts with a boot record signs at once. After a reboot, it first runs state recovery.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::cluster::{Cluster, KeyBehaviour, MemoryDisk, SimCosigner, TestRng, chain, id, link};
use crate::frost::HedgeSecret;
use crate::privval::Fields;
use crate::protocol::{Message, RecoveryAnswer, SignedIncarnation};
use crate::signing::{
    ChainKey, Engine, EngineOptions, InitialChainState, Input, PlannedStop, Start,
    UnconfiguredChain, Verdict,
};
use crate::types::{ChainId, Incarnation, KeyId, MemberId, UnixMillis};
use crate::watermark::{JumpLimit, Record, WatermarkFile};

/// The persistent state of a process.
#[derive(Clone)]
pub(super) struct Disk {
    watermark: Vec<u8>,
    pub(super) damage: Option<Damage>,
    /// The incarnation of the latest state recovery.
    pub(super) own: Incarnation,
    pub(super) incarnations: BTreeMap<MemberId, SignedIncarnation>,
    /// The watermarks of chains that are not in this cosigner's settings.
    pub(super) unconfigured_chains: BTreeMap<(ChainId, KeyId), Record>,
}

/// What is wrong with a watermark file.
#[derive(Clone)]
pub(super) enum Damage {
    /// Neither slot is readable.
    Unreadable,
    /// One slot is readable, and the other may have held a higher watermark.
    OneSlotReadable(Box<Record>),
}

impl Disk {
    pub(super) fn new(key: &ChainKey, record: &Record, own: Incarnation) -> Self {
        let dir = tempfile::tempdir().unwrap();
        WatermarkFile::create(dir.path(), &chain(), &key.id, record).unwrap();
        let entry = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap();
        let watermark = std::fs::read(entry.path()).unwrap();
        let incarnations = BTreeMap::new();
        let unconfigured_chains = BTreeMap::new();
        Self { watermark, damage: None, own, incarnations, unconfigured_chains }
    }

    /// Stores these incarnations, keeping the highest for each member.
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

/// The parameters with which a process starts.
pub(super) struct Process {
    pub(super) signed_incarnation: SignedIncarnation,
    pub(super) start: Start,
    pub(super) key: Arc<ChainKey>,
    pub(super) disk: Disk,
    pub(super) give_up_after: Option<Duration>,
    pub(super) seed: u64,
}

impl Process {
    pub(super) fn spawn(
        self,
        members: &BTreeSet<MemberId>,
        now: Instant,
        wall: UnixMillis,
    ) -> SimCosigner {
        let Self { signed_incarnation, start, key, disk, give_up_after, seed } = self;
        let member = signed_incarnation.member();
        // A damaged file starts as a blank one, which the next write fills. The engine is given
        // only what the damage leaves readable.
        let content = match disk.damage {
            None => disk.watermark.clone(),
            Some(_) => Disk::new(&key, &Record::never_signed(wall), disk.own).watermark,
        };
        let bytes = MemoryDisk(Arc::new(Mutex::new(content)));
        let (file, record, receipt) =
            WatermarkFile::open_on(bytes.clone(), Path::new("memory"), &chain(), &key.id).unwrap();
        let (record, receipt) = match &disk.damage {
            None => (Some(record), Some(receipt)),
            Some(Damage::Unreadable) => (None, None),
            Some(Damage::OneSlotReadable(best)) => (Some(*best.clone()), None),
        };
        let height_jump = JumpLimit::default();
        let initial_state = InitialChainState {
            key: Arc::clone(&key),
            record,
            receipt,
            height_jump,
            hold: cosigner_core::provenance::Hold::default(),
        };

        let mut rng = TestRng(seed, 0);
        let replica = Arc::new(Mutex::new(None));
        let read = Arc::clone(&replica);
        let unconfigured_chains = disk.unconfigured_chains.iter().map(|((chain, key), record)| {
            UnconfiguredChain { chain: chain.clone(), key: *key, record: record.clone() }
        });
        let announces_incarnation =
            matches!(start, Start::StateRecovery(plan) if plan.is_operator_trusted());
        let options = EngineOptions {
            me: member,
            signed_incarnation,
            start,
            announces_incarnation,
            keep_open: Duration::ZERO,
            raft_generation: 1,
            unconfigured_chains: unconfigured_chains.collect(),
            unserved_keys: Vec::new(),
            members: members.clone(),
            incarnations: disk.incarnations.clone(),
            hedge: HedgeSecret::random(&mut rng).unwrap(),
            chains: vec![(initial_state, give_up_after)],
            session_base: seed,
            replica: Box::new(move |_, _, _| read.lock().unwrap().clone()),
        };

        SimCosigner {
            member,
            key,
            give_up_after,
            disk,
            bytes,
            engine: Engine::new(options, rng, now, wall),
            file,
            writes: VecDeque::new(),
            slow_watermark_writes: false,
            replies: Vec::new(),
            replicated: Vec::new(),
            replica,
            left: Vec::new(),
            stepped_down: 0,
            transfers: Vec::new(),
            raw_replies: Vec::new(),
            raw_key_calls: VecDeque::new(),
            key_calls: VecDeque::new(),
            key_behaviour: KeyBehaviour::Healthy,
            tasks: VecDeque::new(),
            slow_tasks: false,
            alive: true,
            recovery_writes: VecDeque::new(),
            slow_recovery_writes: false,
            superseded: None,
        }
    }
}

impl Cluster {
    /// A connected cluster with a split key, in which each cosigner believes that it is the leader,
    /// and so coordinates its own requests.
    pub(super) fn all_leaders(t: u16, n: u16) -> Self {
        let mut cluster = Self::unconnected(t, n, Some(Duration::from_secs(3)));
        cluster.connect_everyone();
        cluster
    }

    /// Like [`Self::all_leaders`], with a whole key.
    pub(super) fn whole_all_leaders(n: u16) -> Self {
        let mut cluster = Self::whole(n);
        cluster.connect_everyone();
        cluster
    }

    fn connect_everyone(&mut self) {
        let all: Vec<MemberId> = self.cosigners.keys().copied().collect();
        for (index, &a) in all.iter().enumerate() {
            self.input(a, Input::Leader(Some(a)));
            for &b in all.iter().skip(index + 1) {
                self.connect(a, b);
            }
        }
        self.run();
    }

    /// A copy of the seat's disk. Pending writes are not included.
    pub(super) fn disk(&self, seat: MemberId) -> Disk {
        let cosigner = &self.cosigners[&seat];
        Disk {
            watermark: cosigner.bytes.0.lock().unwrap().clone(),
            damage: None,
            ..cosigner.disk.clone()
        }
    }

    /// Stops the process, so its pending writes are lost. Its peers do not notice yet.
    pub(super) fn crash(&mut self, seat: MemberId) {
        self.cosigners.get_mut(&seat).unwrap().alive = false;
    }

    /// Stops the process as SIGTERM does. Its peers do not notice yet.
    pub(super) fn stop(&mut self, seat: MemberId) -> Option<PlannedStop> {
        let disk = self.disk(seat);
        let SimCosigner { member, key, give_up_after, engine, .. } =
            self.cosigners.remove(&seat)?;

        // A seat always has a process, so leave a dead one.
        let signed_incarnation = SignedIncarnation::unsigned(member, disk.own);
        let start = super::starts::proven();
        let process = Process { signed_incarnation, start, key, disk, give_up_after, seed: 0 };
        self.cosigners.insert(seat, process.spawn(&self.members, self.now, self.wall));
        self.crash(seat);
        engine.stop()
    }

    /// Starts a process of the member `of` on `disk`, without a boot record. The process stores a
    /// new incarnation and runs state recovery.
    pub(super) fn start_with_recovery(&mut self, seat: MemberId, of: MemberId, disk: Disk) {
        let lost = disk.damage.is_some();
        self.start_process(
            seat,
            of,
            disk,
            true,
            super::starts::unproven(self.key.members.clone(), lost),
        );
    }

    /// Crashes the process, and boots it again on the same disk.
    pub(super) fn reboot(&mut self, seat: MemberId) {
        self.crash(seat);
        let disk = self.disk(seat);
        self.start_with_recovery(seat, seat, disk);
    }

    /// Reboots the process and connects it to `linked`, and asserts that state recovery still lacks
    /// answers. The process knows no leader, because Raft starts only once the disk is current.
    pub(super) fn reboot_into_pending_recovery(&mut self, seat: MemberId, linked: &[MemberId]) {
        self.reboot(seat);
        self.input(seat, Input::Leader(None));
        self.join(seat, linked);
        assert!(!self.is_state_current(seat));
    }

    /// Starts a process on `disk` with a boot record that proves the disk. The incarnation is
    /// unchanged.
    pub(super) fn start_without_recovery(&mut self, seat: MemberId, disk: Disk) {
        let of = self.cosigners[&seat].member;
        self.start_process(seat, of, disk, false, super::starts::proven());
    }

    /// Like [`Self::start_with_recovery`], but the operator vouches for the disk at every boot.
    pub(super) fn trust_disk(&mut self, seat: MemberId, of: MemberId, disk: Disk) {
        self.start_process(seat, of, disk, true, super::starts::trusted(self.key.members.clone()));
    }

    /// A unique incarnation ID, higher than all earlier ones.
    pub(super) fn new_id(&mut self) -> [u8; 16] {
        self.id_counter += 1;
        u128::from(self.id_counter).to_be_bytes()
    }

    pub(super) fn start_process(
        &mut self,
        seat: MemberId,
        of: MemberId,
        mut disk: Disk,
        new_incarnation: bool,
        start: Start,
    ) {
        self.id_counter += 1;
        if new_incarnation {
            let number = disk.own.number + 1;
            disk.own = Incarnation { number, id: self.new_id() };
        }

        let signed_incarnation = SignedIncarnation::unsigned(of, disk.own);
        let SimCosigner { key, give_up_after, .. } = &self.cosigners[&of];
        let key = Arc::clone(key);
        let give_up_after = *give_up_after;
        let process =
            Process { signed_incarnation, start, key, disk, give_up_after, seed: self.id_counter };
        self.cosigners.insert(seat, process.spawn(&self.members, self.now, self.wall));
        self.input(seat, Input::Leader(Some(of)));
    }

    /// Connects two seats, replacing any existing link between their members.
    pub(super) fn connect(&mut self, a: MemberId, b: MemberId) {
        for (at, peer) in [(a, b), (b, a)] {
            let incarnation = self.incarnation_of(peer);
            let member = self.cosigners[&peer].member;
            self.input(at, Input::Up { peer: member, link: link(at, peer), incarnation });
        }
    }

    /// Disconnects two seats.
    pub(super) fn cut(&mut self, a: MemberId, b: MemberId) {
        for (at, peer) in [(a, b), (b, a)] {
            let member = self.cosigners[&peer].member;
            self.input(at, Input::Down { peer: member, link: link(at, peer) });
        }
    }

    /// Connects a seat to `others`, and runs until the cluster is idle.
    pub(super) fn join(&mut self, seat: MemberId, others: &[MemberId]) {
        for &other in others {
            self.connect(seat, other);
        }
        self.run();
    }

    pub(super) fn incarnation_of(&self, seat: MemberId) -> Incarnation {
        self.cosigners[&seat].engine.snapshot().incarnation
    }

    pub(super) fn is_state_current(&self, seat: MemberId) -> bool {
        self.cosigners[&seat].engine.snapshot().recovery.is_none()
    }

    /// Holds back the messages that match the filter, until [`Self::deliver_held`].
    pub(super) fn hold_back(
        &mut self,
        filter: impl Fn(MemberId, MemberId, &Message) -> bool + 'static,
    ) {
        self.hold_filter = Some(Box::new(filter));
    }

    /// Stops holding back messages, and delivers the held ones, even if their sender has crashed.
    pub(super) fn deliver_held(&mut self) {
        self.hold_filter = None;
        self.wire.extend(self.held.drain(..));
        self.run();
    }

    /// Stops holding back messages, and returns the held ones without delivering them.
    pub(super) fn take_held(&mut self) -> Vec<(MemberId, MemberId, Message)> {
        self.hold_filter = None;
        self.held.drain(..).collect()
    }

    /// Queues a state recovery request, as if another process of `from` had started `incarnation`.
    pub(super) fn queue_recovery_request(
        &mut self,
        from: MemberId,
        to: MemberId,
        incarnation: Incarnation,
    ) {
        let signed_incarnation = SignedIncarnation::unsigned(from, incarnation);
        self.wire.push_back((from, to, Message::AskRecovery(signed_incarnation)));
    }

    /// Runs the cluster, and intercepts and returns the state recovery answers that the seat sends.
    pub(super) fn recovery_answers_of(&mut self, seat: MemberId) -> Vec<RecoveryAnswer> {
        self.hold_back(move |from, _, message| {
            from == seat && matches!(message, Message::RecoveryAnswer(_))
        });
        self.run();
        let answers = self.take_held().into_iter().filter_map(|(_, _, message)| match message {
            Message::RecoveryAnswer(answer) => Some(answer),
            _ => None,
        });
        answers.collect()
    }

    /// Requests a signature at a seat, and returns whether it arrives within one attempt.
    pub(super) fn signs(&mut self, at: MemberId, fields: Fields) -> bool {
        let ticket = self.ask(at, fields, None);
        self.advance(Duration::from_millis(1100));
        let verdict = self.reply(at, ticket).expect("no reply").verdict;
        matches!(verdict, Verdict::Signed(_) | Verdict::Repeated(_))
    }

    /// Makes the cosigner write `fields` to its watermark, and discards its messages so that no
    /// peer learns of it.
    pub(super) fn record_locally(&mut self, at: MemberId, fields: Fields) {
        self.hold_back(move |from, _, _| from == at);
        self.ask(at, fields.clone(), None);
        self.run();
        self.take_held();
        assert_eq!(
            self.cosigners[&at].file.record().hrs(),
            Some(fields.hrs()),
            "the vote must be in the watermark"
        );
    }
}

/// The seat for a second process of `member`.
pub(super) fn clone_of(member: MemberId) -> MemberId {
    id(u64::from(member.get()) + 10)
}
