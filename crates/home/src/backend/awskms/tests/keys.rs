//! Tests for which KMS keys are accepted, and for the signatures that they return.

use serde_json::json;

use super::kms_fault::{ALIAS, ARN};
use super::*;
use crate::backend::tests_support::raw;

#[test]
fn signs_a_vote_and_its_extension() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    assert_eq!(*key.public_key(), public_key(&kms));
    assert_eq!(key.message_limit(), Some(4096));

    let case = case(&key, Some(b"extension".to_vec()));
    let signed = key.sign(Permit::Approved(case.approved)).unwrap();
    assert!(is_valid_signature(&key, &case.vote, signed.vote.as_ref()));
    assert!(is_valid_signature(&key, &case.extension.unwrap(), signed.extension.as_ref()));
    assert_eq!(kms.calls(Call::Sign), 2);
}

#[test]
fn signs_raw_bytes_up_to_the_same_limit() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    let bytes = raw(4096).as_bytes().to_vec();
    let signed = key.sign(Permit::Raw(raw(4096))).and_then(Signatures::single).unwrap();
    assert!(is_valid_signature(&key, &bytes, Some(&signed)));
    assert_eq!(
        key.sign(Permit::Raw(raw(4097))).and_then(Signatures::single),
        Err(KeyFault::TooLong { length: 4097, limit: 4096 })
    );
    assert_eq!(kms.calls(Call::Sign), 1);
}

#[test]
fn vote_and_extension_are_signed_at_the_same_time() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    // Two sequential calls would take 500 ms, which exceeds the limit asserted below.
    kms.answer_to(Call::Sign, Answer::Slow(Duration::from_millis(250)));
    let case = case(&key, Some(b"extension".to_vec()));
    let started = Instant::now();
    key.sign(Permit::Approved(case.approved)).unwrap();
    assert!(started.elapsed() < Duration::from_millis(490), "took {:?}", started.elapsed());
}

#[test]
fn alias_is_resolved_once_and_signing_uses_the_arn() {
    let kms = MockKms::start(SEED);
    let mut key = AwsKms::connect_with(setup(&kms, ALIAS), None).unwrap();
    sign(&mut key).unwrap();
    sign(&mut key).unwrap();
    clear_health_cache(&mut key);
    key.health().unwrap();
    assert_eq!(kms.key_ids(), [ALIAS, ARN, ARN, ARN]);
}

#[test]
fn unexpected_kms_key_is_refused_at_startup() {
    let kms = MockKms::start(SEED);
    let expected = PublicKey::ed25519([9; 32]);
    let fault = open_fault(&kms, Some(&expected));
    assert_eq!(fault, KeyFault::WrongKey { expected, found: public_key(&kms) });
    assert_eq!(kms.calls(Call::Sign), 0);
}

#[test]
fn unexpected_kms_key_found_after_startup_is_not_used() {
    let kms = MockKms::start(SEED);
    kms.answer(Answer::Closed);
    let expected = public_key(&kms);
    let mut key = AwsKms::connect_with(setup(&kms, ALIAS), Some(&expected)).unwrap();

    kms.answer(Answer::OtherKey);
    assert!(matches!(sign(&mut key), Err(KeyFault::WrongKey { .. })));
    assert!(matches!(key.health(), Err(KeyFault::WrongKey { .. })));
    assert_eq!(kms.calls(Call::Sign), 0);
    kms.answer(Answer::Right);
    sign(&mut key).unwrap();
}

#[test]
fn unsupported_kms_key_error_names_the_required_type() {
    for (field, value, words) in [
        ("KeySpec", json!("ECC_NIST_P256"), ["ECC_NIST_P256", "ECC_NIST_EDWARDS25519"]),
        ("KeySpec", json!(null), ["missing", "ECC_NIST_EDWARDS25519"]),
        ("KeyUsage", json!("KEY_AGREEMENT"), ["KEY_AGREEMENT", "SIGN_VERIFY"]),
        (
            "SigningAlgorithms",
            json!(["ED25519_PH_SHA_512"]),
            ["ED25519_PH_SHA_512", "ED25519_SHA_512"],
        ),
    ] {
        let kms = MockKms::start(SEED);
        kms.answer(Answer::With(json!({ field: value })));
        let fault = open_fault(&kms, Some(&public_key(&kms)));
        assert!(matches!(fault, KeyFault::Unusable(_)), "{fault}");
        for word in words {
            assert!(fault.to_string().contains(word), "{fault}");
        }
        assert_readable(&fault);
    }
}

#[test]
fn a_public_key_must_be_the_44_bytes_of_rfc_8410() {
    let prefix = "302a300506032b6570032100";
    let key = MockKms::start(SEED).public_key();
    let key = key.as_bytes();
    let point = hex::encode(key);

    for der in [
        String::new(),
        point.clone(),
        format!("{prefix}{point}00"),
        format!("{prefix}{}", hex::encode(&key[1..])),
        format!("302a300506032b656e032100{point}"),
        // The identity point, for which a signature can be valid for any message.
        format!("{prefix}01{}", "00".repeat(31)),
        // Not a point.
        format!("{prefix}02{}", "00".repeat(31)),
    ] {
        let kms = MockKms::start(SEED);
        let der = base64::Engine::encode(
            &base64::engine::general_purpose::STANDARD,
            hex::decode(&der).unwrap(),
        );
        kms.answer(Answer::With(json!({ "PublicKey": der })));
        assert!(matches!(open_fault(&kms, None), KeyFault::Unusable(_)));
    }
}

