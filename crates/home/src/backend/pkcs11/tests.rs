//! Tests against SoftHSM2, which finds its tokens through `SOFTHSM2_CONF`. A process cannot safely
//! change its own environment, so each test reruns itself in a subprocess with that variable set.

mod bench;
mod odd;

use std::fs;
use std::time::Duration;

use cosigner_core::types::Algorithm;

use super::*;
use crate::backend::{Backends, OpenError, Pin, Source, Token};
use bench::{LABEL, PIN, assert_signs, run_in_subprocess};

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn signs_with_generated_and_imported_token_keys() {
    run_in_subprocess("signs_with_generated_and_imported_token_keys", |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "made", "01");
        let imported = bench.import(LABEL, "imported", "02");

        for (label, id) in [
            (Some("made"), None),
            (None, Some(vec![1])),
            (Some("made"), Some(vec![1])),
            (Some("imported"), None),
            (None, Some(vec![2])),
            (Some("imported"), Some(vec![2])),
        ] {
            let source = bench.source(label, id);
            let mut key = Backends::default().open(&Source::Pkcs11(source), None).unwrap();
            if label == Some("imported") {
                assert_eq!(*key.public_key(), imported);
            }
            assert_signs(key.as_mut());
            key.health().unwrap();
        }
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn signs_with_secp256k1_keys_for_both_algorithms() {
    run_in_subprocess("signs_with_secp256k1_keys_for_both_algorithms", |bench| {
        bench.token(LABEL);
        for (label, id) in [("first", "01"), ("second", "02"), ("third", "03")] {
            bench.generate_type(LABEL, label, id, "EC:secp256k1");
            for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
                let source = Pkcs11Source { algorithm, ..bench.source(Some(label), None) };
                let mut key = Backends::default().open(&Source::Pkcs11(source), None).unwrap();
                assert_eq!(key.public_key().algorithm(), algorithm);
                assert_eq!(key.message_limit(), None);
                // A token uses random nonces, so repeat to cover both high and low s and both v.
                for _ in 0..8 {
                    assert_signs(key.as_mut());
                }
                key.health().unwrap();
            }
        }
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn opens_a_token_by_slot_with_a_pin_from_the_environment() {
    run_in_subprocess("opens_a_token_by_slot_with_a_pin_from_the_environment", |bench| {
        let slot = bench.token(LABEL);
        bench.generate(LABEL, "made", "01");
        let source = Pkcs11Source {
            token: Token::Slot(slot),
            pin: Pin::Env(bench::PIN_VARIABLE.to_owned()),
            ..bench.source(Some("made"), None)
        };
        let mut key = Backends::default().open(&Source::Pkcs11(source.clone()), None).unwrap();
        assert_signs(key.as_mut());

        let empty_slot = Pkcs11Source { token: Token::Slot(slot + 1), ..source };
        let refused = bench.refusal(&empty_slot);
        assert!(refused.contains("CKR_SLOT_ID_INVALID"), "{refused}");
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn missing_ambiguous_or_wrong_type_token_key_is_reported() {
    let name = "missing_ambiguous_or_wrong_type_token_key_is_reported";
    run_in_subprocess(name, |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "twin", "01");
        bench.generate(LABEL, "twin", "02");
        bench.generate_type(LABEL, "ecdsa", "03", "EC:secp256k1");

        let refused = bench.refusal(&bench.source(Some("twin"), None));
        assert!(refused.contains("2 private keys") && refused.contains("label \"twin\""));
        assert!(refused.contains("id 01") && refused.contains("id 02"), "{refused}");
        bench.refusal(&bench.source(Some("twin"), Some(vec![3])));
        let mut backends = Backends::default();
        let source = Source::Pkcs11(bench.source(Some("twin"), Some(vec![2])));
        assert_signs(backends.open(&source, None).unwrap().as_mut());

        let refused = bench.refusal(&bench.source(Some("ecdsa"), None));
        for word in ["a secp256k1 key (CKK_EC)", "algorithm = \"ed25519\"", "CKK_EC_EDWARDS"] {
            assert!(refused.contains(word), "{refused}");
        }

        bench.generate_type(LABEL, "nist", "04", "EC:secp256r1");
        for (label, found) in [("nist", "of another type"), ("twin", "CKK_EC_EDWARDS")] {
            let algorithm = Algorithm::Secp256k1;
            let source = Pkcs11Source { algorithm, ..bench.source(Some(label), None) };
            let refused = bench.refusal(&source);
            assert!(refused.contains(found) && refused.contains("\"secp256k1\""), "{refused}");
        }

        let refused = bench.refusal(&bench.source(Some("none"), Some(vec![9])));
        assert!(refused.contains("label \"none\" and id 09"), "{refused}");

        let mut other = bench.source(Some("twin"), Some(vec![1]));
        other.token = Token::Label("nobody".to_owned());
        let refused = bench.refusal(&other);
        assert!(refused.contains("\"nobody\"") && refused.contains(LABEL), "{refused}");
        other.module = "/nothing/libnothing.so".into();
        let refused = bench.refusal(&other);
        assert!(refused.contains("/nothing/libnothing.so cannot be loaded"), "{refused}");
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn key_without_cka_sign_is_refused() {
    run_in_subprocess("key_without_cka_sign_is_refused", |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "made", "01");
        bench.forbid_signing(LABEL, "made");
        let refused = bench.refusal(&bench.source(Some("made"), None));
        assert!(refused.contains("CKA_SIGN false"), "{refused}");
    });
}

/// The test changes the token's PIN to the rejected one. A retry would then succeed, so continued
/// failure proves that there was no retry.
#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn rejected_pin_is_never_retried_on_the_same_token() {
    run_in_subprocess("rejected_pin_is_never_retried_on_the_same_token", |bench| {
        bench.token(LABEL);
        let expected = bench.import(LABEL, "key", "01");
        let pin_file = bench.pin_file("wrong-pin\n");
        let pin = Pin::File(pin_file.clone());
        let source = Pkcs11Source { pin, ..bench.source(Some("key"), None) };
        let module = Arc::new(Module::new(&bench.module(), Duration::ZERO));
        // SoftHSM2 loads the PIN when it starts, so restart the module after a change.
        let change_pin = |old, new| {
            bench.change_pin(LABEL, old, new);
            let run = module.with_retry(|_| Ok(())).unwrap().1;
            assert!(module.reset(&run).unwrap());
        };

        let mut key = open(&source, Some(&expected), Arc::clone(&module)).unwrap();
        change_pin(PIN, "wrong-pin");
        for _ in 0..10 {
            let fault = key.health().unwrap_err();
            assert_eq!(fault.reason_code(), "pin");
            let text = fault.to_string();
            assert!(text.contains("not be retried") && text.contains(LABEL), "{text}");
            assert!(!text.contains("wrong-pin"), "{text}");
        }

        // Another key in the same token does not retry the PIN either.
        let mut twin = open(&source, Some(&expected), Arc::clone(&module)).unwrap();
        assert_eq!(twin.health().unwrap_err().reason_code(), "pin");

        // A new `Module` has no record of the rejection, so it logs in.
        let new_module = Arc::new(Module::new(&bench.module(), Duration::ZERO));
        assert_signs(open(&source, Some(&expected), new_module).unwrap().as_mut());

        // A different PIN is tried, so the key recovers once the file has the correct one.
        change_pin("wrong-pin", "new-pin");
        assert_eq!(key.health().unwrap_err().reason_code(), "pin");
        fs::write(&pin_file, "new-pin\n").unwrap();
        key.health().unwrap();
        assert_signs(key.as_mut());
        assert_signs(twin.as_mut());
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn failed_login_is_fatal_without_a_known_public_key() {
    run_in_subprocess("failed_login_is_fatal_without_a_known_public_key", |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "01");
        let wrong = Pkcs11Source {
            pin: Pin::Inline("wrong-pin".to_owned().into()),
            ..bench.source(Some("key"), None)
        };
        let refused = bench.refusal(&wrong);
        assert!(refused.contains("C_Login returned CKR_PIN_INCORRECT"), "{refused}");
        assert!(!refused.contains("wrong-pin"), "{refused}");
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn reconnects_to_a_token_after_it_is_reinserted() {
    run_in_subprocess("reconnects_to_a_token_after_it_is_reinserted", |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "01");
        let source = Source::Pkcs11(bench.source(Some("key"), None));
        let mut key = Backends::default().open(&source, None).unwrap();
        let public_key = key.public_key().clone();

        for _ in 0..2 {
            bench.unplug();
            let fault = key.health().unwrap_err();
            assert_eq!(fault.reason_code(), "unreachable");
            assert!(
                fault.to_string().contains("C_GetTokenInfo returned CKR_GENERAL_ERROR"),
                "{fault}"
            );
            let fault = key.health().unwrap_err();
            assert_eq!(fault.reason_code(), "not_found");
            assert!(fault.to_string().contains("no token with label"), "{fault}");
            assert_eq!(bench::sign(key.as_mut()).unwrap_err().reason_code(), "not_found");

            // A key with a known public key still opens.
            let mut later = Backends::default().open(&source, Some(&public_key)).unwrap();
            assert_eq!(later.health().unwrap_err().reason_code(), "not_found");

            bench.plug_in();
            key.health().unwrap();
            assert_signs(key.as_mut());
        }

        // Remove the token just before a signature. The call fails, and the next one reconnects.
        bench.unplug();
        assert_eq!(bench::sign(key.as_mut()).unwrap_err().reason_code(), "unreachable");
        bench.plug_in();
        assert_signs(key.as_mut());
        assert_eq!(*key.public_key(), public_key);
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn keys_sharing_a_module_survive_its_reinitialisation() {
    let name = "keys_sharing_a_module_survive_its_reinitialisation";
    run_in_subprocess(name, |bench| {
        bench.token(LABEL);
        let first_key = bench.import(LABEL, "first", "01");
        let second_key = bench.import(LABEL, "second", "02");
        let module = Arc::new(Module::new(&bench.module(), Duration::ZERO));
        let open = |label, key| {
            open(&bench.source(Some(label), None), Some(key), Arc::clone(&module)).unwrap()
        };
        let mut first = open("first", &first_key);
        let mut second = open("second", &second_key);
        let before = module.with_retry(|_| Ok(())).unwrap().1;

        // Use only the first key while the token is removed and after it returns.
        bench.unplug();
        assert_eq!(first.health().unwrap_err().reason_code(), "unreachable");
        assert_eq!(first.health().unwrap_err().reason_code(), "not_found");
        bench.plug_in();
        first.health().unwrap();

        // The second key's session is from an earlier run. The first key now has the same handle.
        let run = module.with_retry(|_| Ok(())).unwrap().1;
        assert_signs(second.as_mut());
        assert_signs(first.as_mut());

        // Resetting the earlier run succeeds without ending the current one.
        assert!(module.reset(&before).unwrap());
        assert!(Arc::ptr_eq(&run, &module.with_retry(|_| Ok(())).unwrap().1), "started anew twice");

        // Dropping the second key's stale connection has not closed the first key's session.
        first.health().unwrap();
        second.health().unwrap();
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn missing_key_does_not_keep_resetting_a_shared_module() {
    let name = "missing_key_does_not_keep_resetting_a_shared_module";
    run_in_subprocess(name, |bench| {
        bench.token(LABEL);
        let working_key = bench.import(LABEL, "works", "01");
        let module = Arc::new(Module::new(&bench.module(), Duration::from_secs(600)));
        let works = bench.source(Some("works"), None);
        let mut works = open(&works, Some(&working_key), Arc::clone(&module)).unwrap();
        let absent = bench.source(Some("absent"), None);
        let other = PublicKey::ed25519([5; 32]);
        let mut absent = open(&absent, Some(&other), Arc::clone(&module)).unwrap();
        works.health().unwrap();

        let run = module.with_retry(|_| Ok(())).unwrap().1;
        for _ in 0..5 {
            assert_eq!(absent.health().unwrap_err().reason_code(), "not_found");
            works.health().unwrap();
        }
        assert!(Arc::ptr_eq(&run, &module.with_retry(|_| Ok(())).unwrap().1));
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn already_initialised_module_is_reused() {
    let name = "already_initialised_module_is_reused";
    run_in_subprocess(name, |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "01");
        let source = Source::Pkcs11(bench.source(Some("key"), None));
        let mut first = Backends::default().open(&source, None).unwrap();
        let mut second = Backends::default().open(&source, None).unwrap();
        assert_signs(second.as_mut());
        assert_signs(first.as_mut());

        // Dropping the first key finalises the module. The second key then initialises it itself.
        drop(first);
        assert_eq!(second.health().unwrap_err().reason_code(), "unreachable");
        second.health().unwrap();
        assert_signs(second.as_mut());
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn different_key_under_the_same_label_is_never_used() {
    run_in_subprocess("different_key_under_the_same_label_is_never_used", |bench| {
        bench.token(LABEL);
        let expected = bench.import(LABEL, "key", "01");
        let source = Source::Pkcs11(bench.source(Some("key"), None));
        let mut key = Backends::default().open(&source, Some(&expected)).unwrap();
        assert_signs(key.as_mut());

        bench.delete(LABEL, "key");
        let found = bench.import(LABEL, "key", "01");
        let wrong = KeyFault::WrongKey { expected: expected.clone(), found };

        // The original key is gone, and its replacement has a different public key.
        key.health().unwrap_err();
        for _ in 0..3 {
            assert_eq!(key.health().unwrap_err(), wrong);
            assert_eq!(bench::sign(key.as_mut()).unwrap_err(), wrong);
        }

        let refused = Backends::default().open(&source, Some(&expected)).err().unwrap();
        assert!(matches!(refused, OpenError::Fault { backend: "pkcs11", fault } if fault == wrong));
    });
}
