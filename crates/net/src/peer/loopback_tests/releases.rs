//! Tests with a peer whose release is too old.

use super::*;

fn old_setup(network: &TestNetwork, me: usize) -> Setup {
    let mut setup = network.default_setup(me);
    setup.hello.software = "0.3.0+1a2b3c4d".into();
    setup
}

#[tokio::test]
async fn old_release_is_refused_and_reported_whichever_side_dials() {
    for (current_id, old_id) in [(1, 2), (2, 1)] {
        let mut network = TestNetwork::new(2).await;
        let mut current = network.start(current_id);
        let old = network.start_with(old_setup(&network, old_id));

        let event = current.next().await;
        assert!(
            matches!(event, LinkEvent::UnsupportedRelease { peer } if peer == id(old_id)),
            "{event:?}"
        );

        let sent = current.channels.call(id(old_id), vec![], TEST_TIMEOUT).await;
        let received = old.channels.call_peer(id(current_id), vec![], TEST_TIMEOUT).await;
        for error in [sent.unwrap_err(), received.unwrap_err()] {
            let remedy = format!("upgrade cosigner {old_id} to 0.4.0");
            assert!(error.to_string().contains(&remedy), "{error}");
        }
    }
}

#[tokio::test]
async fn refused_peer_learns_the_reason_and_is_accepted_after_its_upgrade() {
    let mut network = TestNetwork::new(2).await;
    let mut two = network.start(2);

    let status = MockPeer::greet(&old_setup(&network, 1), 2).await.end().await;
    assert!(status.message().contains("0.3.0+1a2b3c4d"), "{status}");
    assert!(matches!(two.next().await, LinkEvent::UnsupportedRelease { .. }));

    let one = network.start(1);
    two.up().await;
    one.channels.call(id(2), vec![], TEST_TIMEOUT).await.unwrap();
    two.channels.call(id(1), vec![], TEST_TIMEOUT).await.unwrap();
}
