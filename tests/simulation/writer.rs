//! A model of the watermark writer thread (`cosigner_daemon::runtime::writers`). Writes run in
//! order, one at a time, and cannot be cancelled.

use std::cell::Cell;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;

use cosigner::types::{Hrs, KeyId};
use cosigner::watermark::{
    BootRecordSlot, FileDisk, FileError, Repair, Transition, WatermarkFile, Watermarked,
};

use super::consumer::ConsumerWriter;
use super::disk::{FaultInjector, SimulatedDisk, WriteOutcome};
use super::home::Home;
use super::keys::chain;

/// The state of the writer's watermark file.
pub enum FileState {
    Intact(Box<WatermarkFile<SimulatedDisk>>),
    Damaged(Repair),
    /// The first write creates the file.
    Absent,
    /// This process does not serve the chain.
    Unserved,
    /// Creating or repairing the file failed.
    Broken,
}

pub enum WriterCommand {
    Write(Transition),
    /// From now on, counts every write in this entry of the boot record.
    AttachBootRecord(BootRecordSlot),
}

/// The simulated thread that stores watermarks, and counts each write in the boot record.
pub struct Writer {
    state: FileState,
    pub queue: VecDeque<WriterCommand>,
    /// Whether the first queued write is in progress.
    pub busy: bool,
    pub failed: bool,
    injector: FaultInjector,
    /// Set if a write found the boot record ahead of the disk.
    pub wrong_order: Rc<Cell<bool>>,
    boot_record: PathBuf,
    key: KeyId,
    pub consumer: Option<ConsumerWriter>,
}

impl Writer {
    pub fn new(
        state: FileState,
        injector: FaultInjector,
        wrong_order: Rc<Cell<bool>>,
        boot_record: PathBuf,
        key: KeyId,
    ) -> Self {
        let queue = VecDeque::new();
        Self {
            state,
            queue,
            busy: false,
            failed: false,
            injector,
            wrong_order,
            boot_record,
            key,
            consumer: None,
        }
    }

    /// The watermark that is known to be on disk.
    pub fn durable(&self) -> Option<Hrs> {
        match &self.state {
            FileState::Intact(file) => file.record().hrs(),
            _ => None,
        }
    }

    pub fn seq(&self) -> Option<u64> {
        match &self.state {
            FileState::Intact(file) => Some(file.seq()),
            _ => None,
        }
    }

    /// Whether this process writes the file.
    pub fn is_open(&self) -> bool {
        !matches!(self.state, FileState::Unserved)
    }

    /// Executes the queued commands that need no disk access. Returns `true` if a write is next.
    pub fn advance_to_write(&mut self) -> Result<bool, FileError> {
        while let Some(WriterCommand::AttachBootRecord(_)) = self.queue.front() {
            let Some(WriterCommand::AttachBootRecord(slot)) = self.queue.pop_front() else { break };
            match &mut self.state {
                FileState::Intact(file) => file.prove(slot)?,
                _ => panic!("a boot record slot requires an intact watermark file"),
            }
        }
        Ok(!self.queue.is_empty())
    }

    /// Completes the write at the head of the queue with the given outcome.
    pub fn write(&mut self, home: &Home, outcome: WriteOutcome) -> Result<Watermarked, FileError> {
        let Some(WriterCommand::Write(next)) = self.queue.pop_front() else {
            panic!("no write is under way")
        };

        self.injector.set_next(outcome);
        let written = self.commit(home, &next);
        self.injector.set_next(WriteOutcome::Complete);
        self.failed |= written.is_err();
        written
    }

    fn commit(&mut self, home: &Home, next: &Transition) -> Result<Watermarked, FileError> {
        match std::mem::replace(&mut self.state, FileState::Broken) {
            FileState::Intact(mut file) => {
                let written = file.commit(next);
                self.state = FileState::Intact(file);
                written
            }
            state @ (FileState::Damaged(_) | FileState::Absent) => {
                match state {
                    FileState::Damaged(repair) => drop(repair.commit(next, 0)?),
                    _ => WatermarkFile::create(&home.dir, chain(), &self.key, next.record())?,
                }

                let path = home.file();
                let real = FileDisk::open(&path)?;
                let wrong_order = Rc::new(Cell::new(false));
                let disk = SimulatedDisk::new(
                    real,
                    self.injector.clone(),
                    self.boot_record.clone(),
                    Rc::clone(&wrong_order),
                );

                // The old boot record proves nothing about a file that was damaged.
                self.injector.set_next(WriteOutcome::Complete);
                let (file, _, receipt) = WatermarkFile::open_on(disk, &path, chain(), &self.key)?;
                wrong_order.set(false);
                self.wrong_order = wrong_order;
                self.state = FileState::Intact(Box::new(file));
                Ok(receipt)
            }
            FileState::Unserved | FileState::Broken => {
                panic!("write to an unserved or broken watermark file")
            }
        }
    }
}
