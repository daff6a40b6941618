//! Tests with forged or malformed messages, and with failing or rolled-back disks.
//!
//! A number such as `0x201` is a Raft ID. Its low byte is the member (1), and the rest is the
//! generation of that member's Raft state (2).

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cosigner_core::types::MemberId;
use cosigner_home::store::Store;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use tokio::time::timeout;

use super::cluster::{
    Cluster, TEST_TIMEOUT, TIMING, id, replicate, wait_for_entry, wait_for_leader,
};
use super::*;
use crate::raft::network::Message;
use crate::raft::request::{RaftReply, Request};
use crate::raft::types::{SnapshotMeta, Vote};

/// Valid requests from `member`, in term 1000. That is far above any term that the test cluster
/// reaches, so the receiver's term shows whether it has obeyed one.
fn requests_from(member: u64) -> [Request; 4] {
    let raft_id = RaftId::new(id(member), 1).unwrap().number();
    let vote = Vote::new_committed(1_000, raft_id);
    let entries = Vec::new();
    let append = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };
    [
        Request::Append(append),
        Request::Vote(VoteRequest::new(Vote::new(1_000, raft_id), None)),
        Request::PreVote(VoteRequest::new(Vote::new(1_000, raft_id), None)),
        Request::Snapshot { vote, meta: SnapshotMeta::default(), contents: Vec::new() },
    ]
}

/// Delivers a request as if it came over the connection of member `from`. `to` is the Raft ID that
/// the message is addressed to.
async fn send_request(raft: &Raft, from: u64, to: u64, request: Request) -> RaftReply {
    let payload = serde_json::to_vec(&Message { to, request }).unwrap();
    serde_json::from_slice(&raft.handle(id(from), payload).await).unwrap()
}

#[tokio::test]
async fn raft_request_with_a_forged_sender_is_refused() {
    let cluster = Cluster::new(TIMING);
    let raft = cluster.start(1).await;

    for request in requests_from(2) {
        assert!(matches!(send_request(&raft, 3, 0x101, request).await, RaftReply::Refused(_)));
        assert!(raft.status().term < 1_000, "a forged message was obeyed");
    }

    for payload in [Vec::new(), b"{}".to_vec(), vec![0xff; 100]] {
        let answer = raft.handle(id(3), payload).await;
        assert!(matches!(serde_json::from_slice(&answer).unwrap(), RaftReply::Refused(_)));
    }

    // The same request is accepted from its real sender.
    let [append, ..] = requests_from(2);
    assert!(matches!(send_request(&raft, 2, 0x101, append).await, RaftReply::Append(_)));
    assert_eq!(wait_for_leader(&raft, None).await, id(2));
}

#[tokio::test]
async fn only_the_current_leader_can_ask_a_follower_to_start_an_election() {
    // Make sure that the member would start its own election only much later.
    let election_min = TEST_TIMEOUT / 2;
    let election_max = TEST_TIMEOUT;
    let cluster = Cluster::new(Timing { election_min, election_max, ..TIMING });
    let raft = cluster.start(1).await;

    let [append, ..] = requests_from(2);
    let vote = *append.vote();
    let transfer = |vote| Request::Transfer(TransferLeaderRequest::new(vote, 0x101, None));
    assert!(matches!(send_request(&raft, 2, 0x101, transfer(vote)).await, RaftReply::Refused(_)));
    assert!(matches!(send_request(&raft, 2, 0x101, append).await, RaftReply::Append(_)));
    assert_eq!(wait_for_leader(&raft, None).await, id(2));

    let other = Vote::new_committed(vote.leader_id.term, RaftId::new(id(3), 1).unwrap().number());
    // Member 3 with the leader's vote, member 3 with its own vote, and the leader with a vote that
    // is not committed.
    for (from, vote) in [(3, vote), (3, other), (2, Vote { committed: false, ..vote })] {
        assert!(matches!(
            send_request(&raft, from, 0x101, transfer(vote)).await,
            RaftReply::Refused(_)
        ));
    }
    assert_eq!(raft.status().term, vote.leader_id.term);

    assert!(matches!(send_request(&raft, 2, 0x101, transfer(vote)).await, RaftReply::Stands));
    let mut leadership = raft.leadership();
    let stands = leadership.wait_for(|now| now.term > vote.leader_id.term);
    assert_eq!(timeout(TEST_TIMEOUT, stands).await.expect("does not stand").unwrap().leader, None);
}

