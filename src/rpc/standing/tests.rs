//! Replays the answers of a Cosmos SDK v0.53.9 node. Its tombstone came from the genesis file, and
//! the other records from transactions and missed blocks.

use serde_json::json;

use super::*;
use crate::rpc::mock::{Mock, Reply};
use crate::standing::StandingState;

const RECORDED: &str = include_str!("../../../tests/fixtures/sdk_queries.json");

/// A node in a recorded scene. `change` gets each path with its result, and may alter the result.
fn node(scene: &str, change: impl Fn(&str, &mut Value) + Send + Sync + 'static) -> Mock {
    let results = serde_json::from_str::<Value>(RECORDED).unwrap()[scene].take();
    Mock::serve(move |target| {
        let (path, _) = target.rsplit_once("nocache=").unwrap();
        let mut result = match path.trim_end_matches(['?', '&']) {
            "/status" => json!({
                "node_info": { "network": "c" },
                "sync_info": { "latest_block_height": "21" },
            }),
            query => results[query].clone(),
        };
        change(path, &mut result);
        Reply::result(&result)
    })
}

/// A node that answers with `response` if the path contains `part`.
fn node_with(scene: &str, part: &'static str, response: Value) -> Mock {
    node(scene, move |path, result| {
        if path.contains(part) {
            result["response"] = response.clone();
        }
    })
}

/// The recorded keys consist of one repeated byte.
fn reader(key: u8, nodes: &[&Mock]) -> StandingReader {
    let urls = RpcUrls::new(nodes.iter().map(|node| node.url().parse().unwrap()).collect());
    let key = PublicKey::ed25519([key; 32]);
    StandingReader::new(&urls.unwrap(), &ChainId::new("c").unwrap(), &key).unwrap()
}

async fn state(key: u8, node: &Mock) -> Result<StandingState, RpcError> {
    Ok(reader(key, &[node]).read().await?.state)
}

#[tokio::test]
async fn recorded_standings_are_told_apart() {
    for (scene, key, expected) in [
        ("active", 1, "active, missed 15 of 20 allowed in 40 blocks"),
        ("jailed", 1, "jailed until 2026-12-30 13:34:02 UTC"),
        ("inactive", 2, "inactive"),
        ("not_registered", 3, "not registered"),
        ("tombstoned", 4, "tombstoned"),
    ] {
        let standing = reader(key, &[&node(scene, |_, _| {})]).read().await;
        assert_eq!(standing.unwrap().to_string(), expected);
    }
}

#[tokio::test]
async fn later_polls_take_four_requests() {
    let node = node("active", |_, _| {});
    let mut reader = reader(1, &[&node]);
    for total in [6, 10] {
        reader.read().await.unwrap();
        assert_eq!(node.paths().len(), total);
    }
}

#[tokio::test]
async fn only_a_completed_rotation_counts() {
    for (entry, expected) in [
        (&[1, 2, 7, 7][..], StandingState::Rotated),
        (&[2, 2, 7, 7], StandingState::NotRegistered),
        (&[1, 3, 7], StandingState::NotRegistered),
    ] {
        let response = json!({ "value": STANDARD.encode(entry), "height": "21" });
        assert_eq!(state(3, &node_with("not_registered", "0x93", response)).await, Ok(expected));
    }
}

#[tokio::test]
async fn missing_modules_are_not_taken_for_a_missing_validator() {
    for response in [json!({ "code": 6 }), json!({ "code": 0, "value": null })] {
        let found = state(1, &node_with("active", "/abci_query", response)).await;
        assert!(matches!(found, Err(RpcError::Unsupported(_))), "{found:?}");
    }

    let no_staking = node_with("not_registered", "/store", json!({ "code": 4 }));
    assert_eq!(state(3, &no_staking).await, Ok(StandingState::Unknown));
}

#[tokio::test]
async fn garbage_yields_no_standing() {
    let recorded: Value = serde_json::from_str(RECORDED).unwrap();
    let mut other_key = recorded["tombstoned"].as_object().unwrap().iter();
    let (_, other_key) = other_key.find(|(path, _)| path.contains("SigningInfo%22")).unwrap();

    for part in ["Params", "SigningInfos", "SigningInfo%22"] {
        for response in [
            json!("text"),
            json!({ "code": 18 }),
            json!({ "value": "not base64", "height": "21" }),
            json!({ "value": "////", "height": "21" }),
            json!({ "value": "CgA=", "height": "21" }),
            json!({ "value": "A".repeat(100_000), "height": "21" }),
        ] {
            assert!(state(1, &node_with("active", part, response)).await.is_err(), "{part}");
        }
    }
    let confused = node_with("active", "SigningInfo%22", other_key["response"].clone());
    assert!(matches!(state(1, &confused).await, Err(RpcError::Invalid(_))));
}

#[tokio::test]
async fn stale_or_foreign_node_is_passed_over() {
    let current = node("jailed", |_, _| {});
    for (part, field, value) in [
        ("/status", "/node_info/network", json!("other")),
        ("/status", "/sync_info/latest_block_height", json!("99")),
        ("/status", "/sync_info", json!({ "latest_block_height": "21", "catching_up": true })),
        ("SigningInfo%22", "/response/height", json!("20")),
    ] {
        let stale = node("active", move |path, result| {
            if path.contains(part) {
                *result.pointer_mut(field).unwrap() = value.clone();
            }
        });
        let standing = reader(1, &[&stale, &current]).read().await;
        assert_eq!(standing.unwrap().state, StandingState::Jailed, "{field}");
    }
}

#[tokio::test]
async fn stuck_node_can_only_show_a_tombstone() {
    let stuck = |path: &str, result: &mut Value| {
        if path.starts_with("/status") {
            result["sync_info"]["latest_block_time"] = json!("2020-01-01T00:00:00Z");
        }
    };
    assert!(state(1, &node("active", stuck)).await.is_err());
    assert_eq!(state(4, &node("tombstoned", stuck)).await, Ok(StandingState::Tombstoned));
}
