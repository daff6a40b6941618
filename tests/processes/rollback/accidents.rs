//! Schedules of accidents with the finished program, each from a seed: disks go back, machines reboot, chains go to another
//! signer, and the operator does what messages and manual tell him. No height may be signed twice.
//!
//! This is the simulation of what `tests/simulation` does not run: the commands, and the start of a node alone.
//! `scripts/simulate --accidents N` runs more schedules.

mod alone;
mod cluster;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, command};
use crate::support::disk;
use crate::support::refusal::is_refused;
use crate::support::rng::Rng;
use crate::support::wait::TIMEOUT;

/// A vote that could be signed is signed by then.
const SIGNED_WITHIN: Duration = Duration::from_secs(4);

/// What a schedule comes to: the votes that were signed, or the promise that was broken.
type Outcome = Result<u32, String>;

#[test]
fn no_accident_of_a_node_alone_leads_to_a_second_signature() {
    schedules(4, alone::schedule);
}

#[test]
fn no_accident_of_a_cluster_leads_to_a_second_signature() {
    schedules(2, cluster::schedule);
}

fn schedules(usually: u64, schedule: fn(&mut Rng) -> Outcome) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("COSIGNER_SIM_FIRST").unwrap_or(1);
    let runs = number("COSIGNER_ACCIDENTS").unwrap_or(usually);
    let mut signed = 0;
    for seed in first..first + runs {
        println!("schedule {seed}");
        let outcome = schedule(&mut Rng::new(seed));
        signed += outcome.unwrap_or_else(|promise| panic!("seed {seed} breaks: {promise}"));
    }
    println!("{runs} schedules, {signed} votes signed");
    assert!(signed > 0, "nothing was signed");
}

/// A chain, as all its signers together have seen it.
struct Chain {
    id: &'static str,
    asker: Asker,
    /// The height that it has reached.
    height: i64,
    /// The highest one that any signer has signed.
    signed: i64,
}

impl Chain {
    fn new(id: &'static str, asker: Asker) -> Self {
        Self { id, asker, height: 0, signed: 0 }
    }

    fn signs(&mut self, height: i64, block: u8) -> bool {
        let ending = self.asker.ask(&Ask::new(Kind::Precommit, height, [block; 32]), SIGNED_WITHIN);
        matches!(ending, Ending::Signed(_))
    }

    /// Asks for another block at the height that was signed last.
    fn ask_in_conflict(&mut self, cluster: &Cluster) -> Result<(), String> {
        let ask = Ask::new(Kind::Precommit, self.signed, [2; 32]);
        if self.signed == 0 || is_refused(cluster, &mut self.asker, &ask) {
            return Ok(());
        }
        Err(format!("height {} of {} is signed twice", self.signed, self.id))
    }

    /// Asks for the next height; 1 if it is signed.
    fn advance(&mut self) -> u32 {
        self.height += 1;
        // Without an answer it may have been signed all the same, which nobody can compare.
        let is_signed = self.signs(self.height, 1);
        if is_signed {
            self.signed = self.height;
        }
        is_signed.into()
    }

    /// Another signer goes on above this height.
    fn check_export(&self, exported: i64) -> Result<(), String> {
        match exported < self.signed {
            true => {
                Err(format!("the next signer signs height {} of {} again", self.signed, self.id))
            }
            false => Ok(()),
        }
    }
}

/// A `state` command on a member's machine, with something typed: its standard output, if it succeeds.
fn state(cluster: &Cluster, id: usize, typed: &str, args: &[&str]) -> Option<String> {
    let mut state = command();
    state.env("XDG_RUNTIME_DIR", cluster.memory(id)).arg("state").args(args);
    state.arg("--home").arg(cluster.home(id));
    state.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut running = state.spawn().unwrap();
    // One that asks for nothing may have ended.
    let _ = running.stdin.take().unwrap().write_all(typed.as_bytes());
    let done = running.wait_with_output().unwrap();
    println!("  member {id}: state {}: {}", args.join(" "), done.status);
    done.status.success().then(|| String::from_utf8(done.stdout).unwrap())
}

/// The height in what `state export` writes, unless it refuses.
fn export(cluster: &Cluster, id: usize, chain: &str) -> Option<i64> {
    let file = state(cluster, id, "", &["export", "--chain-id", chain])?;
    let file: serde_json::Value = serde_json::from_str(&file).unwrap();
    Some(file["height"].as_str().unwrap().parse().unwrap())
}

/// The images of one member's home.
#[derive(Default)]
struct Images(Vec<PathBuf>);

impl Images {
    fn take(&mut self, cluster: &Cluster, id: usize) {
        let image = cluster.directory().join(format!("image-{id}-{}", self.0.len()));
        disk::copy(cluster.home(id), &image);
        println!("  member {id}: image {}", self.0.len());
        self.0.push(image);
    }

    /// Puts the newest one back, or any.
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
