//! Real processes sign one-megabyte vote extensions, with and without replay protection, in bounded
//! memory.
//!
//! `non_rp` is CometBFT v2's extension without replay protection, whose bytes are signed as they
//! are.

use std::path::Path;

use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::wait::TIMEOUT;

const MEGABYTE: usize = 1 << 20;
/// The limit on a cosigner's peak memory.
const MAX_MEMORY_KIB: u64 = 120 * 1024;

/// Creates nodes on Unix sockets, which are unencrypted. An unoptimised build takes seconds to
/// encrypt a megabyte.
fn fast_mock_nodes(directory: &Path, members: usize) -> Vec<MockNode> {
    let address = |id: usize| format!("unix://{}", directory.join(id.to_string()).display());
    (0..members).map(|id| MockNode::listen_on(&address(id))).collect()
}

/// Starts a cluster in which each cosigner has its own node.
fn cluster(spec: ClusterSpec, mut mock_nodes: Vec<MockNode>) -> (Cluster, Vec<MockNode>) {
    let addresses: Vec<String> = mock_nodes.iter().map(MockNode::address).collect();
    let spec = addresses
        .iter()
        .zip(1..)
        .fold(spec, |spec, (address, id)| spec.validator(id, address.as_str()));
    let mut cluster = Cluster::new(spec.give_up_after("never"));
    mock_nodes.iter_mut().for_each(|mock_node| mock_node.verify_with(cluster.public_key()));
    cluster.start_all();
    (cluster, mock_nodes)
}

fn precommit(height: i64, extension: &[u8], non_rp: Option<&[u8]>) -> NodeRequest {
    let mut ask = NodeRequest::new(Kind::Precommit, height, [3; 32]);
    ask.extension = Some(extension.to_vec());
    ask.non_rp = non_rp.map(<[u8]>::to_vec);
    ask
}

fn assert_signed(mock_node: &mut MockNode, ask: &NodeRequest) {
    let outcome = mock_node.ask(ask, TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Signed(_)), "{outcome:?}");
}

#[test]
fn one_megabyte_extension_is_signed_through_the_leader_and_a_follower() {
    let (mut cluster, mut mock_nodes) =
        cluster(ClusterSpec::new(2, 3), (0..3).map(|_| MockNode::listen()).collect());
    let leader = cluster.wait_leader();
    let follower = if leader == 1 { 2 } else { 1 };

    let extension = vec![0xe7; MEGABYTE];
    for (height, cosigner) in [(1, leader), (2, follower), (3, leader), (4, follower)] {
        // The mock node rejects replies over 10 KiB, so the reply cannot echo the extension.
        assert_signed(&mut mock_nodes[cosigner - 1], &precommit(height, &extension, None));
        println!("height {height} at member {cosigner}: {:?}", mock_nodes[cosigner - 1].took());
    }

    // The same vote may be signed with another extension, through another cosigner.
    let ask = precommit(4, &vec![0xe8; MEGABYTE], None);
    assert_signed(&mut mock_nodes[leader - 1], &ask);

    let long = precommit(5, &vec![0; MEGABYTE + 1], None);
    let refused = mock_nodes[follower - 1].ask(&long, TIMEOUT);
    assert!(
        matches!(&refused, SignOutcome::Refused(reason) if reason.contains("the limit is 1048576"))
    );

    // Extensions without replay protection are refused unless the settings enable them.
    let refused = mock_nodes[follower - 1].ask(&precommit(5, b"", Some(b"raw")), TIMEOUT);
    let names_setting = |reason: &str| reason.contains("non_rp_extensions = true");
    assert!(
        matches!(&refused, SignOutcome::Refused(reason) if names_setting(reason)),
        "{refused:?}"
    );

    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

/// Repeated precommits with two one-megabyte extensions keep every cosigner within its memory
/// limit.
#[test]
#[ignore = "needs minutes; step: large"]
fn repeated_large_v2_extensions_stay_within_the_memory_limit() {
    let sockets = tempfile::tempdir().unwrap();
    let mock_nodes = fast_mock_nodes(sockets.path(), 3);
    let (mut cluster, mut mock_nodes) = cluster(ClusterSpec::new(2, 3).v2(), mock_nodes);
    let leader = cluster.wait_leader();
    let follower = if leader == 1 { 2 } else { 1 };

    for (height, cosigner, raw) in
        [(1, leader, b"".as_slice()), (2, follower, b""), (3, leader, b"raw")]
    {
        assert_signed(&mut mock_nodes[cosigner - 1], &precommit(height, b"", Some(raw)));
    }

    for height in 4..64 {
        let cosigner = if height % 2 == 0 { leader } else { follower };
        let bytes = vec![0xe7; MEGABYTE];
        let raw = vec![0x5a; MEGABYTE];
        assert_signed(&mut mock_nodes[cosigner - 1], &precommit(height, &bytes, Some(&raw)));
    }

    for id in cluster.ids() {
        let resident = cluster.resident_kib(id);
        let peak = cluster.peak_kib(id);
        println!("member {id} of leader {leader}: {resident} KiB now, {peak} KiB at most");
        assert!(peak < MAX_MEMORY_KIB, "member {id}: {peak} KiB");
    }

    // An extension without replay protection is refused if it could be read as a canonical vote.
    // Bytes that only begin like a vote are signed.
    let vote = b"\x76\x08\x02\x11\x39\x30\0\0\0\0\0\0";
    let refused = mock_nodes[leader - 1].ask(&precommit(64, b"", Some(&[0])), TIMEOUT);
    assert!(matches!(&refused, SignOutcome::Refused(reason) if reason.contains("canonical vote")));
    assert_signed(&mut mock_nodes[leader - 1], &precommit(64, b"", Some(vote)));

    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

/// A whole key signs both kinds of one-megabyte extension, as a standalone signer and in a cluster.
#[test]
fn whole_key_signs_both_large_extensions_standalone_and_in_a_cluster() {
    for members in [1, 3] {
        let sockets = tempfile::tempdir().unwrap();
        let mock_nodes = fast_mock_nodes(sockets.path(), members);
        let (mut cluster, mut mock_nodes) = cluster(ClusterSpec::file(members).v2(), mock_nodes);
        if members > 1 {
            cluster.wait_leader();
        }

        for height in 1..6 {
            let cosigner = usize::try_from(height).unwrap() % members;
            let bytes = vec![1; MEGABYTE];
            let raw = vec![2; MEGABYTE];
            assert_signed(&mut mock_nodes[cosigner], &precommit(height, &bytes, Some(&raw)));
        }

        for id in cluster.ids() {
            cluster.terminate(id);
        }
    }
}
