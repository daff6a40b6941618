//! `cosigner doctor` with real homes and cosigners: its findings and its exit codes.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use serde_json::Value;

use support::cluster::{Cluster, ClusterSpec, command};
use support::disk;
use support::rpc::{Chain, serve, set_rpc};

/// The findings of `doctor` by check, each as `level text`, and its exit code.
struct DoctorReport {
    findings: BTreeMap<String, Vec<String>>,
    code: i32,
}

fn doctor(home: &Path, extra_args: &[&str]) -> DoctorReport {
    doctor_with(command(), home, extra_args)
}

/// Runs `doctor --json` through the given command, and checks that the report is consistent.
fn doctor_with(mut doctor: Command, home: &Path, extra_args: &[&str]) -> DoctorReport {
    doctor.args(["doctor", "--json", "--home"]).arg(home).args(extra_args);
    let output = doctor.output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)));

    let mut findings: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut levels = Vec::new();
    for finding in report["findings"].as_array().unwrap() {
        let [level, check, text] =
            ["level", "check", "text"].map(|name| finding[name].as_str().unwrap().to_owned());
        assert_eq!(level == "ok", finding["remedy"].is_null(), "{finding}");
        findings.entry(check).or_default().push(format!("{level} {text}"));
        levels.push(["problem", "warning", "ok"].iter().position(|known| *known == level).unwrap());
    }

    assert!(levels.is_sorted(), "the worst comes first: {levels:?}");
    let problems = levels.iter().filter(|level| **level == 0).count();
    assert_eq!(report["problems"], problems);
    let code = output.status.code().unwrap();
    assert_eq!(code == 0, problems == 0, "{findings:?}");
    assert!(!home.join("state/doctor-test").exists());

    DoctorReport { findings, code }
}

impl DoctorReport {
    /// Asserts that the findings of `check` match `expected`, in order. Each entry is a level
    /// followed by part of the text.
    #[track_caller]
    fn assert_findings(&self, check: &str, expected: &[&str]) {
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

/// A command whose clock is one minute ahead.
fn command_with_clock_ahead() -> Command {
    let architecture = std::env::consts::ARCH;
    let library = format!("/usr/lib/{architecture}-linux-gnu/faketime/libfaketimeMT.so.1");
    assert!(Path::new(&library).exists(), "libfaketime is not installed");

    let mut command = command();
    command.env("LD_PRELOAD", library).env("FAKETIME", "+60s");
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("DONT_FAKE_MONOTONIC", "1");
    command
}

#[test]
#[ignore = "needs libfaketime; step: monitoring"]
fn doctor_reports_a_clock_that_differs_from_a_peers() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start(2);
    cluster.status(2);

    let report = doctor_with(command_with_clock_ahead(), cluster.home(1), &[]);
    let clocks = &report.findings["clock"];
    let finding = clocks.iter().find(|text| text.contains("the clock of cosigner 2 is at least"));
    assert!(finding.is_some_and(|text| text.ends_with(" s behind the local clock")), "{clocks:?}");
}

/// A cosigner's peer address, according to the member list.
fn address(cluster: &Cluster, id: usize) -> String {
    let list = fs::read_to_string(cluster.home(id).join("cluster.toml")).unwrap();
    let list: toml::Table = list.parse().unwrap();
    list["member"][id - 1]["address"].as_str().unwrap().to_owned()
}

/// `doctor` checks a home, its ports and its peers before the first start.
#[test]
fn doctor_checks_home_ports_and_peers_before_the_first_start() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start(2);
    cluster.status(2);
    let home = cluster.home(1).to_owned();

    let report = doctor(&home, &[]);
    report.assert_findings("home", &["ok keys and state are valid"]);
    report.assert_findings("ports", &["ok [node] listen", "ok [ops] listen"]);
    report.assert_findings("members", &["warning cosigner 3 at", "ok cosigner 2 at"]);
    assert_eq!(report.findings["clock"].len(), 1, "the clock of member 2 is right");
    report.assert_findings("core_dumps", &["ok excluded from core dumps"]);
    report.assert_findings("witness", &["ok in memory"]);
    assert!(report.findings.contains_key("disk_writes") && report.findings.contains_key("swap"));
    assert!(!cluster.log(2).contains("refused an incoming connection"), "{}", cluster.log(2));

    // Swap the addresses of the two peers.
    let [second, third] = [2, 3].map(|id| address(&cluster, id));
    let swapped = format!("[node]\naddresses = {{ 2 = \"{third}\", 3 = \"{second}\" }}\n");
    edit(&home, "[node]\n", &swapped);
    let taken = TcpListener::bind(cluster.ops(1)).unwrap();
    let report = doctor(&home, &[]);
    report.assert_findings(
        "members",
        &["problem presents the certificate sha256:", "warning cosigner 2 at"],
    );
    report.assert_findings("ports", &["problem Address already in use", "ok [node] listen"]);
    assert_eq!(report.code, 1);

    // `doctor` has left the home usable.
    drop(taken);
    cluster.start(1);
    cluster.status(1);
}

