//! Tests for credentials that are missing, slow to load or expiring.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::*;

fn setup_with(kms: &MockKms, load: LoadFn) -> Setup {
    Setup { load, ..setup(kms, kms_fault::ARN) }
}

/// Waits, with a timeout, until the key is healthy again.
fn wait_until_healthy(key: &mut AwsKms) {
    let started = Instant::now();
    while let Err(fault) = key.health() {
        assert!(started.elapsed() < 4 * MAX_CALL_TIME, "still {fault}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits, with a timeout, for the second search.
fn wait_for_second_search(searches: &AtomicUsize) {
    let started = Instant::now();
    while searches.load(Ordering::SeqCst) < 2 {
        assert!(started.elapsed() < 4 * MAX_CALL_TIME, "nobody searches");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn missing_credentials_are_retried_until_available() {
    let kms = MockKms::start(SEED);
    let available = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&available);
    let load: LoadFn = Arc::new(move || {
        let available = seen.load(Ordering::SeqCst);
        Box::pin(async move {
            if available {
                Ok(with_region(credentials(None)))
            } else {
                Err("none were found".to_owned())
            }
        })
    });

    let fault = AwsKms::connect_with(setup_with(&kms, Arc::clone(&load)), None).err().unwrap();
    assert_eq!(fault, KeyFault::Credentials("none were found".to_owned()));

    let expected = public_key(&kms);
    let mut key = AwsKms::connect_with(setup_with(&kms, load), Some(&expected)).unwrap();
    assert_eq!(key.health().unwrap_err().reason_code(), "credentials");
    assert_eq!(sign(&mut key).unwrap_err().reason_code(), "credentials");
    assert_eq!(kms.calls(Call::GetPublicKey), 0);

    available.store(true, Ordering::SeqCst);
    wait_until_healthy(&mut key);
    sign(&mut key).unwrap();
}

#[test]
fn startup_waits_for_a_slow_credential_lookup() {
    let kms = MockKms::start(SEED);
    let load: LoadFn = Arc::new(|| {
        Box::pin(async {
            tokio::time::sleep(Duration::from_millis(1200)).await;
            Ok(with_region(credentials(None)))
        })
    });
    let mut key = AwsKms::connect_with(setup_with(&kms, load), None).unwrap();
    sign(&mut key).unwrap();
}

#[test]
fn credentials_are_refreshed_before_expiry_without_blocking_signing() {
    let kms = MockKms::start(SEED);
    let searches = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&searches);
    let load: LoadFn = Arc::new(move || {
        let before = counted.fetch_add(1, Ordering::SeqCst);
        Box::pin(async move {
            if before > 0 {
                tokio::time::sleep(Duration::from_millis(700)).await;
            }
            let end = SystemTime::now() + Duration::from_secs(3);
            Ok(with_region(credentials(Some(end))))
        })
    });

    let mut key = AwsKms::connect_with(setup_with(&kms, load), None).unwrap();
    let started = Instant::now();
    while searches.load(Ordering::SeqCst) < 3 {
        // No signature waits for a search.
        sign(&mut key).unwrap();
        assert!(started.elapsed() < 4 * MAX_CALL_TIME);
    }
}

#[test]
fn expired_token_error_triggers_a_credential_refresh() {
    let kms = MockKms::start(SEED);
    let searches = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&searches);
    let load: LoadFn = Arc::new(move || {
        counted.fetch_add(1, Ordering::SeqCst);
        Box::pin(async { Ok(with_region(credentials(None))) })
    });

    let mut key = AwsKms::connect_with(setup_with(&kms, load), None).unwrap();
    assert_eq!(searches.load(Ordering::SeqCst), 1);

    kms.answer(Answer::Error(400, "ExpiredTokenException", ""));
    assert_eq!(sign(&mut key).unwrap_err().reason_code(), "credentials");
    wait_for_second_search(&searches);

    kms.answer(Answer::Right);
    sign(&mut key).unwrap();
}

#[test]
fn failed_refresh_keeps_unexpired_credentials() {
    let kms = MockKms::start(SEED);
    let searches = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&searches);
    let load: LoadFn = Arc::new(move || {
        let before = counted.fetch_add(1, Ordering::SeqCst);
        Box::pin(async move {
            let end = SystemTime::now() + Duration::from_secs(3600);
            if before == 0 {
                Ok(with_region(credentials(Some(end))))
            } else {
                Err("gone".to_owned())
            }
        })
    });

    let mut key = AwsKms::connect_with(setup_with(&kms, load), None).unwrap();
    key.credentials_cache.renew();
    wait_for_second_search(&searches);
    sign(&mut key).unwrap();
}

#[test]
fn missing_region_error_mentions_aws_region() {
    let kms = MockKms::start(SEED);
    let load: LoadFn = Arc::new(|| {
        let loaded = LoadedCredentials {
            config: SdkConfig::builder().build(),
            credentials: credentials(None),
        };
        Box::pin(async { Ok(loaded) })
    });
    let fault = AwsKms::connect_with(setup_with(&kms, load), None).err().unwrap();
    assert!(matches!(&fault, KeyFault::Other(text) if text.contains("AWS_REGION")), "{fault}");
}
