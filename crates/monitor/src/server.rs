//! The HTTP server for the status page, health checks, status, metrics and vote history.

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HOST};
use axum::http::uri::Authority;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use cosigner_core::types::ChainId;
use cosigner_engine::history::{Explanation, MissedVotes};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;

use super::findings::group;
use super::live::{self, LiveUpdates};
use super::source::Source;
use super::status::Status;
use super::{connections, metrics, page};

/// A signing engine that does not respond within this time is reported as not alive.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(2);

/// Begins the reason that is served for a stopped cosigner.
pub const STOPPED_PREFIX: &str = "stopped: ";

type Unavailable = (StatusCode, &'static str);
const UNAVAILABLE: Unavailable =
    (StatusCode::SERVICE_UNAVAILABLE, "the signing engine is not responding\n");

/// Serves requests until `shutdown` resolves. If `hosts` is set, a request is refused if its `Host`
/// header names anything but one of those hosts, an IP address or `localhost`. A missing or
/// unparsable header counts as `localhost`, and is accepted.
pub async fn serve<S: Source>(
    listener: TcpListener,
    hosts: Option<Vec<String>>,
    source: S,
    shutdown: impl Future<Output = ()> + Send + 'static,
) {
    let (stop, stopping) = watch::channel(false);
    let live = LiveUpdates::new(stopping);
    let router = Router::new()
        .route("/", get(page::page::<S>))
        .route("/livez", get(livez::<S>))
        .route("/readyz", get(readyz::<S>))
        .route("/healthz", get(|| async { "ok" }))
        .route("/status", get(status::<S>))
        .route("/metrics", get(metrics::<S>))
        .route("/explain", get(explain::<S>))
        .route("/missed", get(missed::<S>))
        .with_state(source.clone())
        .merge(Router::new().route("/events", get(live::events)).with_state(live.clone()))
        .layer(from_fn_with_state(Arc::new(hosts), check_host));

    // Graceful shutdown waits for all responses, so the endless event streams must be stopped.
    let shutdown = async move {
        shutdown.await;
        stop.send_replace(true);
    };
    tokio::select! {
        () = connections::serve(listener, router, shutdown) => (),
        never = live.sample(source) => match never {},
    }
}

/// Stands in for a stopped cosigner until it is dropped. `/livez` succeeds, and every other path
/// fails with `reason`.
pub async fn serve_stopped(listener: TcpListener, hosts: Option<Vec<String>>, reason: String) {
    let router = Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .fallback(|| async { (StatusCode::SERVICE_UNAVAILABLE, reason) })
        .layer(from_fn_with_state(Arc::new(hosts), check_host));
    connections::serve(listener, router, std::future::pending()).await;
}

/// Blocks DNS rebinding. If a website points its name at this address, a browser treats both as the
/// same origin and lets the website read everything.
async fn check_host(
    State(hosts): State<Arc<Option<Vec<String>>>>,
    request: Request,
    next: Next,
) -> Response {
    let authority =
        request.headers().get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let is_known = |hosts: &Vec<String>| {
        let name = authority.as_ref().map_or("localhost", Authority::host);
        let mut names = hosts.iter().map(String::as_str).chain(["localhost"]);
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || names.any(|known| known.eq_ignore_ascii_case(name))
    };

    if hosts.iter().all(is_known) {
        return next.run(request).await;
    }
    (StatusCode::FORBIDDEN, "this host name is not listed in [ops] hosts in cosigner.toml\n")
        .into_response()
}

async fn with_timeout<T>(answer: impl Future<Output = Option<T>>) -> Result<T, Unavailable> {
    timeout(ENGINE_TIMEOUT, answer).await.ok().flatten().ok_or(UNAVAILABLE)
}

async fn livez<S: Source>(State(source): State<S>) -> Result<&'static str, Unavailable> {
    with_timeout(source.status()).await.map(|_| "ok\n")
}

async fn readyz<S: Source>(State(source): State<S>) -> Response {
    match with_timeout(source.status()).await {
        Ok(status) if status.ready => {
            let lines = group(&status.findings).into_iter().map(|finding| format!("{finding}\n"));
            format!("ready\n{}", lines.collect::<String>()).into_response()
        }
        Ok(status) => {
            let lines = status.not_ready_lines.iter().map(|line| format!("{}\n", line.text));
            (StatusCode::SERVICE_UNAVAILABLE, lines.collect::<String>()).into_response()
        }
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "not_alive\n").into_response(),
    }
}

