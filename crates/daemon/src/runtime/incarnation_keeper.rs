//! Makes the state behind rollback protection durable (I8): the
//! [incarnation](cosigner_core::types::Incarnation) records in `state/db`, the watermarks of
//! unconfigured chains, and the [boot record](cosigner_core::watermark::BootRecord).
//!
//! One thread carries out the signing engine's tasks in order, and reports a result only after the
//! write has finished. A peer's state recovery is therefore never answered before its new
//! incarnation is on disk and counted in the boot record.
//!
//! This module decides nothing. The engine runs state recovery, and `rollback` judges the disk at
//! startup. A standalone signer does not have this thread.

use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use cosigner_core::recovery::{IncarnationLog, IncarnationLogs};
use cosigner_core::types::{ChainId, Incarnation, KeyId, MemberId, name_members};
use cosigner_core::watermark::{Tag, Transition};
use cosigner_engine::log::{error, warn};
use cosigner_engine::protocol::{Identity, SignedIncarnation};
use cosigner_engine::signing::{Input, PlannedStop, Start};
use cosigner_home::Home;
use cosigner_home::addition::store_recovery;
use cosigner_home::incarnation_store::IncarnationStore;
use cosigner_home::rollback::{BootRecordWriter, PersistError, Watermarks, next_incarnation};
use cosigner_net::peer::Setup;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use crate::error::DaemonError;
use crate::runtime::event::EngineEvent;

/// What the engine asks this thread to store.
pub enum Task {
    /// Record a peer's new incarnation, the one that it replaces, and its log.
    Store(SignedIncarnation, Option<Incarnation>, IncarnationLog),
    /// Begin a new incarnation of this cosigner.
    Begin { number: u64 },
    /// Store what state recovery has learned from the peers.
    Adopt {
        incarnations: Vec<SignedIncarnation>,
        logs: IncarnationLogs,
        unconfigured_chains: Vec<(ChainId, KeyId, Transition)>,
    },
    /// Record that the disk is current, and begin a new boot record.
    Prove,
    /// Delete the records of members that have left, or whose IDs now belong to other machines.
    Forget(BTreeSet<MemberId>),
    /// Record that a newer process has superseded this cosigner, so that the next start runs state
    /// recovery.
    MarkSuperseded,
    /// Count a change of the shares or the member list before it is made. Replies only on success.
    CountChange(oneshot::Sender<()>),
}

/// The storage that the thread owns.
pub struct KeeperStorage {
    pub home: Home,
    pub setup: Arc<Setup>,
    pub incarnation_store: IncarnationStore,
    pub boot_record: BootRecordWriter,
    pub watermarks: Watermarks,
}

/// A handle to the thread.
pub(crate) struct IncarnationKeeper {
    tasks: mpsc::Sender<Task>,
    thread: JoinHandle<KeeperStorage>,
}

impl IncarnationKeeper {
    /// Starts the thread. Sends on `disk_is_current` as soon as the disk is known to be current.
    pub(crate) fn start(
        mut storage: KeeperStorage,
        start: &Start,
        events: UnboundedSender<EngineEvent>,
        disk_is_current: oneshot::Sender<()>,
    ) -> Result<Self, DaemonError> {
        let mut sender = Some(disk_is_current);
        // The receiver is gone if the cosigner is stopping.
        let mut report_current = move || {
            let _ = sender.take().map(|sender| sender.send(()));
        };
        storage.start(start)?;
        if matches!(start, Start::StateCurrent(_)) {
            report_current();
        }

        let (tasks, queue) = mpsc::channel();
        let thread = std::thread::Builder::new().name("incarnations".to_owned()).spawn(move || {
            for task in queue {
                let Some(input) = storage.execute(task) else { continue };
                if matches!(input, Input::Proven) {
                    report_current();
                }
                if events.send(EngineEvent::Input(input)).is_err() {
                    break;
                }
            }
            storage
        });

        Ok(Self { tasks, thread: thread.map_err(DaemonError::System)? })
    }

    /// Queues a task. Returns `false` if the thread has exited.
    pub(crate) fn send(&self, task: Task) -> bool {
        self.tasks.send(task).is_ok()
    }

    /// Waits until all queued tasks are done. Returns the storage, unless the thread has panicked.
    pub(crate) fn finish(self) -> Option<KeeperStorage> {
        drop(self.tasks);
        let joined = self.thread.join();
        joined.inspect_err(|_| error!("the thread that stores incarnations has panicked")).ok()
    }
}

impl KeeperStorage {
    /// Begins the boot record, if the disk is known to be current or has a waiting record.
    pub fn start(&mut self, start: &Start) -> Result<(), PersistError> {
        match start {
            Start::StateCurrent(_) => self.prove(),
            Start::StateRecovery(_) => self.boot_record.begin_waiting(self.incarnation_store.seq()),
        }
    }

    /// Writes the record of a planned stop, as the last write of this process.
    pub fn record_stop(mut self, stop: PlannedStop) {
        let confirmers = name_members(&stop.confirmers());
        match self.boot_record.record_stop(stop, &mut self.incarnation_store) {
            Ok(()) => warn!(
                "stopping while too few cosigners are online for a state recovery. Keep \
                 {confirmers} running until this cosigner has started again"
            ),
            Err(error) => error!(why = %error,
                "could not record the planned stop, so the next start may wait for cosigners that \
                 are offline"),
        }
    }

