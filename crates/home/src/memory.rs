//! Keeps the memory of the process private.

use rustix::process::{DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit};

/// Protects the keys and nonces in memory: disables core dumps, and prevents other processes of the
/// same user from reading this process's memory.
pub fn hide_memory() {
    let zero_limit = Rlimit { current: Some(0), maximum: Some(0) };
    // Neither call can fail on Linux. Even if one did, the cosigner should still sign.
    let _ = setrlimit(Resource::Core, zero_limit);
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
}
