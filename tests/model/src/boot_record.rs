//! The boot record, which proves to a starting process that its disk is current without asking any
//! peer.
//!
//! The record holds the sequence number (`_seq`) of each file, and a random tag that is also on the
//! disk. It proves the disk if the tags match and no sequence number has gone down.

use crate::mutation::Mutation;
use crate::protocol::Protocol;
use crate::state::{BootRecord, Process, RecoveryPhase, Slot, State, Write};

impl Protocol {
    /// Whether a process maintains its machine's boot record: its disk is known to be current
    /// (`Proven`), it holds the lock, and its disk has the record's tag.
    pub fn holds_boot_record(&self, state: &State, slot: Slot) -> bool {
        let (Some(process), Some(disk)) = (state.process(slot), state.disk(slot)) else {
            return false;
        };
        let record = state.boot_records[self.machine(slot)];
        process.phase == RecoveryPhase::Proven
            && process.has_lock
            && disk.tag.is_some()
            && record.map(|record| record.tag) == disk.tag
    }

    /// Whether another process on this machine has locked the boot record.
    pub fn is_locked(&self, state: &State, slot: Slot) -> bool {
        let others = (0..=self.members).filter(|other| *other != slot);
        let on_machine = others.filter(|other| self.machine(*other) == self.machine(slot));
        let holds_lock = |other: Slot| state.process(other).is_some_and(|process| process.has_lock);
        !self.has_mutation(Mutation::BootRecordNotLocked) && on_machine.into_iter().any(holds_lock)
    }

    pub fn boot_record_proves(&self, state: &State, slot: Slot) -> bool {
        if self.is_locked(state, slot) {
            return false;
        }
        let (Some(disk), Some(record)) = (state.disk(slot), state.boot_records[self.machine(slot)])
        else {
            return false;
        };

        let tag = self.has_mutation(Mutation::TagNotChecked) || disk.tag == Some(record.tag);
        tag && match self.mutation {
            Some(Mutation::SequenceNotChecked) => true,
            Some(Mutation::SharedSequenceNumber) => {
                disk.watermark_seq + disk.incarnations_seq
                    >= record.watermark_seq + record.incarnations_seq
            }
            Some(Mutation::SequenceMustMatchExactly) => {
                (disk.watermark_seq, disk.incarnations_seq)
                    == (record.watermark_seq, record.incarnations_seq)
            }
            _ => {
                disk.watermark_seq >= record.watermark_seq
                    && disk.incarnations_seq >= record.incarnations_seq
            }
        }
    }

    /// Writes a boot record that matches the disk. The disk first gets a new tag if `renew` is set
    /// or it has none.
    pub fn write_boot_record(&self, state: &mut State, slot: Slot, renew: bool) {
        let member = self.member(slot);
        let machine = self.machine(slot);
        let disks = self.slots_of(member).filter_map(|slot| state.disk(slot));
        let copies =
            self.faults.iter().zip(&state.snapshots).filter(|(fault, _)| fault.member() == member);
        let disks = disks.chain(copies.filter_map(|(_, snapshot)| snapshot.as_ref()));
        let records =
            self.slots_of(member).filter_map(|slot| state.boot_records[self.machine(slot)]);
        let known: Vec<u8> =
            disks.filter_map(|disk| disk.tag).chain(records.map(|record| record.tag)).collect();
        let fresh = (0..=u8::MAX).find(|tag| !known.contains(tag));

        let slot_state = &mut state.slot_states[slot];
        let (Some(disk), Some(process)) = (&mut slot_state.disk, &slot_state.process) else {
            return;
        };
        if renew || disk.tag.is_none() {
            disk.tag = fresh;
        }
        disk.incarnations_seq += 1;

        if let Some(tag) = disk.tag
            && process.has_lock
        {
            state.boot_records[machine] = Some(BootRecord {
                tag,
                watermark_seq: disk.watermark_seq,
                incarnations_seq: disk.incarnations_seq,
            });
        }
    }

    /// Updates the boot record to match the disk, if this process maintains one.
    pub fn update_boot_record(&self, state: &mut State, slot: Slot) {
        if !self.holds_boot_record(state, slot) {
            return;
        }
        let State { slot_states, boot_records, .. } = state;
        if let (Some(disk), Some(record)) =
            (&slot_states[slot].disk, &mut boot_records[self.machine(slot)])
        {
            (record.watermark_seq, record.incarnations_seq) =
                (disk.watermark_seq, disk.incarnations_seq);
        }
    }

    /// Finishes the next of the two writes, disk and boot record, for the watermark or the
    /// incarnations.
    pub fn advance_write(&self, state: &mut State, slot: Slot, target: WriteTarget) {
        let has_record = self.holds_boot_record(state, slot);
        let machine = self.machine(slot);
        let State { slot_states, boot_records, .. } = state;
        let slot_state = &mut slot_states[slot];
        let (Some(process), Some(disk)) = (&mut slot_state.process, &mut slot_state.disk) else {
            return;
        };
        let write = *target.progress(process);

        // The disk is normally written first.
        let on_disk = if self.has_mutation(Mutation::BootRecordWrittenFirst) && has_record {
            write == Write::Halfway
        } else {
            write == Write::Started
        };

        let record = boot_records[machine].as_mut().filter(|_| has_record);
        match (target, on_disk) {
            (WriteTarget::Watermark, true) => {
                disk.watermark = process.watermark;
                disk.watermark_seq += 1;
            }
            (WriteTarget::Incarnations, true) => {
                disk.incarnations = process.incarnations;
                disk.incarnations_seq += 1;
            }
            (WriteTarget::Watermark, false) => {
                if let Some(record) = record {
                    record.watermark_seq = disk.watermark_seq + u8::from(write == Write::Started);
                }
            }
            (WriteTarget::Incarnations, false) => {
                if let Some(record) = record {
                    record.incarnations_seq =
                        disk.incarnations_seq + u8::from(write == Write::Started);
                }
            }
        }

        let halfway = has_record && write == Write::Started;
        *target.progress(process) = if halfway { Write::Halfway } else { Write::Done };
    }
}

/// The file that a write changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WriteTarget {
    Watermark,
    Incarnations,
}

impl WriteTarget {
    pub const fn progress(self, process: &mut Process) -> &mut Write {
        match self {
            Self::Watermark => &mut process.watermark_write,
            Self::Incarnations => &mut process.incarnations_write,
        }
    }
}
