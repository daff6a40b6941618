//! One thread for all durable state about incarnations: the records in `state/db`, the watermarks
//! of chains that are not in the settings, and the boot record.

use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tracing::error;

use super::error::NodeError;
use super::event::Event;
use crate::home::IncarnationStore;
use crate::peer::Setup;
use crate::protocol::{Identity, SignedIncarnation};
use crate::rollback::{BootRecordWriter, KeepError, Watermarks, next_incarnation};
use crate::signing::{Input, Start};
use crate::types::{ChainId, Incarnation, KeyId, MemberId};
use crate::watermark::{Tag, Transition};

/// What the engine asks this thread to store.
pub(super) enum Task {
    Store(SignedIncarnation),
    Begin {
        number: u64,
    },
    Adopt {
        incarnations: Vec<SignedIncarnation>,
        unconfigured_chains: Vec<(ChainId, KeyId, Transition)>,
    },
    Prove,
    /// These members have left, or others have got their numbers.
    Forget(BTreeSet<MemberId>),
    /// This process is superseded.
    GiveUp,
    /// Shares or the member list change next.
    Count(oneshot::Sender<()>),
}

pub(super) struct Keeping {
    pub(super) setup: Arc<Setup>,
    pub(super) incarnation_store: IncarnationStore,
    pub(super) boot_record: BootRecordWriter,
    pub(super) watermarks: Watermarks,
}

pub(super) struct Keeper {
    tasks: mpsc::Sender<Task>,
    thread: JoinHandle<()>,
}

impl Keeper {
    /// Starts the thread. If the disk is already known to be current, begins a new boot record
    /// first. Sends on `report` as soon as the disk is known to be current.
    pub(super) fn start(
        mut keeping: Keeping,
        start: &Start,
        events: UnboundedSender<Event>,
        report: oneshot::Sender<()>,
    ) -> Result<Self, NodeError> {
        let mut sender = Some(report);
        // The receiver is gone if the node is stopping.
        let mut report_current = move || {
            let _ = sender.take().map(|sender| sender.send(()));
        };
        if matches!(start, Start::StateCurrent(_)) {
            keeping.prove()?;
            report_current();
        }
        let (tasks, queue) = mpsc::channel();
        let thread = std::thread::Builder::new().name("lives".to_owned()).spawn(move || {
            for task in queue {
                let Some(input) = keeping.carry_out(task) else { continue };
                if matches!(input, Input::Proven) {
                    report_current();
                }
                if events.send(Event::Input(input)).is_err() {
                    return;
                }
            }
        });
        Ok(Self { tasks, thread: thread.map_err(NodeError::System)? })
    }

    /// Hands a task over. `false` if the thread is gone.
    pub(super) fn send(&self, task: Task) -> bool {
        self.tasks.send(task).is_ok()
    }

    /// Waits for everything that was handed over.
    pub(super) fn finish(self) {
        drop(self.tasks);
        if self.thread.join().is_err() {
            error!("the thread that stores incarnations has panicked");
        }
    }
}

impl Keeping {
    fn carry_out(&mut self, task: Task) -> Option<Input> {
        let done = match task {
            Task::GiveUp => {
                if let Err(why) = self.incarnation_store.give_up() {
                    error!(%why, "could not record that this process is superseded: the next start will trust this disk and be superseded again");
                }
                return None;
            }
            Task::Count(counted) => {
                match self.count() {
                    // Whoever has asked may have left.
                    Ok(()) => drop(counted.send(())),
                    Err(why) => error!(%why, "could not record a change to the home directory"),
                }
                return None;
            }
            Task::Forget(members) => {
                if let Err(why) = self.incarnation_store.forget(&members) {
                    error!(%why,
                        "could not delete the records of removed members. Before the next start, \
                         run the same `cosigner member` command again while this cosigner is \
                         stopped");
                }
                return None;
            }
            Task::Store(signed_incarnation) => self.store(&signed_incarnation).or_else(|why| {
                error!(%why, member = %signed_incarnation.member(),
                    "could not record another cosigner's new incarnation, so this cosigner will \
                     not answer its state recovery");
                Ok(Input::IncarnationNotStored(signed_incarnation.member()))
            }),
            Task::Begin { number } => self.begin(number).map(Input::IncarnationBegun),
            Task::Adopt { incarnations, unconfigured_chains } => {
                self.merge(&incarnations, unconfigured_chains).map(|()| Input::Adopted)
            }
            Task::Prove => self.prove().map(|()| Input::Proven),
        };
        Some(done.unwrap_or_else(|why| {
            error!(%why, "could not store the result of the state recovery");
            Input::AdoptionFailed
        }))
    }

    /// Stores another member's incarnation: on disk first, then in the boot record, then it may be
    /// answered (I8).
    fn store(&mut self, signed_incarnation: &SignedIncarnation) -> Result<Input, KeepError> {
        self.incarnation_store.record(std::slice::from_ref(signed_incarnation))?;
        let noted = self.boot_record.note(self.incarnation_store.seq());
        noted.map_err(|why| format!("cannot write the boot record: {why}"))?;
        Ok(Input::IncarnationStored {
            member: signed_incarnation.member(),
            incarnation: signed_incarnation.incarnation(),
        })
    }

    /// One more write of these records, on disk and in the boot record (I8): neither of them knows shares and member lists.
    fn count(&mut self) -> Result<(), KeepError> {
        self.incarnation_store.record(&[])?;
        self.boot_record.note_idle()?;
        Ok(self.boot_record.note(self.incarnation_store.seq())?)
    }

    /// Begins above an incarnation that this disk did not know: nobody may vouch for it any more (I8).
    fn begin(&mut self, number: u64) -> Result<SignedIncarnation, KeepError> {
        let incarnation = next_incarnation(number)?;
        self.incarnation_store.refute()?;
        self.incarnation_store.begin(incarnation)?;
        sign_incarnation(&self.setup.identity, self.setup.me, incarnation)
    }

    fn merge(
        &mut self,
        incarnations: &[SignedIncarnation],
        unconfigured_chains: Vec<(ChainId, KeyId, Transition)>,
    ) -> Result<(), KeepError> {
        for (chain, key, learnt) in unconfigured_chains {
            self.watermarks.store_learnt(&chain, &key, &learnt)?;
        }
        Ok(self.incarnation_store.record(incarnations)?)
    }

    /// Writes a new tag to the disk, then the boot record of every file there.
    fn prove(&mut self) -> Result<(), KeepError> {
        let tag = Tag::draw()
            .map_err(|why| format!("cannot get random numbers from the operating system: {why}"))?;
        self.incarnation_store.prove(&tag)?;
        self.boot_record.begin(&tag, self.incarnation_store.seq())
    }
}

/// Signs an incarnation of this member, so that the other members can verify it.
pub(super) fn sign_incarnation(
    identity: &Identity,
    me: MemberId,
    incarnation: Incarnation,
) -> Result<SignedIncarnation, KeepError> {
    SignedIncarnation::begin(identity, me, incarnation)
        .map_err(|why| format!("cannot sign with this cosigner's certificate key: {why}").into())
}
