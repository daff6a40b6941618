//! A key in AWS KMS.
//!
//! The key never leaves KMS, and a signature costs one round trip to the region. The answers of KMS
//! are not trusted. The kind, usage and public key are checked at each connect, each answer must
//! name the connected key, and each signature is verified before it is used.
//!
//! - `blocking`: calls block the key's thread, while the network runs on another one.
//! - `credentials_cache`: credentials, renewed ahead of time.
//! - `search`: finds credentials; `profile` and `process`: the sources that the SDK does not cover.
//! - `connect`: the client with its timeouts, and the checks of a key.
//! - `kind`: KMS's names for the keys of each algorithm.
//! - `fault`: converts the errors of AWS to a [`KeyFault`].

mod connect;
mod credentials_cache;
mod fault;
mod kind;
mod process;
mod profile;
mod search;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use aws_sdk_kms::config::SharedHttpClient;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::timeout;

use super::{AwsKmsSource, KeyFault, Permit, Signatures, ToSign, WholeKey};
use crate::types::{Algorithm, PublicKey};
use connect::Connection;
use credentials_cache::{CredentialsCache, Load};

/// Most bytes that KMS signs with `MessageType` RAW (API reference of Sign, `Message`).
const MESSAGE_LIMIT: usize = 4096;

/// Timeout of one signature or health check, including all attempts and a new connection. The
/// validator waits about a second for an answer.
const TOTAL_TIMEOUT: Duration = Duration::from_millis(950);

/// How long to wait for the first credentials, from sign-on, a process or an instance role. This is
/// longer than a search, so that the error of the search is reported.
const FIRST_CREDENTIALS: Duration =
    credentials_cache::SEARCH_TIMEOUT.saturating_add(Duration::from_secs(1));

/// How long a call waits for a search for credentials that is in progress.
const SEARCHING: Duration = Duration::from_millis(400);

/// A key that was used this recently counts as healthy without a call.
const FRESH: Duration = Duration::from_secs(30);

/// Least time between two health checks of a throttled account.
const THROTTLED: Duration = Duration::from_secs(2);

/// How long a refused or invalid signature counts as a fault although the public key can be read.
/// Reading needs another permission than signing, and does not test a signature.
const REFUSED: Duration = Duration::from_secs(10);

struct Setup {
    source: AwsKmsSource,
    http: SharedHttpClient,
    load: Load,
}

struct AwsKms {
    blocking: Blocking,
    credentials_cache: CredentialsCache,
    setup: Setup,
    public_key: PublicKey,
    connection: Option<Connection>,
    /// When the last call succeeded; `None` after a fault.
    last_used: Option<Instant>,
    hold: Option<Hold>,
}

