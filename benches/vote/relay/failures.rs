//! Measures what failed cosigners cost a real node behind a relay: `--relay-failures`.
//!
//! The chain has four equal validators, so it does not wait for ours. The run is divided into
//! windows of a few blocks. Windows in which one cosigner fails alternate with windows without a
//! failure, and each kind of failure gets its own row.

use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use support::comet::{Comet, Signer};
use support::network::Layout;
use support::placement::holder;
use support::relay::Relay;
use support::sites::Sites;
use support::wait::{self, TIMEOUT};

use super::tap::{self, Exchange};
use crate::row::{Goal, Row};
use crate::run::Run;

/// How long a failure lasts.
const FAILED_BLOCKS: i64 = 6;
/// The blocks after a repair that still belong to the failure's window.
const REPAIRED_BLOCKS: i64 = 3;
const HEALTHY_BLOCKS: i64 = 8;

struct Fault {
    name: &'static str,
    inject: fn(&mut Sites, usize),
    repair: fn(&mut Sites, usize),
}

const FAULTS: [Fault; 4] = [
    Fault {
        name: "killed",
        inject: |sites, id| sites.cluster.kill(id),
        repair: |sites, id| sites.cluster.start(id),
    },
    Fault {
        name: "frozen",
        inject: |sites, id| sites.cluster.pause(id),
        repair: |sites, id| sites.cluster.resume(id),
    },
    Fault {
        name: "vanished",
        inject: |sites, id| sites.network.vanish(id),
        repair: |sites, id| sites.network.heal(id),
    },
    Fault {
        name: "cut off",
        inject: |sites, id| sites.network.cut_off(id),
        repair: |sites, id| sites.network.heal(id),
    },
];

/// All windows of one kind.
#[derive(Default)]
struct Sample {
    windows: u32,
    heights: Vec<i64>,
    exchanges: Vec<Exchange>,
}

/// The running cluster, its relay and the chain's four nodes.
struct Rig {
    sites: Sites,
    relay: Relay,
    /// The first node signs through the relay. The others sign with their own key files.
    nodes: [Comet; 4],
    exchanges: Receiver<Exchange>,
    /// The last height that belongs to a window.
    height: i64,
}

/// The node and the relay are at site 1.
pub(crate) fn measure(run: &mut Run, failures: usize, layout: Layout) {
    let mut rig = Rig::start(layout);
    let mut samples = FAULTS.map(|_| Sample::default());
    let mut healthy = Sample::default();

    for number in 0..failures {
        let kind = number % FAULTS.len();
        // A round has one failure of each kind. The worst case is a failure of the relay's primary,
        // the cosigner that it asks first, so that fails in two rounds out of three.
        let id = rig.victim(number / FAULTS.len() % 3 != 2);
        (FAULTS[kind].inject)(&mut rig.sites, id);
        rig.pass_blocks(FAILED_BLOCKS);
        (FAULTS[kind].repair)(&mut rig.sites, id);
        rig.settle();
        rig.end_window(&mut samples[kind]);

        rig.pass_blocks(HEALTHY_BLOCKS);
        rig.end_window(&mut healthy);
    }

    rig.pass_blocks(2);
    rig.nodes.iter_mut().for_each(Comet::assert_healthy);
    let missed = rig.nodes[1].missed(&rig.sites.cluster.public_key(), rig.height);
    let names = FAULTS.iter().map(|fault| fault.name).chain(["no failure"]);
    for (name, sample) in names.zip(samples.iter().chain([&healthy])) {
        if sample.windows > 0 {
            run.add(sample.row(name, &missed));
        }
    }
    run.add(total_row(&samples, &healthy, &missed));
}

/// Compares all failures together with the healthy windows, in which a busy machine misses blocks
/// too.
fn total_row(failures: &[Sample], healthy: &Sample, missed: &[i64]) -> Row {
    let blocks: usize = failures.iter().map(|sample| sample.heights.len()).sum();
    let missed_blocks: usize = failures.iter().map(|sample| sample.count_missed(missed)).sum();
    let goal = Goal::AtMost(healthy.count_missed(missed) as f64);
    Row::without_votes("through a relay, all failures")
        .figure("blocks", blocks as f64, "", Goal::Informational)
        .figure("missed blocks", missed_blocks as f64, "", goal)
}

impl Rig {
    fn start(layout: Layout) -> Self {
        let mut sites = Sites::routed(layout);
        let mut nodes = [false; 4].map(Comet::init);
        nodes[0].set_validator(&sites.cluster.public_key());
        Comet::join(&nodes);
        nodes.iter().for_each(|node| node.pace_blocks("400ms"));

        let laddr = nodes[0].socket();
        let socket = sites.cluster.directory().join("tap.sock");
        let exchanges = tap::start(&socket, Path::new(laddr.trim_start_matches("unix://")));
        let tapped = format!("unix://{}", socket.display());
        let relay = Relay::start_at(&sites.cluster, &tapped, sites.network.node_ip(1).into());

        sites.cluster.start_all();
        relay.wait_cosigners(3);
        nodes[0].start(&Signer::Remote(laddr));
        nodes[1..].iter_mut().for_each(|node| node.start(&Signer::Own));
        nodes[0].wait_height(30, TIMEOUT);

        let mut rig = Self { sites, relay, nodes, exchanges, height: 0 };
        // Discard the blocks and requests of the startup.
        rig.end_window(&mut Sample::default());
        rig
    }

    /// The cosigner to fail: the relay's primary if `is_primary`, and otherwise another one,
    /// preferably the leader.
    fn victim(&self, is_primary: bool) -> usize {
        let cluster = &self.sites.cluster;
        let find_primary = || holder(cluster, &self.relay.address);
        let primary = wait::some(TIMEOUT, || "the relay's primary".to_owned(), find_primary);
        if is_primary {
            return primary;
        }
        let mut others = [cluster.wait_leader(), 1, 2].into_iter();
        others.find(|id| *id != primary).unwrap()
    }

    fn pass_blocks(&mut self, count: i64) {
        self.nodes[1].wait_blocks(count, TIMEOUT);
    }

    fn settle(&mut self) {
        self.sites.cluster.wait_peers_connected();
        self.relay.wait_cosigners(3);
        self.pass_blocks(REPAIRED_BLOCKS);
    }

    /// Adds the blocks and requests since the previous window to `sample`.
    fn end_window(&mut self, sample: &mut Sample) {
        let height = self.nodes[1].height();
        sample.windows += 1;
        sample.heights.extend(self.height + 1..=height);
        sample.exchanges.extend(self.exchanges.try_iter());
        self.height = height;
    }
}

impl Sample {
    fn count_missed(&self, missed: &[i64]) -> usize {
        self.heights.iter().filter(|height| missed.contains(height)).count()
    }

    fn row(&self, name: &str, missed: &[i64]) -> Row {
        let took: Vec<Duration> = self.exchanges.iter().map(|exchange| exchange.took).collect();
        let failed = self.exchanges.iter().filter(|exchange| !exchange.is_success).count();
        let missed = self.count_missed(missed);

        let row = Row::from_votes(format!("through a relay, {name}"), &took);
        let slowest = row.percentile(100).unwrap();
        row.figure("windows", self.windows.into(), "", Goal::Informational)
            .figure("requests", took.len() as f64, "", Goal::Informational)
            .figure("failed requests", failed as f64, "", Goal::AtMost(0.0))
            .figure("slowest request", slowest, "ms", Goal::AtMost(200.0))
            .figure("blocks", self.heights.len() as f64, "", Goal::Informational)
            .figure("missed blocks", missed as f64, "", Goal::Informational)
    }
}
