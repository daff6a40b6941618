//! A PKCS#11 module, shared by all keys in its tokens.
//!
//! A module has one state for the whole process, and `C_Initialize` may run only once. Some
//! modules, such as SoftHSM2, look for tokens only then, so they notice a returned token only after
//! `C_Finalize` and `C_Initialize`. That invalidates every session, and new sessions may get the
//! same numbers. Therefore a session is used and closed only in the run of the module in which it
//! was opened, its [`Epoch`].

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, TryLockError};
use std::time::{Duration, Instant};

use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use sha2::{Digest as _, Sha256};

use super::fault::fault;
use crate::backend::KeyFault;

/// Least time between two restarts of a module while other keys use it.
const RESET_INTERVAL: Duration = Duration::from_secs(60);

/// The modules of a process, each loaded once.
#[derive(Clone, Default)]
pub(in crate::backend) struct Modules(BTreeMap<PathBuf, Arc<Module>>);

pub(in crate::backend) struct Module {
    path: PathBuf,
    library: RwLock<Library>,
    /// The PINs that tokens of this module have refused. Locked during a login, so that two keys do
    /// not try the same wrong PIN at once.
    refused: Mutex<Refused>,
    reset_interval: Duration,
}

/// One run of a module, from `C_Initialize` to `C_Finalize`. Its clones count the connections.
pub(super) type Epoch = Arc<()>;

/// A connection belongs to an earlier run of the module, so it was not used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the PKCS#11 module was reinitialized for another key")]
pub(super) struct Stale;

#[derive(Default)]
struct Library {
    /// The library stays loaded, because some libraries crash when they are unloaded.
    context: Option<Pkcs11>,
    run: Option<Run>,
    /// When it was last restarted.
    reset: Option<Instant>,
}

struct Run {
    context: Pkcs11,
    epoch: Epoch,
    /// False if something else in this process initialised the module.
    ours: bool,
}

impl Modules {
    /// Returns the module at this path. It is loaded when a key first needs it.
    pub(in crate::backend) fn get(&mut self, path: &Path) -> Arc<Module> {
        let new = || Arc::new(Module::new(path, RESET_INTERVAL));
        Arc::clone(self.0.entry(path.to_owned()).or_insert_with(new))
    }
}

impl Module {
    pub(super) fn new(path: &Path, reset_interval: Duration) -> Self {
        let (library, refused) = (RwLock::default(), Mutex::default());
        Self { path: path.to_owned(), library, refused, reset_interval }
    }

    /// Runs `attempt`. If the token or key is not found, restarts the module and tries once more,
    /// unless that would disturb other keys.
    /// Fails with [`KeyFault`] of the last attempt.
    pub(super) fn attempt<T>(
        &self,
        attempt: impl Fn(&Pkcs11) -> Result<T, KeyFault>,
    ) -> Result<(T, Epoch), KeyFault> {
        let attempt_now = || {
            let epoch = self.started()?;
            let made = self.within(&epoch, &attempt);
            let made = made.unwrap_or_else(|stale| Err(KeyFault::Unreachable(stale.to_string())));
            Ok::<_, KeyFault>((made, epoch))
        };
        let (mut made, mut epoch) = attempt_now()?;
        if made.as_ref().is_err_and(may_be_out_of_date) && self.reset(&epoch)? {
            (made, epoch) = attempt_now()?;
        }
        made.map(|made| (made, epoch))
    }

    /// Calls the module, if this run has not ended. The run cannot end during the call.
    pub(super) fn within<T>(
        &self,
        epoch: &Epoch,
        act: impl FnOnce(&Pkcs11) -> T,
    ) -> Result<T, Stale> {
        let library = self.library.read().unwrap_or_else(PoisonError::into_inner);
        match &library.run {
            Some(run) if Arc::ptr_eq(&run.epoch, epoch) => Ok(act(&run.context)),
            _ => Err(Stale),
        }
    }

    pub(super) fn refused(&self) -> MutexGuard<'_, Refused> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current run. Starts the module if there is none.
    fn started(&self) -> Result<Epoch, KeyFault> {
        let library = self.library.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = &library.run {
            return Ok(Arc::clone(&run.epoch));
        }
        drop(library);
        let mut library = self.library.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = &library.run {
            return Ok(Arc::clone(&run.epoch));
        }
        let context = match &library.context {
            Some(context) => context,
            None => library.context.insert(self.load()?),
        };
        let run = Run::start(context.clone())?;
        let epoch = Arc::clone(&run.epoch);
        library.run = Some(run);
        Ok(epoch)
    }

