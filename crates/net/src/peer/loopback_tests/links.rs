//! Tests of a link's lifecycle: coming up, going down and reconnecting.
//!
//! Each side starts a link with a hello. Each received message holds a permit. A link is not read
//! while 256 of its permits are held.

use tonic::Code;

use super::*;
use crate::peer::close_reason::CloseReason;
use crate::peer::connection_log::ConnectionLog;
use crate::peer::serve;

fn sink() -> (EventSink, mpsc::UnboundedReceiver<LinkEvent>) {
    mpsc::unbounded_channel()
}

#[tokio::test]
async fn two_cosigners_exchange_messages_in_both_directions() {
    let mut network = TestNetwork::new(2).await;
    let mut one = network.start(1);
    let mut two = network.start(2);
    let (to_two, hello) = one.up().await;
    assert_eq!((to_two.peer, hello), (id(2), network.default_setup(2).hello));
    let (to_one, hello) = two.up().await;
    assert_eq!((to_one.peer, hello), (id(1), network.default_setup(1).hello));

    for number in 0..500 {
        to_two.send(Message::Ping(number)).unwrap();
        to_one.send(Message::Pong(number)).unwrap();
    }
    for number in 0..500 {
        let (peer, link, message, _) = one.message().await;
        assert_eq!((peer, link, message), (id(2), to_two.id, Message::Pong(number)));
        let (peer, link, message, _) = two.message().await;
        assert_eq!((peer, link, message), (id(1), to_one.id, Message::Ping(number)));
    }

    to_one.close();
    assert_eq!(two.down().await, (id(1), to_one.id, "the connection was closed".to_owned()));
    assert_eq!(one.down().await, (id(2), to_two.id, "the connection was closed".to_owned()));
    assert_eq!(to_one.send(Message::Ping(1)), Err(LinkError::Closed(id(1))));
}

#[tokio::test]
async fn link_is_restored_after_a_peer_restarts() {
    let mut network = TestNetwork::new(2).await;
    let mut one = network.start(1);
    let mut two = network.start(2);
    let (before, _) = one.up().await;
    two.up().await;

    two.stop().await;
    assert_eq!(one.down().await.1, before.id);
    assert_eq!(before.send(Message::Ping(1)), Err(LinkError::Closed(id(2))));

    let listener = TcpListener::bind(&network.addresses[1]).await.unwrap();
    let mut two = TestCosigner::start(listener, network.default_setup(2));
    let (after, _) = one.up().await;
    assert!(after.id > before.id);
    two.up().await;
    after.send(Message::Ping(2)).unwrap();
    assert_eq!(two.message().await.2, Message::Ping(2));
}

#[tokio::test]
async fn new_stream_replaces_the_old_one_after_closing_it() {
    let mut network = TestNetwork::new(2).await;
    let mut two = network.start(2);
    let setup = network.default_setup(1);
    let mut first = MockPeer::greet(&setup, 2).await;
    let (old, _) = two.up().await;

    let second = MockPeer::greet(&setup, 2).await;
    assert_eq!(two.down().await.1, old.id);
    let (new, _) = two.up().await;
    assert!(new.id > old.id);
    assert_eq!(first.end().await.code(), Code::Aborted);

    second.send(Message::Ping(3)).await;
    let (peer, link, message, _) = two.message().await;
    assert_eq!((peer, link, message), (id(1), new.id, Message::Ping(3)));
}

/// Dials cosigner 2 as cosigner 1. Returns the mismatch that cosigner 1 finds, and the status that
/// cosigner 2 sends.
async fn mismatch(one: Setup, two: Setup, network: &mut TestNetwork) -> (String, Status) {
    let mut server = network.start_with(two);
    let (events, mut dialer_events) = sink();
    let dialer = dialer(&one, 2);
    let mut log = ConnectionLog::default();
    let closed = timeout(TEST_TIMEOUT, dial::connect_once(&dialer, &one, &events, &mut log));
    let reason = closed.await.expect("the link was accepted").unwrap();
    let CloseReason::Handshake(text) = reason else { panic!("expected a mismatch: {reason:?}") };

    let first = vec![wire::encode_hello(&one.hello)];
    let status = MockPeer::connect(&one, 2, first).await.unwrap().end().await;
    assert!(dialer_events.try_recv().is_err() && server.events.try_recv().is_err(), "no event");
    (text, status)
}

