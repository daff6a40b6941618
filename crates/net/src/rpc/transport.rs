//! Carries the requests of an RPC client: over HTTP, or to a function that stands in for the nodes.

use std::io::Read;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::Response;
use tokio::time::timeout;

use super::http::{Get, HttpClient, HttpError};

/// Returns the HTTP status and the body for a URL. A route's timeout applies to it, but its size
/// limit does not.
pub type Query = Arc<dyn Fn(&str) -> BoxFuture<'static, (u16, Arc<str>)> + Send + Sync>;

#[derive(Clone)]
pub(super) enum Transport {
    Http(Box<HttpClient>),
    Query(Query),
}

impl Transport {
    pub(super) async fn get<T: Send + 'static>(
        &self,
        request: Get<'_>,
        parse: impl FnOnce(&mut dyn Read) -> T + Send + 'static,
    ) -> Result<Response<T>, HttpError> {
        match self {
            Self::Http(http) => http.get(request, parse).await,
            Self::Query(query) => {
                let limit = request.limits.timeout;
                let answer = timeout(limit, query(request.url)).await;
                let (status, body) = answer.map_err(|_| HttpError::Timeout(limit))?;
                let response = Response::builder().status(status).body(parse(&mut body.as_bytes()));
                response.map_err(|error| HttpError::Other(error.to_string()))
            }
        }
    }
}
