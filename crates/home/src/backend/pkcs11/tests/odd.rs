//! Tests for the quirks of other tokens, which `odd_token.c` simulates by wrapping SoftHSM2.

use super::bench::{LABEL, TokenFixture, assert_signs, run_in_subprocess};
use super::*;
use crate::backend::tests_support::{approval, raw};

fn open_with_quirks(bench: &TokenFixture) -> Result<Box<dyn WholeKey>, String> {
    let source = Pkcs11Source { module: bench.odd_module(), ..bench.source(Some("key"), None) };
    let opened = Backends::default().open(&Source::Pkcs11(source), None);
    opened.map_err(|error| error.to_string())
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn dead_token_is_detected_despite_cached_module_responses() {
    let name = "odd::dead_token_is_detected_despite_cached_module_responses";
    run_in_subprocess(name, |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "01");
        let mut key = open_with_quirks(bench).unwrap();

        // Some tokens allow signing, but do not generate random numbers.
        for quirk in [None, Some("gives-no-random-numbers")] {
            quirk.inspect(|name| bench.turn_on(name, ""));
            key.health().unwrap();

            bench.turn_on("is-dead", "");
            for _ in 0..2 {
                let fault = key.health().unwrap_err();
                assert_eq!(fault.reason_code(), "unreachable");
                assert!(fault.to_string().contains("CKR_DEVICE_REMOVED"), "{fault}");
            }

            bench.turn_off("is-dead");
            key.health().unwrap();
            assert_signs(key.as_mut());
        }
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn token_that_supports_only_one_session_type_can_sign() {
    let name = "odd::token_that_supports_only_one_session_type_can_sign";
    run_in_subprocess(name, |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "01");

        for quirk in
            ["opens-none-that-only-reads", "is-write-protected", "opens-no-more-that-write"]
        {
            bench.turn_on(quirk, "");
            assert_signs(open_with_quirks(bench).unwrap().as_mut());
            bench.turn_off(quirk);
        }
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn token_length_errors_count_as_too_long_only_above_256_bytes() {
    let name = "odd::token_length_errors_count_as_too_long_only_above_256_bytes";
    run_in_subprocess(name, |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "01");
        let mut key = open_with_quirks(bench).unwrap();

        for (code, name) in
            [(0x150, "BUFFER_TOO_SMALL"), (0x21, "DATA_LEN_RANGE"), (0x07, "ARGUMENTS_BAD")]
        {
            bench.turn_on("signs-at-most", &format!("2000 {code:x}"));
            let refused =
                key.sign(Permit::Raw(raw(2001))).and_then(Signatures::single).unwrap_err();
            assert_eq!(refused, KeyFault::TooLong { length: 2001, limit: 2000 }, "{name}");
            // The refusal has left the connection usable.
            assert_signs(key.as_mut());
            key.health().unwrap();

            bench.turn_on("signs-at-most", &format!("100 {code:x}"));
            assert_eq!(
                key.sign(Permit::Raw(raw(257)))
                    .and_then(Signatures::single)
                    .unwrap_err()
                    .reason_code(),
                "too_long"
            );
            let fault = key.sign(Permit::Raw(raw(256))).and_then(Signatures::single).unwrap_err();
            assert_eq!(fault.reason_code(), "failed");
            assert!(fault.to_string().contains(name), "{fault}");
        }
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn token_like_a_yubihsm_signs_and_is_spared_needless_signatures() {
    let name = "odd::token_like_a_yubihsm_signs_and_is_spared_needless_signatures";
    run_in_subprocess(name, |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "0001");
        bench.turn_on("rejects-search-by-key-type", "");
        bench.turn_on("gives-no-random-numbers", "");
        bench.turn_on("signs-at-most", "2000 150");
        let mut key = open_with_quirks(bench).unwrap();

        // Only the first health check and the first attempt may reach the token's signing function.
        for _ in 0..3 {
            key.health().unwrap();
            let (approved, ..) = approval(key.public_key(), 5, Some(&[7; 3000]));
            assert_eq!(key.sign(Permit::Approved(approved)).unwrap_err().reason_code(), "too_long");
            bench.turn_on("must-not-sign", "");
        }

        bench.turn_off("must-not-sign");
        assert_signs(key.as_mut());
    });
}
