//! One schedule: processes, machines, links, time. Everything that happens is an event of a queue, in the
//! order of time and, at one time, of chance.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cosigner::backend::Approved;
use cosigner::custody::ApprovedStates;
use cosigner::privval::{Fields, RawAllowed};
use cosigner::protocol::{LinkId, Message};
use cosigner::raft::Settled;
use cosigner::signing::{Engine, Input, Task};
use cosigner::types::{MemberId, UnixMillis};
use cosigner::watermark::Record;

use super::begin::OldSigner;
use super::commands::HandOver;
use super::figures::Figures;
use super::home::{Copy, Home};
use super::keeper::Keeper;
use super::keys::{Dealt, dealt};
use super::lies::Lies;
use super::network::Conn;
use super::operator::Operator;
use super::oracle::Oracle;
use super::plan::{MS, Micros, Plan, SECOND, Trouble};
use super::random::Rng;
use super::share_maker::ShareMaker;
use super::story::Story;
use super::tasks::Tasks;
use super::validators::Validators;
use super::writer::Writer;

pub type Pid = u64;

/// Where processes of a member run: its own place, or that of a copy of its disk.
pub struct Seat {
    pub member: MemberId,
    pub home: usize,
    pub machine: usize,
    pub process: Option<Pid>,
    /// A start is in the queue.
    pub starting: bool,
    /// Whether its last process signed for the chain.
    pub serves: bool,
    pub is_clone: bool,
    /// What its disk said when its last process was stopped, if that has gone back since.
    pub last: Option<Copy>,
}

/// The memory of a machine.
pub struct Machine {
    pub boot_records: PathBuf,
    pub skew_ms: u64,
}

/// What a whole key was asked for.
pub enum KeyUse {
    Vote(Approved),
    Raw(RawAllowed),
}

pub struct Process {
    pub pid: Pid,
    pub seat: usize,
    pub member: MemberId,
    pub engine: Engine<Rng>,
    pub writer: Writer,
    pub keeper: Keeper,
    pub replica: Arc<Mutex<Option<Settled>>>,
    /// Whether it signs for the chain.
    pub serves: bool,
    pub maker: Arc<ShareMaker>,
    pub approved: ApprovedStates,
    pub timer_at: Micros,
    pub key_uses: VecDeque<KeyUse>,
    pub tasks: VecDeque<Task>,
    /// The link to each member that is up here.
    pub links: BTreeMap<MemberId, usize>,
    /// It began unproven at this time.
    pub fenced_at: Option<Micros>,
    pub idle_steps: u32,
}

pub enum Event {
    Up {
        conn: usize,
        side: usize,
    },
    Down {
        conn: usize,
        side: usize,
    },
    Deliver {
        conn: usize,
        side: usize,
        message: Box<Message>,
    },
    /// The same long ago, on whatever link there is now.
    Again {
        from: MemberId,
        to: MemberId,
        message: Box<Message>,
    },
    Redial {
        one: Pid,
        other: Pid,
    },
    Silence {
        conn: usize,
    },
    Timer {
        pid: Pid,
        at: Micros,
    },
    Write {
        pid: Pid,
    },
    Keep {
        pid: Pid,
    },
    Key {
        pid: Pid,
    },
    Compute {
        pid: Pid,
    },
    Idle {
        pid: Pid,
    },
    Start {
        seat: usize,
    },
    Leader {
        pid: Pid,
        leader: Option<MemberId>,
    },
    Replicated {
        pid: Pid,
        settled: Box<Settled>,
    },
    Act {
        validator: usize,
        turn: u64,
    },
    Trouble,
    /// Anything else.
    Do(Box<dyn FnOnce(&mut World)>),
    /// The operator looks after his cluster.
    Operate,
    Heal {
        blocked: Vec<(usize, usize)>,
    },
    Calm,
    Fresh {
        seat: usize,
        since: Micros,
        begun: Micros,
    },
}

/// What was promised and not kept.
#[derive(Clone, Debug)]
pub struct Broken {
    pub promise: String,
    /// `height/round/step`, where it is about one.
    pub hrs: Option<String>,
}

