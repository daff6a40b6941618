//! Tests of a certificate rotation while the peers are running.

use super::*;

/// The setup of a cosigner after its certificate rotation.
fn rotated_setup(network: &TestNetwork, me: usize, next: &Identity) -> Setup {
    let mut setup = network.default_setup(me);
    setup.rotated = Some(Identity::from_bytes(&next.to_bytes()).unwrap());
    setup
}

/// Whether `peer` accepts a connection with this setup.
async fn connects(setup: &Setup, peer: usize) -> bool {
    // In TLS 1.3, the client finishes its handshake before the server checks its certificate.
    let stream = dialer(setup, peer).connect().await.unwrap();
    let Ok(mut client) = dial::client(stream).await else { return false };
    let hello = tokio_stream::iter([wire::encode_hello(&setup.hello)]);
    client.exchange(hello).await.is_ok()
}

#[tokio::test]
async fn rotated_certificate_replaces_the_link_and_revokes_the_old_one() {
    let mut network = TestNetwork::new(3).await;
    let next = Identity::generate().unwrap();
    let old = network.default_setup(1);
    let new = rotated_setup(&network, 1, &next);
    let setup = network.default_setup(3);
    let certificates = setup.certificates.clone();
    let mut three = network.start_with(setup);

    assert!(!connects(&new, 3).await, "the new certificate is not accepted yet");
    certificates.send_modify(|known| assert!(known.accept(id(1), next.pin()).unwrap()));

    let mut before = MockPeer::greet(&old, 3).await;
    assert_eq!(three.up().await.0.peer, id(1));

    // A connection without a hello does not complete the rotation. `certificate use` opens such a
    // connection.
    drop(dialer(&new, 3).connect().await.unwrap());
    assert!(certificates.borrow().accepts(id(1), network.identities[0].pin()));

    let _after = MockPeer::greet(&new, 3).await;
    // Each peer has one link, so the new link replaces the old one.
    assert_eq!(three.down().await.0, id(1));
    assert_eq!(three.up().await.0.peer, id(1));
    before.end().await;
    assert_eq!(certificates.borrow().current(id(1)), Some(next.pin()));
    assert!(!connects(&old, 3).await, "the previous certificate must be refused");
    assert!(connects(&new, 3).await);
}

#[tokio::test]
async fn dialer_refuses_a_rotated_certificate_until_it_is_accepted() {
    let mut network = TestNetwork::new(2).await;
    let next = Identity::generate().unwrap();
    let setup = rotated_setup(&network, 2, &next);
    let one = network.default_setup(1);
    let _two = network.start_with(setup);

    let dialer = dialer(&one, 2);
    let refused = dialer.connect().await.err().unwrap().to_string();
    let remedy = format!("cosigner certificate accept 2 {}", next.pin());
    assert!(refused.contains(&remedy), "{refused}");

    one.certificates.send_modify(|known| assert!(known.accept(id(2), next.pin()).unwrap()));
    let stream = dialer.connect().await.unwrap();
    assert_eq!((stream.caller.member, stream.caller.certificate), (id(2), next.pin()));
}

/// An attacker with the old key may have connected before the rotation.
#[tokio::test]
async fn open_connection_closes_when_its_certificate_is_revoked() {
    let mut network = TestNetwork::new(2).await;
    let next = Identity::generate().unwrap();
    let old = network.default_setup(1);
    let setup = network.default_setup(2);
    let certificates = setup.certificates.clone();
    let mut two = network.start_with(setup);
    let mut mock_peer = MockPeer::greet(&old, 2).await;
    two.up().await;

    certificates.send_modify(|known| {
        known.accept(id(1), next.pin()).unwrap();
    });
    mock_peer.send(Message::Ping(1)).await;
    assert_eq!(two.message().await.0, id(1), "both are accepted");

    certificates.send_modify(|known| assert!(known.record_use(id(1), next.pin())));
    assert_eq!(two.down().await.0, id(1));
    mock_peer.end().await;
}
