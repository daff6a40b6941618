//! Caches AWS credentials, and renews them before they expire.
//!
//! The SDK would search for credentials while signing, where the timeout is too short for SSO or a
//! credential process. Instead, a background task searches, and signing uses the cached result.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_config::SdkConfig;
use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, future};
use cosigner_engine::backoff::{Backoff, BackoffPolicy};
use cosigner_engine::signing::KeyFault;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

pub(super) const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Credentials are renewed this long before they expire, or halfway to expiry if that is later.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);

/// The minimum time between two searches. It doubles with each consecutive failure.
const MIN_SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum backoff while there are credentials that may still work.
const MAX_BACKOFF: Duration = Duration::from_secs(120);
/// The maximum backoff without credentials. It is short, because nothing can be signed meanwhile.
const MAX_BACKOFF_WITHOUT_CREDENTIALS: Duration = Duration::from_secs(5);
/// The backoff starts over after this long without a failure.
const BACKOFF_RESET_INTERVAL: Duration = Duration::from_secs(600);

/// Runs one search. It reads the environment and the files again.
pub(super) type LoadFn =
    Arc<dyn Fn() -> BoxFuture<'static, Result<LoadedCredentials, String>> + Send + Sync>;

pub(super) struct LoadedCredentials {
    /// The region and the other settings for clients.
    pub(super) config: SdkConfig,
    pub(super) credentials: Credentials,
}

#[derive(Clone)]
enum State {
    Searching,
    Found(Arc<LoadedCredentials>),
    Failed(String),
}

#[derive(Clone)]
pub(super) struct CredentialsCache {
    /// The version of the credentials, and the result of the search.
    state: watch::Receiver<(u64, State)>,
    /// Notifies the background task that AWS has refused the credentials.
    refused: Arc<Notify>,
}

impl CredentialsCache {
    /// Starts the background task on the key's own runtime.
    pub(super) fn new(load: LoadFn, runtime: &Handle) -> Self {
        let (sender, state) = watch::channel((0, State::Searching));
        let refused = Arc::new(Notify::new());
        runtime.spawn(refresh_loop(load, sender, Arc::clone(&refused)));
        Self { state, refused }
    }

    /// Returns the credentials. Waits at most `limit` for the first search.
    pub(super) async fn ready(&self, limit: Duration) -> Result<Arc<LoadedCredentials>, KeyFault> {
        let mut state = self.state.clone();
        let searched = state.wait_for(|(_, state)| !matches!(state, State::Searching));
        let state = match timeout(limit, searched).await {
            Ok(Ok(state)) => state.1.clone(),
            Ok(Err(_)) | Err(_) => State::Searching,
        };

        match state {
            State::Found(loaded) => Ok(loaded),
            State::Failed(text) => Err(KeyFault::Credentials(text)),
            State::Searching => {
                Err(KeyFault::Credentials("the credentials are still being loaded".to_owned()))
            }
        }
    }

    /// The version of the credentials, which increases whenever they change.
    pub(super) fn version(&self) -> u64 {
        self.state.borrow().0
    }

    /// Reports that AWS has refused the credentials, so that the task searches for others.
    pub(super) fn renew(&self) {
        self.refused.notify_one();
    }

    /// Removes the secret key and the session token from a message that AWS returned.
    pub(super) fn redact(&self, text: &str) -> String {
        let State::Found(loaded) = self.state.borrow().1.clone() else { return text.to_owned() };
        let token = loaded.credentials.session_token();
        let secrets = token.into_iter().chain([loaded.credentials.secret_access_key()]);
        secrets
            .filter(|secret| !secret.is_empty())
            .fold(text.to_owned(), |text, secret| text.replace(secret, "…"))
    }
}

