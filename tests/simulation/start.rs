//! How a process begins: the steps of `node::start`, `node::standing` and `node::chains`, in their order,
//! with the real boot record and the real files.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cosigner::frost::HedgeSecret;
use cosigner::protocol::SignedIncarnation;
use cosigner::raft::Settled;
use cosigner::signing::{
    ChainKey, DiskAtStart, Engine, EngineOptions, Holders, Input, KEEP_OPEN, Start, Starting,
    StateCurrent, UnconfiguredChain,
};
use cosigner::types::{MemberId, UnixMillis};
use cosigner::watermark::{
    self, BootId, BootRecord, Fault, FileDisk, JumpLimit, Opened, Record, Stored, Tag,
    WatermarkFile, Watermarked,
};

use super::disk::{Fates, SimulatedDisk};
use super::home::{Home, witness_path};
use super::keeper::Keeper;
use super::keys::{Dealt, chain, identity};
use super::random::Rng;
use super::writer::{Held, Writer};

/// Everything that a process is begun with.
pub struct Beginning<'a> {
    pub dealt: &'a Dealt,
    pub home: &'a mut Home,
    /// Where the machine's memory is.
    pub boot_records: &'a Path,
    pub rng: &'a mut Rng,
    pub now: Instant,
    pub wall: UnixMillis,
    /// It dies in the course of this.
    pub dies: bool,
}

/// A process that runs.
pub struct Begun {
    pub engine: Engine<Rng>,
    pub writer: Writer,
    pub keeper: Keeper,
    pub replica: Arc<Mutex<Option<Settled>>>,
    /// By the boot record, without asking anybody.
    pub is_state_current: bool,
    /// Whether it signs for the chain.
    pub serves: bool,
    /// What its engine is to know of its shares first of all.
    pub shares: Option<Input>,
}

/// Why none runs.
#[derive(Debug)]
pub enum NotBegun {
    Died,
    /// Other members have the shares of the chain that it is to sign for.
    HasLeft,
    Refused(String),
}

