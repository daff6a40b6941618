//! TCP proxies that add latency between local processes, or partition them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use super::cluster::Cluster;

/// The largest chunk that is forwarded at once.
const MAX_CHUNK_BYTES: usize = 64 * 1024;

/// The largest packet that passes through a tunnel whose endpoints are unaware of its MTU.
const TUNNEL_MTU_BYTES: usize = 1400;

/// How often a proxy that is cut checks whether it has been healed.
const HEAL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Forwards connections to one address, and delays every byte in both directions without
/// reordering.
pub struct DelayProxy {
    address: SocketAddr,
    state: Arc<ProxyState>,
}

/// The settings that a proxy shares with its threads.
struct ProxyState {
    to: SocketAddr,
    one_way_micros: AtomicU64,
    is_cut: AtomicBool,
    loses_large: AtomicBool,
    has_ended: AtomicBool,
}

impl DelayProxy {
    /// Starts a proxy for `to` on a free port.
    pub fn towards(to: SocketAddr, round_trip: Duration) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(ProxyState {
            to,
            one_way_micros: AtomicU64::new(0),
            is_cut: AtomicBool::new(false),
            loses_large: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
        });
        let proxy = Self { address, state: Arc::clone(&state) };
        proxy.set_round_trip(round_trip);

        thread::spawn(move || {
            for client in listener.incoming() {
                if state.has_ended.load(Ordering::Relaxed) {
                    return;
                }
                let state = Arc::clone(&state);
                // Ignore clients that gave up before they were accepted.
                if let Ok(client) = client {
                    thread::spawn(move || state.connect(client));
                }
            }
        });
        proxy
    }

    /// The address to dial instead of the target.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Changes the latency, also for open connections.
    pub fn set_round_trip(&self, round_trip: Duration) {
        let one_way = u64::try_from(round_trip.as_micros() / 2).unwrap();
        self.state.one_way_micros.store(one_way, Ordering::Relaxed);
    }

    /// Stops forwarding. Connections stay open, and new ones are still accepted.
    pub fn cut(&self) {
        self.state.is_cut.store(true, Ordering::Relaxed);
    }

    /// Simulates an MTU black hole. A large packet is lost on every retransmission, so everything
    /// after it on the same connection is lost too.
    pub fn lose_large(&self, loses: bool) {
        self.state.loses_large.store(loses, Ordering::Relaxed);
    }

    /// Undoes [`cut`](Self::cut). Data that was sent meanwhile now arrives, as after TCP
    /// retransmission.
    pub fn heal(&self) {
        self.state.is_cut.store(false, Ordering::Relaxed);
    }
}

impl Drop for DelayProxy {
    fn drop(&mut self) {
        self.state.has_ended.store(true, Ordering::Relaxed);
        // Wake the accepting thread.
        let _ = TcpStream::connect(self.address);
    }
}

impl ProxyState {
    /// Forwards one connection, as soon as the proxy is not cut.
    fn connect(self: Arc<Self>, client: TcpStream) {
        self.wait_healed();
        // If the target is not listening, dropping `client` passes the failure on.
        let Ok(server) = TcpStream::connect(self.to) else { return };
        client.set_nodelay(true).unwrap();
        server.set_nodelay(true).unwrap();

        let client_writer = client.try_clone().unwrap();
        let server_writer = server.try_clone().unwrap();
        self.forward(client, server_writer);
        self.forward(server, client_writer);
    }

    /// Forwards one direction. One thread timestamps each chunk, and another writes it when it is
    /// due.
    fn forward(self: &Arc<Self>, mut from: TcpStream, mut to: TcpStream) {
        let (chunks, queue) = mpsc::channel::<(Instant, Vec<u8>)>();
        let state = Arc::clone(self);
        thread::spawn(move || {
            let mut buffer = vec![0; MAX_CHUNK_BYTES];
            loop {
                // An empty chunk signals the end of the stream, whether it broke or was closed.
                let read = from.read(&mut buffer).unwrap_or(0);
                let one_way = Duration::from_micros(state.one_way_micros.load(Ordering::Relaxed));
                let chunk = (Instant::now() + one_way, buffer[..read].to_vec());
                if chunks.send(chunk).is_err() || read == 0 {
                    return;
                }
            }
        });

        let state = Arc::clone(self);
        thread::spawn(move || {
            let mut is_stuck = false;
            for (due, chunk) in queue {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                state.wait_healed();
                is_stuck |=
                    chunk.len() > TUNNEL_MTU_BYTES && state.loses_large.load(Ordering::Relaxed);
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
        while self.is_cut.load(Ordering::Relaxed) && !self.has_ended.load(Ordering::Relaxed) {
            thread::sleep(HEAL_POLL_INTERVAL);
        }
    }
}

/// A proxy from each cosigner of a cluster to each of its peers.
pub struct Mesh {
    /// Keyed by (dialling member, dialled member).
    proxies: BTreeMap<(usize, usize), DelayProxy>,
}

impl Mesh {
    /// Makes the cosigners dial each other through proxies, from their next start.
    pub fn between(cluster: &Cluster, round_trip: Duration) -> Self {
        let mut proxies = BTreeMap::new();
        for id in cluster.ids() {
            let mut addresses = toml::Table::new();
            for (other, address) in member_addresses(cluster) {
                if other != id {
                    let proxy = DelayProxy::towards(address, round_trip);
                    addresses.insert(other.to_string(), proxy.address().to_string().into());
                    proxies.insert((id, other), proxy);
                }
            }

            let path = cluster.home(id).join("cosigner.toml");
            let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
            let node = config["node"].as_table_mut().unwrap();
            node.insert("addresses".into(), addresses.into());
            // Writing in place preserves the file's permissions.
            fs::write(&path, toml::to_string(&config).unwrap()).unwrap();
        }
        Self { proxies }
    }

    /// Sets the round-trip time between a cosigner and all its peers.
    pub fn move_away(&self, member: usize, round_trip: Duration) {
        self.proxies_of(member).for_each(|proxy| proxy.set_round_trip(round_trip));
    }

    /// Partitions a cosigner from all its peers.
    pub fn cut_off(&self, member: usize) {
        self.proxies_of(member).for_each(DelayProxy::cut);
    }

    /// Undoes [`cut_off`](Self::cut_off).
    pub fn heal(&self, member: usize) {
        self.proxies_of(member).for_each(DelayProxy::heal);
    }

    /// Sets whether large packets between a cosigner and its peers are lost.
    pub fn lose_large(&self, member: usize, loses: bool) {
        self.proxies_of(member).for_each(|proxy| proxy.lose_large(loses));
    }

    fn proxies_of(&self, member: usize) -> impl Iterator<Item = &DelayProxy> {
        let proxies =
            self.proxies.iter().filter(move |(ends, _)| ends.0 == member || ends.1 == member);
        proxies.map(|(_, proxy)| proxy)
    }
}

/// Each cosigner's listen address, from the member list.
fn member_addresses(cluster: &Cluster) -> BTreeMap<usize, SocketAddr> {
    let text = fs::read_to_string(cluster.home(1).join("cluster.toml")).unwrap();
    let list: toml::Table = text.parse().unwrap();
    let members = list["member"].as_array().unwrap().iter();
    let member = |member: &toml::Value| {
        let id = usize::try_from(member["id"].as_integer().unwrap()).unwrap();
        (id, member["address"].as_str().unwrap().parse().unwrap())
    };
    members.map(member).collect()
}
