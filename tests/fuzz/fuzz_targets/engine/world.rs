//! The simulated environment: honest members 1 and 2, the link between them, their disks and the
//! clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cosigner::frost::HedgeSecret;
use cosigner::protocol::{LinkId, Message};
use cosigner::raft::SettledSignature;
use cosigner::signing::{Effect, Engine, EngineOptions, InitialChainState, Input, Task, Verdict};
use cosigner::types::{Height, Incarnation, MemberId, UnixMillis};
use cosigner::watermark::{
    JumpLimit, Record, SLOT_BYTES, SlotDisk, Stored, Transition, WatermarkFile,
};

use super::keys::{ATTACKER, CHAIN, Rng, id, incarnation, key, signed_incarnation};
use super::oracle::{NodeRequest, Oracle, take_released_shares};

/// The wall-clock time at which every execution starts, in milliseconds.
const WALL: u64 = 1_700_000_000_000;
/// Nothing is signed at or below this height.
pub const FLOOR: i64 = 1000;
/// The maximum number of effects that an engine may produce for one input.
const MAX_EFFECTS: usize = 256;
/// The maximum number of internal steps after one input, and of timers in one clock advance.
const MAX_STEPS: usize = 4000;
/// The maximum number of messages to the attacker that are kept for replay.
const MAX_HEARD: usize = 256;

/// Both slots in memory.
struct MemoryDisk(Vec<u8>);

impl SlotDisk for MemoryDisk {
    fn read(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.0.clone())
    }

    fn write_slot(&mut self, index: usize, slot: &[u8; SLOT_BYTES]) -> io::Result<()> {
        self.0[index * SLOT_BYTES..][..SLOT_BYTES].copy_from_slice(slot);
        Ok(())
    }

    fn is_in_place(&self) -> io::Result<bool> {
        Ok(true)
    }
}

struct Cosigner {
    engine: Engine<Rng>,
    file: WatermarkFile<MemoryDisk>,
    writes: VecDeque<Transition>,
    is_slow: bool,
    tasks: VecDeque<Task>,
    incarnations: VecDeque<(MemberId, Incarnation)>,
    attacker_link: Option<LinkId>,
}

pub struct World {
    cosigners: BTreeMap<MemberId, Cosigner>,
    /// Messages in transit between members 1 and 2, each with its recipient.
    wire: VecDeque<(MemberId, Message)>,
    /// Whether the link between members 1 and 2 is holding its messages back.
    pub is_held: bool,
    /// The messages that the honest cosigners have sent to the attacker.
    pub heard: Vec<(MemberId, Message)>,
    pub oracle: Oracle,
    started: Instant,
    now: Instant,
    links: u64,
    tickets: u64,
    asked: BTreeMap<u64, (MemberId, NodeRequest)>,
    verdicts: BTreeMap<u64, Verdict>,
    replica: Arc<Mutex<Option<SettledSignature>>>,
}

pub fn honest() -> [MemberId; 2] {
    [id(1), id(2)]
}

fn other(member: MemberId) -> MemberId {
    if member == id(1) { id(2) } else { id(1) }
}

/// The ID that member `at` uses for the link between members 1 and 2.
fn between(at: MemberId) -> LinkId {
    LinkId(at.get().into())
}

impl World {
    /// Creates a connected cluster that has exchanged some nonces and is led by member 1.
    pub fn new() -> Self {
        let started = Instant::now();
        let replica = Arc::new(Mutex::new(None));
        let cosigner = |me| (me, Cosigner::new(me, started, &replica));
        let mut world = Self {
            cosigners: honest().map(cosigner).into(),
            wire: VecDeque::new(),
            is_held: false,
            heard: Vec::new(),
            oracle: Oracle::default(),
            started,
            now: started,
            links: 10,
            tickets: 0,
            asked: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            replica,
        };

        for at in honest() {
            let peer = other(at);
            let link = between(at);
            world.input(at, Input::Up { peer, link, incarnation: incarnation(peer, 1) });
            world.connect_attacker(at, 1);
        }
        world.run();

        for at in honest() {
            world.input(at, Input::Leader(Some(id(1))));
            world.idle(at, 4);
        }
        world.run();
        world
    }

    pub fn connect_attacker(&mut self, at: MemberId, number: u64) {
        self.links += 1;
        let peer = id(ATTACKER);
        let link = LinkId(self.links);
        self.cosigners.get_mut(&at).unwrap().attacker_link = Some(link);
        self.input(at, Input::Up { peer, link, incarnation: incarnation(peer, number) });
    }

    pub fn disconnect_attacker(&mut self, at: MemberId) {
        if let Some(link) = self.cosigners.get_mut(&at).unwrap().attacker_link.take() {
            self.input(at, Input::Down { peer: id(ATTACKER), link });
        }
    }

    pub fn is_up(&self, at: MemberId) -> bool {
        self.cosigners[&at].attacker_link.is_some()
    }

