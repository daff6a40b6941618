//! `cosigner conformance` finds each fault of a signer that is wrong on purpose, and keeps away from keys in use.

mod signer;

use std::path::Path;
use std::thread;

use cosigner::conformance::RULES;

use crate::support::cluster::command;
use crate::support::conformance::{CHAIN, Judged, judge};
use signer::Signer;

fn socket(directory: &Path, name: &str) -> String {
    format!("unix://{}", directory.join(name).display())
}

/// Judges a signer that breaks this rule. Returns what it was asked, too.
fn judged(fault: &'static str, connections: usize, restarts: bool) -> (Judged, Vec<signer::Asked>) {
    let directory = tempfile::tempdir().unwrap();
    let listen: Vec<String> =
        ["a", "b"].iter().take(connections).map(|name| socket(directory.path(), name)).collect();
    let signer = Signer::dial(&listen, fault);
    let mut restart = || signer.restart();
    (judge(&listen, &signer::address(), restarts.then_some(&mut restart)), signer.asked())
}

#[test]
fn a_signer_that_is_right_passes_and_is_asked_for_no_high_height() {
    let (judged, asked) = judged("", 2, true);
    assert_eq!((judged.code, judged.with("passed").len()), (0, RULES.len()), "{:#?}", judged.rules);
    assert!(
        asked.iter().all(|it| it.chain.starts_with("cosigner-conformance-") && it.height < 1000)
    );
}

#[test]
fn an_empty_reply_to_raw_bytes_means_not_now_until_it_is_all_that_comes() {
    for (fault, seen) in
        [("", "signed and verified"), ("knows no raw bytes", "raw bytes were not signed")]
    {
        let (judged, _) = judged(fault, 2, true);
        assert_eq!((judged.code, judged.rules["raw-bytes"].1.as_str()), (0, seen));
    }
}

#[test]
fn what_cannot_be_asked_has_an_exit_code_of_its_own() {
    let (judged, _) = judged("", 1, false);
    assert_eq!(
        (judged.code, judged.with("not_asked")),
        (4, vec!["after-restart", "restart-conflict", "two-connections"])
    );
}

#[test]
fn each_rule_finds_the_signer_that_breaks_it() {
    let find = |rule: &'static str| {
        let (judged, _) = judged(rule, 2, true);
        assert!(matches!(judged.code, 1 | 3), "{rule}: {:#?}", judged.rules);
        // One that is broken may cost those after it, but none before.
        let first = RULES.iter().map(|it| it.name).find(|name| judged.rules[*name].0 != "passed");
        assert_eq!(first, Some(rule), "{:#?}", judged.rules);
        assert_eq!(judged.rules[rule].0, "failed");
    };
    thread::scope(|scope| {
        for rules in RULES.chunks(RULES.len().div_ceil(4)) {
            scope.spawn(move || rules.iter().map(|rule| rule.name).for_each(find));
        }
    });
}

#[test]
fn a_key_in_use_is_asked_for_no_conflict() {
    // Another key, at once or on a later connection; and the right one, which signs for its own chain whatever is asked.
    let (other, asked) = judged("public-key", 1, false);
    assert_eq!((other.code, asked.len()), (3, 0));
    let (later, asked) = judged("another key later", 1, false);
    assert_eq!((later.code, later.with("failed")), (3, vec!["back-soon"]));
    assert!(asked.iter().all(|it| it.connection == 1));
    let (of_a_chain, asked) = judged("prevote", 1, false);
    assert_eq!(
        (of_a_chain.code, asked.iter().map(|it| it.height).collect::<Vec<_>>()),
        (3, vec![1])
    );
}

#[test]
fn there_is_no_default_and_no_path_of_somebody_else_is_taken() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (key, taken) = (signer::address(), format!("unix://{}", file.path().display()));
    let wrong: [(&[&str], &str); 4] = [
        (&["--key", &key], "--listen"),
        (&["--listen", "tcp://127.0.0.1:0"], "--key"),
        (&["--listen", "tcp://127.0.0.1:0", "--key", "5F0A"], "not a valid address"),
        (&["--listen", &taken, "--key", &key], "the path already exists"),
    ];
    for (arguments, says) in wrong {
        let done = command().arg("conformance").args(arguments).output().unwrap();
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.code() == Some(2) && said.contains(says), "{said}");
    }
    assert!(file.path().exists());
}
