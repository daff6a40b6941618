//! Cosigners that do not serve a chain that their peers serve.
//!
//! `trace.sets` counts the signing sets that were opened.

use std::time::Duration;

use super::cluster::{Cluster, chain, id, prevote};
use crate::signing::SignVerdict;

/// If the leader does not serve the chain, another cosigner (a deputy) coordinates at once.
#[test]
fn leader_that_does_not_serve_a_chain_is_bypassed_immediately() {
    let mut cluster = Cluster::unconnected(2, 3, None);
    cluster.serve_another_chain(id(1));
    cluster.connect_all();
    cluster.set_leader(Some(id(1)));

    for height in 1..4 {
        for at in [2, 3] {
            let reply = cluster.answer(id(at), prevote(height, 1, 6), None);
            assert!(
                matches!(reply.verdict, SignVerdict::Signed(_) | SignVerdict::Repeated(_)),
                "{:?}",
                reply.verdict
            );
            assert_eq!(reply.coordinator, id(2), "the same deputy for both");
        }
    }
    // The periodic watermark reports also show that cosigner 1 cannot sign for the chain.
    cluster.advance(Duration::from_secs(2));
    let peer = &cluster.cosigners[&id(3)].engine.snapshot().reachable[&id(1)];
    assert_eq!(peer.key_ready.get(&chain()), Some(&false), "cosigner 1 must be marked as unable");
}

#[test]
fn peer_that_does_not_serve_a_chain_is_asked_only_once() {
    let mut cluster = Cluster::unconnected(2, 3, None);
    cluster.serve_another_chain(id(1));
    cluster.connect_all();
    cluster.set_leader(Some(id(2)));

    let mut sets = |height| {
        let reply = cluster.answer(id(2), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
        assert_eq!(reply.trace.signers, [id(2), id(3)]);
        reply.trace.sets
    };

    assert_eq!(sets(1), 2, "the first set must try cosigner 1");
    assert_eq!([sets(2), sets(3), sets(4)], [1, 1, 1]);
}
