//! A cosigner's home directory, its backups, and the location of its boot record.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use cosigner::types::{ChainId, Cluster, Incarnation, KeyId, MemberId, UnixMillis};
use cosigner::watermark::{
    self, KeyEvent, Opened, Record, SLOT_BYTES, Stored, Tag, Transition, WatermarkFile, file_name,
    transition,
};
use cosigner_core::state_current::WaitingRecord;
use cosigner_engine::protocol::SignedIncarnation;
use cosigner_engine::signing::StopRecord;

use super::consumer::CONSUMER;
use super::keeper::INCARNATIONS_ENTRY;
use super::key_shares::KeyShares;
use super::keys::{InitialKey, chain};

/// A model of the incarnation records that `home::incarnation_store` keeps in `state/db`.
#[derive(Clone, Debug)]
pub struct StoredIncarnations {
    pub own: Incarnation,
    /// The highest known incarnation of each peer.
    pub recorded: BTreeMap<MemberId, SignedIncarnation>,
    /// The incarnation that each incarnation of a peer has replaced.
    pub replaced: BTreeMap<Incarnation, Incarnation>,
    /// The random ID that ties this disk to a boot record. `None` forces a state recovery.
    pub tag: Option<Tag>,
    pub stop_record: Option<StopRecord>,
    pub waiting_record: Option<WaitingRecord>,
    /// The write count.
    pub seq: u64,
    /// The operator has confirmed that this disk is current. Valid for one start.
    pub trusted: bool,
    /// Peers may not know this incarnation yet.
    pub unannounced: bool,
    /// The state was lost and recreated empty.
    pub lost: bool,
}

impl StoredIncarnations {
    fn new(own: Incarnation, lost: bool) -> Self {
        let recorded = BTreeMap::new();
        Self {
            own,
            recorded,
            replaced: BTreeMap::new(),
            tag: None,
            stop_record: None,
            waiting_record: None,
            seq: 0,
            trusted: false,
            unannounced: false,
            lost,
        }
    }

    /// Mirrors `IncarnationStore::begin`.
    pub fn begin(&mut self, own: Incarnation) {
        (self.own, self.tag, self.stop_record) = (own, None, None);
        self.waiting_record = None;
        (self.trusted, self.unannounced) = (false, false);
        self.seq += 1;
    }

    /// Mirrors `IncarnationStore::begin_waiting`.
    pub fn begin_waiting(&mut self, own: Incarnation, tag: Tag, record: WaitingRecord) {
        self.begin(own);
        (self.tag, self.waiting_record) = (Some(tag), Some(record));
        self.unannounced = record.is_operator_trusted();
    }

    /// Starts an incarnation after `state trust-disk`, which uses up that confirmation. Mirrors
    /// `IncarnationStore::begin_operator_trusted`.
    pub fn begin_operator_trusted(&mut self, own: Incarnation) {
        (self.own, self.stop_record) = (own, None);
        (self.trusted, self.unannounced) = (false, true);
        self.seq += 1;
    }

    /// Mirrors `incarnation_store::read_predecessors`.
    pub fn predecessors(&self) -> BTreeMap<MemberId, Incarnation> {
        let find = |signed: &SignedIncarnation| {
            Some((signed.member(), *self.replaced.get(&signed.incarnation())?))
        };
        self.recorded.values().filter_map(find).collect()
    }

    /// Mirrors `IncarnationStore::record`.
    pub fn record(&mut self, incarnations: &[SignedIncarnation]) {
        self.recorded.extend(
            incarnations.iter().map(|signed_incarnation| {
                (signed_incarnation.member(), signed_incarnation.clone())
            }),
        );
        self.seq += 1;
    }

    /// Marks the disk as current by tying it to a boot record. Mirrors `IncarnationStore::prove`.
    pub fn prove(&mut self, tag: Tag) {
        (self.tag, self.waiting_record) = (Some(tag), None);
        (self.trusted, self.lost) = (false, false);
        self.seq += 1;
    }

    /// Mirrors `IncarnationStore::mark_superseded`.
    pub fn mark_superseded(&mut self) {
        self.tag = None;
        self.seq += 1;
    }
}

