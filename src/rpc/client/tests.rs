//! Tests of the RPC client against mock servers on loopback.

use std::net::TcpListener;
use std::sync::atomic::AtomicU32;

use serde_json::json;

use super::super::mock::{Mock, Reply, reader};
use super::*;

fn status(chain: &str) -> Value {
    json!({ "node_info": { "network": chain }, "sync_info": { "latest_block_height": "9" } })
}

fn healthy() -> Mock {
    Mock::serve(|_| Reply::result(&status("c")))
}

/// Nothing listens on port 1.
const CLOSED: &str = "http://127.0.0.1:1";

#[tokio::test]
async fn requests_carry_the_path_and_the_credentials_and_share_a_connection() {
    let mock = healthy();
    let reader = reader(&[format!("http://a:b@{}/hub/?key=k", mock.address)]);
    for _ in 0..20 {
        assert_eq!(reader.status().await.unwrap().latest, 9);
    }

    let request = mock.requests().remove(0);
    assert_eq!(request[0], "GET /hub/status?key=k HTTP/1.1");
    assert!(request.contains(&"authorization: Basic YTpi".to_owned()), "{request:?}");
    // A request may open a spare connection while the previous one is returning to the pool.
    assert!(mock.connections() < 10, "{}", mock.connections());
}

#[tokio::test]
async fn a_result_without_an_envelope_is_read() {
    let mock = Mock::serve(|path| match path {
        "/status" => Reply::new(200, status("c")),
        _ => Reply::new(200, json!({ "code": -32603, "message": "height 3 is not available" })),
    });
    assert_eq!(mock.reader().status().await.unwrap().latest, 9);
    assert!(mock.reader().commit(3).await.unwrap().is_none());
}

#[tokio::test]
async fn client_fails_over_to_the_next_url_and_keeps_using_it() {
    let other_chain = Mock::serve(|_| Reply::result(&status("d")));
    let broken = Mock::serve(|_| Reply::new(502, "<html>"));
    let good = healthy();
    let reader = reader(&[CLOSED.to_owned(), other_chain.url(), broken.url(), good.url()]);

    for _ in 0..3 {
        reader.status().await.unwrap();
    }

    assert_eq!([&other_chain, &broken, &good].map(|mock| mock.paths().len()), [1, 1, 3]);
    assert_eq!(reader.client.url(), good.url());
}

#[tokio::test]
async fn rpc_is_unreachable_only_if_no_url_accepts_a_connection() {
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = [CLOSED.to_owned(), format!("http://{}", hanging.local_addr().unwrap())];
    assert!(matches!(reader(&urls[..1]).status().await, Err(RpcError::Unreachable(_))));
    assert!(matches!(reader(&urls).status().await, Err(RpcError::Failed(_))));

    let broken = Mock::serve(|_| Reply::new(502, "<html>"));
    let error = reader(&[CLOSED.to_owned(), broken.url()]).status().await.unwrap_err();
    assert_eq!(error, RpcError::Failed("HTTP 502 Bad Gateway".to_owned()));
}

#[tokio::test]
async fn client_retries_after_a_rate_limit_or_a_lagging_backend() {
    let count = AtomicU32::new(0);
    let mock = Mock::serve(move |_| match count.fetch_add(1, Ordering::Relaxed) {
        0 => Reply { headers: "Retry-After: 1\r\n".to_owned(), ..Reply::new(429, "") },
        1 => Reply::error("height 9 must be less than or equal to the current blockchain height 8"),
        _ => Reply::result(&status("c")),
    });

    let started = Instant::now();
    mock.reader().status().await.unwrap();
    assert!(started.elapsed() >= Duration::from_secs(1));
    assert_eq!(mock.paths().len(), 3);
}

#[tokio::test]
async fn rate_limited_url_is_not_called_during_retry_after() {
    let mock =
        Mock::serve(|_| Reply { headers: "Retry-After: 30\r\n".to_owned(), ..Reply::new(429, "") });
    let urls = RpcUrls::from(mock.url().parse::<RpcUrl>().unwrap());
    let client = RpcClient::new(&urls, Duration::ZERO).unwrap();

    for _ in 0..3 {
        assert_eq!(client.status().await.unwrap_err(), RpcError::RateLimited);
    }
    assert_eq!(mock.paths().len(), 1);
}

#[tokio::test]
async fn invalid_response_is_reported_without_url_secrets() {
    type Replier = fn(&str) -> Reply;
    let moved = "Location: https://rpc.example/s3cret/status\r\n";
    let replies: [(Replier, &str); 7] = [
        (|_| Reply::new(200, "<html>"), "not a JSON object"),
        (|_| Reply::new(200, r#"{"result":{}}"#), "latest_block_height"),
        (|_| Reply::result(&status("d")), "a different chain (d)"),
        (|path| Reply::error(&format!("busy with {path}")), "busy with /…/status"),
        (|path| Reply::new(404, path), "HTTP 404"),
        (|_| Reply::new(200, " ".repeat(9 << 20)), "has more than 8388608 bytes"),
        (|_| Reply::new(301, ""), "redirects to https://rpc.example/…"),
    ];

    for (reply, expected) in replies {
        let mock = Mock::serve(move |path| Reply { headers: moved.to_owned(), ..reply(path) });
        let error =
            reader(&[format!("{}/s3cret", mock.url())]).status().await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
    }
}
