//! Tests of the RPC client against mock servers on loopback.

use std::io::{self, Write as _};
use std::net::TcpListener;
use std::sync::atomic::AtomicU32;

use serde_json::json;

use super::super::http::Limits;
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
    let (start, end) = ("GET /hub/status?nocache=", "&key=k HTTP/1.1");
    assert!(request[0].starts_with(start) && request[0].ends_with(end), "{request:?}");
    assert!(request.contains(&"authorization: Basic YTpi".to_owned()), "{request:?}");
    // A request may open a spare connection while the previous one is returning to the pool.
    assert!(mock.connections() < 10, "{}", mock.connections());
}

#[tokio::test]
async fn a_result_without_an_envelope_is_read() {
    let mock = Mock::serve(|path| match path {
        _ if path.starts_with("/status") => Reply::new(200, status("c")),
        _ => Reply::new(200, json!({ "code": -32603, "message": "height 3 is not available" })),
    });
    assert_eq!(mock.reader().status().await.unwrap().latest, 9);
    assert!(mock.reader().final_commit(3).await.unwrap().is_none());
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

    let broken = Mock::serve(|_| Reply::new(500, "<html>"));
    let error = reader(&[CLOSED.to_owned(), broken.url()]).status().await.unwrap_err();
    assert_eq!(error, RpcError::Failed("HTTP 500 Internal Server Error".to_owned()));
}

#[tokio::test]
async fn client_retries_after_a_rate_limit_a_lagging_backend_or_a_failing_proxy() {
    let count = AtomicU32::new(0);
    let mock = Mock::serve(move |_| match count.fetch_add(1, Ordering::Relaxed) {
        0 => Reply { headers: "Retry-After: 1\r\n".to_owned(), ..Reply::new(429, "") },
        1 => Reply::error("height 9 must be less than or equal to the current blockchain height 8"),
        2 => Reply::new(502, "<html>"),
        3 => Reply::new(503, r#"{"error":"slow down"}"#),
        _ => Reply::result(&status("c")),
    });

    let started = Instant::now();
    mock.reader().status().await.unwrap();
    assert!(started.elapsed() >= Duration::from_secs(1));
    assert_eq!(mock.paths().len(), 5);
}

fn commit(height: &str, is_final: bool) -> Reply {
    let commit = json!({ "height": height, "signatures": [] });
    Reply::result(&json!({ "canonical": is_final, "signed_header": { "commit": commit } }))
}

#[tokio::test]
async fn cached_commit_is_requested_past_the_cache_and_on_every_url() {
    let cache = Mock::serve(|path| commit("3", path.contains("nocache=")));
    assert!(cache.reader().final_commit(3).await.unwrap().unwrap().is_canonical);

    let unfinished = Mock::serve(|_| commit("3", false));
    let other_height = Mock::serve(|_| commit("2", true));
    let mut urls = vec![unfinished.url(), other_height.url()];
    assert_eq!(reader(&urls).final_commit(3).await.unwrap_err(), RpcError::Unfinished(3));
    urls.push(cache.url());
    assert!(reader(&urls).final_commit(3).await.is_ok());
}

#[tokio::test]
async fn newest_commit_never_enters_a_cache_under_its_usual_url() {
    let mock = Mock::serve(|_| commit("3", false));
    mock.reader().newest_commit(3).await.unwrap();
    assert!(mock.paths()[0].starts_with("/commit?height=3&nocache="), "{:?}", mock.paths());
}

#[tokio::test]
async fn missing_route_is_named_and_a_failing_one_is_not_taken_for_a_busy_node() {
    for code in [401, 410, 501, 502] {
        let mock = Mock::serve(move |path| match path {
            _ if path.starts_with("/status") => Reply::result(&status("c")),
            _ => Reply::new(code, ""),
        });
        let open_votes = mock.reader().ask_nodes(|node| async { node.open_vote }).await.unwrap();
        match &open_votes[0] {
            Err(RpcError::Unsupported(text)) => {
                assert!(text.contains("/consensus_state"), "{text}")
            }
            other => assert_eq!(*other, Err(RpcError::Unavailable(StatusCode::BAD_GATEWAY))),
        }
        assert_eq!(code == 502, open_votes[0].as_ref().is_err_and(RpcError::is_transient));
    }
}

#[tokio::test]
async fn https_to_a_plain_server_is_explained() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
        io::copy(&mut stream, &mut io::sink())
    });

    let error = reader(&[url]).status().await.unwrap_err().to_string();
    assert!(error.contains("does not speak TLS"), "{error}");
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
    let moved = "Location: https://s3cret.rpc.example/s3cret/status\r\n";
    let replies: [(Replier, &str); 6] = [
        (|_| Reply::new(200, "<html>"), "not a JSON object"),
        (|_| Reply::new(200, r#"{"result":{}}"#), "latest_block_height"),
        (|_| Reply::result(&status("d")), "a different chain (d)"),
        (|path| Reply::error(&format!("busy with {}", path.to_uppercase())), "error -32603"),
        (|path| Reply::new(404, path), "does not offer /status (HTTP 404"),
        (|_| Reply::new(301, ""), "redirects to an https:// URL"),
    ];

    for (reply, expected) in replies {
        let mock = Mock::serve(move |path| Reply { headers: moved.to_owned(), ..reply(path) });
        let error =
            reader(&[format!("{}/s3cret", mock.url())]).status().await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.to_lowercase().contains("s3cret"), "{error}");
    }
}

#[tokio::test]
async fn response_above_the_size_limit_is_refused() {
    let mock = Mock::serve(|_| Reply::new(200, " ".repeat(9 << 20)));
    // On a busy machine, the usual time limit can be reached first.
    let limits = Limits { timeout: Duration::from_secs(600), ..route::STATUS.limits };
    let request = Get { url: &mock.url(), authorization: None, limits, threads: None };

    let http = HttpClient::new(false).unwrap();
    let error = http.get(request, |body| io::copy(body, &mut io::sink())).await.unwrap_err();
    assert!(matches!(error, HttpError::TooLarge(8_388_608)), "{error}");
}
