//! `cosigner conformance` finds each fault of a signer that is wrong on purpose, and keeps away from keys in use.

mod signer;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, thread};

use cosigner::conformance::RULES;
use serde_json::Value;

use crate::support::cluster::command;
use signer::Signer;

pub const CHAIN: &str = "cosigner-conformance-1";

/// What a run has said.
pub struct Judged {
    pub code: i32,
    /// Verdict and what was seen, by rule.
    pub rules: BTreeMap<String, (String, String)>,
}

impl Judged {
    fn with(&self, verdict: &str) -> Vec<&str> {
        self.rules.iter().filter(|(_, it)| it.0 == verdict).map(|(rule, _)| rule.as_str()).collect()
    }
}

/// Runs the command. Its `--restart` has `restart` called.
pub fn judge(listen: &[String], key: &str, mut restart: Option<&mut dyn FnMut()>) -> Judged {
    let directory = tempfile::tempdir().unwrap();
    let (wish, out) = (directory.path().join("restart"), directory.path().join("out"));
    let mut run = command();
    run.args(["conformance", "--json", "--key", key])
        .args(listen.iter().flat_map(|it| ["--listen", it]));
    if restart.is_some() {
        run.args(["--restart", "touch restart; while [ -e restart ]; do sleep 0.02; done"]);
    }
    run.current_dir(directory.path())
        .stdin(Stdio::null())
        .stdout(fs::File::create(&out).unwrap())
        .stderr(Stdio::null());
    let mut child = run.spawn().unwrap();
    let code = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status.code().unwrap();
        }
        if let Some(restart) = restart.as_mut().filter(|_| wish.exists()) {
            restart();
            fs::remove_file(&wish).unwrap();
        }
        thread::sleep(Duration::from_millis(10));
    };
    let report: Value = serde_json::from_slice(&fs::read(out).unwrap()).unwrap();
    let text = |line: &Value, field| line[field].as_str().unwrap().to_owned();
    let line = |line| (text(line, "rule"), (text(line, "verdict"), text(line, "seen")));
    Judged { code, rules: report["rules"].as_array().unwrap().iter().map(line).collect() }
}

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
    for (fault, seen) in [("", "signed, and verified"), ("knows no raw bytes", "none are signed")] {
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
        (&["--listen", "tcp://127.0.0.1:0", "--key", "5F0A"], "no address"),
        (&["--listen", &taken, "--key", &key], "that path exists"),
    ];
    for (arguments, says) in wrong {
        let done = command().arg("conformance").args(arguments).output().unwrap();
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.code() == Some(2) && said.contains(says), "{said}");
    }
    assert!(file.path().exists());
}
