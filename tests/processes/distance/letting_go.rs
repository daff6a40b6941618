//! A node uses one signer connection at a time. A cosigner that cannot get votes signed must
//! therefore close its connection (let go of the node), so that the node reaches a cosigner that
//! can.

use support::cli::run_ok;
use support::disk;
use support::placement::{force_holder, pin_leader};
use support::sites::Sites;
use support::votes::signs;
use support::wait::{self, TIMEOUT};

#[test]
fn cut_off_standby_lets_go_of_the_node_every_time() {
    let mut sites = Sites::proxied([20; 3]);
    let mut node = sites.add_node(1, &[1, 2, 3]);
    sites.cluster.start_all();
    let cluster = &sites.cluster;
    force_holder(cluster, &mut node, 1);
    signs(&mut node, 1);

    sites.network.cut_off(2);
    cluster.wait_offline(2, &[1, 3]);

    for height in 2..=4 {
        force_holder(cluster, &mut node, 2);
        signs(&mut node, height);
    }
}

/// Cosigner 1 is restored from a snapshot with the ceiling of a pause that all cosigners have since
/// lifted. Votes above that ceiling must still be signed.
#[test]
fn restored_ceiling_on_the_holder_and_leader_does_not_stop_the_validator() {
    let mut sites = Sites::proxied([0; 3]);
    let mut node = sites.add_node(1, &[1, 2, 3]);
    let cluster = &mut sites.cluster;
    cluster.start_all();
    signs(&mut node, 1);

    for id in [1, 2] {
        run_ok(cluster.home(id), &["chain", "pause", "--at-height", "2"], "");
    }
    let snapshot = disk::snapshot(cluster, 1, "state", "paused");
    for id in [1, 2] {
        run_ok(cluster.home(id), &["resume", "--no-other-signer"], "");
    }
    signs(&mut node, 10);

    cluster.kill(1);
    cluster.reboot(1);
    disk::restore_state(cluster, 1, &snapshot);
    cluster.start(1);
    let has_recovered = || cluster.recovery_status(1).is_none();
    wait::until(TIMEOUT, || "cosigner 1 to finish state recovery".into(), has_recovered);
    cluster.wait_peers_connected();
    assert!(cluster.status(1)["chains"][0]["ceiling"].is_null());

    for height in 11..=12 {
        pin_leader(cluster, 1);
        force_holder(cluster, &mut node, 1);
        signs(&mut node, height);
    }
}
