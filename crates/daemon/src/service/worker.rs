//! The worker thread of one service key. It opens the key, signs requests and checks its health.
//!
//! A backend that is unreachable at startup may later turn out to hold a consensus key. So the
//! worker compares every key that it opens with the pinned public key and with the keys of all
//! chains, and signs only after both checks have passed. A rejected key is never retried.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use cosigner_engine::log::{error, info, warn};
use cosigner_engine::signing::{KeyFault, Signatures};
use cosigner_home::backend::{Permit, ServiceKey, WholeKey};
use cosigner_home::load::{KeySetup, ServiceKeyInfo};

use super::directory::{Directory, Entry, Failure, Job, KeyProblem};

/// How often an idle key is checked.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often a failing key is checked, so that its recovery is noticed soon.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Requests beyond this limit are refused immediately.
const MAX_QUEUED_REQUESTS: usize = 32;

pub struct Worker {
    entry: Arc<Entry>,
    jobs: Receiver<Job>,
    state: KeyState,
    setup: KeySetup,
}

enum KeyState {
    /// The backend has not been reached yet.
    Unopened { retry_at: Instant },
    /// The key is in use. The receipt proves that no chain uses it.
    Ready { key: Box<dyn WholeKey>, receipt: Box<ServiceKey> },
    /// The backend holds the wrong key, a consensus key or an unusable key. It is never used.
    Refused(KeyProblem),
}

impl Worker {
    /// Adds a key to the directory and returns its worker, which the caller runs on a thread.
    pub fn new(facts: ServiceKeyInfo, setup: KeySetup, directory: &mut Directory) -> Self {
        let (sender, jobs) = sync_channel(MAX_QUEUED_REQUESTS);
        let entry = Arc::new(Entry::new(facts, sender));
        directory.add(Arc::clone(&entry));
        let mut worker =
            Self { entry, jobs, state: KeyState::Unopened { retry_at: Instant::now() }, setup };

        if let Some(key) = worker.setup.key.take() {
            // If the key is rejected, `accept` logs that and records it in the worker's state.
            let _ = worker.accept(key);
        } else if let Some(pinned) = &worker.setup.pinned
            && ServiceKey::new(pinned.clone(), &worker.setup.chains).is_ok()
        {
            worker.entry.set_public_key(pinned);
        }

        worker
    }

    /// Handles requests and health checks until the service stops. This blocks.
    pub fn run(mut self) {
        let mut wait = Duration::ZERO;
        loop {
            let is_healthy = match self.jobs.recv_timeout(wait) {
                Ok(job) => self.serve(job),
                Err(RecvTimeoutError::Timeout) => self.check_health(),
                Err(RecvTimeoutError::Disconnected) => return,
            };
            wait = if is_healthy { HEALTH_CHECK_INTERVAL } else { RETRY_INTERVAL };
        }
    }

    /// Signs one request, unless the caller is no longer waiting. Returns `false` if the key has
    /// failed.
    fn serve(&mut self, job: Job) -> bool {
        let Job { payload, deadline, reply } = job;
        if reply.is_closed() || deadline <= Instant::now() {
            return true;
        }

        let result = self.sign(payload);
        let problem = match &result {
            Err(Failure::Key(problem)) => Some(problem.clone()),
            Err(Failure::TooLong { .. } | Failure::Payload(_)) | Ok(_) => None,
        };
        let is_healthy = self.record_problem(problem);

        // The caller may have disconnected.
        let _ = reply.send(result);
        is_healthy
    }

    fn sign(&mut self, payload: Vec<u8>) -> Result<Vec<u8>, Failure> {
        let backend = self.entry.facts.backend;
        let (key, receipt) = self.ensure_open().map_err(Failure::Key)?;
        let message =
            receipt.message(payload).map_err(|error| Failure::Payload(error.to_string()))?;

        let to_failure = |fault: KeyFault| match fault {
            KeyFault::TooLong { limit, .. } => Failure::TooLong { limit },
            fault => Failure::Key(KeyProblem::from_fault(backend, &fault)),
        };
        let signature =
            key.sign(Permit::Service(&message)).and_then(Signatures::single).map_err(to_failure)?;

        // Do not trust the backend. Release only a valid signature over this payload.
        if !message.accepts(&signature) {
            return Err(to_failure(KeyFault::BadSignature));
        }
        Ok(signature.as_bytes().to_vec())
    }

