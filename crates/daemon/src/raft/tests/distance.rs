//! Tests of the default timing with distant, flapping and restarting members.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, TEST_TIMEOUT, replicate, wait_for_entry, wait_for_leader};
use super::leader_transfer::{member, next_member};
use super::*;

#[tokio::test]
async fn cluster_at_400_ms_commits_keeps_its_term_and_transfers_leadership() {
    let cluster = Cluster::new(Timing::default());
    cluster.set_round_trip(Duration::from_millis(400));
    let rafts = cluster.start_all().await;
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let leader = member(&rafts, leader_id);
    let term = leader.status().term;

    // Ten round trips outlast the longest election timeout.
    for height in 2..=11 {
        leader.replicate(vec![settled("chain-1", height, 1)]).await.unwrap();
    }
    for raft in &rafts {
        wait_for_entry(raft, &settled("chain-1", 11, 1)).await;
        assert_eq!(raft.status().term, term);
    }

    // Without entries, only heartbeats renew the leases.
    let mut leadership = member(&rafts, next_member(leader_id)).leadership();
    let lost = leadership.wait_for(|state| state.leader != Some(leader_id));
    assert!(timeout(Timing::default().election_max * 2, lost).await.is_err());
    leader.replicate(vec![settled("chain-1", 12, 1)]).await.unwrap();

    let successor = next_member(leader_id);
    assert_eq!(leader.transfer_leadership(Some(successor)).await.unwrap(), successor);
}

#[tokio::test]
async fn cut_off_follower_reports_no_leader_and_returns_without_an_election() {
    let timing = Timing::default();
    let cluster = Cluster::new(timing);
    let rafts = cluster.start_all().await;
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let follower = member(&rafts, next_member(leader_id));
    wait_for_entry(follower, &settled("chain-1", 1, 1)).await;
    let term = follower.status().term;

    cluster.unplug(follower.id().get().into());
    let mut leadership = follower.leadership();
    let lost = leadership.wait_for(|state| state.leader.is_none());
    timeout(TEST_TIMEOUT, lost).await.expect("still names the leader").unwrap();
    // Its election timeout passes twice.
    sleep(timing.election_max * 2).await;

    cluster.plug(follower.id().get().into(), follower);
    assert_eq!(wait_for_leader(follower, None).await, leader_id);
    assert!(rafts.iter().all(|raft| raft.status().term == term));
}

#[tokio::test]
async fn member_that_starts_late_does_not_unseat_the_leader() {
    let cluster = Cluster::new(Timing::default());
    let rafts = [cluster.start(1).await, cluster.start(2).await];
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let term = member(&rafts, leader_id).status().term;

    let late = cluster.start(3).await;
    wait_for_entry(&late, &settled("chain-1", 1, 1)).await;
    assert_eq!(wait_for_leader(&late, None).await, leader_id);
    assert_eq!(late.status().term, term);
}
