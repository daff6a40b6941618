//! Process startup, with the real boot record and watermark files. It follows the steps of
//! `cosigner_daemon::start`, `rollback::member_start` and `rollback::watermarks` in order.
//!
//! If the boot record shows that the disk is current, the start writes a new tag to both. Otherwise
//! the start clears the disk's tag, raises the cosigner's incarnation, and begins a state recovery.
//! After a planned stop, it stores a waiting record and keeps a boot record during that recovery.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cosigner::frost::HedgeSecret;
use cosigner::types::{MemberId, UnixMillis};
use cosigner::watermark::{
    self, BootId, BootRecord, Fault, FileDisk, JumpLimit, Opened, Record, Stored, Tag,
    WatermarkFile, Watermarked,
};
use cosigner_core::state_current::{ContentHash, WaitingStart};
use cosigner_engine::protocol::{SettledSignature, SignedIncarnation};
use cosigner_engine::signing::{
    ChainKey, DiskAtStart, Engine, EngineOptions, Holders, InitialChainState, Input, KEEP_OPEN,
    Start, StateCurrent, UnservedWatermark,
};

use super::consumer::ConsumerWriter;
use super::disk::{FaultInjector, SimulatedDisk};
use super::home::{Home, boot_record_path};
use super::keeper::Keeper;
use super::keys::{InitialKey, chain, identity};
use super::random::Rng;
use super::writer::{FileState, Writer};

/// The inputs of a process start.
pub struct Startup<'a> {
    pub initial_key: &'a InitialKey,
    pub home: &'a mut Home,
    /// The directory that stands in for the machine's tmpfs.
    pub boot_records: &'a Path,
    pub rng: &'a mut Rng,
    pub now: Instant,
    pub wall: UnixMillis,
    pub give_up_after: Option<Duration>,
    /// Whether the process may die during this start.
    pub may_die: bool,
}

/// The parts of a process that has started.
pub struct StartedProcess {
    pub engine: Engine<Rng>,
    pub writer: Writer,
    pub keeper: Keeper,
    pub replica: Arc<Mutex<Option<SettledSignature>>>,
    /// Whether the disk was proven current without a state recovery.
    pub is_state_current: bool,
    /// Whether the process signs for the chain.
    pub has_chain_loaded: bool,
    /// The first input for the engine, which describes its other generations of shares.
    pub shares: Option<Input>,
}

/// Why a process did not start.
#[derive(Debug)]
pub enum StartError {
    Died,
    /// The chain is configured, but this member no longer holds a share.
    NotAHolder,
    Refused(String),
}