#[tokio::test]
async fn membership_mismatch_error_names_the_outdated_cosigner() {
    let mut network = TestNetwork::new(3).await;
    let one = network.cluster(1, 2);
    let two = network.cluster(2, 3);
    let one = network.setup(1, one);
    let two = network.setup(2, two);

    let (text, status) = mismatch(one, two, &mut network).await;
    assert!(text.starts_with("cosigner 1 is out of date: it has membership version 1,"), "{text}");
    assert_eq!((status.code(), status.message()), (Code::FailedPrecondition, text.as_str()));
}

#[tokio::test]
async fn peer_from_a_different_key_split_is_refused() {
    let mut network = TestNetwork::new(3).await;
    let one = network.cluster(4, 2);
    let two = network.cluster(4, 3);
    let one = network.setup(1, one);
    let two = network.setup(2, two);

    let (text, status) = mismatch(one, two, &mut network).await;
    assert!(text.starts_with("cosigners 1 and 2 come from different key splits"), "{text}");
    assert_eq!((status.code(), status.message()), (Code::FailedPrecondition, text.as_str()));
}

#[tokio::test]
async fn protocol_mismatch_error_names_the_outdated_cosigner() {
    let mut network = TestNetwork::new(2).await;
    let mut one = network.default_setup(1);
    let two = network.default_setup(2);
    one.hello.protocol = PROTOCOL + 1;

    let (text, status) = mismatch(one, two, &mut network).await;
    let expected = format!("cosigner 2 is out of date: it speaks protocol {PROTOCOL}");
    assert!(text.starts_with(&expected), "{text}");
    assert_eq!((status.code(), status.message()), (Code::FailedPrecondition, text.as_str()));
}

#[tokio::test]
async fn oversized_message_closes_only_its_own_link() {
    let mut network = TestNetwork::new(3).await;
    let mut three = network.start(3);
    let mut one = MockPeer::greet(&network.default_setup(1), 3).await;
    let (from_one, _) = three.up().await;
    let two = MockPeer::greet(&network.default_setup(2), 3).await;
    let (from_two, _) = three.up().await;

    one.send.send(wire::commitments_of(MAX_MESSAGE_BYTES + 1)).await.unwrap();
    let (peer, link, reason) = three.down().await;
    assert_eq!((peer, link), (id(1), from_one.id));
    assert!(reason.contains("too large"), "{reason}");
    one.end().await;

    two.send(Message::Ping(5)).await;
    let (peer, link, message, _) = three.message().await;
    assert_eq!((peer, link, message), (id(2), from_two.id, Message::Ping(5)));
}

#[tokio::test]
async fn message_with_excessive_decoded_size_closes_its_link() {
    let mut network = TestNetwork::new(2).await;
    let mut two = network.start(2);
    let mut one = MockPeer::greet(&network.default_setup(1), 2).await;
    two.up().await;

    one.send.send(wire::empty_signers(200_000)).await.unwrap();
    let (_, _, reason) = two.down().await;
    assert!(reason.starts_with("the message without extensions and raw bytes has"), "{reason}");
    one.end().await;
}

#[tokio::test]
async fn malformed_message_closes_the_link_with_a_reason() {
    let mut network = TestNetwork::new(2).await;
    let mut two = network.start(2);
    let setup = network.default_setup(1);
    let mut one = MockPeer::greet(&setup, 2).await;
    two.up().await;

    one.send(Message::Ping(1)).await;
    one.send.send(wire::encode_hello(&setup.hello)).await.unwrap();
    assert_eq!(two.message().await.2, Message::Ping(1));

    let (_, _, reason) = two.down().await;
    assert_eq!(reason, format!("the peer sent a malformed message: {}", WireError::Hello));
    let status = one.end().await;
    assert_eq!((status.code(), status.message()), (Code::InvalidArgument, reason.as_str()));
}

#[tokio::test]
async fn stream_that_does_not_start_with_hello_is_refused() {
    let mut network = TestNetwork::new(2).await;
    let mut two = network.start(2);
    let first = vec![wire::encode(Message::Ping(1)).unwrap().0];
    let mut one = MockPeer::connect(&network.default_setup(1), 2, first).await.unwrap();
    assert_eq!(one.end().await.code(), Code::FailedPrecondition);
    assert!(two.events.try_recv().is_err());
}

