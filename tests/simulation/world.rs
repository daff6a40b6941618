//! The state of one schedule: processes, machines, links and virtual time.
//!
//! Everything that happens is an event in one queue. Events run in order of time, and the seed
//! breaks ties.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cosigner::privval::{Fields, RawAllowed};
use cosigner::types::{ChainId, MemberId, UnixMillis};
use cosigner_core::approvals::Approved;
use cosigner_engine::protocol::{LinkId, Message, SettledSignature};
use cosigner_engine::signing::{Engine, Input, Task};
use cosigner_net::peer::Setup;

use super::adversary::Adversary;
use super::availability::Availability;
use super::begin::OldSigner;
use super::chains::Chains;
use super::commands::HandOver;
use super::disk_threads::DiskThreads;
use super::hiccups::Hiccups;
use super::home::{DiskCopy, Home};
use super::key_commands::CommandReply;
use super::key_host::RunningKeeper;
use super::keys::{InitialKey, initial_key};
use super::launch::Locks;
use super::machine::{Clock, Machine};
use super::network::Conn;
use super::node::Node;
use super::node_link::NodeLink;
use super::node_plan::NodePlan;
use super::operations;
use super::operator::Operator;
use super::oracle::Oracle;
use super::placement::PlacementCheck;
use super::plan::{FaultKind, MS, Micros, Plan, SECOND};
use super::playbook::{self, PlaybookState};
use super::random::Rng;
use super::relay::Relay;
use super::rollbacks::{BootHistory, Rollbacks};
use super::setup::first_image;
use super::share_maker::ShareMaker;
use super::stats::Stats;
use super::tasks::Tasks;
use super::trace::Trace;
use super::validators::Validators;

pub type Pid = u64;

/// Marks a trace line or a task that belongs to no process.
pub const NO_PROCESS: Pid = 0;

/// A home directory on a machine, where one process of a member can run. Each member has its own
/// seat, and each clone of its disk gets another. `home` and `machine` index `World::homes` and
/// `World::machines`.
pub struct Seat {
    pub member: MemberId,
    pub home: usize,
    pub machine: usize,
    pub process: Option<Pid>,
    /// Whether a `QueuedEvent::Start` is queued.
    pub starting: bool,
    pub is_clone: bool,
    /// Whether the machine is gone permanently. Its member may have another seat by now.
    pub is_destroyed: bool,
}

impl Seat {
    pub const fn is_own(&self) -> bool {
        !self.is_clone && !self.is_destroyed
    }
}

/// A pending request to sign with a whole key.
pub enum KeyUse {
    Vote(Approved),
    Raw(RawAllowed),
}

pub struct Process {
    pub pid: Pid,
    pub seat: usize,
    pub member: MemberId,
    pub engine: Engine<Rng>,
    pub disk: DiskThreads,
    /// The highest signature that Raft has delivered.
    pub replica: Arc<Mutex<Option<SettledSignature>>>,
    /// Whether the process signs for the chain.
    pub has_chain_loaded: bool,
    /// Runs reshares and imports. `None` for a standalone signer.
    pub shares: Option<Arc<ShareMaker>>,
    /// Runs `begin`, `resume` and the `chain` commands.
    pub keys: RunningKeeper,
    /// The callers of the engine's commands, by ticket.
    pub command_replies: Vec<Option<CommandReply>>,
    /// The engine's current deadline. Timer events for any other time are ignored.
    pub timer_at: Micros,
    pub key_uses: VecDeque<KeyUse>,
    pub tasks: VecDeque<Task>,
    /// The current link to each peer, as an index into `World::conns`.
    pub links: BTreeMap<MemberId, usize>,
    pub node_link: Option<NodeLink>,
    /// When the process started, if it started with a state recovery.
    pub recovery_started_at: Option<Micros>,
    /// How many more steps of idle work the engine may run. Each new link resets it.
    pub idle_steps: u32,
    pub _locks: Locks,
}

impl Process {
    pub fn serves(&self, chain: &ChainId) -> bool {
        self.disk.writers.contains_key(chain)
    }

    pub fn share_maker(&self) -> Arc<ShareMaker> {
        self.shares.clone().unwrap()
    }

    /// The member list and the certificates that the process uses now.
    pub fn setup(&self) -> &Arc<Setup> {
        &self.disk.keeper.as_ref().unwrap().setup
    }
}

