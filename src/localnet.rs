//! A 2-of-3 cluster and a validator on this machine, to try them out: `cosigner localnet`.
//!
//! The members are processes of this program, made by `split-key` and `start` as an operator would. The
//! validator is [`node`], or a real CometBFT. Everything is on loopback and in temporary directories.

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
use self::process::failed;
use cluster::Signed;
use node::drive::Block;

pub use throwaway::{free_port, write_throwaway_key};

const CHAIN: &str = "localnet-1";
/// A height that takes longer is not coming.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct Show {
    /// End after so many blocks; `None`: go on until a signal.
    pub blocks: Option<u64>,
    /// Between two blocks.
    pub interval: Duration,
    /// Kill the leader after some blocks and start it again later, again and again.
    pub kill_leader: bool,
    /// A CometBFT program, in the place of the small validator.
    pub cometbft: Option<PathBuf>,
}

/// Starts everything, shows a line for each block, and removes everything again.
pub fn run(show: &Show) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed("cannot start the async runtime"))?;
    runtime.block_on(async {
        tokio::select! {
            // First, so that no signal comes before somebody listens for it.
            biased;
            signal = ended_by_signal() => signal.map_err(failed("cannot install signal handlers")),
            // What was begun is dropped here: that ends the processes and removes their files.
            ended = show_blocks(show) => ended,
        }
    })
}

async fn ended_by_signal() -> io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    tokio::select! {
        interrupted = tokio::signal::ctrl_c() => interrupted,
        _ = terminate.recv() => Ok(()),
        _ = hang_up.recv() => Ok(()),
    }
}

async fn show_blocks(show: &Show) -> io::Result<()> {
    let failover = show.kill_leader.then(Failover::default);
    let mut screen = Screen { blocks: show.blocks, failover, ..Screen::default() };
    match &show.cometbft {
        None => with_small_validator(show, &mut screen).await,
        Some(program) => with_cometbft(program.clone(), show, &mut screen).await,
    }
}

async fn with_small_validator(show: &Show, screen: &mut Screen) -> io::Result<()> {
    let listening = Node::listen("tcp://127.0.0.1:0", CHAIN).await;
    let mut node = listening.map_err(failed("the simulated node cannot listen"))?;
    let mut cluster = Cluster::start(&node.address(), None).await?;
    screen.begin(&cluster)?;
    let mut plan = Plan {
        height: 1,
        blocks: Some(1),
        interval: show.interval,
        extension_bytes: None,
        public_key: None,
        patience: PATIENCE,
    };
    let mut summary = Summary::default();
    while show.blocks.is_none_or(|blocks| summary.blocks < blocks) {
        let mut shown = Ok(());
        let each = |block: &Block| {
            shown = screen.block(Row::of(block), &mut cluster);
        };
        let driven = drive(&mut node, &plan, &mut summary, each).await;
        driven.map_err(|stopped| cluster.ended_by(&stopped.to_string()))?;
        shown?;
        plan.height += 1;
        plan.blocks = Some(summary.blocks + 1);
    }
    screen.end(Some(&summary))
}

async fn with_cometbft(program: PathBuf, show: &Show, screen: &mut Screen) -> io::Result<()> {
    let mut comet = Comet::init(program, show.interval)?;
    let mut cluster = Cluster::start(comet.signer_address(), Some(comet.key_file())).await?;
    screen.begin(&cluster)?;
    comet.start()?;
    let mut height = 1;
    while show.blocks.is_none_or(|blocks| screen.seen < blocks) {
        let row = comet.committed(height).await?;
        screen.block(row, &mut cluster)?;
        height += 1;
    }
    screen.end(None)
}

/// What is printed, and what happens to the leader meanwhile.
#[derive(Default)]
struct Screen {
    blocks: Option<u64>,
    seen: u64,
    longest: Duration,
    last: Option<Instant>,
    failover: Option<Failover>,
    failovers: u64,
}

impl Screen {
    fn begin(&self, cluster: &Cluster) -> io::Result<()> {
        let leader = cluster.leader().map_or_else(|| "unknown".to_owned(), |id| id.to_string());
        print(&format!(
            "Started a 2-of-3 cluster with a throwaway key (cosigners 1, 2 and 3). Leader: \
             {leader}\nStatus page of cosigner 1: {}\n\n{}",
            cluster.page(),
            HEADER
        ))
    }

