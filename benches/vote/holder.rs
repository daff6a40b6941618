//! Kills the cosigner whose connection a real CometBFT node is using (the holder), and measures the
//! time until another cosigner has signed.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use support::cluster::{Cluster, ClusterSpec};
use support::comet::{self, Comet, Signer};
use support::failover::wait_holder;
use support::{ports, wait};

use crate::log::{newest_first, now, since};
use crate::row::{Goal, Row, milliseconds};
use crate::run::{Run, report_skipped};

/// The worst of these kills is reported.
const KILLS: usize = 5;

/// The number of blocks before the first kill, and between kills.
const BLOCKS: i64 = 20;

/// Generous, because the machine may be busy with other work.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn measure(run: &mut Run) {
    let version = comet::version();
    let name = format!("CometBFT {version}, the member that it is connected to dies");
    if let Err(reason) = build(&version) {
        return report_skipped(&name, &reason);
    }

    let mut node = Comet::init(false);
    let address = format!("tcp://127.0.0.1:{}", ports::free());
    let shape = ClusterSpec::new(2, 3)
        .key_file(node.take_key())
        .shared_node(&address)
        .give_up_after("never");
    let mut cluster = Cluster::new(shape);
    cluster.start_all();
    node.start(&Signer::Remote(address));
    node.wait_height(BLOCKS, STEP_TIMEOUT);

    let mut gaps = Vec::new();
    for _ in 0..KILLS {
        let holder = wait_holder(&cluster);
        let killed = now();
        cluster.kill(holder);
        let signed = || first_signature(&cluster, killed);
        gaps.push(wait::some(STEP_TIMEOUT, || "a signature of another member".to_owned(), signed));

        cluster.start(holder);
        cluster.wait_ready(holder);
        cluster.wait_peers_connected();
        node.wait_blocks(BLOCKS, STEP_TIMEOUT);
    }

    node.assert_healthy();
    let longest = milliseconds(gaps.into_iter().max().unwrap());
    let label = format!("longest time to the next signature, of {KILLS}");
    run.add(Row::without_votes(name).figure(label, longest, "ms", Goal::AtMost(500.0)));
}

/// Builds the node unless it is already built.
fn build(version: &str) -> Result<(), String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cometbft");
    let built = Command::new(script).arg(version).output().map_err(|error| error.to_string())?;
    if built.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&built.stderr);
    Err(stderr.lines().last().unwrap_or_default().to_owned())
}

/// The time from `from` (a time of day) until any running cosigner next logs `signed`.
fn first_signature(cluster: &Cluster, from: Duration) -> Option<Duration> {
    let after = |id| {
        let log = cluster.log(id);
        let lines = newest_first(&log).map_while(|line| Some((since(from, line.at)?, line)));
        let signed = lines.filter(|(_, line)| line.text("message") == Some("signed"));
        signed.map(|(elapsed, _)| elapsed).min()
    };
    cluster.running().into_iter().filter_map(after).min()
}
