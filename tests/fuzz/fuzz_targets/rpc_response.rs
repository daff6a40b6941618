//! Fuzzes the responses of a CometBFT RPC, and the Cosmos SDK's answers about a validator's
//! standing. No error may reveal a secret of the URL, or contain a control character. A response
//! can cause only a bounded number of further requests.
//!
//! A function stands in for the node, so no connection is opened.

use std::future::ready;
use std::iter::once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::privval::{parse_sign_bytes, sign_bytes};
use cosigner::types::{ChainId, PublicKey};
use cosigner_engine::chain::{RpcError, RpcUrl};
use cosigner_net::rpc::{ChainReader, Query, RpcClient, StandingReader, UnverifiedVote};
use futures_util::StreamExt as _;
use tokio::runtime::{Builder, Runtime};

/// The URL's password and API key. It replaces `$SECRET` in a response.
const SECRET: &str = "n0t-f0r-the-l0g";

const HEIGHT: i64 = 5;
const STATUS: &str = r#"{"node_info":{"network":"c"},"sync_info":{"latest_block_height":"5"}}"#;

/// The validator list has at most 100 pages, and a cache may cause each to be requested twice.
const MAX_REQUESTS: usize = 200;

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());

fn chain() -> ChainId {
    ChainId::new("c").unwrap()
}

fn key() -> PublicKey {
    PublicKey::ed25519([1; 32])
}

/// A client that does not retry. `respond` gets each URL, and the number of earlier requests.
fn client(respond: impl Fn(&str, usize) -> (u16, Arc<str>) + Send + Sync + 'static) -> RpcClient {
    let requests = AtomicUsize::new(0);
    let query: Query = Arc::new(move |url| {
        let earlier = requests.fetch_add(1, Ordering::Relaxed);
        assert!(earlier < MAX_REQUESTS, "too many requests");
        Box::pin(ready(respond(url, earlier)))
    });

    let url: RpcUrl = format!("http://user:{SECRET}@rpc.invalid/?key={SECRET}").parse().unwrap();
    RpcClient::with_query(&url.into(), Duration::ZERO, query)
}

fn check_error(message: &str) {
    assert!(!message.chars().any(char::is_control), "{message:?}");
    // A chain ID is shown as the node reports it, because it is no echo of the request.
    assert!(!message.contains(SECRET) || message.contains("different chain"), "{message}");
}

/// The chain check verifies a vote's signature over these sign bytes.
fn check_vote(vote: &UnverifiedVote) {
    let (_, fields) = parse_sign_bytes(&sign_bytes(&chain(), &vote.fields)).unwrap();
    assert_eq!(fields, vote.fields);
    assert!(!vote.signature.is_empty());
}

async fn read_route(route: u8, reader: &ChainReader) -> Result<(), RpcError> {
    match route {
        b's' => {
            let status = reader.status().await?;
            assert!(status.latest >= 0 && status.chain == "c");
        }
        b'c' => {
            let commits: Vec<_> = reader.commits(once(HEIGHT), HEIGHT + 1).collect().await;
            for (_, commit) in commits {
                let Some(commit) = commit? else { continue };
                assert!(commit.is_canonical);
                let Some(vote) = &commit.vote else { continue };
                assert_eq!(vote.fields.hrs().height.get(), HEIGHT);
                check_vote(vote);
            }
        }
        b'b' => reader.evidence(HEIGHT).await?.iter().flatten().for_each(check_vote),
        b'v' => {
            reader.is_in_set(HEIGHT).await?;
        }
        b'o' => {
            for node in reader.ask_nodes(ready).await? {
                // An unverified vote far ahead of the node must not be believed.
                let height = node.open_vote?.map_or(0, |vote| vote.height.get());
                assert!(height <= node.status.latest + 2);
            }
        }
        _ => {}
    }
    Ok(())
}

/// The node sends `answers` to the queries in turn.
fn read_standing(status: u16, answers: Vec<String>) {
    let client = client(move |_, earlier| match earlier.checked_sub(1) {
        None => (200, STATUS.into()),
        Some(query) => (status, answers.get(query).map_or("", String::as_str).into()),
    });

    match RUNTIME.block_on(StandingReader::with_client(client, &chain(), &key()).read()) {
        Ok(standing) => {
            assert!(standing.window > 0 && standing.allowed_missed_blocks <= standing.window);
            check_error(&standing.to_string());

            // Peers get the standing as JSON.
            let json = serde_json::to_string(&standing).unwrap();
            assert_eq!(serde_json::from_str(&json).ok(), Some(standing));
        }
        Err(error) => check_error(&error.to_string()),
    }
}

/// Wraps a query's error code and protobuf value as a node does.
fn query_answer(part: &[u8]) -> String {
    let (code, value) = part.split_first().unwrap_or((&0, &[]));
    let value = BASE64.encode(value);
    format!(r#"{{"response":{{"code":{code},"value":"{value}","height":"{HEIGHT}"}}}}"#)
}

/// The first byte selects the route: `/status` (`s`), `/commit` (`c`), `/block` (`b`),
/// `/validators` (`v`), `/consensus_state` (`o`), or `/abci_query` with one JSON answer in each line
/// (`q`) or with protobuf values that `|` separates (`p`). The next two bytes are the HTTP status.
pub fn run(input: &[u8]) {
    let [route, high, low, body @ ..] = input else { return };
    let (route, status) = (*route, u16::from_be_bytes([*high, *low]));
    let text = String::from_utf8_lossy(body);
    if text.contains(SECRET) {
        return;
    }
    let text = text.replace("$SECRET", SECRET).replace("$ADDRESS", &hex::encode(key().address()));

    match route {
        b'p' => read_standing(status, body.split(|byte| *byte == b'|').map(query_answer).collect()),
        b'q' => read_standing(status, text.lines().map(str::to_owned).collect()),
        _ => {
            let text: Arc<str> = text.into();
            let client = client(move |url, _| {
                let is_fuzzed = route == b's' || !url.contains("/status");
                if is_fuzzed { (status, Arc::clone(&text)) } else { (200, STATUS.into()) }
            });

            let reader = ChainReader::with_client(client, &chain(), &key());
            if let Err(error) = RUNTIME.block_on(read_route(route, &reader)) {
                check_error(&error.to_string());
            }
        }
    }
}
