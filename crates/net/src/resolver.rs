//! Looks up the addresses of a URL's host.

use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::vec;

use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use tower::{Service, ServiceExt as _};

/// An HTTP client connects to these addresses, but verifies the certificate for the URL's host.
#[derive(Clone)]
pub enum Resolver {
    System,
    Fixed(Vec<SocketAddr>),
}

impl Resolver {
    /// The system's addresses have port 0, which the HTTP client replaces with that of the URL.
    pub async fn addresses_of(&self, url: &str) -> io::Result<Vec<SocketAddr>> {
        let url: Uri = url.parse().map_err(io::Error::other)?;
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        Ok(self.clone().oneshot(host.parse().map_err(io::Error::other)?).await?.collect())
    }
}

impl Service<Name> for Resolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = self.clone();
        Box::pin(async move {
            let addresses = match resolver {
                Self::System => GaiResolver::new().oneshot(name).await?.collect(),
                Self::Fixed(addresses) => addresses,
            };
            Ok(addresses.into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ip_address_in_a_url_resolves_to_itself() {
        for (url, address) in
            [("https://127.0.0.2:8200/prefix", "127.0.0.2:0"), ("http://[::1]:8200", "[::1]:0")]
        {
            let addresses = Resolver::System.addresses_of(url).await.unwrap();
            assert_eq!(addresses, [address.parse().unwrap()]);
        }
    }
}
