//! Runs real signing engines in one thread, with a network, disks and a clock in memory. The unit
//! tests of `signing`, the `engine` fuzzer and `tests/counts` share it. Each of them includes this
//! module beside `starts`.
//!
//! A test submits a request with [`Driver::ask_for`]. The engines' effects go into queues, which
//! [`Driver::run`] drains without advancing the clock. Only [`Driver::advance`] fires timers. To
//! inject a fault, a test stalls a queue, or holds back, modifies or drops messages. Raft is not
//! simulated: the test sets the leader and the replicated signature.

#![allow(dead_code, unused_imports, reason = "each user takes another part")]
#![allow(unreachable_pub, missing_docs, reason = "no user exports it")]

mod disk;
mod effects;
mod keys;
mod process;
mod rng;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::privval::{Extension, Fields, RawMessage};
use cosigner_core::types::{Incarnation, MemberId, UnixMillis};
use cosigner_engine::protocol::{LinkId, Message, SignedIncarnation};
use cosigner_engine::signing::{ChainKey, Conclusion, Effect, Engine, Input, RawReply};

use super::starts;
pub use disk::{Damage, Disk, MemoryDisk};
pub use effects::KeyBehaviour;
pub use keys::{Keys, SECRET, SETUP, split_keys, whole_keys};
pub use process::{Process, SimCosigner};
use rng::BreakableRng;
pub use rng::TestRng;

/// The wall-clock time at which every run starts.
pub const START_TIME: UnixMillis = UnixMillis(1_700_000_000_000);

/// What a user of the driver measures or checks while the engines run.
pub trait Observer: Default {
    /// Wraps each call into an engine. The call includes none of the driver's work.
    fn around_engine(&mut self, _seat: MemberId, call: impl FnOnce()) {
        call();
    }

    /// Sees the effects of one call, before they are carried out.
    fn on_effects(&mut self, _cosigner: &SimCosigner, _effects: &[Effect]) {}

    /// Sees each message from the wire that has passed the filters.
    fn on_delivery(&mut self, _from: MemberId, _to: MemberId, _message: &Message) {}
}

/// Selects messages by the sender's seat, the receiver's seat and the content.
pub type MessageFilter = Box<dyn Fn(MemberId, MemberId, &Message) -> bool>;

/// Signs an incarnation of a member.
pub type SignIncarnation = fn(MemberId, Incarnation) -> SignedIncarnation;

/// The cosigner processes of a cluster, and the messages in flight between them.
///
/// Each process is addressed by its *seat*. The seat is normally the member ID. A second process of
/// the same member gets another seat, below 100.
pub struct Driver<O> {
    pub cosigners: BTreeMap<MemberId, SimCosigner>,
    pub members: BTreeSet<MemberId>,
    /// Messages in flight, as (sender, receiver, message).
    pub wire: VecDeque<(MemberId, MemberId, Message)>,
    /// Seats whose incoming messages are held back in `held`.
    pub unresponsive: BTreeSet<MemberId>,
    pub held: Vec<(MemberId, MemberId, Message)>,
    /// Selects further messages to hold back.
    pub hold_filter: Option<MessageFilter>,
    /// The key as the last member sees it.
    pub key: Arc<ChainKey>,
    pub now: Instant,
    pub wall: UnixMillis,
    /// Modifies each message before delivery. It is given the sender and the receiver.
    pub tamper: Option<fn(&mut Message, MemberId, MemberId)>,
    /// Selects messages to drop. They are collected in `lost`.
    pub drop_filter: Option<fn(&Message) -> bool>,
    pub lost: Vec<(MemberId, MemberId, Message)>,
    pub observer: O,
    /// The maximum number of effects that an engine may produce for one input.
    pub max_effects: usize,
    /// The maximum number of steps in one [`Self::run`], and of timers in one [`Self::advance`].
    pub max_steps: usize,
    /// The source of unique process seeds and incarnation IDs.
    pub id_counter: u64,
    tickets: u64,
    sign: SignIncarnation,
}

pub fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

/// The first incarnation of a member.
pub fn incarnation(member: MemberId) -> Incarnation {
    Incarnation { number: 1, id: [u8::try_from(member.get()).unwrap(); 16] }
}

