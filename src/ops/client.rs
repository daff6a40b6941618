//! A small HTTP client: for the node on this machine, and for the RPC of a CometBFT node. It uses HTTP/1.0, which needs
//! only a socket.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use crate::types::HostPort;

/// For the connection, and again for the whole answer, however slowly it comes.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Longest answer that is read, in bytes.
const MOST_BYTES: usize = 1 << 20;

/// Returns the body at `path`, such as `/status`.
/// Fails with a description of what went wrong, also for an answer other than 200.
pub fn get(address: SocketAddr, path: &str) -> Result<String, String> {
    get_with_header(address, &address.to_string(), path).map(|(_, body)| body)
}

/// Returns the header and the body at `path`. Asks each address of the name until one answers.
pub fn get_from(server: &HostPort, path: &str) -> Result<(String, String), String> {
    let addresses =
        (server.host(), server.port()).to_socket_addrs().map_err(|why| why.to_string())?;
    let mut answer = Err("the name has no address".to_owned());
    for address in addresses {
        answer = get_with_header(address, &server.to_string(), path);
        if answer.as_ref().err().is_none_or(|why| why.starts_with("HTTP/")) {
            break;
        }
    }
    answer
}

/// `host` is the server's name as it was typed.
fn get_with_header(
    address: SocketAddr,
    host: &str,
    path: &str,
) -> Result<(String, String), String> {
    let answer = ask(address, host, path).map_err(|why| why.to_string())?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or("no HTTP answer")?;
    let line = head.lines().next().unwrap_or_default();
    if !line.contains(" 200 ") {
        return Err(format!("{line}: {body}"));
    }
    Ok((head.to_owned(), body.to_owned()))
}

fn ask(address: SocketAddr, host: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    // In one write: `write!` would send a packet for each part.
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes())?;
    let deadline = Instant::now() + TIMEOUT;
    let (mut answer, mut part) = (Vec::new(), [0; 4096]);
    while answer.len() < MOST_BYTES {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.set_read_timeout(Some(left))?;
        let length = stream.read(&mut part)?;
        if length == 0 {
            break;
        }
        answer.extend(part.get(..length).unwrap_or_default());
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
