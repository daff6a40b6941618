//! Seeded schedules of accidents, run against the real binary. Disks are rolled back, machines
//! reboot, and chains are handed over to another signer. The operator follows the error messages
//! and the manual. No height may be signed twice.
//!
//! These tests cover what `tests/simulation` does not run: the commands, and the startup of a
//! standalone signer. `scripts/simulate --accidents N` runs more schedules.
//!
//! A disk image is a copy of a home directory, and a simulated reboot erases the boot record.

mod alone;
mod cluster;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use support::cluster::{Cluster, command};
use support::disk;
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::refusal::is_refused;
use support::rng::Rng;
use support::wait::TIMEOUT;

/// A vote that is not signed within this time counts as unsigned.
const SIGN_TIMEOUT: Duration = Duration::from_secs(4);

/// The result of a schedule: the number of signed votes, or a description of the safety violation.
type Outcome = Result<u32, String>;

/// No schedule of accidents makes a standalone signer double-sign.
#[test]
fn no_accident_of_a_node_alone_leads_to_a_second_signature() {
    run_schedules(4, alone::schedule);
}

#[test]
fn no_accident_of_a_cluster_leads_to_a_second_signature() {
    run_schedules(2, cluster::schedule);
}

/// Runs one schedule per seed. The environment can override the first seed and the number of runs.
fn run_schedules(default_runs: u64, schedule: fn(&mut Rng) -> Outcome) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("COSIGNER_SIM_FIRST").unwrap_or(1);
    let runs = number("COSIGNER_ACCIDENTS").unwrap_or(default_runs);

    let mut signed = 0;
    for seed in first..first + runs {
        println!("schedule {seed}");
        let outcome = schedule(&mut Rng::new(seed));
        // `scripts/simulate` searches for this wording.
        signed += outcome.unwrap_or_else(|violation| panic!("seed {seed} breaks: {violation}"));
    }

    println!("{runs} schedules, {signed} votes signed");
    assert!(signed > 0, "nothing was signed");
}

/// A chain's progress across all of its signers.
struct Chain {
    id: &'static str,
    mock_node: MockNode,
    /// The chain's current height.
    height: i64,
    /// The highest height that any signer has signed.
    signed: i64,
}

impl Chain {
    fn new(id: &'static str, mock_node: MockNode) -> Self {
        Self { id, mock_node, height: 0, signed: 0 }
    }

    fn signs(&mut self, height: i64, block: u8) -> bool {
        let sign_outcome = self
            .mock_node
            .ask(&NodeRequest::new(Kind::Precommit, height, [block; 32]), SIGN_TIMEOUT);
        matches!(sign_outcome, SignOutcome::Signed(_))
    }

    /// Requests a conflicting block at the last signed height, and fails unless it is refused.
    fn check_conflict_refused(&mut self, cluster: &Cluster) -> Result<(), String> {
        let ask = NodeRequest::new(Kind::Precommit, self.signed, [2; 32]);
        if self.signed == 0 || is_refused(cluster, &mut self.mock_node, &ask) {
            return Ok(());
        }
        Err(format!("height {} of {} is signed twice", self.signed, self.id))
    }

    /// Requests a vote at the next height. Returns the number of signed votes, 0 or 1.
    fn advance(&mut self) -> u32 {
        self.height += 1;
        // An unanswered request may have been signed anyway, but there is no signature to compare.
        let is_signed = self.signs(self.height, 1);
        if is_signed {
            self.signed = self.height;
        }
        is_signed.into()
    }

    /// Fails if the next signer, which continues above `exported`, would sign a height again.
    fn check_export(&self, exported: i64) -> Result<(), String> {
        if exported < self.signed {
            Err(format!("the next signer signs height {} of {} again", self.signed, self.id))
        } else {
            Ok(())
        }
    }
}

/// Runs a `state` command on a cosigner's machine with the given stdin. Returns its stdout if it
/// succeeds.
fn run_state_command(cluster: &Cluster, id: usize, input: &str, args: &[&str]) -> Option<String> {
    let mut state = command();
    state.env("XDG_RUNTIME_DIR", cluster.boot_record_dir(id)).arg("state").args(args);
    state.arg("--home").arg(cluster.home(id));
    state.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());

    let mut child = state.spawn().unwrap();
    // A command that reads no input may already have exited.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();

    println!("  member {id}: state {}: {}", args.join(" "), output.status);
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// The height that `state export` reports, or `None` if the export is refused.
fn export(cluster: &Cluster, id: usize, chain: &str) -> Option<i64> {
    let file = run_state_command(cluster, id, "", &["export", "--chain-id", chain])?;
    let file: serde_json::Value = serde_json::from_str(&file).unwrap();
    Some(file["height"].as_str().unwrap().parse().unwrap())
}

/// Disk images of one cosigner's home directory.
#[derive(Default)]
struct Images(Vec<PathBuf>);

impl Images {
    fn take(&mut self, cluster: &Cluster, id: usize) {
        let image = cluster.directory().join(format!("image-{id}-{}", self.0.len()));
        disk::copy(cluster.home(id), &image);
        println!("  member {id}: image {}", self.0.len());
        self.0.push(image);
    }

    /// Restores either the newest image or a random one.
    fn restore(&self, cluster: &Cluster, id: usize, rng: &mut Rng) {
        let any = rng.below(u32::try_from(self.0.len()).unwrap());
        let index = rng.pick(&[any, self.0.len() - 1]);
        println!("  member {id}: back to image {index}");
        disk::copy(&self.0[index], cluster.home(id));
    }
}

fn reboot(cluster: &Cluster, id: usize) {
    println!("  member {id}: reboot");
    cluster.reboot(id);
}