impl DiskCopy {
    pub const fn has_stop_record(&self) -> bool {
        self.incarnations.stop_record.is_some() || self.incarnations.waiting_record.is_some()
    }

    /// Whether both copies hold the same signing state.
    pub fn has_same_state(&self, other: &Self) -> bool {
        self.content == other.content && self.incarnations.seq == other.incarnations.seq
    }

    /// Whether this copy is so far behind `other` that the boot record must detect a rollback.
    ///
    /// One missing write does not count. It may have reached the disk unacknowledged, so that
    /// nothing was released for it and no boot record has it. A different tag does not count
    /// either: a start may have renewed it and then died, or a superseded process may have cleared
    /// it.
    ///
    /// Watermark writes count only if `has_chain_loaded`, because only a process that serves the
    /// chain notes them in its boot record.
    pub fn is_detectably_behind(&self, other: &Self, has_chain_loaded: bool) -> bool {
        self.incarnations.seq + 1 < other.incarnations.seq
            || (has_chain_loaded && self.seq() + 1 < other.seq())
    }

    /// The sequence number of the newest slot (see `watermark::slot`).
    fn seq(&self) -> u64 {
        let slots = self.content.iter().flat_map(|content| content.chunks(SLOT_BYTES));
        let numbers = slots.map(|slot| u64::from_be_bytes(slot[16..24].try_into().unwrap()));
        numbers.max().unwrap_or(0)
    }
}

/// A cosigner's home directory. Only the watermark file in `dir` is real. The incarnations and keys
/// are models in memory.
pub struct Home {
    pub member: MemberId,
    pub dir: PathBuf,
    pub incarnations: StoredIncarnations,
    pub keys: KeyShares,
    /// Watermark writes that the last process made without serving the chain. The boot record does
    /// not see them.
    pub unseen_writes: u64,
    key: KeyId,
}

/// A backup of a home directory.
#[derive(Clone)]
pub struct DiskCopy {
    /// The bytes of the watermark file, if it exists.
    content: Option<Vec<u8>>,
    consumer_content: Option<Vec<u8>>,
    incarnations: StoredIncarnations,
    keys: KeyShares,
}

impl Home {
    /// Creates the home of a member that has never signed.
    pub fn new(
        dir: PathBuf,
        member: MemberId,
        initial_key: &InitialKey,
        initial_record: &Record,
        own: Incarnation,
    ) -> Self {
        fs::create_dir(&dir).unwrap();
        let keys = KeyShares::new(member, initial_key);
        let key = initial_key.key.id;
        if keys.is_chain_configured {
            WatermarkFile::create(&dir, chain(), &key, initial_record).unwrap();
        }

        if !initial_key.consumer.is_empty() {
            WatermarkFile::create(&dir, &CONSUMER, &key, initial_record).unwrap();
        }

        let incarnations = StoredIncarnations::new(own, false);
        Self { member, dir, incarnations, keys, unseen_writes: 0, key }
    }

