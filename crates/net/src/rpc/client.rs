//! Calls the RPC endpoints of one chain. Handles failover, backoff and the JSON-RPC envelope.

use std::io::Read;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cosigner_core::types::printable;
use cosigner_engine::backoff::{Backoff, BackoffPolicy};
use cosigner_engine::chain::{NodeStatus, RpcError, RpcUrl, RpcUrls};
use hyper::header::{DATE, HeaderName, LOCATION, RETRY_AFTER};
use hyper::{Response, StatusCode};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use super::answers::{self, Answer};
use super::http::{Get, HttpClient, HttpError};
use super::projection::read_response;
use super::route::{self, Call};
use super::transport::{Query, Transport};

const RATE_LIMIT_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_millis(250),
    max_delay: Duration::from_secs(30),
    reset_after: Duration::from_secs(10),
};

/// The delay before a call is repeated after a [transient](RpcError::is_transient) error. It doubles
/// each time while a proxy is failing.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const MAX_RETRIES: u32 = 4;

/// A longer error text from a node is truncated.
const MAX_TEXT_BYTES: usize = 200;

/// Fragments of the errors for a height that a node no longer has, or does not have yet.
const PRUNED_MARKERS: [&str; 2] = ["is not available", "could not find validator set"];
const LAGGING_MARKER: &str = "must be less than or equal";
/// JSON-RPC's code for an unknown method.
const METHOD_NOT_FOUND: i64 = -32601;

struct Endpoint {
    url: RpcUrl,
    rate_limit: Mutex<RateLimit>,
    /// Long responses are parsed one at a time, so that an endpoint cannot use up the threads.
    threads: Semaphore,
}

#[derive(Default)]
struct RateLimit {
    backoff: Backoff,
    until: Option<Instant>,
}

pub struct RpcClient {
    transport: Transport,
    endpoints: Vec<Arc<Endpoint>>,
    /// The endpoint that is tried first, which is the last one that responded.
    preferred: AtomicUsize,
    /// How long a call may keep retrying after transient errors.
    retry_timeout: Duration,
}

impl RpcClient {
    pub fn new(urls: &RpcUrls, retry_timeout: Duration) -> Result<Self, String> {
        let http = HttpClient::new(urls.iter().any(RpcUrl::is_https))?;
        Ok(Self::with_transport(urls, retry_timeout, Transport::Http(Box::new(http))))
    }

    /// A client that gets its responses from `query`, and opens no connection.
    pub fn with_query(urls: &RpcUrls, retry_timeout: Duration, query: Query) -> Self {
        Self::with_transport(urls, retry_timeout, Transport::Query(query))
    }

    fn with_transport(urls: &RpcUrls, retry_timeout: Duration, transport: Transport) -> Self {
        let endpoint = |url: &RpcUrl| {
            let threads = Semaphore::new(1);
            Arc::new(Endpoint { url: url.clone(), rate_limit: Mutex::default(), threads })
        };
        Self {
            transport,
            endpoints: urls.iter().map(endpoint).collect(),
            preferred: AtomicUsize::new(0),
            retry_timeout,
        }
    }