enum Work<'a> {
    /// Signs the vote or another message, the extension, and that without replay protection.
    Sign([Option<ToSign<'a>>; 3]),
    Look {
        may_retry: bool,
    },
}

/// A fault that is reported again without another call.
struct Hold {
    until: Instant,
    fault: KeyFault,
    /// The number of the refused credentials. With other ones a new call is worthwhile.
    credentials: Option<u64>,
}

/// Opens a key. This works on any thread, also on that of a runtime.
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
    /// Connects. With `expected`, a fault that may pass is not an error here: [`WholeKey::health`]
    /// reports it.
    fn connect_with(setup: Setup, expected: Option<&PublicKey>) -> Result<Self, KeyFault> {
        let blocking = Blocking::new()?;
        let credentials_cache = CredentialsCache::new(Arc::clone(&setup.load), blocking.handle());
        let first = blocking.run(async {
            let loaded = credentials_cache.ready(FIRST_CREDENTIALS).await?;
            Connection::open(&credentials_cache, &loaded, &setup, expected).await
        })?;
        let (public_key, connection) = match (first, expected) {
            (Ok(connection), _) => (connection.public_key().clone(), Some(connection)),
            (Err(fault), Some(expected)) if fault.may_pass() => (expected.clone(), None),
            (Err(fault), _) => return Err(fault),
        };
        let (last_used, hold) = (connection.is_some().then(Instant::now), None);
        Ok(Self { blocking, credentials_cache, setup, public_key, connection, last_used, hold })
    }

    /// Sends a request to KMS, and connects first if necessary. Returns within [`TOTAL_TIMEOUT`].
    fn ask(&mut self, work: Work<'_>) -> Result<Signatures, KeyFault> {
        let begun = Instant::now();
        let Self { blocking, credentials_cache, setup, public_key, connection, .. } = self;
        let asked = async {
            let loaded = credentials_cache.ready(SEARCHING).await?;
            let connection = match connection {
                Some(connection) => connection,
                None => connection.insert(
                    Connection::open(credentials_cache, &loaded, setup, Some(&*public_key)).await?,
                ),
            };
            match work {
                Work::Sign(messages) => connection.sign(messages).await,
                Work::Look { may_retry } => {
                    connection.look(may_retry).await.map(|()| Signatures::default())
                }
            }
        };
        let result = blocking
            .run(async { timeout(TOTAL_TIMEOUT, asked).await })?
            .unwrap_or_else(|_| Err(KeyFault::NoAnswer { waited: begun.elapsed() }));
        self.update_state(result.as_ref().err());
        result
    }

    /// Decides after each call whether to keep the connection and the credentials.
    fn update_state(&mut self, fault: Option<&KeyFault>) {
        let Some(fault) = fault else {
            self.last_used = Some(Instant::now());
            return;
        };
        self.last_used = None;
        match fault {
            // These faults do not affect the connection.
            KeyFault::Unreachable(_) | KeyFault::NoAnswer { .. } | KeyFault::TooLong { .. } => {}
            KeyFault::Throttled(_) => {
                let until = Instant::now() + THROTTLED;
                self.hold = Some(Hold { until, fault: fault.clone(), credentials: None });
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
        // Refuse what is too long for KMS without a call.
        let length = |what: &ToSign<'_>| match what {
            ToSign::Message(message) => message.len(),
            ToSign::Digest(digest) => digest.len(),
        };
        let length = messages.iter().flatten().map(length).max().unwrap_or(0);
        if let Some(limit) = self.message_limit().filter(|limit| length > *limit) {
            return Err(KeyFault::TooLong { length, limit });
        }
        // Note the number before the call, because the credentials may be renewed during it.
        let credentials = Some(self.credentials_cache.number());
        let signed = self.ask(Work::Sign(messages));
        match &signed {
            Ok(_) => self.hold = None,
            Err(
                fault @ (KeyFault::Credentials(_) | KeyFault::Other(_) | KeyFault::BadSignature),
            ) => {
                let until = Instant::now() + REFUSED;
                self.hold = Some(Hold { until, fault: fault.clone(), credentials });
            }
            Err(_) => {}
        }
        signed
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        if self.last_used.is_some_and(|at| at.elapsed() < FRESH) {
            return Ok(());
        }
        if let Some(fault) = self.held() {
            return Err(fault);
        }
        // Retry, so that one lost packet does not make a key unavailable. While it is unavailable,
        // try once per check: many checks during an outage would use up the SDK's budget of retries,
        // and leave none for signatures after it.
        self.ask(Work::Look { may_retry: self.last_used.is_some() }).map(drop)
    }

    fn message_limit(&self) -> Option<usize> {
        // For other algorithms only a hash is sent.
        (self.public_key.algorithm() == Algorithm::Ed25519).then_some(MESSAGE_LIMIT)
    }
}

impl AwsKms {
    /// The fault to report without another call, if there is one.
    fn held(&mut self) -> Option<KeyFault> {
        let number = self.credentials_cache.number();
        self.hold.take_if(|hold| {
            hold.until <= Instant::now() || hold.credentials.is_some_and(|used| used != number)
        });
        self.hold.as_ref().map(|hold| hold.fault.clone())
    }
}

/// Most threads for name lookups, so that a hanging resolver does not add more and more of them.
const LOOKUP_THREADS: usize = 4;

/// A runtime with one thread of its own.
///
/// A current-thread runtime would not run between two signatures. It would not notice that KMS has
/// closed a connection, or that credentials expire.
struct Blocking(Option<Runtime>, Handle);

impl Blocking {
    fn new() -> Result<Self, KeyFault> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(LOOKUP_THREADS)
            .thread_name("awskms")
            .enable_all()
            .build()
            .map_err(|error| KeyFault::Other(format!("cannot start a thread: {error}")))?;
        let handle = runtime.handle().clone();
        Ok(Self(Some(runtime), handle))
    }

    /// The handle for tasks that continue between calls.
    const fn handle(&self) -> &Handle {
        &self.1
    }

    /// Runs `future` to its end. The thread of a runtime may not block on another runtime, so a
    /// helper thread does it there.
    fn run<F>(&self, future: F) -> Result<F::Output, KeyFault>
    where
        F: Future + Send,
        F::Output: Send,
    {
        let Self(_, handle) = self;
        if Handle::try_current().is_err() {
            return Ok(handle.block_on(future));
        }
        thread::scope(|scope| {
            let helper = thread::Builder::new()
                .spawn_scoped(scope, || handle.block_on(future))
                .map_err(|error| KeyFault::Other(format!("cannot start a thread: {error}")))?;
            Ok(helper.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })
    }
}

impl Drop for Blocking {
    fn drop(&mut self) {
        // Do not wait for the thread: that would panic if the thread of a runtime drops the key.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
