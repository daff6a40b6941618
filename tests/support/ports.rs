//! Loopback ports that stay free while their cosigner or mock is down.
//!
//! Port 0 suits only a listener that outlives its clients. Once it is closed, the kernel may give
//! its port to another test, either for a listener or for an outgoing connection.

use std::net::{Ipv4Addr, SocketAddr};

/// Returns an unbound port that no other test uses, even in a concurrent test run.
pub(crate) fn free() -> u16 {
    cosigner::localnet::free_port().unwrap()
}

/// A loopback address with a port from [`free`].
pub(crate) fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free()).into()
}
