//! A wide-area network for a test cluster, with delay, jitter, loss and cuts on each link.
//!
//! Each cosigner has its own site, which is numbered like its member ID. A node is at the site of
//! one cosigner, or at a further site. There are two transports:
//!
//! - [`Network::proxied`] needs no privileges or tools. TCP proxies carry the links between the
//!   cosigners, and nodes stay on loopback.
//! - [`Network::routed`] delays IP packets between network namespaces. Use it if the distance to a
//!   node matters, which a cosigner takes from its TCP connect, or for dead entries in a backlog.

pub mod namespaces;
pub mod proxy;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use super::cluster::{Cluster, edit};
use super::mock_node::MockNode;
use namespaces::Subnet;
use proxy::Proxy;

/// The largest packet that passes through a tunnel whose endpoints are unaware of its MTU.
const TUNNEL_MTU_BYTES: usize = 1400;

/// The round trips between sites 1 and 2, 1 and 3, and 2 and 3, in ms.
pub type Layout = [u64; 3];

/// The links between the sites of a [`Layout`].
pub const LAYOUT_LINKS: [(usize, usize); 3] = [(1, 2), (1, 3), (2, 3)];

/// The pairs of sites, in the order of a [`Layout`]. A longer list of round trips continues with
/// 1-4, 2-4, 3-4, 1-5 and so on.
pub fn links() -> impl Iterator<Item = (usize, usize)> {
    (2..).flat_map(|b| (1..b).map(move |a| (a, b)))
}

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Cosigner(usize),
    /// The machine of the nodes at this site.
    Nodes(usize),
}

impl Host {
    const fn site(self) -> usize {
        match self {
            Self::Cosigner(site) | Self::Nodes(site) => site,
        }
    }
}

/// One direction of a link.
#[derive(Clone, Copy, Debug, Default)]
struct Path {
    delay: Duration,
    /// The largest random addition to the delay.
    jitter: Duration,
    /// The fraction of packets that are lost.
    loss: f64,
    is_cut: bool,
    /// Larger packets are lost.
    max_bytes: Option<usize>,
}

enum Transport {
    /// Keyed by the dialling and the dialled cosigner.
    Proxies(BTreeMap<(Host, Host), Proxy>),
    Packets(Subnet),
}

/// The links of one cluster. They start without delay, and changes apply to open connections too.
pub struct Network {
    transport: Transport,
    /// Keyed by sender and receiver.
    paths: Mutex<BTreeMap<(Host, Host), Path>>,
}

impl Network {
    /// Makes the cosigners dial each other through proxies, from their next start.
    pub fn proxied(cluster: &Cluster) -> Self {
        let members = member_addresses(cluster);
        let mut proxies = BTreeMap::new();
        for id in cluster.ids() {
            let mut peers = BTreeMap::new();
            for (&peer, &address) in members.iter().filter(|(peer, _)| **peer != id) {
                let proxy = Proxy::towards(address, Duration::ZERO);
                peers.insert(peer, proxy.address());
                proxies.insert((Host::Cosigner(id), Host::Cosigner(peer)), proxy);
            }
            set_addresses(cluster, id, members[&id], &peers);
        }

        let hosts: Vec<Host> = cluster.ids().into_iter().map(Host::Cosigner).collect();
        Self::new(Transport::Proxies(proxies), &hosts)
    }

    /// Gives each cosigner its own network namespace, from its next start. The caller must be
    /// inside [`namespaces::isolated`].
    pub fn routed(cluster: &mut Cluster) -> Self {
        let sites = cluster.ids().len();
        Self::routed_over(cluster, sites)
    }

    /// Like [`Self::routed`], with this many sites. The last ones may have no cosigner.
    pub fn routed_over(cluster: &mut Cluster, sites: usize) -> Self {
        let network = Self::with_sites(sites);
        let mut members = member_addresses(cluster);
        for (id, address) in &mut members {
            address.set_ip(network.cosigner_ip(*id).into());
        }

        for id in cluster.ids() {
            let mut peers = members.clone();
            let own = peers.remove(&id).unwrap();
            set_addresses(cluster, id, own, &peers);
            cluster.move_to(id, own.ip(), network.launcher(id));
        }
        network
    }

    /// A routed network for cosigners that the caller starts with [`Self::launcher`].
    pub fn with_sites(sites: usize) -> Self {
        let hosts = (1..=sites).flat_map(|id| [Host::Cosigner(id), Host::Nodes(id)]);
        Self::new(Transport::Packets(Subnet::new(sites)), &hosts.collect::<Vec<_>>())
    }

