//! The `awskms` backend, for a key in AWS KMS.
//!
//! The key never leaves KMS, and a signature costs one round trip to the region. Responses from KMS
//! are not trusted. Every new connection checks the key's spec, usage and public key. Every
//! response must name the connected key, and every signature is verified before it is used.
//!
//! Calls block the key's thread, while the network I/O runs on a separate runtime thread.
//!
//! - `credentials_cache`: holds the credentials, and renews them before they expire.
//! - `search`: finds credentials. `profile` and `process` handle sources that the SDK does not
//!   cover.
//! - `connect`: the client with its timeouts, and the checks on a key.
//! - `kind`: the KMS key spec and signing algorithm for each of our algorithms.
//! - `fault`: converts AWS errors to a [`KeyFault`].

mod connect;
mod credentials_cache;
mod fault;
mod kind;
mod process;
mod profile;
mod search;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_sdk_kms::config::SharedHttpClient;
use cosigner_core::types::{Algorithm, PublicKey};
use tokio::time::timeout;

use super::blocking::BlockingRuntime;
use super::{AwsKmsSource, KeyFault, Permit, Signatures, ToSign, WholeKey};
use connect::Connection;
use credentials_cache::{CredentialsCache, LoadFn};

/// The longest message that KMS signs with `MessageType` RAW (API reference of Sign, `Message`).
const MAX_MESSAGE_BYTES: usize = 4096;

/// The timeout for one signature or health check, including all attempts and a new connection. The
/// node waits about a second for an answer.
const TOTAL_TIMEOUT: Duration = Duration::from_millis(950);

/// How long to wait for the first credentials, which may come from SSO, a process or an instance
/// role. It exceeds the search timeout, so that the search's own error is reported.
const FIRST_CREDENTIALS_TIMEOUT: Duration =
    credentials_cache::SEARCH_TIMEOUT.saturating_add(Duration::from_secs(1));

/// How long a call waits for a credential search that is in progress.
const CREDENTIALS_WAIT_TIMEOUT: Duration = Duration::from_millis(400);

/// A key counts as healthy for this long after a successful call, without contacting KMS.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The minimum time between two health checks while the account is throttled.
const THROTTLED_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How long health checks keep reporting a refused or invalid signature. A health check only reads
/// the public key, which needs a different permission and does not test signing.
const SIGN_FAULT_TTL: Duration = Duration::from_secs(10);

struct Setup {
    source: AwsKmsSource,
    http: SharedHttpClient,
    load: LoadFn,
}

struct AwsKms {
    blocking: BlockingRuntime,
    credentials_cache: CredentialsCache,
    setup: Setup,
    public_key: PublicKey,
    connection: Option<Connection>,
    /// When the last call succeeded, or `None` after a fault.
    last_success: Option<Instant>,
    cached_fault: Option<CachedFault>,
}