#[test]
fn response_with_a_different_key_id_is_rejected() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    let other = "arn:aws:kms:us-east-1:111122223333:key/other";
    for id in [json!(other), json!(null)] {
        kms.answer_to(Call::Sign, Answer::With(json!({ "KeyId": id })));
        let fault = sign(&mut key).unwrap_err();
        assert!(matches!(&fault, KeyFault::Other(text) if text.contains(ARN)), "{fault}");
    }

    kms.answer(Answer::With(json!({ "KeyId": other })));
    assert!(matches!(open_fault(&kms, None), KeyFault::Other(_)));
    kms.answer(Answer::With(json!({ "KeyId": "alias/validator" })));
    assert!(matches!(open_fault(&kms, None), KeyFault::Other(_)));

    kms.answer(Answer::Right);
    sign(&mut key).unwrap();
}

#[test]
fn invalid_ed25519_signatures_from_kms_are_rejected() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    for answer in [
        Answer::OtherBytes,
        Answer::OtherKey,
        Answer::With(json!({ "Signature": "AAAA" })),
        Answer::With(json!({ "Signature": null })),
    ] {
        kms.answer_to(Call::Sign, answer);
        assert_eq!(sign(&mut key), Err(KeyFault::BadSignature));
        // The health check reports the fault, although the public key is still readable.
        assert_eq!(key.health(), Err(KeyFault::BadSignature));
        kms.answer(Answer::Right);
        sign(&mut key).unwrap();
        assert_eq!(key.health(), Ok(()));
    }
}

#[test]
fn messages_over_4096_bytes_are_refused_without_calling_kms() {
    let kms = MockKms::start(SEED);
    let mut key = open(&kms);
    let with_extension = |payload: usize| {
        let case = case(&key, Some(vec![1; payload]));
        (case.extension.as_ref().unwrap().len(), case.approved)
    };

    // Sign bytes are the extension and some fields around it.
    let (length, _) = with_extension(4000);
    let max_payload = 4000 + (4096 - length);
    let exact = with_extension(max_payload);
    let over = with_extension(max_payload + 1);
    assert_eq!((exact.0, over.0), (4096, 4097));

    key.sign(Permit::Approved(exact.1)).unwrap();
    let before = kms.calls(Call::Sign);
    assert_eq!(
        key.sign(Permit::Approved(over.1)),
        Err(KeyFault::TooLong { length: 4097, limit: 4096 })
    );
    assert_eq!(kms.calls(Call::Sign), before);
    // An oversized message does not make the key unhealthy.
    assert_eq!(key.health(), Ok(()));
}

#[test]
fn kms_key_can_be_used_and_dropped_inside_another_runtime() {
    let kms = MockKms::start(SEED);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut key = open(&kms);
        sign(&mut key).unwrap();
        key.health().unwrap();
    });
}

#[test]
fn secp256k1_keys_sign_hashes_for_both_algorithms() {
    for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
        for seed in 1..10 {
            let kms = MockKms::start_of(algorithm, [seed; 32]);
            let mut key = open(&kms);
            assert_eq!(*key.public_key(), public_key(&kms));

            // Only a digest is sent, so the size of an extension is not limited.
            assert_eq!(key.message_limit(), None);
            let case = case(&key, Some(vec![7; 100_000]));
            let signed = key.sign(Permit::Approved(case.approved)).unwrap();
            assert!(is_valid_signature(&key, &case.vote, signed.vote.as_ref()));
            assert!(is_valid_signature(&key, &case.extension.unwrap(), signed.extension.as_ref()));
            assert_eq!(key.health(), Ok(()));
        }
    }
}

#[test]
fn invalid_secp256k1_signatures_from_kms_are_rejected() {
    for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
        let kms = MockKms::start_of(algorithm, SEED);
        let mut key = open(&kms);
        for answer in [
            Answer::OtherBytes,
            Answer::OtherKey,
            Answer::With(json!({ "Signature": "AAAA" })),
            Answer::With(json!({ "Signature": null })),
        ] {
            kms.answer_to(Call::Sign, answer);
            assert_eq!(sign(&mut key), Err(KeyFault::BadSignature));
            kms.answer(Answer::Right);
            sign(&mut key).unwrap();
        }
    }
}

#[test]
fn kms_algorithm_mismatch_error_names_both_algorithms() {
    for (actual, configured, words) in [
        (Algorithm::Secp256k1, Algorithm::Ed25519, ["ECC_SECG_P256K1", "\"ed25519\""]),
        (
            Algorithm::Ed25519,
            Algorithm::Secp256k1Eth,
            ["ECC_NIST_EDWARDS25519", "\"secp256k1eth\""],
        ),
    ] {
        let kms = MockKms::start_of(actual, SEED);
        let mut setup = setup(&kms, ARN);
        setup.source.algorithm = configured;

        let fault = AwsKms::connect_with(setup, None).err().unwrap();
        assert!(matches!(fault, KeyFault::Unusable(_)), "{fault}");
        let name = format!("\"{actual}\"");
        for word in words.into_iter().chain([name.as_str()]) {
            assert!(fault.to_string().contains(word), "no {word}: {fault}");
        }
        assert_readable(&fault);
    }
}