pub struct World {
    pub plan: Plan,
    pub rng: Rng,
    pub now: Micros,
    base: Instant,
    queue: BTreeMap<(Micros, u64, u64), Event>,
    counter: u64,
    pub root: PathBuf,
    pub dealt: Dealt,
    pub tasks: Tasks,
    pub operator: Operator,
    pub hand_over: HandOver,
    pub old_signer: OldSigner,
    pub homes: Vec<Home>,
    pub machines: Vec<Machine>,
    pub seats: Vec<Seat>,
    pub processes: BTreeMap<Pid, Process>,
    pub conns: Vec<Conn>,
    pub by_link: BTreeMap<LinkId, (usize, usize)>,
    pub blocked: BTreeSet<(usize, usize)>,
    pub archive: Vec<(MemberId, MemberId, Message)>,
    pub copies: Vec<(MemberId, Copy)>,
    /// Whose disk went back or runs twice, and since when.
    pub faulty: Option<(MemberId, Micros)>,
    pub oracle: Oracle,
    /// Everything that the cluster has signed.
    pub own_votes: Vec<Fields>,
    pub story: Story,
    pub figures: Figures,
    pub validators: Validators,
    pub lies: Lies,
    /// The faults are over.
    pub calm: bool,
    pub calm_seats: VecDeque<usize>,
    pub done: bool,
    pub broken: Option<Broken>,
    next_pid: Pid,
}

impl World {
    pub fn new(plan: Plan, root: PathBuf, story: Story) -> Self {
        let mut rng = Rng::new(plan.seed ^ 0x5eed);
        let dealt = dealt(&plan);
        let first = match plan.troubles.contains(&Trouble::OldSigner) {
            true => Record::before_begin(UnixMillis(1_700_000_000_000)),
            false => Record::never_signed(UnixMillis(1_700_000_000_000)),
        };
        let (mut homes, mut machines, mut seats) = (Vec::new(), Vec::new(), Vec::new());
        for (index, member) in plan.members().into_iter().enumerate() {
            let dir = root.join(format!("home-{member}"));
            homes.push(Home::new(dir, member, &dealt, &first, rng.incarnation(1)));
            let boot_records = root.join(format!("run-{member}"));
            machines.push(Machine { boot_records, skew_ms: plan.skews[index] });
            seats.push(Seat {
                member,
                home: index,
                machine: index,
                process: None,
                starting: false,
                serves: false,
                is_clone: false,
                last: None,
            });
        }
        let validators = Validators::new(&plan, &mut rng);
        let oracle = Oracle::new(&plan);
        let lies = Lies::new(&plan, &mut rng);
        let mut world = Self {
            rng,
            now: 0,
            base: Instant::now(),
            queue: BTreeMap::new(),
            counter: 0,
            root,
            dealt,
            tasks: Tasks::default(),
            own_votes: Vec::new(),
            operator: Operator::default(),
            hand_over: HandOver::default(),
            old_signer: OldSigner::default(),
            homes,
            machines,
            seats,
            processes: BTreeMap::new(),
            conns: Vec::new(),
            by_link: BTreeMap::new(),
            blocked: BTreeSet::new(),
            archive: Vec::new(),
            copies: Vec::new(),
            faulty: None,
            oracle,
            story,
            figures: Figures::default(),
            validators,
            lies,
            calm: false,
            calm_seats: VecDeque::new(),
            done: false,
            broken: None,
            next_pid: 1,
            plan,
        };
        world.set_out();
        world
    }

    fn set_out(&mut self) {
        // What was on the disks before anything was signed, for whoever goes back to it.
        self.copies = self.homes.iter().map(|home| (home.member, home.copy())).collect();
        for seat in 0..self.seats.len() {
            self.seats[seat].starting = true;
            let at = self.rng.below(20_000);
            self.after(at, Event::Start { seat });
        }
        for validator in 0..self.plan.validators {
            let at = self.rng.below(2 * self.plan.pace);
            self.after(at, Event::Act { validator, turn: 0 });
        }
        if !self.plan.troubles.is_empty() {
            let at = self.rng.below(2 * self.plan.trouble_every);
            self.after(at, Event::Trouble);
        }
        if self.has(Trouble::Reshare) || self.has(Trouble::Holders) {
            let at = self.rng.between(300, 600) * MS;
            self.after(at, Event::Operate);
        }
        if self.has(Trouble::OldSigner) {
            self.set_out_beside_old_signer();
        }
        let active = self.plan.active;
        self.after(active, Event::Calm);
    }

