//! What a member has on disk, and the machine whose memory holds its boot record.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use cosigner::protocol::SignedIncarnation;
use cosigner::types::{ChainId, Cluster, Incarnation, KeyId, MemberId, UnixMillis};
use cosigner::watermark::{
    self, Event, Opened, Record, SLOT_BYTES, Stored, Tag, Transition, WatermarkFile, file_name,
    transition,
};

use super::keeper::LIVES;
use super::key_shares::KeyShares;
use super::keys::{Dealt, chain};

/// The records of incarnations: what `home::incarnation_store` keeps in `state/db`, and how each of its writes changes them.
#[derive(Clone, Debug)]
pub struct StoredIncarnations {
    pub own: Incarnation,
    pub recorded: BTreeMap<MemberId, SignedIncarnation>,
    pub tag: Option<Tag>,
    pub seq: u64,
    /// The operator answers for this disk, for one start.
    pub trusted: bool,
    /// The others may not know this incarnation.
    pub untold: bool,
    /// This state was made from nothing.
    pub lost: bool,
}

impl StoredIncarnations {
    fn new(own: Incarnation, lost: bool) -> Self {
        let recorded = BTreeMap::new();
        Self { own, recorded, tag: None, seq: 0, trusted: false, untold: false, lost }
    }

    /// As `IncarnationStore::begin`.
    pub fn begin(&mut self, own: Incarnation) {
        (self.own, self.tag) = (own, None);
        (self.trusted, self.untold) = (false, false);
        self.seq += 1;
    }

    /// As `IncarnationStore::begin_operator_trusted`.
    pub fn begin_operator_trusted(&mut self, own: Incarnation) {
        self.own = own;
        (self.trusted, self.untold) = (false, true);
        self.seq += 1;
    }

    /// As `IncarnationStore::record`.
    pub fn record(&mut self, incarnations: &[SignedIncarnation]) {
        self.recorded.extend(
            incarnations.iter().map(|signed_incarnation| {
                (signed_incarnation.member(), signed_incarnation.clone())
            }),
        );
        self.seq += 1;
    }

    /// As `IncarnationStore::prove`.
    pub fn prove(&mut self, tag: Tag) {
        self.tag = Some(tag);
        (self.trusted, self.lost) = (false, false);
        self.seq += 1;
    }

    /// As `IncarnationStore::give_up`.
    pub fn give_up(&mut self) {
        self.tag = None;
        self.seq += 1;
    }
}

impl Copy {
    /// Whether it says the same.
    pub fn is(&self, other: &Self) -> bool {
        self.content == other.content && self.incarnations.seq == other.incarnations.seq
    }

    /// Whether it lacks more than the one write that may have reached the disk and was never told:
    /// nothing was given for that one, and no boot record knows of it. That the tag is another one is no loss: it may
    /// have been renewed by a start that died of it, or given up by a superseded process.
    /// Only a process that serves the chain notes what it writes of it.
    pub fn lacks(&self, other: &Self, is_noted: bool) -> bool {
        self.incarnations.seq + 1 < other.incarnations.seq
            || (is_noted && self.seq() + 1 < other.seq())
    }

    /// The number of the newest slot (see `watermark::slot`).
    fn seq(&self) -> u64 {
        let slots = self.content.iter().flat_map(|content| content.chunks(SLOT_BYTES));
        let numbers = slots.map(|slot| u64::from_be_bytes(slot[16..24].try_into().unwrap()));
        numbers.max().unwrap_or(0)
    }
}

/// One state directory.
pub struct Home {
    pub member: MemberId,
    pub dir: PathBuf,
    pub incarnations: StoredIncarnations,
    pub keys: KeyShares,
    /// How often the last process has written a watermark that it did not serve. No boot record sees that.
    pub unseen_writes: u64,
    key: KeyId,
}

/// What a backup has of it.
#[derive(Clone)]
pub struct Copy {
    /// Of the watermark file, if there is one.
    content: Option<Vec<u8>>,
    incarnations: StoredIncarnations,
    keys: KeyShares,
}

impl Home {
    /// A member that has never signed.
    pub fn new(
        dir: PathBuf,
        member: MemberId,
        dealt: &Dealt,
        first: &Record,
        own: Incarnation,
    ) -> Self {
        fs::create_dir(&dir).unwrap();
        let (keys, key) = (KeyShares::new(member, dealt), dealt.key.id);
        if keys.is_served {
            WatermarkFile::create(&dir, chain(), &key, first).unwrap();
        }
        let incarnations = StoredIncarnations::new(own, false);
        Self { member, dir, incarnations, keys, unseen_writes: 0, key }
    }

    /// The same disk once more, in another place.
    pub fn cloned(&self, dir: PathBuf) -> Self {
        fs::create_dir(&dir).unwrap();
        let cloned = Self {
            member: self.member,
            dir,
            unseen_writes: self.unseen_writes,
            incarnations: self.incarnations.clone(),
            keys: self.keys.clone(),
            key: self.key,
        };
        cloned.put(&self.copy());
        cloned
    }