/// An entry of the event queue. `conn` indexes `World::conns`, and `side` is one of its two ends.
pub enum QueuedEvent {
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
    /// An old message is replayed on the current link between two members.
    Replay {
        from: MemberId,
        to: MemberId,
        message: Box<Message>,
    },
    Redial {
        one: Pid,
        other: Pid,
    },
    LinkTimeout {
        conn: usize,
    },
    Timer {
        pid: Pid,
        at: Micros,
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
        settled: Box<SettledSignature>,
    },
    ValidatorTurn {
        validator: usize,
        turn: u64,
    },
    InjectFault,
    /// Runs an arbitrary action.
    Do(Box<dyn FnOnce(&mut World)>),
    /// The operator checks the cluster and runs any commands that are due.
    Operate,
    Heal {
        blocked: Vec<(usize, usize)>,
    },
    EndFaults,
    /// The liveness check requests a fresh vote at a seat. `first_asked_at` is the time of the
    /// first request, and the deadline counts from `since`.
    FreshVote {
        seat: usize,
        since: Micros,
        first_asked_at: Micros,
    },
}

/// A violated safety or liveness property.
#[derive(Clone, Debug)]
pub struct Violation {
    pub property: String,
    /// The `height/round/step` of the violation, if it has one.
    pub hrs: Option<String>,
}

/// The whole state of one schedule. The other modules add their behaviour in `impl World` blocks.
pub struct World {
    pub plan: Plan,
    pub node_plan: Option<NodePlan>,
    pub rng: Rng,
    pub now: Micros,
    /// `now`, as the machines see it.
    pub clock: Clock,
    /// The instant that the engines see at virtual time 0.
    pub base: Instant,
    /// Ordered by time, then by a random tie-breaker, then by insertion.
    queue: BTreeMap<(Micros, u64, u64), QueuedEvent>,
    counter: u64,
    pub root: PathBuf,
    pub initial_key: InitialKey,
    pub tasks: Tasks,
    pub operator: Operator,
    pub hand_over: HandOver,
    pub old_signer: OldSigner,
    pub playbook: PlaybookState,
    pub homes: Vec<Home>,
    pub machines: Vec<Arc<Machine>>,
    pub seats: Vec<Seat>,
    pub processes: BTreeMap<Pid, Process>,
    pub conns: Vec<Conn>,
    /// The index into `conns`, and the side, for each link ID that an engine uses.
    pub by_link: BTreeMap<LinkId, (usize, usize)>,
    /// The partitioned `(from, to)` pairs of machines.
    pub blocked: BTreeSet<(usize, usize)>,
    /// Messages that may be replayed later, as `(from, to, message)`.
    pub archive: Vec<(MemberId, MemberId, Message)>,
    /// Backups that a disk may be rolled back to.
    pub backups: Vec<(MemberId, DiskCopy)>,
    /// The member with the latest disk fault, and a time. The member counts as faulty until it
    /// completes a state recovery that started after that time.
    pub faulty: Option<(MemberId, Micros)>,
    pub oracle: Oracle,
    pub rollbacks: Rollbacks,
    /// Everything that the cluster has signed.
    pub own_votes: Vec<Fields>,
    pub trace: Trace,
    pub stats: Stats,
    /// The nodes that send requests while random faults are injected.
    pub validators: Validators,
    pub chains: Chains,
    pub adversary: Adversary,
    /// Whether fault injection has ended and the liveness check has started.
    pub faults_ended: bool,
    /// The seats that the liveness check has yet to test.
    pub unchecked_seats: VecDeque<usize>,
    /// The single realistic node of the last phase, which `availability` runs.
    pub node: Node,
    pub relay: Relay,
    pub availability: Availability,
    pub placement: PlacementCheck,
    pub hiccups: Hiccups,
    pub done: bool,
    pub violation: Option<Violation>,
    next_pid: Pid,
}

impl World {
    pub fn new(plan: Plan, root: PathBuf, trace: Trace) -> Self {
        let mut rng = Rng::new(plan.seed ^ 0x5eed);
        let initial_key = initial_key(&plan);
        let validators = Validators::new(&plan, &mut rng);
        let oracle = Oracle::new(&plan);
        let adversary = Adversary::new(&plan, &mut rng);

        let mut world = Self {
            rng,
            now: 0,
            clock: Clock::default(),
            base: Instant::now(),
            queue: BTreeMap::new(),
            counter: 0,
            root,
            initial_key,
            tasks: Tasks::default(),
            own_votes: Vec::new(),
            operator: Operator::default(),
            hand_over: HandOver::default(),
            old_signer: OldSigner::default(),
            playbook: PlaybookState::default(),
            homes: Vec::new(),
            machines: Vec::new(),
            seats: Vec::new(),
            rollbacks: Rollbacks::default(),
            processes: BTreeMap::new(),
            conns: Vec::new(),
            by_link: BTreeMap::new(),
            blocked: BTreeSet::new(),
            archive: Vec::new(),
            backups: Vec::new(),
            faulty: None,
            oracle,
            trace,
            stats: Stats::default(),
            validators,
            adversary,
            chains: Chains::default(),
            faults_ended: false,
            unchecked_seats: VecDeque::new(),
            node: Node::default(),
            relay: Relay::default(),
            availability: Availability::default(),
            placement: PlacementCheck::default(),
            hiccups: Hiccups::default(),
            done: false,
            violation: None,
            next_pid: 1,
            node_plan: NodePlan::draw(&plan),
            plan,
        };

        let is_staged = world.has_fault(FaultKind::OldSigner);
        for (member, skew_ms) in world.plan.members().into_iter().zip(world.plan.skews.clone()) {
            let machine = world.add_machine(skew_ms);
            let seat = world.add_seat(member, machine, false);
            let image = first_image(&world.initial_key, is_staged, member, &world.root);
            image.write_to(&world.home_at(seat).dir);
        }
        world.schedule_initial_events();
        world
    }