/// The ID of the link to `peer`, as seen from the seat `at`. Each end has its own ID.
pub fn link(at: MemberId, peer: MemberId) -> LinkId {
    LinkId(u64::from(at.get()) * 100 + u64::from(peer.get()))
}

/// The seat at the other end of a link: the last two decimal digits of the link's ID.
pub fn seat_behind(link: LinkId) -> MemberId {
    id(link.0 % 100)
}

impl<O: Observer> Driver<O> {
    /// Starts each process at the seat of its member, without links or a leader.
    pub fn start(processes: impl IntoIterator<Item = Process>, sign: SignIncarnation) -> Self {
        let processes: Vec<Process> = processes.into_iter().collect();
        let key = Arc::clone(&processes.last().unwrap().key);
        let mut driver = Self {
            cosigners: BTreeMap::new(),
            members: key.members.clone(),
            wire: VecDeque::new(),
            unresponsive: BTreeSet::new(),
            held: Vec::new(),
            hold_filter: None,
            key,
            now: Instant::now(),
            wall: START_TIME,
            tamper: None,
            drop_filter: None,
            lost: Vec::new(),
            observer: O::default(),
            max_effects: usize::MAX,
            max_steps: usize::MAX,
            id_counter: 1000,
            tickets: 0,
            sign,
        };

        for process in processes {
            driver.spawn(process.member, process);
        }
        driver
    }

    pub fn seats(&self) -> Vec<MemberId> {
        self.cosigners.keys().copied().collect()
    }

    pub fn at(&mut self, seat: MemberId) -> &mut SimCosigner {
        self.cosigners.get_mut(&seat).unwrap()
    }

    /// A unique incarnation ID, higher than all earlier ones.
    pub fn new_id(&mut self) -> [u8; 16] {
        self.id_counter += 1;
        u128::from(self.id_counter).to_be_bytes()
    }

    /// Connects all processes, which must be in their first incarnation.
    pub fn link_all(&mut self) {
        for at in self.seats() {
            for peer in self.seats().into_iter().filter(|&peer| peer != at) {
                let incarnation = incarnation(peer);
                self.input(at, Input::Up { peer, link: link(at, peer), incarnation });
            }
        }
        self.run();
    }

    pub fn set_leader(&mut self, leader: Option<MemberId>) {
        for seat in self.seats() {
            self.input(seat, Input::Leader(leader));
        }
        self.run();
    }

