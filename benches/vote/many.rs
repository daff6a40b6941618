//! Measures a cluster's throughput, CPU time and memory with many chains at once.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use support::cluster::{Cluster, ClusterSpec, binary};
use support::node::{Outcome, content};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::chains::{Chain, configure, make_chains_with, vote};
use crate::row::{Goal, Row, milliseconds};
use crate::run::Run;
use crate::site::{max_memory_mib, with_lost};

/// The number of chains for the throughput goal.
const MANY_CHAINS: usize = 100;

/// A quarter as many, to show whether the cost of a signature grows with the number of chains.
const FEWER_CHAINS: usize = 25;

/// The number of chains of a typical provider. They vote at a realistic pace.
const PACED_CHAINS: usize = 20;

const NODES_PER_CHAIN: usize = 1;

/// The time between a paced chain's votes. Together, they request 100 signatures per second.
const VOTE_INTERVAL: Duration = Duration::from_millis(200);

/// Time to establish connections and latency estimates before measuring.
const WARM_UP: Duration = Duration::from_secs(1);

const MEASUREMENT_TIME: Duration = Duration::from_secs(5);

/// The first measured height. No chain reaches it during the warm-up.
const FIRST_HEIGHT: i64 = 2_000;

/// Only one signature in this many is verified, because the nodes share cores with the cosigners.
const VERIFY_ONE_IN: u64 = 20;

/// One tick of the CPU times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// Where `utime` and `stime` are in `/proc/PID/stat`, counted from the field after the name.
const CPU_TIMES: Range<usize> = 11..13;

/// The latencies and lost votes that the nodes observed.
#[derive(Default)]
struct VoteStats {
    took: Vec<Duration>,
    lost: u32,
}

/// Goals for signatures per second, CPU milliseconds per signature, and memory in MiB.
struct Goals {
    rate: Goal,
    cpu: Goal,
    memory: Goal,
}

pub(crate) fn measure(run: &mut Run) {
    let binary = binary();
    let paced = measure_throughput(&binary, PACED_CHAINS, Some(VOTE_INTERVAL));
    run.add(paced.row(&Goals {
        rate: Goal::Informational,
        cpu: Goal::AtMost(1.2),
        memory: Goal::AtMost(35.0),
    }));
    let fewer = measure_throughput(&binary, FEWER_CHAINS, None);
    run.add(fewer.row(&Goals {
        rate: Goal::Informational,
        cpu: Goal::Informational,
        memory: Goal::Informational,
    }));
    let many = measure_throughput(&binary, MANY_CHAINS, None);
    run.add(many.row(&Goals {
        rate: Goal::AtLeast(1000.0),
        cpu: Goal::AtMost(0.6),
        memory: Goal::AtMost(80.0),
    }));
}

/// The signatures per second of a new cluster of `binary`, whose chains ask without a pause.
pub(crate) fn throughput(binary: &Path) -> f64 {
    let measurement = measure_throughput(binary, FEWER_CHAINS, None);
    assert_eq!(measurement.votes.lost, 0, "votes were lost");
    measurement.per_second()
}

/// The result of one throughput measurement.
struct Measurement {
    chains: usize,
    pace: Option<Duration>,
    votes: VoteStats,
    elapsed: Duration,
    /// CPU time of all members together.
    cpu: Duration,
    memory: f64,
}

impl Measurement {
    fn per_second(&self) -> f64 {
        self.votes.took.len() as f64 / self.elapsed.as_secs_f64()
    }

    fn row(&self, &Goals { rate, cpu, memory }: &Goals) -> Row {
        let signatures = self.votes.took.len() as f64;
        let cpu_per_signature = milliseconds(self.cpu) / signatures;
        let asks = match self.pace {
            Some(pace) => format!("with a vote every {} ms", pace.as_millis()),
            None => "ask without a pause".to_owned(),
        };

        let name = format!("2-of-3, {} chains {asks}", self.chains);
        let row = Row::from_votes(name, &self.votes.took)
            .figure("signatures/s, validators on the same cores", self.per_second(), "", rate)
            .figure("CPU of all members for a signature", cpu_per_signature, "ms", cpu)
            .figure("memory of the largest member", self.memory, "MiB", memory);
        with_lost(row, self.votes.lost)
    }
}