    pub fn add_machine(&mut self, skew_ms: u64) -> usize {
        let index = self.machines.len();
        self.machines.push(Machine::new(
            &self.root,
            &index.to_string(),
            &self.clock,
            skew_ms,
            self.rng.fork(),
        ));
        self.rollbacks.boots.push(BootHistory::default());
        index
    }

    /// Adds a seat whose home directory does not exist yet.
    pub fn add_seat(&mut self, member: MemberId, machine: usize, is_clone: bool) -> usize {
        let home = self.homes.len();
        let root = self.root.join(format!("home-{home}"));
        self.homes.push(Home::new(member, &self.machines[machine], root, self.initial_key.key.id));
        let (process, starting, is_destroyed) = (None, false, false);
        self.seats.push(Seat { member, home, machine, process, starting, is_clone, is_destroyed });
        self.seats.len() - 1
    }

    pub fn home_at(&self, seat: usize) -> &Home {
        &self.homes[self.seats[seat].home]
    }

    /// A member's original home directory, as opposed to a clone's.
    pub fn home_of(&self, member: MemberId) -> &Home {
        self.home_at(self.own_seat(member))
    }

    /// The members that have a machine.
    pub fn members(&self) -> BTreeSet<MemberId> {
        self.member_homes().map(|home| home.member).collect()
    }

    pub fn member_homes(&self) -> impl Iterator<Item = &Home> {
        self.seats.iter().filter(|seat| seat.is_own()).map(|seat| &self.homes[seat.home])
    }

    /// The process that is running on a member's original disk.
    pub fn process_of(&self, member: MemberId) -> Option<&Process> {
        let is_own = |own: &&Process| own.member == member && self.seats[own.seat].is_own();
        self.processes.values().find(is_own)
    }

    fn schedule_initial_events(&mut self) {
        // Back up every disk before anything is signed, so that it can be rolled back that far.
        self.backups = self.homes.iter().map(|home| (home.member, home.copy())).collect();

        for seat in 0..self.seats.len() {
            self.seats[seat].starting = true;
            let at = self.rng.below(20_000);
            self.after(at, QueuedEvent::Start { seat });
        }

        for validator in 0..self.plan.validators {
            let at = self.rng.below(2 * self.plan.pace);
            self.after(at, QueuedEvent::ValidatorTurn { validator, turn: 0 });
        }

        if !self.plan.faults.is_empty() {
            let at = self.rng.below(2 * self.plan.fault_interval);
            self.after(at, QueuedEvent::InjectFault);
        }

        if self.has_fault(FaultKind::Reshare) || self.has_fault(FaultKind::HolderChanges) {
            let at = self.rng.between(300, 600) * MS;
            self.after(at, QueuedEvent::Operate);
        }

        if self.has_fault(FaultKind::OldSigner) {
            self.start_migration();
        }

        if self.has_fault(FaultKind::Operations) {
            return self.spawn(NO_PROCESS, operations::run(self.tasks.handle.clone()));
        }
        if self.has_fault(FaultKind::Playbook) {
            return self
                .spawn(NO_PROCESS, playbook::run(self.tasks.handle.clone(), self.plan.clone()));
        }

        let faults_end_at = self.plan.faults_end_at;
        self.after(faults_end_at, QueuedEvent::EndFaults);
    }

    /// Schedules an event after `delay`.
    pub fn after(&mut self, delay: Micros, event: QueuedEvent) {
        let tie_breaker = self.rng.next();
        self.counter += 1;
        self.queue.insert((self.now + delay, tie_breaker, self.counter), event);
    }

