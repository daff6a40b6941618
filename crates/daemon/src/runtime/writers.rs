//! Writes watermark files, with one thread for each, so that the signing engine never blocks on the
//! disk.
//!
//! The thread sends the engine a receipt after each durable write, and no share is released without
//! one (I3). A queued write cannot be cancelled, whatever happens to its request. But a later
//! record may replace it.
//!
//! Each writer also counts its writes in its own slot of the
//! [boot record](cosigner_core::watermark::BootRecord), so that the next start can detect a
//! rolled-back disk.

use std::io;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cosigner_core::types::ChainId;
use cosigner_core::watermark::{BootRecordSlot, Record, Transition};
use cosigner_engine::log::error;
use cosigner_engine::signing::Input;
use cosigner_home::rollback::WritableWatermark;
use tokio::sync::mpsc::UnboundedSender;

use crate::runtime::event::EngineEvent;

/// The thread that runs a [`WriteQueue`].
pub(crate) struct Writer {
    pub(crate) handle: WriterHandle,
    thread: JoinHandle<()>,
}

/// Writes the records of one chain, in order. Of several queued records, only the newest is
/// written, because its receipt covers the others. A slow disk therefore does not fall behind.
pub struct WriteQueue {
    chain: ChainId,
    file: WritableWatermark,
    jobs: mpsc::Receiver<Job>,
    lookahead: Option<Job>,
}

/// Adds jobs to a [`WriteQueue`].
#[derive(Clone)]
pub struct WriterHandle(mpsc::Sender<Job>);

enum Job {
    Write(Transition),
    /// The disk is known to be current: from now on every write also goes to the boot record (I8).
    AttachSlot(BootRecordSlot),
}

impl Writer {
    /// Starts the thread for a file. Receipts go to `events`. `observe` is called with each write
    /// and its duration after the receipt is sent, so no signature waits for it.
    pub(crate) fn start(
        chain: ChainId,
        file: WritableWatermark,
        events: UnboundedSender<EngineEvent>,
        observe: impl Fn(&Record, Duration) + Send + 'static,
    ) -> io::Result<Self> {
        // Linux limits thread names to 15 bytes.
        let name = format!("watermark-{chain}").chars().take(15).collect();
        let (handle, mut queue) = WriteQueue::new(chain, file);

        let thread = std::thread::Builder::new().name(name).spawn(move || {
            while let Some(job) = next_job(&queue.jobs, &mut queue.lookahead) {
                let started = Instant::now();
                let (input, next) = queue.execute(job);
                let duration = started.elapsed();

                let Some(input) = input else { continue };
                if events.send(EngineEvent::Input(input)).is_err() {
                    return;
                }
                if let Some(next) = next {
                    observe(next.record(), duration);
                }
            }
        })?;

        Ok(Self { handle, thread })
    }

    /// Waits until all queued jobs are done.
    pub(crate) fn finish(self) {
        drop(self.handle);
        if self.thread.join().is_err() {
            error!("a watermark thread has panicked");
        }
    }
}

impl WriteQueue {
    pub fn new(chain: ChainId, file: WritableWatermark) -> (WriterHandle, Self) {
        let (sender, jobs) = mpsc::channel();
        (WriterHandle(sender), Self { chain, file, jobs, lookahead: None })
    }

    pub fn has_job(&mut self) -> bool {
        self.lookahead = self.lookahead.take().or_else(|| self.jobs.try_recv().ok());
        self.lookahead.is_some()
    }

    /// Waits for a job, and runs it. Returns the input that reports its result, if there is one.
    pub fn run_job(&mut self) -> Option<Input> {
        let job = next_job(&self.jobs, &mut self.lookahead)?;
        self.execute(job).0
    }

