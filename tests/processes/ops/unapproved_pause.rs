//! A ceiling that no threshold of operators wants must not look like a pause to the alerts.

use std::fs;
use std::path::PathBuf;

use cosigner::types::PublicKey;
use serde_json::Value;
use support::cli::run_ok;
use support::cluster::{CHAIN, Cluster, ClusterSpec, command, confirm_state_command};
use support::findings::{command_in, get, wait_finding};
use support::mock_node::MockNode;
use support::second_chain::add_chains;
use support::staged::wait_recovered;
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};
use support::{disk, key};

fn wait_state(cluster: &Cluster, state: &str) {
    let series = format!("cosigner_chain_state{{chain_id=\"{CHAIN}\",state=\"{state}\"}} 1");
    for id in cluster.running() {
        let describe = || format!("{state} on cosigner {id}: {}", get(cluster, id, "/"));
        wait::until(TIMEOUT, describe, || get(cluster, id, "/metrics").contains(&series));
    }
}

/// The cosigners that hold an approval. Unlike the chain's state, this does not wait for any peer.
fn holders(cluster: &Cluster) -> Vec<usize> {
    let is_holder = |id: &usize| {
        let is_loaded = |status: &Value| !status["chains"][0]["key_state"].is_null();
        let status = || cluster.try_status(*id).filter(is_loaded);
        let status = wait::some(TIMEOUT, || cluster.log(*id), status);
        let chains = status["chains"].as_array().unwrap();
        chains.iter().any(|chain| chain["pause_approved"] == true)
    };
    cluster.running().into_iter().filter(is_holder).collect()
}

fn run_on_two(cluster: &Cluster, args: &[impl AsRef<str>]) {
    let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
    for id in [1, 2] {
        run_ok(cluster.home(id), &args, "");
    }
}

/// A 2-of-3 cluster that two operators have paused at its last signed height.
fn paused_cluster() -> (Cluster, MockNode) {
    let (cluster, mut node) = started(ClusterSpec::new(2, 3).with_state_recovery());
    signs(&mut node, 2);
    run_on_two(&cluster, &["chain", "pause", "--at-height", "2"]);
    (cluster, node)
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

#[test]
fn approval_outlasts_each_reboot_but_not_a_restore_of_all_disks() {
    let (mut cluster, _node) = paused_cluster();
    let start_all = |cluster: &mut Cluster| (1..=3).for_each(|id| cluster.start(id));

    for id in cluster.ids() {
        cluster.kill(id);
        cluster.reboot(id);
        cluster.start(id);
        wait_recovered(&cluster, id);
        wait::until(TIMEOUT, || cluster.log(id), || holders(&cluster).contains(&id));
    }

    for id in cluster.ids() {
        cluster.terminate(id);
        run_on(&cluster, id, "state raise --height 3");
    }
    start_all(&mut cluster);
    (1..=3).for_each(|id| wait_recovered(&cluster, id));
    wait_state(&cluster, "paused");

    let snapshots = [1, 2, 3].map(|id| disk::snapshot(&mut cluster, id, "state", &format!("{id}")));
    run_on_two(&cluster, &["resume", "--no-other-signer"]);
    for is_rebooted in [false, true] {
        for (id, snapshot) in (1..).zip(&snapshots) {
            cluster.kill(id);
            if is_rebooted {
                cluster.reboot(id);
            }
            disk::restore_state(&cluster, id, snapshot);
            run_on(&cluster, id, "state raise --height 4");
        }
        start_all(&mut cluster);
        wait_state(&cluster, "unapproved_pause");
        assert!(holders(&cluster).is_empty());
    }

    // A restart in the same boot trusts the disk.
    (1..=3).for_each(|id| wait_recovered(&cluster, id));
    cluster.terminate(1);
    cluster.start(1);
    wait_state(&cluster, "unapproved_pause");
    assert!(holders(&cluster).is_empty());
}

#[test]
fn lifted_pause_that_only_an_offline_cosigner_has_kept_is_unapproved() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3).with_state_recovery());
    signs(&mut node, 2);
    let snapshots = [1, 2].map(|id| disk::snapshot(&mut cluster, id, "state", &format!("{id}")));
    run_on_two(&cluster, &["chain", "pause", "--at-height", "2"]);
    wait_state(&cluster, "paused");

    cluster.terminate(3);
    run_on_two(&cluster, &["resume", "--no-other-signer"]);
    restore_after_reboot(&mut cluster, &snapshots);
    (1..=3).for_each(|id| cluster.start(id));
    (1..=3).for_each(|id| wait_recovered(&cluster, id));
    wait_state(&cluster, "unapproved_pause");
    assert_eq!(holders(&cluster), [3]);

    run_on_two(&cluster, &["chain", "pause"]);
    wait_state(&cluster, "paused");
}

