//! HTTP/1.1 requests with a deadline and a size limit, over connections that are kept alive.
//! The client follows no redirect and uses no proxy, so credentials reach only the URL's host.

use std::error::Error;
use std::io::{self, Cursor, Read};
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, USER_AGENT};
use hyper::http::response::Parts;
use hyper::{Method, Request, Response, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::{CertificateError, ClientConfig, RootCertStore};
use tokio::runtime::Builder;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::resolver::Resolver;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The read buffer of a connection, which also limits the headers.
const MAX_BUFFER_BYTES: usize = 32 << 10;
/// A longer body occupies a thread while it arrives.
const MAX_SHORT_BODY_BYTES: usize = 32 << 10;

#[derive(Clone, Copy)]
pub struct Limits {
    pub max_bytes: usize,
    /// Limits the whole request, however slowly its response arrives.
    pub timeout: Duration,
}

impl Limits {
    /// A commit of 10 000 validators has 3 MB.
    pub const DEFAULT: Self = Self { max_bytes: 8 << 20, timeout: Duration::from_secs(3) };

    async fn within_timeout<T>(
        self,
        exchange: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<T, HttpError> {
        timeout(self.timeout, exchange).await.unwrap_or(Err(HttpError::Timeout(self.timeout)))
    }
}

pub struct Get<'a> {
    pub url: &'a str,
    pub authorization: Option<String>,
    pub limits: Limits,
    /// A long body waits for one of these permits before it gets its thread.
    pub threads: Option<&'a Semaphore>,
}

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// No connection could be established.
    #[error("{0}")]
    Connect(String),
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the response has more than {0} bytes")]
    TooLarge(usize),
    #[error("{0}")]
    Other(String),
}

#[derive(Clone)]
pub struct HttpClient {
    client: Client<HttpsConnector<HttpConnector<Resolver>>, String>,
    trust_remedy: &'static str,
}

impl HttpClient {
    /// With `uses_tls`, this reads the system's certificate authorities.
    pub fn new(uses_tls: bool) -> Result<Self, String> {
        Self::with_roots(
            if uses_tls { system_roots() } else { RootCertStore::empty() },
            "Install the system's root certificates, or set SSL_CERT_FILE to that of a private \
             authority",
            Resolver::System,
        )
    }

    /// Trusts only `roots`. The error for a certificate from another authority ends with
    /// `trust_remedy`.
    pub fn with_roots(
        roots: RootCertStore,
        trust_remedy: &'static str,
        resolver: Resolver,
    ) -> Result<Self, String> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls.map_err(|error| error.to_string())?;
        let tls = tls.with_root_certificates(roots).with_no_client_auth();

        let mut tcp = HttpConnector::new_with_resolver(resolver);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();

        let mut client = Client::builder(TokioExecutor::new());
        client.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        client.http1_max_buf_size(MAX_BUFFER_BYTES);
        Ok(Self { client: client.build(connector.wrap_connector(tcp)), trust_remedy })
    }

    /// Parses the body as it arrives, and never holds all of it in memory.
    pub async fn get<T: Send + 'static>(
        &self,
        Get { url, authorization, limits, threads }: Get<'_>,
        parse: impl FnOnce(&mut dyn Read) -> T + Send + 'static,
    ) -> Result<Response<T>, HttpError> {
        limits
            .within_timeout(async {
                let (head, body) = self.send(url, authorization, &[], None, limits).await?;
                Ok(Response::from_parts(head, body.parse(threads, parse).await?))
            })
            .await
    }

    /// Sends a POST if there is `json`, and otherwise a GET. The response is read into memory, which
    /// is faster than parsing it on another thread.
    pub async fn fetch(
        &self,
        url: &str,
        authorization: Option<String>,
        headers: &[(&str, &str)],
        json: Option<String>,
        limits: Limits,
    ) -> Result<Response<Vec<u8>>, HttpError> {
        limits
            .within_timeout(async {
                let (head, mut body) = self.send(url, authorization, headers, json, limits).await?;
                Ok(Response::from_parts(head, body.read_past(limits.max_bytes).await?))
            })
            .await
    }

    async fn send(
        &self,
        url: &str,
        authorization: Option<String>,
        headers: &[(&str, &str)],
        json: Option<String>,
        limits: Limits,
    ) -> Result<(Parts, Body), HttpError> {
        let invalid = || HttpError::Other("the URL is invalid".to_owned());
        let mut request = Request::get(url).header(USER_AGENT, "cosigner");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if json.is_some() {
            request = request.method(Method::POST).header(CONTENT_TYPE, "application/json");
        }
        if let Some(authorization) = authorization {
            let mut value = HeaderValue::try_from(authorization).map_err(|_| invalid())?;
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        }
        let request = request.body(json.unwrap_or_default()).map_err(|_| invalid())?;

        let response = self.client.request(request).await;
        let (head, body) =
            response.map_err(|error| classify(&error, self.trust_remedy))?.into_parts();
        Ok((head, Body { frames: Limited::new(body, limits.max_bytes), limits }))
    }
}

/// Reads the system's certificate authorities.
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

struct Body {
    frames: Limited<Incoming>,
    limits: Limits,
}

impl Body {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, HttpError> {
        match self.frames.frame().await.transpose() {
            Ok(frame) => Ok(frame.map(|frame| frame.into_data().unwrap_or_default())),
            Err(error) if error.is::<LengthLimitError>() => {
                Err(HttpError::TooLarge(self.limits.max_bytes))
            }
            Err(error) => Err(HttpError::Other(root_cause(&*error))),
        }
    }

