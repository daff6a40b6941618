//! Compares the CPU time of several binaries while their nodes are connected but request no votes.
//!
//! Each binary runs its own 2-of-3 cluster. All run at the same time, so that a change in the
//! machine's speed affects them alike.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use support::cluster::{Cluster, ClusterSpec};
use support::node::{Node, PING_INTERVAL};
use support::placement::holder;
use support::wait::{self, TIMEOUT};
use tokio::runtime::{Builder, Runtime};

use crate::chains::make_chains_with;
use crate::compare::{MAX_RATIO, ratio_goal};
use crate::row::{Goal, Row};
use crate::run::Run;

const WARM_UP: Duration = Duration::from_secs(15);

const MEASUREMENT_TIME: Duration = Duration::from_secs(30);

/// A thread's counter disappears when the thread exits, so it is read repeatedly.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

struct IdleCluster {
    cluster: Cluster,
    node_addresses: Vec<String>,
    /// The last reading of each thread's CPU time, by its directory in `/proc`.
    threads: BTreeMap<PathBuf, Duration>,
}

/// Adds one row per binary, with its CPU time relative to the first binary.
pub(crate) fn measure(run: &mut Run, binaries: &[PathBuf], chains: usize) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let mut clusters: Vec<_> =
        binaries.iter().map(|binary| IdleCluster::start(&runtime, binary, chains)).collect();
    thread::sleep(WARM_UP);

    let mut read_all = || clusters.iter_mut().map(IdleCluster::cpu_time).collect::<Vec<_>>();
    let before = read_all();
    let mut after = before.clone();
    let started_at = Instant::now();
    while started_at.elapsed() < MEASUREMENT_TIME {
        thread::sleep(POLL_INTERVAL);
        after = read_all();
    }
    let elapsed = started_at.elapsed();
    assert!(clusters.iter().all(IdleCluster::serves_all_nodes), "a node has lost its cosigner");

    let cores = |index: usize| (after[index] - before[index]).div_duration_f64(elapsed);
    assert!(cores(0) > 0.0, "this kernel reports no CPU time in /proc/PID/task/TID/schedstat");
    for (index, binary) in binaries.iter().enumerate() {
        let goal = ratio_goal(index, MAX_RATIO);
        let row = Row::without_votes(format!("{}, {}", binary.display(), name(chains)))
            .figure(
                "CPU of all cosigners",
                100.0 * cores(index),
                "% of a core",
                Goal::Informational,
            )
            .figure("CPU / CPU of the first", cores(index) / cores(0), "", goal);
        run.add(row);
    }
}

pub(crate) fn name(chains: usize) -> String {
    format!("idle with {chains} {}", if chains == 1 { "chain" } else { "chains" })
}

impl IdleCluster {
    /// Each chain has one node, which all cosigners dial. The nodes run until `runtime` is dropped.
    fn start(runtime: &Runtime, binary: &Path, chains: usize) -> Self {
        let mut cluster =
            Cluster::new(ClusterSpec::new(2, 3).made_by(binary).with_state_recovery());
        let chains = runtime.block_on(make_chains_with::<1>(binary, &cluster, chains));
        let nodes: Vec<Node> = chains.into_iter().flat_map(|chain| chain.nodes.unwrap()).collect();
        let node_addresses = nodes.iter().map(Node::address).collect();
        for node in &nodes {
            cluster.add_validator_for(node.chain(), &cluster.ids(), &node.address());
        }

        cluster.start_all_as(binary);

        for mut node in nodes {
            let has_key = || runtime.block_on(node.public_key()).is_ok();
            wait::until(TIMEOUT, || "a cosigner for an idle node".into(), has_key);
            runtime.spawn(async move {
                loop {
                    node.idle(PING_INTERVAL).await;
                }
            });
        }
        Self { cluster, node_addresses, threads: BTreeMap::new() }
    }

    fn serves_all_nodes(&self) -> bool {
        self.node_addresses.iter().all(|address| holder(&self.cluster, address).is_some())
    }

    /// The CPU time of all threads seen so far. `schedstat` counts nanoseconds, whereas the 10 ms
    /// ticks of `stat` are too coarse for an idle process.
    fn cpu_time(&mut self) -> Duration {
        self.cluster.assert_running();
        for id in self.cluster.ids() {
            let threads = fs::read_dir(format!("/proc/{}/task", self.cluster.pid(id))).unwrap();
            for thread in threads.flatten().map(|entry| entry.path()) {
                // The thread may just have exited.
                let Ok(text) = fs::read_to_string(thread.join("schedstat")) else { continue };
                let nanoseconds = text.split(' ').next().unwrap().parse().unwrap();
                self.threads.insert(thread, Duration::from_nanos(nanoseconds));
            }
        }
        self.threads.values().sum()
    }
}
