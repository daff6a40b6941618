//! Whether the signer port of a node can be reached from this machine, before a cutover.
//!
//! A node serves one signer and leaves further connections in the kernel's backlog. This check
//! sends nothing and resets its connection immediately, so a running signer stays connected.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::net::sockopt::set_socket_linger;

use super::{Check, Finding};
use crate::config::ValidatorSettings;
use crate::validator::Address;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks all nodes concurrently.
pub fn reach_nodes<'n>(nodes: impl Iterator<Item = &'n ValidatorSettings>) -> Vec<Finding> {
    thread::scope(|scope| {
        let checks: Vec<_> = nodes.map(|node| scope.spawn(move || reach(node))).collect();
        checks.into_iter().filter_map(|check| check.join().ok()).collect()
    })
}

fn reach(ValidatorSettings { chain, address, .. }: &ValidatorSettings) -> Finding {
    let reached = match address {
        Address::Tcp(at) | Address::Noise { at, .. } => connect_by_name(at.host(), at.port()),
        // A Unix socket has no handshake, so the node would mistake a connection for its signer.
        Address::Unix(path) => find_socket(path),
    };

    match reached {
        Ok(()) => Finding::ok(
            Check::SignerPort,
            format!("chain {chain}: the node is listening at {address}"),
        ),
        Err(error)
            if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) =>
        {
            Finding::warning(
                Check::SignerPort,
                format!(
                    "chain {chain}: nothing is listening at {address}, or a firewall rejects the connection"
                ),
                "this is expected while the node is stopped or signs with its own key file. Otherwise check its priv_validator_laddr",
            )
        }
        Err(error) => Finding::warning(
            Check::SignerPort,
            format!("chain {chain}: {address} is unreachable: {error}"),
            "check the address and the firewall before you stop the old signer",
        ),
    }
}

fn connect_by_name(host: &str, port: u16) -> io::Result<()> {
    let mut result = Err(io::Error::other("the host name does not resolve to an address"));
    for address in (host, port).to_socket_addrs()? {
        result = result.or_else(|_| connect(address));
    }
    result
}

fn connect(address: SocketAddr) -> io::Result<()> {
    let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    // With a linger time of zero, closing the socket resets the connection.
    Ok(set_socket_linger(&stream, Some(Duration::ZERO))?)
}

fn find_socket(path: &Path) -> io::Result<()> {
    if path.metadata()?.file_type().is_socket() {
        Ok(())
    } else {
        Err(io::Error::other("the path is not a socket"))
    }
}
