//! One thread for each watermark file.
//!
//! A write that was handed over cannot be cancelled, whatever happens to its request. But a later record
//! may take its place.

use std::io;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tracing::error;

use super::event::Event;
use crate::rollback::WritableWatermark;
use crate::signing::Input;
use crate::types::{ChainId, Hrs};
use crate::watermark::{BootRecordSlot, Transition};

/// Writes the records of one chain, in order. Of those that wait only the newest is written, because its
/// receipt covers the others. So a slow disk does not fall behind.
pub(super) struct Writer {
    jobs: mpsc::Sender<Job>,
    thread: JoinHandle<()>,
}

/// A second handle to a writer, for the boot record.
pub(super) struct WriterHandle(mpsc::Sender<Job>);

enum Job {
    Write(Transition),
    /// The disk is known to be current: from now on every write also goes to the boot record (I8).
    Prove(BootRecordSlot),
    /// Reply when all earlier jobs are done.
    Flush(oneshot::Sender<()>),
}

impl Writer {
    /// Starts the thread of a file. Receipts go to `events`. `observe` is told of each write and how long it took, after its
    /// receipt was sent: no signature waits for it.
    pub(super) fn start(
        chain: ChainId,
        mut file: WritableWatermark,
        events: UnboundedSender<Event>,
        observe: impl Fn(Option<Hrs>, Duration) + Send + 'static,
    ) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let name = format!("watermark-{chain}").chars().take(15).collect();
        let thread = std::thread::Builder::new().name(name).spawn(move || {
            let mut taken = None;
            while let Some(job) = next(&queue, &mut taken) {
                let chain = chain.clone();
                let began = Instant::now();
                let (written, hrs) = match job {
                    Job::Write(next) => (file.commit(&next).map(Some), next.record().hrs()),
                    Job::Prove(slot) => (file.prove(slot).map(|()| None), None),
                    Job::Flush(done) => {
                        // The caller may have stopped waiting.
                        let _ = done.send(());
                        continue;
                    }
                };
                let ended = Instant::now();
                let input = match written {
                    Ok(None) => continue,
                    Ok(Some(receipt)) => Input::Written { chain, receipt },
                    Err(why) => {
                        error!(%chain, %why, "the watermark was not written");
                        Input::WriteFailed { chain }
                    }
                };
                if events.send(Event::Input(input)).is_err() {
                    return;
                }
                observe(hrs, ended.saturating_duration_since(began));
            }
        })?;
        Ok(Self { jobs, thread })
    }

    /// Hands a record over. `false` if the thread is gone.
    pub(super) fn write(&self, transition: Transition) -> bool {
        self.jobs.send(Job::Write(transition)).is_ok()
    }

    /// Replies when every record that was handed over is written, or has failed.
    pub(super) fn flush(&self, done: oneshot::Sender<()>) {
        // If the thread is gone, the caller sees that `done` was dropped.
        let _ = self.jobs.send(Job::Flush(done));
    }

    pub(super) fn handle(&self) -> WriterHandle {
        WriterHandle(self.jobs.clone())
    }

    /// Waits for everything that was handed over.
    pub(super) fn finish(self) {
        drop(self.jobs);
        if self.thread.join().is_err() {
            error!("a watermark thread has panicked");
        }
    }
}

impl WriterHandle {
    /// Hands the boot record's slot over.
    pub(super) fn prove(self, slot: BootRecordSlot) {
        // A writer that has ended writes nothing more.
        let _ = self.0.send(Job::Prove(slot));
    }
}

/// Waits for the next job, and leaves out records that a later one replaces. What was taken out of
/// the queue to see that stays in `taken` for the next call. `None` once all senders are gone.
fn next(queue: &mpsc::Receiver<Job>, taken: &mut Option<Job>) -> Option<Job> {
    let mut job = taken.take().or_else(|| queue.recv().ok())?;
    while matches!(&job, Job::Write(next) if next.may_be_skipped())
        && let Ok(later) = queue.try_recv()
    {
        if !matches!(later, Job::Write(_)) {
            *taken = Some(later);
            break;
        }
        job = later;
    }
    Some(job)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::types::{Height, Round, Step, UnixMillis};
    use crate::watermark::{self, BootRecord, Mark, Record, Tag, transition};

    #[test]
    fn a_record_that_lifts_a_ceiling_is_never_skipped() {
        let own = Record::never_signed(UnixMillis(1));
        let (jobs, queue) = mpsc::channel();
        for event in [watermark::Event::SetCeiling(None), watermark::Event::HandOver] {
            jobs.send(Job::Write(transition(Some(&own), event, UnixMillis(1)).unwrap())).unwrap();
        }
        drop(jobs);

        let mut taken = None;
        assert_eq!(std::iter::from_fn(|| next(&queue, &mut taken)).count(), 2);
    }

    #[test]
    fn of_the_records_that_wait_only_the_newest_is_written() {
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
            let (own, mark) =
                (Record::never_signed(UnixMillis(1)), Mark::bytes_unknown(hrs(height)));
            let event = watermark::Event::Import(Some(&mark));
            Job::Write(transition(Some(&own), event, UnixMillis(1)).unwrap())
        };
        let prove = Job::Prove(slots.remove("watermark").unwrap());
        let (jobs, queue) = mpsc::channel();
        for job in [write(1), write(2), write(3), prove, write(4), write(5)] {
            jobs.send(job).unwrap();
        }
        drop(jobs);
        let mut taken = None;
        let mut done = Vec::new();
        while let Some(job) = next(&queue, &mut taken) {
            done.push(match job {
                Job::Write(next) => next.record().hrs(),
                Job::Prove(_) | Job::Flush(_) => None,
            });
        }
        assert_eq!(done, [Some(hrs(3)), None, Some(hrs(5))]);
    }
}