    /// Delivers a message from the attacker, if its link is up.
    pub fn send_from_attacker(&mut self, to: MemberId, message: Message) {
        let Some(link) = self.cosigners[&to].attacker_link else { return };
        self.oracle.record_share_request(link, &message);
        self.input(to, Input::Message { peer: id(ATTACKER), link, message });
    }

    pub fn ask(&mut self, at: MemberId, asked: NodeRequest) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        let chain = CHAIN.clone();
        let input = match &asked {
            NodeRequest::Vote { fields, extension } => {
                let fields = fields.clone();
                let extension = extension.clone();
                Input::Ask { ticket, chain, fields, extension }
            }
            NodeRequest::Raw(message) => Input::AskRaw { ticket, chain, message: message.clone() },
        };

        self.asked.insert(ticket, (at, asked));
        self.input(at, input);
        ticket
    }

    pub fn verdict(&self, ticket: u64) -> Option<&Verdict> {
        self.verdicts.get(&ticket)
    }

    /// The number of unanswered requests.
    pub fn unanswered_requests(&self) -> usize {
        self.asked.len()
    }

    pub fn lead(&mut self, at: MemberId, leader: Option<MemberId>) {
        self.input(at, Input::Leader(leader));
    }

    pub fn set_slow(&mut self, at: MemberId, is_slow: bool) {
        self.cosigners.get_mut(&at).unwrap().is_slow = is_slow;
    }

    /// Finishes one pending write. Returns false if there is none.
    pub fn finish_write(&mut self, at: MemberId) -> bool {
        let cosigner = self.cosigners.get_mut(&at).unwrap();
        let Some(next) = cosigner.writes.pop_front() else { return false };
        // The file refuses a lower watermark, and a second content at the same step.
        let receipt = cosigner.file.commit(&next).unwrap();
        self.input(at, Input::Written { chain: CHAIN.clone(), receipt });
        true
    }

    pub fn deliver_message(&mut self) -> bool {
        let Some((to, message)) = self.wire.pop_front() else { return false };
        self.input(to, Input::Message { peer: other(to), link: between(to), message });
        true
    }

    /// Lets an engine do up to `steps` pieces of idle work.
    pub fn idle(&mut self, at: MemberId, steps: usize) {
        for _ in 0..steps {
            let now = self.now;
            let more = self.cosigners.get_mut(&at).unwrap().engine.idle(now);
            self.apply_effects(at);
            if !more {
                return;
            }
        }
    }

    /// The highest height that either cosigner has agreed to sign.
    pub fn highest(&self) -> i64 {
        let records = self.cosigners.values().map(|cosigner| cosigner.file.record().hrs());
        records.flatten().map(|hrs| hrs.height.get()).max().unwrap()
    }

    /// Whether the height jump limit lets both cosigners sign at this height.
    pub fn may_all_rise_to(&self, height: i64) -> bool {
        let height = Height::new(height).unwrap();
        let wall = self.wall();
        let rises = |cosigner: &Cosigner| {
            cosigner.file.record().allows_rise_to(height, wall, JumpLimit::default())
        };
        self.cosigners.values().all(rises)
    }

    /// Runs until no task, write or message can make progress.
    pub fn run(&mut self) {
        for _ in 0..MAX_STEPS {
            if !self.step() {
                return;
            }
        }
        panic!("the members do not come to rest");
    }

    /// Advances the clock, and fires each timer in order.
    pub fn advance_clock(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..MAX_STEPS {
            self.run();
            let timers =
                self.cosigners.iter().map(|(&me, cosigner)| (cosigner.engine.next_timer(), me));
            let Some((at, me)) = timers.min().filter(|&(at, _)| at <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(at);
            self.input(me, Input::Timer);
        }
        panic!("the timers do not come to rest");
    }

    fn wall(&self) -> UnixMillis {
        let passed = self.now.saturating_duration_since(self.started);
        UnixMillis(WALL + u64::try_from(passed.as_millis()).unwrap())
    }

    fn step(&mut self) -> bool {
        for at in honest() {
            let cosigner = self.cosigners.get_mut(&at).unwrap();
            if let Some(task) = cosigner.tasks.pop_front() {
                self.input(at, Input::Computed(Box::new(task.run())));
                return true;
            }
            if let Some((member, incarnation)) = cosigner.incarnations.pop_front() {
                self.input(at, Input::IncarnationStored { member, incarnation });
                return true;
            }
            if !cosigner.is_slow && self.finish_write(at) {
                return true;
            }
        }
        !self.is_held && self.deliver_message()
    }

    fn input(&mut self, at: MemberId, input: Input) {
        let now = self.now;
        let wall = self.wall();
        self.cosigners.get_mut(&at).unwrap().engine.handle(input, now, wall);
        let mut effects = self.apply_effects(at);

        loop {
            let engine = &mut self.cosigners.get_mut(&at).unwrap().engine;
            let worked = engine.work(now) || engine.work_raw(now);
            effects += self.apply_effects(at);
            if !worked {
                break;
            }
        }

        assert!(effects <= MAX_EFFECTS, "{effects} effects of one input");
    }

    fn apply_effects(&mut self, at: MemberId) -> usize {
        let effects = self.cosigners.get_mut(&at).unwrap().engine.take_effects();
        let durable = self.cosigners[&at].file.record().hrs();
        for share in take_released_shares() {
            self.oracle.check_released_share(at, &share, durable);
        }

        let count = effects.len();
        for effect in effects {
            self.apply_effect(at, effect);
        }
        count
    }

    fn apply_effect(&mut self, at: MemberId, effect: Effect) {
        let cosigner = self.cosigners.get_mut(&at).unwrap();
        match effect {
            Effect::Send { link, message } if link == between(at) => {
                self.wire.push_back((other(at), message));
            }
            Effect::Send { link, message } => {
                self.oracle.check_message(link, &message);
                if self.heard.len() < MAX_HEARD {
                    self.heard.push((at, message));
                }
            }
            Effect::Write { transition, .. } => cosigner.writes.push_back(transition),
            Effect::StoreIncarnation(signed_incarnation) => {
                assert_eq!(
                    signed_incarnation.member(),
                    id(ATTACKER),
                    "nobody else has begun again"
                );
                cosigner
                    .incarnations
                    .push_back((signed_incarnation.member(), signed_incarnation.incarnation()));
            }
            Effect::Compute(task) => cosigner.tasks.push_back(*task),
            Effect::Reply(reply) => {
                let (requester, asked) = self.asked.remove(&reply.ticket).expect("one answer each");
                assert_eq!(requester, at);
                self.oracle.check_reply(&asked, &reply.verdict);
                self.verdicts.insert(reply.ticket, reply.verdict);
            }
            Effect::RawReply(reply) => {
                let (requester, asked) = self.asked.remove(&reply.ticket).expect("one answer each");
                assert_eq!(requester, at);
                self.oracle.check_raw_reply(&asked, &reply.verdict);
            }
            Effect::Replicate(settled) => {
                self.oracle.check_settled(&settled);
                let mut replica = self.replica.lock().unwrap();
                let hrs = |entry: &SettledSignature| entry.hrs().ok();
                if replica.as_ref().and_then(hrs) < hrs(&settled) {
                    *replica = Some(settled);
                }
            }
            Effect::ForgetMembers(_)
            | Effect::RaftGeneration { .. }
            | Effect::Leave { .. }
            | Effect::TransferLeadership(_)
            | Effect::Count(_) => {}
            Effect::BeginIncarnation { .. } | Effect::Adopt { .. } | Effect::Prove => {
                panic!("a member whose disk is proven fences")
            }
            Effect::Superseded { begun, .. } => panic!("{at} is superseded by {begun}"),
            Effect::UseKey { .. } | Effect::SignRaw { .. } | Effect::StepDown => {
                panic!("the key is split")
            }
        }
    }
}

