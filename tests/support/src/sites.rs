//! A cluster with one cosigner per site. It is 2-of-3 by default.

use super::cluster::{CHAIN, Cluster, ClusterSpec};
use super::mock_node::MockNode;
use super::network::{Layout, Network, links};
use super::relay::Relay;
use super::second_chain::add_chain;

/// A cluster and its network. The cosigners have not been started.
pub struct Sites {
    pub cluster: Cluster,
    pub network: Network,
}

impl Sites {
    /// See [`Network::proxied`].
    pub fn proxied(layout: Layout) -> Self {
        let cluster = Cluster::new(spec(2, 3));
        let network = Network::proxied(&cluster);
        network.set_layout(layout);
        Self { cluster, network }
    }

    /// See [`Network::routed`].
    pub fn routed(layout: Layout) -> Self {
        Self::routed_with(2, 3, &layout)
    }

    /// A routed cluster of any size. `layout` has the round trips of [`links`] in ms, and may
    /// include sites without a cosigner.
    pub fn routed_with(threshold: usize, members: usize, layout: &[u64]) -> Self {
        let (_, last_site) = links().take(layout.len()).last().unwrap();
        let mut cluster = Cluster::new(spec(threshold, members));
        let network = Network::routed_over(&mut cluster, last_site);
        network.set_layout(layout);
        Self { cluster, network }
    }

    /// Adds a node of the first chain at a site. Only the cosigners in `listed_on` dial it.
    pub fn add_node(&self, site: usize, listed_on: &[usize]) -> MockNode {
        let mut node = self.network.node_at(site, CHAIN);
        node.verify_with(self.cluster.public_key());
        self.cluster.add_validator_at(listed_on, &node.address());
        node
    }

    /// Adds a node of the first chain and its relay at a site. All cosigners dial the relay.
    pub fn add_relayed_node(&self, site: usize) -> (MockNode, Relay) {
        let mut node = MockNode::listen();
        node.verify_with(self.cluster.public_key());
        let ip = self.network.node_ip(site).into();
        let relay = Relay::start_at(&self.cluster, &node.address(), ip);
        (node, relay)
    }

    /// Adds another chain, with a node at a site that all cosigners dial.
    pub fn add_chain(&self, site: usize, chain: &str) -> MockNode {
        add_chain(&self.cluster, chain, self.network.node_at(site, chain))
    }
}

fn spec(threshold: usize, members: usize) -> ClusterSpec {
    // Keep the homes in memory, because cosigners on separate machines would not wait for each
    // other's disk writes.
    let mut spec = ClusterSpec::new(threshold, members).in_memory().with_state_recovery();
    // The short deadline of other tests would refuse a vote before the node changes its cosigner.
    spec.give_up_after = None;
    spec
}
