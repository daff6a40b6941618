//! A node that has its public key from another signer names that validator in its votes.

use cosigner::privval::proto::message::Sum;
use support::node::{Outcome, content};

use super::*;

#[test]
fn vote_for_another_validator_is_signed_but_reported_as_a_failure() {
    let mut scenario = Scenario::new(ClusterSpec::file(1)).started();
    let other = PublicKey::ed25519([9; 32]).address();

    scenario.height += 1;
    let fields = NodeRequest::new(Kind::Precommit, scenario.height, [7; 32]).fields;
    let mut request = content::request(CHAIN, &fields, None);
    let Sum::SignVoteRequest(inner) = &mut request else { panic!("{request:?}") };
    inner.vote.as_mut().unwrap().validator_address = other.to_vec();
    let outcome = content::outcome(Some(scenario.mock_node.exchange(&request)));
    assert!(matches!(outcome, Ok(Outcome::Signed(_))), "{outcome:?}");

    let cluster = &scenario.cluster;
    let status = cluster.status(1);
    let counts = &status["chains"][0]["counts"];
    assert!(counts["signed"] == 1 && counts["failed"] == 1 && status["ready"] == true, "{status}");
    let finding = wait_finding(cluster, 1, "other_validator");
    for text in [finding, output_of(cluster, 1, &["explain", "2"])] {
        assert!(text.contains(&hex::encode_upper(other)), "{text}");
    }

    scenario.assert_healthy();
}
