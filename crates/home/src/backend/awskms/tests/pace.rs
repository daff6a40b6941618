//! Tests for how often credentials are searched for, using tokio's paused clock.

use std::sync::Mutex;

use tokio::runtime::Handle;
use tokio::time::{Instant as Moment, sleep};

use super::*;
use crate::backend::awskms::credentials_cache::CredentialsCache;

/// How long each search takes.
const SEARCH_DURATION: Duration = Duration::from_millis(10);

/// A credentials cache, and the start time of each search in seconds since it was created.
struct WatchedCache {
    credentials_cache: CredentialsCache,
    searches: Arc<Mutex<Vec<u64>>>,
}

impl WatchedCache {
    /// `search` returns the result of each search, given its number, counting from 1.
    fn new(
        search: impl Fn(usize) -> Result<LoadedCredentials, String> + Send + Sync + 'static,
    ) -> Self {
        let started = Moment::now();
        let searches = Arc::<Mutex<Vec<u64>>>::default();
        let seen = Arc::clone(&searches);
        let load: LoadFn = Arc::new(move || {
            let mut seen = seen.lock().unwrap();
            seen.push(started.elapsed().as_secs());
            let result = search(seen.len());
            Box::pin(async move {
                sleep(SEARCH_DURATION).await;
                result
            })
        });

        Self { credentials_cache: CredentialsCache::new(load, &Handle::current()), searches }
    }

    fn searches(&self) -> Vec<u64> {
        self.searches.lock().unwrap().clone()
    }

    async fn ready(&self) -> Result<Arc<LoadedCredentials>, KeyFault> {
        self.credentials_cache.ready(Duration::ZERO).await
    }
}

/// Returns credentials that have just expired.
fn expired() -> LoadedCredentials {
    with_region(credentials(Some(SystemTime::now())))
}

async fn sleep_seconds(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn failed_credential_lookups_back_off_to_two_minutes() {
    let watched = WatchedCache::new(|number| match number {
        1 => Ok(expired()),
        _ => Err("none were found".to_owned()),
    });
    sleep_seconds(500).await;
    assert_eq!(watched.searches(), [0, 1, 3, 7, 15, 31, 63, 127, 247, 367, 487]);
}

#[tokio::test(start_paused = true)]
async fn lookup_backoff_is_capped_at_five_seconds_without_credentials() {
    let watched = WatchedCache::new(|_| Err("none were found".to_owned()));
    sleep_seconds(25).await;
    assert_eq!(watched.searches(), [0, 1, 3, 7, 12, 17, 22]);
}

#[tokio::test(start_paused = true)]
async fn repeatedly_rejected_credentials_are_refreshed_with_backoff() {
    let watched = WatchedCache::new(|number| {
        let name = format!("AKIA{number}");
        Ok(with_region(Credentials::new(name, SECRET, None, None, "test")))
    });

    for _ in 0..1000 {
        sleep(Duration::from_millis(500)).await;
        watched.credentials_cache.renew();
    }
    let searches = watched.searches();
    assert!((8..13).contains(&searches.len()), "{searches:?}");

    // A day later, the backoff has been reset.
    sleep_seconds(86_400).await;
    let before = watched.searches().len();
    watched.credentials_cache.renew();
    sleep_seconds(2).await;
    assert_eq!(watched.searches().len(), before + 1);
}

#[tokio::test(start_paused = true)]
async fn rejection_during_a_refresh_does_not_trigger_another_lookup() {
    let watched = WatchedCache::new(|_| Ok(with_region(credentials(None))));
    sleep_seconds(1).await;
    watched.credentials_cache.renew();
    while watched.searches().len() < 2 {
        sleep(SEARCH_DURATION / 10).await;
    }
    watched.credentials_cache.renew();
    sleep_seconds(60).await;
    assert_eq!(watched.searches().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn already_expired_credentials_count_as_a_failed_lookup() {
    let watched = WatchedCache::new(|_| Ok(expired()));
    sleep_seconds(500).await;
    assert_eq!(watched.searches().len(), 11);
}

#[tokio::test(start_paused = true)]
async fn expired_credentials_are_used_until_rejected_if_refresh_fails() {
    let watched = WatchedCache::new(|number| match number {
        1 => Ok(expired()),
        _ => Err("the metadata service is away".to_owned()),
    });
    sleep_seconds(300).await;
    assert!(watched.searches().len() > 5);
    watched.ready().await.unwrap();

    watched.credentials_cache.renew();
    sleep_seconds(1).await;
    let fault = watched.ready().await.err().unwrap();
    assert_eq!(fault, KeyFault::Credentials("the metadata service is away".to_owned()));

    let before = watched.searches().len();
    sleep_seconds(5).await;
    assert_eq!(watched.searches().len(), before + 1, "nothing is signed until one succeeds");
}

#[tokio::test(start_paused = true)]
async fn region_is_kept_when_a_later_lookup_finds_none() {
    let watched = WatchedCache::new(|number| {
        let region = (number == 1).then(|| Region::new("us-east-1"));
        let config = SdkConfig::builder().region(region).build();
        Ok(LoadedCredentials { config, credentials: credentials(None) })
    });
    sleep_seconds(1).await;
    watched.credentials_cache.renew();
    sleep_seconds(5).await;
    assert_eq!(watched.searches().len(), 2);
    assert!(watched.ready().await.unwrap().config.region().is_some());
}

#[tokio::test(start_paused = true)]
async fn hanging_credential_lookup_is_cancelled_before_the_next_one() {
    let in_progress = Arc::new(Mutex::new(()));
    let searches = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&searches);
    let load: LoadFn = Arc::new(move || {
        *counted.lock().unwrap() += 1;
        let marker = Arc::clone(&in_progress);
        assert_eq!(Arc::strong_count(&marker), 2, "another search is under way");
        Box::pin(async move {
            std::future::pending::<()>().await;
            drop(marker);
            Err(String::new())
        })
    });

    let credentials_cache = CredentialsCache::new(load, &Handle::current());
    sleep_seconds(100).await;
    let fault = credentials_cache.ready(Duration::ZERO).await.err().unwrap();
    assert!(fault.to_string().contains("more than 10 s"), "{fault}");
    assert!(*searches.lock().unwrap() > 2);
}
