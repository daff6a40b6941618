//! The thread of one key. It opens the key, checks that no chain uses it, signs, and checks its
//! health.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use tracing::{error, info, warn};

use super::directory::{Directory, Entry, Failure, Job, KeyFacts, Trouble};
use crate::backend::{
    ConsensusKeys, KeyFault, OpenError, Permit, ServiceKey, Signatures, WholeKey,
};
use crate::types::PublicKey;

/// How often an idle key is checked.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// How often a failing key is checked, so that its recovery is noticed soon.
const RECHECK_FAILED: Duration = Duration::from_millis(500);
/// Most requests that may wait for a key. Further ones are refused at once.
const MOST_WAITING: usize = 32;

/// Opens the key's backend. This blocks, and may be repeated.
pub type Open = Box<dyn FnMut() -> Result<Box<dyn WholeKey>, OpenError> + Send>;

/// A key as the start found it.
pub struct Opened {
    /// The key, if its backend could be reached.
    pub key: Option<Box<dyn WholeKey>>,
    pub pinned: Option<PublicKey>,
    pub open: Open,
    /// The keys of all chains of this home.
    pub chains: Arc<ConsensusKeys>,
}

pub struct Worker {
    entry: Arc<Entry>,
    jobs: Receiver<Job>,
    held: Held,
    opened: Opened,
}

enum Held {
    /// The backend has not been reached yet. Try again from this time on.
    Unopened { retry_at: Instant },
    /// The key is in use. The receipt proves that no chain uses it.
    Key { key: Box<dyn WholeKey>, receipt: Box<ServiceKey> },
    /// The backend has the wrong key, or a chain's. It is never used.
    Refused(Trouble),
}

impl Worker {
    /// Adds a key to the directory, and returns the work of its thread.
    pub fn new(facts: KeyFacts, opened: Opened, directory: &mut Directory) -> Self {
        let (sender, jobs) = sync_channel(MOST_WAITING);
        let entry = Arc::new(Entry::new(facts, sender));
        directory.add(Arc::clone(&entry));
        let mut worker =
            Self { entry, jobs, held: Held::Unopened { retry_at: Instant::now() }, opened };
        if let Some(key) = worker.opened.key.take() {
            // The entry shows the result.
            let _ = worker.accept(key);
        } else if let Some(pinned) = &worker.opened.pinned
            && ServiceKey::new(pinned.clone(), &worker.opened.chains).is_ok()
        {
            worker.entry.learned(pinned);
        }
        worker
    }

    /// Works until the service has stopped. This blocks.
    pub fn run(mut self) {
        let mut wait = Duration::ZERO;
        loop {
            let is_healthy = match self.jobs.recv_timeout(wait) {
                Ok(job) => self.serve(job),
                Err(RecvTimeoutError::Timeout) => self.check_health(),
                Err(RecvTimeoutError::Disconnected) => return,
            };
            wait = if is_healthy { CHECK_EVERY } else { RECHECK_FAILED };
        }
    }

    /// Signs one request. Returns `false` if the key has failed.
    fn serve(&mut self, job: Job) -> bool {
        let Job { payload, deadline, reply } = job;
        if reply.is_closed() || deadline <= Instant::now() {
            return true;
        }
        let result = self.sign(payload);
        let trouble = match &result {
            Err(Failure::Key(trouble)) => Some(trouble.clone()),
            Err(Failure::TooLong { .. } | Failure::Payload(_)) | Ok(_) => None,
        };
        let is_healthy = self.record_trouble(trouble);
        // The caller may have left.
        let _ = reply.send(result);
        is_healthy
    }

