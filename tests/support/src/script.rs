//! Runs commands as an automation tool such as Ansible does: with `--json`, on all cosigners at
//! once, and a second time to check that a repeat changes nothing.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{fs, thread};

use serde::Deserialize;

use super::cluster::{Cluster, command};

/// A command's JSON report, with its exit code and standard error.
#[derive(Debug, Deserialize)]
pub struct Report {
    pub changed: Option<bool>,
    pub state: String,
    pub message: String,
    #[serde(skip)]
    pub code: i32,
    #[serde(skip)]
    pub stderr: String,
}

impl Report {
    pub fn is(&self, code: i32, state: &str, changed: Option<bool>) -> bool {
        (self.code, self.state.as_str(), self.changed) == (code, state, changed)
    }
}

/// Runs a command line, whose words are separated by spaces. `typed` answers a prompt.
pub fn script_typing(home: &Path, line: &str, typed: &str) -> Report {
    let mut command = command();
    command.args(line.split(' ')).arg("--json").arg("--home").arg(home);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // A command that reads nothing may have exited already.
    let _ = writeln!(child.stdin.take().unwrap(), "{typed}");

    let output = child.wait_with_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    let report: Report = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{line}: {error}: {stderr}"));
    Report { code: output.status.code().unwrap(), stderr, ..report }
}

pub fn script(home: &Path, line: &str) -> Report {
    script_typing(home, line, "")
}

/// Runs a command line on all running cosigners at the same time. `{}` stands for the member ID.
pub fn at_once(cluster: &Cluster, line: &str) -> Vec<Report> {
    at_once_on(cluster.running().into_iter().map(|id| (id, cluster.home(id))), line)
}

/// Like [`at_once`], for these member IDs and their homes.
pub fn at_once_on<'h>(
    homes: impl IntoIterator<Item = (usize, &'h Path)>,
    line: &str,
) -> Vec<Report> {
    thread::scope(|scope| {
        let start = |(id, home): (usize, _)| {
            scope.spawn(move || script(home, &line.replace("{}", &id.to_string())))
        };
        let commands: Vec<_> = homes.into_iter().map(start).collect();
        commands.into_iter().map(|command| command.join().unwrap()).collect()
    })
}

/// Asserts that a command completes on all cosigners at once, and changes something.
#[track_caller]
pub fn changes_all(cluster: &Cluster, line: &str) {
    let reports = at_once(cluster, &format!("{line} --wait 120"));
    let is_done = |report: &Report| report.code == 0 && report.state == "done";
    assert!(reports.iter().all(is_done), "{line}: {reports:#?}");
    assert!(reports.iter().any(|report| report.changed == Some(true)), "{line}: {reports:#?}");
}

/// Asserts that a command reports no change on any cosigner, and makes none.
#[track_caller]
pub fn changes_none(cluster: &Cluster, line: &str) {
    let snapshot = || cluster.running().into_iter().map(|id| files(cluster.home(id))).collect();
    let before: Vec<_> = snapshot();
    let reports = at_once(cluster, line);
    assert!(reports.iter().all(|report| report.is(0, "done", Some(false))), "{line}: {reports:#?}");
    assert!(snapshot() == before, "{line} has changed a file");
}

#[track_caller]
pub fn assert_idempotent_on_all(cluster: &Cluster, line: &str) {
    changes_all(cluster, line);
    changes_none(cluster, line);
}

/// Asserts that a command changes something on one home directory, and nothing when it is repeated.
#[track_caller]
pub fn assert_idempotent(home: &Path, line: &str, typed: &str) -> Report {
    let first = script_typing(home, line, typed);
    assert!(first.is(0, "done", Some(true)), "{line}: {first:#?}");

    let before = files(home);
    let second = script_typing(home, line, typed);
    assert!(second.is(0, "done", Some(false)), "{line}, repeated: {second:#?}");
    assert!(files(home) == before, "{line} has changed a file");
    first
}

/// The files directly in a home directory: its settings, member list and certificates.
fn files(home: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(home).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.filter_map(|path| Some((path.clone(), fs::read(path).ok()?))).collect()
}

/// Writes a private file, and returns its path.
pub fn write_private(directory: &Path, name: &str, content: &str) -> String {
    let path = directory.join(name);
    cosigner::fs::write_new(&path, content.as_bytes()).unwrap();
    path.display().to_string()
}
