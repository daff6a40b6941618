//! HTTP/1.1 requests with a deadline and a size limit, over connections that are kept alive.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use http_body_util::{BodyExt as _, Empty, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, HeaderValue, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::{ClientConfig, RootCertStore};
use tokio::runtime::Builder;
use tokio::time::timeout;

/// Limits the whole request, however slowly its response arrives.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A commit of 10 000 validators has 3 MB.
const MAX_BODY_BYTES: usize = 8 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum HttpError {
    /// No connection could be established.
    #[error("{0}")]
    Connect(String),
    #[error("no response within {} s", REQUEST_TIMEOUT.as_secs())]
    Timeout,
    #[error("the response has more than {MAX_BODY_BYTES} bytes")]
    TooLarge,
    #[error("{0}")]
    Other(String),
}

#[derive(Clone)]
pub(super) struct HttpClient(Client<HttpsConnector<HttpConnector>, Empty<Bytes>>);

impl HttpClient {
    /// With `uses_tls`, this reads the system's certificate authorities.
    pub(super) fn new(uses_tls: bool) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        if uses_tls {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls.map_err(|error| error.to_string())?;
        let tls = tls.with_root_certificates(roots).with_no_client_auth();

        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();

        let mut client = Client::builder(TokioExecutor::new());
        client.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        Ok(Self(client.build(connector.wrap_connector(tcp))))
    }

    /// Follows no redirect, because that could send credentials to another host.
    pub(super) async fn get(
        &self,
        url: &str,
        authorization: Option<String>,
    ) -> Result<Response<Bytes>, HttpError> {
        let invalid = || HttpError::Other("the URL is invalid".to_owned());
        let mut request = Request::get(url).header(USER_AGENT, "cosigner");
        if let Some(authorization) = authorization {
            let mut value = HeaderValue::try_from(authorization).map_err(|_| invalid())?;
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        }
        let request = request.body(Empty::new()).map_err(|_| invalid())?;

        let exchange = async {
            let (head, body) = self.0.request(request).await.map_err(classify)?.into_parts();
            let body = Limited::new(body, MAX_BODY_BYTES).collect().await.map_err(|error| {
                if error.is::<LengthLimitError>() {
                    HttpError::TooLarge
                } else {
                    HttpError::Other(root_cause(&*error))
                }
            })?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or(Err(HttpError::Timeout))
    }
}

/// A failed TLS handshake is also a connector error, but it shows that a server is reachable.
fn classify(error: hyper_util::client::legacy::Error) -> HttpError {
    // hyper-rustls wraps TLS errors in `io::Error`.
    let is_tls = error.source().is_some_and(|source| source.is::<std::io::Error>());
    if error.is_connect() && !is_tls {
        HttpError::Connect(root_cause(&error))
    } else {
        HttpError::Other(root_cause(&error))
    }
}

fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Runs a future on a temporary runtime, for CLI commands.
pub fn block_on<T>(requests: impl Future<Output = T>) -> std::io::Result<T> {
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

    // The caller's thread may already be driving a runtime, in which no second one can start.
    let response = thread::scope(|scope| scope.spawn(|| block_on(http.get(&url, None))).join())
        .map_err(|_| LocalError::NoAnswer("the request thread panicked".to_owned()))?
        .map_err(|error| LocalError::NoAnswer(error.to_string()))?
        .map_err(|error| LocalError::NoAnswer(error.to_string()))?;

    let body = String::from_utf8_lossy(response.body()).into_owned();
    match response.status() {
        StatusCode::OK => Ok(body),
        StatusCode::BAD_REQUEST => Err(LocalError::BadRequest(body)),
        status => Err(LocalError::Status { status, body }),
    }
}
