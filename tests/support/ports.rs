//! Loopback ports that stay free while a member is dead.

/// A port that nobody listens on now, and that no other test uses, even in another test run.
pub fn free() -> u16 {
    cosigner::localnet::free_port().unwrap()
}