impl Beginning<'_> {
    pub fn begin(mut self) -> Result<Begun, NotBegun> {
        let refused = |why: watermark::FileError| NotBegun::Refused(why.to_string());
        let (key, shares) = self.chain_key()?;
        let opened = self.read(key.is_some()).map_err(refused)?;
        let boot_record = BootRecord::open(self.boot_records, &owner(self.home.member)).ok();
        let start = self.start(boot_record.as_ref(), opened.as_ref())?;
        let is_state_current = matches!(start, Start::StateCurrent(_));
        let mut own = self.home.incarnations.own;
        if let Start::StateRecovery(must_ask) = start {
            boot_record.iter().for_each(|it| it.disown().unwrap());
            own = self.rng.incarnation(own.number + 1);
            match must_ask.is_operator_trusted() {
                true => self.home.incarnations.begin_operator_trusted(own),
                false => self.home.incarnations.begin(own),
            }
            self.perhaps_die()?;
        }
        let (writer, record, receipt) = self.open(opened, key.is_some()).map_err(refused)?;
        self.perhaps_die()?;
        let mut keeper = Keeper::new(boot_record, self.home.member);
        let mut writer = writer;
        if is_state_current {
            if self.is_alone() {
                keeper.begin_witness(self.home, &Tag::NOBODYS, 0, &mut writer);
            } else {
                self.home.incarnations.prove(Tag(self.rng.bytes()));
                self.perhaps_die()?;
                let (tag, seq) = (self.home.incarnations.tag.unwrap(), self.home.incarnations.seq);
                keeper.begin_witness(self.home, &tag, seq, &mut writer);
            }
        }
        let signed_incarnation =
            SignedIncarnation::begin(identity(self.home.member), self.home.member, own).unwrap();
        let replica = Arc::new(Mutex::new(None::<Settled>));
        let read = Arc::clone(&replica);
        let mut rng = self.rng.fork();
        let height_jump = JumpLimit::default();
        let (serves, unconfigured_chains) = (key.is_some(), self.unconfigured(key.is_some()));
        let starting = key.map(|key| Starting { key, record, receipt, height_jump });
        let options = EngineOptions {
            me: self.home.member,
            signed_incarnation,
            start,
            tells_all: self.home.incarnations.untold,
            keep_open: KEEP_OPEN,
            raft_generation: 1,
            unconfigured_chains,
            unserved_keys: self.home.keys.unserved().filter(|_| !serves).into_iter().collect(),
            members: self.home.keys.cluster.members().keys().copied().collect(),
            incarnations: self.home.incarnations.recorded.clone(),
            hedge: HedgeSecret::random(&mut rng).unwrap(),
            chains: starting.map(|it| (it, Some(Duration::from_secs(3)))).into_iter().collect(),
            session_base: rng.next(),
            replica: Box::new(move |_, _, _| read.lock().unwrap().clone()),
        };
        let engine = Engine::new(options, rng, self.now, self.wall);
        Ok(Begun { engine, writer, keeper, replica, is_state_current, serves, shares })
    }

    fn is_alone(&self) -> bool {
        self.home.keys.cluster.members().len() == 1
    }

    /// The key, if `cosigner.toml` has the chain; and other generations of its shares, as `Place::keep_shares` tells them.
    fn chain_key(&self) -> Result<(Option<Arc<ChainKey>>, Option<Input>), NotBegun> {
        if self.dealt.is_whole() {
            return Ok((Some(Arc::clone(&self.dealt.key)), None));
        }
        if !self.home.keys.is_served {
            return Ok((None, None));
        }
        let Some(shares) = self.home.keys.given() else { return Err(NotBegun::HasLeft) };
        let Input::Generations { key, others, unsettled } = &shares else {
            return Err(NotBegun::HasLeft);
        };
        let has_others = !others.is_empty() || unsettled.is_some();
        Ok((Some(Arc::clone(key)), Some(shares).filter(|_| has_others)))
    }

    /// As `load::open_watermark`.
    fn read(&self, serves: bool) -> Result<Option<Opened>, watermark::FileError> {
        if !serves {
            return Ok(None);
        }
        match WatermarkFile::open_for_recovery(&self.home.dir, chain(), &self.dealt.key.id) {
            Err(why) if self.home.incarnations.lost && matches!(why.fault, Fault::Missing) => {
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }

    /// As `member_start::holders`.
    fn holders(&self, serves: bool) -> Holders {
        let keys = &self.home.keys;
        let held = keys.known().into_values().flat_map(|key| key.verifying_shares.into_keys());
        let others = held.chain(keys.unsettled.iter().flatten().copied()).collect();
        let is_unsettled = keys.unsettled.is_some() && serves;
        Holders { me: self.home.member, present: keys.cluster.signers(), others, is_unsettled }
    }

    fn unconfigured(&self, serves: bool) -> Vec<UnconfiguredChain> {
        if !serves && self.home.keys.has_share() {
            self.home.hand_over();
        }
        let found = self.home.watermark().filter(|_| !serves);
        let chain =
            |it: Stored| UnconfiguredChain { chain: it.chain, key: it.key, record: it.record };
        found.map(chain).into_iter().collect()
    }

    fn perhaps_die(&mut self) -> Result<(), NotBegun> {
        if self.dies && self.rng.chance(400) { Err(NotBegun::Died) } else { Ok(()) }
    }

    /// As `MemberStart::judge`. Writes nothing.
    fn start(
        &self,
        boot_record: Option<&BootRecord>,
        opened: Option<&Opened>,
    ) -> Result<Start, NotBegun> {
        if self.is_alone() {
            let seen = BootRecord::writes_in(self.boot_records).next().unwrap_or_default();
            let alone = StateCurrent::alone(
                [(chain(), &self.dealt.key.id)],
                &seen,
                &self.home.sequences(0),
            );
            return alone
                .map(Start::StateCurrent)
                .map_err(|lost| NotBegun::Refused(format!("{lost:?}")));
        }
        let incarnations = &self.home.incarnations;
        let disk = DiskAtStart {
            boot: BootId::present().ok(),
            here: boot_record.and_then(BootRecord::content),
            tag: incarnations.tag,
            writes: self.home.sequences(incarnations.seq),
            is_lost: incarnations.lost || matches!(opened, Some(Opened::Damaged { .. })),
            is_vouched_for: incarnations.trusted,
            ..DiskAtStart::default()
        };
        Ok(disk.start(&self.holders(self.home.keys.is_served || self.dealt.is_whole())))
    }

    /// As `Watermarks::open`: a whole file is written once more, a damaged one waits for state recovery.
    fn open(
        &self,
        opened: Option<Opened>,
        serves: bool,
    ) -> Result<(Writer, Option<Record>, Option<Watermarked>), watermark::FileError> {
        let (fates, wrong_order) = (Fates::default(), Rc::new(Cell::new(false)));
        let (held, record, receipt) = match opened {
            None if serves => (Held::Absent, None, None),
            None => (Held::Unserved, None, None),
            Some(Opened::Damaged { best, mend }) => (Held::Damaged(mend), best, None),
            Some(Opened::Whole(read)) => {
                drop(read);
                let path = self.home.file();
                let boot_record = witness_path(self.boot_records, &owner(self.home.member));
                let real = FileDisk::open(&path)?;
                let disk =
                    SimulatedDisk::new(real, fates.clone(), boot_record, wrong_order.clone());
                let (file, record, receipt) =
                    WatermarkFile::open_on(disk, &path, chain(), &self.dealt.key.id)?;
                (Held::Whole(Box::new(file)), Some(record), Some(receipt))
            }
        };
        // What a start that nothing proves writes is not witnessed, nor to be compared with a boot record.
        wrong_order.set(false);
        let boot_record = witness_path(self.boot_records, &owner(self.home.member));
        let writer = Writer::new(held, fates, wrong_order, boot_record, self.dealt.key.id);
        Ok((writer, record, receipt))
    }
}

/// What tells a member's boot record from those of others.
pub fn owner(member: MemberId) -> [u8; 32] {
    identity(member).pin().0
}
