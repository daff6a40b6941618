//! Keeps the memory of the process private.

use rustix::io::Errno;
use rustix::mm::{MlockAllFlags, mlockall, munlockall};
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit,
};

/// Protects the secrets in memory from core dumps, from other processes of the same user, and from
/// swap. Call it again after a change of user, which undoes a part of that.
///
/// Fails if the limits do not allow locking the memory. The other protections then still apply.
pub fn protect_memory() -> Result<(), Errno> {
    let zero_limit = Rlimit { current: Some(0), maximum: Some(0) };
    // Neither call can fail on Linux. Even if one did, the cosigner should still sign.
    let _ = setrlimit(Resource::Core, zero_limit);
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);

    // The previous user may have been exempt from the limit, and this one's allocations would fail.
    lock_memory().inspect_err(|_| _ = munlockall())
}

/// Pages are locked on first use, so locking does not increase memory usage.
fn lock_memory() -> Result<(), Errno> {
    let lock = || mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
    let limit = getrlimit(Resource::Memlock);
    let unlimited = Rlimit { current: None, maximum: None };
    if limit.current.is_none() || setrlimit(Resource::Memlock, unlimited).is_ok() {
        return lock();
    }

    // Under a finite limit, allocations would fail once the locked memory reaches it, and the
    // process would die. With a limit of 0, locking succeeds only with CAP_IPC_LOCK, which exempts
    // the process from the limit.
    setrlimit(Resource::Memlock, Rlimit { current: Some(0), maximum: limit.maximum })?;
    let locked = lock();
    setrlimit(Resource::Memlock, limit)?;
    locked
}
