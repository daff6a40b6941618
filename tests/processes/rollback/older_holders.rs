//! Disks that are rolled back to before a change of share holders, without a reboot. The boot
//! record must not make them count as current.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use support::cluster::{Cluster, ClusterSpec, command};
use support::disk;
use support::holders::{admit, all_reshare, reshare_pending, without_reload};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::wait::TIMEOUT;

/// Kills all cosigners, restores `copy` on one, and asserts that it starts into state recovery.
fn assert_copy_needs_recovery(cluster: &mut Cluster, id: usize, copy: &std::path::Path) {
    for running in cluster.running() {
        cluster.kill(running);
    }
    disk::copy(copy, cluster.home(id));
    cluster.start(id);
    let reason = support::wait::some(TIMEOUT, || cluster.log(id), || cluster.recovery_status(id));
    assert!(reason.contains("waiting for cosigner"), "{reason}");
}

/// A disk from before a cosigner's first share needs state recovery, even though the cosigner has
/// not restarted and so has not served the chain yet.
#[test]
fn disk_from_before_the_first_share_needs_recovery_even_without_a_restart() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    cluster.start_all();
    cluster.wait_leader();

    let (new, address) = admit(&mut cluster);
    let copy = disk::snapshot(&mut cluster, new, ".", "before");
    without_reload(&cluster, new, || all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]));

    // Use the current watermarks, so that they do not reveal the rollback.
    disk::copy(&cluster.home(new).join("state/watermarks"), &copy.join("state/watermarks"));
    assert_copy_needs_recovery(&mut cluster, new, &copy);
}

/// A disk from before an interrupted change of holders needs state recovery. The new share is
/// active, but the command has not announced that to all cosigners.
#[test]
fn disk_from_before_an_interrupted_change_of_holders_needs_recovery() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    cluster.start_all();
    cluster.wait_leader();

    let (new, address) = admit(&mut cluster);
    let copy = disk::snapshot(&mut cluster, 1, ".", "before");
    for id in [new, 1, 2] {
        reshare_pending(&cluster, id, &["--add", &address]);
    }

    let mut last = command();
    last.args(["reshare", "--add", &address, "--home"]).arg(cluster.home(3));
    let mut running = last.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let stderr_lines = BufReader::new(running.stderr.take().unwrap()).lines();
    for line in stderr_lines.map_while(Result::ok) {
        if line.contains("the new shares are active") {
            cluster.kill(2);
        }
    }
    assert!(!running.wait().unwrap().success(), "the reshare must fail without cosigner 2");

    assert_copy_needs_recovery(&mut cluster, 1, &copy);
}

/// A stale watermark file needs state recovery even if it was written more often than the file from
/// which the last recovery started. The holders do not change in this test.
#[test]
fn stale_watermark_with_a_higher_write_count_needs_recovery() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 2).shared_node(&mock_node.address()));
    mock_node.verify_with(cluster.public_key());
    let mut signs = |height| {
        let outcome = mock_node.ask(&NodeRequest::new(Kind::Prevote, height, [1; 32]), TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Signed(_)), "{outcome:?}");
    };

    cluster.start_all();
    let older_state = disk::snapshot(&mut cluster, 1, "state", "monday");
    // Stay within the 8 writes by which a file may be ahead of its boot record, so that this file
    // could pass for the current one.
    (1..9).for_each(&mut signs);
    let newer_watermark = fs::read(disk::watermark_file(cluster.home(1))).unwrap();

    cluster.kill(1);
    disk::restore_state(&cluster, 1, &older_state);
    cluster.start(1);
    signs(20);

    cluster.terminate(1);
    fs::write(disk::watermark_file(cluster.home(1)), newer_watermark).unwrap();
    let copy = cluster.directory().join("home");
    disk::copy(cluster.home(1), &copy);
    assert_copy_needs_recovery(&mut cluster, 1, &copy);
}

/// A watermark file that was copied from a peer, to replace a lost one, does not prove that the
/// disk is current. Its higher write count says nothing about what this cosigner signed.
#[test]
fn watermark_copied_from_a_peer_does_not_verify_the_disk() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 2));
    cluster.start_all();

    // The write count of cosigner 2 continues from the time of this start.
    cluster.kill(2);
    cluster.reboot(2);
    cluster.start(2);
    cluster.wait_all_ready();

    cluster.terminate(1);
    let [own, other] = [1, 2].map(|id| disk::watermark_file(cluster.home(id)));
    fs::copy(other, own).unwrap();

    let mut export = command();
    export.env("XDG_RUNTIME_DIR", cluster.boot_record_dir(1)).args(["state", "export", "--home"]);
    let stderr = String::from_utf8(export.arg(cluster.home(1)).output().unwrap().stderr).unwrap();
    assert!(stderr.contains("this disk is unverified"), "{stderr}");

    let copy = cluster.directory().join("home");
    disk::copy(cluster.home(1), &copy);
    assert_copy_needs_recovery(&mut cluster, 1, &copy);
    assert!(
        cluster.log(1).contains("was not written by this cosigner's previous process"),
        "{}",
        cluster.log(1)
    );
}