#[tokio::test]
async fn flooding_peer_is_blocked_until_its_messages_are_processed() {
    let mut network = TestNetwork::new(3).await;
    let mut three = network.start(3);
    let one = MockPeer::greet(&network.default_setup(1), 3).await;
    three.up().await;

    for number in 0..1000 {
        one.send(Message::Ping(number)).await;
    }
    let mut held = Vec::new();
    for number in 0..256 {
        let (_, _, message, permit) = three.message().await;
        assert_eq!(message, Message::Ping(number));
        held.push(permit);
    }

    // Messages from cosigner 2 are not delayed.
    let two = MockPeer::greet(&network.default_setup(2), 3).await;
    three.up().await;
    two.send(Message::Ping(7)).await;
    assert_eq!(three.message().await.0, id(2));
    assert!(three.events.try_recv().is_err());

    drop(held);
    assert_eq!(three.message().await.2, Message::Ping(256));
}

#[tokio::test]
async fn peer_that_stops_reading_is_disconnected() {
    let mut network = TestNetwork::new(2).await;
    let mut two = network.start(2);
    let mut one = MockPeer::greet(&network.default_setup(1), 2).await;
    let (link, _) = two.up().await;

    let commitments = vec![cosigner_core::frost::RawCommitment([1; 64]); MAX_COMMITMENTS];
    let mut refused = None;
    for _ in 0..100_000 {
        if let Err(error) = link.send(Message::Commitments(commitments.clone())) {
            refused = Some(error);
            break;
        }
        // tonic takes what it can, until the window of the other side is used up.
        tokio::task::yield_now().await;
    }

    assert_eq!(refused, Some(LinkError::Full(id(1))));
    assert_eq!(two.down().await.2, CloseReason::NotReading.to_string());
    one.end().await;
}

#[tokio::test]
async fn both_ends_of_a_link_set_tcp_nodelay() {
    let mut network = TestNetwork::new(2).await;
    let one = network.default_setup(1);
    let two = network.default_setup(2);
    let listener = network.listeners[1].take().unwrap();
    let acceptor = two.server_tls().unwrap().into();

    let accepted = async {
        let (stream, _) = listener.accept().await.unwrap();
        serve::handshake(stream, &acceptor, &two).await.unwrap()
    };
    let dialer = dialer(&one, 2);
    let (accepted, dialled) = tokio::join!(accepted, dialer.connect());

    for stream in [accepted, dialled.unwrap()] {
        assert!(stream.io.get_ref().0.nodelay().unwrap());
    }
}

#[tokio::test]
async fn added_member_is_dialled_and_removed_member_is_disconnected() {
    let mut network = TestNetwork::new(3).await;
    let pair = network.cluster(1, 2);
    let setup = network.setup(1, pair.clone());
    let setup_two = network.setup(2, pair.clone());
    let list = setup.cluster.clone();
    let certificates = setup.certificates.clone();

    let others = RaftChannels::new(Arc::new(network.setup(1, pair.clone()))).unwrap();
    assert_eq!(others.others(), [id(2)]);

    let mut one = network.start_with(setup);
    let mut two = network.start_with(setup_two);
    assert_eq!((one.up().await.0.peer, two.up().await.0.peer), (id(2), id(1)));

    let first_members = |count| network.cluster(1, count).members().values().cloned().collect();
    let grown = pair.with_members(first_members(3)).unwrap();
    let shrunk = grown.with_members(first_members(2)).unwrap();
    let new = network.setup(3, grown.clone());
    let mut three = network.start_with(new);

    certificates.send_modify(|known| *known = known.for_cluster(&grown).unwrap());
    list.send_replace(Arc::new(grown));
    assert_eq!((one.up().await.0.peer, three.up().await.0.peer), (id(3), id(1)));

    certificates.send_modify(|known| *known = known.for_cluster(&shrunk).unwrap());
    list.send_replace(Arc::new(shrunk));
    assert_eq!((one.down().await.0, three.down().await.0), (id(3), id(1)));
}
