//! `cosigner doctor` with real homes and members: what it finds, and how it ends.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::cluster::{Cluster, Shape, command};
use crate::support::disk;

/// What the command found, by check, each as `level text`; and its exit code.
struct Found {
    findings: BTreeMap<String, Vec<String>>,
    code: i32,
}

fn doctor(home: &Path, more: &[&str]) -> Found {
    doctor_by(command(), home, more)
}

fn doctor_by(mut doctor: Command, home: &Path, more: &[&str]) -> Found {
    doctor.args(["doctor", "--json", "--home"]).arg(home).args(more);
    let done = doctor.output().unwrap();
    let report: Value = serde_json::from_slice(&done.stdout)
        .unwrap_or_else(|why| panic!("{why}: {}", String::from_utf8_lossy(&done.stderr)));
    let mut findings: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut levels = Vec::new();
    for finding in report["findings"].as_array().unwrap() {
        let [level, check, text] =
            ["level", "check", "text"].map(|name| finding[name].as_str().unwrap().to_owned());
        assert_eq!(level == "ok", finding["remedy"].is_null(), "{finding}");
        findings.entry(check).or_default().push(format!("{level} {text}"));
        levels.push(["problem", "warning", "ok"].iter().position(|it| *it == level).unwrap());
    }
    assert!(levels.is_sorted(), "the worst comes first: {levels:?}");
    let problems = levels.iter().filter(|level| **level == 0).count();
    assert_eq!(report["problems"], problems);
    let code = done.status.code().unwrap();
    assert_eq!(code == 0, problems == 0, "{findings:?}");
    assert!(!home.join("state/doctor-test").exists());
    Found { findings, code }
}

impl Found {
    /// Each of these is among the findings of the check, in this order.
    #[track_caller]
    fn says(&self, check: &str, expected: &[&str]) {
        let found = self.findings.get(check).unwrap_or_else(|| panic!("no {check}"));
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (found, expected) in found.iter().zip(expected) {
            let (level, text) = expected.split_once(' ').unwrap();
            assert!(found.starts_with(level) && found.contains(text), "no {expected:?}: {found}");
        }
    }
}

fn edit(home: &Path, from: &str, to: &str) {
    let path = home.join("cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(&path, text.replacen(from, to, 1)).unwrap();
}

/// A command by another clock, with libfaketime of Debian.
fn a_minute_ahead() -> Option<Command> {
    let architecture = std::env::consts::ARCH;
    let library = format!("/usr/lib/{architecture}-linux-gnu/faketime/libfaketimeMT.so.1");
    if !Path::new(&library).exists() {
        println!("LEFT OUT: a clock that is off, because libfaketime is not installed");
        return None;
    }
    let mut command = command();
    command.env("LD_PRELOAD", library).env("FAKETIME", "+60s");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("DONT_FAKE_MONOTONIC", "1");
    Some(command)
}

/// Where a member listens for the others, as their list has it.
fn address(cluster: &Cluster, id: usize) -> String {
    let list = fs::read_to_string(cluster.home(id).join("cluster.toml")).unwrap();
    let list: toml::Table = list.parse().unwrap();
    list["member"][id - 1]["address"].as_str().unwrap().to_owned()
}

#[test]
fn a_home_is_looked_at_before_its_first_start() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start(2);
    cluster.status(2);
    let home = cluster.home(1).to_owned();
    let found = doctor(&home, &[]);
    found.says("home", &["ok keys and state are valid"]);
    found.says("ports", &["ok [node] listen", "ok [ops] listen"]);
    found.says("members", &["warning cosigner 3 at", "ok cosigner 2 at"]);
    assert_eq!(found.findings["clock"].len(), 1, "the clock of member 2 is right");
    found.says("core_dumps", &["ok excluded from core dumps"]);
    found.says("witness", &["ok in memory"]);
    assert!(found.findings.contains_key("disk_writes") && found.findings.contains_key("swap"));
    assert!(!cluster.log(2).contains("refused an incoming connection"), "{}", cluster.log(2));

    if let Some(ahead) = a_minute_ahead() {
        let found = doctor_by(ahead, &home, &[]);
        let clocks = &found.findings["clock"];
        let said = clocks.iter().find(|text| text.contains("the clock of cosigner 2 is at least"));
        assert!(said.is_some_and(|text| text.ends_with(" s behind the local clock")), "{clocks:?}");
    }

    // Each of the two at the other's address.
    let [second, third] = [2, 3].map(|id| address(&cluster, id));
    let swapped = format!("[node]\naddresses = {{ 2 = \"{third}\", 3 = \"{second}\" }}\n");
    edit(&home, "[node]\n", &swapped);
    let taken = TcpListener::bind(cluster.ops(1)).unwrap();
    let found = doctor(&home, &[]);
    found.says("members", &["problem presents the certificate sha256:", "warning cosigner 2 at"]);
    found.says("ports", &["problem cannot be used: Address already in use", "ok [node] listen"]);
    assert_eq!(found.code, 1);
    // The home is as free as before.
    drop(taken);
    cluster.start(1);
    cluster.status(1);
}

