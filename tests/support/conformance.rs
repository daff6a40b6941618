//! Runs `cosigner conformance`.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, thread};

use serde_json::Value;

use super::cluster::command;

pub const CHAIN: &str = "cosigner-conformance-1";

/// What a run has said.
pub struct Judged {
    pub code: i32,
    /// Verdict and what was seen, by rule.
    pub rules: BTreeMap<String, (String, String)>,
}

impl Judged {
    pub fn with(&self, verdict: &str) -> Vec<&str> {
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
