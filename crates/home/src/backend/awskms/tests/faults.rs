//! Tests for how each KMS fault is reported, and for recovery from it.

use super::*;

/// The HTTP status, the AWS error code, our reason code, and text that the message must contain.
const ERRORS: [(u16, &str, &str, &str); 15] = [
    (400, "ThrottlingException", "throttled", "quota"),
    (429, "TooManyRequestsException", "throttled", "quota"),
    (429, "SomethingNew", "throttled", "quota"),
    (400, "LimitExceededException", "throttled", "quota"),
    (400, "ExpiredTokenException", "credentials", "Sign in to AWS again"),
    (400, "UnrecognizedClientException", "credentials", "access key"),
    (400, "InvalidSignatureException", "credentials", "secret key"),
    (400, "AccessDeniedException", "credentials", "kms:Sign"),
    (400, "NotFoundException", "not_found", "key_id"),
    (400, "DisabledException", "failed", "enable-key"),
    (400, "KMSInvalidStateException", "failed", "pending deletion"),
    (400, "InvalidKeyUsageException", "unfit", "SIGN_VERIFY"),
    (500, "KMSInternalException", "unreachable", "KMS had a server error"),
    (503, "ServiceUnavailable", "unreachable", "HTTP 503"),
    (400, "ValidationException", "failed", "ValidationException"),
];

/// An AWS error message that quotes the signed request, including the session token.
const QUOTED_REQUEST: &str = "The canonical request was\n\n{token}\n{headers}\nend";

#[test]
fn aws_errors_have_a_reason_code_and_a_remedy() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    for (status, code, reason_code, expected_text) in ERRORS {
        kms.answer_to(Call::Sign, Answer::Error(status, code, QUOTED_REQUEST));
        let fault = sign(&mut key).unwrap_err();
        assert_eq!(fault.reason_code(), reason_code, "{code}: {fault}");
        assert!(fault.to_string().contains(code), "{code}: {fault}");
        assert!(fault.to_string().contains(expected_text), "{code}: {fault}");
        assert_readable(&fault);
        let quotes = fault.to_string().contains("canonical");
        assert_eq!(quotes, code != "InvalidSignatureException", "{fault}");

        kms.answer(Answer::Right);
        sign(&mut key).unwrap();
    }
}

#[test]
fn health_check_reports_the_same_reason_codes_as_signing() {
    let kms = MockKms::start(SEED);
    for (status, code, reason_code, _) in ERRORS {
        let mut key = open(&kms);
        key.last_success = None;
        kms.answer(Answer::Error(status, code, QUOTED_REQUEST));
        let fault = key.health().unwrap_err();
        assert_eq!(fault.reason_code(), reason_code, "{code}: {fault}");
        assert_readable(&fault);

        kms.answer(Answer::Right);
        clear_health_cache(&mut key);
        assert_eq!(key.health(), Ok(()));
    }
}

#[test]
fn transient_fault_does_not_block_startup_with_a_known_key() {
    for (status, code, reason_code, _) in ERRORS {
        let kms = MockKms::start(SEED);
        kms.answer(Answer::Error(status, code, QUOTED_REQUEST));
        let fault = open_fault(&kms, None);
        assert_eq!(fault.reason_code(), reason_code, "{code}: {fault}");

        let expected = public_key(&kms);
        let opened = AwsKms::connect_with(setup(&kms, kms_fault::ARN), Some(&expected));
        assert_eq!(opened.is_ok(), fault.may_be_transient(), "{code}");
        let Ok(mut key) = opened else { continue };
        assert_eq!(*key.public_key(), expected);
        assert_eq!(key.health().unwrap_err().reason_code(), reason_code);

        kms.answer(Answer::Right);
        clear_health_cache(&mut key);
        assert_eq!(key.health(), Ok(()), "{code}");
        sign(&mut key).unwrap();
    }
}

#[test]
fn broken_kms_responses_are_reported_and_signing_recovers() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    for (answer, reason_codes) in [
        (Answer::Garbage, ["failed"].as_slice()),
        (Answer::Broken, &["unreachable"]),
        (Answer::Closed, &["unreachable"]),
        (Answer::Big, &["failed", "no_answer"]),
        (Answer::Slow(Duration::from_secs(2)), &["no_answer"]),
    ] {
        kms.answer(answer.clone());
        let fault = sign(&mut key).unwrap_err();
        assert!(reason_codes.contains(&fault.reason_code()), "{answer:?}: {fault}");
        assert_readable(&fault);

        kms.answer(Answer::Right);
        sign(&mut key).unwrap();
        assert_eq!(key.health(), Ok(()));
    }
}

#[test]
fn hanging_kms_times_out_after_about_a_second() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    kms.answer(Answer::Slow(Duration::from_secs(30)));
    let started = Instant::now();
    assert_eq!(sign(&mut key).unwrap_err().reason_code(), "no_answer");
    let took = started.elapsed();
    assert!(took > Duration::from_millis(700) && took < Duration::from_millis(1900), "{took:?}");
    assert!(kms.calls(Call::Sign) > 1, "an attempt that hangs leaves time for another");
}

