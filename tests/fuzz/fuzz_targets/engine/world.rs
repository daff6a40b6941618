//! Members 1 and 2, the link between them, their disks and their time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cosigner::frost::HedgeSecret;
use cosigner::protocol::{LinkId, Message};
use cosigner::raft::Settled;
use cosigner::signing::{Effect, Engine, EngineOptions, Input, Starting, Task, Verdict};
use cosigner::types::{Height, Incarnation, MemberId, UnixMillis};
use cosigner::watermark::{
    JumpLimit, Record, SLOT_BYTES, SlotDisk, Stored, Transition, WatermarkFile,
};

use super::keys::{CHAIN, CHEAT, Rng, id, incarnation, key, signed_incarnation};
use super::oracle::{Asked, Oracle, take_gave};

/// When every execution begins.
const WALL: u64 = 1_700_000_000_000;
/// Nothing is signed at or below it.
pub const FLOOR: i64 = 1000;
/// Most that a member wants done for one input.
const MOST_EFFECTS: usize = 256;
/// Most that happens by itself after one input, and in the time that passes at once.
const MOST_STEPS: usize = 4000;
/// Messages to the cheat that can come back.
const MOST_HEARD: usize = 256;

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

struct Seat {
    engine: Engine<Rng>,
    file: WatermarkFile<MemoryDisk>,
    writes: VecDeque<Transition>,
    is_slow: bool,
    tasks: VecDeque<Task>,
    incarnations: VecDeque<(MemberId, Incarnation)>,
    to_cheat: Option<LinkId>,
}

pub struct World {
    seats: BTreeMap<MemberId, Seat>,
    /// Between members 1 and 2, with the receiver.
    wire: VecDeque<(MemberId, Message)>,
    pub is_held: bool,
    /// What members have told the cheat.
    pub heard: Vec<(MemberId, Message)>,
    pub oracle: Oracle,
    began: Instant,
    now: Instant,
    links: u64,
    tickets: u64,
    asked: BTreeMap<u64, (MemberId, Asked)>,
    verdicts: BTreeMap<u64, Verdict>,
    replica: Arc<Mutex<Option<Settled>>>,
}

pub fn honest() -> [MemberId; 2] {
    [id(1), id(2)]
}

fn other(member: MemberId) -> MemberId {
    if member == id(1) { id(2) } else { id(1) }
}

/// The link between members 1 and 2, as this one numbers it.
fn between(at: MemberId) -> LinkId {
    LinkId(at.get().into())
}

impl World {
    /// Connected, with some nonces, led by member 1.
    pub fn new() -> Self {
        let began = Instant::now();
        let replica = Arc::new(Mutex::new(None));
        let seat = |me| (me, Seat::new(me, began, &replica));
        let mut world = Self {
            seats: honest().map(seat).into(),
            wire: VecDeque::new(),
            is_held: false,
            heard: Vec::new(),
            oracle: Oracle::default(),
            began,
            now: began,
            links: 10,
            tickets: 0,
            asked: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            replica,
        };
        for at in honest() {
            let (peer, link) = (other(at), between(at));
            world.input(at, Input::Up { peer, link, incarnation: incarnation(peer, 1) });
            world.cheat_up(at, 1);
        }
        world.run();
        for at in honest() {
            world.input(at, Input::Leader(Some(id(1))));
            world.idle(at, 4);
        }
        world.run();
        world
    }

    pub fn cheat_up(&mut self, at: MemberId, number: u64) {
        self.links += 1;
        let (peer, link) = (id(CHEAT), LinkId(self.links));
        self.seats.get_mut(&at).unwrap().to_cheat = Some(link);
        self.input(at, Input::Up { peer, link, incarnation: incarnation(peer, number) });
    }

    pub fn cheat_down(&mut self, at: MemberId) {
        if let Some(link) = self.seats.get_mut(&at).unwrap().to_cheat.take() {
            self.input(at, Input::Down { peer: id(CHEAT), link });
        }
    }

    pub fn is_up(&self, at: MemberId) -> bool {
        self.seats[&at].to_cheat.is_some()
    }

