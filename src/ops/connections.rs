//! The connections of readers. Whoever opens many of them, or leaves them open, keeps no other reader away, and uses up
//! none of the files that validators and cosigners need.

use std::collections::VecDeque;
use std::future::Future;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tracing::warn;

/// Most connections at the same time: for each further one, the oldest is closed.
const MOST_CONNECTIONS: usize = 64;
/// How long a connection waits for the head of the next request.
const IDLE: Duration = Duration::from_secs(30);
const LONGEST_HEAD: usize = 16 << 10;

/// Serves until the shutdown resolves, then finishes the answers in progress.
pub(super) async fn serve(
    listener: TcpListener,
    router: Router,
    shutdown: impl Future<Output = ()>,
) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE).max_buf_size(LONGEST_HEAD);
    let service = TowerToHyperService::new(router);
    let finishing = GracefulShutdown::new();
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
                // The reader has left, or file descriptors have run out: an immediate retry would not help.
                warn!(%error, "cannot accept a connection to the health and status pages");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        open.retain(|connection| !connection.is_finished());
        if open.len() >= MOST_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        let connection = http.serve_connection(TokioIo::new(stream), service.clone());
        let connection = finishing.watch(connection);
        open.push_back(connections.spawn(async {
            // An error is the reader's: it has left, or sent what is not HTTP.
            drop(connection.await);
        }));
    }
    drop(listener);
    finishing.shutdown().await;
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(20);

    async fn get_page(stream: &mut TcpStream, header: &str) -> String {
        let request = format!("GET / HTTP/1.1\r\nHost: here\r\n{header}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = vec![0; 4096];
        let length = timeout(PATIENCE, stream.read(&mut answer)).await.unwrap().unwrap();
        String::from_utf8_lossy(&answer[..length]).into_owned()
    }

    #[tokio::test]
    async fn many_open_connections_keep_no_reader_away_and_long_heads_are_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let router = Router::new().route("/", get(|| async { "here" }));
        let served = tokio::spawn(serve(listener, router, async { drop(stopped.await) }));

        let mut first = TcpStream::connect(address).await.unwrap();
        assert!(get_page(&mut first, "Accept: */*").await.ends_with("here"));
        assert!(get_page(&mut first, "Accept: */*").await.ends_with("here"), "it stays open");
        let mut others = Vec::new();
        for _ in 0..MOST_CONNECTIONS {
            let mut other = TcpStream::connect(address).await.unwrap();
            assert!(get_page(&mut other, "Accept: */*").await.ends_with("here"));
            others.push(other);
        }
        let closed = timeout(PATIENCE, first.read(&mut [0; 1])).await.unwrap();
        assert!(matches!(closed, Ok(0) | Err(_)), "the oldest makes way: {closed:?}");
        let long = format!("X: {}", "x".repeat(LONGEST_HEAD));
        assert!(get_page(&mut others[1], &long).await.starts_with("HTTP/1.1 431"));

        stop.send(()).unwrap();
        timeout(PATIENCE, served).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_connection_without_a_request_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = Router::new().route("/", get(|| async { "here" }));
        tokio::spawn(serve(listener, router, std::future::pending()));
        for asks in [false, true] {
            let mut idle = TcpStream::connect(address).await.unwrap();
            if asks {
                assert!(get_page(&mut idle, "Accept: */*").await.ends_with("here"));
            }
            // From now on, time passes as soon as nothing else happens.
            tokio::time::pause();
            assert_eq!(idle.read(&mut [0; 64]).await.unwrap(), 0, "after a request: {asks}");
            tokio::time::resume();
        }
    }
}