    pub fn file(&self) -> PathBuf {
        self.dir.join(file_name(chain(), &self.key))
    }

    pub fn copy(&self) -> Copy {
        let (incarnations, keys) = (self.incarnations.clone(), self.keys.clone());
        Copy { content: fs::read(self.file()).ok(), incarnations, keys }
    }

    /// The directory goes back in time. Nothing runs on it.
    pub fn restore(&mut self, copy: &Copy) {
        self.put(copy);
        self.incarnations = copy.incarnations.clone();
        self.keys = copy.keys.clone();
    }

    fn put(&self, copy: &Copy) {
        use std::os::unix::fs::OpenOptionsExt as _;
        let Some(content) = &copy.content else {
            // It may have had none.
            let _ = fs::remove_file(self.file());
            return;
        };
        let mut options = fs::OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(self.file()).unwrap();
        std::io::Write::write_all(&mut file, content).unwrap();
    }

    /// A new machine with the member list of another one.
    pub fn empty(&mut self, list: Cluster, own: Incarnation) {
        self.lose_state(own);
        self.keys = KeyShares::none(self.member, list);
    }

    /// A state from nothing.
    pub fn lose_state(&mut self, own: Incarnation) {
        // It may have had none.
        let _ = fs::remove_file(self.file());
        self.incarnations = StoredIncarnations::new(own, true);
    }

    /// One of the two slots cannot be read any more.
    pub fn damage(&self, slot: usize) {
        let mut copy = self.copy();
        if let Some(content) = &mut copy.content {
            content[slot * SLOT_BYTES..][..512].fill(0xa5);
        }
        self.put(&copy);
    }

    /// What was signed with the key, as its file has it.
    pub fn watermark(&self) -> Option<Stored> {
        watermark::peek(&self.dir, chain(), &self.key).ok()
    }

    /// As `KeyShares::take_over`, where no process serves the chain.
    pub fn take_over(
        &self,
        records: &[Record],
        lowest: u32,
        now: UnixMillis,
    ) -> Result<(), String> {
        let threshold = self.keys.cluster.keys()[chain()].threshold.unwrap();
        let event = Event::JoinHolders { records, threshold, lowest, has_share: true };
        self.apply(|_| event, now).map_err(|error| error.to_string())
    }

    /// What a state recovery has found for a chain that this process does not serve, as `incarnation_keeper` writes it.
    pub fn adopt(&self, unconfigured: &[(ChainId, KeyId, Transition)]) {
        for (_, _, learnt) in unconfigured {
            let event = |is_damaged| Event::StoreUnserved { learnt, is_damaged };
            self.apply(event, learnt.record().at()).unwrap();
        }
    }

    /// How often its files were written, by name, as `Files::sequences`.
    pub fn sequences(&self, incarnations: u64) -> BTreeMap<String, u64> {
        let files = watermark::list(&self.dir).unwrap().into_iter().filter_map(Result::ok);
        let files = files.map(|file| (file_name(&file.chain, &file.key), file.seq));
        files.chain([(LIVES.to_owned(), incarnations)]).collect()
    }

    /// As `Watermarks::leave_out`, where a start does not serve the chain.
    pub fn hand_over(&self) {
        if let Some(stored) = self.watermark().filter(|it| it.record.state().is_active()) {
            self.apply(|_| Event::LeaveOut, stored.record.at()).unwrap();
        }
    }

    /// Applies an event to a file that no process has open. `event` is told whether it is damaged.
    fn apply<'e>(
        &self,
        event: impl FnOnce(bool) -> Event<'e>,
        now: UnixMillis,
    ) -> Result<(), Box<dyn Error>> {
        if !self.file().exists() {
            let next = transition(None, event(false), now)?;
            return Ok(WatermarkFile::create(&self.dir, chain(), &self.key, next.record())?);
        }
        match WatermarkFile::open_for_recovery(&self.dir, chain(), &self.key)? {
            Opened::Whole(file) => {
                let (mut file, own, _) = file.begin()?;
                file.commit(&transition(Some(&own), event(false), now)?)?;
            }
            Opened::Damaged { best, mend } => {
                mend.commit(&transition(best.as_ref(), event(true), now)?, 0)?;
            }
        }
        Ok(())
    }
}

/// What tmpfs holds is gone when the machine is.
pub fn forget_memory(boot_records: &Path) {
    // There may be none yet.
    let _ = fs::remove_dir_all(boot_records);
}

/// Where the boot record of a member lies in a machine's memory (see `watermark::boot_record::place`).
pub fn witness_path(boot_records: &Path, owner: &[u8; 32]) -> PathBuf {
    boot_records.join(format!("cosigner-{}.witness", hex::encode(&owner[..8])))
}
