//! The keys of the service, for its calls and for `/status`.

use std::collections::BTreeMap;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::sync::oneshot;

use super::callers::Callers;
use crate::backend::{KeyFault, NotForService, OpenError};
use crate::types::{Algorithm, CertificatePin, PublicKey};

#[derive(Clone, Debug)]
pub struct KeyFacts {
    pub id: String,
    pub algorithm: Algorithm,
    /// Its backend, as named in `cosigner.toml`.
    pub backend: &'static str,
    pub callers: Callers,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub cause: &'static str,
    /// The explanation for the log and `/status`. Callers receive only the word.
    pub text: String,
}

impl Trouble {
    pub(super) fn of(backend: &str, fault: &KeyFault) -> Self {
        Self { cause: fault.word(), text: format!("the key's backend {backend} {fault}") }
    }

    pub(super) fn of_open(error: &OpenError) -> Self {
        let cause = match error {
            OpenError::Fault { fault, .. } => fault.word(),
            _ => "failed",
        };
        Self { cause, text: error.to_string() }
    }

    pub(super) fn of_receipt(why: &NotForService) -> Self {
        let cause = match why {
            NotForService::Consensus { .. } => "consensus_key",
            NotForService::Algorithm(_) | NotForService::Unfit(_) => "unfit",
        };
        Self { cause, text: format!("the key {why}") }
    }

    pub(super) fn unknown() -> Self {
        Self { cause: "unreachable", text: "the key's backend has not been reached yet".to_owned() }
    }
}

/// The state of a key for `/status`.
#[derive(Clone, Debug)]
pub struct KeyStatus {
    pub facts: KeyFacts,
    pub public_key: Option<PublicKey>,
    /// Signatures since the start.
    pub signed: u64,
    /// Permitted requests that failed.
    pub failed: u64,
    pub trouble: Option<Trouble>,
}

/// All keys of the service, by id.
#[derive(Debug, Default)]
pub struct Directory {
    keys: BTreeMap<String, Arc<Entry>>,
}

/// One key, shared between its thread and the calls.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) facts: KeyFacts,
    state: Mutex<State>,
    /// `None` once the service has stopped.
    jobs: Mutex<Option<SyncSender<Job>>>,
}

#[derive(Clone, Debug, Default)]
struct State {
    /// Set only when it is known that no chain uses the key, so that a chain's key is never shown.
    public_key: Option<PublicKey>,
    trouble: Option<Trouble>,
    signed: u64,
    failed: u64,
}

/// Why a request was not handed to a key's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NotQueued {
    /// Too many requests are waiting.
    Full,
    Stopped,
}

/// Why a caller cannot use a key, without revealing the keys of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NotFound {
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
    ) -> Result<&Arc<Entry>, NotFound> {
        let may = |entry: &&Arc<Entry>| entry.facts.callers.include(caller);
        if let Some(found) = self.keys.get(id).filter(may) {
            return Ok(found);
        }
        match self.keys.values().all(|entry| may(&entry)) {
            true => Err(NotFound::NoSuchKey),
            false => Err(NotFound::NotForCaller),
        }
    }

    /// The keys that the caller may use, sorted by id.
    pub(super) fn of(&self, caller: Option<CertificatePin>) -> impl Iterator<Item = &Arc<Entry>> {
        self.keys.values().filter(move |entry| entry.facts.callers.include(caller))
    }

    /// The state of all keys, sorted by id.
    pub fn statuses(&self) -> Vec<KeyStatus> {
        self.keys.values().map(|entry| entry.status()).collect()
    }

    /// Ends the threads of all keys after their waiting requests.
    pub fn close(&self) {
        for entry in self.keys.values() {
            *locked(&entry.jobs) = None;
        }
    }
}

impl Entry {
    pub(super) fn new(facts: KeyFacts, jobs: SyncSender<Job>) -> Self {
        Self { facts, state: Mutex::default(), jobs: Mutex::new(Some(jobs)) }
    }

    pub(super) fn public_key(&self) -> Option<PublicKey> {
        locked(&self.state).public_key.clone()
    }

    pub(super) fn trouble(&self) -> Option<Trouble> {
        locked(&self.state).trouble.clone()
    }

    pub(super) fn learned(&self, public_key: &PublicKey) {
        locked(&self.state).public_key = Some(public_key.clone());
    }

    /// Sets the reason why the key cannot be used, and returns the previous one.
    pub(super) fn set_trouble(&self, trouble: Option<Trouble>) -> Option<Trouble> {
        std::mem::replace(&mut locked(&self.state).trouble, trouble)
    }

    pub(super) fn count(&self, signed: bool) {
        let mut state = locked(&self.state);
        let State { signed: yes, failed: no, .. } = &mut *state;
        let count = if signed { yes } else { no };
        *count = count.saturating_add(1);
    }

    /// Hands a request to the key's thread, without waiting.
    pub(super) fn queue(&self, job: Job) -> Result<(), NotQueued> {
        let jobs = locked(&self.jobs);
        let jobs = jobs.as_ref().ok_or(NotQueued::Stopped)?;
        jobs.try_send(job).map_err(|refused| match refused {
            TrySendError::Full(_) => NotQueued::Full,
            TrySendError::Disconnected(_) => NotQueued::Stopped,
        })
    }

    fn status(&self) -> KeyStatus {
        let State { public_key, trouble, signed, failed } = locked(&self.state).clone();
        KeyStatus { facts: self.facts.clone(), public_key, signed, failed, trouble }
    }
}

/// Every statement leaves valid data behind these locks, so a poisoned one can be used.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A request to a key's thread, and the reasons for its failure.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) payload: Vec<u8>,
    /// The caller stops waiting at this time.
    pub(super) deadline: Instant,
    pub(super) reply: oneshot::Sender<Result<Vec<u8>, Failure>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The key cannot be used, because of its backend or because a chain uses it.
    Key(Trouble),
    /// The payload is longer than this key can sign.
    TooLong {
        limit: usize,
    },
    Payload(String),
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    fn directory(keys: &[(&str, Callers)]) -> Directory {
        let mut directory = Directory::default();
        for (id, callers) in keys {
            let (id, callers) = ((*id).to_owned(), callers.clone());
            let facts = KeyFacts { id, algorithm: Algorithm::Ed25519, backend: "file", callers };
            directory.add(Arc::new(Entry::new(facts, sync_channel(1).0)));
        }
        directory
    }

    fn pin(byte: u8) -> CertificatePin {
        CertificatePin([byte; 32])
    }

    #[test]
    fn a_caller_that_may_not_use_all_keys_is_not_told_which_there_are() {
        let one = |byte| Callers::Pinned([pin(byte)].into());
        let keys = directory(&[("a", one(1)), ("b", one(2)), ("c", Callers::Any)]);
        assert!(keys.find(Some(pin(1)), "a").is_ok());
        assert!(keys.find(None, "c").is_ok());
        for (caller, id) in [(Some(pin(1)), "b"), (Some(pin(1)), "x"), (None, "a"), (None, "x")] {
            assert_eq!(keys.find(caller, id).err(), Some(NotFound::NotForCaller), "{id}");
        }
        let ids = |caller| keys.of(caller).map(|it| it.facts.id.as_str()).collect::<Vec<_>>();
        assert_eq!((ids(Some(pin(2))), ids(None)), (vec!["b", "c"], vec!["c"]));
        let keys = directory(&[("a", Callers::Any)]);
        assert_eq!(keys.find(None, "x").err(), Some(NotFound::NoSuchKey));
    }
}
