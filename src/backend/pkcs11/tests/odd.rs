//! What tokens other than SoftHSM2 do, done by `odd_token.c` in front of it.

use super::bench::{Bench, LABEL, in_a_process_of_its_own, signs};
use super::*;
use crate::backend::tests_support::raw;

fn open_odd(bench: &Bench) -> Result<Box<dyn WholeKey>, String> {
    let source = Pkcs11Source { module: bench.odd_module(), ..bench.source(Some("key"), None) };
    let opened = Backends::default().open(&Source::Pkcs11(source), None);
    opened.map_err(|error| error.to_string())
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn a_token_that_died_is_noticed_though_its_module_answers_from_memory() {
    let name = "odd::a_token_that_died_is_noticed_though_its_module_answers_from_memory";
    in_a_process_of_its_own(name, |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "01");
        let mut key = open_odd(bench).unwrap();
        // Some may sign and nothing else.
        for other in [None, Some("gives-no-random-numbers")] {
            other.inspect(|name| bench.turn_on(name, ""));
            key.health().unwrap();
            bench.turn_on("is-dead", "");
            for _ in 0..2 {
                let fault = key.health().unwrap_err();
                assert_eq!(fault.word(), "unreachable");
                assert!(fault.to_string().contains("CKR_DEVICE_REMOVED"), "{fault}");
            }
            bench.turn_off("is-dead");
            key.health().unwrap();
            signs(key.as_mut());
        }
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn tokens_that_open_one_kind_of_session_only_are_used_with_that() {
    let name = "odd::tokens_that_open_one_kind_of_session_only_are_used_with_that";
    in_a_process_of_its_own(name, |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "01");
        for oddity in
            ["opens-none-that-only-reads", "is-write-protected", "opens-no-more-that-write"]
        {
            bench.turn_on(oddity, "");
            signs(open_odd(bench).unwrap().as_mut());
            bench.turn_off(oddity);
        }
    });
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn a_long_message_that_is_refused_says_nothing_about_the_key_and_a_short_one_does() {
    let name =
        "odd::a_long_message_that_is_refused_says_nothing_about_the_key_and_a_short_one_does";
    in_a_process_of_its_own(name, |bench| {
        bench.token(LABEL);
        bench.generate(LABEL, "key", "01");
        let mut key = open_odd(bench).unwrap();
        for (code, name) in
            [(0x150, "BUFFER_TOO_SMALL"), (0x21, "DATA_LEN_RANGE"), (0x07, "ARGUMENTS_BAD")]
        {
            bench.turn_on("signs-at-most", &format!("2000 {code:x}"));
            let refused =
                key.sign(Permit::Raw(raw(2001))).and_then(Signatures::single).unwrap_err();
            assert_eq!(refused, KeyFault::TooLong { length: 2001, limit: 2000 }, "{name}");
            // In the same connection, which the refusal has left as it was.
            signs(key.as_mut());
            key.health().unwrap();

            bench.turn_on("signs-at-most", &format!("100 {code:x}"));
            assert_eq!(
                key.sign(Permit::Raw(raw(257))).and_then(Signatures::single).unwrap_err().word(),
                "too_long"
            );
            let fault = key.sign(Permit::Raw(raw(256))).and_then(Signatures::single).unwrap_err();
            assert_eq!(fault.word(), "failed");
            assert!(fault.to_string().contains(name), "{fault}");
        }
    });
}