#[tokio::test]
async fn raft_request_for_another_member_or_generation_is_refused() {
    let cluster = Cluster::new(TIMING);
    let raft = cluster.start(1).await;
    // The receiver is `0x101`. These are a later generation of it, another member, and its member
    // ID without a generation.
    for to in [0x201, 0x102, 1] {
        for request in requests_from(2) {
            assert!(matches!(send_request(&raft, 2, to, request).await, RaftReply::Refused(_)));
        }
    }
    assert!(raft.status().term < 1_000, "a message for another life was obeyed");
}

#[tokio::test]
async fn vote_request_with_the_maximum_term_is_refused() {
    let cluster = Cluster::new(TIMING);
    let raft = cluster.start(1).await;
    let raft_id = RaftId::new(id(2), 1).unwrap().number();
    let vote = VoteRequest::new(Vote::new(u64::MAX, raft_id), None);
    assert!(matches!(
        send_request(&raft, 2, 0x101, Request::Vote(vote)).await,
        RaftReply::Refused(_)
    ));
    assert!(raft.status().term < 1_000);
}

#[tokio::test]
async fn disk_failure_is_reported_and_the_other_cosigners_continue() {
    let cluster = Cluster::new(TIMING);
    let broken = Arc::new(AtomicBool::new(false));
    let fails = broken.clone();
    let temp = tempfile::tempdir().unwrap();
    let store = Store::create_with(
        &temp.path().join("state"),
        Box::new(move |file| {
            if fails.load(Ordering::SeqCst) {
                return Err(io::Error::other("the drive said no"));
            }
            file.sync_data()
        }),
    )
    .unwrap();
    create_state(&store, 1).unwrap();

    let failing = cluster.start_with(1, store).await;
    let others = [cluster.start(2).await, cluster.start(3).await];
    wait_for_leader(&failing, None).await;
    broken.store(true, Ordering::SeqCst);

    // The failing member has to store this entry, whether it is the leader or a follower.
    replicate(&[failing.clone(), others[0].clone(), others[1].clone()], &settled("chain-1", 1, 1))
        .await;

    let mut leadership = failing.leadership();
    let failed = leadership.wait_for(|now| now.failed.is_some());
    let reported = timeout(TEST_TIMEOUT, failed).await.expect("nothing told").unwrap().clone();
    assert_eq!(reported.leader, None);
    assert!(reported.failed.unwrap().contains("the drive said no"));

    let refused = failing.replicate(vec![settled("chain-1", 2, 1)]).await;
    assert!(matches!(refused, Err(RaftError::Stopped(_))));
    assert_ne!(wait_for_leader(&others[0], Some(id(1))).await, id(1));
}

#[tokio::test]
async fn rolled_back_follower_catches_up_without_crashing_the_leader() {
    let cluster = Cluster::new(TIMING);
    let mut rafts = cluster.start_all().await;
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let number = (1..=3).find(|number| id(*number) != leader_id).unwrap();
    let index = usize::try_from(number - 1).unwrap();
    wait_for_entry(&rafts[index], &settled("chain-1", 1, 1)).await;

    let placeholder = rafts[(index + 1) % 3].clone();
    cluster.stop(number, std::mem::replace(&mut rafts[index], placeholder)).await;
    // Back up the follower's disk.
    cluster.copy_disk(number, false).await;
    rafts[index] = cluster.start(number).await;

    for height in 2..=9 {
        let entry = settled("chain-1", height, 1);
        replicate(&rafts, &entry).await;
        wait_for_entry(&rafts[index], &entry).await;
    }

    let placeholder = rafts[(index + 1) % 3].clone();
    cluster.stop(number, std::mem::replace(&mut rafts[index], placeholder)).await;
    // Restore the backup, which lacks entries that the follower has acknowledged.
    cluster.copy_disk(number, true).await;
    rafts[index] = cluster.start(number).await;

    for height in 10..=12 {
        let entry = settled("chain-1", height, 1);
        replicate(&rafts, &entry).await;
        for raft in &rafts {
            wait_for_entry(raft, &entry).await;
        }
    }

    for raft in &rafts {
        assert_eq!(raft.leadership().borrow().failed, None);
    }
}