    /// The cheat says something.
    pub fn say(&mut self, to: MemberId, message: Message) {
        let Some(link) = self.seats[&to].to_cheat else { return };
        self.oracle.ordered(link, &message);
        self.input(to, Input::Message { peer: id(CHEAT), link, message });
    }

    pub fn ask(&mut self, at: MemberId, asked: Asked) -> u64 {
        self.tickets += 1;
        let (ticket, chain) = (self.tickets, CHAIN.clone());
        let input = match &asked {
            Asked::Vote { fields, extension } => {
                let (fields, extension) = (fields.clone(), extension.clone());
                Input::Ask { ticket, chain, fields, extension }
            }
            Asked::Raw(message) => Input::AskRaw { ticket, chain, message: message.clone() },
        };
        self.asked.insert(ticket, (at, asked));
        self.input(at, input);
        ticket
    }

    pub fn verdict(&self, ticket: u64) -> Option<&Verdict> {
        self.verdicts.get(&ticket)
    }

    /// Requests without an answer.
    pub fn open(&self) -> usize {
        self.asked.len()
    }

    pub fn lead(&mut self, at: MemberId, leader: Option<MemberId>) {
        self.input(at, Input::Leader(leader));
    }

    pub fn set_slow(&mut self, at: MemberId, is_slow: bool) {
        self.seats.get_mut(&at).unwrap().is_slow = is_slow;
    }

    /// One write returns, or one held message arrives.
    pub fn one_write(&mut self, at: MemberId) -> bool {
        let seat = self.seats.get_mut(&at).unwrap();
        let Some(next) = seat.writes.pop_front() else { return false };
        // Refuses to go back, and two contents at one place.
        let receipt = seat.file.commit(&next).unwrap();
        self.input(at, Input::Written { chain: CHAIN.clone(), receipt });
        true
    }

    pub fn one_message(&mut self) -> bool {
        let Some((to, message)) = self.wire.pop_front() else { return false };
        self.input(to, Input::Message { peer: other(to), link: between(to), message });
        true
    }

    /// Nothing else is to be done for a while.
    pub fn idle(&mut self, at: MemberId, steps: usize) {
        for _ in 0..steps {
            let now = self.now;
            let more = self.seats.get_mut(&at).unwrap().engine.idle(now);
            self.carry_out(at);
            if !more {
                return;
            }
        }
    }

    /// The highest that a member has agreed to, and whether both may sign this high.
    pub fn highest(&self) -> i64 {
        let records = self.seats.values().map(|seat| seat.file.record().hrs());
        records.flatten().map(|hrs| hrs.height.get()).max().unwrap()
    }

    pub fn may_all_rise_to(&self, height: i64) -> bool {
        let (height, wall) = (Height::new(height).unwrap(), self.wall());
        let rises =
            |seat: &Seat| seat.file.record().allows_rise_to(height, wall, JumpLimit::default());
        self.seats.values().all(rises)
    }

    /// Until nothing happens by itself.
    pub fn run(&mut self) {
        for _ in 0..MOST_STEPS {
            if !self.step() {
                return;
            }
        }
        panic!("the members do not come to rest");
    }

    /// Time goes by, timer after timer.
    pub fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..MOST_STEPS {
            self.run();
            let timers = self.seats.iter().map(|(&me, seat)| (seat.engine.next_timer(), me));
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
        let passed = self.now.saturating_duration_since(self.began);
        UnixMillis(WALL + u64::try_from(passed.as_millis()).unwrap())
    }

    fn step(&mut self) -> bool {
        for at in honest() {
            let seat = self.seats.get_mut(&at).unwrap();
            if let Some(task) = seat.tasks.pop_front() {
                self.input(at, Input::Computed(Box::new(task.run())));
                return true;
            }
            if let Some((member, incarnation)) = seat.incarnations.pop_front() {
                self.input(at, Input::IncarnationStored { member, incarnation });
                return true;
            }
            if !seat.is_slow && self.one_write(at) {
                return true;
            }
        }
        !self.is_held && self.one_message()
    }