    /// Reads until the body ends, or until more than `length` bytes have arrived.
    async fn read_past(&mut self, length: usize) -> Result<Vec<u8>, HttpError> {
        let mut bytes = Vec::new();
        while bytes.len() <= length
            && let Some(chunk) = self.next_chunk().await?
        {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    /// Parses on another thread, because megabytes would delay Raft, which shares this one.
    async fn parse<T: Send + 'static>(
        mut self,
        threads: Option<&Semaphore>,
        parse: impl FnOnce(&mut dyn Read) -> T + Send + 'static,
    ) -> Result<T, HttpError> {
        let start = self.read_past(MAX_SHORT_BODY_BYTES).await?;
        let is_long = start.len() > MAX_SHORT_BODY_BYTES;
        let _permit = match threads.filter(|_| is_long) {
            Some(threads) => threads.acquire().await.ok(),
            None => None,
        };

        let (sender, rest) = mpsc::channel(1);
        let mut reader = BodyReader { current: Cursor::new(start.into()), rest };
        let parsed = spawn_blocking(move || parse(&mut reader));
        while is_long && let Some(chunk) = self.next_chunk().await? {
            // The parser has already failed.
            if sender.send(chunk).await.is_err() {
                break;
            }
        }

        drop(sender);
        parsed.await.map_err(|error| HttpError::Other(error.to_string()))
    }
}

/// Ends when the body does, or when the request is abandoned.
struct BodyReader {
    current: Cursor<Bytes>,
    rest: mpsc::Receiver<Bytes>,
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.current.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let Some(chunk) = self.rest.blocking_recv() else { return Ok(0) };
            self.current = Cursor::new(chunk);
        }
    }
}

/// A failed TLS handshake is also a connector error, but it shows that a server is reachable.
fn classify(error: &hyper_util::client::legacy::Error, trust_remedy: &str) -> HttpError {
    // hyper-rustls wraps TLS errors in `io::Error`.
    match error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
        Some(source) if error.is_connect() => {
            HttpError::Other(describe_handshake(source, trust_remedy))
        }
        None if error.is_connect() => HttpError::Connect(root_cause(error)),
        _ => HttpError::Other(root_cause(error)),
    }
}

fn describe_handshake(error: &io::Error, trust_remedy: &str) -> String {
    use CertificateError as Certificate;

    let inner = error.get_ref();
    if let Some(nested) = inner.and_then(|inner| inner.downcast_ref::<io::Error>()) {
        return describe_handshake(nested, trust_remedy);
    }

    let explanation = match inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(fault)) => match fault {
            Certificate::Expired | Certificate::ExpiredContext { .. } => {
                "the server's certificate has expired, or this machine's clock is wrong"
            }
            Certificate::NotValidYet | Certificate::NotValidYetContext { .. } => {
                "the server's certificate is not valid yet. Check this machine's clock"
            }
            Certificate::NotValidForName | Certificate::NotValidForNameContext { .. } => {
                "the server's certificate is for another host name"
            }
            _ => {
                &format!("the server's certificate is not from a trusted authority. {trust_remedy}")
            }
        },
        Some(rustls::Error::InvalidMessage(_)) => "the server does not speak TLS. Try http://",
        Some(rustls::Error::PeerIncompatible(_) | rustls::Error::AlertReceived(_)) => {
            "the server refused the handshake. It may require a client certificate, or lack TLS 1.2"
        }
        _ => return format!("TLS failed: {}", root_cause(error)),
    };
    format!("TLS failed: {explanation}")
}

fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Runs a future on a temporary runtime, for CLI commands.
pub fn block_on<T>(requests: impl Future<Output = T>) -> io::Result<T> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(requests);
    // A DNS lookup that hangs must not keep the command from exiting.
    runtime.shutdown_background();
    Ok(result)
}

/// Why a server on this machine did not return a page.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// The server refused the request, and explains why.
    #[error("HTTP 400 Bad Request: {0}")]
    BadRequest(String),
    #[error("HTTP {status}: {body}")]
    Status { status: StatusCode, body: String },
    #[error("{0}")]
    NoAnswer(String),
}

/// Returns the body at a path of a server on this machine. Fails for any status but 200.
pub fn get_local(address: SocketAddr, path: &str) -> Result<String, LocalError> {
    let http = HttpClient::new(false).map_err(LocalError::NoAnswer)?;
    let url = format!("http://{address}{path}");

    let request = Get { url: &url, authorization: None, limits: Limits::DEFAULT, threads: None };
    let response = http.get(request, |body| io::read_to_string(body));

    // The caller's thread may already be driving a runtime, in which no second one can start.
    let response = thread::scope(|scope| scope.spawn(|| block_on(response)).join())
        .map_err(|_| LocalError::NoAnswer("the request thread panicked".to_owned()))?
        .map_err(|error| LocalError::NoAnswer(error.to_string()))?
        .map_err(|error| LocalError::NoAnswer(error.to_string()))?;

    let status = response.status();
    let body = response.into_body().map_err(|error| LocalError::NoAnswer(error.to_string()))?;
    match status {
        StatusCode::OK => Ok(body),
        StatusCode::BAD_REQUEST => Err(LocalError::BadRequest(body)),
        status => Err(LocalError::Status { status, body }),
    }
}