/// `pace` is the time between a chain's votes. With `None`, each vote follows the last response.
fn measure_throughput(binary: &Path, count: usize, pace: Option<Duration>) -> Measurement {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).made_by(binary));
    let chains = runtime.block_on(make_chains_with::<NODES_PER_CHAIN>(binary, &cluster, count));
    configure(&cluster, &chains);
    cluster.start_all_as(binary);

    let (chains, _) = ask_all(&runtime, chains, 1, WARM_UP, pace);
    let cpu_before = cpu_time(&cluster);
    let started = Instant::now();
    let (_chains, stats) = ask_all(&runtime, chains, FIRST_HEIGHT, MEASUREMENT_TIME, pace);
    let elapsed = started.elapsed();
    let cpu = cpu_time(&cluster) - cpu_before;
    Measurement {
        chains: count,
        pace,
        votes: stats,
        elapsed,
        cpu,
        memory: max_memory_mib(&cluster),
    }
}

/// Runs all nodes at once, starting at height `first`.
fn ask_all(
    runtime: &Runtime,
    chains: Vec<Chain<NODES_PER_CHAIN>>,
    first: i64,
    duration: Duration,
    pace: Option<Duration>,
) -> (Vec<Chain<NODES_PER_CHAIN>>, VoteStats) {
    runtime.block_on(async {
        let end = Instant::now() + duration;
        let count = u32::try_from(chains.len()).unwrap();
        // Stagger the chains.
        let offset = pace.unwrap_or_default() / count;
        let mut asking: JoinSet<_> = chains
            .into_iter()
            .enumerate()
            .map(|(number, chain)| async move {
                sleep(offset * u32::try_from(number).unwrap()).await;
                ask_until(chain, first, end, pace).await
            })
            .collect();

        let mut chains = Vec::new();
        let mut all = VoteStats::default();
        while let Some(done) = asking.join_next().await {
            let (chain, stats) = done.unwrap();
            chains.push(chain);
            all.took.extend(stats.took);
            all.lost += stats.lost;
        }
        (chains, all)
    })
}

/// Runs one node until `end`.
async fn ask_until(
    mut chain: Chain<NODES_PER_CHAIN>,
    first: i64,
    end: Instant,
    pace: Option<Duration>,
) -> (Chain<NODES_PER_CHAIN>, VoteStats) {
    let mut stats = VoteStats::default();
    let started = Instant::now();
    let [node] = chain.nodes.as_mut().unwrap();
    let mut number = 0;

    while Instant::now() < end {
        let fields = vote(first, number);
        let response = node.ask(&fields, None).await;
        match response.outcome {
            Outcome::Signed(signed) => {
                if number.is_multiple_of(VERIFY_ONE_IN) {
                    content::verify(node.chain(), &chain.key, &fields, None, &signed).unwrap();
                }
                stats.took.push(response.took);
            }
            Outcome::Refused { .. } | Outcome::Unanswered(_) => stats.lost += 1,
        }

        number += 1;
        if let Some(pace) = pace {
            sleep_until(started + pace * u32::try_from(number).unwrap()).await;
        }
    }

    (chain, stats)
}

/// The total CPU time of all cosigners since they started.
fn cpu_time(cluster: &Cluster) -> Duration {
    let ticks_of = |id| {
        let stat = fs::read_to_string(format!("/proc/{}/stat", cluster.pid(id))).unwrap();
        // The process name is in parentheses and may contain spaces.
        let (_, fields) = stat.rsplit_once(") ").unwrap();
        let times = fields.split(' ').skip(CPU_TIMES.start).take(CPU_TIMES.len());
        times.map(|time| time.parse::<u32>().unwrap()).sum::<u32>()
    };
    TICK * cluster.ids().into_iter().map(ticks_of).sum::<u32>()
}
