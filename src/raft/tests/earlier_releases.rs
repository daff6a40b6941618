//! Tests that Raft works with members that run earlier releases, which know neither `PreVote` nor
//! `Transfer`, and that the JSON of requests and replies stays compatible.

use serde_json::{Value, json};

use super::cluster::{Cluster, TIMING, id, replicate};
use super::leader_transfer::{SLOW_ELECTIONS, member, next_member};
use super::*;

const NEW_REQUESTS: &[&str] = &["PreVote", "Transfer"];

#[tokio::test]
async fn leader_is_elected_although_no_peer_knows_pre_votes() {
    let cluster = Cluster::new(TIMING);
    (1..=3).for_each(|number| cluster.forget_requests(id(number), NEW_REQUESTS));
    replicate(&cluster.start_all().await, &settled("chain-1", 1, 1)).await;
}

#[tokio::test]
async fn leadership_is_transferred_to_a_member_that_knows_only_stand() {
    let cluster = Cluster::new(SLOW_ELECTIONS);
    let rafts = cluster.start_all().await;
    let leader_id = replicate(&rafts, &settled("chain-1", 1, 1)).await;
    let successor = next_member(leader_id);
    cluster.forget_requests(successor, NEW_REQUESTS);

    let new_leader = member(&rafts, leader_id).transfer_leadership(Some(successor)).await;
    assert_eq!(new_leader.unwrap(), successor);
}

#[tokio::test]
async fn leaderless_member_stands_after_a_candidate_without_pre_vote_whose_log_is_behind() {
    let cluster = Cluster::new(SLOW_ELECTIONS);
    let raft = cluster.start(1).await;
    let exchange = async |from, request: Value| {
        let payload = json!({"to": 0x101, "request": request}).to_string().into_bytes();
        serde_json::from_slice::<Value>(&raft.handle(id(from), payload).await).unwrap()
    };
    let vote = |term: u64, node: u64, committed| json!({"leader_id": {"term": term, "node_id": node}, "committed": committed});

    // Returns this member's term and choice after cosigner 3, with an empty log, has stood in `term`.
    let choice_after = async |kinds: &[&str], term| {
        let mut reply = Value::Null;
        for (kind, term) in kinds.iter().map(|kind| (*kind, term)).chain([("Vote", 1)]) {
            let request = json!({kind: {"vote": vote(term, 0x103, false), "last_log_id": null}});
            reply = exchange(3, request).await;
            assert_eq!(reply["Vote"]["vote_granted"], false, "{reply}");
        }
        reply["Vote"]["vote"].clone()
    };

    assert_eq!(choice_after(&["Vote"], 50).await, vote(51, 0x101, false));
    assert_eq!(choice_after(&["PreVote", "Vote"], 60).await, vote(51, 0x101, false));

    let leader = vote(70, 0x102, true);
    let heartbeat =
        json!({"vote": leader, "prev_log_id": null, "entries": [], "leader_commit": null});
    assert_eq!(exchange(2, json!({"Append": heartbeat})).await, json!({"Append": "Success"}));
    assert_eq!(choice_after(&["Vote"], 80).await, leader);
}

#[tokio::test]
async fn requests_and_replies_keep_their_released_json() {
    let cluster = Cluster::new(TIMING);
    let raft = cluster.start(1).await;
    let exchange = async |request: Value| {
        let payload = json!({"to": 0x101, "request": request}).to_string().into_bytes();
        serde_json::from_slice::<Value>(&raft.handle(id(2), payload).await).unwrap()
    };
    let vote = |term: u64, committed| json!({"leader_id": {"term": term, "node_id": 0x102}, "committed": committed});
    let first = json!({"leader_id": {"term": 0, "node_id": 0}, "index": 0});
    let second = json!({"leader_id": {"term": 5, "node_id": 0x102}, "index": 1});
    let append = |term, prev: &Value, entries: Value| json!({"Append": {"vote": vote(term, true), "prev_log_id": prev, "entries": entries, "leader_commit": null}});

    let granted = exchange(json!({"Vote": {"vote": vote(5, false), "last_log_id": first}})).await;
    let expected = json!({"vote": vote(5, false), "vote_granted": true, "last_log_id": first});
    assert_eq!(granted, json!({"Vote": expected}));

    assert_eq!(exchange(append(5, &second, json!([]))).await, json!({"Append": "Conflict"}));
    let entries = json!([{"log_id": second, "payload": "Blank"}]);
    assert_eq!(exchange(append(5, &first, entries)).await, json!({"Append": "Success"}));
    let stale = exchange(append(4, &first, json!([]))).await;
    assert_eq!(stale, json!({"Append": {"HigherVote": vote(5, true)}}));
}