    pub fn after(&mut self, delay: Micros, event: Event) {
        let tie = self.rng.next();
        self.counter += 1;
        self.queue.insert((self.now + delay, tie, self.counter), event);
    }

    /// Runs until the last check or the first broken promise.
    pub fn run(&mut self) -> Result<(), Broken> {
        while let Some((key, event)) = self.queue.pop_first() {
            self.now = key.0;
            self.figures.events += 1;
            self.happens(event);
            if self.done {
                self.replay_all();
            }
            if let Some(broken) = self.broken.take() {
                return Err(broken);
            }
            if self.done {
                return Ok(());
            }
            if self.now > 60 * SECOND {
                break;
            }
        }
        Err(Broken { promise: "the schedule comes to its end".to_owned(), hrs: None })
    }

    fn happens(&mut self, event: Event) {
        match event {
            Event::Up { conn, side } => self.up(conn, side),
            Event::Down { conn, side } => self.down(conn, side),
            Event::Deliver { conn, side, message } => self.deliver(conn, side, *message),
            Event::Again { from, to, message } => self.deliver_again(from, to, *message),
            Event::Redial { one, other } => self.redial(one, other),
            Event::Silence { conn } => self.silence(conn),
            Event::Timer { pid, at } => {
                if self.processes.get(&pid).is_some_and(|process| process.timer_at == at) {
                    self.input(pid, Input::Timer);
                }
            }
            Event::Write { pid } => self.write(pid),
            Event::Keep { pid } => self.keep(pid),
            Event::Key { pid } => self.use_key(pid),
            Event::Compute { pid } => self.compute(pid),
            Event::Idle { pid } => self.idle(pid),
            Event::Start { seat } => self.start(seat),
            Event::Leader { pid, leader } => {
                if self.processes.contains_key(&pid) {
                    let leader_text = leader.map(|it| it.to_string()).unwrap_or_default();
                    self.story.tell(self.now, pid, || format!("is told of leader {leader_text}"));
                    self.input(pid, Input::Leader(leader));
                }
            }
            Event::Replicated { pid, settled } => self.replicated(pid, *settled),
            Event::Act { validator, turn } => self.act(validator, turn),
            Event::Trouble => self.trouble(),
            Event::Do(action) => action(self),
            Event::Operate => self.operate(),
            Event::Heal { blocked } => self.heal(&blocked),
            Event::Calm => self.begin_calm(),
            Event::Fresh { seat, since, begun } => self.fresh(seat, since, begun),
        }
    }

    pub fn instant(&self) -> Instant {
        self.base + Duration::from_micros(self.now)
    }

    /// What the clock of a process' machine says.
    pub fn wall(&self, seat: usize) -> UnixMillis {
        let skew = self.machines[self.seats[seat].machine].skew_ms;
        UnixMillis(1_700_000_000_000 + skew + self.now / 1000)
    }

    pub fn next_pid(&mut self) -> Pid {
        self.next_pid += 1;
        self.next_pid
    }

    pub fn broke(&mut self, promise: impl Into<String>, hrs: Option<String>) {
        self.broken.get_or_insert(Broken { promise: promise.into(), hrs });
    }

    pub fn has(&self, trouble: Trouble) -> bool {
        self.plan.troubles.contains(&trouble)
    }

    /// The engine's timer, if it changed.
    pub fn set_timer(&mut self, pid: Pid) {
        let Some(process) = self.processes.get(&pid) else { return };
        let wanted = process.engine.next_timer().saturating_duration_since(self.base);
        // Never before its time.
        let at = Micros::try_from(wanted.as_nanos().div_ceil(1000)).unwrap().max(self.now);
        if process.timer_at == at && at > self.now {
            return;
        }
        let delay = at - self.now;
        self.processes.get_mut(&pid).unwrap().timer_at = at;
        self.after(delay, Event::Timer { pid, at });
    }
}
