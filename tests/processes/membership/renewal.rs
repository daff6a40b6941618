//! Certificate rotation while the cluster is signing.
//!
//! A cosigner creates its next certificate, its peers accept it, and it switches with
//! `certificate use` and a restart.

use std::fs;
use std::sync::atomic::AtomicBool;
use std::thread;

use support::certificates::{accept, certificate, next, others, shown_by_others, wait_renewed};
use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::MockNode;
use support::votes::{Stop, vote_until};
use support::wait;
use support::wait::TIMEOUT;

/// Asserts that no peer accepts a cosigner that presents its previous certificate.
fn assert_previous_certificate_refused(cluster: &mut Cluster, id: usize) {
    let message = format!("former certificate of member {id}");
    let key = cluster.home(id).join("certificate.key");
    let hidden_key = cluster.home(id).join("away");

    cluster.terminate(id);
    fs::rename(&key, &hidden_key).unwrap();
    cluster.start(id);

    let refused = || others(id).all(|other| cluster.log(other).contains(&message));
    wait::until(TIMEOUT, || "the previous certificate to be refused".into(), refused);
    let connected_count = cluster.status(id)["members"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|member| member["connected"] == true)
        .count();
    assert!(connected_count <= 1, "no peer may accept the previous certificate");

    cluster.terminate(id);
    fs::rename(&hidden_key, &key).unwrap();
    cluster.start(id);
    cluster.wait_ready(id);
    cluster.wait_peers_connected();
}

#[test]
fn cluster_keeps_signing_while_all_certificates_are_rotated() {
    let mut node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).shared_node(&node.address());
    let mut cluster = Cluster::new(spec);
    node.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_leader();

    let list = fs::read(cluster.home(1).join("cluster.toml")).unwrap();
    let stopped = AtomicBool::new(false);
    let votes = thread::scope(|scope| {
        let votes = scope.spawn(|| vote_until(&stopped, &mut node));
        let stop = Stop(&stopped);

        // Cosigner 1 follows the manual. `use` is refused until all peers accept the new
        // certificate.
        let new = next(&cluster, 1);
        assert_eq!(next(&cluster, 1), new, "a rerun must print the same fingerprint");
        let refused = certificate(&cluster, 1, &["use"]).unwrap_err();
        assert!(refused.contains("cosigner 2: it does not accept the certificate"), "{refused}");
        accept(&cluster, 1, &new);
        certificate(&cluster, 1, &["use"]).unwrap();
        cluster.terminate(1);
        cluster.start(1);
        cluster.wait_ready(1);
        cluster.wait_peers_connected();
        wait_renewed(&cluster, 1, &new);

        // Cosigner 2 and a peer are killed during the rotation, which is completed afterwards.
        let new = next(&cluster, 2);
        accept(&cluster, 2, &new);
        for id in [3, 2] {
            cluster.restart(id);
            cluster.wait_ready(id);
            cluster.wait_peers_connected();
        }
        assert!(
            shown_by_others(&cluster, 2).iter().all(|shown| shown.contains("next, not used yet"))
        );
        certificate(&cluster, 2, &["use"]).unwrap();
        cluster.restart(2);
        cluster.restart(2);
        cluster.wait_ready(2);
        cluster.wait_peers_connected();
        wait_renewed(&cluster, 2, &new);

        // Cosigner 3 starts a rotation, cancels it, and starts another.
        let new = next(&cluster, 3);
        accept(&cluster, 3, &new);
        certificate(&cluster, 3, &["cancel"]).unwrap();
        for other in others(3) {
            certificate(&cluster, other, &["cancel", "3"]).unwrap();
        }
        let newer = next(&cluster, 3);
        assert_ne!(newer, new);
        accept(&cluster, 3, &newer);
        certificate(&cluster, 3, &["use"]).unwrap();
        cluster.restart(3);
        cluster.wait_ready(3);
        cluster.wait_peers_connected();

        assert_previous_certificate_refused(&mut cluster, 3);
        drop(stop);
        votes.join().unwrap().len()
    });

    println!("{votes} votes, none lost");
    for id in cluster.ids() {
        assert_eq!(
            fs::read(cluster.home(id).join("cluster.toml")).unwrap(),
            list,
            "a rotation must not change the member list"
        );
    }
}

/// A cosigner that was offline during a rotation logs the command that accepts the new certificate.
#[test]
fn cosigner_offline_during_rotation_logs_the_accept_command() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    cluster.start_all();
    cluster.terminate(3);

    let new = next(&cluster, 2);
    certificate(&cluster, 1, &["accept", "2", &new]).unwrap();
    let refused = certificate(&cluster, 2, &["use"]).unwrap_err();
    assert!(refused.contains("cosigner 3: it is not listening"), "{refused}");
    certificate(&cluster, 2, &["use", "--without", "3"]).unwrap();
    cluster.restart(2);
    cluster.wait_ready(2);

    cluster.start(3);
    // Cosigner 2 dials cosigner 3, which in turn dials it for Raft.
    let is_logged = || cluster.log(3).contains("use `cosigner certificate accept`");
    wait::until(TIMEOUT, || "cosigner 3 to log the accept command".into(), is_logged);
    certificate(&cluster, 3, &["accept", "2", &new]).unwrap();
    cluster.wait_peers_connected();

    // A stopped cosigner can accept a certificate for its next start.
    cluster.terminate(1);
    let next = next(&cluster, 3);
    certificate(&cluster, 1, &["accept", "3", &next]).unwrap();
    assert!(certificate(&cluster, 1, &["show"]).unwrap().contains(&next));
}