/// The background task: searches for credentials and renews them until the key is dropped.
async fn refresh_loop(load: LoadFn, sender: watch::Sender<(u64, State)>, refused: Arc<Notify>) {
    let mut failures = Backoff::default();
    loop {
        // Search, unless the key is dropped.
        let result = tokio::select! {
            result = search(&load) => result,
            () = sender.closed() => return,
        };

        // Publish the result, and decide when to search again.
        let (due, failure) = match result {
            Ok(loaded) => {
                let due = match loaded.credentials.expiry() {
                    Some(expiry) if time_until(expiry).is_zero() => {
                        Some(record_failure(&mut failures, MAX_BACKOFF))
                    }
                    expiry => expiry.map(|expiry| Instant::now() + renewal_delay(expiry)),
                };
                // Forget a refusal of the previous credentials.
                let _ = refused.notified().now_or_never();
                publish(&sender, loaded);
                (due, None)
            }
            Err(text) => {
                let has_credentials = !publish_failure(&sender, &text, |_| true);
                let max_backoff =
                    if has_credentials { MAX_BACKOFF } else { MAX_BACKOFF_WITHOUT_CREDENTIALS };
                (Some(record_failure(&mut failures, max_backoff)), Some(text))
            }
        };

        // Wait until then, or until AWS refuses the credentials.
        tokio::select! {
            () = wait_until(due) => continue,
            () = refused.notified() => {}
            () = sender.closed() => return,
        }

        // AWS has refused the credentials. Search again, but only after a backoff.
        let due = match failure {
            Some(text) => {
                // The last search failed, and AWS has now refused the cached credentials. If they
                // have also expired, discard them and search again soon.
                let were_discarded = publish_failure(&sender, &text, |loaded| !has_expired(loaded));
                due.map(|at| {
                    if were_discarded {
                        at.min(Instant::now() + MAX_BACKOFF_WITHOUT_CREDENTIALS)
                    } else {
                        at
                    }
                })
            }
            None => Some(record_failure(&mut failures, MAX_BACKOFF)),
        };

        tokio::select! {
            () = wait_until(due) => {}
            () = sender.closed() => return,
        }
    }
}

async fn search(load: &LoadFn) -> Result<LoadedCredentials, String> {
    let timed_out =
        |_| Err(format!("loading the credentials took more than {} s", SEARCH_TIMEOUT.as_secs()));
    timeout(SEARCH_TIMEOUT, load()).await.unwrap_or_else(timed_out)
}

fn publish(sender: &watch::Sender<(u64, State)>, mut loaded: LoadedCredentials) {
    sender.send_modify(|(version, state)| {
        let old = if let State::Found(old) = &*state { Some(old) } else { None };
        let is_unchanged = old.is_some_and(|old| old.credentials == loaded.credentials);
        if let (None, Some(old)) = (loaded.config.region(), old) {
            // The region of an instance comes from its metadata service, which may not have
            // answered this time. Keep the old one.
            let region = old.config.region().cloned();
            loaded.config = loaded.config.to_builder().region(region).build();
        }

        *version += u64::from(!is_unchanged);
        *state = State::Found(Arc::new(loaded));
    });
}

/// Publishes a failed search, unless `should_keep` accepts the cached credentials. Returns `true`
/// if there are now no credentials.
///
/// Expired credentials are kept until AWS refuses them, because AWS still accepts an instance's
/// credentials while its metadata service cannot provide new ones.
fn publish_failure(
    sender: &watch::Sender<(u64, State)>,
    text: &str,
    should_keep: impl Fn(&LoadedCredentials) -> bool,
) -> bool {
    sender.send_if_modified(|(_, state)| {
        let keeps_old = matches!(state, State::Found(loaded) if should_keep(loaded));
        if !keeps_old {
            *state = State::Failed(text.to_owned());
        }
        !keeps_old
    })
}

/// Sleeps until `due`, or forever if it is `None`.
async fn wait_until(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// Counts a failed search, or credentials that AWS refused, and returns when to search again.
fn record_failure(failures: &mut Backoff, max_delay: Duration) -> Instant {
    let policy = BackoffPolicy {
        initial_delay: MIN_SEARCH_INTERVAL,
        max_delay,
        reset_after: BACKOFF_RESET_INTERVAL,
    };
    failures.record_failure(policy, Instant::now().into_std()).into()
}

fn time_until(expiry: SystemTime) -> Duration {
    expiry.duration_since(SystemTime::now()).unwrap_or_default()
}

/// How long to wait before renewing credentials that expire at `expiry`.
fn renewal_delay(expiry: SystemTime) -> Duration {
    let left = time_until(expiry);
    left.saturating_sub(RENEWAL_MARGIN).max(left / 2).max(MIN_SEARCH_INTERVAL)
}

fn has_expired(loaded: &LoadedCredentials) -> bool {
    loaded.credentials.expiry().is_some_and(|expiry| time_until(expiry).is_zero())
}

impl ProvideCredentials for CredentialsCache {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::ready(match &self.state.borrow().1 {
            State::Found(loaded) => Ok(loaded.credentials.clone()),
            State::Searching | State::Failed(_) => Err(CredentialsError::not_loaded_no_source()),
        })
    }
}

impl fmt::Debug for CredentialsCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CredentialsCache(…)")
    }
}
