//! Accepts and limits HTTP connections. A client that opens many connections or leaves them idle
//! cannot lock out other clients, or use up the file descriptors needed for nodes and peers.

use std::collections::VecDeque;
use std::future::Future;
use std::time::Duration;

use axum::Router;
use cosigner_engine::log::warn;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// At this limit, each new connection closes the oldest one.
const MAX_CONNECTIONS: usize = 64;
/// How long a connection waits for the headers of the next request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_HEADER_BYTES: usize = 16 << 10;

/// Serves requests until `shutdown` resolves, then finishes the responses in progress.
pub async fn serve(listener: TcpListener, router: Router, shutdown: impl Future<Output = ()>) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(MAX_HEADER_BYTES);
    let service = TowerToHyperService::new(router);
    let graceful = GracefulShutdown::new();
    let mut connections = JoinSet::new();
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    tokio::pin!(shutdown);

    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut shutdown => break,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                // The client has disconnected, or file descriptors have run out. An immediate retry
                // would not help.
                warn!(%error, "cannot accept a connection to the health and status pages");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };

        while connections.try_join_next().is_some() {}
        open.retain(|connection| !connection.is_finished());
        if open.len() >= MAX_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }

        let connection = http.serve_connection(TokioIo::new(stream), service.clone());
        let connection = graceful.watch(connection);
        open.push_back(connections.spawn(async {
            // Errors are the client's fault: it disconnected or sent invalid HTTP.
            drop(connection.await);
        }));
    }

    drop(listener);
    graceful.shutdown().await;
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn get_page(stream: &mut TcpStream, header: &str) -> String {
        let request = format!("GET / HTTP/1.1\r\nHost: here\r\n{header}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = vec![0; 4096];
        let length = timeout(TIMEOUT, stream.read(&mut answer)).await.unwrap().unwrap();
        String::from_utf8_lossy(&answer[..length]).into_owned()
    }

    #[tokio::test]
    async fn server_evicts_the_oldest_connection_and_refuses_large_headers() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let router = Router::new().route("/", get(|| async { "here" }));
        let served = tokio::spawn(serve(listener, router, async { drop(stopped.await) }));

        let mut first = TcpStream::connect(address).await.unwrap();
        assert!(get_page(&mut first, "Accept: */*").await.ends_with("here"));
        assert!(get_page(&mut first, "Accept: */*").await.ends_with("here"), "it stays open");

        let mut others = Vec::new();
        for _ in 0..MAX_CONNECTIONS {
            let mut other = TcpStream::connect(address).await.unwrap();
            assert!(get_page(&mut other, "Accept: */*").await.ends_with("here"));
            others.push(other);
        }
        let closed = timeout(TIMEOUT, first.read(&mut [0; 1])).await.unwrap();
        assert!(matches!(closed, Ok(0) | Err(_)), "the oldest makes way: {closed:?}");

        let long = format!("X: {}", "x".repeat(MAX_HEADER_BYTES));
        assert!(get_page(&mut others[1], &long).await.starts_with("HTTP/1.1 431"));

        stop.send(()).unwrap();
        timeout(TIMEOUT, served).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn idle_http_connection_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = Router::new().route("/", get(|| async { "here" }));
        tokio::spawn(serve(listener, router, std::future::pending()));

        for sends_request in [false, true] {
            let mut idle = TcpStream::connect(address).await.unwrap();
            if sends_request {
                assert!(get_page(&mut idle, "Accept: */*").await.ends_with("here"));
            }
            // While the clock is paused, it advances whenever the runtime is idle.
            tokio::time::pause();
            assert_eq!(
                idle.read(&mut [0; 64]).await.unwrap(),
                0,
                "after a request: {sends_request}"
            );
            tokio::time::resume();
        }
    }
}