impl Startup<'_> {
    pub fn run(mut self) -> Result<StartedProcess, StartError> {
        let refused = |error: watermark::FileError| StartError::Refused(error.to_string());
        let (key, shares) = self.chain_key()?;
        let opened = self.read_watermark(key.is_some()).map_err(refused)?;
        let boot_record = BootRecord::open(self.boot_records, &owner(self.home.member)).ok();
        let (start, waiting) = self.check_disk(boot_record.as_ref(), opened.as_ref())?;
        let is_state_current = matches!(start, Start::StateCurrent(_));

        if let Start::StateRecovery(plan) = start {
            self.begin_recovery(plan.is_operator_trusted(), waiting, boot_record.as_ref());
            self.maybe_die()?;
        }

        let (mut writer, record, receipt) =
            self.open_writer(opened, key.is_some()).map_err(refused)?;
        let consumer_key = self.initial_key.consumer.get(&self.home.member);
        let (consumer_writer, consumer) =
            consumer_key.map(|key| ConsumerWriter::open(&self.home.dir, key)).unzip();
        writer.consumer = consumer_writer;
        self.maybe_die()?;

        let mut keeper = Keeper::new(boot_record, self.home.member);
        if is_state_current {
            if self.is_standalone() {
                keeper.start_boot_record(self.home, &Tag::NONE, 0, &mut writer);
            } else {
                self.home.incarnations.prove(Tag(self.rng.bytes()));
                self.maybe_die()?;
                let tag = self.home.incarnations.tag.unwrap();
                let seq = self.home.incarnations.seq;
                keeper.start_boot_record(self.home, &tag, seq, &mut writer);
            }
        }

        if waiting.is_some() {
            keeper.begin_waiting(self.home);
        }

        let own = self.home.incarnations.own;
        let signed_incarnation =
            SignedIncarnation::sign(identity(self.home.member), self.home.member, own).unwrap();
        let replica = Arc::new(Mutex::new(None::<SettledSignature>));
        let read = Arc::clone(&replica);
        let mut rng = self.rng.fork();
        let height_jump = JumpLimit::default();
        let has_chain_loaded = key.is_some();
        let unconfigured_chains = self.unconfigured(key.is_some());
        let starting = key.map(|key| InitialChainState {
            key,
            record,
            receipt,
            height_jump,
            hold: cosigner_core::provenance::Hold::default(),
        });

        let options = EngineOptions {
            me: self.home.member,
            signed_incarnation,
            start,
            announces_incarnation: self.home.incarnations.unannounced,
            keep_open: KEEP_OPEN,
            raft_generation: 1,
            cluster_recovery: None,
            unconfigured_chains,
            unserved_keys: self
                .home
                .keys
                .unserved()
                .filter(|_| !has_chain_loaded)
                .into_iter()
                .collect(),
            members: self.home.keys.cluster.members().keys().copied().collect(),
            incarnations: self.home.incarnations.recorded.clone(),
            predecessors: self.home.incarnations.predecessors(),
            hedge: HedgeSecret::random(&mut rng).unwrap(),
            chains: starting
                .into_iter()
                .chain(consumer)
                .map(|state| (state, self.give_up_after))
                .collect(),
            session_base: rng.next(),
            replica: Box::new(move |id, _, _| {
                read.lock().unwrap().clone().filter(|_| id == chain())
            }),
        };

        let engine = Engine::new(options, rng, self.now, self.wall);
        Ok(StartedProcess {
            engine,
            writer,
            keeper,
            replica,
            is_state_current,
            has_chain_loaded,
            shares,
        })
    }

    /// Mirrors `MemberStart::open`.
    fn begin_recovery(
        &mut self,
        is_operator_trusted: bool,
        waiting: Option<WaitingStart>,
        boot_record: Option<&BootRecord>,
    ) {
        if waiting.is_none_or(|waiting| waiting.kept_tag.is_none()) {
            boot_record.iter().for_each(|record| record.disown().unwrap());
        }

        let stored = &mut self.home.incarnations;
        let next = self.rng.incarnation(stored.own.number + 1);
        match waiting {
            Some(WaitingStart { record, kept_tag, keeps_incarnation }) => {
                let own = if keeps_incarnation { stored.own } else { next };
                let tag = kept_tag.unwrap_or_else(|| Tag(self.rng.bytes()));
                stored.begin_waiting(own, tag, record);
            }
            None if is_operator_trusted => stored.begin_operator_trusted(next),
            None => stored.begin(next),
        }
    }

    fn is_standalone(&self) -> bool {
        self.home.keys.cluster.members().len() == 1
    }

    /// Returns the key if `cosigner.toml` lists the chain, and the input that passes any other
    /// generations of its shares to the engine.
    fn chain_key(&self) -> Result<(Option<Arc<ChainKey>>, Option<Input>), StartError> {
        if self.initial_key.is_whole() {
            return Ok((Some(Arc::clone(&self.initial_key.key)), None));
        }
        if !self.home.keys.is_chain_configured {
            return Ok((None, None));
        }

        let Some(shares) = self.home.keys.engine_input() else {
            return Err(StartError::NotAHolder);
        };
        let Input::Generations { key, others, unsettled } = &shares else {
            return Err(StartError::NotAHolder);
        };
        let has_others = !others.is_empty() || unsettled.is_some();
        Ok((Some(Arc::clone(key)), has_others.then_some(shares)))
    }

    /// Mirrors `load::open_watermark`.
    fn read_watermark(
        &self,
        has_chain_loaded: bool,
    ) -> Result<Option<Opened>, watermark::FileError> {
        if !has_chain_loaded {
            return Ok(None);
        }
        match WatermarkFile::open_for_recovery(&self.home.dir, chain(), &self.initial_key.key.id) {
            Err(error) if self.home.incarnations.lost && matches!(error.fault, Fault::Missing) => {
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }

    /// Mirrors `member_start::holders`.
    fn holders(&self, has_chain_loaded: bool) -> Holders {
        let keys = &self.home.keys;
        let held = keys.known().into_values().flat_map(|key| key.verifying_shares.into_keys());
        let others = held.chain(keys.unsettled.iter().flatten().copied()).collect();
        let is_unsettled = keys.unsettled.is_some() && has_chain_loaded;
        Holders { me: self.home.member, present: keys.cluster.signers(), others, is_unsettled }
    }

    /// The watermark of the chain if this process does not serve it. As a side effect, it
    /// deactivates the key if the member has a share, as the product's start does.
    fn unconfigured(&self, has_chain_loaded: bool) -> Vec<UnservedWatermark> {
        if !has_chain_loaded && self.home.keys.has_share() {
            self.home.leave_out();
        }

        let found = self.home.watermark().filter(|_| !has_chain_loaded);
        let chain = |stored: Stored| UnservedWatermark {
            chain: stored.chain,
            key: stored.key,
            record: stored.record,
        };
        found.map(chain).into_iter().collect()
    }

    fn maybe_die(&mut self) -> Result<(), StartError> {
        if self.may_die && self.rng.per_mille(400) { Err(StartError::Died) } else { Ok(()) }
    }

    /// Decides whether state recovery is needed, without writing. Mirrors `MemberStart::judge`.
    fn check_disk(
        &self,
        boot_record: Option<&BootRecord>,
        opened: Option<&Opened>,
    ) -> Result<(Start, Option<WaitingStart>), StartError> {
        if self.is_standalone() {
            let recorded_writes =
                BootRecord::writes_in(self.boot_records).next().unwrap_or_default();
            let verdict = StateCurrent::standalone(
                [(chain(), &self.initial_key.key.id)],
                &recorded_writes,
                &self.home.sequences(0),
            );
            return verdict
                .map(|receipt| (Start::StateCurrent(receipt), None))
                .map_err(|lost| StartError::Refused(format!("{lost:?}")));
        }

        let incarnations = &self.home.incarnations;
        let disk = DiskAtStart {
            boot: BootId::present().ok(),
            current: boot_record.and_then(BootRecord::content),
            tag: incarnations.tag,
            writes: self.home.sequences(incarnations.seq),
            is_lost: incarnations.lost || matches!(opened, Some(Opened::Damaged { .. })),
            is_vouched_for: incarnations.trusted,
            stop_record: incarnations.stop_record,
            waiting_record: incarnations.waiting_record,
            contents: ContentHash::new(self.home.watermarks().as_slice()),
            ..DiskAtStart::default()
        };
        let start = disk.start(
            &self.holders(self.home.keys.is_chain_configured || self.initial_key.is_whole()),
        );
        Ok((start, disk.waiting_start(start)))
    }

    /// Mirrors `Watermarks::open`: an intact file is rewritten, and a damaged one waits for state
    /// recovery.
    fn open_writer(
        &self,
        opened: Option<Opened>,
        has_chain_loaded: bool,
    ) -> Result<(Writer, Option<Record>, Option<Watermarked>), watermark::FileError> {
        let injector = FaultInjector::default();
        let wrong_order = Rc::new(Cell::new(false));

        let (held, record, receipt) = match opened {
            None if has_chain_loaded => (FileState::Absent, None, None),
            None => (FileState::Unserved, None, None),
            Some(Opened::Damaged { best, mend: repair }) => {
                (FileState::Damaged(repair), best, None)
            }
            Some(Opened::Whole(read)) => {
                drop(read);
                let path = self.home.file();
                let boot_record = boot_record_path(self.boot_records, &owner(self.home.member));
                let real = FileDisk::open(&path)?;
                let disk =
                    SimulatedDisk::new(real, injector.clone(), boot_record, wrong_order.clone());
                let (file, record, receipt) =
                    WatermarkFile::open_on(disk, &path, chain(), &self.initial_key.key.id)?;
                (FileState::Intact(Box::new(file)), Some(record), Some(receipt))
            }
        };

        // The write at startup is not noted in the boot record, so the order check does not apply.
        wrong_order.set(false);
        let boot_record = boot_record_path(self.boot_records, &owner(self.home.member));
        let writer = Writer::new(held, injector, wrong_order, boot_record, self.initial_key.key.id);
        Ok((writer, record, receipt))
    }
}

/// The ID that distinguishes a member's boot record from the others on a machine.
pub fn owner(member: MemberId) -> [u8; 32] {
    identity(member).pin().0
}
