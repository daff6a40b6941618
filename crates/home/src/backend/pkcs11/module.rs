//! A PKCS#11 module, shared by all keys in its tokens.
//!
//! A module has one state for the whole process, and can be initialized only once at a time. Some
//! modules, such as SoftHSM2, scan for tokens only in `C_Initialize`. They notice a reconnected
//! token only after a restart: `C_Finalize`, then `C_Initialize`. A restart invalidates every
//! session, and new sessions may reuse the old handles. So a session is used and closed only in the
//! run of the module that opened it, which its [`Epoch`] identifies.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, TryLockError};
use std::time::{Duration, Instant};

use cosigner_engine::signing::KeyFault;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use sha2::{Digest as _, Sha256};

use super::fault::fault;

/// The minimum time between two restarts of a module while other keys are using it.
const MIN_RESET_INTERVAL: Duration = Duration::from_secs(60);

/// The modules of a process, each loaded once.
#[derive(Clone, Default)]
pub(in crate::backend) struct Modules(BTreeMap<PathBuf, Arc<Module>>);

pub(in crate::backend) struct Module {
    path: PathBuf,
    library: RwLock<Library>,
    /// The PINs that tokens of this module have refused. Locked during a login, so that two keys do
    /// not try the same wrong PIN at once.
    refused: Mutex<RefusedPins>,
    reset_interval: Duration,
}

/// Identifies one run of a module, from `C_Initialize` to `C_Finalize`. Every connection holds a
/// clone, so the reference count shows whether the run is in use.
pub(super) type Epoch = Arc<()>;

/// The call was not made, because the connection belongs to an earlier run of the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the PKCS#11 module was reinitialized for another key")]
pub(super) struct StaleConnection;

#[derive(Default)]
struct Library {
    /// The library stays loaded, because some libraries crash when they are unloaded.
    context: Option<Pkcs11>,
    run: Option<Run>,
    /// When the module was last restarted.
    last_reset: Option<Instant>,
}

struct Run {
    context: Pkcs11,
    epoch: Epoch,
    /// False if something else in this process initialised the module.
    is_owned: bool,
}

impl Modules {
    /// Returns the module at this path. It is loaded when a key first needs it.
    pub(in crate::backend) fn get(&mut self, path: &Path) -> Arc<Module> {
        let new = || Arc::new(Module::new(path, MIN_RESET_INTERVAL));
        Arc::clone(self.0.entry(path.to_owned()).or_insert_with(new))
    }
}

impl Module {
    pub(super) fn new(path: &Path, reset_interval: Duration) -> Self {
        Self {
            path: path.to_owned(),
            library: RwLock::default(),
            refused: Mutex::default(),
            reset_interval,
        }
    }

    /// Runs `attempt`. If it fails with a fault that a restart may fix, restarts the module and
    /// tries once more, unless that would disturb other keys. Fails with the [`KeyFault`] of the
    /// last attempt.
    pub(super) fn with_retry<T>(
        &self,
        attempt: impl Fn(&Pkcs11) -> Result<T, KeyFault>,
    ) -> Result<(T, Epoch), KeyFault> {
        let try_once = || {
            let epoch = self.ensure_started()?;
            let result = self.with_epoch(&epoch, &attempt);
            let result =
                result.unwrap_or_else(|stale| Err(KeyFault::Unreachable(stale.to_string())));
            Ok::<_, KeyFault>((result, epoch))
        };

        let (mut result, mut epoch) = try_once()?;
        if result.as_ref().is_err_and(reset_may_help) && self.reset(&epoch)? {
            (result, epoch) = try_once()?;
        }
        result.map(|result| (result, epoch))
    }

    /// Runs `action` if `epoch` is still the current run. The run cannot end during the call.
    pub(super) fn with_epoch<T>(
        &self,
        epoch: &Epoch,
        action: impl FnOnce(&Pkcs11) -> T,
    ) -> Result<T, StaleConnection> {
        let library = self.library.read().unwrap_or_else(PoisonError::into_inner);
        match &library.run {
            Some(run) if Arc::ptr_eq(&run.epoch, epoch) => Ok(action(&run.context)),
            _ => Err(StaleConnection),
        }
    }

