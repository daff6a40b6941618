//! A ceiling that no threshold of operators wants must not look like a pause to the alerts.

use support::cli::run_ok;
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::disk;
use support::findings::{command_in, get, wait_finding};
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};

fn wait_state(cluster: &Cluster, state: &str) {
    let series = format!("cosigner_chain_state{{chain_id=\"{CHAIN}\",state=\"{state}\"}} 1");
    for id in cluster.running() {
        let describe = || format!("{state} on cosigner {id}: {}", get(cluster, id, "/"));
        wait::until(TIMEOUT, describe, || get(cluster, id, "/metrics").contains(&series));
    }
}

fn run_on_two(cluster: &Cluster, args: &[impl AsRef<str>]) {
    let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
    for id in [1, 2] {
        run_ok(cluster.home(id), &args, "");
    }
}

#[test]
fn ceiling_of_one_operator_is_unapproved_until_a_threshold_confirms_it() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    cluster.terminate(3);
    run_ok(cluster.home(3), &["state", "ceiling", "--height", "2"], "");
    cluster.start(3);
    cluster.wait_all_ready();
    signs(&mut node, 2);
    wait_state(&cluster, "unapproved_pause");

    let finding = wait_finding(&cluster, 1, "ceiling_reached");
    run_on_two(&cluster, &command_in(&finding, "chain pause"));
    wait_state(&cluster, "paused");

    cluster.terminate(1);
    wait_state(&cluster, "paused");
}

#[test]
fn lifted_pause_that_a_restored_disk_brings_back_is_unapproved() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 2));
    run_on_two(&cluster, &["chain", "pause", "--at-height", "5"]);
    let snapshot = disk::snapshot(&mut cluster, 2, "state", "paused");
    run_on_two(&cluster, &["resume", "--no-other-signer"]);

    cluster.kill(2);
    cluster.reboot(2);
    disk::restore_state(&cluster, 2, &snapshot);
    cluster.start(2);
    cluster.wait_all_ready();

    // The watermark never passes the ceiling, so only the peer's ledger shows the lifting.
    signs(&mut node, 5);
    wait_state(&cluster, "unapproved_pause");

    run_on_two(&cluster, &["resume", "--height", "7"]);
    signs(&mut node, 8);
    wait_state(&cluster, "active");
}