    fn load(&self) -> Result<Pkcs11, KeyFault> {
        Pkcs11::new(&self.path).map_err(|error| match error {
            Error::Pkcs11(..) => fault(error),
            other => KeyFault::NotFound(format!(
                "the PKCS#11 module {} cannot be loaded: {other}",
                self.path.display()
            )),
        })
    }

    /// Ends the run `seen` of the module, if it has not ended yet. Returns false if it must not be
    /// ended now.
    pub(super) fn reset(&self, seen: &Epoch) -> Result<bool, KeyFault> {
        // Do not wait for the lock: a hanging call of another key would block this one without
        // limit, and the module must not be finalised during that call.
        let mut library = match self.library.try_write() {
            Ok(library) => library,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return Ok(false),
        };
        let Some(run) = &library.run else { return Ok(true) };
        if !Arc::ptr_eq(&run.epoch, seen) {
            return Ok(true);
        }
        // One reference belongs to the run and one is `seen`. The others are working connections.
        let others = Arc::strong_count(&run.epoch) > 2;
        let lately = library.reset.is_some_and(|reset| reset.elapsed() < self.reset_interval);
        let context = run.context.clone();
        if is_not_initialized(&context.get_library_info()) {
            // Something else in this process has finalised the module.
            library.run = None;
            return Ok(true);
        }
        if !run.ours || (others && lately) {
            return Ok(false);
        }
        library.run = None;
        library.reset = Some(Instant::now());
        tracing::debug!(module = %self.path.display(), "PKCS#11 module reinitialized");
        context.finalize().map(|()| true).map_err(fault)
    }
}

impl Run {
    fn start(context: Pkcs11) -> Result<Self, KeyFault> {
        let ours = match context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
            Ok(()) => true,
            Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => false,
            Err(error) => return Err(fault(error)),
        };
        Ok(Self { context, epoch: Epoch::default(), ours })
    }
}

impl Drop for Module {
    fn drop(&mut self) {
        let library = self.library.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = library.run.take().filter(|run| run.ours) {
            // An error can no longer be handled here.
            let _ = run.context.finalize();
        }
    }
}

const fn is_not_initialized<T>(said: &Result<T, Error>) -> bool {
    matches!(said, Err(Error::Pkcs11(RvError::CryptokiNotInitialized, _)))
}

/// Whether a restart of the module may help: some modules look for tokens only when they start.
const fn may_be_out_of_date(fault: &KeyFault) -> bool {
    matches!(fault, KeyFault::Unreachable(_) | KeyFault::NotFound(_) | KeyFault::Other(_))
}

/// The PINs that each token has refused, so that none is tried twice.
/// Only hashes with a random key are kept, in memory.
#[derive(Default)]
pub(super) struct Refused {
    key: RandomState,
    hashes: BTreeSet<u64>,
}

impl Refused {
    pub(super) fn contains(&self, serial: &str, pin: &str) -> bool {
        self.hashes.contains(&self.hash(serial, pin))
    }

    pub(super) fn insert(&mut self, serial: &str, pin: &str) {
        self.hashes.insert(self.hash(serial, pin));
    }

    /// The keyed hash never sees the PIN itself, because its state is not wiped as that of SHA-256 is.
    fn hash(&self, serial: &str, pin: &str) -> u64 {
        let digest = Sha256::new().chain_update(serial).chain_update([0xff]).chain_update(pin);
        self.key.hash_one(digest.finalize().as_slice())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_a_refused_pin_for_its_token_only() {
        let mut refused = Refused::default();
        refused.insert("serial", "1234");
        assert!(refused.contains("serial", "1234"));
        assert!(!refused.contains("serial", "1235"));
        assert!(!refused.contains("other", "1234"));
        assert!(!refused.contains("serial1", "234"));
        let other = Refused::default().hash("serial", "1234");
        assert!(!refused.hashes.contains(&other), "the key is drawn anew");
    }
}
