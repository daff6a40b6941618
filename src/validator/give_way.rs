//! Lets a starting node's own signer connect first.
//!
//! A starting node accepts the first signer that dials, and exits if that is the wrong one, or if
//! none has dialled within 3 s. It names its chain only after it has accepted. A signer with a
//! reason to doubt that the node is its own therefore dials late in those 3 s.
//!
//! It can time that only on the node's machine, where it sees the socket appear. From elsewhere it
//! merely dials less often. It never stops dialling, because the right node may take the address.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep};

use super::Address;
use super::dial::tcp_socket;

/// How long a node that has begun to listen is left to other signers.
const HEAD_START: Duration = Duration::from_millis(2200);
/// The delay while no listener is visible. It leaves time for a distant node's handshake.
const BLIND_DELAY: Duration = Duration::from_millis(1400);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A listening socket on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listener {
    Tcp,
    /// The file outlives its node, so only its time shows a restart.
    Unix {
        created: SystemTime,
    },
}

/// Waits until it is this signer's turn to dial.
pub(super) async fn give_way(address: &Address) {
    wait_for_turn(|| find_listener(address)).await;
}

async fn wait_for_turn(observe: impl Fn() -> Option<Listener>) {
    let (mut listener, mut since) = (observe(), Instant::now());
    while since.elapsed() < listener.map_or(BLIND_DELAY, |_| HEAD_START) {
        sleep(POLL_INTERVAL).await;
        let current = observe();
        if current != listener {
            (listener, since) = (current, Instant::now());
        }
    }
}

/// Does not connect, because the node would take that for its signer.
fn find_listener(address: &Address) -> Option<Listener> {
    match address {
        Address::Unix(path) => {
            Some(Listener::Unix { created: path.metadata().ok()?.modified().ok()? })
        }
        Address::Tcp(_) | Address::Noise { .. } => {
            let error = bind_shared(address.socket_address()?).err()?;
            (error.kind() == ErrorKind::AddrInUse).then_some(Listener::Tcp)
        }
    }
}

/// With `SO_REUSEADDR`, which nodes set too, Linux refuses a bind only if a socket is listening
/// there. This socket never listens, so it cannot keep a node from its port.
fn bind_shared(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = tcp_socket(address)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::unix::net::UnixListener;

    use super::*;

    /// `listener` says what is visible after so many milliseconds. Returns the time of the dial.
    async fn dials_at(listener: impl Fn(u128) -> Option<Listener>) -> u128 {
        let began = Instant::now();
        wait_for_turn(|| listener(began.elapsed().as_millis())).await;
        began.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_dialled_late_in_its_first_three_seconds_whenever_it_restarts() {
        for start in (141..=1500).step_by(7).chain([1500]) {
            let tcp = |now| (!(100..start).contains(&now)).then_some(Listener::Tcp);
            let unix = |now| {
                let age = Duration::from_secs(u64::from(now >= start));
                Some(Listener::Unix { created: SystemTime::UNIX_EPOCH + age })
            };
            for dialled in [dials_at(tcp).await, dials_at(unix).await] {
                assert!((start + 2000..start + 2500).contains(&dialled), "{start}: {dialled}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn invisible_node_is_still_dialled() {
        assert_eq!(dials_at(|_| None).await, 1400);
    }

    #[test]
    fn looking_for_a_listener_neither_connects_nor_takes_its_port() {
        let held = bind_shared(([127, 0, 0, 1], 0).into()).unwrap();
        let at = held.local_addr().unwrap();
        let address = format!("tcp://localhost:{}", at.port()).parse().unwrap();
        assert_eq!(find_listener(&address), None);

        let node = TcpListener::bind(at).unwrap();
        assert_eq!(find_listener(&address), Some(Listener::Tcp));
        node.set_nonblocking(true).unwrap();
        assert_eq!(node.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }

    #[test]
    fn unix_socket_is_seen_once_it_exists() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("privval.sock");
        let address = Address::Unix(path.clone());
        assert_eq!(find_listener(&address), None);

        let _node = UnixListener::bind(path).unwrap();
        assert!(find_listener(&address).is_some());
    }
}
