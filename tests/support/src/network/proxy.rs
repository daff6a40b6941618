//! A TCP proxy that imitates what a distant or faulty link does to a byte stream.
//!
//! The client's connect completes at once, and a cut only holds data back. A test that depends on
//! either needs [`super::namespaces`].

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use super::Path;

/// The largest chunk that is forwarded at once.
const MAX_CHUNK_BYTES: usize = 64 * 1024;

/// Linux retransmits a lost packet after one round trip plus this time.
const MIN_RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

/// How often a proxy that is cut checks whether it has been healed.
const HEAL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Forwards connections to one address, without reordering their bytes.
pub struct Proxy {
    address: SocketAddr,
    /// From the clients to the target.
    outbound: Arc<Direction>,
    inbound: Arc<Direction>,
}

/// The state that a proxy shares with the threads of one direction.
struct Direction {
    path: Mutex<Path>,
    has_ended: AtomicBool,
}

impl Proxy {
    /// Starts a proxy for `target` on a free port.
    pub fn towards(target: SocketAddr, round_trip: Duration) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let path = Path { delay: round_trip / 2, ..Path::default() };
        let [outbound, inbound] = [path; 2].map(|path| {
            Arc::new(Direction { path: Mutex::new(path), has_ended: AtomicBool::new(false) })
        });
        let proxy = Self { address, outbound: outbound.clone(), inbound: inbound.clone() };

        thread::spawn(move || {
            // Ignore clients that gave up before they were accepted.
            for client in listener.incoming().flatten() {
                if outbound.has_ended.load(Ordering::Relaxed) {
                    return;
                }
                let (outbound, inbound) = (outbound.clone(), inbound.clone());
                thread::spawn(move || connect(client, target, outbound, inbound));
            }
        });
        proxy
    }

    /// The address to dial instead of the target.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn set_outbound(&self, path: Path) {
        *self.outbound.path.lock().unwrap() = path;
    }

    pub(super) fn set_inbound(&self, path: Path) {
        *self.inbound.path.lock().unwrap() = path;
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.outbound.has_ended.store(true, Ordering::Relaxed);
        self.inbound.has_ended.store(true, Ordering::Relaxed);
        // Wake the accepting thread.
        let _ = TcpStream::connect(self.address);
    }
}

/// Forwards one connection, after the round trip that TCP's handshake would have taken.
fn connect(
    client: TcpStream,
    target: SocketAddr,
    outbound: Arc<Direction>,
    inbound: Arc<Direction>,
) {
    for direction in [&outbound, &inbound] {
        thread::sleep(direction.transit_time());
        direction.wait_healed();
    }

    // If the target is not listening, dropping `client` passes the failure on.
    let Ok(server) = TcpStream::connect(target) else { return };
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();

    let client_writer = client.try_clone().unwrap();
    let server_writer = server.try_clone().unwrap();
    outbound.forward(client, server_writer);
    inbound.forward(server, client_writer);
}

impl Direction {
    fn path(&self) -> Path {
        *self.path.lock().unwrap()
    }

    /// Draws the time that one chunk takes. A lost packet arrives with its retransmission.
    fn transit_time(&self) -> Duration {
        let Path { delay, jitter, loss, .. } = self.path();
        let time = delay + jitter.mul_f64(random_fraction());
        if random_fraction() < loss { time + 2 * delay + MIN_RETRANSMISSION_TIMEOUT } else { time }
    }

    /// One thread timestamps each chunk, and another writes it when it is due.
    fn forward(self: Arc<Self>, mut from: TcpStream, mut to: TcpStream) {
        let (chunks, queue) = mpsc::channel::<(Instant, Vec<u8>)>();
        let direction = Arc::clone(&self);
        thread::spawn(move || {
            let mut buffer = vec![0; MAX_CHUNK_BYTES];
            loop {
                // An empty chunk signals the end of the stream, whether it broke or was closed.
                let read = from.read(&mut buffer).unwrap_or(0);
                let chunk = (Instant::now() + direction.transit_time(), buffer[..read].to_vec());
                if chunks.send(chunk).is_err() || read == 0 {
                    return;
                }
            }
        });

        thread::spawn(move || {
            let mut is_stuck = false;
            for (due, chunk) in queue {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                self.wait_healed();
                // A large packet is lost on every retransmission, and so is everything after it.
                is_stuck |= self.path().max_bytes.is_some_and(|max| chunk.len() > max);
                if is_stuck {
                    continue;
                }
                if chunk.is_empty() || to.write_all(&chunk).is_err() {
                    break;
                }
            }

            // This fails if the other side has already closed the connection.
            let _ = to.shutdown(Shutdown::Write);
        });
    }

    fn wait_healed(&self) {
        while self.path().is_cut && !self.has_ended.load(Ordering::Relaxed) {
            thread::sleep(HEAL_POLL_INTERVAL);
        }
    }
}

/// A random number from 0 to below 1.
fn random_fraction() -> f64 {
    f64::from(getrandom::u32().unwrap()) / (f64::from(u32::MAX) + 1.0)
}
