//! Restarts after a planned stop (SIGTERM) in a 2-of-3 cluster whose cosigner 3 is offline.
//!
//! State recovery would normally wait for cosigner 3. A planned stop leaves a stop record, which
//! lets the cosigner resume with an answer from the remaining peer, its confirmer. The tests check
//! that this works, and that a crash or a restored disk image does not get the same shortcut.

use std::fs;
use std::path::PathBuf;

use cosigner_home::store::Store;
use rustix::process::{Pid, Signal, kill_process};
use support::cli::run_ok;
use support::cluster::{Cluster, ClusterSpec};
use support::disk;
use support::mock_node::{Kind, MockNode, NodeRequest};
use support::refusal::assert_refused;
use support::second_chain::add_chains;
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};

use super::backups::{backup, lose_machine, restore};

fn spec() -> ClusterSpec {
    ClusterSpec::new(2, 3).give_up_after("never")
}

fn lose_third(cluster: &mut Cluster) {
    cluster.wait_peers_connected();
    cluster.kill(3);
    [1, 2].into_iter().for_each(|id| cluster.wait_offline(id, &[3]));
}

fn degraded() -> (Cluster, MockNode) {
    let (mut cluster, node) = started(spec());
    lose_third(&mut cluster);
    (cluster, node)
}

fn image_of_second(cluster: &Cluster) -> PathBuf {
    let image = cluster.directory().join("image");
    disk::copy(&cluster.home(2).join("state"), &image);
    image
}

fn wait_recovered(cluster: &Cluster, id: usize) {
    wait::until(TIMEOUT, || cluster.log(id), || cluster.recovery_status(id).is_none());
}

#[test]
fn machines_reboot_in_turn_with_several_chains_while_a_cosigner_is_offline() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(spec().shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    let mut nodes = add_chains(&cluster, &["second-1", "third-1"]);
    nodes.push(node);
    cluster.start_all();
    lose_third(&mut cluster);

    for (height, id) in (1..).zip([2, 1, 2]) {
        cluster.terminate(id);
        cluster.reboot(id);
        cluster.start(id);
        wait_recovered(&cluster, id);
        nodes.iter_mut().for_each(|node| signs(node, height));
    }
    assert!(cluster.log(2).contains("Keep cosigner 1 running"));
}

#[test]
fn cosigner_restored_from_a_backup_confirms_a_later_reboot() {
    let (mut cluster, mut node) = started(spec());
    // Its peers must know an incarnation above the first one of a restored home directory.
    cluster.kill(1);
    cluster.reboot(1);
    cluster.start(1);
    wait_recovered(&cluster, 1);

    backup(&cluster, 1, "1.backup");
    lose_machine(&mut cluster, 1);
    assert_eq!(restore(&cluster, 1, "1.backup", &[]).0, 0);
    cluster.start(1);
    wait_recovered(&cluster, 1);
    lose_third(&mut cluster);
    signs(&mut node, 2);

    cluster.terminate(2);
    cluster.reboot(2);
    cluster.start(2);
    wait_recovered(&cluster, 2);
    signs(&mut node, 3);
}

#[test]
fn image_from_a_planned_stop_does_not_resume_a_second_time() {
    let (mut cluster, mut node) = degraded();
    cluster.terminate(2);
    let image = image_of_second(&cluster);
    cluster.start(2);
    wait_recovered(&cluster, 2);

    // Cosigner 1 keeps running, and learns nothing of height 2.
    cluster.pause(1);
    cluster.start(3);
    node.hang_up();
    signs(&mut node, 2);
    [2, 3].into_iter().for_each(|id| cluster.kill(id));
    cluster.resume(1);

    disk::restore_state(&cluster, 2, &image);
    cluster.reboot(2);
    cluster.start(2);
    cluster.wait_recovery_blocked_on(2, &[3]);
    cluster.start(3);
    wait_recovered(&cluster, 2);
    assert_refused(&cluster, &mut node, &NodeRequest::new(Kind::Precommit, 2, [2; 32]));
}

#[test]
fn image_from_before_a_planned_stop_does_not_continue_its_incarnation() {
    let (mut cluster, _node) = degraded();
    let image = disk::snapshot(&mut cluster, 2, "state", "running");
    cluster.terminate(2);

    disk::restore_state(&cluster, 2, &image);
    cluster.start(2);
    cluster.wait_recovery_blocked_on(2, &[3]);
}

#[test]
fn restart_after_a_planned_stop_waits_for_the_confirmer() {
    let (mut cluster, mut node) = degraded();
    cluster.terminate(2);
    cluster.kill(1);

    [3, 2].into_iter().for_each(|id| cluster.start(id));
    let names_confirmer = |line: String| {
        line.contains("1 of 2 responses received, waiting for cosigner 1 (it must confirm")
    };
    wait::until(
        TIMEOUT,
        || cluster.log(2),
        || cluster.recovery_status(2).is_some_and(names_confirmer),
    );

    cluster.kill(3);
    cluster.start(1);
    wait_recovered(&cluster, 2);
    signs(&mut node, 2);
}

#[test]
fn rebooted_cosigner_reports_that_its_confirmer_has_restarted() {
    let (mut cluster, _node) = degraded();
    cluster.terminate(2);
    cluster.reboot(2);
    cluster.kill(1);

    [1, 2].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_recovery_blocked_on(2, &[3]);
    let is_logged = || cluster.log(2).contains("the planned stop was not confirmed");
    wait::until(TIMEOUT, || cluster.log(2), is_logged);
}

