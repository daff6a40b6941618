//! A 2-of-3 cluster that is spread over three sites.

use super::cluster::{CHAIN, Cluster, ClusterSpec};
use super::mock_node::MockNode;
use super::network::{Layout, Network};
use super::second_chain::add_chain;

/// A cluster and its network. The cosigners have not been started.
pub struct Sites {
    pub cluster: Cluster,
    pub network: Network,
}

impl Sites {
    /// See [`Network::proxied`].
    pub fn proxied(layout: Layout) -> Self {
        let cluster = Cluster::new(spec());
        let network = Network::proxied(&cluster);
        network.set_layout(layout);
        Self { cluster, network }
    }

    /// See [`Network::routed`].
    pub fn routed(layout: Layout) -> Self {
        let mut cluster = Cluster::new(spec());
        let network = Network::routed(&mut cluster);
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

    /// Adds another chain, with a node at a site that all cosigners dial.
    pub fn add_chain(&self, site: usize, chain: &str) -> MockNode {
        add_chain(&self.cluster, chain, self.network.node_at(site, chain))
    }
}

fn spec() -> ClusterSpec {
    // Keep the homes in memory, because cosigners on separate machines would not wait for each
    // other's disk writes.
    let mut spec = ClusterSpec::new(2, 3).in_memory().with_state_recovery();
    // The short deadline of other tests would refuse a vote before the node changes its cosigner.
    spec.give_up_after = None;
    spec
}