#[test]
fn timed_out_sign_request_is_retried() {
    let kms = Arc::new(MockKms::start(SEED));
    let mut key = open(&kms);
    kms.answer(Answer::Slow(Duration::from_millis(600)));
    let after_first = Arc::clone(&kms);
    let watcher = std::thread::spawn(move || {
        while after_first.calls(Call::Sign) == 0 {
            std::thread::yield_now();
        }
        after_first.answer(Answer::Right);
    });

    sign(&mut key).unwrap();
    watcher.join().unwrap();
    assert_eq!(kms.calls(Call::Sign), 2);
}

#[test]
fn reconnects_after_a_kms_outage() {
    let kms = MockKms::start(SEED);
    let address = kms.address();
    let mut key = open(&kms);

    drop(kms);
    let fault = sign(&mut key).unwrap_err();
    assert!(matches!(&fault, KeyFault::Unreachable(text) if text.contains("refused")), "{fault}");
    assert_readable(&fault);
    assert!(matches!(key.health(), Err(KeyFault::Unreachable(_))));

    let _kms = MockKms::start_on(SEED, address);
    assert_eq!(key.health(), Ok(()));
    sign(&mut key).unwrap();
}

#[test]
fn unresolvable_kms_endpoint_is_reported_as_unreachable() {
    let source = source("http://kms.invalid:1", "alias/validator");
    let setup = Setup { source, http: connect::http_client(), load: static_credentials() };
    let fault = AwsKms::connect_with(setup, None).err().unwrap();
    assert!(["unreachable", "no_answer"].contains(&fault.reason_code()), "{fault}");
    assert_readable(&fault);
}

#[test]
fn vote_and_extension_are_both_signed_or_both_fail() {
    let kms = Arc::new(MockKms::start(SEED));
    let mut key = open(&kms);
    kms.answer_to(Call::Sign, Answer::Slow(Duration::from_millis(100)));
    let case = case(&key, Some(b"extension".to_vec()));
    let after_first = Arc::clone(&kms);
    let watcher = std::thread::spawn(move || {
        // While the response to the first request is delayed, make the second request fail.
        while after_first.calls(Call::Sign) == 0 {
            std::thread::yield_now();
        }
        after_first.answer(Answer::Error(400, "NotFoundException", ""));
    });

    let signed = key.sign(Permit::Approved(case.approved));
    watcher.join().unwrap();
    match signed {
        Err(fault) => assert_eq!(fault.reason_code(), "not_found"),
        Ok(both) => assert!(both.vote.is_some() && both.extension.is_some()),
    }
}

#[test]
fn health_check_skips_kms_after_a_recent_signature() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    sign(&mut key).unwrap();
    let before = kms.calls(Call::GetPublicKey);
    for _ in 0..5 {
        key.health().unwrap();
    }
    assert_eq!(kms.calls(Call::GetPublicKey), before);

    key.last_success = Instant::now().checked_sub(super::super::HEALTH_CHECK_INTERVAL);
    key.health().unwrap();
    assert_eq!(kms.calls(Call::GetPublicKey), before + 1);
}

#[test]
fn health_check_caches_a_throttling_error_but_signing_continues() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    kms.answer(Answer::Error(400, "ThrottlingException", "Rate exceeded"));
    key.last_success = None;
    assert_eq!(key.health().unwrap_err().reason_code(), "throttled");

    let before = kms.calls(Call::GetPublicKey);
    for _ in 0..5 {
        assert_eq!(key.health().unwrap_err().reason_code(), "throttled");
    }
    assert_eq!(kms.calls(Call::GetPublicKey), before);

    // Signing still contacts KMS while the account is throttled.
    kms.answer(Answer::Right);
    sign(&mut key).unwrap();
    assert_eq!(key.health(), Ok(()));
}

#[test]
fn health_check_reports_denied_signing_despite_a_readable_public_key() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    kms.answer_to(Call::Sign, Answer::Error(400, "AccessDeniedException", "not kms:Sign"));
    let fault = sign(&mut key).unwrap_err();
    assert_eq!(key.health(), Err(fault));
    kms.answer(Answer::Right);
    sign(&mut key).unwrap();
    assert_eq!(key.health(), Ok(()));
}

#[test]
fn failed_health_check_is_not_retried() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    kms.answer(Answer::Broken);
    key.last_success = None;
    let before = kms.calls(Call::GetPublicKey);
    key.health().unwrap_err();
    assert_eq!(kms.calls(Call::GetPublicKey), before + 1);
}

#[test]
fn custom_endpoint_conflicts_with_fips_and_dual_stack() {
    let kms = MockKms::start(SEED);
    let config = || SdkConfig::builder().region(Region::new("us-east-1"));
    for config in [config().use_fips(true), config().use_dual_stack(true)] {
        let config = config.build();
        let load: LoadFn = Arc::new(move || {
            let loaded =
                LoadedCredentials { config: config.clone(), credentials: credentials(None) };
            Box::pin(async { Ok(loaded) })
        });
        let setup = Setup { load, ..setup(&kms, kms_fault::ARN) };

        let fault = AwsKms::connect_with(setup, None).err().unwrap();
        assert_eq!(fault.reason_code(), "failed");
        for word in ["conflicting settings", "AWS_USE_FIPS_ENDPOINT", "`endpoint`"] {
            assert!(fault.to_string().contains(word), "no {word}: {fault}");
        }
        assert_readable(&fault);
    }
    assert_eq!(kms.calls(Call::GetPublicKey), 0);
}
