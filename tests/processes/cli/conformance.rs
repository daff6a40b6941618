//! `cosigner conformance` acts as a node, and tests a remote signer against a list of named rules.
//! It must find each fault of a deliberately faulty signer, and must not endanger keys that are in
//! use.

mod signer;

use std::path::Path;
use std::thread;

use cosigner::conformance::RULES;
use support::cluster::command;
use support::conformance::{CHAIN, ConformanceReport, run_conformance};

use signer::Signer;

fn socket(directory: &Path, name: &str) -> String {
    format!("unix://{}", directory.join(name).display())
}

/// Runs the suite against a signer with `fault`, which is usually the name of the rule to break, or
/// empty for a correct signer. `restarts` lets the suite restart the signer. Returns the report and
/// the sign requests that the signer received.
fn run_suite(
    fault: &'static str,
    connections: usize,
    restarts: bool,
) -> (ConformanceReport, Vec<signer::ReceivedRequest>) {
    let directory = tempfile::tempdir().unwrap();
    let listen: Vec<String> =
        ["a", "b"].iter().take(connections).map(|name| socket(directory.path(), name)).collect();
    let signer = Signer::dial(&listen, fault);
    let mut restart = || signer.restart();
    (
        run_conformance(&listen, &signer::address(), restarts.then_some(&mut restart)),
        signer.requests(),
    )
}

#[test]
fn conforming_signer_passes_and_is_asked_only_for_low_heights() {
    let (judged, asked) = run_suite("", 2, true);
    assert_eq!((judged.code, judged.with("passed").len()), (0, RULES.len()), "{:#?}", judged.rules);
    assert!(
        asked
            .iter()
            .all(|request| request.chain.starts_with("cosigner-conformance-")
                && request.height < 1000)
    );
}

/// An empty reply to raw bytes is retried. Only repeated empty replies count as unsupported.
#[test]
fn empty_raw_bytes_reply_is_retried_before_counting_as_unsupported() {
    for (fault, seen) in
        [("", "signed and verified"), ("knows no raw bytes", "raw bytes were not signed")]
    {
        let (judged, _) = run_suite(fault, 2, true);
        assert_eq!((judged.code, judged.rules["raw-bytes"].1.as_str()), (0, seen));
    }
}

/// Rules that cannot be tested result in exit code 4.
#[test]
fn untestable_rules_result_in_exit_code_4() {
    let (judged, _) = run_suite("", 1, false);
    assert_eq!(
        (judged.code, judged.with("not_asked")),
        (4, vec!["after-restart", "restart-conflict", "two-connections"])
    );
}

#[test]
fn each_conformance_rule_detects_a_signer_that_violates_it() {
    let find = |rule: &'static str| {
        let (judged, _) = run_suite(rule, 2, true);
        assert!(matches!(judged.code, 1 | 3), "{rule}: {:#?}", judged.rules);
        // A broken rule may also fail later rules, but never earlier ones.
        let first =
            RULES.iter().map(|rule| rule.name).find(|name| judged.rules[*name].0 != "passed");
        assert_eq!(first, Some(rule), "{:#?}", judged.rules);
        assert_eq!(judged.rules[rule].0, "failed");
    };
    thread::scope(|scope| {
        for rules in RULES.chunks(RULES.len().div_ceil(4)) {
            scope.spawn(move || rules.iter().map(|rule| rule.name).for_each(find));
        }
    });
}

/// The suite stops before any conflicting request if the signer's key may be in real use.
#[test]
fn conformance_sends_no_conflicting_request_to_a_key_in_real_use() {
    // Three signers: one has another key from the start, one has another key on a later connection,
    // and one has the right key but signs every request for its own chain.
    let (other, asked) = run_suite("public-key", 1, false);
    assert_eq!((other.code, asked.len()), (3, 0));

    let (later, asked) = run_suite("another key later", 1, false);
    assert_eq!((later.code, later.with("failed")), (3, vec!["back-soon"]));
    assert!(asked.iter().all(|request| request.connection == 1));

    let (real_chain, asked) = run_suite("prevote", 1, false);
    assert_eq!(
        (real_chain.code, asked.iter().map(|request| request.height).collect::<Vec<_>>()),
        (3, vec![1])
    );
}

/// `--listen` and `--key` are required, and an existing file is never replaced by the socket.
#[test]
fn conformance_requires_its_flags_and_never_replaces_an_existing_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let key = signer::address();
    let taken = format!("unix://{}", file.path().display());
    let cases: [(&[&str], &str); 4] = [
        (&["--key", &key], "--listen"),
        (&["--listen", "tcp://127.0.0.1:0"], "--key"),
        (&["--listen", "tcp://127.0.0.1:0", "--key", "5F0A"], "not a valid address"),
        (&["--listen", &taken, "--key", &key], "the path already exists"),
    ];

    for (arguments, expected) in cases {
        let output = command().arg("conformance").args(arguments).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && stderr.contains(expected), "{stderr}");
    }
    assert!(file.path().exists());
}