    fn block(&mut self, row: Row, cluster: &mut Cluster) -> io::Result<()> {
        let now = Instant::now();
        let gap = self.last.replace(now).map(|last| now - last);
        self.longest = self.longest.max(gap.unwrap_or_default());
        self.seen += 1;
        print(&row.line(gap, cluster))?;
        let Some(failover) = &mut self.failover else { return Ok(()) };
        let left = self.blocks.map(|blocks| blocks.saturating_sub(self.seen));
        let (events, survived) = failover.after_block(self.seen, left, cluster)?;
        self.failovers += u64::from(survived);
        events.iter().try_for_each(|event| print(&format!("{:>8}  -- {event}\n", "")))
    }

    fn end(&self, summary: Option<&Summary>) -> io::Result<()> {
        let Self { seen, failovers, longest, .. } = self;
        let gap = longest.as_millis();
        print(&format!("\nlocalnet: blocks={seen} failovers={failovers} longest_gap_ms={gap}\n"))?;
        if let Some(summary) = summary {
            print(&format!("validator: {}\n", summary.to_string().trim_start_matches("summary ")))?;
        }
        print(
            "This is a demo, not a benchmark. All processes share this machine, and the binary may \
             be an unoptimized build.\n",
        )
    }
}

/// Unlike `println!`, does not panic when the reader has gone.
fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    written.map_err(failed("cannot write to standard output"))
}

/// Over the lines of the blocks.
const HEADER: &str = "  height  round   interval  leader   signers     precommit\n";

/// A block as the validator saw it.
struct Row {
    height: i64,
    round: i32,
    /// What was not as usual.
    remark: String,
}

impl Row {
    fn of(block: &Block) -> Self {
        let remark = match (block.refused, block.retries) {
            (0, 0) => String::new(),
            (0, retries) => format!("retries: {retries}"),
            (refused, _) => format!("refusals: {refused}"),
        };
        Self { height: block.height, round: block.round, remark }
    }

    fn line(&self, gap: Option<Duration>, cluster: &Cluster) -> String {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let after = gap.map(|gap| format!("{} ms", gap.as_millis())).unwrap_or_default();
        let leader = or_dash(cluster.leader().map(|id| id.to_string()));
        let Signed { shares_of, total_ms } = cluster.precommit(self.height);
        let shares = shares_of.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let took = or_dash(total_ms.map(|ms| format!("{ms:.2} ms")));
        let Self { height, round, remark } = self;
        let line = format!(
            "{height:>8} {round:>6} {after:>10} {leader:>7} {shares:>9} {took:>13}  {remark}"
        );
        format!("{}\n", line.trim_end())
    }
}

/// Blocks from one death to the next.
const CYCLE: u64 = 15;
/// The block of a cycle after which the leader dies.
const DEATH: u64 = 5;
/// The block of a cycle after which it is started again.
const RETURN: u64 = 10;

/// Who is dead.
#[derive(Default)]
struct Failover {
    dead: Option<u16>,
    /// Until the first block without it.
    died: Option<Instant>,
}

impl Failover {
    /// What happened, a sentence each, and whether this was the first block after a death. `left`: blocks to
    /// come, if that is known.
    fn after_block(
        &mut self,
        seen: u64,
        left: Option<u64>,
        cluster: &mut Cluster,
    ) -> io::Result<(Vec<String>, bool)> {
        let mut events = Vec::new();
        let died = self.died.take();
        if let (Some(died), Some(dead)) = (died, self.dead) {
            let ms = died.elapsed().as_millis();
            events
                .push(format!("first block without cosigner {dead}, {ms} ms after it was killed"));
        }
        match self.dead {
            // Nothing begins that would not be seen to its end.
            None if seen % CYCLE == DEATH && left.is_none_or(|left| left >= RETURN - DEATH) => {
                if let Some(leader) = cluster.leader() {
                    cluster.kill_member(leader)?;
                    (self.dead, self.died) = (Some(leader), Some(Instant::now()));
                    events.push(format!("killed the leader, cosigner {leader} (kill -9)"));
                }
            }
            Some(dead) if seen % CYCLE == RETURN && left != Some(0) => {
                cluster.start_member(dead)?;
                self.dead = None;
                events.push(format!("restarted cosigner {dead}"));
            }
            _ => {}
        }
        Ok((events, died.is_some()))
    }
}
