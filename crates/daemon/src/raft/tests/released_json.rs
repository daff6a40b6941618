//! Tests that the JSON of requests and replies stays compatible with the previous release.

use serde_json::{Value, json};

use super::cluster::{Cluster, TIMING, id};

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
