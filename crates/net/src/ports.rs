//! Loopback ports that stay free while their listener is down, for `localnet` and tests.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::node::bind_shared;

/// The range lies below Linux's ephemeral ports (32768 and up), so that no outgoing connection
/// takes a cosigner's port while it is down.
const FIRST_PORT: u16 = 12_000;
const PORT_COUNT: u16 = 20_000;

/// Ports are reserved in blocks, because each reservation takes a file descriptor.
const PORTS_PER_BLOCK: u16 = 100;

static NEXT_OFFSET: AtomicU16 = AtomicU16::new(0);
static RESERVED: Mutex<Reservations> = Mutex::new(Reservations(BTreeMap::new()));

/// The blocks of ports that this process uses. An unused port looks free to other processes, so
/// each block is locked by an abstract socket, which closes with the process and leaves no file.
struct Reservations(BTreeMap<u16, UnixDatagram>);

impl Reservations {
    /// Returns `false` if another process has the block.
    fn reserve(&mut self, block: u16) -> io::Result<bool> {
        if self.0.contains_key(&block) {
            return Ok(true);
        }

        let name = net::SocketAddr::from_abstract_name(format!("cosigner-ports-{block}"))?;
        match UnixDatagram::bind_addr(&name) {
            Ok(lock) => {
                self.0.insert(block, lock);
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Returns a port that is currently unbound, and that no running process has received from this
/// function.
pub fn free_port() -> io::Result<u16> {
    // Concurrent processes start at different offsets.
    let base = (std::process::id() % 400) as u16 * 50;
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);

    for _ in 0..PORT_COUNT {
        let offset = base.wrapping_add(NEXT_OFFSET.fetch_add(1, Ordering::Relaxed)) % PORT_COUNT;
        // A process that another thread is spawning briefly has a copy of every socket. A
        // listening probe would therefore keep the port in use after it is closed.
        if reserved.reserve(offset / PORTS_PER_BLOCK)?
            && bind_shared((Ipv4Addr::UNSPECIFIED, FIRST_PORT + offset).into()).is_ok()
        {
            return Ok(FIRST_PORT + offset);
        }
    }

    Err(io::Error::new(io::ErrorKind::AddrInUse, format!("no free port at or above {FIRST_PORT}")))
}

/// A loopback address with a port from `free_port`.
pub fn free_address() -> io::Result<SocketAddr> {
    Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_port_is_unavailable_to_another_process() {
        let block = (free_port().unwrap() - FIRST_PORT) / PORTS_PER_BLOCK;

        let mut another_process = Reservations(BTreeMap::new());
        assert!(!another_process.reserve(block).unwrap());
    }
}