#[test]
fn ceiling_commands_count_until_their_disks_are_restored() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3).with_state_recovery());
    signs(&mut node, 2);
    let snapshots = [1, 2, 3].map(|id| {
        cluster.terminate(id);
        run_on(&cluster, id, "state ceiling --height 2");
        let image = cluster.directory().join(format!("{id}"));
        disk::copy(&cluster.home(id).join("state"), &image);
        image
    });
    (1..=3).for_each(|id| cluster.start(id));
    (1..=3).for_each(|id| wait_recovered(&cluster, id));
    wait_state(&cluster, "paused");

    run_on_two(&cluster, &["resume", "--no-other-signer"]);
    restore_after_reboot(&mut cluster, &snapshots);
    (1..=3).for_each(|id| cluster.start(id));
    (1..=3).for_each(|id| wait_recovered(&cluster, id));
    wait_state(&cluster, "unapproved_pause");
    assert!(holders(&cluster).is_empty());
}

/// Restores the first cosigners, and leaves them stopped.
fn restore_after_reboot(cluster: &mut Cluster, snapshots: &[PathBuf]) {
    for (id, snapshot) in (1..).zip(snapshots) {
        cluster.kill(id);
        cluster.reboot(id);
        disk::restore_state(cluster, id, snapshot);
    }
}

#[test]
fn rebooted_cosigner_drops_the_approval_of_a_chain_that_it_lacks() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).with_state_recovery());
    let settings = cluster.home(3).join("cosigner.toml");
    let without_chain = fs::read(&settings).unwrap();
    let _nodes = add_chains(&cluster, &["other-1"]);
    let start = |cluster: &mut Cluster, ids: &[usize]| {
        ids.iter().for_each(|id| cluster.start(*id));
        let are_recovered = || (1..=3).all(|id| cluster.recovery_status(id).is_none());
        wait::until(TIMEOUT, || cluster.log(1), are_recovered);
    };

    start(&mut cluster, &[1, 2, 3]);
    run_on_two(&cluster, &["chain", "pause", "--chain-id", "other-1", "--at-height", "5"]);
    wait::until(TIMEOUT, || cluster.log(3), || holders(&cluster) == [1, 2, 3]);

    for id in [1, 3] {
        cluster.kill(id);
        cluster.reboot(id);
    }
    fs::write(&settings, without_chain).unwrap();
    start(&mut cluster, &[1, 3]);

    // The state recovery of cosigner 1 has merged the records of both peers.
    assert_eq!(holders(&cluster), [2]);
}

#[test]
fn boot_record_of_trust_disk_keeps_no_approval() {
    let (mut cluster, _node) = paused_cluster();
    let first = disk::snapshot(&mut cluster, 1, "state", "first");

    cluster.kill(1);
    cluster.reboot(1);
    cluster.start(1);
    wait_recovered(&cluster, 1);
    wait::until(TIMEOUT, || cluster.log(1), || holders(&cluster).contains(&1));
    let second = disk::snapshot(&mut cluster, 1, "state", "second");
    cluster.kill(2);

    restore_after_reboot(&mut cluster, &[first]);
    confirm_state_command(cluster.home(1), "trust-disk", "trust");

    // The boot record contradicts no later image, and the command clears its tag.
    disk::restore_state(&cluster, 1, &second);
    run_on(&cluster, 1, "state raise --height 3");
    cluster.start(1);
    assert_eq!(holders(&cluster), [3]);
}