    fn check_health(&mut self) -> bool {
        let backend = self.entry.facts.backend;
        let problem = match self.ensure_open() {
            Ok((key, _)) => key.health().err().map(|fault| KeyProblem::from_fault(backend, &fault)),
            Err(problem) => Some(problem),
        };
        self.record_problem(problem)
    }

    /// Returns the key and its receipt. Opens the key now if that failed before.
    fn ensure_open(&mut self) -> Result<(&mut dyn WholeKey, &ServiceKey), KeyProblem> {
        if let KeyState::Unopened { retry_at } = self.state {
            if Instant::now() < retry_at {
                return Err(self.entry.problem().unwrap_or_else(KeyProblem::not_reached_yet));
            }
            let opened = (self.setup.open)();
            self.state = KeyState::Unopened { retry_at: Instant::now() + RETRY_INTERVAL };
            self.accept(opened.map_err(|error| KeyProblem::from_open_error(&error))?)?;
        }

        match &mut self.state {
            KeyState::Ready { key, receipt } => Ok((key.as_mut(), receipt)),
            KeyState::Refused(problem) => Err(problem.clone()),
            KeyState::Unopened { .. } => Err(KeyProblem::not_reached_yet()),
        }
    }

    /// Compares a key with the pinned one and with the keys of all chains, before its first use.
    fn accept(&mut self, key: Box<dyn WholeKey>) -> Result<(), KeyProblem> {
        let KeySetup { pinned, chains, .. } = &self.setup;
        let found = key.public_key().clone();
        let problem = match (pinned, ServiceKey::new(found.clone(), chains)) {
            (Some(expected), _) if *expected != found => {
                let fault = KeyFault::WrongKey { expected: expected.clone(), found };
                KeyProblem::from_fault(self.entry.facts.backend, &fault)
            }
            (_, Ok(receipt)) => {
                self.entry.set_public_key(receipt.public_key());
                self.state = KeyState::Ready { key, receipt: Box::new(receipt) };
                return Ok(());
            }
            (_, Err(error)) => KeyProblem::from_rejection(&error),
        };

        let id = self.entry.facts.id.as_str();
        error!(
            key = id,
            why = problem.text,
            "a service key was rejected and will not be used for signing"
        );
        self.state = KeyState::Refused(problem.clone());
        Err(problem)
    }

    /// Records the state of the key, and logs each change once. Returns whether it is healthy.
    fn record_problem(&self, problem: Option<KeyProblem>) -> bool {
        let is_healthy = problem.is_none();
        let cause = |problem: &Option<KeyProblem>| problem.as_ref().map(|problem| problem.cause);
        let previous = self.entry.set_problem(problem.clone());

        let id = self.entry.facts.id.as_str();
        match problem {
            Some(current) if cause(&previous) != Some(current.cause) => {
                warn!(
                    key = id,
                    cause = current.cause,
                    why = current.text,
                    "a service key cannot be used"
                );
            }
            None if previous.is_some() => info!(key = id, "a service key can be used again"),
            _ => {}
        }
        is_healthy
    }
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::{Algorithm, ChainId, Signature};
    use cosigner_home::backend::ToSign;
    use cosigner_home::config::Callers;
    use ed25519_dalek::{Signer as _, SigningKey};
    use tokio::sync::oneshot;

    use cosigner_core::types::PublicKey;
    use cosigner_home::backend::{ConsensusKeys, OpenError};
    use cosigner_home::load::OpenKeyFn;

    use super::*;

    /// A key that claims the public key `claimed`, but signs with `secret`.
    struct FakeKey {
        claimed: PublicKey,
        secret: SigningKey,
    }

    impl WholeKey for FakeKey {
        fn public_key(&self) -> &PublicKey {
            &self.claimed
        }

        fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
            let [Some(ToSign::Message(bytes)), None, None] = permit.messages(&self.claimed)? else {
                return Err(KeyFault::BadSignature);
            };
            let signature = Signature::new(Algorithm::Ed25519, self.secret.sign(bytes).to_bytes());
            Ok(Signatures { vote: Some(signature), ..Signatures::default() })
        }

        fn health(&mut self) -> Result<(), KeyFault> {
            Ok(())
        }
    }

    fn public(seed: u8) -> PublicKey {
        PublicKey::ed25519(SigningKey::from_bytes(&[seed; 32]).verifying_key().to_bytes())
    }

    fn key(claimed: u8, secret: u8) -> Box<dyn WholeKey> {
        Box::new(FakeKey {
            claimed: public(claimed),
            secret: SigningKey::from_bytes(&[secret; 32]),
        })
    }

    /// Creates a worker for a home directory whose chain uses the key with seed 1.
    fn worker(
        initial_key: Option<Box<dyn WholeKey>>,
        pinned: Option<u8>,
        open: OpenKeyFn,
    ) -> Worker {
        let chain = ChainId::new("test-chain-1").unwrap();
        let chains = Arc::new(ConsensusKeys::new([(&chain, &public(1))]));
        let opened = KeySetup { key: initial_key, pinned: pinned.map(public), open, chains };
        let algorithm = Algorithm::Ed25519;
        let facts = ServiceKeyInfo {
            id: "k".to_owned(),
            algorithm,
            backend: "file",
            callers: Callers::Any,
        };
        Worker::new(facts, opened, &mut Directory::default())
    }

    fn always_unreachable() -> OpenKeyFn {
        Box::new(|| {
            let fault = KeyFault::Unreachable("away".to_owned());
            Err(OpenError::Fault { backend: "file", fault })
        })
    }

    /// Serves one request. Returns the reply, or `None` if the worker dropped the request.
    fn request_signature(
        worker: &mut Worker,
        deadline: Instant,
    ) -> Option<Result<Vec<u8>, Failure>> {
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
            Some(Err(Failure::Key(problem))) => assert_eq!(problem.cause, cause),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn worker_never_returns_an_invalid_signature() {
        let mut right = worker(Some(key(2, 2)), None, always_unreachable());
        assert!(
            matches!(request_signature(&mut right, soon()), Some(Ok(bytes)) if bytes.len() == 64)
        );
        let mut wrong = worker(Some(key(2, 3)), None, always_unreachable());
        assert_failed(request_signature(&mut wrong, soon()), "bad_signature");
    }

    #[test]
    fn opened_key_is_checked_against_consensus_keys_and_the_expected_key() {
        let opens_later = |seed| -> OpenKeyFn { Box::new(move || Ok(key(seed, seed))) };
        for (initial_key, open) in [(Some(key(1, 1)), always_unreachable()), (None, opens_later(1))]
        {
            let mut chains = worker(initial_key, None, open);
            assert_failed(request_signature(&mut chains, soon()), "consensus_key");
            assert_eq!(chains.entry.public_key(), None);
        }

        let mut other = worker(None, Some(2), opens_later(3));
        assert_failed(request_signature(&mut other, soon()), "wrong_key");
        assert!(matches!(
            request_signature(&mut worker(None, Some(3), opens_later(3)), soon()),
            Some(Ok(_))
        ));
    }

    #[test]
    fn expired_or_abandoned_request_is_not_signed() {
        let mut worker = worker(Some(key(2, 2)), None, always_unreachable());
        assert_eq!(request_signature(&mut worker, Instant::now()), None);
        let (reply, gone) = oneshot::channel();
        drop(gone);
        assert!(worker.serve(Job { payload: Vec::new(), deadline: soon(), reply }));
    }

    #[test]
    fn requests_beyond_the_queue_limit_are_refused_immediately() {
        let worker = worker(Some(key(2, 2)), None, always_unreachable());
        let job = || {
            let (reply, _) = oneshot::channel();
            Job { payload: Vec::new(), deadline: soon(), reply }
        };
        let queued = (0..100).filter(|_| worker.entry.queue(job()).is_ok()).count();
        assert_eq!(queued, MAX_QUEUED_REQUESTS);
    }
}