    fn sign(&mut self, payload: Vec<u8>) -> Result<Vec<u8>, Failure> {
        let backend = self.entry.facts.backend;
        let (key, receipt) = self.ready().map_err(Failure::Key)?;
        let message =
            receipt.message(payload).map_err(|refused| Failure::Payload(refused.to_string()))?;
        let failed = |fault: KeyFault| match fault {
            KeyFault::TooLong { limit, .. } => Failure::TooLong { limit },
            fault => Failure::Key(Trouble::of(backend, &fault)),
        };
        let signature =
            key.sign(Permit::Service(&message)).and_then(Signatures::single).map_err(failed)?;
        // Whatever the backend returned, only a valid signature of these bytes may leave.
        if !message.accepts(&signature) {
            return Err(failed(KeyFault::BadSignature));
        }
        Ok(signature.as_bytes().to_vec())
    }

    fn check_health(&mut self) -> bool {
        let backend = self.entry.facts.backend;
        let trouble = match self.ready() {
            Ok((key, _)) => key.health().err().map(|fault| Trouble::of(backend, &fault)),
            Err(trouble) => Some(trouble),
        };
        self.record_trouble(trouble)
    }

    /// Returns the key and its receipt. Opens the key now if that failed before.
    fn ready(&mut self) -> Result<(&mut dyn WholeKey, &ServiceKey), Trouble> {
        if let Held::Unopened { retry_at } = self.held {
            if Instant::now() < retry_at {
                return Err(self.entry.trouble().unwrap_or_else(Trouble::unknown));
            }
            let opened = (self.opened.open)();
            self.held = Held::Unopened { retry_at: Instant::now() + RECHECK_FAILED };
            self.accept(opened.map_err(|error| Trouble::of_open(&error))?)?;
        }
        match &mut self.held {
            Held::Key { key, receipt } => Ok((key.as_mut(), receipt)),
            Held::Refused(trouble) => Err(trouble.clone()),
            Held::Unopened { .. } => Err(Trouble::unknown()),
        }
    }

    /// Compares a key with the pinned one and with the keys of all chains, before its first use.
    fn accept(&mut self, key: Box<dyn WholeKey>) -> Result<(), Trouble> {
        let Opened { pinned, chains, .. } = &self.opened;
        let found = key.public_key().clone();
        let refused = match (pinned, ServiceKey::new(found.clone(), chains)) {
            (Some(expected), _) if *expected != found => {
                let fault = KeyFault::WrongKey { expected: expected.clone(), found };
                Trouble::of(self.entry.facts.backend, &fault)
            }
            (_, Ok(receipt)) => {
                self.entry.learned(receipt.public_key());
                self.held = Held::Key { key, receipt: Box::new(receipt) };
                return Ok(());
            }
            (_, Err(why)) => Trouble::of_receipt(&why),
        };
        let id = self.entry.facts.id.as_str();
        error!(
            key = id,
            why = refused.text,
            "a service key was rejected and will not be used for signing"
        );
        self.held = Held::Refused(refused.clone());
        Err(refused)
    }