#[test]
fn boot_record_in_a_previous_directory_keeps_no_approval() {
    let (mut cluster, _node) = paused_cluster();
    cluster.kill(1);
    let image = cluster.directory().join("image");
    disk::copy(cluster.home(1), &image);

    let settings = cluster.home(1).join("cosigner.toml");
    let (old, new) = (cluster.boot_record_dir(1), cluster.other_boot_record_dir());
    let text = fs::read_to_string(&settings).unwrap();
    assert!(text.contains(old.to_str().unwrap()), "{text}");
    fs::write(&settings, text.replace(old.to_str().unwrap(), new.to_str().unwrap())).unwrap();
    cluster.start(1);
    wait_recovered(&cluster, 1);

    [1, 2].into_iter().for_each(|id| cluster.kill(id));
    disk::copy(&image, cluster.home(1));
    cluster.start(1);
    assert_eq!(holders(&cluster), [3]);
}

#[test]
fn lifted_pause_on_a_restored_standalone_signer_is_unapproved() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::file(1).shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    add_whole_key_chain(&cluster, "other-1");
    cluster.start(1);
    signs(&mut node, 2);

    run_on(&cluster, 1, &format!("chain pause --chain-id {CHAIN} --at-height 2"));
    cluster.terminate(1);
    let image = cluster.directory().join("paused");
    disk::copy(cluster.home(1), &image);
    cluster.start(1);
    wait_state(&cluster, "paused");
    run_on(&cluster, 1, &format!("resume --chain-id {CHAIN} --no-other-signer"));

    for (command, state) in [
        (format!("ceiling --chain-id {CHAIN} --height 2"), "paused"),
        (format!("raise --chain-id {CHAIN} --height 3"), "unapproved_pause"),
        ("ceiling --chain-id other-1 --height 3".into(), "unapproved_pause"),
        ("raise --chain-id other-1 --height 3".into(), "unapproved_pause"),
        ("show".into(), "unapproved_pause"),
    ] {
        cluster.terminate(1);
        cluster.reboot(1);
        disk::copy(&image, cluster.home(1));
        run_on(&cluster, 1, &format!("state {command}"));

        // The second start finds the boot record of the first.
        cluster.start(1);
        wait_state(&cluster, state);
        cluster.terminate(1);
        cluster.start(1);
        wait_state(&cluster, state);
    }

    let finding = wait_finding(&cluster, 1, "ceiling_reached");
    run_on(&cluster, 1, &command_in(&finding, "chain pause").join(" "));
    wait_state(&cluster, "paused");
}

/// Runs a command with the cosigner's own boot record directory, which a reboot empties.
fn run_on(cluster: &Cluster, id: usize, line: &str) {
    let mut command = command();
    command.env("XDG_RUNTIME_DIR", cluster.boot_record_dir(id)).args(line.split(' '));
    let output = command.arg("--home").arg(cluster.home(id)).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

fn add_whole_key_chain(cluster: &Cluster, id: &str) {
    let file = cluster.directory().join("other.json");
    let public_key = PublicKey::ed25519(key::write_throwaway(&file)).base64();
    let tables = format!(
        "\n[[chain]]\nid = {id:?}\nkey = {{ backend = \"file\", path = {file:?} }}\n\
         public_key = {public_key:?}\n\n\
         [[validator]]\nchain_id = {id:?}\naddress = \"unix://{}.sock\"\n",
        file.display()
    );

    let settings = cluster.home(1).join("cosigner.toml");
    fs::write(&settings, fs::read_to_string(&settings).unwrap() + &tables).unwrap();
    run_on(cluster, 1, &format!("state init --chain-id {id} --never-signed"));
}
