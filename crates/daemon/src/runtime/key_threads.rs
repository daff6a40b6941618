//! One thread for each whole key (an unsplit key in a file, a token or a KMS), because its calls
//! block and cannot be cancelled.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use cosigner_core::approvals::Approved;
use cosigner_core::privval::RawAllowed;
use cosigner_core::types::ChainId;
use cosigner_engine::log::warn;
use cosigner_engine::signing::{Input, KeyFault, Signatures};
use cosigner_home::backend::{Permit, WholeKey};
use tokio::sync::mpsc::UnboundedSender;

use crate::runtime::event::EngineEvent;

/// How often an idle key is checked.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often a failing key is checked, so that its recovery is noticed soon.
const FAILED_KEY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A first check that takes longer than this is reported. The key may hang while its thread opens
/// it, before any signature was requested.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Longer messages are signed on the key's thread: hashing them would block the signing engine.
const MAX_INLINE_BYTES: usize = 4096;

/// How long a stopping cosigner waits for a call in progress.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// Linux truncates longer thread names.
const MAX_THREAD_NAME_LEN: usize = 15;

/// A request to a key. Each holds the proof that its bytes may be signed.
enum Job {
    Approved(Approved),
    Raw(RawAllowed),
}

/// Uses the whole key of one chain, one call at a time.
pub(crate) struct KeyThread {
    jobs: mpsc::Sender<Job>,
    /// Disconnected when the thread ends.
    ended: mpsc::Receiver<()>,
    /// A second handle to a key that is in memory, for signing on the engine's thread.
    inline_key: Option<Box<dyn WholeKey>>,
}

impl KeyThread {
    /// Starts the thread of a key. The result of each call goes to `events`.
    pub(crate) fn start(
        chain: ChainId,
        key: Box<dyn WholeKey>,
        events: UnboundedSender<EngineEvent>,
    ) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let inline_key = key.inline_handle();

        let (checked, first_check) = mpsc::channel();
        watch_first_check(chain.clone(), first_check, events.clone())?;
        let ended = spawn_watched(format!("key-{chain}"), move || {
            serve(&chain, key, &queue, &events, checked);
        })?;
        Ok(Self { jobs, ended, inline_key })
    }

    /// Signs immediately if the key is in memory and the message is short. Otherwise returns
    /// `None`, and the key's thread reports the result.
    pub(crate) fn use_key(&mut self, approved: Approved) -> Option<Result<Signatures, KeyFault>> {
        if let Some(key) = self.inline_key.as_mut()
            && approved.max_message_len() <= MAX_INLINE_BYTES
        {
            return Some(key.sign(Permit::Approved(approved)));
        }
        self.jobs.send(Job::Approved(approved)).err().map(|_| Err(thread_exited_fault()))
    }

    /// Queues raw bytes for the key's thread. Returns `false` if the thread has exited.
    pub(crate) fn sign_raw(&self, allowed: RawAllowed) -> bool {
        self.jobs.send(Job::Raw(allowed)).is_ok()
    }

    /// Ends the thread, which closes the key. Does not wait for a call that hangs: its signature
    /// could no longer be delivered.
    pub(crate) fn finish(self, chain: &ChainId) {
        drop(self.jobs);
        if self.ended.recv_timeout(SHUTDOWN_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            warn!(%chain, "the key's backend did not answer in time; stopping without it");
        }
    }
}

/// The fault of a key whose thread has panicked. Only a restart of the process fixes it.
pub(crate) fn thread_exited_fault() -> KeyFault {
    KeyFault::Other("its thread has ended: restart this cosigner".to_owned())
}

/// Starts a thread. The receiver is disconnected when the thread ends.
pub(crate) fn spawn_watched(
    name: String,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<mpsc::Receiver<()>> {
    let (running, ended) = mpsc::channel();
    std::thread::Builder::new().name(name.chars().take(MAX_THREAD_NAME_LEN).collect()).spawn(
        move || {
            work();
            drop(running);
        },
    )?;
    Ok(ended)
}

/// Reports that a key does not answer if the first call of its thread takes too long. A later
/// result of the thread replaces this report.
fn watch_first_check(
    chain: ChainId,
    first_check: mpsc::Receiver<()>,
    events: UnboundedSender<EngineEvent>,
) -> io::Result<()> {
    std::thread::Builder::new().name("key-timeout".to_owned()).spawn(move || {
        if first_check.recv_timeout(FIRST_CHECK_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            let health = Err(KeyFault::NoAnswer { waited: FIRST_CHECK_TIMEOUT });
            // The engine may have stopped.
            let _ = events.send(EngineEvent::Input(Input::KeyHealth { chain, health }));
        }
    })?;
    Ok(())
}

fn serve(
    chain: &ChainId,
    mut key: Box<dyn WholeKey>,
    queue: &mpsc::Receiver<Job>,
    events: &UnboundedSender<EngineEvent>,
    first_check: mpsc::Sender<()>,
) {
    let mut wait = Duration::ZERO;
    // Dropped after the first call, which releases `watch_first_check`.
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
        wait = if failed { FAILED_KEY_CHECK_INTERVAL } else { HEALTH_CHECK_INTERVAL };
        if events.send(EngineEvent::Input(input)).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use cosigner_core::types::PublicKey;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    /// A key whose first health check takes the given time.
    struct SlowKey(Duration, PublicKey);

    impl WholeKey for SlowKey {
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

    /// Returns the first health report for a key whose first check takes `delay`, and how long the
    /// report took to arrive.
    fn first_report(delay: Duration) -> (Result<(), KeyFault>, Duration) {
        let (events, mut received) = unbounded_channel();
        let key = Box::new(SlowKey(delay, PublicKey::ed25519([7; 32])));
        let started = Instant::now();
        let chain = ChainId::new("test-chain-1").unwrap();
        let _thread = KeyThread::start(chain, key, events).unwrap();

        let Some(EngineEvent::Input(Input::KeyHealth { health, .. })) = received.blocking_recv()
        else {
            panic!("expected a key health report")
        };
        (health, started.elapsed())
    }

    #[test]
    fn key_that_hangs_on_its_first_check_reports_no_answer() {
        assert_eq!(first_report(Duration::ZERO).0, Ok(()));
        let (health, elapsed) = first_report(Duration::from_secs(20));
        assert_eq!(health.unwrap_err().reason_code(), "no_answer");
        assert!(elapsed >= FIRST_CHECK_TIMEOUT && elapsed < Duration::from_secs(10), "{elapsed:?}");
    }
}