    /// Submits a node's request to the cosigner `at`. Returns the ticket for [`Self::reply`].
    pub fn ask_for(&mut self, at: MemberId, fields: Fields, extension: Option<Extension>) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.input(at, Input::Ask { ticket, chain: self.key.chain.clone(), fields, extension });
        ticket
    }

    /// Like [`Self::ask_for`], for raw bytes and [`Self::raw_reply`].
    pub fn ask_raw(&mut self, at: MemberId, message: RawMessage) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.input(at, Input::AskRaw { ticket, chain: self.key.chain.clone(), message });
        ticket
    }

    pub fn reply(&mut self, at: MemberId, ticket: u64) -> Option<Conclusion> {
        let replies = &mut self.at(at).replies;
        let index = replies.iter().position(|reply| reply.ticket == ticket)?;
        Some(replies.remove(index))
    }

    pub fn raw_reply(&mut self, at: MemberId, ticket: u64) -> Option<RawReply> {
        let replies = &mut self.at(at).raw_replies;
        let index = replies.iter().position(|reply| reply.ticket == ticket)?;
        Some(replies.remove(index))
    }

    /// Passes an input to a running process, and lets it compute the shares that result.
    pub fn input(&mut self, seat: MemberId, input: Input) {
        if !self.cosigners[&seat].alive {
            return;
        }

        let now = self.now;
        let wall = self.wall;
        let ((), mut effects) = self.call(seat, |engine| engine.handle(input, now, wall));
        while let (true, more) = self.call(seat, |engine| engine.work(now) || engine.work_raw(now))
        {
            effects += more;
        }
        assert!(effects <= self.max_effects, "{effects} effects of one input");
    }

    /// Gives an engine time for one piece of idle work, such as generating nonces. Returns `false`
    /// if it has none.
    pub fn idle(&mut self, seat: MemberId) -> bool {
        let now = self.now;
        let (has_worked, _) = self.call(seat, |engine| engine.idle(now));
        has_worked
    }

    /// Calls an engine, and carries out its effects. Returns the result and the number of effects.
    fn call<T>(
        &mut self,
        seat: MemberId,
        action: impl FnOnce(&mut Engine<BreakableRng>) -> T,
    ) -> (T, usize) {
        let engine = &mut self.cosigners.get_mut(&seat).unwrap().engine;
        let mut outcome = None;
        self.observer
            .around_engine(seat, || outcome = Some((action(engine), engine.take_effects())));

        let (result, effects) = outcome.unwrap();
        let count = effects.len();
        self.apply_effects(seat, effects);
        (result, count)
    }

    /// Advances the clock by `time`, and fires the timers in order. The wall clock advances only as
    /// far as the last timer.
    pub fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..self.max_steps {
            self.run();

            let alive = self.cosigners.iter().filter(|(_, cosigner)| cosigner.alive);
            let next = alive.map(|(&seat, cosigner)| (cosigner.engine.next_timer(), seat)).min();
            let Some((due, seat)) = next.filter(|&(due, _)| due <= end) else {
                self.now = end;
                return;
            };

            let passed = due.saturating_duration_since(self.now);
            self.now += passed;
            self.wall.0 += u64::try_from(passed.as_millis()).unwrap();
            self.input(seat, Input::Timer);
        }
        panic!("the timers do not come to rest");
    }

    /// Delivers messages and drains every queue that is not stalled, until the cluster is idle.
    pub fn run(&mut self) {
        let is_idle = (0..self.max_steps).any(|_| !self.step());
        assert!(is_idle, "the cosigners do not come to rest");
    }

    /// Drains every queue that is not stalled, and then takes one message from the wire. Returns
    /// `false` if there was nothing to do.
    pub fn step(&mut self) -> bool {
        let has_written = self.drain(Self::flush_watermark_writes, |cosigner| {
            !cosigner.slow_watermark_writes && !cosigner.writes.is_empty()
        });
        let has_signed = self.drain(Self::run_key_calls, |cosigner| {
            let has_calls = !cosigner.key_calls.is_empty() || !cosigner.raw_key_calls.is_empty();
            cosigner.key_behaviour != KeyBehaviour::Slow && has_calls
        });
        let has_computed = self.drain(Self::compute_all, |cosigner| {
            !cosigner.slow_tasks && !cosigner.tasks.is_empty()
        });
        let has_stored = self.drain(Self::flush_recovery_writes, |cosigner| {
            !cosigner.slow_recovery_writes && !cosigner.recovery_writes.is_empty()
        });

        let Some((from, to, message)) = self.wire.pop_front() else {
            return has_written || has_signed || has_computed || has_stored;
        };
        self.transmit(from, to, message);
        true
    }

    /// Calls `complete` for each running process that `is_ready`. Returns `false` if none is.
    fn drain(
        &mut self,
        complete: fn(&mut Self, MemberId),
        is_ready: fn(&SimCosigner) -> bool,
    ) -> bool {
        let mut ready = self.seats();
        ready.retain(|seat| self.cosigners[seat].alive && is_ready(&self.cosigners[seat]));
        for &seat in &ready {
            complete(self, seat);
        }
        !ready.is_empty()
    }

    /// Passes a message through the filters. A message to a seat without a process is discarded.
    fn transmit(&mut self, from: MemberId, to: MemberId, mut message: Message) {
        let is_caught = || self.hold_filter.as_ref().is_some_and(|catch| catch(from, to, &message));
        if self.unresponsive.contains(&to) || is_caught() {
            self.held.push((from, to, message));
            return;
        }

        if let Some(tamper) = self.tamper {
            tamper(&mut message, from, to);
        }
        if self.drop_filter.is_some_and(|drop_filter| drop_filter(&message)) {
            self.lost.push((from, to, message));
        } else if self.cosigners.contains_key(&to) {
            self.observer.on_delivery(from, to, &message);
            self.deliver(from, to, message);
        }
    }

    /// Delivers one message immediately, bypassing all filters.
    pub fn deliver(&mut self, from: MemberId, to: MemberId, message: Message) {
        let peer = self.cosigners[&from].member;
        self.input(to, Input::Message { peer, link: link(to, from), message });
    }
}
