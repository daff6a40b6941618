//! One cosigner process, and how it starts.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cosigner_core::approvals::Approved;
use cosigner_core::frost::HedgeSecret;
use cosigner_core::privval::RawAllowed;
use cosigner_core::recovery::IncarnationLog;
use cosigner_core::types::{Incarnation, MemberId};
use cosigner_core::watermark::{JumpLimit, Record, Transition, WatermarkFile};
use cosigner_engine::protocol::SettledSignature;
use cosigner_engine::signing::{
    ChainKey, CommandResult, Conclusion, Engine, EngineOptions, InitialChainState, RawReply, Start,
    Task, UnservedWatermark,
};

use super::disk::{Damage, Disk, MemoryDisk};
use super::effects::{KeyBehaviour, RecoveryWrite};
use super::{BreakableRng, Driver, TestRng, incarnation, starts};

/// The parameters with which a process starts.
pub struct Process {
    pub member: MemberId,
    pub key: Arc<ChainKey>,
    pub disk: Disk,
    pub start: Start,
    pub give_up_after: Option<Duration>,
    pub keep_open: Duration,
    pub seed: u64,
}

impl Process {
    /// The first process of a member. Its disk holds `record`, and needs no state recovery.
    pub fn new(member: MemberId, key: impl Into<Arc<ChainKey>>, record: &Record) -> Self {
        let key = key.into();
        Self {
            member,
            disk: Disk::new(&key, record, incarnation(member)),
            key,
            start: starts::proven(),
            give_up_after: Some(Duration::from_secs(3)),
            keep_open: Duration::ZERO,
            seed: u64::from(member.get()) + 100,
        }
    }
}

/// One cosigner process: its engine, its disk, and the effects that are still pending.
pub struct SimCosigner {
    pub member: MemberId,
    pub key: Arc<ChainKey>,
    pub give_up_after: Option<Duration>,
    pub disk: Disk,
    pub bytes: MemoryDisk,
    pub engine: Engine<BreakableRng>,
    pub is_rng_broken: Arc<AtomicBool>,
    pub file: WatermarkFile<MemoryDisk>,
    pub writes: VecDeque<Transition>,
    /// Writes stay in the queue until [`Driver::flush_watermark_writes`].
    pub slow_watermark_writes: bool,
    pub replies: Vec<Conclusion>,
    pub command_replies: Vec<CommandResult>,
    pub replicated: Vec<SettledSignature>,
    /// The latest signature in this cosigner's Raft replica. The test sets it.
    pub replica: Arc<Mutex<Option<SettledSignature>>>,
    /// The addresses of the nodes that this cosigner was asked to leave.
    pub left: Vec<String>,
    pub stepped_down: usize,
    /// The members to which placement has asked to transfer leadership.
    pub transfers: Vec<MemberId>,
    pub raw_replies: Vec<RawReply>,
    /// Pending calls to the whole key for raw bytes.
    pub raw_key_calls: VecDeque<RawAllowed>,
    /// Pending calls to the whole key for approved votes and proposals.
    pub key_calls: VecDeque<Approved>,
    pub key_behaviour: KeyBehaviour,
    /// Pending computations that the engine has delegated to a background thread.
    pub tasks: VecDeque<Task>,
    /// Tasks stay in the queue until [`Driver::compute_all`].
    pub slow_tasks: bool,
    pub alive: bool,
    /// Pending writes of incarnations and of the results of state recovery.
    pub recovery_writes: VecDeque<RecoveryWrite>,
    /// This cosigner's log of itself, which is stored with the proof.
    pub adopted_log: Option<IncarnationLog>,
    /// Recovery writes stay in the queue until [`Driver::flush_recovery_writes`].
    pub slow_recovery_writes: bool,
    /// The newer incarnation of the same member that has stopped this process.
    pub superseded: Option<Incarnation>,
}

impl<O> Driver<O> {
    /// Starts a process at `seat`, in place of any previous one. It has no links yet.
    pub fn spawn(&mut self, seat: MemberId, process: Process) {
        let Process { member, key, mut disk, start, give_up_after, keep_open, seed } = process;
        disk.logs.entry(member).or_default().begin(disk.own);

        // A damaged file starts as a blank one, which the next write fills. The engine is given
        // only what the damage leaves readable.
        let content = match disk.damage {
            None => disk.watermark.clone(),
            Some(_) => Disk::new(&key, &Record::never_signed(self.wall), disk.own).watermark,
        };
        let bytes = MemoryDisk::new(content);
        let (file, record, receipt) =
            WatermarkFile::open_on(bytes.clone(), Path::new("memory"), &key.chain, &key.id)
                .unwrap();
        let (record, receipt) = match &disk.damage {
            None => (Some(record), Some(receipt)),
            Some(Damage::Unreadable) => (None, None),
            Some(Damage::OneSlotReadable(best)) => (Some(*best.clone()), None),
        };
        let initial_state = InitialChainState {
            key: Arc::clone(&key),
            record,
            receipt,
            height_jump: JumpLimit::default(),
            hold: Default::default(),
        };

        let is_rng_broken = Arc::default();
        let mut rng = BreakableRng { rng: TestRng(seed, 0), is_broken: Arc::clone(&is_rng_broken) };
        let replica = Arc::new(Mutex::new(None));
        let read = Arc::clone(&replica);
        let unconfigured_chains = disk.unconfigured_chains.iter().map(|((chain, key), record)| {
            UnservedWatermark { chain: chain.clone(), key: *key, record: record.clone() }
        });
        let announces_incarnation =
            matches!(start, Start::StateRecovery(plan) if plan.is_operator_trusted());
        let options = EngineOptions {
            me: member,
            signed_incarnation: (self.sign)(member, disk.own),
            start,
            announces_incarnation,
            keep_open,
            raft_generation: 1,
            cluster_recovery: None,
            unconfigured_chains: unconfigured_chains.collect(),
            unserved_keys: Vec::new(),
            members: self.members.clone(),
            incarnations: disk.incarnations.clone(),
            predecessors: disk.predecessors(),
            logs: disk.logs.clone(),
            hedge: HedgeSecret::random(&mut rng).unwrap(),
            chains: vec![(initial_state, give_up_after)],
            session_base: seed,
            replica: Box::new(move |_, _, _| read.lock().unwrap().clone()),
        };

        let cosigner = SimCosigner {
            member,
            key,
            give_up_after,
            disk,
            bytes,
            engine: Engine::new(options, rng, self.now, self.wall),
            is_rng_broken,
            file,
            writes: VecDeque::new(),
            slow_watermark_writes: false,
            replies: Vec::new(),
            command_replies: Vec::new(),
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
            adopted_log: None,
            slow_recovery_writes: false,
            superseded: None,
        };
        self.cosigners.insert(seat, cosigner);
    }
}
