//! Opens listening sockets.

use std::io;
use std::net::{SocketAddr, TcpListener};

use cosigner_engine::log::warn;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};

use crate::error::DaemonError;

/// The length of the accept queue. The standard library uses the same value.
const BACKLOG: i32 = 128;

/// Listens on the address of the setting `what`. The machine need not have the address yet: a
/// tunnel may get it after the cosigner starts, and a standby machine when it takes over.
pub(crate) fn open(what: &'static str, address: SocketAddr) -> Result<TcpListener, DaemonError> {
    let listener = match TcpListener::bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            let ip = address.ip();
            warn!(
                "{what} = \"{address}\": {ip} is not an address of this machine. Connections will \
                 work once the address is assigned"
            );
            open_before_address(address)
        }
        other => other,
    };

    let failed = |source| DaemonError::Listen { what, address, source };
    let listener = listener.map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    Ok(listener)
}

/// Binds with `IP_FREEBIND`, which permits an address that is not assigned.
fn open_before_address(address: SocketAddr) -> io::Result<TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;

    if address.is_ipv4() {
        sockopt::set_ip_freebind(&socket, true)?;
    } else {
        sockopt::set_ipv6_freebind(&socket, true)?;
    }

    bind(&socket, &address)?;
    listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These addresses are reserved for documentation, so no machine has them.
    #[test]
    fn listener_binds_an_unassigned_address_and_refuses_one_in_use() {
        for address in ["203.0.113.1:0", "[2001:db8::1]:0"] {
            let address: SocketAddr = address.parse().unwrap();
            let listener = open("[ops] listen", address).unwrap();
            let bound_address = listener.local_addr().unwrap();
            assert_eq!(bound_address.ip(), address.ip());

            let refused = open("[ops] listen", bound_address).unwrap_err();
            let DaemonError::Listen { source, .. } = refused else { panic!("{refused}") };
            assert_eq!(source.kind(), io::ErrorKind::AddrInUse);
        }
    }
}