    /// Schedules an action after `delay`.
    pub fn run_after(&mut self, delay: Micros, action: impl FnOnce(&mut Self) + 'static) {
        self.after(delay, QueuedEvent::Do(Box::new(action)));
    }

    /// Runs until the last check passes or a property is violated.
    pub fn run(&mut self) -> Result<(), Violation> {
        while let Some((key, event)) = self.queue.pop_first() {
            self.now = key.0;
            self.clock.store(self.now, Ordering::Relaxed);
            self.stats.events += 1;
            self.handle_event(event);
            self.poll_woken_tasks();

            if self.done {
                self.replay_all();
            }

            if let Some(violation) = self.violation.take() {
                return Err(violation);
            }
            if self.done {
                return Ok(());
            }

            let is_long = self.availability.has_started
                || self.has_fault(FaultKind::Playbook)
                || self.has_fault(FaultKind::Operations);
            let time_limit = if is_long { 3600 } else { 60 } * SECOND;
            if self.now > time_limit {
                break;
            }
        }

        Err(Violation { property: "the schedule finishes in time".to_owned(), hrs: None })
    }

    fn handle_event(&mut self, event: QueuedEvent) {
        match event {
            QueuedEvent::Up { conn, side } => self.link_up(conn, side),
            QueuedEvent::Down { conn, side } => self.link_down(conn, side),
            QueuedEvent::Deliver { conn, side, message } => self.deliver(conn, side, *message),
            QueuedEvent::Replay { from, to, message } => self.deliver_replay(from, to, *message),
            QueuedEvent::Redial { one, other } => self.redial(one, other),
            QueuedEvent::LinkTimeout { conn } => self.time_out_link(conn),
            QueuedEvent::Timer { pid, at } => {
                if self.processes.get(&pid).is_some_and(|process| process.timer_at == at) {
                    self.input(pid, Input::Timer);
                }
            }
            QueuedEvent::Key { pid } => self.use_key(pid),
            QueuedEvent::Compute { pid } => self.compute(pid),
            QueuedEvent::Idle { pid } => self.idle(pid),
            QueuedEvent::Start { seat } => self.start(seat),
            QueuedEvent::Leader { pid, leader } => {
                if self.processes.contains_key(&pid) {
                    let leader_text = leader.map(|id| id.to_string()).unwrap_or_default();
                    self.trace.log(self.now, pid, || format!("is told of leader {leader_text}"));
                    self.input(pid, Input::Leader(leader));
                }
            }
            QueuedEvent::Replicated { pid, settled } => self.replicated(pid, *settled),
            QueuedEvent::ValidatorTurn { validator, turn } => self.take_turn(validator, turn),
            QueuedEvent::InjectFault => self.inject_fault(),
            QueuedEvent::Do(action) => action(self),
            QueuedEvent::Operate => self.operate(),
            QueuedEvent::Heal { .. } if self.playbook.has_offline_members => {}
            QueuedEvent::Heal { blocked } => self.heal(&blocked),
            QueuedEvent::EndFaults => self.end_faults(),
            QueuedEvent::FreshVote { seat, since, first_asked_at } => {
                self.request_fresh_vote(seat, since, first_asked_at)
            }
        }
    }

    pub fn instant(&self) -> Instant {
        self.base + Duration::from_micros(self.now)
    }

    /// The wall-clock time on the seat's machine.
    pub fn wall(&self, seat: usize) -> UnixMillis {
        self.home_at(seat).dir.now()
    }

    /// Shortens the paths in a message, whose start differs between two runs of a seed.
    pub fn without_root(&self, text: &str) -> String {
        text.replace(self.root.to_str().unwrap(), "")
    }

    pub fn next_pid(&mut self) -> Pid {
        self.next_pid += 1;
        self.next_pid
    }

    /// Records a violation. Only the first one is kept.
    pub fn report_violation(&mut self, property: impl Into<String>, hrs: Option<String>) {
        self.violation.get_or_insert(Violation { property: property.into(), hrs });
    }

    pub fn has_fault(&self, fault: FaultKind) -> bool {
        self.plan.faults.contains(&fault)
    }

    /// Schedules the engine's timer if its deadline has changed.
    pub fn set_timer(&mut self, pid: Pid) {
        let Some(process) = self.processes.get(&pid) else { return };
        let wanted = process.engine.next_timer().saturating_duration_since(self.base);
        // Round up, so that the timer never fires early.
        let at = Micros::try_from(wanted.as_nanos().div_ceil(1000)).unwrap().max(self.now);
        if process.timer_at == at && at > self.now {
            return;
        }

        let delay = at - self.now;
        self.processes.get_mut(&pid).unwrap().timer_at = at;
        self.after(delay, QueuedEvent::Timer { pid, at });
    }
}
