//! Calls the RPC endpoints of one chain. Handles failover, backoff and the JSON-RPC envelope.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use hyper::body::Bytes;
use hyper::header::{DATE, HeaderName, LOCATION, RETRY_AFTER};
use hyper::{Response, StatusCode};
use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;

use super::answers::{self, NodeStatus};
use super::http::{HttpClient, HttpError};
use super::url::{RpcUrl, RpcUrls};
use crate::backoff::{Backoff, BackoffPolicy};
use crate::types::printable;

const RATE_LIMIT_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_millis(250),
    max_delay: Duration::from_secs(30),
    reset_after: Duration::from_secs(10),
};

/// A load balancer may route a request to a node that is one block behind the previous node.
const LAG_RETRY_INTERVAL: Duration = Duration::from_millis(250);
const MAX_LAG_RETRIES: u32 = 4;

/// A longer error text from a node is truncated.
const MAX_TEXT_BYTES: usize = 200;

/// Fragments of the errors for a height that a node no longer has, or does not have yet.
const PRUNED_MARKERS: [&str; 2] = ["is not available", "could not find validator set"];
const LAGGING_MARKER: &str = "must be less than or equal";
/// JSON-RPC's code for an unknown method.
const METHOD_NOT_FOUND: i64 = -32601;

/// Why a call failed. No message contains a secret from a URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// No connection could be established.
    #[error("{0}")]
    Unreachable(String),
    #[error("the RPC is rate limiting requests (HTTP 429)")]
    RateLimited,
    #[error("the node has pruned this height")]
    Pruned,
    #[error("the RPC cannot serve a height that it has already reported")]
    Lagging,
    /// The node responds, but not about the open height. CometBFT does this while it is waiting for
    /// its signer.
    #[error(
        "the node is not reporting votes for the current height, and may be waiting for a signature"
    )]
    Busy,
    /// The node or its proxy does not offer this call.
    #[error("{0}")]
    Unsupported(String),
    #[error("{0}")]
    Failed(String),
}

impl RpcError {
    /// Picks the one error that represents all URLs. Callers continue without a node only if all
    /// URLs are unreachable, and skip a call only if none supports it, so those errors rank last.
    pub(super) fn most_significant(errors: impl IntoIterator<Item = Self>) -> Self {
        let rank = |error: &Self| match error {
            Self::RateLimited | Self::Lagging => 0,
            Self::Failed(_) | Self::Busy => 1,
            Self::Pruned | Self::Unsupported(_) => 2,
            Self::Unreachable(_) => 3,
        };
        let error = errors.into_iter().min_by_key(rank);
        error.unwrap_or_else(|| Self::Unreachable("no RPC URL is configured".to_owned()))
    }
}

/// The result of a call.
pub(super) struct Answer {
    pub(super) result: Value,
    /// The server's clock, from the HTTP `Date` header.
    pub(super) date: Option<SystemTime>,
}

struct Endpoint {
    url: RpcUrl,
    rate_limit: Mutex<RateLimit>,
}

#[derive(Default)]
struct RateLimit {
    backoff: Backoff,
    until: Option<Instant>,
}

pub struct RpcClient {
    http: HttpClient,
    endpoints: Vec<Arc<Endpoint>>,
    /// The endpoint that is tried first, which is the last one that responded.
    preferred: AtomicUsize,
    /// How long a call may keep retrying while the endpoints are rate limiting or lagging.
    retry_timeout: Duration,
}

impl RpcClient {
    pub fn new(urls: &RpcUrls, retry_timeout: Duration) -> Result<Self, String> {
        let endpoint =
            |url: &RpcUrl| Arc::new(Endpoint { url: url.clone(), rate_limit: Mutex::default() });
        Ok(Self {
            http: HttpClient::new(urls.iter().any(RpcUrl::is_https))?,
            endpoints: urls.iter().map(endpoint).collect(),
            preferred: AtomicUsize::new(0),
            retry_timeout,
        })
    }

    /// Returns one client for each URL. They share this client's connections and rate limits.
    pub(super) fn split(&self) -> impl Iterator<Item = Self> {
        self.endpoints.iter().map(|endpoint| Self {
            http: self.http.clone(),
            endpoints: vec![Arc::clone(endpoint)],
            preferred: AtomicUsize::new(0),
            retry_timeout: self.retry_timeout,
        })
    }

    /// The URL that is tried first, without its secrets.
    pub fn url(&self) -> String {
        let first = self.endpoints.get(self.preferred.load(Ordering::Relaxed));
        first.map(|endpoint| endpoint.url.to_string()).unwrap_or_default()
    }

    /// Prefers the next URL. Call this if the current one responds, but its answers are unusable.
    pub fn fail_over(&self) {
        let next = self.preferred.load(Ordering::Relaxed).saturating_add(1);
        self.preferred
            .store(next.checked_rem(self.endpoints.len()).unwrap_or(0), Ordering::Relaxed);
    }

    /// The status of the node, without checking which chain it is on.
    pub async fn status(&self) -> Result<NodeStatus, RpcError> {
        self.call("/status", answers::status).await
    }

    /// Tries the URLs in turn until `read` accepts an answer.
    pub(super) async fn call<T>(
        &self,
        call: &str,
        read: impl Fn(Answer) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let deadline = Instant::now() + self.retry_timeout;
        let mut lag_retries = 0;

        loop {
            let error = match self.try_each(call, &read).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            let retry_at = match error {
                RpcError::RateLimited => {
                    self.endpoints.iter().filter_map(|endpoint| endpoint.paused_until()).min()
                }
                RpcError::Lagging if lag_retries < MAX_LAG_RETRIES => {
                    lag_retries += 1;
                    Some(Instant::now() + LAG_RETRY_INTERVAL)
                }
                _ => None,
            };
            match retry_at.filter(|at| *at < deadline) {
                Some(at) => sleep_until(at.into()).await,
                None => return Err(error),
            }
        }
    }

