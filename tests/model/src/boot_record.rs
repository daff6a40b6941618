//! The boot record, which proves to a starting process that its disk is current without asking any
//! peer.
//!
//! The record lives in memory, so it survives a restart but not a reboot. It holds the write count
//! (`_seq`) of each file and a *tag*, a random ID that is also on the disk. A disk is *proven* if
//! the tags match and no count has gone down. A *slot* indexes a disk and its process. Each
//! [`Mutation`] breaks one rule on purpose; `Witness` in their names means the boot record.

use crate::mutation::Mutation;
use crate::protocol::Protocol;
use crate::state::{BootRecord, Process, RecoveryPhase, Slot, State, Write};

impl Protocol {
    /// Whether a process maintains its machine's boot record: it is proven, holds the lock, and its
    /// disk has the record's tag.
    pub fn holds_boot_record(&self, state: &State, slot: Slot) -> bool {
        let (Some(process), Some(disk)) = (state.process(slot), state.disk(slot)) else {
            return false;
        };
        let record = state.boot_records[self.machine(slot)];
        process.phase == RecoveryPhase::Proven
            && process.lock
            && disk.tag.is_some()
            && record.map(|record| record.tag) == disk.tag
    }

    /// Whether another process on this machine has locked the boot record.
    pub fn is_locked(&self, state: &State, slot: Slot) -> bool {
        let others = (0..=self.members).filter(|other| *other != slot);
        let on_machine = others.filter(|other| self.machine(*other) == self.machine(slot));
        let holds_lock = |other: Slot| state.process(other).is_some_and(|process| process.lock);
        !self.has_mutation(Mutation::NoLock) && on_machine.into_iter().any(holds_lock)
    }

    pub fn boot_record_proves(&self, state: &State, slot: Slot) -> bool {
        if self.is_locked(state, slot) {
            return false;
        }
        let (Some(disk), Some(record)) = (state.disk(slot), state.boot_records[self.machine(slot)])
        else {
            return false;
        };

        let tag = self.has_mutation(Mutation::NoTag) || disk.tag == Some(record.tag);
        tag && match self.mutation {
            Some(Mutation::NoSequence) => true,
            Some(Mutation::OneSequence) => {
                disk.mark_seq + disk.incarnations_seq >= record.mark_seq + record.incarnations_seq
            }
            Some(Mutation::WitnessExact) => {
                (disk.mark_seq, disk.incarnations_seq) == (record.mark_seq, record.incarnations_seq)
            }
            _ => {
                disk.mark_seq >= record.mark_seq && disk.incarnations_seq >= record.incarnations_seq
            }
        }
    }

    /// Writes a new tag to the disk, and then a boot record that matches the disk.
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

        let place = &mut state.places[slot];
        let (Some(disk), Some(process)) = (&mut place.disk, &place.process) else { return };
        if renew || disk.tag.is_none() {
            disk.tag = fresh;
        }
        disk.incarnations_seq += 1;

        if let Some(tag) = disk.tag
            && process.lock
        {
            state.boot_records[machine] = Some(BootRecord {
                tag,
                mark_seq: disk.mark_seq,
                incarnations_seq: disk.incarnations_seq,
            });
        }
    }

    /// Updates the boot record to match the disk, if this process maintains one.
    pub fn update_boot_record(&self, state: &mut State, slot: Slot) {
        if !self.holds_boot_record(state, slot) {
            return;
        }
        let State { places, boot_records, .. } = state;
        if let (Some(disk), Some(record)) =
            (&places[slot].disk, &mut boot_records[self.machine(slot)])
        {
            (record.mark_seq, record.incarnations_seq) = (disk.mark_seq, disk.incarnations_seq);
        }
    }

    /// Finishes the next of the two writes, disk and boot record, for the watermark or the
    /// incarnations.
    pub fn advance_write(&self, state: &mut State, slot: Slot, target: WriteTarget) {
        let has_record = self.holds_boot_record(state, slot);
        let machine = self.machine(slot);
        let State { places, boot_records, .. } = state;
        let place = &mut places[slot];
        let (Some(process), Some(disk)) = (&mut place.process, &mut place.disk) else { return };
        let write = *target.progress(process);

        // The disk is normally written first.
        let on_disk = if self.has_mutation(Mutation::WitnessFirst) && has_record {
            write == Write::Halfway
        } else {
            write == Write::Begun
        };

        let record = boot_records[machine].as_mut().filter(|_| has_record);
        match (target, on_disk) {
            (WriteTarget::Mark, true) => {
                disk.mark = process.mark;
                disk.mark_seq += 1;
            }
            (WriteTarget::Incarnations, true) => {
                disk.incarnations = process.incarnations;
                disk.incarnations_seq += 1;
            }
            (WriteTarget::Mark, false) => {
                if let Some(record) = record {
                    record.mark_seq = disk.mark_seq + u8::from(write == Write::Begun);
                }
            }
            (WriteTarget::Incarnations, false) => {
                if let Some(record) = record {
                    record.incarnations_seq =
                        disk.incarnations_seq + u8::from(write == Write::Begun);
                }
            }
        }

        let halfway = has_record && write == Write::Begun;
        *target.progress(process) = if halfway { Write::Halfway } else { Write::Done };
    }
}

/// The file that a write changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WriteTarget {
    Mark,
    Incarnations,
}

impl WriteTarget {
    pub const fn progress(self, process: &mut Process) -> &mut Write {
        match self {
            Self::Mark => &mut process.mark_write,
            Self::Incarnations => &mut process.incarnations_write,
        }
    }
}
