//! Opens listening sockets.

use std::io;
use std::net::{SocketAddr, TcpListener};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
use tracing::warn;

use super::error::NodeError;

/// Connections that may wait to be accepted: the standard library's number.
const BACKLOG: i32 = 128;

/// Listens on the address of a setting. The machine need not have the address yet: a tunnel may get
/// it after this node starts, and a standby machine when it takes over.
pub(super) fn open(what: &'static str, address: SocketAddr) -> Result<TcpListener, NodeError> {
    let listener = match TcpListener::bind(address) {
        Err(why) if why.kind() == io::ErrorKind::AddrNotAvailable => {
            let ip = address.ip();
            warn!(
                "{what} = \"{address}\": {ip} is not an address of this machine. Connections will \
                 work once the address is assigned"
            );
            open_before_address(address)
        }
        other => other,
    };
    let failed = |source| NodeError::Listen { what, address, source };
    let listener = listener.map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    Ok(listener)
}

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

    /// These addresses are for documentation: no machine has them.
    #[test]
    fn an_address_that_is_not_there_yet_is_waited_for_and_one_in_use_is_refused() {
        for address in ["203.0.113.1:0", "[2001:db8::1]:0"] {
            let address: SocketAddr = address.parse().unwrap();
            let listener = open("[ops] listen", address).unwrap();
            let taken = listener.local_addr().unwrap();
            assert_eq!(taken.ip(), address.ip());
            let refused = open("[ops] listen", taken).unwrap_err();
            let NodeError::Listen { source, .. } = refused else { panic!("{refused}") };
            assert_eq!(source.kind(), io::ErrorKind::AddrInUse);
        }
    }
}
