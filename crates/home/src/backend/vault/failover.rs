//! Finds an available server among the addresses of Vault's host name.
//!
//! A sealed server accepts connections, and so does a standby without an active server. Only the
//! response to a request shows whether a server is available. Nothing is remembered between two
//! searches, so the order of the addresses may change.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cosigner_core::types::printable;
use cosigner_engine::signing::KeyFault;
use cosigner_net::connect::attempt_delay;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

/// How often an unavailable server is asked again while another one is silent.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);

/// Limits the list of every server's fault.
const MAX_SUMMARY_BYTES: usize = 1000;

/// The faults of unavailable servers. They are sorted, so that their summary is stable.
pub(super) type Faults = BTreeMap<SocketAddr, KeyFault>;

/// Whether another server may succeed. Any other fault, such as an expired token, is the same in
/// the whole cluster.
pub(super) const fn is_unavailable(fault: &KeyFault) -> bool {
    matches!(fault, KeyFault::Unreachable(_) | KeyFault::NoAnswer { .. })
}

/// Returns the result of the first server that is available. The next address is tried as soon as
/// one fails, or after a short silence. The search fails once every address is in `faults`, so
/// `attempt` must have a timeout.
pub(super) async fn first_available<T, F: Future<Output = Result<T, KeyFault>>>(
    mut addresses: Vec<SocketAddr>,
    mut faults: Faults,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, KeyFault> {
    let attempt = &attempt;
    let try_once = |address| async move { (address, attempt(address).await) };
    // A server may become active long before a frozen one times out.
    let repeat = |address| async move {
        loop {
            sleep(REPEAT_INTERVAL).await;
            match attempt(address).await {
                Err(fault) if is_unavailable(&fault) => {}
                result => return result,
            }
        }
    };

    let mut repeats: FuturesUnordered<_> =
        addresses.extract_if(.., |address| faults.contains_key(address)).map(repeat).collect();
    let delay = attempt_delay(addresses.len());
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();

    loop {
        attempts.extend(untried.next().map(try_once));
        tokio::select! {
            biased;
            finished = attempts.next() => match finished {
                Some((address, Err(fault))) if is_unavailable(&fault) => {
                    faults.insert(address, fault);
                    repeats.push(repeat(address));
                }
                Some((_, result)) => return result,
                None => return Err(summarize(&faults)),
            },
            Some(result) = repeats.next() => return result,
            () = sleep(delay), if untried.len() > 0 => {}
        }
    }
}

/// Names the addresses only if their faults differ.
fn summarize(faults: &Faults) -> KeyFault {
    let Some(first) = faults.values().next() else {
        return KeyFault::Unreachable("the host name of `url` has no address".to_owned());
    };
    if faults.values().all(|fault| fault == first) {
        return first.clone();
    }

    let describe = |(address, fault): (&SocketAddr, &KeyFault)| match fault {
        KeyFault::Unreachable(reason) => format!("at {}, {reason}", address.ip()),
        fault => format!("{} {fault}", address.ip()),
    };
    let reasons: Vec<_> = faults.iter().map(describe).collect();
    KeyFault::Unreachable(printable(&reasons.join("; "), MAX_SUMMARY_BYTES))
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    #[derive(Clone, Copy)]
    enum Server {
        Sealed,
        Frozen,
        /// Unavailable until this many milliseconds have passed.
        ActiveAfter(u128),
        /// Responds after this many milliseconds.
        Distant(u64),
    }
    use Server::{ActiveAfter, Distant, Frozen, Sealed};

    /// Returns the number of the server that was found, and the milliseconds on the paused clock.
    async fn search(servers: &[Server]) -> (Result<u16, KeyFault>, u128) {
        let began = Instant::now();
        let addresses = (1..).zip(servers).map(|(n, _)| ([127, 0, 0, n], u16::from(n)).into());
        let attempt = |address: SocketAddr| async move {
            match servers[usize::from(address.port()) - 1] {
                Frozen => {
                    sleep(TIMEOUT).await;
                    return Err(KeyFault::NoAnswer { waited: TIMEOUT });
                }
                Distant(ms) => sleep(Duration::from_millis(ms)).await,
                ActiveAfter(ms) if began.elapsed().as_millis() >= ms => {}
                Sealed | ActiveAfter(_) => return Err(KeyFault::Unreachable("sealed".to_owned())),
            }
            Ok(address.port())
        };

        let found = first_available(addresses.collect(), Faults::new(), attempt).await;
        (found, began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn sealed_server_costs_no_time_and_a_frozen_one_little() {
        assert_eq!(search(&[Sealed, Sealed, ActiveAfter(0)]).await, (Ok(3), 0));
        assert_eq!(search(&[Frozen, Frozen, ActiveAfter(0)]).await, (Ok(3), 500));
        assert_eq!(search(&[Distant(900), Sealed, Frozen]).await, (Ok(1), 900));
    }

    #[tokio::test(start_paused = true)]
    async fn new_active_server_is_found_before_a_frozen_one_times_out() {
        assert_eq!(search(&[Frozen, Sealed, ActiveAfter(600)]).await, (Ok(3), 750));
    }

    #[tokio::test(start_paused = true)]
    async fn search_ends_with_the_fault_of_every_server() {
        let unreachable = |reason: &str| Err(KeyFault::Unreachable(reason.to_owned()));
        let both = "at 127.0.0.1, sealed; 127.0.0.2 has not responded for 3000 ms";

        assert_eq!(search(&[Sealed, Frozen]).await, (unreachable(both), 3000));
        assert_eq!(search(&[Sealed, Sealed]).await, (unreachable("sealed"), 0));
        assert_eq!(search(&[]).await, (unreachable("the host name of `url` has no address"), 0));
    }
}
