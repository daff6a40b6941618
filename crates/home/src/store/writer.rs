//! The thread that performs all writes to a store.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};

use cosigner_core::wipe::with_wiped_stack;
use sled::Db;

use super::{Batch, CommitCallback, StoreError, SyncFile};

/// Holds the first write error. After a failed write or fsync, the contents of the disk are
/// unknown. The store therefore never retries and fails every later call, until the process
/// restarts and sled recovers the database.
#[derive(Clone, Default)]
pub(super) struct Poison(Arc<OnceLock<StoreError>>);

pub(super) struct Writer {
    queue: Option<Sender<(Batch, CommitCallback)>>,
    thread: Option<JoinHandle<()>>,
    pub(super) poison: Poison,
}

struct Disk {
    db: Db,
    file: File,
    path: PathBuf,
    sync: SyncFile,
    poison: Poison,
}

impl Poison {
    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.0.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Returns the first error. If none was recorded, the writer thread has died.
    pub(super) fn error(&self) -> StoreError {
        self.0.get_or_init(|| StoreError::WriterDied).clone()
    }

    fn set(&self, error: StoreError) -> StoreError {
        self.0.get_or_init(|| error).clone()
    }
}

impl Writer {
    pub(super) fn start(
        db: Db,
        file: File,
        path: &Path,
        sync: SyncFile,
    ) -> Result<Self, StoreError> {
        let poison = Poison::default();
        let (queue, work) = mpsc::channel();
        let disk = Disk { db, file, path: path.to_owned(), sync, poison: poison.clone() };
        let thread = thread::Builder::new()
            .name("store".to_owned())
            .spawn(move || with_wiped_stack(|| disk.run(&work)))
            .map_err(|error| StoreError::io("start the writer thread for", path, error))?;
        Ok(Self { queue: Some(queue), thread: Some(thread), poison })
    }

    /// Queues a batch. Batches are written in call order.
    pub(super) fn submit(&self, batch: Batch, callback: CommitCallback) -> Result<(), StoreError> {
        self.poison.check()?;
        let batch = batch.validate()?;
        let queue = self.queue.as_ref().ok_or_else(|| self.poison.error())?;
        queue.send((batch, callback)).map_err(|_| self.poison.error())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Once the sender is dropped, the thread writes the queued batches and exits.
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported any panic, and waiting callers got `WriterDied`.
            let _ = thread.join();
        }
    }
}

impl Disk {
    fn run(mut self, work: &Receiver<(Batch, CommitCallback)>) {
        for (batch, callback) in work {
            let result = match self.poison.check() {
                Ok(()) => self.write(batch).map_err(|error| self.poison.set(error)),
                Err(first) => Err(first),
            };
            callback(result);
        }
    }

    /// Makes a commit durable: applies it, flushes it to the kernel, then syncs it to the drive.
    fn write(&mut self, batch: Batch) -> Result<(), StoreError> {
        let batch = batch.into_sled_batch(&self.db)?;
        self.db.apply_batch(batch).map_err(|error| StoreError::engine("write", &error))?;
        self.db.flush().map_err(|error| StoreError::engine("flush", &error))?;
        (self.sync)(&self.file)
            .map_err(|error| StoreError::io("sync the database file in", &self.path, error))
    }
}
