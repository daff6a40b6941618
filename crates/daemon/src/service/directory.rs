//! The directory of service keys, which the gRPC calls, the workers and `/status` share.

use std::collections::BTreeMap;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use cosigner_core::types::{CertificatePin, PublicKey};
use cosigner_engine::signing::KeyFault;
use cosigner_home::backend::{OpenError, ServiceKeyError};
use cosigner_home::load::ServiceKeyInfo;
use tokio::sync::oneshot;

/// Why a key cannot be used at the moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyProblem {
    /// The reason code.
    pub cause: &'static str,
    /// The explanation for the log and `/status`. Callers receive only the reason code.
    pub text: String,
}

impl KeyProblem {
    pub(super) fn from_fault(backend: &str, fault: &KeyFault) -> Self {
        Self { cause: fault.reason_code(), text: format!("the key's backend {backend} {fault}") }
    }

    pub(super) fn from_open_error(error: &OpenError) -> Self {
        let cause = match error {
            OpenError::Fault { fault, .. } => fault.reason_code(),
            _ => "failed",
        };
        Self { cause, text: error.to_string() }
    }

    pub(super) fn from_rejection(error: &ServiceKeyError) -> Self {
        let cause = match error {
            ServiceKeyError::Consensus { .. } => "consensus_key",
            ServiceKeyError::Algorithm(_) | ServiceKeyError::InvalidKey(_) => "unfit",
        };
        Self { cause, text: format!("the key {error}") }
    }

    pub(super) fn not_reached_yet() -> Self {
        Self { cause: "unreachable", text: "the key's backend has not been reached yet".to_owned() }
    }
}

/// The state of a key for `/status`.
#[derive(Clone, Debug)]
pub struct KeyStatus {
    pub facts: ServiceKeyInfo,
    pub public_key: Option<PublicKey>,
    /// The number of signatures since startup.
    pub signed: u64,
    /// The number of permitted requests that failed.
    pub failed: u64,
    pub problem: Option<KeyProblem>,
}

/// All keys of the service, by id.
#[derive(Debug, Default)]
pub struct Directory {
    keys: BTreeMap<String, Arc<Entry>>,
}

/// One key, shared between its thread and the calls.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) facts: ServiceKeyInfo,
    state: Mutex<State>,
    /// `None` once the service has stopped.
    jobs: Mutex<Option<SyncSender<Job>>>,
}

#[derive(Clone, Debug, Default)]
struct State {
    /// Set only when it is known that no chain uses the key, so that a chain's key is never shown.
    public_key: Option<PublicKey>,
    problem: Option<KeyProblem>,
    signed: u64,
    failed: u64,
}

/// Why a request was not handed to a key's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueError {
    /// Too many requests are waiting.
    Full,
    Stopped,
}

/// Why a caller cannot use a key, without revealing the keys of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LookupError {
    /// No such key exists. This caller may use all keys, so it may know that.
    NoSuchKey,
    /// No such key exists, or it belongs to other callers.
    NotForCaller,
}

impl Directory {
    /// Adds a key. It replaces an earlier one with the same id.
    pub(super) fn add(&mut self, entry: Arc<Entry>) {
        self.keys.insert(entry.facts.id.clone(), entry);
    }

    /// Finds a key by its id, if the caller may use it. A caller that may not use all keys does not
    /// learn which ids exist.
    pub(super) fn find(
        &self,
        caller: Option<CertificatePin>,
        id: &str,
    ) -> Result<&Arc<Entry>, LookupError> {
        let is_allowed = |entry: &&Arc<Entry>| entry.facts.callers.allows(caller);
        if let Some(found) = self.keys.get(id).filter(is_allowed) {
            return Ok(found);
        }

        if self.keys.values().all(|entry| is_allowed(&entry)) {
            Err(LookupError::NoSuchKey)
        } else {
            Err(LookupError::NotForCaller)
        }
    }

    /// The keys that the caller may use, sorted by id.
    pub(super) fn keys_for(
        &self,
        caller: Option<CertificatePin>,
    ) -> impl Iterator<Item = &Arc<Entry>> {
        self.keys.values().filter(move |entry| entry.facts.callers.allows(caller))
    }