async fn status<S: Source>(State(source): State<S>) -> Result<Json<Status>, Unavailable> {
    with_timeout(source.status()).await.map(Json)
}

/// The parameters of `/explain` and `/missed`. `chain_id` is optional if there is only one chain.
#[derive(Deserialize)]
struct HistoryParams {
    chain_id: Option<String>,
    height: Option<i64>,
    round: Option<i32>,
}

type BadRequest = (StatusCode, String);

async fn explain<S: Source>(
    State(source): State<S>,
    Query(params): Query<HistoryParams>,
) -> Result<Json<Explanation>, BadRequest> {
    let chain = select_chain(&source.chains(), params.chain_id.as_deref())?;
    let height =
        params.height.ok_or_else(|| bad_request("the height parameter is missing".to_owned()))?;
    Ok(Json(source.explain(&chain, height, params.round).await))
}

async fn missed<S: Source>(
    State(source): State<S>,
    Query(params): Query<HistoryParams>,
) -> Result<Json<MissedVotes>, BadRequest> {
    let chain = select_chain(&source.chains(), params.chain_id.as_deref())?;
    Ok(Json(source.missed(&chain).await))
}

fn bad_request(reason: String) -> BadRequest {
    (StatusCode::BAD_REQUEST, reason + "\n")
}

fn select_chain(chains: &[ChainId], requested: Option<&str>) -> Result<ChainId, BadRequest> {
    let found = match (requested, chains) {
        (None, [only]) => Some(only),
        (None, _) => None,
        (Some(requested), _) => chains.iter().find(|chain| chain.as_str() == requested),
    };

    found.cloned().ok_or_else(|| {
        let names: Vec<&str> = chains.iter().map(ChainId::as_str).collect();
        match names.as_slice() {
            [] => bad_request("this cosigner has no chains".to_owned()),
            _ => bad_request(format!("chain_id must be one of: {}", names.join(", "))),
        }
    })
}

