//! Tests of planned leadership transfers.

use std::time::Duration;

use cosigner_core::types::MemberId;

use super::cluster::{Cluster, TIMING, id, replicate, wait_for_entry, wait_for_leader};
use super::*;

/// The chosen successor has a full second to be elected, which is enough on a busy machine.
pub(super) const SLOW_ELECTIONS: Timing = Timing {
    election_min: Duration::from_millis(1_000),
    election_max: Duration::from_millis(1_200),
    ..TIMING
};

pub(super) fn member(rafts: &[Raft], id: MemberId) -> &Raft {
    rafts.iter().find(|raft| raft.id() == id).unwrap()
}

pub(super) fn next_member(member: MemberId) -> MemberId {
    id(u64::from(member.get()) % 3 + 1)
}

#[tokio::test]
async fn named_successor_gets_the_full_log_and_can_transfer_leadership_again() {
    let cluster = Cluster::new(SLOW_ELECTIONS);
    let rafts = cluster.start_all().await;
    let mut leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;

    for height in 2..=4 {
        let successor = next_member(leader_id);
        let new_leader =
            member(&rafts, leader_id).transfer_leadership(Some(successor)).await.unwrap();
        assert_eq!(new_leader, successor);
        for raft in &rafts {
            assert_eq!(wait_for_leader(raft, Some(leader_id)).await, successor);
            wait_for_entry(raft, &settled("chain-1", height - 1, 1)).await;
        }

        let next = settled("chain-1", height, 1);
        assert_eq!(replicate(&rafts, &next).await, successor);
        leader_id = successor;
    }
}

#[tokio::test]
async fn second_transfer_waits_for_the_first_and_names_the_new_leader() {
    let cluster = Cluster::new(SLOW_ELECTIONS);
    let rafts = cluster.start_all().await;
    let raft = member(&rafts, replicate(&rafts, &settled("chain-1", 1, 1)).await);

    let (first, second) =
        tokio::join!(raft.transfer_leadership(None), raft.transfer_leadership(None));
    let new_leader = Some(first.unwrap());
    assert!(matches!(second, Err(RaftError::NotLeader { leader }) if leader == new_leader));
}

#[tokio::test]
async fn transfer_without_a_target_picks_a_reachable_cosigner() {
    let cluster = Cluster::new(SLOW_ELECTIONS);
    let rafts = cluster.start_all().await;
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let offline = next_member(leader_id);
    cluster.unplug(offline.get().into());
    let new_leader = member(&rafts, leader_id).transfer_leadership(None).await.unwrap();
    assert_eq!(new_leader, next_member(offline));
}

#[tokio::test]
async fn transfer_to_an_offline_or_unknown_cosigner_is_refused() {
    let cluster = Cluster::new(TIMING);
    let rafts = cluster.start_all().await;
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let offline = next_member(leader_id);
    cluster.unplug(offline.get().into());
    let raft = member(&rafts, leader_id);

    let refused = raft.transfer_leadership(Some(offline)).await.unwrap_err();
    assert!(matches!(refused, RaftError::NoSuccessor { .. }), "{refused}");
    assert!(refused.to_string().contains("unplugged"), "{refused}");

    let refused = raft.transfer_leadership(Some(id(9))).await.unwrap_err();
    assert!(matches!(refused, RaftError::NotAVoter { .. }), "{refused}");

    assert_eq!(
        raft.transfer_leadership(Some(leader_id)).await.unwrap(),
        leader_id,
        "it leads already"
    );
    raft.replicate(vec![settled("chain-1", 2, 1)]).await.unwrap();
}

#[tokio::test]
async fn follower_refuses_a_leadership_transfer_and_names_the_leader() {
    let cluster = Cluster::new(TIMING);
    let rafts = cluster.start_all().await;
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let follower = member(&rafts, next_member(leader_id));
    wait_for_leader(follower, None).await;
    for to in [None, Some(next_member(leader_id)), Some(id(9))] {
        let refused = follower.transfer_leadership(to).await;
        assert!(
            matches!(refused, Err(RaftError::NotLeader { leader }) if leader == Some(leader_id))
        );
    }
}

#[tokio::test]
async fn cluster_has_a_leader_again_if_the_successor_refuses_to_campaign() {
    let cluster = Cluster::new(TIMING);
    let rafts = cluster.start_all().await;
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let successor = next_member(leader_id);
    cluster.forget_requests(successor, &["Transfer"]);

    match member(&rafts, leader_id).transfer_leadership(Some(successor)).await {
        Ok(new_leader) => assert_ne!(new_leader, leader_id),
        Err(error) => assert!(matches!(error, RaftError::TransferTimeout { .. }), "{error}"),
    }
    replicate(&rafts, &settled("chain-1", 2, 1)).await;
}

#[tokio::test]
async fn leader_resumes_replication_after_a_cancelled_transfer() {
    let cluster = Cluster::new(TIMING);
    let rafts = cluster.start_all().await;
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let raft = member(&rafts, leader_id);
    let mut transfer = Box::pin(raft.transfer_leadership(None));
    cluster.set_round_trip(Duration::from_millis(10));
    assert!(futures_util::future::poll_immediate(&mut transfer).await.is_none());
    let refused = raft.replicate(vec![settled("chain-1", 2, 1)]).await;
    assert!(matches!(refused, Err(RaftError::SteppingDown)), "{refused:?}");

    drop(transfer);
    raft.replicate(vec![settled("chain-1", 2, 1)]).await.unwrap();
}
