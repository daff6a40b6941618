//! Replays the answers of a Cosmos SDK v0.53.9 node. Its tombstone came from the genesis file, and
//! the other records from transactions and missed blocks.

use cosigner_engine::standing::StandingState;
use serde_json::json;

use super::*;
use crate::rpc::mock::{Mock, Reply};

const RECORDED: &str = include_str!("../../../../../tests/fixtures/sdk_queries.json");
const ACTIVE: &str = "active, missed 15 of 20 allowed in 40 blocks";

/// The recorded result of the query whose path contains `part`.
fn recorded(scene: &str, part: &str) -> Value {
    let all: Value = serde_json::from_str(RECORDED).unwrap();
    let mut results = all[scene].as_object().unwrap().iter();
    results.find(|(path, _)| path.contains(part)).unwrap().1.clone()
}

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

async fn state(key: u8, node: &Mock) -> Result<StandingState, StandingError> {
    Ok(reader(key, &[node]).read().await?.state)
}

#[tokio::test]
async fn recorded_standings_are_told_apart() {
    for (scene, key, expected) in [
        ("active", 1, ACTIVE),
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
    for response in [
        json!({ "code": 6, "codespace": "sdk" }),
        json!({ "code": 1, "codespace": "" }),
        json!({ "code": 1, "codespace": "app" }),
        json!({ "code": 0, "value": null }),
    ] {
        let found = state(1, &node_with("active", "/abci_query", response)).await;
        assert_eq!(found, Err(StandingError::NoModule));
    }

    let no_staking = node_with("not_registered", "/store", json!({ "code": 4 }));
    assert_eq!(state(3, &no_staking).await, Ok(StandingState::Unknown));
}

#[tokio::test]
async fn garbage_yields_no_standing() {
    let other_key = recorded("tombstoned", "SigningInfo%22");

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
    assert!(matches!(
        state(1, &confused).await,
        Err(StandingError::Unreadable(RpcError::Invalid(_)))
    ));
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
    assert!(matches!(state(1, &node("active", stuck)).await, Err(StandingError::NoNode(_))));
    assert_eq!(state(4, &node("tombstoned", stuck)).await, Ok(StandingState::Tombstoned));
}

#[tokio::test]
async fn failing_query_is_told_apart_from_a_missing_node_or_module() {
    let failing = node_with("active", "Params", json!({ "code": 18, "codespace": "sdk" }));
    let no_module = node_with("active", "Params", json!({ "code": 6 }));
    let before_genesis = node("active", |_, result| {
        result["sync_info"]["latest_block_height"] = json!("0");
    });

    let found = reader(1, &[&no_module, &before_genesis, &failing]).read().await;
    assert!(matches!(found, Err(StandingError::Unreadable(_))), "{found:?}");
    let found = reader(1, &[&no_module, &before_genesis]).read().await;
    assert!(matches!(found, Err(StandingError::NoNode(_))), "{found:?}");
}

#[tokio::test]
async fn no_query_has_the_empty_hex_string_that_sei_rejects() {
    let node = node("active", |_, _| {});
    state(1, &node).await.unwrap();
    assert!(node.paths().iter().all(|path| !path.contains("=0x&")), "{:?}", node.paths());
}

#[tokio::test]
async fn initia_has_its_own_staking_store_without_lengths_in_the_keys() {
    let initia = node("active", |path, result| {
        if path.contains("/store/staking/") {
            *result = json!({ "response": { "code": 6, "codespace": "sdk" } });
        } else if let Some((_, key)) = path.split_once("/store/mstaking/key%22&data=0x") {
            let (kind, address) = key.trim_end_matches('&').split_at(2);
            *result = recorded("active", &format!("0x{kind}14{address}"));
        }
    });
    assert_eq!(reader(1, &[&initia]).read().await.unwrap().to_string(), ACTIVE);
}

#[tokio::test]
async fn query_may_take_longer_than_other_calls() {
    let slow = node("active", |path, _| {
        if path.contains("Params") {
            std::thread::sleep(route::STATUS.limits.timeout + Duration::from_millis(100));
        }
    });
    assert_eq!(state(1, &slow).await, Ok(StandingState::Active));
}

#[tokio::test]
async fn records_with_an_earlier_prefix_are_read() {
    // A wrapped `String` or `Vec<u8>` is a message with only field 1.
    let address = PublicKey::ed25519([1; 32]).address();
    let earlier = bech32::encode::<Bech32>(Hrp::parse("oldvalcons").unwrap(), &address).unwrap();
    let current = recorded("active", "SigningInfo%22")["response"].take();
    let value = STANDARD.decode(current["value"].as_str().unwrap()).unwrap();
    // The second address overrides the recorded one.
    let record = [Vec::decode(&value[..]).unwrap(), earlier.encode_to_vec()].concat();
    let response =
        |value: &[u8]| json!({ "value": STANDARD.encode(value), "height": current["height"] });
    let (stored, wrapped) = (response(&record), response(&record.encode_to_vec()));

    let only_own_is_old = node_with("active", "SigningInfo%22", wrapped.clone());
    let key = format!("/store/slashing/key%22&data=0x0114{}", hex::encode(address));
    let all_are_old = node("active", move |path, result| {
        if path.contains("SigningInfos") {
            result["response"] = wrapped.clone();
        } else if path.contains(&hex::encode(&earlier)) {
            result["response"] = json!({ "code": 6, "codespace": "sdk" });
        } else if path.contains(&key) {
            result["response"] = stored.clone();
        }
    });

    for node in [only_own_is_old, all_are_old] {
        assert_eq!(reader(1, &[&node]).read().await.unwrap().to_string(), ACTIVE);
    }
}