impl Cosigner {
    fn new(me: MemberId, now: Instant, replica: &Arc<Mutex<Option<SettledSignature>>>) -> Self {
        let key = key(me);
        let record = Record::floor(Height::new(FLOOR).unwrap(), UnixMillis(WALL));
        let slot = |seq| {
            let record = record.clone();
            let mut slot =
                Stored { chain: CHAIN.clone(), key: key.id, seq, record }.to_bytes().unwrap();
            slot.resize(SLOT_BYTES, 0);
            slot
        };
        let disk = MemoryDisk([slot(2), slot(1)].concat());
        let (file, record, receipt) =
            WatermarkFile::open_on(disk, Path::new("memory"), &CHAIN, &key.id).unwrap();

        let initial_state = InitialChainState {
            key: Arc::clone(key),
            record: Some(record),
            receipt: Some(receipt),
            height_jump: JumpLimit::default(),
            hold: Default::default(),
        };

        let mut rng = Rng(me.get().into());
        let read = Arc::clone(replica);
        let options = EngineOptions {
            me,
            signed_incarnation: signed_incarnation(me, 1),
            start: super::starts::proven(),
            announces_incarnation: false,
            keep_open: Duration::ZERO,
            raft_generation: 1,
            unconfigured_chains: Vec::new(),
            unserved_keys: Vec::new(),
            members: (1..=3).map(id).collect::<BTreeSet<_>>(),
            incarnations: BTreeMap::new(),
            hedge: HedgeSecret::random(&mut rng).unwrap(),
            chains: vec![(initial_state, Some(Duration::from_secs(3)))],
            session_base: me.get().into(),
            replica: Box::new(move |_, _, _| read.lock().unwrap().clone()),
        };

        let engine = Engine::new(options, rng, now, UnixMillis(WALL));
        Self {
            engine,
            file,
            writes: VecDeque::new(),
            is_slow: false,
            tasks: VecDeque::new(),
            incarnations: VecDeque::new(),
            attacker_link: None,
        }
    }
}