    /// Runs a job. Returns the input that reports its result, and the transition if it was a write.
    fn execute(&mut self, job: Job) -> (Option<Input>, Option<Transition>) {
        let (written, next) = match job {
            Job::Write(next) => (self.file.commit(&next).map(Some), Some(next)),
            Job::AttachSlot(slot) => (self.file.prove(slot).map(|()| None), None),
        };

        let chain = self.chain.clone();
        let input = match written {
            Ok(receipt) => receipt.map(|receipt| Input::Written { chain, receipt }),
            Err(error) => {
                error!(%chain, why = %error, "the watermark was not written");
                Some(Input::WriteFailed { chain })
            }
        };
        (input, next)
    }
}

impl WriterHandle {
    /// Queues a record. Returns `false` if the writer has exited.
    pub fn write(&self, transition: Transition) -> bool {
        self.0.send(Job::Write(transition)).is_ok()
    }

    /// Passes the boot record's slot to the writer.
    pub fn attach_boot_record_slot(self, slot: BootRecordSlot) {
        // A writer that has exited writes nothing more.
        let _ = self.0.send(Job::AttachSlot(slot));
    }
}

/// Waits for the next job, skipping records that a later one replaces. A job that was dequeued only
/// to check this stays in `lookahead` for the next call. Returns `None` once all senders are gone.
fn next_job(queue: &mpsc::Receiver<Job>, lookahead: &mut Option<Job>) -> Option<Job> {
    let mut job = lookahead.take().or_else(|| queue.recv().ok())?;
    while matches!(&job, Job::Write(next) if next.may_be_skipped())
        && let Ok(later) = queue.try_recv()
    {
        if !matches!(later, Job::Write(_)) {
            *lookahead = Some(later);
            break;
        }
        job = later;
    }
    Some(job)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use cosigner_core::types::{Height, Hrs, Round, Step, UnixMillis};
    use cosigner_core::watermark::{self, BootRecord, Mark, Tag, transition};

    use super::*;

    #[test]
    fn a_record_that_lifts_a_ceiling_is_never_skipped() {
        let own = Record::never_signed(UnixMillis(1));
        let (jobs, queue) = mpsc::channel();
        for event in [watermark::KeyEvent::SetCeiling(None), watermark::KeyEvent::HandOver] {
            jobs.send(Job::Write(transition(Some(&own), event, UnixMillis(1)).unwrap())).unwrap();
        }
        drop(jobs);

        let mut lookahead = None;
        assert_eq!(std::iter::from_fn(|| next_job(&queue, &mut lookahead)).count(), 2);
    }

    #[test]
    fn queued_watermark_writes_are_coalesced_to_the_newest() {
        let run = tempfile::tempdir_in("/dev/shm").unwrap();
        let boot_record = BootRecord::open(run.path(), &[7; 32]).unwrap();
        let disk = [("watermark".to_owned(), 1)].into();
        let (_lock, mut slots) = boot_record.begin(&Tag([1; 16]), &disk).unwrap();

        let hrs = |height| Hrs {
            height: Height::new(height).unwrap(),
            round: Round::new(0).unwrap(),
            step: Step::Prevote,
        };
        let write = |height| {
            let own = Record::never_signed(UnixMillis(1));
            let mark = Mark::bytes_unknown(hrs(height));
            let event = watermark::KeyEvent::Import(Some(&mark));
            Job::Write(transition(Some(&own), event, UnixMillis(1)).unwrap())
        };

        let attach_slot = Job::AttachSlot(slots.remove("watermark").unwrap());
        let (jobs, queue) = mpsc::channel();
        for job in [write(1), write(2), write(3), attach_slot, write(4), write(5)] {
            jobs.send(job).unwrap();
        }
        drop(jobs);

        let mut lookahead = None;
        let mut done = Vec::new();
        while let Some(job) = next_job(&queue, &mut lookahead) {
            done.push(match job {
                Job::Write(next) => next.record().hrs(),
                Job::AttachSlot(_) => None,
            });
        }

        assert_eq!(done, [Some(hrs(3)), None, Some(hrs(5))]);
    }
}
