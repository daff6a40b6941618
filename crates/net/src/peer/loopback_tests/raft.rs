//! Tests of Raft calls.

use super::*;
use crate::peer::setup::CONNECT_TIMEOUT;
use crate::peer::{RaftCallError, RaftChannels, RaftHandler};

/// Replies with the payload followed by the caller's ID. Never replies to "hang".
#[derive(Clone)]
pub(super) struct Echo;

impl RaftHandler for Echo {
    async fn handle(&self, from: MemberId, mut payload: Vec<u8>) -> Vec<u8> {
        if payload == b"hang" {
            std::future::pending::<()>().await;
        }
        payload.push(u8::try_from(from.get()).unwrap());
        payload
    }

    async fn history(&self, question: Vec<u8>) -> Vec<u8> {
        question
    }

    async fn call_peer(&self, _: MemberId, call: Vec<u8>) -> prost::bytes::Bytes {
        call.into()
    }
}

#[tokio::test]
async fn raft_caller_is_identified_by_its_certificate() {
    let mut network = TestNetwork::new(2).await;
    let _one = network.start(1);
    let _two = network.start(2);

    // Call in both directions, because the higher ID dials too. Each call uses a separate runtime.
    for (from, to) in [(1, 2), (2, 1)] {
        let channels = RaftChannels::new(Arc::new(network.default_setup(from))).unwrap();
        let answered = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async move {
                assert_eq!(
                    channels.call(id(from), vec![], TEST_TIMEOUT).await,
                    Err(RaftCallError::UnknownMember(id(from)))
                );
                let bytes = vec![0; MAX_RAFT_BYTES];
                assert_eq!(
                    channels.call(id(to), bytes, TEST_TIMEOUT).await.unwrap().len(),
                    MAX_RAFT_BYTES + 1
                );
                channels.call(id(to), b"vote".to_vec(), TEST_TIMEOUT).await
            })
        });
        assert_eq!(answered.await.unwrap().unwrap(), [b"vote".as_slice(), &[from as u8]].concat());
    }
}

#[tokio::test]
async fn hanging_raft_call_times_out_without_blocking_other_calls() {
    let mut network = TestNetwork::new(2).await;
    let _two = network.start(2);
    let channels = RaftChannels::new(Arc::new(network.default_setup(1))).unwrap();

    let deadline = Duration::from_millis(300);
    let hanging = channels.call(id(2), b"hang".to_vec(), deadline);
    let quick = channels.call(id(2), b"x".to_vec(), TEST_TIMEOUT);
    let (hanging, quick) = tokio::join!(timeout(TEST_TIMEOUT, hanging), quick);
    assert_eq!(hanging.unwrap(), Err(RaftCallError::Deadline { to: id(2), deadline }));
    assert_eq!(quick.unwrap(), b"x\x01");
}

#[tokio::test]
async fn raft_call_with_a_different_member_list_is_refused() {
    let mut network = TestNetwork::new(3).await;
    let two = network.setup(2, network.cluster(2, 3));
    let _two = network.start_with(two);
    let channels = RaftChannels::new(Arc::new(network.setup(1, network.cluster(1, 2)))).unwrap();
    let refused = channels.call(id(2), vec![1], TEST_TIMEOUT).await.unwrap_err();
    assert!(matches!(refused, RaftCallError::OtherList { .. }), "{refused}");
}

#[tokio::test]
async fn raft_calls_resume_when_an_offline_peer_returns() {
    let mut network = TestNetwork::new(2).await;
    drop(network.listeners[1].take());
    let channels = RaftChannels::new(Arc::new(network.default_setup(1))).unwrap();

    let absent = channels.call(id(2), vec![1], TEST_TIMEOUT).await.unwrap_err();
    assert!(matches!(absent, RaftCallError::Unreachable { .. }), "{absent}");
    assert!(absent.to_string().contains(&network.addresses[1]), "{absent}");

    let listener = TcpListener::bind(&network.addresses[1]).await.unwrap();
    let _two = TestCosigner::start(listener, network.default_setup(2));
    assert_eq!(channels.call(id(2), vec![1], TEST_TIMEOUT).await.unwrap(), [1, 1]);
}

/// Nothing polls a handshake after its call has ended, so the peer closes the connection.
#[tokio::test]
async fn abandoned_handshake_does_not_fail_the_next_raft_call() {
    let mut network = TestNetwork::new(2).await;
    let listener = network.listeners[1].take().unwrap();
    let channels = RaftChannels::new(Arc::new(network.default_setup(1))).unwrap();

    let abandoned = channels.call(id(2), vec![1], Duration::from_millis(50)).await.unwrap_err();
    assert!(matches!(abandoned, RaftCallError::Deadline { .. }), "{abandoned}");

    drop(listener.accept().await.unwrap());
    tokio::time::pause();
    tokio::time::advance(CONNECT_TIMEOUT).await;
    tokio::time::resume();

    let _two = TestCosigner::start(listener, network.default_setup(2));
    assert_eq!(channels.call(id(2), vec![1], TEST_TIMEOUT).await.unwrap(), [1, 1]);
}
