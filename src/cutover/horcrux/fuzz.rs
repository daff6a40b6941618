//! For tests/fuzz: the parsers of what Horcrux's machines print.

use super::rolling::{lagging, newest_vote, parse_votes, split_chains};
use super::{Horcrux, Member};
use crate::cutover::node::NodeFacts;
use crate::cutover::reply::Fields;
use crate::cutover::request::Request;
use crate::cutover::unit::Unit;

/// A first run accepts no machine without its shard, and removes only entries that it has read.
pub(in crate::cutover) fn check_member(
    settings: &str,
    shards: &str,
    node: NodeFacts,
    request: &Request,
) {
    let fields = || Fields(settings.into());
    let member = Member {
        signer: request.signers[0].clone(),
        unit: Unit { name: "horcrux".into(), properties: fields() },
        machine: node.machine.clone(),
        settings: fields(),
        shards: Fields(shards.into()),
        addresses: fields(),
    };

    let nodes = [node];
    for entry in member.move_arguments(&request.chain, &nodes).iter().skip(3) {
        assert!(settings.contains(&format!("chainNodes.privValAddr {entry}")));
    }
    let has_shard = member.has_shard();
    assert!(Horcrux(vec![member]).check(&nodes, 1, false).is_err() || has_shard);
}

/// Every machine lags behind the newest vote, because none has a later one.
pub(in crate::cutover) fn check_votes(machines: [&str; 3]) {
    let machines = machines.map(parse_votes);
    let (voting, idle) = split_chains(&machines);
    for chain in voting.iter().chain(&idle) {
        let newest = newest_vote(&machines, chain).map(|vote| vote.height);
        assert_eq!(newest.and_then(|height| lagging(&machines, chain, height)), Some(0));
    }
}