enum KmsRequest<'a> {
    /// The vote or single message, the extension, and the extension without replay protection.
    Sign([Option<ToSign<'a>>; 3]),
    CheckKey {
        may_retry: bool,
    },
}

/// A fault that health checks report without contacting KMS again.
struct CachedFault {
    until: Instant,
    fault: KeyFault,
    /// The version of the credentials that failed. New credentials invalidate the cached fault.
    credentials_version: Option<u64>,
}

/// Opens a key. This is safe to call on any thread, including one of an async runtime.
pub(super) fn open(
    source: &AwsKmsSource,
    expected: Option<&PublicKey>,
) -> Result<Box<dyn WholeKey>, KeyFault> {
    let http = connect::http_client();
    let load = search::default_chain(source, &http);
    let key = AwsKms::connect_with(Setup { source: source.clone(), http, load }, expected)?;
    Ok(Box::new(key))
}

impl AwsKms {
    /// Connects to KMS. With `expected`, a fault that may be transient is not an error here, and
    /// [`WholeKey::health`] reports it instead.
    fn connect_with(setup: Setup, expected: Option<&PublicKey>) -> Result<Self, KeyFault> {
        let blocking = BlockingRuntime::new("awskms")?;
        let credentials_cache = CredentialsCache::new(Arc::clone(&setup.load), blocking.handle());

        let first_attempt = blocking.run(async {
            let loaded = credentials_cache.ready(FIRST_CREDENTIALS_TIMEOUT).await?;
            Connection::open(&credentials_cache, &loaded, &setup, expected).await
        })?;

        let (public_key, connection) = match (first_attempt, expected) {
            (Ok(connection), _) => (connection.public_key().clone(), Some(connection)),
            (Err(fault), Some(expected)) if fault.may_be_transient() => (expected.clone(), None),
            (Err(fault), _) => return Err(fault),
        };

        let last_success = connection.is_some().then(Instant::now);
        Ok(Self {
            blocking,
            credentials_cache,
            setup,
            public_key,
            connection,
            last_success,
            cached_fault: None,
        })
    }

    /// Sends a request to KMS, and connects first if necessary. Returns within [`TOTAL_TIMEOUT`].
    fn send(&mut self, request: KmsRequest<'_>) -> Result<Signatures, KeyFault> {
        let started = Instant::now();
        let Self { blocking, credentials_cache, setup, public_key, connection, .. } = self;

        let call = async {
            let loaded = credentials_cache.ready(CREDENTIALS_WAIT_TIMEOUT).await?;
            let connection = match connection {
                Some(connection) => connection,
                None => connection.insert(
                    Connection::open(credentials_cache, &loaded, setup, Some(&*public_key)).await?,
                ),
            };

            match request {
                KmsRequest::Sign(messages) => connection.sign(messages).await,
                KmsRequest::CheckKey { may_retry } => {
                    connection.check_unchanged(may_retry).await.map(|()| Signatures::default())
                }
            }
        };

        let result = blocking
            .run(async { timeout(TOTAL_TIMEOUT, call).await })?
            .unwrap_or_else(|_| Err(KeyFault::NoAnswer { waited: started.elapsed() }));
        self.update_state(result.as_ref().err());
        result
    }

    /// Decides after each call whether to keep the connection and the credentials.
    fn update_state(&mut self, fault: Option<&KeyFault>) {
        let Some(fault) = fault else {
            self.last_success = Some(Instant::now());
            return;
        };
        self.last_success = None;
        match fault {
            // These faults do not affect the connection.
            KeyFault::Unreachable(_) | KeyFault::NoAnswer { .. } | KeyFault::TooLong { .. } => {}
            KeyFault::Throttled(_) => {
                let until = Instant::now() + THROTTLED_CHECK_INTERVAL;
                self.cached_fault =
                    Some(CachedFault { until, fault: fault.clone(), credentials_version: None });
            }
            KeyFault::Credentials(_) => {
                self.credentials_cache.renew();
                self.connection = None;
            }
            // After any other fault, check the key again before its next use.
            _ => self.connection = None,
        }
    }
}

impl WholeKey for AwsKms {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
        let messages = permit.messages(&self.public_key)?;

        // Refuse an oversized message without calling KMS.
        let length = |to_sign: &ToSign<'_>| match to_sign {
            ToSign::Message(message) => message.len(),
            ToSign::Digest(digest) => digest.len(),
        };
        let length = messages.iter().flatten().map(length).max().unwrap_or(0);
        if let Some(limit) = self.message_limit().filter(|limit| length > *limit) {
            return Err(KeyFault::TooLong { length, limit });
        }

        // Read the version before the call, because the credentials may be renewed during it.
        let credentials_version = Some(self.credentials_cache.version());
        let signed = self.send(KmsRequest::Sign(messages));

        match &signed {
            Ok(_) => self.cached_fault = None,
            Err(
                fault @ (KeyFault::Credentials(_) | KeyFault::Other(_) | KeyFault::BadSignature),
            ) => {
                let until = Instant::now() + SIGN_FAULT_TTL;
                self.cached_fault =
                    Some(CachedFault { until, fault: fault.clone(), credentials_version });
            }
            Err(_) => {}
        }
        signed
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        if self.last_success.is_some_and(|at| at.elapsed() < HEALTH_CHECK_INTERVAL) {
            return Ok(());
        }
        if let Some(fault) = self.active_cached_fault() {
            return Err(fault);
        }

        // Retry only if the key was healthy, so that one lost packet does not make it unavailable.
        // During an outage, retrying every check would exhaust the SDK's retry budget, and leave
        // none for the signatures that follow.
        self.send(KmsRequest::CheckKey { may_retry: self.last_success.is_some() }).map(drop)
    }

    fn message_limit(&self) -> Option<usize> {
        // For the other algorithms, only a digest is sent.
        (self.public_key.algorithm() == Algorithm::Ed25519).then_some(MAX_MESSAGE_BYTES)
    }
}

impl AwsKms {
    /// Returns the cached fault, unless it has expired or the credentials have changed.
    fn active_cached_fault(&mut self) -> Option<KeyFault> {
        let version = self.credentials_cache.version();
        self.cached_fault.take_if(|cached| {
            cached.until <= Instant::now()
                || cached.credentials_version.is_some_and(|used| used != version)
        });
        self.cached_fault.as_ref().map(|cached| cached.fault.clone())
    }
}
