//! Measures automatic placement, by which a cluster moves its leader, each chain's coordinator and
//! each node's connection to the cosigners that give the fastest votes.
//!
//! Cosigner n runs at site n, and the sites are far apart. `--distance` measures how soon a cluster
//! finds its best placement. `--steady` checks that it then stays there.
//!
//! Each scenario has its own clusters and network. They mostly wait, so all run at the same time.

mod forced;
mod settling;
mod spread;
mod steady;

use std::time::Duration;

use crate::run::Run;
use crate::support::cluster::CHAIN;
use crate::support::mock_node::MockNode;
use crate::support::network::Layout;
use crate::support::second_chain::SECOND;
use crate::support::sites::Sites;

const MEMBERS: [usize; 3] = [1, 2, 3];

/// The chain IDs, in the order of [`Scenario::node_sites`].
const CHAINS: [&str; 2] = [CHAIN, SECOND];

/// The round trips between a cluster's sites, and where its nodes are.
struct Scenario {
    name: &'static str,
    layout: Layout,
    /// The site of each chain's node.
    node_sites: &'static [usize],
}

const SCENARIOS: [Scenario; 5] = [
    Scenario { name: "1/80/80", layout: [1, 80, 80], node_sites: &[1] },
    Scenario { name: "20/130/130", layout: [20, 130, 130], node_sites: &[1] },
    Scenario { name: "70/70/70", layout: [70; 3], node_sites: &[1] },
    Scenario { name: "160/200/250", layout: [160, 200, 250], node_sites: &[1] },
    Scenario { name: "two-chains", layout: [70; 3], node_sites: &[1, 2] },
];

/// The names that `--distance` accepts.
pub(crate) fn names() -> Vec<&'static str> {
    SCENARIOS.iter().map(|scenario| scenario.name).chain([spread::NAME]).collect()
}

impl Scenario {
    /// Starts a cluster whose cosigners all dial every node.
    fn start(&self) -> (Sites, Vec<MockNode>) {
        let mut sites = Sites::routed(self.layout);
        let mut nodes = vec![sites.add_node(self.node_sites[0], &MEMBERS)];
        let others = self.node_sites.iter().zip(CHAINS).skip(1);
        nodes.extend(others.map(|(site, chain)| sites.add_chain(*site, chain)));
        sites.cluster.start_all();
        (sites, nodes)
    }

    /// The start of a row's name, for the chain whose node is at this site.
    fn label(&self, site: usize) -> String {
        match self.node_sites {
            [_] => self.name.to_owned(),
            _ => format!("{}, node at {site}", self.name),
        }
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
            (Some(scenario), None) => settling::measure(run, scenario),
            (Some(scenario), Some(time)) => steady::measure(run, scenario, time),
            (None, _) => spread::measure(run, steady_time),
        }
    })
}
