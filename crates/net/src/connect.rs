//! Connects without waiting for attempts whose packets are dropped.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::{ToSocketAddrs, lookup_host};
use tokio::time::{sleep, timeout};

const MAX_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// All attempts begin within this time, which is shorter than any caller's timeout.
const MAX_TOTAL_DELAY: Duration = Duration::from_millis(750);
/// Chosen so that no new attempt coincides with Linux's SYN retransmission after one second.
const REPEAT_INTERVAL: Duration = Duration::from_millis(280);

/// How long one of `addresses` may stay silent before the next one is tried too.
pub fn attempt_delay(addresses: usize) -> Duration {
    MAX_ATTEMPT_DELAY.min(MAX_TOTAL_DELAY / u32::try_from(addresses).unwrap_or(u32::MAX).max(1))
}

/// Resolves `name`, and returns the first connection that succeeds, or else the last error, as in
/// RFC 8305. The caller must apply a timeout.
pub async fn connect_any<T, F: Future<Output = io::Result<T>>>(
    name: impl ToSocketAddrs,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut untried = lookup_host(name).await?.collect::<Vec<_>>().into_iter();
    let delay = attempt_delay(untried.len());

    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::other("the host name does not resolve to any address");
    loop {
        attempts.extend(untried.next().map(&connect));
        tokio::select! {
            biased;
            finished = attempts.next() => match finished {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = sleep(delay), if untried.len() > 0 => {}
        }
    }
}

/// Adds attempts while none is answered, and returns the first result. Linux resends a lost SYN
/// only after a second. The caller must apply a timeout.
pub(crate) async fn connect_repeatedly<F: Future>(connect: impl Fn() -> F) -> F::Output {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(connect());
        if let Ok(Some(result)) = timeout(REPEAT_INTERVAL, attempts.next()).await {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const SILENT: u16 = 0;
    const REFUSING: u16 = 1;

    /// Any other port answers after as many milliseconds. Returns the winner and the time taken.
    async fn race(ports: &[u16]) -> (Option<u16>, u128) {
        let addresses: Vec<SocketAddr> =
            ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect();
        let connect = |address: SocketAddr| async move {
            match address.port() {
                SILENT => std::future::pending().await,
                REFUSING => Err(io::ErrorKind::ConnectionRefused.into()),
                port => {
                    sleep(Duration::from_millis(port.into())).await;
                    Ok(port)
                }
            }
        };

        let began = Instant::now();
        (connect_any(addresses.as_slice(), connect).await.ok(), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn distant_machine_is_reached_soon_after_it_comes_online() {
        for (online_ms, connected_ms) in [(0, 400), (100, 680), (1100, 1520)] {
            let began = Instant::now();
            connect_repeatedly(|| async {
                if began.elapsed().as_millis() < online_ms {
                    std::future::pending::<()>().await;
                }
                sleep(Duration::from_millis(400)).await;
            })
            .await;
            assert_eq!(began.elapsed().as_millis(), connected_ms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_addresses_do_not_hide_a_live_one() {
        assert_eq!(race(&[SILENT, 10]).await, (Some(10), 260));
        assert_eq!(race(&[&[SILENT; 14][..], &[10]].concat()).await, (Some(10), 710));
    }

    #[tokio::test(start_paused = true)]
    async fn distant_address_is_not_abandoned_and_a_refusal_costs_no_time() {
        assert_eq!(race(&[400, SILENT]).await, (Some(400), 400));
        assert_eq!(race(&[REFUSING, 10]).await, (Some(10), 10));
        assert_eq!(race(&[REFUSING, REFUSING]).await, (None, 0));
    }
}