    fn input(&mut self, at: MemberId, input: Input) {
        let (now, wall) = (self.now, self.wall());
        self.seats.get_mut(&at).unwrap().engine.handle(input, now, wall);
        let mut effects = self.carry_out(at);
        loop {
            let engine = &mut self.seats.get_mut(&at).unwrap().engine;
            let worked = engine.work(now) || engine.work_raw(now);
            effects += self.carry_out(at);
            if !worked {
                break;
            }
        }
        assert!(effects <= MOST_EFFECTS, "{effects} effects of one input");
    }

    fn carry_out(&mut self, at: MemberId) -> usize {
        let effects = self.seats.get_mut(&at).unwrap().engine.take_effects();
        let durable = self.seats[&at].file.record().hrs();
        for gave in take_gave() {
            self.oracle.gave(at, &gave, durable);
        }
        let count = effects.len();
        for effect in effects {
            self.carry_out_one(at, effect);
        }
        count
    }

    fn carry_out_one(&mut self, at: MemberId, effect: Effect) {
        let seat = self.seats.get_mut(&at).unwrap();
        match effect {
            Effect::Send { link, message } if link == between(at) => {
                self.wire.push_back((other(at), message));
            }
            Effect::Send { link, message } => {
                self.oracle.told(link, &message);
                if self.heard.len() < MOST_HEARD {
                    self.heard.push((at, message));
                }
            }
            Effect::Write { transition, .. } => seat.writes.push_back(transition),
            Effect::StoreIncarnation(signed_incarnation) => {
                assert_eq!(signed_incarnation.member(), id(CHEAT), "nobody else has begun again");
                seat.incarnations
                    .push_back((signed_incarnation.member(), signed_incarnation.incarnation()));
            }
            Effect::Compute(task) => seat.tasks.push_back(*task),
            Effect::Reply(reply) => {
                let (asker, asked) = self.asked.remove(&reply.ticket).expect("one answer each");
                assert_eq!(asker, at);
                self.oracle.replied(&asked, &reply.verdict);
                self.verdicts.insert(reply.ticket, reply.verdict);
            }
            Effect::RawReply(reply) => {
                let (asker, asked) = self.asked.remove(&reply.ticket).expect("one answer each");
                assert_eq!(asker, at);
                self.oracle.raw_replied(&asked, &reply.verdict);
            }
            Effect::Replicate(settled) => {
                self.oracle.settled(&settled);
                let mut replica = self.replica.lock().unwrap();
                let hrs = |it: &Settled| it.hrs().ok();
                if replica.as_ref().and_then(hrs) < hrs(&settled) {
                    *replica = Some(settled);
                }
            }
            Effect::ForgetMembers(_)
            | Effect::RaftGeneration { .. }
            | Effect::LetValidatorsGo
            | Effect::LetValidatorsOfGo(_)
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

impl Seat {
    fn new(me: MemberId, now: Instant, replica: &Arc<Mutex<Option<Settled>>>) -> Self {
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
        let starting = Starting {
            key: Arc::clone(key),
            record: Some(record),
            receipt: Some(receipt),
            height_jump: JumpLimit::default(),
        };
        let mut rng = Rng(me.get().into());
        let read = Arc::clone(replica);
        let options = EngineOptions {
            me,
            signed_incarnation: signed_incarnation(me, 1),
            start: super::starts::proven(),
            tells_all: false,
            keep_open: Duration::ZERO,
            raft_generation: 1,
            unconfigured_chains: Vec::new(),
            unserved_keys: Vec::new(),
            members: (1..=3).map(id).collect::<BTreeSet<_>>(),
            incarnations: BTreeMap::new(),
            hedge: HedgeSecret::random(&mut rng).unwrap(),
            chains: vec![(starting, Some(Duration::from_secs(3)))],
            session_base: me.get().into(),
            replica: Box::new(move |_, _, _| read.lock().unwrap().clone()),
        };
        let engine = Engine::new(options, rng, now, UnixMillis(WALL));
        let (writes, tasks, incarnations) = (VecDeque::new(), VecDeque::new(), VecDeque::new());
        Self { engine, file, writes, is_slow: false, tasks, incarnations, to_cheat: None }
    }
}