    pub(super) fn lock_refused_pins(&self) -> MutexGuard<'_, RefusedPins> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current run. Starts the module if there is none.
    fn ensure_started(&self) -> Result<Epoch, KeyFault> {
        let library = self.library.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = &library.run {
            return Ok(Arc::clone(&run.epoch));
        }
        drop(library);

        // Check again, because another thread may have started the module in the meantime.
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

    /// Ends the run `epoch`, so that the next connection restarts the module. Returns `true` if
    /// that run is over, and `false` if it must not be ended now.
    pub(super) fn reset(&self, epoch: &Epoch) -> Result<bool, KeyFault> {
        // Do not wait for the lock. Another key's call may hang indefinitely, and the module must
        // not be finalised during that call.
        let mut library = match self.library.try_write() {
            Ok(library) => library,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return Ok(false),
        };
        let Some(run) = &library.run else { return Ok(true) };
        if !Arc::ptr_eq(&run.epoch, epoch) {
            return Ok(true);
        }

        // The run and the caller hold one reference each. Any others belong to open connections.
        let is_in_use = Arc::strong_count(&run.epoch) > 2;
        let was_reset_recently =
            library.last_reset.is_some_and(|reset| reset.elapsed() < self.reset_interval);
        let context = run.context.clone();
        if is_not_initialized(&context.get_library_info()) {
            // Something else in this process has finalised the module.
            library.run = None;
            return Ok(true);
        }
        if !run.is_owned || (is_in_use && was_reset_recently) {
            return Ok(false);
        }

        library.run = None;
        library.last_reset = Some(Instant::now());
        cosigner_engine::log::debug!(module = %self.path.display(), "PKCS#11 module reinitialized");
        context.finalize().map(|()| true).map_err(fault)
    }
}

impl Run {
    fn start(context: Pkcs11) -> Result<Self, KeyFault> {
        let is_owned =
            match context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
                Ok(()) => true,
                Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => false,
                Err(error) => return Err(fault(error)),
            };
        Ok(Self { context, epoch: Epoch::default(), is_owned })
    }
}

impl Drop for Module {
    fn drop(&mut self) {
        let library = self.library.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = library.run.take().filter(|run| run.is_owned) {
            // Nothing can be done about an error during drop.
            let _ = run.context.finalize();
        }
    }
}

const fn is_not_initialized<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Pkcs11(RvError::CryptokiNotInitialized, _)))
}

/// Whether restarting the module may help. Some modules scan for tokens only when they start.
const fn reset_may_help(fault: &KeyFault) -> bool {
    matches!(fault, KeyFault::Unreachable(_) | KeyFault::NotFound(_) | KeyFault::Other(_))
}

/// The PINs that each token has refused, so that none is tried twice.
/// Only hashes with a random key are kept, in memory.
#[derive(Default)]
pub(super) struct RefusedPins {
    key: RandomState,
    hashes: BTreeSet<u64>,
}

impl RefusedPins {
    pub(super) fn contains(&self, serial: &str, pin: &str) -> bool {
        self.hashes.contains(&self.hash(serial, pin))
    }

    pub(super) fn insert(&mut self, serial: &str, pin: &str) {
        self.hashes.insert(self.hash(serial, pin));
    }

    /// Hashes the PIN with SHA-256 first, because SHA-256 wipes its state and the keyed hash does
    /// not.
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
        let mut refused = RefusedPins::default();
        refused.insert("serial", "1234");
        assert!(refused.contains("serial", "1234"));
        assert!(!refused.contains("serial", "1235"));
        assert!(!refused.contains("other", "1234"));
        assert!(!refused.contains("serial1", "234"));
        let other = RefusedPins::default().hash("serial", "1234");
        assert!(!refused.hashes.contains(&other), "the key is drawn anew");
    }
}
