//! `cosigner localnet`: a demo with a 2-of-3 cluster and one node on this machine.
//!
//! The cosigners are child processes of this binary, set up with `split-key` and `start` as an
//! operator would. The node is the simulated [`node`] or a real CometBFT. Everything runs on
//! loopback and in temporary directories.

mod cluster;
mod comet;
pub mod node;
mod process;
mod throwaway;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use self::cluster::Cluster;
use self::comet::Comet;
use self::node::Node;
use self::node::drive::{Plan, Summary, drive};
use self::process::with_context;
use cluster::PrecommitLog;
use node::drive::Block;

pub(crate) use throwaway::throwaway_key;
pub use throwaway::write_throwaway_key;

const CHAIN: &str = "localnet-1";
/// How long to wait for one block.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct LocalnetOptions {
    /// Exit after this many blocks; `None` runs until a signal arrives.
    pub blocks: Option<u64>,
    /// The time between blocks.
    pub interval: Duration,
    /// Repeatedly kill the leader, and restart it a few blocks later.
    pub kill_leader: bool,
    /// A CometBFT binary to run instead of the simulated node.
    pub cometbft: Option<PathBuf>,
}

/// Starts the cluster and the node, prints a line for each block, and then cleans up.
pub fn run(options: &LocalnetOptions) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(with_context("cannot start the async runtime"))?;

    runtime.block_on(async {
        tokio::select! {
            // Poll in order, so that the signal handlers are installed before anything starts.
            biased;
            signal = wait_for_signal() => signal.map_err(with_context("cannot install signal handlers")),
            // Dropping this future stops the child processes and removes their files.
            ended = run_demo(options) => ended,
        }
    })
}

async fn wait_for_signal() -> io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    tokio::select! {
        interrupted = tokio::signal::ctrl_c() => interrupted,
        _ = terminate.recv() => Ok(()),
        _ = hang_up.recv() => Ok(()),
    }
}

async fn run_demo(options: &LocalnetOptions) -> io::Result<()> {
    let failover = options.kill_leader.then(Failover::default);
    let mut screen = Screen { blocks: options.blocks, failover, ..Screen::default() };
    match &options.cometbft {
        None => with_simulated_node(options, &mut screen).await,
        Some(binary) => with_cometbft(binary.clone(), options, &mut screen).await,
    }
}

async fn with_simulated_node(options: &LocalnetOptions, screen: &mut Screen) -> io::Result<()> {
    let listening = Node::listen("tcp://127.0.0.1:0", CHAIN).await;
    let mut node = listening.map_err(with_context("the simulated node cannot listen"))?;
    let mut cluster = Cluster::start(&node.address(), None).await?;
    screen.print_header(&cluster)?;

    let mut plan = Plan {
        height: 1,
        blocks: Some(1),
        interval: options.interval,
        extension_bytes: None,
        public_key: None,
        height_timeout: BLOCK_TIMEOUT,
    };
    let mut summary = Summary::default();
    while options.blocks.is_none_or(|blocks| summary.blocks < blocks) {
        let mut printed = Ok(());
        let on_block = |block: &Block| {
            printed = screen.on_block(Row::from_block(block), &mut cluster);
        };
        let result = drive(&mut node, &plan, &mut summary, on_block).await;
        result.map_err(|error| cluster.error_with_logs(&error.to_string()))?;
        printed?;

        plan.height += 1;
        plan.blocks = Some(summary.blocks + 1);
    }

    screen.print_summary(Some(&summary))
}

async fn with_cometbft(
    binary: PathBuf,
    options: &LocalnetOptions,
    screen: &mut Screen,
) -> io::Result<()> {
    let mut comet = Comet::init(binary, options.interval)?;
    let mut cluster = Cluster::start(comet.signer_address(), Some(comet.key_file())).await?;
    screen.print_header(&cluster)?;
    comet.start()?;

    let mut height = 1;
    while options.blocks.is_none_or(|blocks| screen.blocks_seen < blocks) {
        let row = comet.wait_for_commit(height).await?;
        screen.on_block(row, &mut cluster)?;
        height += 1;
    }

    screen.print_summary(None)
}

/// Prints the demo's output, and drives the failover cycle after each block.
#[derive(Default)]
struct Screen {
    blocks: Option<u64>,
    blocks_seen: u64,
    longest_gap: Duration,
    last_block_at: Option<Instant>,
    failover: Option<Failover>,
    failovers: u64,
}

impl Screen {
    fn print_header(&self, cluster: &Cluster) -> io::Result<()> {
        let leader = cluster.leader().map_or_else(|| "unknown".to_owned(), |id| id.to_string());
        print(&format!(
            "Started a 2-of-3 cluster with a throwaway key (cosigners 1, 2 and 3). Leader: \
             {leader}\nStatus page of cosigner 1: {}\n\n{}",
            cluster.status_page_url(),
            HEADER
        ))
    }

