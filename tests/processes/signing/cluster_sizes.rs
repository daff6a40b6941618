//! Clusters of several sizes start, sign, and keep signing with n − t cosigners offline.

use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{KINDS, Kind, MockNode, NodeRequest, SignOutcome};
use support::refusal::assert_refused;
use support::rng::Rng;
use support::wait::TIMEOUT;

/// Requests ten heights. Every proposal and vote must be signed.
fn make_blocks(mock_node: &mut MockNode, height: &mut i64) {
    for _ in 0..10 {
        for kind in KINDS {
            let outcome = mock_node.ask(&NodeRequest::new(kind, *height, [3; 32]), TIMEOUT);
            assert!(
                matches!(outcome, SignOutcome::Signed(_)),
                "height {height}, {kind:?}: {outcome:?}"
            );
        }
        *height += 1;
    }
}

fn assert_signs_down_to_threshold(threshold: usize, members: usize) {
    let mut rng = Rng::from_environment();
    let mut mock_node = MockNode::listen();
    // Every cosigner dials the node, so that any survivor can take over the connection.
    let spec = ClusterSpec::new(threshold, members).shared_node(&mock_node.address());
    let mut cluster = Cluster::new(spec.give_up_after("never"));
    mock_node.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_leader();

    let mut height = 1;
    make_blocks(&mut mock_node, &mut height);

    let mut dead = Vec::new();
    while dead.len() < members - threshold {
        let victim = rng.pick(&cluster.running());
        cluster.kill(victim);
        dead.push(victim);
    }
    println!("{threshold}-of-{members}: killed {dead:?}");
    make_blocks(&mut mock_node, &mut height);

    // One more failure leaves fewer cosigners than the threshold.
    let victim = rng.pick(&cluster.running());
    cluster.kill(victim);
    dead.push(victim);
    let ask = NodeRequest::new(Kind::Prevote, height, [3; 32]);
    assert_refused(&cluster, &mut mock_node, &ask);

    for id in dead {
        cluster.start(id);
    }
    cluster.wait_all_ready();
    // Some cosigners may have recorded the refused vote. Repeating the same vote is still allowed.
    let outcome = mock_node.ask(&ask, TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Signed(_)), "after all came back: {outcome:?}");
    height += 1;
    make_blocks(&mut mock_node, &mut height);

    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

#[test]
fn two_of_three_cluster_signs_with_one_cosigner_offline() {
    assert_signs_down_to_threshold(2, 3);
}

#[test]
#[ignore = "needs many processes; step: large"]
fn three_of_five_cluster_signs_with_two_cosigners_offline() {
    assert_signs_down_to_threshold(3, 5);
}

#[test]
#[ignore = "needs many processes; step: large"]
fn four_of_seven_cluster_signs_with_three_cosigners_offline() {
    assert_signs_down_to_threshold(4, 7);
}

#[test]
#[ignore = "needs many processes; step: large"]
fn eight_of_fifteen_cluster_signs_with_seven_cosigners_offline() {
    assert_signs_down_to_threshold(8, 15);
}
