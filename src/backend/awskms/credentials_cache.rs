//! Finds and renews credentials ahead of time.
//!
//! The SDK would search for them during a signature, whose timeout is too short for a sign-on or a
//! credential process. Here a background task keeps them and renews them before they expire, and a
//! signature uses the current ones.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_config::SdkConfig;
use aws_credential_types::Credentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{ProvideCredentials, future};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::backend::KeyFault;
use crate::backoff::{Backoff, Pauses};

pub(super) const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Credentials are renewed this long before they expire, or at half of their remaining time.
const RENEW_BEFORE: Duration = Duration::from_secs(300);

/// Least time between two searches. It doubles with each consecutive failure,
const SEARCH_EVERY: Duration = Duration::from_secs(1);
/// up to this while there are credentials that may still work,
const MAX_PAUSE: Duration = Duration::from_secs(120);
/// and up to this while there are none, because nothing can be signed until then.
const MAX_PAUSE_WITHOUT: Duration = Duration::from_secs(5);
/// A failure this long after the last one counts as the first again.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// Runs one search. It reads the environment and the files again.
pub(super) type Load = Arc<dyn Fn() -> BoxFuture<'static, Result<Loaded, String>> + Send + Sync>;

pub(super) struct Loaded {
    /// The region and the other settings for clients.
    pub(super) config: SdkConfig,
    pub(super) credentials: Credentials,
}

#[derive(Clone)]
enum State {
    Searching,
    Found(Arc<Loaded>),
    Failed(String),
}

#[derive(Clone)]
pub(super) struct CredentialsCache {
    state: watch::Receiver<(u64, State)>,
    refused: Arc<Notify>,
}

impl CredentialsCache {
    /// Starts the background task on the key's own runtime.
    pub(super) fn new(load: Load, runtime: &Handle) -> Self {
        let (found, state) = watch::channel((0, State::Searching));
        let refused = Arc::new(Notify::new());
        runtime.spawn(keep(load, found, Arc::clone(&refused)));
        Self { state, refused }
    }

    /// Returns the credentials. Waits at most `limit` for the first search.
    pub(super) async fn ready(&self, limit: Duration) -> Result<Arc<Loaded>, KeyFault> {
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

    /// The number of the credentials, which rises with each change.
    pub(super) fn number(&self) -> u64 {
        self.state.borrow().0
    }

    /// Reports that AWS has refused the credentials, so that the task searches for others.
    pub(super) fn renew(&self) {
        self.refused.notify_one();
    }

    /// Removes secrets from a text of AWS.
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
async fn keep(load: Load, found: watch::Sender<(u64, State)>, refused: Arc<Notify>) {
    let mut failures = Backoff::default();
    loop {
        // Search, unless the key is dropped.
        let searched = tokio::select! {
            searched = search(&load) => searched,
            () = found.closed() => return,
        };
        // Publish the result, and decide when to search again.
        let (due, failure) = match searched {
            Ok(loaded) => {
                let due = match loaded.credentials.expiry() {
                    Some(end) if left(end).is_zero() => {
                        Some(after_failure(&mut failures, MAX_PAUSE))
                    }
                    end => end.map(|end| Instant::now() + renewal(end)),
                };
                // Forget a refusal of the previous credentials.
                let _ = refused.notified().now_or_never();
                publish(&found, loaded);
                (due, None)
            }
            Err(text) => {
                let has_some = !publish_failure(&found, &text, |_| true);
                let at_most = if has_some { MAX_PAUSE } else { MAX_PAUSE_WITHOUT };
                (Some(after_failure(&mut failures, at_most)), Some(text))
            }
        };
        // Wait until then, or until AWS refuses the credentials.
        tokio::select! {
            () = reach(due) => continue,
            () = refused.notified() => {}
            () = found.closed() => return,
        }
        let due = match failure {
            Some(text) => {
                // The search has failed, and AWS has refused the old credentials too. If they have
                // expired, there are none left: search soon.
                let has_none = publish_failure(&found, &text, |loaded| !has_ended(loaded));
                due.map(|at| if has_none { at.min(Instant::now() + MAX_PAUSE_WITHOUT) } else { at })
            }
            None => Some(after_failure(&mut failures, MAX_PAUSE)),
        };
        tokio::select! {
            () = reach(due) => {}
            () = found.closed() => return,
        }
    }
}

async fn search(load: &Load) -> Result<Loaded, String> {
    let late =
        |_| Err(format!("loading the credentials took more than {} s", SEARCH_TIMEOUT.as_secs()));
    timeout(SEARCH_TIMEOUT, load()).await.unwrap_or_else(late)
}

fn publish(found: &watch::Sender<(u64, State)>, mut loaded: Loaded) {
    found.send_modify(|(number, state)| {
        let old = if let State::Found(old) = &*state { Some(old) } else { None };
        let same = old.is_some_and(|old| old.credentials == loaded.credentials);
        if let (None, Some(old)) = (loaded.config.region(), old) {
            // The region of an instance comes from its metadata service, which may not have
            // answered this time. Keep the old one.
            let region = old.config.region().cloned();
            loaded.config = loaded.config.to_builder().region(region).build();
        }
        *number += u64::from(!same);
        *state = State::Found(Arc::new(loaded));
    });
}

/// Publishes a failed search, unless the old credentials are still good enough. Expired ones are
/// kept until AWS refuses them, because AWS accepts those of an instance while its metadata service
/// cannot provide new ones. Returns whether there are no credentials now.
fn publish_failure(
    found: &watch::Sender<(u64, State)>,
    text: &str,
    is_good: impl Fn(&Loaded) -> bool,
) -> bool {
    found.send_if_modified(|(_, state)| {
        let keeps_old = matches!(state, State::Found(loaded) if is_good(loaded));
        if !keeps_old {
            *state = State::Failed(text.to_owned());
        }
        !keeps_old
    })
}

async fn reach(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// Counts a failed search, or credentials that AWS refused, and returns when to search again.
fn after_failure(failures: &mut Backoff, longest: Duration) -> Instant {
    let pauses = Pauses { first: SEARCH_EVERY, longest, forgiven_after: FORGET_AFTER };
    failures.pause(pauses, Instant::now().into_std()).into()
}

fn left(end: SystemTime) -> Duration {
    end.duration_since(SystemTime::now()).unwrap_or_default()
}

/// How long to wait before renewing credentials that expire at `end`.
fn renewal(end: SystemTime) -> Duration {
    let left = left(end);
    left.saturating_sub(RENEW_BEFORE).max(left / 2).max(SEARCH_EVERY)
}

fn has_ended(loaded: &Loaded) -> bool {
    loaded.credentials.expiry().is_some_and(|end| left(end).is_zero())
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