    /// The state of all keys, sorted by id.
    pub fn statuses(&self) -> Vec<KeyStatus> {
        self.keys.values().map(|entry| entry.status()).collect()
    }

    /// Stops the worker threads once they have handled their queued requests.
    pub fn close(&self) {
        for entry in self.keys.values() {
            *locked(&entry.jobs) = None;
        }
    }
}

impl Entry {
    pub(super) fn new(facts: ServiceKeyInfo, jobs: SyncSender<Job>) -> Self {
        Self { facts, state: Mutex::default(), jobs: Mutex::new(Some(jobs)) }
    }

    pub(super) fn public_key(&self) -> Option<PublicKey> {
        locked(&self.state).public_key.clone()
    }

    pub(super) fn problem(&self) -> Option<KeyProblem> {
        locked(&self.state).problem.clone()
    }

    pub(super) fn set_public_key(&self, public_key: &PublicKey) {
        locked(&self.state).public_key = Some(public_key.clone());
    }

    /// Sets the reason why the key cannot be used, and returns the previous one.
    pub(super) fn set_problem(&self, problem: Option<KeyProblem>) -> Option<KeyProblem> {
        std::mem::replace(&mut locked(&self.state).problem, problem)
    }

    pub(super) fn count_request(&self, signed: bool) {
        let mut state = locked(&self.state);
        let count = if signed { &mut state.signed } else { &mut state.failed };
        *count = count.saturating_add(1);
    }

    /// Hands a request to the key's thread, without waiting.
    pub(super) fn queue(&self, job: Job) -> Result<(), QueueError> {
        let jobs = locked(&self.jobs);
        let jobs = jobs.as_ref().ok_or(QueueError::Stopped)?;
        jobs.try_send(job).map_err(|error| match error {
            TrySendError::Full(_) => QueueError::Full,
            TrySendError::Disconnected(_) => QueueError::Stopped,
        })
    }

    fn status(&self) -> KeyStatus {
        let State { public_key, problem, signed, failed } = locked(&self.state).clone();
        KeyStatus { facts: self.facts.clone(), public_key, signed, failed, problem }
    }
}

/// Ignores poisoning, because every statement leaves the data behind these locks valid.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A signing request for a key's worker thread.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) payload: Vec<u8>,
    /// The caller stops waiting at this time.
    pub(super) deadline: Instant,
    pub(super) reply: oneshot::Sender<Result<Vec<u8>, Failure>>,
}

/// Why a [`Job`] produced no signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The key cannot be used, because of its backend or because a chain uses it.
    Key(KeyProblem),
    /// The payload is longer than this key can sign.
    TooLong {
        limit: usize,
    },
    Payload(String),
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use cosigner_core::types::Algorithm;
    use cosigner_home::config::Callers;

    use super::*;

    fn directory(keys: &[(&str, Callers)]) -> Directory {
        let mut directory = Directory::default();
        for (id, callers) in keys {
            let id = (*id).to_owned();
            let callers = callers.clone();
            let facts =
                ServiceKeyInfo { id, algorithm: Algorithm::Ed25519, backend: "file", callers };
            directory.add(Arc::new(Entry::new(facts, sync_channel(1).0)));
        }
        directory
    }

    fn pin(byte: u8) -> CertificatePin {
        CertificatePin([byte; 32])
    }

    #[test]
    fn restricted_caller_cannot_discover_other_keys() {
        let one = |byte| Callers::Pinned([pin(byte)].into());
        let keys = directory(&[("a", one(1)), ("b", one(2)), ("c", Callers::Any)]);
        assert!(keys.find(Some(pin(1)), "a").is_ok());
        assert!(keys.find(None, "c").is_ok());
        for (caller, id) in [(Some(pin(1)), "b"), (Some(pin(1)), "x"), (None, "a"), (None, "x")] {
            assert_eq!(keys.find(caller, id).err(), Some(LookupError::NotForCaller), "{id}");
        }
        let ids =
            |caller| keys.keys_for(caller).map(|entry| entry.facts.id.as_str()).collect::<Vec<_>>();
        assert_eq!((ids(Some(pin(2))), ids(None)), (vec!["b", "c"], vec!["c"]));

        let keys = directory(&[("a", Callers::Any)]);
        assert_eq!(keys.find(None, "x").err(), Some(LookupError::NoSuchKey));
    }
}
