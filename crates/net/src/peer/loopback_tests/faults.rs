//! Peers that misuse their links are reported, and do not delay other peers.

use std::time::Instant;

use cosigner_core::frost::RawCommitment;

use super::*;

/// Collects the reported faults until no event has arrived for a short time.
async fn faults(cosigner: &mut TestCosigner) -> Vec<(MemberId, Misbehaviour)> {
    let quiet = Duration::from_millis(200);
    while let Ok(Some(event)) = timeout(quiet, cosigner.events.recv()).await {
        if let LinkEvent::Fault { peer, kind } = event {
            cosigner.faults.push((peer, kind));
        }
    }
    std::mem::take(&mut cosigner.faults)
}

#[tokio::test]
async fn malformed_messages_are_attributed_to_their_sender() {
    let mut network = TestNetwork::new(2).await;
    let setup = network.default_setup(1);
    let mut two = network.start(2);

    for malformed in [
        wire::encode_hello(&setup.hello),
        Envelope::default(),
        wire::empty_signers(200_000),
        wire::commitments_of(5 << 20),
    ] {
        let mut one = MockPeer::greet(&setup, 2).await;
        two.up().await;
        one.send.send(malformed).await.unwrap();
        one.end().await;
        assert_eq!(faults(&mut two).await, [(id(1), Misbehaviour::MalformedMessage)]);
    }
}

#[tokio::test]
async fn forged_incarnation_is_attributed_to_its_sender() {
    let mut network = TestNetwork::new(3).await;
    let setup = network.default_setup(1);
    let mut two = network.start(2);

    let incarnation = Incarnation { number: 9, id: [9; 16] };
    let signed_by = |signer: usize, member| {
        SignedIncarnation::sign(&network.identities[signer - 1], id(member), incarnation).unwrap()
    };

    for forged in [
        Message::Superseded(signed_by(1, 2)),
        Message::Superseded(signed_by(1, 3)),
        Message::AskRecovery(signed_by(3, 3)),
        Message::AskRecovery(signed_by(1, 3)),
    ] {
        let mut one = MockPeer::greet(&setup, 2).await;
        two.up().await;
        one.send(forged).await;
        one.end().await;
        assert_eq!(faults(&mut two).await, [(id(1), Misbehaviour::ForgedIncarnation)]);
    }
}

#[tokio::test]
async fn flooding_peer_is_reported_while_other_peers_are_served() {
    let mut network = TestNetwork::new(3).await;
    let mut three = network.start(3);
    let one = MockPeer::greet(&network.default_setup(1), 3).await;
    three.up().await;

    for number in 0..1000 {
        one.send(Message::Ping(number)).await;
    }
    let mut held = Vec::new();
    for _ in 0..256 {
        held.push(three.message().await.3);
    }

    let two = MockPeer::greet(&network.default_setup(2), 3).await;
    three.up().await;
    two.send(Message::Ping(7)).await;
    assert_eq!(three.message().await.0, id(2));
    assert_eq!(faults(&mut three).await, [(id(1), Misbehaviour::TooManyRequests)], "once");
}

#[tokio::test]
async fn peer_that_stops_reading_is_reported() {
    let mut network = TestNetwork::new(2).await;
    let mut two = network.start(2);
    let _one = MockPeer::greet(&network.default_setup(1), 2).await;
    let (link, _) = two.up().await;
    let commitments = vec![RawCommitment([1; 64]); MAX_COMMITMENTS];
    while link.send(Message::Commitments(commitments.clone())).is_ok() {}
    assert_eq!(faults(&mut two).await, [(id(1), Misbehaviour::NotReading)]);
}

#[tokio::test]
async fn rapidly_reconnecting_peer_is_rate_limited_and_reported() {
    let mut network = TestNetwork::new(3).await;
    let mut three = network.start(3);
    let setup = network.default_setup(1);

    let started = Instant::now();
    let mut mock_peers = Vec::new();
    let mut refused = 0;
    for _ in 0..60 {
        let hello = vec![wire::encode_hello(&setup.hello)];
        match MockPeer::connect(&setup, 3, hello).await {
            Ok(mock_peer) => mock_peers.push(mock_peer),
            Err(status) => {
                assert_eq!(status.code(), tonic::Code::ResourceExhausted);
                refused += 1;
            }
        }
    }

    // Cosigner 2 is admitted immediately, regardless of what cosigner 1 does.
    let two = MockPeer::greet(&network.default_setup(2), 3).await;
    two.send(Message::Ping(1)).await;

    let mut ups = 0;
    let mut found = false;
    while let Ok(Some(event)) = timeout(Duration::from_millis(500), three.events.recv()).await {
        match event {
            LinkEvent::Up { link, .. } if link.peer == id(1) => ups += 1,
            LinkEvent::Message { peer, .. } => found |= peer == id(2),
            LinkEvent::Fault { peer, kind } => three.faults.push((peer, kind)),
            _ => {}
        }
    }

    let max_ups = 2 + started.elapsed().as_millis() / 100;
    assert!(found && ups <= max_ups, "{ups} of {max_ups}");
    if refused > 0 {
        assert!(three.faults.contains(&(id(1), Misbehaviour::Reconnects)), "{refused}");
    }
}

#[tokio::test]
async fn repeated_malformed_messages_delay_reconnection() {
    let mut network = TestNetwork::new(2).await;
    let setup = network.default_setup(1);
    let mut two = network.start(2);

    let mut waited = Vec::new();
    for _ in 0..4 {
        let started = Instant::now();
        let mut one = MockPeer::greet(&setup, 2).await;
        two.up().await;
        waited.push(started.elapsed());
        one.send.send(Envelope::default()).await.unwrap();
        one.end().await;
        two.down().await;
    }

    assert!(waited[3] >= Duration::from_millis(350), "{waited:?}");
}
