//! The thread of incarnations, as `node::incarnation_keeper` and `rollback::boot_record_writer` have it: disk, boot record, answer.

use std::collections::VecDeque;

use cosigner::protocol::SignedIncarnation;
use cosigner::signing::Input;
use cosigner::types::{ChainId, KeyId, MemberId};
use cosigner::watermark::{BootRecord, BootRecordLock, BootRecordSlot, Tag, Transition};

use super::home::Home;
use super::keys::identity;
use super::random::Rng;
use super::writer::{Order, Writer};

/// What the boot record calls the records of incarnations (`node::standing`).
pub const LIVES: &str = "incarnations";

/// What the engine wants stored.
#[derive(Clone, Debug)]
pub enum Keep {
    Store(SignedIncarnation),
    Begin(u64),
    Adopt(Vec<SignedIncarnation>, Vec<(ChainId, KeyId, Transition)>),
    Prove,
}

pub struct Keeper {
    pub member: MemberId,
    pub queue: VecDeque<Keep>,
    pub busy: bool,
    pub failed: bool,
    boot_record: Option<BootRecord>,
    lock: Option<BootRecordLock>,
    incarnations: Option<BootRecordSlot>,
    /// The slots of files that this process does not write.
    idle: Vec<BootRecordSlot>,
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
            idle: Vec::new(),
        }
    }

    /// Whether this process keeps a boot record that will prove its disk.
    pub fn has_witness(&self) -> bool {
        self.lock.is_some()
    }

    /// As `BootRecordLock::begin`.
    pub fn begin_witness(
        &mut self,
        home: &Home,
        tag: &Tag,
        incarnations: u64,
        writer: &mut Writer,
    ) {
        let Some(boot_record) = self.boot_record.take() else { return };
        let disk = home.sequences(incarnations);
        let (lock, slots) = boot_record.begin(tag, &disk).unwrap();
        self.lock = Some(lock);
        for (name, slot) in slots {
            if name == LIVES {
                self.incarnations = Some(slot);
            } else if writer.is_open() {
                writer.queue.push_back(Order::Prove(slot));
            } else {
                self.idle.push(slot);
            }
        }
    }

    /// As `Keeping::count`: a change of the home that neither file knows.
    pub fn count(&mut self, home: &mut Home) {
        home.incarnations.record(&[]);
        if let Some(slot) = &mut self.incarnations {
            slot.note(home.incarnations.seq).unwrap();
        }
    }

    /// The first of the queue comes to its end. `reached` says how far, in steps, a process that dies or a
    /// disk that is full lets it come; then there is no answer.
    pub fn carry_out(
        &mut self,
        home: &mut Home,
        writer: &mut Writer,
        rng: &mut Rng,
        reached: Option<u64>,
    ) -> Option<Input> {
        let keep = self.queue.pop_front()?;
        let goes_on = |step: u64| reached.is_none_or(|reached| reached > step);
        if !goes_on(0) {
            return None;
        }
        match keep {
            Keep::Store(signed_incarnation) => {
                home.incarnations.record(std::slice::from_ref(&signed_incarnation));
                if !goes_on(1) {
                    return None;
                }
                if let Some(slot) = &mut self.incarnations {
                    slot.note(home.incarnations.seq).unwrap();
                }
                let (member, incarnation) =
                    (signed_incarnation.member(), signed_incarnation.incarnation());
                Some(Input::IncarnationStored { member, incarnation })
            }
            Keep::Begin(number) => {
                let incarnation = rng.incarnation(number);
                home.incarnations.begin(incarnation);
                let signed_incarnation =
                    SignedIncarnation::begin(identity(self.member), self.member, incarnation)
                        .unwrap();
                Some(Input::IncarnationBegun(signed_incarnation))
            }
            Keep::Adopt(incarnations, unconfigured) => {
                home.adopt(&unconfigured);
                home.incarnations.record(&incarnations);
                Some(Input::Adopted)
            }
            Keep::Prove => {
                let tag = Tag(rng.bytes());
                home.incarnations.prove(tag);
                if !goes_on(1) {
                    return None;
                }
                self.begin_witness(home, &tag, home.incarnations.seq, writer);
                Some(Input::Proven)
            }
        }
    }
}
