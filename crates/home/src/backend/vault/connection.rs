//! A kept-alive connection to one Vault server, and the key version that was found through it.

use std::fmt::Display;
use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use cosigner_core::fs::read_up_to;
use cosigner_core::types::PublicKey;
use cosigner_engine::signing::{KeyFault, Signatures};
use cosigner_net::http::{HttpClient, HttpError, Limits, system_roots};
use cosigner_net::resolver::Resolver;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::time::timeout;

use super::token::VaultToken;
use super::transit::{Batch, KeyVersion, Reply};
use crate::backend::VaultSource;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Reading the key includes the TLS handshake, and returns every version.
const READ_LIMITS: Limits = Limits { max_bytes: 4 << 20, timeout: Duration::from_secs(3) };
/// The node waits about a second for an answer.
const SIGN_LIMITS: Limits = Limits { max_bytes: 64 << 10, timeout: Duration::from_millis(950) };

/// A listener of Vault Agent or Vault Proxy with `require_request_header` refuses other requests.
const HEADERS: &[(&str, &str)] = &[("x-vault-request", "true")];

const MAX_CA_FILE_BYTES: usize = 1 << 20;

const TRUST_REMEDY: &str = "Set `ca_file` to the certificate of the CA that issued it. The server \
    cannot use the CA's own certificate";

/// Read only once, because every key reconnects twice a second during an outage.
static SYSTEM_ROOTS: LazyLock<RootCertStore> = LazyLock::new(system_roots);

/// Looks up the addresses of Vault's servers.
pub(super) async fn resolve(
    resolver: &Resolver,
    source: &VaultSource,
) -> Result<Vec<SocketAddr>, KeyFault> {
    timeout(LOOKUP_TIMEOUT, resolver.addresses_of(&source.url))
        .await
        .map_err(|_| KeyFault::NoAnswer { waited: LOOKUP_TIMEOUT })?
        .map_err(|error| unreachable(source, &error))
}

/// Omits the URL's path, because peers see the fault and a proxy's path may be private.
fn unreachable(source: &VaultSource, error: &dyn Display) -> KeyFault {
    let origin = Vec::from_iter(source.url.split('/').take(3)).join("/");
    KeyFault::Unreachable(format!("{origin}: {error}"))
}

pub(super) struct Connection {
    pub(super) address: SocketAddr,
    http: HttpClient,
    version: KeyVersion,
}

impl Connection {
    pub(super) async fn open(
        source: &VaultSource,
        address: SocketAddr,
        expected: Option<&PublicKey>,
    ) -> Result<Self, KeyFault> {
        let roots = match &source.ca_file {
            Some(path) => read_roots(path).map_err(|problem| {
                KeyFault::Other(format!("cannot use `ca_file` {}: {problem}", path.display()))
            })?,
            None => SYSTEM_ROOTS.clone(),
        };
        let http = HttpClient::with_roots(roots, TRUST_REMEDY, Resolver::Fixed(vec![address]))
            .map_err(KeyFault::Other)?;

        let reply = request(&http, source, "keys", None, READ_LIMITS).await?;
        Ok(Self { address, http, version: reply.key_version(expected)? })
    }

    pub(super) const fn public_key(&self) -> &PublicKey {
        &self.version.public_key
    }

    pub(super) async fn sign(
        &self,
        source: &VaultSource,
        batch: Batch<'_>,
    ) -> Result<Signatures, KeyFault> {
        let json = batch.to_json(&self.version);
        let reply = request(&self.http, source, "sign", Some(json), SIGN_LIMITS).await?;
        reply.signatures(batch, &self.version)
    }
}

/// Reads the token file every time, so that a new token is in use before the previous one expires.
async fn request(
    http: &HttpClient,
    source: &VaultSource,
    operation: &str,
    json: Option<String>,
    limits: Limits,
) -> Result<Reply, KeyFault> {
    let token = VaultToken::read(&source.token_file)?;
    let path = format!("{}/{operation}/{}", source.mount, source.key_name);
    let url = format!("{}/v1/{path}", source.url);

    match http.fetch(&url, Some(token.authorization()), HEADERS, json, limits).await {
        Ok(response) => Ok(Reply { path, token, response }),
        Err(HttpError::Timeout(waited)) => Err(KeyFault::NoAnswer { waited }),
        Err(error) => Err(unreachable(source, &error)),
    }
}

fn read_roots(path: &Path) -> Result<RootCertStore, String> {
    let pem = File::open(path).and_then(|file| read_up_to(file, MAX_CA_FILE_BYTES));
    let pem = pem.map_err(|error| error.to_string())?.ok_or("the file is too large")?;

    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));
    if roots.is_empty() {
        return Err("the file contains no PEM certificate".to_owned());
    }
    Ok(roots)
}