/// `doctor` queries a running cosigner without disturbing it.
#[test]
fn doctor_queries_a_running_cosigner_without_disturbing_it() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    let home = cluster.home(1).to_owned();

    let report = doctor(&home, &[]);
    report.assert_findings("home", &["ok are valid for the next start"]);
    report
        .assert_findings("version", &["ok the running cosigner and this binary are both version"]);
    report.assert_findings("members", &["ok cosigner 2 at", "ok cosigner 3 at"]);
    assert!(!report.findings.contains_key("ports"), "the node has them");
    cluster.assert_running();

    cluster.kill(3);
    cluster.wait_leader();
    let report = doctor(&home, &[]);
    report.assert_findings("members", &["problem cosigner 3 at", "ok cosigner 2 at"]);
    assert_eq!(report.code, 1);

    let unknown = cluster.ops(3).to_string();
    doctor(&home, &["--ops-listen", &unknown])
        .assert_findings("status", &["problem its status is unavailable"]);

    edit(&home, "[node]\n", "[node]\nlisten_on = 1\n");
    let address = cluster.ops(1).to_string();
    let report = doctor(&home, &["--ops-listen", &address]);
    report.assert_findings("home", &["problem listen_on"]);
    report.assert_findings("members", &["problem cosigner 3 at", "ok cosigner 2 at"]);
}

/// `doctor` checks that a whole key is usable, and that the listen address is local. 203.0.113.1 is
/// reserved for documentation, so no machine has it.
#[test]
fn doctor_checks_the_whole_key_and_the_listen_address() {
    let cluster = Cluster::new(ClusterSpec::file(1));
    let home = cluster.home(1);

    let report = doctor(home, &[]);
    report.assert_findings("key", &["ok can be used"]);
    report.assert_findings("ports", &["ok [ops] listen"]);

    fs::remove_file(cluster.directory().join("priv_validator_key.json")).unwrap();
    edit(home, &cluster.ops(1).to_string(), "203.0.113.1:2223");
    let report = doctor(home, &[]);
    report.assert_findings("key", &["problem cannot be used"]);
    report.assert_findings("ports", &["warning is not an address of this machine"]);
}

#[test]
fn doctor_looks_for_a_staged_key_in_the_validator_set() {
    for spec in [ClusterSpec::new(2, 3), ClusterSpec::file(1)] {
        let mut cluster = Cluster::new(spec.state_later());
        let chain = Arc::new(Mutex::new(Chain { letters: "ccc".to_owned(), ..Chain::default() }));
        set_rpc(&cluster, 1, &serve(&chain, hex::encode_upper(cluster.public_key().address())));
        doctor(cluster.home(1), &[]).assert_findings("standing", &["ok is in the validator set"]);

        "---".clone_into(&mut chain.lock().unwrap().letters);
        let absent = ["warning is not in the validator set"];
        doctor(cluster.home(1), &[]).assert_findings("standing", &absent);

        cluster.start(1);
        cluster.status(1);
        let findings = doctor(cluster.home(1), &[]).findings;
        let reports = findings.values().flatten().filter(|text| text.contains("validator set"));
        assert_eq!(reports.count(), 1, "{findings:#?}");
    }
}

#[test]
fn checks_refuse_a_copy_of_a_running_cosigner() {
    let mut cluster = Cluster::split(2, 3);
    let copy = cluster.directory().join("copy");
    disk::copy(cluster.home(1), &copy);
    cluster.start(1);
    cluster.status(1);

    doctor(&copy, &[]).assert_findings("home", &["problem already running on this machine"]);
    assert_eq!(support::cli::run(&copy, &["config", "check"], "").0, 3);
}

#[test]
fn doctor_exits_with_the_code_of_a_refused_start() {
    let cluster = Cluster::split(2, 3);
    let home = cluster.home(1);
    // Damage both copies of the record in the watermark file.
    disk::damage(&disk::watermark_file(home), &[0, 4096]);
    let report = doctor(home, &[]);
    report.assert_findings(
        "home",
        &["warning the watermark is damaged", "ok keys and state are valid"],
    );

    let settings = home.join("cosigner.toml");
    fs::set_permissions(&settings, fs::Permissions::from_mode(0o644)).unwrap();
    let report = doctor(home, &[]);
    report.assert_findings("home", &["problem chmod 0600"]);
    assert_eq!(report.code, 3);

    fs::set_permissions(&settings, fs::Permissions::from_mode(0o600)).unwrap();
    edit(home, "[node]\n", "[node]\nlisten_on = 1\n");
    let report = doctor(home, &[]);
    report.assert_findings("home", &["problem listen_on"]);
    assert_eq!(report.code, 2);

    let output =
        command().args(["doctor", "--rpc", "ftp://user:s3cret@127.0.0.1:1"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("Use http://host:port") && !stderr.contains("s3cret"), "{stderr}");
}

/// The text output shows a remedy below each finding that needs one.
#[test]
fn doctor_prints_the_remedy_below_a_finding() {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("timedatectl");
    fs::write(&program, "#!/bin/sh\necho no\n").unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();
    let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());

    let missing = directory.path().join("home");
    let output =
        command().args(["doctor", "--home"]).arg(missing).env("PATH", path).output().unwrap();

    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.starts_with("problem  "), "{text}");
    let clock = "\nwarning  the clock is not synchronized\n         run `timedatectl set-ntp true`";
    assert!(text.contains(clock), "{text}");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "cosigner: 1 problem was found\n");
}
