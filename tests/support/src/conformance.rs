//! Runs `cosigner conformance`.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, thread};

use serde_json::Value;

use super::cluster::command;

pub const CHAIN: &str = "cosigner-conformance-1";

/// The result of a conformance run.
pub struct ConformanceReport {
    pub code: i32,
    /// The verdict and the observation, by rule.
    pub rules: BTreeMap<String, (String, String)>,
}

impl ConformanceReport {
    /// The rules that got this verdict.
    pub fn with(&self, verdict: &str) -> Vec<&str> {
        self.rules
            .iter()
            .filter(|(_, result)| result.0 == verdict)
            .map(|(rule, _)| rule.as_str())
            .collect()
    }
}

/// Runs the command, and calls `restart` whenever the command asks to restart the signer.
pub fn run_conformance(
    listen: &[String],
    key: &str,
    mut restart: Option<&mut dyn FnMut()>,
) -> ConformanceReport {
    let directory = tempfile::tempdir().unwrap();
    // The `--restart` command creates this file, and waits until the loop below removes it.
    let restart_marker = directory.path().join("restart");
    let out = directory.path().join("out");

    let mut run = command();
    run.args(["conformance", "--json", "--key", key])
        .args(listen.iter().flat_map(|address| ["--listen", address]));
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
        if let Some(restart) = restart.as_mut().filter(|_| restart_marker.exists()) {
            restart();
            fs::remove_file(&restart_marker).unwrap();
        }
        thread::sleep(Duration::from_millis(10));
    };

    let report: Value = serde_json::from_slice(&fs::read(out).unwrap()).unwrap();
    let text = |line: &Value, field| line[field].as_str().unwrap().to_owned();
    let line = |line| (text(line, "rule"), (text(line, "verdict"), text(line, "seen")));
    ConformanceReport {
        code,
        rules: report["rules"].as_array().unwrap().iter().map(line).collect(),
    }
}