async fn metrics<S: Source>(State(source): State<S>) -> Result<Response, Unavailable> {
    let text = metrics::render(with_timeout(source.sample()).await?).map_err(|_| UNAVAILABLE)?;
    Ok(([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use serde_json::{Value, json};
    use tokio::io::AsyncBufReadExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines};
    use tokio::net::TcpStream;
    use tokio::sync::oneshot;
    use tokio::task::JoinHandle;

    use super::super::live::MAX_STREAMS;
    use super::super::view::tests::{status, view, vote};
    use super::*;
    use crate::{Sample, View};

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// A healthy cluster of three that counts how often it is sampled.
    #[derive(Clone, Default)]
    struct FakeSource(Arc<AtomicUsize>);

    impl Source for FakeSource {
        async fn status(&self) -> Option<Status> {
            Some(status(1, &[1, 2, 3], &json!({})))
        }

        async fn sample(&self) -> Option<Sample> {
            None
        }

        fn chains(&self) -> Vec<ChainId> {
            Vec::new()
        }

        async fn explain(&self, _: &ChainId, _: i64, _: Option<i32>) -> Explanation {
            std::future::pending().await
        }

        async fn missed(&self, _: &ChainId) -> MissedVotes {
            std::future::pending().await
        }

        async fn view(&self) -> View {
            self.0.fetch_add(1, Ordering::Relaxed);
            let all = (1..=3).map(|id| status(id, &[1, 2, 3], &json!({}))).collect();
            view(all, vec![vote(7, "signed")])
        }
    }

    struct TestServer {
        address: SocketAddr,
        stop: oneshot::Sender<()>,
        served: JoinHandle<()>,
        samples: Arc<AtomicUsize>,
    }

    impl TestServer {
        async fn start() -> Self {
            Self::for_hosts(None).await
        }

        async fn for_hosts(hosts: Option<Vec<String>>) -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let source = FakeSource::default();
            let (stop, stopped) = oneshot::channel();
            let samples = Arc::clone(&source.0);
            let served =
                tokio::spawn(serve(listener, hosts, source, async { drop(stopped.await) }));
            Self { address, stop, served, samples }
        }

        /// Returns the response headers in lower case, and the lines of the body.
        async fn get(&self, path: &str, header: &str) -> (String, Lines<BufReader<TcpStream>>) {
            let mut stream = TcpStream::connect(self.address).await.unwrap();
            let request = format!("GET {path} HTTP/1.1\r\nHost: here\r\n{header}\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();

            let mut lines = BufReader::new(stream).lines();
            let mut head = String::new();
            while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty())
            {
                head += &format!("{}\n", line.to_lowercase());
            }
            (head, lines)
        }
    }

    async fn message(lines: &mut Lines<BufReader<TcpStream>>) -> Value {
        loop {
            let line = timeout(TIMEOUT, lines.next_line()).await.unwrap().unwrap().unwrap();
            if let Some(data) = line.strip_prefix("data: ") {
                return serde_json::from_str(data).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn status_page_is_html_with_a_csp_for_browsers_and_text_for_curl() {
        let running = TestServer::start().await;
        let (head, _) = running.get("/", "Accept: text/html").await;
        let policy =
            head.lines().find(|line| line.starts_with("content-security-policy: ")).unwrap();
        assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        assert_eq!(policy.matches("'sha256-").count(), 2, "{policy}");
        assert!(head.contains("nosniff") && !head.contains("access-control"), "{head}");

        let (head, lines) = running.get("/", "Accept: */*\r\nConnection: close").await;
        assert!(head.contains("text/plain"), "{head}");
        let mut text = String::new();
        lines.into_inner().read_to_string(&mut text).await.unwrap();
        assert!(text.contains("all is well") && text.contains("/readyz"), "{text}");
    }

    #[tokio::test]
    async fn host_allowlist_rejects_other_host_names() {
        let running = TestServer::for_hosts(Some(vec!["signer.internal".to_owned()])).await;
        let address = running.address;
        for (host, status) in [
            ("evil.example", 403),
            ("Signer.internal:1", 200),
            ("localhost", 200),
            ("[::1]:2223", 200),
            ("10.0.0.1", 200),
        ] {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream
                .write_all(format!("GET /status HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes())
                .await
                .unwrap();

            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with(&format!("HTTP/1.0 {status}")), "{host}: {answer}");
        }
    }

    #[tokio::test]
    async fn event_stream_starts_with_the_current_state_and_ends_at_shutdown() {
        let running = TestServer::start().await;
        let (head, mut lines) = running.get("/events", "Accept: text/event-stream").await;
        assert!(head.contains("text/event-stream"), "{head}");

        let votes = message(&mut lines).await;
        assert_eq!((&votes["chain"], &votes["votes"][0]["height"]), (&json!("c"), &json!(7)));
        let cluster = message(&mut lines).await;
        assert_eq!((&cluster["level"], &cluster["members"][2]["id"]), (&json!("well"), &json!(3)));

        running.stop.send(()).unwrap();
        timeout(TIMEOUT, running.served).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn event_streams_share_one_sampler_that_idles_without_clients() {
        let running = TestServer::start().await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(running.samples.load(Ordering::Relaxed), 0);

        let (refused, _) = running.get("/events", "Sec-Fetch-Site: cross-site").await;
        assert!(refused.starts_with("http/1.1 403"), "{refused}");

        let mut streams = Vec::new();
        for _ in 0..MAX_STREAMS {
            let (_, mut lines) = running.get("/events", "Sec-Fetch-Site: same-origin").await;
            message(&mut lines).await;
            streams.push(lines);
        }

        let (refused, _) = running.get("/events", "Accept: */*").await;
        assert!(refused.starts_with("http/1.1 503"), "{refused}");
        assert!(running.samples.load(Ordering::Relaxed) < MAX_STREAMS);

        drop(streams);
        // The server notices a closed connection when it sends the next message.
        let sampler_idle = async {
            let mut last = usize::MAX;
            while last != running.samples.load(Ordering::Relaxed) {
                last = running.samples.load(Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(2500)).await;
            }
        };
        timeout(TIMEOUT, sampler_idle).await.unwrap();

        let (_, mut lines) = running.get("/events", "Accept: */*").await;
        message(&mut lines).await;
    }
}
