//! Loopback ports that stay free while their cosigner or mock is down.
//!
//! Port 0 suits only a listener that outlives its clients. Once it is closed, the kernel may give
//! its port to another test, either for a listener or for an outgoing connection.

use std::net::SocketAddr;

/// Returns an unbound port that no other test uses, even in a concurrent test run.
pub fn free() -> u16 {
    cosigner_net::ports::free_port().unwrap()
}

/// A loopback address with a port from [`free`].
pub fn free_address() -> SocketAddr {
    cosigner_net::ports::free_address().unwrap()
}