    /// Clones the disk into another directory.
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
        cloned.write_watermark_files(&self.copy());
        cloned
    }

    pub fn file(&self) -> PathBuf {
        self.dir.join(file_name(chain(), &self.key))
    }

    pub fn consumer_file(&self) -> PathBuf {
        self.dir.join(file_name(&CONSUMER, &self.key))
    }

    pub fn copy(&self) -> DiskCopy {
        let incarnations = self.incarnations.clone();
        let keys = self.keys.clone();
        let [content, consumer_content] =
            [self.file(), self.consumer_file()].map(|path| fs::read(path).ok());
        DiskCopy { content, consumer_content, incarnations, keys }
    }

    /// Rolls the directory back. No process may be running on it.
    pub fn restore(&mut self, copy: &DiskCopy) {
        self.write_watermark_files(copy);
        self.incarnations = copy.incarnations.clone();
        self.keys = copy.keys.clone();
    }

    fn write_watermark_files(&self, copy: &DiskCopy) {
        use std::os::unix::fs::OpenOptionsExt as _;
        let mut options = fs::OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);

        for (path, content) in
            [(self.file(), &copy.content), (self.consumer_file(), &copy.consumer_content)]
        {
            match content {
                Some(content) => options.open(path).unwrap().write_all(content).unwrap(),
                // The file may not exist.
                None => drop(fs::remove_file(path)),
            }
        }
    }

    /// Resets the home to a new machine that has only a peer's member list.
    pub fn reset_to_new_machine(&mut self, list: Cluster, own: Incarnation) {
        self.lose_state(own);
        self.keys = KeyShares::without_shares(self.member, list);
    }

    /// Deletes the signing state, and keeps the keys.
    pub fn lose_state(&mut self, own: Incarnation) {
        // The file may not exist.
        let _ = fs::remove_file(self.file());
        self.incarnations = StoredIncarnations::new(own, true);
    }

    /// Corrupts one of the two slots.
    pub fn damage(&self, slot: usize) {
        let mut copy = self.copy();
        if let Some(content) = &mut copy.content {
            content[slot * SLOT_BYTES..][..512].fill(0xa5);
        }
        self.write_watermark_files(&copy);
    }

    /// Reads the watermark file. Returns `None` if it is missing or unreadable.
    pub fn watermark(&self) -> Option<Stored> {
        watermark::peek(&self.dir, chain(), &self.key).ok()
    }

    /// The readable watermark files of all chains.
    pub fn watermarks(&self) -> Vec<Stored> {
        watermark::list(&self.dir).unwrap().into_iter().flatten().collect()
    }

    /// Mirrors `KeyShares::merge_records` for a chain that no process is serving.
    pub fn merge_watermarks(
        &self,
        records: &[Record],
        min_generation: u32,
        now: UnixMillis,
    ) -> Result<(), String> {
        let threshold = self.keys.cluster.keys()[chain()].threshold.unwrap();
        let event = KeyEvent::JoinHolders { records, threshold, min_generation, has_share: true };
        self.apply(|_| event, now).map_err(|error| error.to_string())
    }

    /// Stores the results of a state recovery for unserved chains, like `incarnation_keeper`.
    pub fn adopt(&self, unconfigured: &[(ChainId, KeyId, Transition)]) {
        for (_, _, learnt) in unconfigured {
            let event = |is_damaged| KeyEvent::StoreUnserved { learnt, is_damaged };
            self.apply(event, learnt.record().at()).unwrap();
        }
    }

    /// The write count of each watermark file by name, plus `incarnations` as the write count of
    /// the incarnation records. A boot record stores these counts.
    pub fn sequences(&self, incarnations: u64) -> BTreeMap<String, u64> {
        let files = self.watermarks().into_iter();
        let files = files.map(|file| (file_name(&file.chain, &file.key), file.seq));
        files.chain([(INCARNATIONS_ENTRY.to_owned(), incarnations)]).collect()
    }

    /// Deactivates the key at a start without the chain. Mirrors `Watermarks::leave_out`.
    pub fn leave_out(&self) {
        if let Some(stored) = self.watermark().filter(|stored| stored.record.state().is_active()) {
            self.apply(|_| KeyEvent::LeaveOut, stored.record.at()).unwrap();
        }
    }

    /// Applies an event to a file that no process has open. `event` receives whether it is damaged.
    fn apply<'e>(
        &self,
        event: impl FnOnce(bool) -> KeyEvent<'e>,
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
            Opened::Damaged { best, mend: repair } => {
                repair.commit(&transition(best.as_ref(), event(true), now)?, 0)?;
            }
        }
        Ok(())
    }
}

/// Erases a machine's boot records, as a power cut erases tmpfs.
pub fn erase_boot_records(boot_records: &Path) {
    // The directory may not exist yet.
    let _ = fs::remove_dir_all(boot_records);
}

/// The path of a member's boot record (see `watermark::boot_record::place`).
pub fn boot_record_path(boot_records: &Path, owner: &[u8; 32]) -> PathBuf {
    boot_records.join(format!("cosigner-{}.witness", hex::encode(&owner[..8])))
}
