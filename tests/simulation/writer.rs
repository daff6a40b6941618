//! The thread of a watermark file, as `node::writers` has it: what was handed over is written in order,
//! one at a time, and cannot be cancelled.

use std::cell::Cell;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;

use cosigner::types::{Hrs, KeyId};
use cosigner::watermark::{
    BootRecordSlot, FileDisk, FileError, Repair, Transition, WatermarkFile, Watermarked,
};

use super::disk::{Fate, Fates, SimulatedDisk};
use super::home::Home;
use super::keys::chain;

/// A file as the writer has it.
pub enum Held {
    Whole(Box<WatermarkFile<SimulatedDisk>>),
    Damaged(Repair),
    /// Made by the first write.
    Absent,
    /// This process does not serve the chain.
    Unserved,
    /// It could not be made whole.
    Broken,
}

pub enum Order {
    Write(Transition),
    Prove(BootRecordSlot),
}

pub struct Writer {
    held: Held,
    pub queue: VecDeque<Order>,
    /// The first of the queue is on its way.
    pub busy: bool,
    pub failed: bool,
    fates: Fates,
    pub wrong_order: Rc<Cell<bool>>,
    boot_record: PathBuf,
    key: KeyId,
}

impl Writer {
    pub fn new(
        held: Held,
        fates: Fates,
        wrong_order: Rc<Cell<bool>>,
        boot_record: PathBuf,
        key: KeyId,
    ) -> Self {
        let queue = VecDeque::new();
        Self { held, queue, busy: false, failed: false, fates, wrong_order, boot_record, key }
    }

    /// What is known to be on the disk.
    pub fn durable(&self) -> Option<Hrs> {
        match &self.held {
            Held::Whole(file) => file.record().hrs(),
            _ => None,
        }
    }

    pub fn seq(&self) -> Option<u64> {
        match &self.held {
            Held::Whole(file) => Some(file.seq()),
            _ => None,
        }
    }

    /// Whether this process writes the file.
    pub fn is_open(&self) -> bool {
        !matches!(self.held, Held::Unserved)
    }

    /// Carries out what needs no disk; `true` if a write is next.
    pub fn go_on(&mut self) -> Result<bool, FileError> {
        while let Some(Order::Prove(_)) = self.queue.front() {
            let Some(Order::Prove(slot)) = self.queue.pop_front() else { break };
            match &mut self.held {
                Held::Whole(file) => file.prove(slot)?,
                _ => panic!("nothing was written, and it is proven"),
            }
        }
        Ok(!self.queue.is_empty())
    }

    /// The write at the head of the queue comes to its end.
    pub fn write(&mut self, home: &Home, fate: Fate) -> Result<Watermarked, FileError> {
        let Some(Order::Write(next)) = self.queue.pop_front() else {
            panic!("no write is under way")
        };
        self.fates.next(fate);
        let written = self.put(home, &next);
        self.fates.next(Fate::Whole);
        self.failed |= written.is_err();
        written
    }

    fn put(&mut self, home: &Home, next: &Transition) -> Result<Watermarked, FileError> {
        match std::mem::replace(&mut self.held, Held::Broken) {
            Held::Whole(mut file) => {
                let written = file.commit(next);
                self.held = Held::Whole(file);
                written
            }
            held @ (Held::Damaged(_) | Held::Absent) => {
                match held {
                    Held::Damaged(mend) => drop(mend.commit(next, 0)?),
                    _ => WatermarkFile::create(&home.dir, chain(), &self.key, next.record())?,
                }
                let path = home.file();
                let real = FileDisk::open(&path)?;
                let wrong_order = Rc::new(Cell::new(false));
                let disk = SimulatedDisk::new(
                    real,
                    self.fates.clone(),
                    self.boot_record.clone(),
                    Rc::clone(&wrong_order),
                );
                // The old boot record proves nothing of a file that was damaged.
                self.fates.next(Fate::Whole);
                let (file, _, receipt) = WatermarkFile::open_on(disk, &path, chain(), &self.key)?;
                wrong_order.set(false);
                self.wrong_order = wrong_order;
                self.held = Held::Whole(Box::new(file));
                Ok(receipt)
            }
            Held::Unserved | Held::Broken => {
                panic!("a file that could not be made whole is written again")
            }
        }
    }
}