    /// Records the state of the key, and logs each change once. Returns whether it is healthy.
    fn record_trouble(&self, trouble: Option<Trouble>) -> bool {
        let is_healthy = trouble.is_none();
        let cause = |trouble: &Option<Trouble>| trouble.as_ref().map(|trouble| trouble.cause);
        let before = self.entry.set_trouble(trouble.clone());
        let id = self.entry.facts.id.as_str();
        match trouble {
            Some(now) if cause(&before) != Some(now.cause) => {
                warn!(key = id, cause = now.cause, why = now.text, "a service key cannot be used");
            }
            None if before.is_some() => info!(key = id, "a service key can be used again"),
            _ => {}
        }
        is_healthy
    }
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer as _, SigningKey};

    use tokio::sync::oneshot;

    use super::*;
    use crate::backend::ToSign;
    use crate::service::Callers;
    use crate::types::{Algorithm, ChainId, Signature};

    /// A key that says it is `named`, and signs with what it has.
    struct Key {
        named: PublicKey,
        secret: SigningKey,
    }

    impl WholeKey for Key {
        fn public_key(&self) -> &PublicKey {
            &self.named
        }

        fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
            let [Some(ToSign::Message(bytes)), None, None] = permit.messages(&self.named)? else {
                return Err(KeyFault::BadSignature);
            };
            let made = Signature::new(Algorithm::Ed25519, self.secret.sign(bytes).to_bytes());
            Ok(Signatures { vote: Some(made), ..Signatures::default() })
        }

        fn health(&mut self) -> Result<(), KeyFault> {
            Ok(())
        }
    }

    fn public(seed: u8) -> PublicKey {
        PublicKey::ed25519(SigningKey::from_bytes(&[seed; 32]).verifying_key().to_bytes())
    }

    fn key(named: u8, secret: u8) -> Box<dyn WholeKey> {
        Box::new(Key { named: public(named), secret: SigningKey::from_bytes(&[secret; 32]) })
    }

    /// The worker of a key, in a home whose chain has the key of seed 1.
    fn worker(now: Option<Box<dyn WholeKey>>, pinned: Option<u8>, open: Open) -> Worker {
        let chain = ChainId::new("test-chain-1").unwrap();
        let chains = Arc::new(ConsensusKeys::new([(&chain, &public(1))]));
        let opened = Opened { key: now, pinned: pinned.map(public), open, chains };
        let algorithm = Algorithm::Ed25519;
        let facts =
            KeyFacts { id: "k".to_owned(), algorithm, backend: "file", callers: Callers::Any };
        Worker::new(facts, opened, &mut Directory::default())
    }

    fn never() -> Open {
        Box::new(|| {
            let fault = KeyFault::Unreachable("away".to_owned());
            Err(OpenError::Fault { backend: "file", fault })
        })
    }

    /// What a request gets, or that nobody answered it.
    fn ask(worker: &mut Worker, deadline: Instant) -> Option<Result<Vec<u8>, Failure>> {
        let (reply, mut answer) = oneshot::channel();
        worker.serve(Job { payload: b"bytes".to_vec(), deadline, reply });
        answer.try_recv().ok()
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(5)
    }

    #[track_caller]
    fn assert_failed(answer: Option<Result<Vec<u8>, Failure>>, cause: &str) {
        match answer {
            Some(Err(Failure::Key(trouble))) => assert_eq!(trouble.cause, cause),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_signature_that_does_not_verify_stays_here() {
        let mut right = worker(Some(key(2, 2)), None, never());
        assert!(matches!(ask(&mut right, soon()), Some(Ok(bytes)) if bytes.len() == 64));
        let mut wrong = worker(Some(key(2, 3)), None, never());
        assert_failed(ask(&mut wrong, soon()), "bad_signature");
    }

    #[test]
    fn a_key_is_compared_with_chains_and_pin_whenever_it_is_reached() {
        let later = |named| -> Open { Box::new(move || Ok(key(named, named))) };
        for (now, open) in [(Some(key(1, 1)), never()), (None, later(1))] {
            let mut chains = worker(now, None, open);
            assert_failed(ask(&mut chains, soon()), "consensus_key");
            assert_eq!(chains.entry.public_key(), None);
        }
        let mut other = worker(None, Some(2), later(3));
        assert_failed(ask(&mut other, soon()), "wrong_key");
        assert!(matches!(ask(&mut worker(None, Some(3), later(3)), soon()), Some(Ok(_))));
    }

    #[test]
    fn what_nobody_waits_for_any_more_is_not_signed() {
        let mut worker = worker(Some(key(2, 2)), None, never());
        assert_eq!(ask(&mut worker, Instant::now()), None);
        let (reply, gone) = oneshot::channel();
        drop(gone);
        assert!(worker.serve(Job { payload: Vec::new(), deadline: soon(), reply }));
    }

    #[test]
    fn more_requests_than_may_wait_are_refused_at_once() {
        let worker = worker(Some(key(2, 2)), None, never());
        let job = || {
            let (reply, _) = oneshot::channel();
            Job { payload: Vec::new(), deadline: soon(), reply }
        };
        let queued = (0..100).filter(|_| worker.entry.queue(job()).is_ok()).count();
        assert_eq!(queued, MOST_WAITING);
    }
}