    /// Returns one client for each URL. They share this client's connections and rate limits.
    pub(super) fn split(&self) -> impl Iterator<Item = Self> {
        self.endpoints.iter().map(|endpoint| Self {
            transport: self.transport.clone(),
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
        let route = &route::STATUS;
        let call = Call { route, parameters: Vec::new(), address: "", is_cacheable: false };
        self.call(&call, answers::status).await
    }

    /// The address of the key that the node's signer has shown it.
    pub async fn validator_address(&self) -> Result<Vec<u8>, RpcError> {
        let route = &route::OWN_VALIDATOR;
        let call = Call { route, parameters: Vec::new(), address: "", is_cacheable: false };
        self.call(&call, answers::validator_address).await
    }

    /// Like [`Self::call_once`], but retries after transient errors.
    pub(super) async fn call<T>(
        &self,
        call: &Call<'_>,
        read: impl Fn(Answer) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let deadline = Instant::now() + self.retry_timeout;
        let mut retries = 0;

        loop {
            let error = match self.call_once(call, &read).await {
                Err(error) if error.is_transient() => error,
                result => return result,
            };

            let retry_at = if error == RpcError::RateLimited {
                self.endpoints.iter().filter_map(|endpoint| endpoint.paused_until()).min()
            } else {
                let doublings = if matches!(error, RpcError::Unavailable(_)) { retries } else { 0 };
                retries += 1;
                (retries <= MAX_RETRIES).then(|| Instant::now() + RETRY_INTERVAL * (1 << doublings))
            };
            match retry_at.filter(|at| *at < deadline) {
                Some(at) => sleep_until(at).await,
                None => return Err(error),
            }
        }
    }

    /// Tries the URLs in turn until `read` accepts an answer.
    pub(super) async fn call_once<T>(
        &self,
        call: &Call<'_>,
        read: &impl Fn(Answer) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let first = self.preferred.load(Ordering::Relaxed);
        let in_turn = self.endpoints.iter().enumerate().cycle().skip(first);

        let mut errors = Vec::new();
        for (index, endpoint) in in_turn.take(self.endpoints.len()) {
            match self.call_endpoint(endpoint, call, read).await {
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

    /// Calls one endpoint. A cacheable call first uses its plain URL. If that answer is unusable,
    /// the call is repeated with a unique parameter, because a cache would return the same answer
    /// again. Other calls always have that parameter.
    async fn call_endpoint<T>(
        &self,
        endpoint: &Endpoint,
        call: &Call<'_>,
        read: &impl Fn(Answer) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        if call.is_cacheable {
            match self.ask(endpoint, call, None).await.and_then(read) {
                Err(RpcError::Unfinished(_) | RpcError::Invalid(_)) => {}
                result => return result,
            }
        }

        let unique = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        self.ask(endpoint, call, Some(unique)).await.and_then(read)
    }

    async fn ask(
        &self,
        endpoint: &Endpoint,
        call: &Call<'_>,
        nocache: Option<u128>,
    ) -> Result<Answer, RpcError> {
        if endpoint.paused_until().is_some_and(|until| until > Instant::now()) {
            return Err(RpcError::RateLimited);
        }

        let route = call.route;
        let request = Get {
            url: &endpoint.url.call_url(&call.target(nocache)),
            authorization: endpoint.url.authorization(),
            limits: route.limits,
            // Blocks are read one at a time anyway, and must not delay the commits.
            threads: (route.path != route::BLOCK.path).then_some(&endpoint.threads),
        };
        let address = call.address.to_owned();
        let parse = move |body: &mut dyn Read| read_response(body, route.result, &address).ok();
        let response = self.transport.get(request, parse).await.map_err(|error| match error {
            HttpError::Connect(_) => RpcError::Unreachable(error.to_string()),
            HttpError::Timeout(_) | HttpError::TooLarge(_) | HttpError::Other(_) => {
                RpcError::Failed(error.to_string())
            }
        })?;

        if response.status() == StatusCode::TOO_MANY_REQUESTS {
            let seconds = header(&response, &RETRY_AFTER).and_then(|value| value.parse().ok());
            endpoint.pause(seconds.map(Duration::from_secs));
            return Err(RpcError::RateLimited);
        }

        parse_response(&endpoint.url, route.path, response)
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
            let backed_off = limit.backoff.record_failure(RATE_LIMIT_BACKOFF, now.into_std());
            limit.until = Some(requested.max(backed_off.into()));
        }
    }
}

fn header<'r, B>(response: &'r Response<B>, name: &HeaderName) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}

/// Extracts the result from a response. Its body is `None` if it is not JSON.
fn parse_response(
    url: &RpcUrl,
    route: &str,
    response: Response<Option<Value>>,
) -> Result<Answer, RpcError> {
    let status = response.status();
    if status.is_redirection() {
        // The target is not shown, because even its host name may repeat an API key in some form.
        let is_https = header(&response, &LOCATION).is_some_and(|it| it.starts_with("https://"));
        let target = if is_https && !url.is_https() { "an https:// URL" } else { "another URL" };
        return Err(RpcError::Failed(format!("the RPC redirects to {target}")));
    }

    let date = header(&response, &DATE).and_then(|value| httpdate::parse_http_date(value).ok());
    let body = response.into_body().filter(Value::is_object);

    // Omit the body of a proxy's error page. It adds little to the status, and may quote the
    // request.
    match (status.as_u16(), body) {
        (502..=504, _) => Err(RpcError::Unavailable(status)),
        (401 | 403..=405 | 410 | 501, _) => {
            Err(RpcError::Unsupported(format!("the RPC does not offer {route} (HTTP {status})")))
        }
        (_, Some(ref body)) if let Some(error) = error_in(body) => {
            Err(node_error(url, route, error))
        }
        (200, Some(mut body)) => {
            let result = body.get_mut("result").map(Value::take).unwrap_or(body);
            if result.is_null() { Err(RpcError::Pruned) } else { Ok(Answer { result, date }) }
        }
        (200, None) => Err(RpcError::Invalid("the response is not a JSON object".to_owned())),
        (417, _) => Err(RpcError::Lagging),
        _ => Err(RpcError::Failed(format!("HTTP {status}"))),
    }
}

/// The error in a response: its `error` field, or the whole body if the node sends errors without a
/// JSON-RPC envelope.
fn error_in(body: &Value) -> Option<&Value> {
    let is_bare = body.get("code").is_some() && body.get("message").is_some();
    body.get("error").filter(|error| !error.is_null()).or(is_bare.then_some(body))
}

fn node_error(url: &RpcUrl, route: &str, error: &Value) -> RpcError {
    let text = error.to_string();
    let code = error.get("code").and_then(Value::as_i64);
    // The message reaches the peers' status pages, and may quote the request in any encoding.
    let shown = || match (url.may_have_secret(), code) {
        (false, _) => printable(&text, MAX_TEXT_BYTES),
        (true, Some(code)) => format!("error {code}"),
        (true, None) => "an error without a code".to_owned(),
    };

    if PRUNED_MARKERS.iter().any(|part| text.contains(part)) {
        RpcError::Pruned
    } else if text.contains(LAGGING_MARKER) {
        RpcError::Lagging
    } else if code == Some(METHOD_NOT_FOUND) {
        RpcError::Unsupported(format!("the RPC does not offer {route} ({})", shown()))
    } else {
        RpcError::Failed(shown())
    }
}

#[cfg(test)]
mod tests;
