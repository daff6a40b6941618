//! Rotates a consensus key on one node by switching its relay to a second cluster, as
//! `docs/chains.md` describes. The node is never restarted.

use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::comet::{Comet, Signer};
use support::findings::wait_finding;
use support::ports;
use support::relay::Relay;
use support::wait::{self, TIMEOUT};

const POWER: u64 = 1;

/// Waits until a future block has a vote by the cluster's key.
fn wait_vote(chain: &Comet, cluster: &Cluster) {
    let mut height = chain.height() + 1;
    let has_voted = || {
        height += 1;
        chain.precommit_flag(&cluster.public_key(), height).is_some()
    };
    wait::until(TIMEOUT, || format!("a vote in a block:\n{}", cluster.log(1)), has_voted);
}

#[test]
#[ignore = "needs Go; step: node"]
fn switching_the_relay_rotates_the_key_and_an_early_switch_can_be_undone() {
    let nodes = [POWER, 100 * POWER].map(|power| {
        let node = Comet::init(true);
        node.set_genesis(CHAIN, power);
        node.pace_blocks("400ms");
        node
    });
    Comet::join(&nodes);
    let [mut ours, mut other] = nodes;

    let spec = || ClusterSpec::new(2, 3).chain_setting("rpc", other.rpc_url());
    let mut old = Cluster::new(spec().key_file(ours.take_key()));
    let mut new = Cluster::new(spec());
    let address = format!("tcp://127.0.0.1:{}", ports::free());
    let mut relay = Relay::start_for(&old, &address);
    new.add_validator(&relay.address);
    old.start_all();
    new.start_all();
    relay.wait_cosigners(3);

    other.start(&Signer::Own);
    other.wait_height(1, TIMEOUT);
    ours.start(&Signer::Remote(address));
    wait_vote(&other, &old);
    wait_finding(&new, 1, "handshake_refused");

    // The switch comes too early, and is undone.
    let mut switch_to = |cluster: &Cluster| {
        relay.change(CHAIN, &["--signer", &cluster.peer_id(1)]);
        wait::until(TIMEOUT, || relay.log(), || cluster.holder().is_some());
    };
    switch_to(&new);
    ours.wait_blocks(2, TIMEOUT);
    wait_finding(&new, 1, "not_in_set");
    switch_to(&old);
    wait_vote(&other, &old);

    other.submit_power(&old.public_key(), 0);
    other.submit_power(&new.public_key(), POWER);
    let is_rotated = || ours.lists_validator(&new.public_key()) == Some(true);
    wait::until(TIMEOUT, || "the new key in the validator set".into(), is_rotated);
    switch_to(&new);
    wait_vote(&other, &new);

    wait_finding(&old, 1, "not_in_set");
    ours.assert_healthy();
    assert!(other.evidence().is_empty());
}
