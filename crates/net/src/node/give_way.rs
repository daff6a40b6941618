//! Lets a starting node's own signer connect first.
//!
//! A starting node accepts the first signer that dials, and exits if that is the wrong one, or if
//! none has dialled within 3 s. It names its chain only after it has accepted. A signer with a
//! [`Doubt`] that the node is its own therefore dials late in those 3 s.
//!
//! It can time that only on the node's machine, where it sees the socket appear. From elsewhere it
//! merely dials less often. It never stops dialling, because the right node may take the address.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use cosigner_core::types::HostPort;
use tokio::net::{TcpSocket, lookup_host};
use tokio::time::{Instant, sleep, timeout};

use super::Address;
use super::dial::tcp_socket;

/// The delay if the node's start was not seen. It leaves time for a distant node's handshake.
const BLIND_DELAY: Duration = Duration::from_millis(1400);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A node's 3 s may already be running during the lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// Why a node may belong to another signer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    NeverServed,
    OtherChain,
}

impl Doubt {
    /// How long a node that has begun to listen is left to other signers. The node's own new relay
    /// must still come before a signer that is known to be wrong.
    const fn head_start(self) -> Duration {
        Duration::from_millis(match self {
            Self::NeverServed => 2200,
            Self::OtherChain => 2400,
        })
    }

    /// The delay for a node that is already listening. It may have started just before its new
    /// relay, and have only a part of its 3 s left.
    const fn initial_delay(self) -> Duration {
        match self {
            Self::NeverServed => BLIND_DELAY,
            Self::OtherChain => self.head_start(),
        }
    }
}

/// A listening socket on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listener {
    Tcp,
    /// The file outlives its node, so only its modification time shows a restart.
    Unix {
        created: SystemTime,
    },
}

/// Waits until it is this signer's turn to dial, and `is_ready` returns true.
pub(super) async fn give_way(address: &Address, doubt: Doubt, is_ready: impl Fn() -> bool) {
    match address {
        Address::Unix(path) => wait_for_turn(|| unix_listener(path), doubt, is_ready).await,
        Address::Tcp(at) | Address::Noise { at, .. } => {
            let addresses = resolve(at).await;
            wait_for_turn(|| tcp_listener(&addresses), doubt, is_ready).await;
        }
    }
}

async fn wait_for_turn(
    observe: impl Fn() -> Option<Listener>,
    doubt: Doubt,
    is_ready: impl Fn() -> bool,
) {
    let mut listener = observe();
    let mut turn = Instant::now() + listener.map_or(BLIND_DELAY, |_| doubt.initial_delay());
    while !is_ready() || Instant::now() < turn {
        sleep(POLL_INTERVAL).await;
        let current = observe();
        if current != listener {
            listener = current;
            turn = Instant::now() + listener.map_or(BLIND_DELAY, |_| doubt.head_start());
        }
    }
}

/// Returns nothing if the lookup fails. The dial reports that.
async fn resolve(at: &HostPort) -> Vec<SocketAddr> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host((at.host(), at.port()))).await;
    found.into_iter().flatten().flatten().collect()
}

fn unix_listener(path: &Path) -> Option<Listener> {
    Some(Listener::Unix { created: path.metadata().ok()?.modified().ok()? })
}

/// Does not connect, because the node would take that for its signer.
fn tcp_listener(addresses: &[SocketAddr]) -> Option<Listener> {
    let mut errors = addresses.iter().filter_map(|address| bind_shared(*address).err());
    errors.any(|error| error.kind() == ErrorKind::AddrInUse).then_some(Listener::Tcp)
}

/// With `SO_REUSEADDR`, which nodes set too, Linux refuses a bind only if a socket is listening
/// there. This socket never listens, so it cannot keep a node from its port.
pub(crate) fn bind_shared(address: SocketAddr) -> io::Result<TcpSocket> {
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
    async fn dials_at(doubt: Doubt, listener: impl Fn(u128) -> Option<Listener>) -> u128 {
        let began = Instant::now();
        wait_for_turn(|| listener(began.elapsed().as_millis()), doubt, || true).await;
        began.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_dialled_late_in_its_first_three_seconds_whenever_it_restarts() {
        let starts = |doubt, last| (141..last).step_by(7).chain([last]).map(move |at| (doubt, at));
        for (doubt, start) in
            starts(Doubt::NeverServed, 1400).chain(starts(Doubt::OtherChain, 1500))
        {
            let tcp = |now| (!(100..start).contains(&now)).then_some(Listener::Tcp);
            let unix = |now| {
                let age = Duration::from_secs(u64::from(now >= start));
                Some(Listener::Unix { created: SystemTime::UNIX_EPOCH + age })
            };
            for dialled in [dials_at(doubt, tcp).await, dials_at(doubt, unix).await] {
                assert!((start + 2000..start + 2500).contains(&dialled), "{start}: {dialled}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn invisible_node_is_still_dialled() {
        assert_eq!(dials_at(Doubt::NeverServed, |_| None).await, 1400);
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_starts_with_its_new_relay_is_dialled_in_time() {
        assert_eq!(
            dials_at(Doubt::NeverServed, |now| (now >= 1000).then_some(Listener::Tcp)).await,
            1000 + 2200
        );
        assert_eq!(dials_at(Doubt::NeverServed, |_| Some(Listener::Tcp)).await, 1400);
    }

    /// Returns the time of the dial, for a signer that is ready after `ready_ms`.
    async fn turn(address: &Address, doubt: Doubt, ready_ms: u128) -> u128 {
        let began = Instant::now();
        give_way(address, doubt, || began.elapsed().as_millis() >= ready_ms).await;
        began.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn named_node_is_seen_without_connecting_or_taking_its_port() {
        let held = bind_shared(([127, 0, 0, 1], 0).into()).unwrap();
        let at = held.local_addr().unwrap();
        assert_eq!(tcp_listener(&[at]), None);

        let node = TcpListener::bind(at).unwrap();
        let address = format!("tcp://localhost:{}", at.port()).parse().unwrap();
        assert_eq!(turn(&address, Doubt::OtherChain, 0).await, 2400);
        node.set_nonblocking(true).unwrap();
        assert_eq!(node.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_signer_comes_last_and_the_wait_for_a_cosigner_counts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("privval.sock");
        let _node = UnixListener::bind(&path).unwrap();
        let address = Address::Unix(path);

        assert_eq!(turn(&address, Doubt::NeverServed, 1000).await, 1400);
        assert_eq!(turn(&address, Doubt::OtherChain, 1000).await, 2400);
        assert_eq!(turn(&address, Doubt::OtherChain, 2600).await, 2600);
    }
}