    fn new(transport: Transport, hosts: &[Host]) -> Self {
        let pairs = hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to)));
        let paths = pairs.filter(|(from, to)| from != to).map(|ends| (ends, Path::default()));
        Self { transport, paths: Mutex::new(paths.collect()) }
    }

    /// Starts a mock node at a site. Without namespaces, it is equally near to all cosigners.
    pub fn node_at(&self, site: usize, chain: &str) -> MockNode {
        MockNode::listen_as(
            &format!("tcp://{}:{}", self.node_ip(site), super::ports::free()),
            chain,
        )
    }

    /// The address of the nodes' machine at a site.
    pub fn node_ip(&self, site: usize) -> Ipv4Addr {
        match &self.transport {
            Transport::Proxies(_) => Ipv4Addr::LOCALHOST,
            Transport::Packets(subnet) => subnet.address(Host::Nodes(site)),
        }
    }

    pub fn cosigner_ip(&self, id: usize) -> Ipv4Addr {
        self.subnet().address(Host::Cosigner(id))
    }

    /// Gives a cosigner's machine another address, at the same distances, and returns it.
    pub fn change_cosigner_ip(&self, id: usize) -> Ipv4Addr {
        self.subnet().change_address(id);
        self.update(with_anyone(id), |_| ());
        self.cosigner_ip(id)
    }

    /// The command prefix that runs a program in a cosigner's network namespace.
    pub fn launcher(&self, id: usize) -> Vec<String> {
        self.subnet().launcher(id)
    }

    fn subnet(&self) -> &Subnet {
        let Transport::Packets(subnet) = &self.transport else { panic!("the network is proxied") };
        subnet
    }

    /// Sets the round trips between the sites, in the order of [`links`].
    pub fn set_layout(&self, layout: impl AsRef<[u64]>) {
        for ((a, b), &round_trip) in links().zip(layout.as_ref()) {
            self.set_round_trip(a, b, Duration::from_millis(round_trip));
        }
    }

    /// Sets the round trip between two sites.
    pub fn set_round_trip(&self, a: usize, b: usize, round_trip: Duration) {
        self.update(between_sites(a, b), |path| path.delay = round_trip / 2);
    }

    /// Sets the round trip between a site and all others.
    pub fn move_away(&self, site: usize, round_trip: Duration) {
        let leaves_site = |from: Host, to: Host| (from.site() == site) != (to.site() == site);
        self.update(leaves_site, |path| path.delay = round_trip / 2);
    }

    /// Adds a random time of up to `jitter` to each round trip between two sites.
    pub fn set_jitter(&self, a: usize, b: usize, jitter: Duration) {
        self.update(between_sites(a, b), |path| path.jitter = jitter / 2);
    }

    /// Loses this fraction of the packets between two sites, in each direction.
    pub fn set_loss(&self, a: usize, b: usize, loss: f64) {
        self.update(between_sites(a, b), |path| path.loss = loss);
    }

    /// Sets whether a cosigner's links to its peers silently lose large packets (an MTU black
    /// hole).
    pub fn lose_large(&self, id: usize, loses: bool) {
        self.update(with_peers(id), |path| path.max_bytes = loses.then_some(TUNNEL_MTU_BYTES));
    }

    /// Silently drops what one cosigner sends to another. The opposite direction still works.
    pub fn cut(&self, sender: usize, receiver: usize) {
        let ends = (Host::Cosigner(sender), Host::Cosigner(receiver));
        self.update(|from, to| (from, to) == ends, |path| path.is_cut = true);
    }

    /// Partitions a cosigner from all its peers. It still reaches the nodes.
    pub fn cut_off(&self, id: usize) {
        self.update(with_peers(id), |path| path.is_cut = true);
    }

    /// Silences a cosigner's machine, as a power cut does. Its connections are never closed.
    pub fn vanish(&self, id: usize) {
        let is_routed = matches!(self.transport, Transport::Packets(_));
        assert!(is_routed, "only a routed network can separate a cosigner from its nodes");
        self.update(with_anyone(id), |path| path.is_cut = true);
    }

    /// Undoes all cuts to and from a cosigner.
    pub fn heal(&self, id: usize) {
        self.update(with_anyone(id), |path| path.is_cut = false);
    }

    fn update(&self, is_selected: impl Fn(Host, Host) -> bool, change: impl Fn(&mut Path)) {
        let mut paths = self.paths.lock().unwrap();
        for (&(from, to), path) in paths.iter_mut().filter(|(ends, _)| is_selected(ends.0, ends.1))
        {
            change(path);
            match &self.transport {
                Transport::Proxies(proxies) => {
                    proxies[&(from, to)].set_outbound(*path);
                    proxies[&(to, from)].set_inbound(*path);
                }
                Transport::Packets(subnet) => subnet.set_path(from, to, *path),
            }
        }
    }
}

fn between_sites(a: usize, b: usize) -> impl Fn(Host, Host) -> bool {
    move |from, to| [(a, b), (b, a)].contains(&(from.site(), to.site()))
}

fn with_anyone(id: usize) -> impl Fn(Host, Host) -> bool {
    move |from, to| [from, to].contains(&Host::Cosigner(id))
}

fn with_peers(id: usize) -> impl Fn(Host, Host) -> bool {
    move |from, to| matches!((from, to), (Host::Cosigner(a), Host::Cosigner(b)) if a == id || b == id)
}

/// Each cosigner's listen address, from the member list.
fn member_addresses(cluster: &Cluster) -> BTreeMap<usize, SocketAddr> {
    let text = std::fs::read_to_string(cluster.home(1).join("cluster.toml")).unwrap();
    let list: toml::Table = text.parse().unwrap();
    let members = list["member"].as_array().unwrap().iter();
    let member = |member: &toml::Value| {
        let id = usize::try_from(member["id"].as_integer().unwrap()).unwrap();
        (id, member["address"].as_str().unwrap().parse().unwrap())
    };
    members.map(member).collect()
}

/// Configures where a cosigner listens, and where it dials its peers.
fn set_addresses(
    cluster: &Cluster,
    id: usize,
    listen: SocketAddr,
    peers: &BTreeMap<usize, SocketAddr>,
) {
    let addresses: toml::Table = peers
        .iter()
        .map(|(peer, address)| (peer.to_string(), address.to_string().into()))
        .collect();
    edit(cluster, id, |text| {
        let mut config: toml::Table = text.parse().unwrap();
        let node = config["node"].as_table_mut().unwrap();
        node.insert("listen".into(), listen.to_string().into());
        node.insert("addresses".into(), addresses.into());
        toml::to_string(&config).unwrap()
    });
}
