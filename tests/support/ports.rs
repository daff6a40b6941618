//! Loopback ports that stay free while their cosigner is down.

/// Returns an unbound port that no other test uses, even in a concurrent test run.
pub fn free() -> u16 {
    cosigner::localnet::free_port().unwrap()
}
