//! Measures automatic placement, by which a cluster moves its leader, each chain's coordinator and
//! each node's connection to the cosigners that give the fastest votes.
//!
//! Cosigner n runs at site n, and the sites are far apart. `--distance` measures how soon a cluster
//! finds its best placement. `--steady` checks that it then stays there.
//!
//! Each scenario has its own clusters and network. They mostly wait, so all run at the same time.

mod forced;
pub(crate) mod loss;
pub(crate) mod recovery;
mod relayed;
mod settled;
mod settling;
mod spread;
mod steady;

use std::fmt;
use std::time::Duration;

use support::cluster::CHAIN;
use support::mock_node::MockNode;
use support::network::links;
use support::relay::Relay;
use support::second_chain::SECOND;
use support::sites::Sites;

use crate::run::Run;

const MEMBERS: [usize; 3] = [1, 2, 3];

/// The chain IDs, in the order of [`Scenario::node_sites`].
const CHAINS: [&str; 2] = [CHAIN, SECOND];

/// The round trips between a cluster's sites, and where its nodes are.
struct Scenario {
    name: &'static str,
    /// The round trips of [`links`], in ms.
    layout: &'static [u64],
    threshold: usize,
    members: usize,
    /// The site of each chain's node.
    node_sites: &'static [usize],
    /// Whether the first chain's node is behind a relay.
    has_relay: bool,
}

const SCENARIOS: [Scenario; 9] = [
    Scenario::direct("1/80/80", &[1, 80, 80]),
    Scenario::direct("20/130/130", &[20, 130, 130]),
    Scenario::direct("70/70/70", &[70; 3]),
    Scenario::direct("160/200/250", &[160, 200, 250]),
    Scenario { node_sites: &[1, 2], ..Scenario::direct("two-chains", &[70; 3]) },
    Scenario::relayed("relay-20/130/130", &[20, 130, 130]),
    // Cosigners 1 and 2 share a continent, 3 and 4 another, and 5 is on a third. The best route
    // takes 85 ms.
    Scenario {
        threshold: 3,
        members: 5,
        ..Scenario::relayed("relay-3-of-5", &[15, 85, 95, 110, 120, 30, 220, 230, 170, 150])
    },
    // The detour through site 3 is shorter than the link 1-2. The best route takes 30 ms.
    Scenario::relayed("relay-triangle", &[150, 30, 30]),
    // Cosigner 1 is nearest to the node, but its route takes 100 ms, and the others' take 47 ms.
    Scenario {
        node_sites: &[4],
        ..Scenario::relayed("relay-fourth-site", &[70, 70, 2, 30, 45, 45])
    },
];

/// The names that `--distance` accepts.
pub(crate) fn names() -> Vec<&'static str> {
    SCENARIOS.iter().map(|scenario| scenario.name).chain([spread::NAME]).collect()
}

impl Scenario {
    /// A 2-of-3 cluster with one node, at site 1.
    const fn direct(name: &'static str, layout: &'static [u64]) -> Self {
        Self { name, layout, threshold: 2, members: 3, node_sites: &[1], has_relay: false }
    }

    const fn relayed(name: &'static str, layout: &'static [u64]) -> Self {
        Self { has_relay: true, ..Self::direct(name, layout) }
    }

    fn sites(&self) -> Sites {
        Sites::routed_with(self.threshold, self.members, self.layout)
    }

    /// The round trip between two sites, in ms.
    fn round_trip(&self, a: usize, b: usize) -> u64 {
        let link = links().zip(self.layout).find(|(link, _)| *link == (a.min(b), a.max(b)));
        link.map_or(0, |(_, round_trip)| *round_trip)
    }

    /// Starts a cluster whose cosigners all dial every node, or its relay.
    fn start(&self) -> (Sites, Option<Relay>, Vec<MockNode>) {
        let mut sites = self.sites();
        let (node, relay) = if self.has_relay {
            let (node, relay) = sites.add_relayed_node(self.node_sites[0]);
            (node, Some(relay))
        } else {
            (sites.add_node(self.node_sites[0], &sites.cluster.ids()), None)
        };
        let mut nodes = vec![node];
        let others = self.node_sites.iter().zip(CHAINS).skip(1);
        nodes.extend(others.map(|(site, chain)| sites.add_chain(*site, chain)));

        sites.cluster.start_all();
        if let Some(relay) = &relay {
            relay.wait_cosigners(self.members.try_into().unwrap());
        }
        (sites, relay, nodes)
    }

    /// The start of a row's name, for the chain whose node is at this site.
    fn label(&self, site: usize) -> String {
        match self.node_sites {
            [_] => self.name.to_owned(),
            _ => format!("{}, node at {site}", self.name),
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name)
    }
}

/// Measures the scenarios with these names, or all of them. With `steady_time`, counts their
/// changes of placement during that time instead. Returns the names of the scenarios that could not
/// be measured.
pub(crate) fn measure(
    run: &mut Run,
    wanted: &[String],
    steady_time: Option<Duration>,
) -> Vec<String> {
    let mut names = names();
    names.retain(|name| wanted.is_empty() || wanted.iter().any(|wanted| wanted == name));

    run.concurrently(&names, |run, name| {
        let scenario = SCENARIOS.iter().find(|scenario| scenario.name == *name);
        match (scenario, steady_time) {
            (Some(scenario), None) if scenario.has_relay => relayed::measure(run, scenario),
            (Some(scenario), None) => settling::measure(run, scenario),
            (Some(scenario), Some(time)) => steady::measure(run, scenario, time),
            (None, _) => spread::measure(run, steady_time),
        }
    })
}
