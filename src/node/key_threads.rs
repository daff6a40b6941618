//! One thread for each whole key, because its calls block and cannot be cancelled.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tracing::warn;

use super::event::Event;
use crate::backend::{Approved, KeyFault, Permit, Signatures, WholeKey};
use crate::privval::RawAllowed;
use crate::signing::Input;
use crate::types::ChainId;

/// How often an idle key is checked.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// How often a failing key is checked, so that its recovery is noticed soon.
const RECHECK_FAILED: Duration = Duration::from_millis(500);

/// A first check that takes longer than this is reported. The key may hang while its thread opens
/// it, before any signature was requested.
const FIRST_CHECK: Duration = Duration::from_secs(1);

/// Longer messages are signed on the key's thread: hashing them would block the signing engine.
const SHORT_BYTES: usize = 4096;

/// How long a node that stops waits for a call in progress.
const FINISHING: Duration = Duration::from_millis(500);

/// A request to a key. Each holds the receipt that permits it (I7).
enum Job {
    Approved(Approved),
    Raw(RawAllowed),
}

/// Uses the whole key of one chain, one call at a time.
pub(super) struct KeyThread {
    jobs: mpsc::Sender<Job>,
    /// Disconnected when the thread ends.
    ended: mpsc::Receiver<()>,
    at_once: Option<Box<dyn WholeKey>>,
}

impl KeyThread {
    /// Starts the thread of a key. The result of each call goes to `events`.
    pub(super) fn start(
        chain: ChainId,
        key: Box<dyn WholeKey>,
        events: UnboundedSender<Event>,
    ) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let at_once = key.at_once();
        let (checked, first_check) = mpsc::channel();
        watch_first_check(chain.clone(), first_check, events.clone())?;
        let ended = spawn_watched(format!("key-{chain}"), move || {
            serve(&chain, key, &queue, &events, checked);
        })?;
        Ok(Self { jobs, ended, at_once })
    }

    /// Signs at once if the key is in memory and the message short. Otherwise returns `None`, and
    /// the key's thread reports the result.
    pub(super) fn use_key(&mut self, approved: Approved) -> Option<Result<Signatures, KeyFault>> {
        if let Some(key) = self.at_once.as_mut().filter(|_| approved.longest() <= SHORT_BYTES) {
            return Some(key.sign(Permit::Approved(approved)));
        }
        self.jobs.send(Job::Approved(approved)).err().map(|_| Err(no_thread()))
    }

    /// Hands raw bytes to the key's thread. Returns `false` if the thread has ended.
    pub(super) fn sign_raw(&self, allowed: RawAllowed) -> bool {
        self.jobs.send(Job::Raw(allowed)).is_ok()
    }

    /// Ends the thread, which closes the key. Does not wait for a call that hangs: its signature
    /// could no longer be delivered.
    pub(super) fn finish(self, chain: &ChainId) {
        drop(self.jobs);
        if self.ended.recv_timeout(FINISHING) == Err(RecvTimeoutError::Timeout) {
            warn!(%chain, "the key's backend did not answer in time; stopping without it");
        }
    }
}

/// The key's thread has panicked: only a restart of this process helps.
pub(super) fn no_thread() -> KeyFault {
    KeyFault::Other("its thread has ended: restart this cosigner".to_owned())
}

/// Starts a thread. The receiver is disconnected when the thread ends.
pub(super) fn spawn_watched(
    name: String,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<mpsc::Receiver<()>> {
    let (running, ended) = mpsc::channel();
    std::thread::Builder::new().name(name.chars().take(15).collect()).spawn(move || {
        work();
        drop(running);
    })?;
    Ok(ended)
}

/// Reports that a key does not answer if the first call of its thread takes too long. A later
/// result of the thread replaces this report.
fn watch_first_check(
    chain: ChainId,
    first_check: mpsc::Receiver<()>,
    events: UnboundedSender<Event>,
) -> io::Result<()> {
    std::thread::Builder::new().name("first-look".to_owned()).spawn(move || {
        if first_check.recv_timeout(FIRST_CHECK) == Err(RecvTimeoutError::Timeout) {
            let health = Err(KeyFault::NoAnswer { waited: FIRST_CHECK });
            // The engine may have ended.
            let _ = events.send(Event::Input(Input::KeyHealth { chain, health }));
        }
    })?;
    Ok(())
}

fn serve(
    chain: &ChainId,
    mut key: Box<dyn WholeKey>,
    queue: &mpsc::Receiver<Job>,
    events: &UnboundedSender<Event>,
    first_check: mpsc::Sender<()>,
) {
    let mut wait = Duration::ZERO;
    // Dropped after the first call, which ends the wait for it.
    let mut first_check = Some(first_check);
    loop {
        let (failed, input) = match queue.recv_timeout(wait) {
            Ok(Job::Raw(allowed)) => {
                let result = key.sign(Permit::Raw(allowed)).and_then(Signatures::single);
                (result.is_err(), Input::KeyUsedRaw { chain: chain.clone(), result })
            }
            Ok(Job::Approved(approved)) => {
                let result = key.sign(Permit::Approved(approved));
                (result.is_err(), Input::KeyUsed { chain: chain.clone(), result })
            }
            Err(RecvTimeoutError::Timeout) => {
                let health = key.health();
                (health.is_err(), Input::KeyHealth { chain: chain.clone(), health })
            }
            Err(RecvTimeoutError::Disconnected) => return,
        };
        first_check.take();
        wait = if failed { RECHECK_FAILED } else { CHECK_EVERY };
        if events.send(Event::Input(input)).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::types::PublicKey;

    /// A key whose first look takes this long.
    struct Slow(Duration, PublicKey);

    impl WholeKey for Slow {
        fn public_key(&self) -> &PublicKey {
            &self.1
        }

        fn sign(&mut self, _: Permit<'_>) -> Result<Signatures, KeyFault> {
            Err(KeyFault::Other("nothing is signed here".to_owned()))
        }

        fn health(&mut self) -> Result<(), KeyFault> {
            std::thread::sleep(std::mem::take(&mut self.0));
            Ok(())
        }
    }

    /// What is first said of a key whose first look takes this long, and how soon.
    fn first_said(look: Duration) -> (Result<(), KeyFault>, Duration) {
        let (events, mut said) = unbounded_channel();
        let key = Box::new(Slow(look, PublicKey::ed25519([7; 32])));
        let begun = Instant::now();
        let chain = ChainId::new("test-chain-1").unwrap();
        let _thread = KeyThread::start(chain, key, events).unwrap();
        let Some(Event::Input(Input::KeyHealth { health, .. })) = said.blocking_recv() else {
            panic!("something else")
        };
        (health, begun.elapsed())
    }

    #[test]
    fn a_key_that_hangs_at_its_first_look_is_said_to_give_no_answer() {
        assert_eq!(first_said(Duration::ZERO).0, Ok(()));
        let (said, after) = first_said(Duration::from_secs(20));
        assert_eq!(said.unwrap_err().word(), "no_answer");
        assert!(after >= FIRST_CHECK && after < Duration::from_secs(10), "{after:?}");
    }
}