    fn on_block(&mut self, row: Row, cluster: &mut Cluster) -> io::Result<()> {
        let now = Instant::now();
        let gap = self.last_block_at.replace(now).map(|last| now - last);
        self.longest_gap = self.longest_gap.max(gap.unwrap_or_default());
        self.blocks_seen += 1;
        print(&row.line(gap, cluster))?;

        let Some(failover) = &mut self.failover else { return Ok(()) };
        let remaining = self.blocks.map(|blocks| blocks.saturating_sub(self.blocks_seen));
        let (events, survived) = failover.after_block(self.blocks_seen, remaining, cluster)?;
        self.failovers += u64::from(survived);
        events.iter().try_for_each(|event| print(&format!("{:>8}  -- {event}\n", "")))
    }

    fn print_summary(&self, summary: Option<&Summary>) -> io::Result<()> {
        let Self { blocks_seen, failovers, longest_gap, .. } = self;
        let gap = longest_gap.as_millis();
        print(&format!(
            "\nlocalnet: blocks={blocks_seen} failovers={failovers} longest_gap_ms={gap}\n"
        ))?;
        if let Some(summary) = summary {
            print(&format!("validator: {}\n", summary.to_string().trim_start_matches("summary ")))?;
        }

        print(
            "This is a demo, not a benchmark. All processes share this machine, and the binary may \
             be an unoptimized build.\n",
        )
    }
}

/// Unlike `println!`, this does not panic on a closed pipe.
fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    written.map_err(with_context("cannot write to standard output"))
}

/// The header of the block table.
const HEADER: &str = "  height  round   interval  leader   signers     precommit\n";

/// One row of the block table: a block as the node saw it.
struct Row {
    height: i64,
    round: i32,
    /// A note on anything unusual, or empty.
    remark: String,
}

impl Row {
    fn from_block(block: &Block) -> Self {
        let remark = match (block.refused, block.retries) {
            (0, 0) => String::new(),
            (0, retries) => format!("retries: {retries}"),
            (refused, _) => format!("refusals: {refused}"),
        };
        Self { height: block.height, round: block.round, remark }
    }

    fn line(&self, gap: Option<Duration>, cluster: &Cluster) -> String {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let interval = gap.map(|gap| format!("{} ms", gap.as_millis())).unwrap_or_default();
        let leader = or_dash(cluster.leader().map(|id| id.to_string()));
        let PrecommitLog { signers, total_ms } = cluster.precommit(self.height);
        let signers = signers.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let took = or_dash(total_ms.map(|ms| format!("{ms:.2} ms")));

        let Self { height, round, remark } = self;
        let line = format!(
            "{height:>8} {round:>6} {interval:>10} {leader:>7} {signers:>9} {took:>13}  {remark}"
        );
        format!("{}\n", line.trim_end())
    }
}

/// The number of blocks in one failover cycle.
const CYCLE_BLOCKS: u64 = 15;
/// The block of a cycle after which the leader is killed.
const KILL_AFTER_BLOCK: u64 = 5;
/// The block of a cycle after which the killed cosigner is restarted.
const RESTART_AFTER_BLOCK: u64 = 10;

/// The state of the kill-and-restart cycle.
#[derive(Default)]
struct Failover {
    /// The member ID of the cosigner that is currently down.
    killed: Option<u16>,
    /// When that cosigner was killed. Cleared at the next block.
    killed_at: Option<Instant>,
}

impl Failover {
    /// Kills or restarts a cosigner when that is due. Returns the events to print, and whether this
    /// was the first block after a kill. `remaining` is the number of blocks to come, if known.
    fn after_block(
        &mut self,
        blocks_seen: u64,
        remaining: Option<u64>,
        cluster: &mut Cluster,
    ) -> io::Result<(Vec<String>, bool)> {
        let mut events = Vec::new();
        let killed_at = self.killed_at.take();
        if let (Some(killed_at), Some(dead)) = (killed_at, self.killed) {
            let ms = killed_at.elapsed().as_millis();
            events
                .push(format!("first block without cosigner {dead}, {ms} ms after it was killed"));
        }

        let can_finish_cycle =
            remaining.is_none_or(|blocks| blocks >= RESTART_AFTER_BLOCK - KILL_AFTER_BLOCK);
        match self.killed {
            None if blocks_seen % CYCLE_BLOCKS == KILL_AFTER_BLOCK && can_finish_cycle => {
                if let Some(leader) = cluster.leader() {
                    cluster.kill_member(leader)?;
                    self.killed = Some(leader);
                    self.killed_at = Some(Instant::now());
                    events.push(format!("killed the leader, cosigner {leader} (kill -9)"));
                }
            }
            Some(dead)
                if blocks_seen % CYCLE_BLOCKS == RESTART_AFTER_BLOCK && remaining != Some(0) =>
            {
                cluster.start_member(dead)?;
                self.killed = None;
                events.push(format!("restarted cosigner {dead}"));
            }
            _ => {}
        }

        Ok((events, killed_at.is_some()))
    }
}
