//! A model of the thread that stores incarnations (`cosigner_daemon::runtime::incarnation_keeper`
//! and `rollback::boot_record_writer`). It writes the disk, then the boot record, and then replies.

use std::collections::VecDeque;

use cosigner::types::{ChainId, Incarnation, KeyId, MemberId};
use cosigner::watermark::{BootRecord, BootRecordLock, BootRecordSlot, Tag, Transition};
use cosigner_engine::protocol::SignedIncarnation;
use cosigner_engine::signing::{Input, PlannedStop};

use super::home::Home;
use super::keys::identity;
use super::random::Rng;
use super::writer::{Writer, WriterCommand};

/// The name of the boot record's entry for the incarnation records.
pub const INCARNATIONS_ENTRY: &str = "incarnations";

/// A request from the engine to store something.
#[derive(Clone, Debug)]
pub enum PersistRequest {
    /// Records a peer's incarnation, and the one that it replaces.
    Store(SignedIncarnation, Option<Incarnation>),
    /// Starts a local incarnation with this number.
    Begin(u64),
    /// Stores what state recovery found: incarnations, and watermarks of unconfigured chains.
    Adopt(Vec<SignedIncarnation>, Vec<(ChainId, KeyId, Transition)>),
    /// Marks the disk as current, with a new tag and boot record.
    Prove,
}

/// The simulated thread that stores incarnations, and starts the boot record once the disk is known
/// to be current.
pub struct Keeper {
    pub member: MemberId,
    pub queue: VecDeque<PersistRequest>,
    pub busy: bool,
    pub failed: bool,
    boot_record: Option<BootRecord>,
    lock: Option<BootRecordLock>,
    incarnations: Option<BootRecordSlot>,
    /// The boot record's entries for files that this process does not write.
    unused_slots: Vec<BootRecordSlot>,
    waiting_tag: Option<Tag>,
}

impl Keeper {
    pub fn new(boot_record: Option<BootRecord>, member: MemberId) -> Self {
        let queue = VecDeque::new();
        Self {
            member,
            queue,
            busy: false,
            failed: false,
            boot_record,
            lock: None,
            incarnations: None,
            unused_slots: Vec::new(),
            waiting_tag: None,
        }
    }

    /// Whether this process maintains a boot record that can prove its disk current at a restart.
    pub fn has_boot_record(&self) -> bool {
        self.lock.is_some()
    }

    /// Mirrors `BootRecordWriter::begin_waiting`.
    pub fn begin_waiting(&mut self, home: &Home) {
        self.waiting_tag = home.incarnations.tag;
        if let Some((boot_record, tag)) = self.boot_record.as_mut().zip(self.waiting_tag) {
            let slots = boot_record.begin_waiting(&tag, &home.sequences(home.incarnations.seq));
            self.incarnations = slots.unwrap().remove(INCARNATIONS_ENTRY);
        }
    }

    /// Mirrors `BootRecordLock::begin`.
    pub fn start_boot_record(
        &mut self,
        home: &Home,
        tag: &Tag,
        incarnations: u64,
        writer: &mut Writer,
    ) {
        let Some(boot_record) = self.boot_record.take() else { return };
        let write_counts = home.sequences(incarnations);
        let (lock, slots) = boot_record.begin(tag, &write_counts).unwrap();
        self.lock = Some(lock);

        for (name, slot) in slots {
            if name == INCARNATIONS_ENTRY {
                self.incarnations = Some(slot);
            } else if home.consumer_file().ends_with(&name) {
                writer.consumer.as_mut().unwrap().file.prove(slot).unwrap();
            } else if writer.is_open() {
                writer.queue.push_back(WriterCommand::AttachBootRecord(slot));
            } else {
                self.unused_slots.push(slot);
            }
        }
    }

    /// Raises the write count of the incarnation records, so that the boot record can detect the
    /// rollback of a change that has no count of its own, such as a new share. Mirrors
    /// `KeeperStorage::count_change`.
    pub fn count_change(&mut self, home: &mut Home) {
        home.incarnations.record(&[]);
        self.record_incarnation_count(home);
    }

    fn record_incarnation_count(&mut self, home: &Home) {
        if let Some(slot) = &mut self.incarnations {
            slot.note(home.incarnations.seq).unwrap();
        }
    }

    /// Mirrors `BootRecordWriter::record_stop`.
    pub fn record_stop(&mut self, home: &mut Home, stop: PlannedStop) {
        self.count_change(home);
        home.incarnations.stop_record = Some(stop.record(&home.sequences(0)));
        self.count_change(home);
    }

    /// Executes the first queued request, and returns the reply for the engine.
    ///
    /// `max_steps` limits how far a dying process gets: 0 writes nothing, 1 writes only the disk,
    /// and 2 also writes the boot record. An interrupted request has no reply.
    pub fn execute_next(
        &mut self,
        home: &mut Home,
        writer: &mut Writer,
        rng: &mut Rng,
        max_steps: Option<u64>,
    ) -> Option<Input> {
        let request = self.queue.pop_front()?;
        let reaches_step = |step: u64| max_steps.is_none_or(|max_steps| max_steps > step);
        if !reaches_step(0) {
            return None;
        }

        match request {
            PersistRequest::Store(signed_incarnation, predecessor) => {
                let replaced = predecessor.map(|old| (signed_incarnation.incarnation(), old));
                home.incarnations.replaced.extend(replaced);
                home.incarnations.record(std::slice::from_ref(&signed_incarnation));
                if !reaches_step(1) {
                    return None;
                }
                self.record_incarnation_count(home);
                let member = signed_incarnation.member();
                let incarnation = signed_incarnation.incarnation();
                Some(Input::IncarnationStored { member, incarnation })
            }
            PersistRequest::Begin(number) => {
                let incarnation = rng.incarnation(number);
                home.incarnations.begin(incarnation);
                reaches_step(1).then(|| self.record_incarnation_count(home))?;
                let signed_incarnation =
                    SignedIncarnation::sign(identity(self.member), self.member, incarnation)
                        .unwrap();
                Some(Input::IncarnationBegun(signed_incarnation))
            }
            PersistRequest::Adopt(incarnations, unconfigured) => {
                home.adopt(&unconfigured);
                home.incarnations.record(&incarnations);
                reaches_step(1).then(|| self.record_incarnation_count(home))?;
                Some(Input::Adopted)
            }
            PersistRequest::Prove => {
                let tag = self.waiting_tag.unwrap_or_else(|| Tag(rng.bytes()));
                home.incarnations.prove(tag);
                if !reaches_step(1) {
                    return None;
                }
                self.start_boot_record(home, &tag, home.incarnations.seq, writer);
                Some(Input::Proven)
            }
        }
    }
}