    async fn try_each<T>(
        &self,
        call: &str,
        read: &impl Fn(Answer) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let first = self.preferred.load(Ordering::Relaxed);
        let in_turn = self.endpoints.iter().enumerate().cycle().skip(first);

        let mut errors = Vec::new();
        for (index, endpoint) in in_turn.take(self.endpoints.len()) {
            match self.ask(endpoint, call).await.and_then(read) {
                Ok(value) => {
                    if index != first {
                        self.preferred.store(index, Ordering::Relaxed);
                    }
                    return Ok(value);
                }
                Err(error) => errors.push(error),
            }
        }
        Err(RpcError::most_significant(errors))
    }

    async fn ask(&self, endpoint: &Endpoint, call: &str) -> Result<Answer, RpcError> {
        if endpoint.paused_until().is_some_and(|until| until > Instant::now()) {
            return Err(RpcError::RateLimited);
        }

        let url = endpoint.url.clone();
        let response = self.http.get(&url.call_url(call), url.authorization()).await;
        let response = response.map_err(|error| match error {
            HttpError::Connect(_) => RpcError::Unreachable(error.to_string()),
            HttpError::Timeout | HttpError::TooLarge | HttpError::Other(_) => {
                RpcError::Failed(error.to_string())
            }
        })?;

        if response.status() == StatusCode::TOO_MANY_REQUESTS {
            let seconds = header(&response, &RETRY_AFTER).and_then(|value| value.parse().ok());
            endpoint.pause(seconds.map(Duration::from_secs));
            return Err(RpcError::RateLimited);
        }

        // Parsing megabytes would delay Raft, which shares this thread.
        let parsed = spawn_blocking(move || parse_response(&url, &response)).await;
        parsed.map_err(|error| RpcError::Failed(error.to_string()))?
    }
}

impl Endpoint {
    /// The end of the last backoff, which may be in the past.
    fn paused_until(&self) -> Option<Instant> {
        self.rate_limit.lock().unwrap_or_else(PoisonError::into_inner).until
    }

    fn pause(&self, requested: Option<Duration>) {
        let now = Instant::now();
        let mut limit = self.rate_limit.lock().unwrap_or_else(PoisonError::into_inner);
        // Concurrent requests that are all rate limited extend the backoff only once.
        if limit.until.is_none_or(|until| until <= now) {
            let requested = now + requested.unwrap_or_default().min(RATE_LIMIT_BACKOFF.max_delay);
            limit.until =
                Some(limit.backoff.record_failure(RATE_LIMIT_BACKOFF, now).max(requested));
        }
    }
}

fn header<'r>(response: &'r Response<Bytes>, name: &HeaderName) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}

/// Extracts the result from a response. Sei's nodes send results and errors without an envelope.
fn parse_response(url: &RpcUrl, response: &Response<Bytes>) -> Result<Answer, RpcError> {
    let status = response.status();
    if status.is_redirection() {
        let target =
            header(response, &LOCATION).and_then(|location| location.parse::<RpcUrl>().ok());
        let target = target.map_or("another path".to_owned(), |target| target.to_string());
        return Err(RpcError::Failed(url.redact(&format!("the RPC redirects to {target}"))));
    }

    let body = serde_json::from_slice::<Value>(response.body()).ok().filter(Value::is_object);
    if let Some(error) = body.as_ref().and_then(error_in) {
        return Err(node_error(url, error));
    }

    // Omit the body of a proxy's error page. It adds little to the status, and may quote the
    // request.
    match (status, body) {
        (StatusCode::OK, Some(mut body)) => {
            let result = body.get_mut("result").map(Value::take).unwrap_or(body);
            let date =
                header(response, &DATE).and_then(|value| httpdate::parse_http_date(value).ok());
            if result.is_null() { Err(RpcError::Pruned) } else { Ok(Answer { result, date }) }
        }
        (StatusCode::OK, None) => {
            Err(RpcError::Failed("the response is not a JSON object".to_owned()))
        }
        (StatusCode::EXPECTATION_FAILED, _) => Err(RpcError::Lagging),
        (StatusCode::FORBIDDEN | StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED, _) => {
            Err(RpcError::Unsupported(format!("HTTP {status}")))
        }
        _ => Err(RpcError::Failed(format!("HTTP {status}"))),
    }
}

fn error_in(body: &Value) -> Option<&Value> {
    let is_bare = body.get("code").is_some() && body.get("message").is_some();
    body.get("error").filter(|error| !error.is_null()).or(is_bare.then_some(body))
}

fn node_error(url: &RpcUrl, error: &Value) -> RpcError {
    let text = error.to_string();
    let shown = || printable(&url.redact(&text), MAX_TEXT_BYTES);

    if PRUNED_MARKERS.iter().any(|part| text.contains(part)) {
        RpcError::Pruned
    } else if text.contains(LAGGING_MARKER) {
        RpcError::Lagging
    } else if error.get("code").and_then(Value::as_i64) == Some(METHOD_NOT_FOUND) {
        RpcError::Unsupported(shown())
    } else {
        RpcError::Failed(shown())
    }
}

#[cfg(test)]
mod tests;