#[tokio::test]
async fn raft_start_requires_a_prepared_store_and_membership() {
    let cluster = Cluster::new(TIMING);
    let temp = tempfile::tempdir().unwrap();
    let store = Store::create(&temp.path().join("state")).unwrap();
    let members: BTreeSet<MemberId> = (1..=3).map(id).collect();
    let start = |me| Raft::start(me, &members, store.clone(), cluster.transport(1), TIMING);

    assert!(matches!(start(id(1)).await, Err(RaftError::NoState)));
    assert!(matches!(start(id(4)).await, Err(RaftError::NotAMember { .. })));
    create_state(&store, 2).unwrap();
    assert!(matches!(create_state(&store, 3), Err(RaftError::StateExists { raft_generation: 2 })));

    // A member of a later generation waits to be admitted, and does not create a cluster.
    let raft = start(id(1)).await.unwrap();
    raft.leadership().wait_for(|now| now.role == Role::Learner).await.unwrap();
    assert_eq!(raft.status().last_log, None);
}

#[tokio::test]
async fn invalid_raft_requests_are_refused_without_stopping_raft() {
    use openraft::EntryPayload;

    use crate::raft::types::Entry;

    let cluster = Cluster::new(TIMING);
    let rafts = cluster.start_all().await;
    let first = settled("chain-1", 1, 1);
    replicate(&rafts, &first).await;
    // The check for conflicting entries needs the entry to be applied on the receiver too.
    wait_for_entry(&rafts[0], &first).await;

    let raft_id = RaftId::new(id(2), 1).unwrap().number();
    let vote = Vote::new_committed(1_000, raft_id);
    let log_id_at = |index| log_id(1_000, raft_id, index);
    let blank = |index| Entry { log_id: log_id_at(index), payload: EntryPayload::Blank };
    let empty_membership = EntryPayload::Membership(openraft::Membership::default());
    let append = |prev_log_id, entries, leader_commit| {
        Request::Append(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
    };

    let max_index = u64::MAX;
    let meta = SnapshotMeta { last_log_id: Some(log_id_at(max_index)), ..SnapshotMeta::default() };
    let requests = [
        // The entry's index is too high.
        append(None, vec![blank(max_index)], None),
        // The previous index is too high.
        append(Some(log_id_at(max_index)), Vec::new(), None),
        // Without a previous entry, the first index must be 0.
        append(None, vec![blank(7)], None),
        // The entry would replace an applied one.
        append(None, vec![blank(0)], None),
        // The commit index is too high.
        append(None, Vec::new(), Some(log_id_at(max_index))),
        // The membership has no voters.
        append(
            Some(log_id_at(40)),
            vec![Entry { log_id: log_id_at(41), payload: empty_membership }],
            None,
        ),
        // The last index is too high, in a vote request and in a snapshot.
        Request::Vote(VoteRequest::new(Vote::new(1_000, raft_id), Some(log_id_at(max_index)))),
        Request::Snapshot { vote, meta, contents: Vec::new() },
        // A candidate's vote must not be committed.
        Request::Vote(VoteRequest::new(vote, None)),
        // A leader's vote must be committed.
        Request::Append(AppendEntriesRequest {
            vote: Vote::new(1_000, raft_id),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        }),
    ];

    for (number, request) in requests.into_iter().enumerate() {
        let answer = send_request(&rafts[0], 2, 0x101, request).await;
        assert!(matches!(answer, RaftReply::Refused(_)), "request {number} was heard");
    }
    assert!(rafts[0].leadership().borrow().failed.is_none());
}

#[test]
fn append_responses_are_validated_against_the_entries_sent() {
    use crate::raft::network::append_result;
    use crate::raft::request::AppendReply::{Conflict, HigherVote, Success};

    let vote = Vote::new_committed(2, 0x101);
    let (prev, last) = (Some(log_id(1, 0x101, 3)), Some(log_id(1, 0x101, 5)));

    assert_eq!(append_result(Success, vote, prev, last), Some(Ok(last)));
    assert!(matches!(append_result(Conflict, vote, prev, last), Some(Err(_))));
    assert_eq!(append_result(Conflict, vote, None, last), None, "nothing precedes the first entry");

    let higher = |term| append_result(HigherVote(Vote::new(term, 0x102)), vote, prev, last);
    assert!(matches!(higher(3), Some(Err(_))));
    assert_eq!(higher(1), None);
}