#[test]
fn a_running_node_is_asked_and_goes_on() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    let home = cluster.home(1).to_owned();
    let found = doctor(&home, &[]);
    found.says("home", &["ok are valid for the next start"]);
    found.says("version", &["ok the running cosigner and this binary are both version"]);
    found.says("members", &["ok cosigner 2 at", "ok cosigner 3 at"]);
    assert!(!found.findings.contains_key("ports"), "the node has them");
    cluster.assert_running();

    cluster.kill(3);
    cluster.wait_leader();
    let found = doctor(&home, &[]);
    found.says("members", &["problem cosigner 3 at", "ok cosigner 2 at"]);
    assert_eq!(found.code, 1);
    let unknown = cluster.ops(3).to_string();
    doctor(&home, &["--ops-listen", &unknown])
        .says("status", &["problem its status is unavailable"]);

    edit(&home, "[node]\n", "[node]\nlisten_on = 1\n");
    let address = cluster.ops(1).to_string();
    let found = doctor(&home, &["--ops-listen", &address]);
    found.says("home", &["problem listen_on"]);
    found.says("members", &["problem cosigner 3 at", "ok cosigner 2 at"]);
}

/// The address is for documentation: no machine has it.
#[test]
fn a_whole_key_is_asked_whether_it_can_be_used() {
    let cluster = Cluster::new(Shape::file(1));
    let home = cluster.home(1);
    let found = doctor(home, &[]);
    found.says("key", &["ok can be used"]);
    found.says("ports", &["ok [ops] listen"]);
    fs::remove_file(cluster.directory().join("priv_validator_key.json")).unwrap();
    edit(home, &cluster.ops(1).to_string(), "203.0.113.1:2223");
    let found = doctor(home, &[]);
    found.says("key", &["problem cannot be used"]);
    found.says("ports", &["warning is not an address of this machine"]);
}

#[test]
fn the_exit_code_is_that_of_a_start_that_would_be_refused() {
    let cluster = Cluster::split(2, 3);
    let home = cluster.home(1);
    disk::damage(&disk::watermark_file(home), &[0, 4096]);
    let found = doctor(home, &[]);
    found.says("home", &["warning the watermark is damaged", "ok keys and state are valid"]);
    let settings = home.join("cosigner.toml");
    fs::set_permissions(&settings, fs::Permissions::from_mode(0o644)).unwrap();
    let found = doctor(home, &[]);
    found.says("home", &["problem chmod 0600"]);
    assert_eq!(found.code, 3);
    fs::set_permissions(&settings, fs::Permissions::from_mode(0o600)).unwrap();
    edit(home, "[node]\n", "[node]\nlisten_on = 1\n");
    let found = doctor(home, &[]);
    found.says("home", &["problem listen_on"]);
    assert_eq!(found.code, 2);

    let done =
        command().args(["doctor", "--rpc", "ftp://user:s3cret@127.0.0.1:1"]).output().unwrap();
    assert_eq!(done.status.code(), Some(2));
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(said.contains("Use http://host:port") && !said.contains("s3cret"), "{said}");
}

#[test]
fn people_read_what_to_do_below_each_problem() {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("timedatectl");
    fs::write(&program, "#!/bin/sh\necho no\n").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();
    let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());
    let missing = directory.path().join("home");
    let done =
        command().args(["doctor", "--home"]).arg(missing).env("PATH", path).output().unwrap();
    let text = String::from_utf8(done.stdout).unwrap();
    assert!(text.starts_with("problem  "), "{text}");
    let clock = "\nwarning  the clock is not synchronized\n         run `timedatectl set-ntp true`";
    assert!(text.contains(clock), "{text}");
    assert_eq!(String::from_utf8_lossy(&done.stderr), "cosigner: 1 problem was found\n");
}