    /// Runs one task. Returns the input that reports its result, if the engine expects one.
    pub fn execute(&mut self, task: Task) -> Option<Input> {
        let result = match task {
            Task::MarkSuperseded => {
                if let Err(error) = self.incarnation_store.mark_superseded() {
                    error!(why = %error, "could not record that this process is superseded: the next start will trust this disk and be superseded again");
                }
                return None;
            }
            Task::CountChange(done) => {
                match self.count_change() {
                    // The caller may have stopped waiting.
                    Ok(()) => drop(done.send(())),
                    Err(error) => {
                        error!(why = %error, "could not record a change to the home directory")
                    }
                }
                return None;
            }
            Task::Forget(members) => {
                if let Err(error) = self.incarnation_store.forget(&members) {
                    error!(why = %error,
                        "could not delete the records of removed members. Before the next start, \
                         run the same `cosigner member` command again while this cosigner is \
                         stopped");
                }
                return None;
            }
            Task::Store(signed, previous, log) => {
                self.store(&signed, previous, &log).or_else(|error| {
                    error!(why = %error, member = %signed.member(),
                        "could not record another cosigner's new incarnation, so this cosigner \
                         will not answer its state recovery");
                    Ok(Input::IncarnationNotStored(signed.member()))
                })
            }
            Task::Begin { number } => self.begin(number).map(Input::IncarnationBegun),
            Task::Adopt { incarnations, logs, unconfigured_chains } => {
                self.merge(&incarnations, &logs, unconfigured_chains).map(|()| Input::Adopted)
            }
            Task::Prove => self.prove().map(|()| Input::Proven),
        };

        Some(result.unwrap_or_else(|error| {
            error!(why = %error, "could not store the result of the state recovery");
            Input::AdoptionFailed
        }))
    }

    /// Stores a peer's incarnation on disk, and then counts the write in the boot record. Only then
    /// may the engine answer the peer (I8).
    fn store(
        &mut self,
        signed_incarnation: &SignedIncarnation,
        predecessor: Option<Incarnation>,
        log: &IncarnationLog,
    ) -> Result<Input, PersistError> {
        self.incarnation_store.record_next(signed_incarnation, predecessor, log)?;
        let noted = self.boot_record.record_incarnation_count(self.incarnation_store.seq());
        noted.map_err(|error| format!("cannot write the boot record: {error}"))?;

        Ok(Input::IncarnationStored {
            member: signed_incarnation.member(),
            incarnation: signed_incarnation.incarnation(),
        })
    }

    /// Counts an empty write, on disk and in the boot record, so that a copy of the disk from
    /// before a change is detected (I8). Neither of them covers shares or member lists otherwise.
    fn count_change(&mut self) -> Result<(), PersistError> {
        self.incarnation_store.count()?;
        self.boot_record.record_idle_counts()?;
        Ok(self.boot_record.record_incarnation_count(self.incarnation_store.seq())?)
    }

    /// Begins an incarnation above one that this disk did not know. The disk is thus stale, and is
    /// first marked as rolled back, so that the operator can no longer declare it current (I8).
    fn begin(&mut self, number: u64) -> Result<SignedIncarnation, PersistError> {
        let incarnation = next_incarnation(&self.home, number)?;
        self.incarnation_store.refute()?;
        self.incarnation_store.begin(incarnation)?;
        self.boot_record.set_incarnation(incarnation);
        self.boot_record.record_incarnation_count(self.incarnation_store.seq())?;
        sign_incarnation(&self.setup.identity, self.setup.me, incarnation)
    }

    /// Stores the watermarks of unconfigured chains and the incarnations that peers have reported.
    fn merge(
        &mut self,
        incarnations: &[SignedIncarnation],
        logs: &IncarnationLogs,
        unconfigured_chains: Vec<(ChainId, KeyId, Transition)>,
    ) -> Result<(), PersistError> {
        for (chain, key, transition) in unconfigured_chains {
            self.watermarks.store_recovered(&chain, &key, &transition)?;
        }
        self.boot_record.record_idle_counts()?;
        self.incarnation_store.adopt(self.setup.me, incarnations, logs)?;
        self.boot_record.record_incarnation_count(self.incarnation_store.seq()).map_err(Into::into)
    }

    /// Records that the disk is current. Writes a new random tag to the disk, and then begins a
    /// boot record with the same tag for every state file. A process that was waiting for
    /// confirmers keeps its tag, so that a kill between the two writes loses nothing.
    fn prove(&mut self) -> Result<(), PersistError> {
        // The watermarks now show the latest cluster recovery. A backup does not rely on this write.
        if let Err(error) = store_recovery(&self.home) {
            warn!(why = %error, "could not write recovery.json");
        }

        let random_tag = || self.home.machine().random_id().map(Tag);
        let tag = self.boot_record.waiting_tag().map_or_else(random_tag, Ok).map_err(|error| {
            format!("cannot get random numbers from the operating system: {error}")
        })?;
        self.incarnation_store.prove(&tag, self.home.machine().boot_id().ok())?;
        self.boot_record.begin(&tag, self.incarnation_store.seq())
    }
}

/// Signs an incarnation of this cosigner, so that its peers can verify it.
pub(crate) fn sign_incarnation(
    identity: &Identity,
    me: MemberId,
    incarnation: Incarnation,
) -> Result<SignedIncarnation, PersistError> {
    SignedIncarnation::sign(identity, me, incarnation).map_err(|error| {
        format!("cannot sign with this cosigner's certificate key: {error}").into()
    })
}