#[test]
fn both_remaining_cosigners_restart_at_once() {
    let (mut cluster, mut node) = degraded();
    for height in 2..=3 {
        for id in [1, 2] {
            let pid = Pid::from_raw(cluster.pid(id).try_into().unwrap()).unwrap();
            kill_process(pid, Signal::TERM).unwrap();
        }
        [1, 2].into_iter().for_each(|id| assert!(cluster.wait_ended(id).success()));

        [1, 2].into_iter().for_each(|id| cluster.start(id));
        [1, 2].into_iter().for_each(|id| wait_recovered(&cluster, id));
        signs(&mut node, height);
    }
}

#[test]
fn reload_and_crash_leave_no_stop_record() {
    let (mut cluster, _node) = degraded();
    let settings = cluster.home(2).join("cosigner.toml");
    fs::write(&settings, fs::read_to_string(&settings).unwrap().replace("\"never\"", "\"9s\""))
        .unwrap();
    run_ok(cluster.home(2), &["reload", "--force"], "");
    assert_eq!(cluster.log(2).matches(r#""message":"started""#).count(), 2);
    assert!(!cluster.log(2).contains("planned stop"));

    cluster.kill(2);
    cluster.reboot(2);
    cluster.start(2);
    cluster.wait_recovery_blocked_on(2, &[3]);
}

#[test]
fn export_works_after_a_planned_stop_and_does_not_revive_its_incarnation() {
    let (mut cluster, _node) = degraded();
    cluster.terminate(2);

    // An earlier release would sign at once if it found the tag.
    let tag = |name: &str| {
        let copy = cluster.directory().join(name);
        disk::copy(&cluster.home(2).join("state/db"), &copy);
        Store::open(&copy).unwrap().get("incarnation", b"tag").unwrap()
    };
    assert_eq!(tag("stopped"), None);
    let output = run_ok(cluster.home(2), &["state", "export"], "");
    assert!(output.contains("also stop cosigner 1"), "{output}");
    assert_eq!(tag("exported"), None);

    cluster.start(2);
    wait_recovered(&cluster, 2);
}

fn wait_for_confirmer(cluster: &Cluster, id: usize, progress: &str) {
    let expected =
        format!("{progress} responses received, waiting for cosigner 1 (it must confirm");
    let is_waiting = || cluster.recovery_status(id).is_some_and(|line| line.contains(&expected));
    wait::until(TIMEOUT, || cluster.log(id), is_waiting);
}

/// A 3-of-5 cluster whose cosigner 2 has stopped. Of its confirmers, 3 is running and 1 is paused.
fn stopped_with_one_of_two_confirmers() -> (Cluster, MockNode) {
    let (mut cluster, node) = started(ClusterSpec::new(3, 5).give_up_after("never"));
    cluster.wait_peers_connected();
    [4, 5].into_iter().for_each(|id| cluster.kill(id));
    cluster.wait_offline(2, &[4, 5]);
    cluster.terminate(2);
    cluster.pause(1);
    (cluster, node)
}

#[test]
fn rebooted_cosigner_resumes_after_restarts_that_a_confirmer_has_answered() {
    let (mut cluster, mut node) = stopped_with_one_of_two_confirmers();
    cluster.reboot(2);
    for stop in [Cluster::kill, Cluster::terminate].repeat(5) {
        cluster.start(2);
        wait_for_confirmer(&cluster, 2, "1 of 2");
        stop(&mut cluster, 2);
    }

    cluster.resume(1);
    cluster.start(2);
    wait_recovered(&cluster, 2);
    signs(&mut node, 2);
}

#[test]
fn confirmer_that_has_answered_can_be_restarted() {
    let (mut cluster, mut node) = stopped_with_one_of_two_confirmers();
    cluster.start(2);
    wait_for_confirmer(&cluster, 2, "1 of 2");

    [2, 3].into_iter().for_each(|id| cluster.kill(id));
    cluster.resume(1);
    [2, 3].into_iter().for_each(|id| cluster.start(id));
    wait_recovered(&cluster, 2);
    signs(&mut node, 2);
}

#[test]
fn waiting_cosigner_resumes_after_a_reboot_but_its_image_does_not_resume_again() {
    for reboots in [false, true] {
        let (mut cluster, _node) = degraded();
        cluster.terminate(2);
        cluster.pause(1);
        for _ in 0..2 {
            cluster.reboot(2);
            cluster.start(2);
            wait_for_confirmer(&cluster, 2, "0 of 1");
            cluster.kill(2);
        }
        let image = image_of_second(&cluster);
        cluster.resume(1);
        cluster.start(2);
        wait_recovered(&cluster, 2);

        cluster.kill(2);
        disk::restore_state(&cluster, 2, &image);
        if reboots {
            cluster.reboot(2);
        }
        cluster.start(2);
        cluster.wait_recovery_blocked_on(2, &[3]);
    }
}

#[test]
fn image_from_before_a_waiting_cosigner_answered_a_peer_is_detected() {
    let (mut cluster, _node) = degraded();
    cluster.terminate(2);
    cluster.kill(1);
    cluster.start(2);
    wait_for_confirmer(&cluster, 2, "0 of 1");
    let image = disk::snapshot(&mut cluster, 2, "state", "waiting");
    cluster.reboot(3);
    cluster.start(3);
    cluster.wait_recovery_blocked_on(3, &[1]);

    [2, 3].into_iter().for_each(|id| cluster.kill(id));
    disk::restore_state(&cluster, 2, &image);
    [1, 2].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_recovery_blocked_on(2, &[3]);
}

#[test]
fn leader_that_loses_its_peer_during_the_shutdown_resumes_after_a_reboot() {
    let (mut cluster, mut node) = degraded();
    let leader = cluster.wait_leader();
    let peer = 3 - leader;
    cluster.pause(peer);
    cluster.terminate(leader);

    cluster.resume(peer);
    cluster.reboot(leader);
    cluster.start(leader);
    wait_recovered(&cluster, leader);
    signs(&mut node, 2);
}
