//! `start --supervise` and `restore -`, used as through `kubectl exec`.

use std::fs::{self, File};
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use support::cluster::{Cluster, ClusterSpec, command, edit};
use support::mock_node::{Kind, MockNode, NodeRequest};
use support::process::Process;
use support::refusal::assert_refused;
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};
use support::{cli, disk, ports, secret};

/// A command with the environment of cosigner 1's pod.
fn in_pod(cluster: &Cluster, args: &str) -> Command {
    let mut command = command();
    command.args(args.split(' ')).env("COSIGNER_HOME", cluster.home(1));
    command.env("COSIGNER_SUPERVISE", "true").env("RUNTIME_DIRECTORY", cluster.boot_record_dir(1));
    command.env("COSIGNER_OPS_LISTEN", cluster.ops(1).to_string());
    command
}

#[track_caller]
fn exec(cluster: &Cluster, args: &str, input: &[u8], (code, expected): (i32, &str)) {
    let path = cluster.directory().join("input");
    fs::write(&path, input).unwrap();
    let output = in_pod(cluster, args).stdin(File::open(path).unwrap()).output().unwrap();

    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{args}: {text}");
    assert!(text.contains(expected), "{args}: {text}");
}

fn start_pod(cluster: &mut Cluster) {
    cluster.start_by(1, in_pod(cluster, "start"));
}

fn standalone() -> (Cluster, MockNode) {
    let mut node = MockNode::listen();
    let cluster = Cluster::new(ClusterSpec::file(1).shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    (cluster, node)
}

/// Waits until the pod is alive but not ready, and returns the reason.
fn wait_stopped(cluster: &Cluster) -> String {
    let stopped = || cluster.get(1, "/readyz").filter(|answer| answer.body.starts_with("stopped:"));
    let answer = wait::some(TIMEOUT, || format!("a stop: {}", cluster.log(1)), stopped);
    assert_eq!((answer.status, cluster.get(1, "/livez").unwrap().status), (503, 200));
    answer.body
}

fn send(signal: Signal, pid: u32) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).unwrap();
}

#[test]
fn drained_cosigner_accepts_state_commands_until_it_is_started() {
    let (mut cluster, mut node) = standalone();
    start_pod(&mut cluster);
    signs(&mut node, 1);
    exec(&cluster, "start", b"", (0, "already running"));

    exec(&cluster, "drain --force", b"", (0, "stopped"));
    assert!(wait_stopped(&cluster).contains("drained"));
    exec(&cluster, "status", b"", (1, "cosigner: stopped: "));
    exec(&cluster, "start --home /nonexistent", b"", (2, "another home"));
    exec(&cluster, "state raise --height 10", b"", (0, ""));
    exec(&cluster, "start", b"", (0, "started"));
    assert_refused(&cluster, &mut node, &NodeRequest::new(Kind::Precommit, 9, [1; 32]));

    exec(&cluster, "drain --force", b"", (0, "stopped"));
    exec(&cluster, "start", b"", (0, "started"));
    signs(&mut node, 11);
}

#[test]
fn signals_reach_the_cosigner_and_its_crash_ends_the_supervisor() {
    let (mut cluster, mut node) = standalone();
    start_pod(&mut cluster);
    signs(&mut node, 1);
    let supervisor = cluster.pid(1);
    let child = fs::read_to_string(format!("/proc/{supervisor}/task/{supervisor}/children"));
    send(Signal::KILL, child.unwrap().trim().parse().unwrap());
    assert_eq!(cluster.wait_ended(1).code(), Some(1));

    start_pod(&mut cluster);
    signs(&mut node, 2);
    cluster.add_validator("unix:///nonexistent/node.sock");
    send(Signal::HUP, cluster.pid(1));
    wait::until(TIMEOUT, || cluster.log(1), || cluster.log(1).contains("reload: applied"));
    signs(&mut node, 3);

    cluster.terminate(1);
    assert!(cluster.log(1).contains("SIGTERM: stopping"));
}

#[test]
fn failed_starts_keep_their_exit_codes_and_sigterm_ends_the_wait() {
    let (mut cluster, _node) = standalone();
    let without_directory = in_pod(&cluster, "start").env_remove("RUNTIME_DIRECTORY").output();
    assert_eq!(without_directory.unwrap().status.code(), Some(2));

    fs::remove_dir_all(cluster.home(1).join("state")).unwrap();
    start_pod(&mut cluster);
    assert!(wait_stopped(&cluster).contains("state rejoin"));
    exec(&cluster, "start", b"", (3, "state rejoin"));

    edit(&cluster, 1, |text| format!("private_word = 1\n{text}"));
    exec(&cluster, "start", b"", (2, "private_word"));
    assert!(!wait_stopped(&cluster).contains("private_word"));
    cluster.terminate(1);
}

#[test]
fn empty_volume_is_restored_from_standard_input_and_waits_for_a_start() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    let [passphrase, file] = ["passphrase", "backup"].map(|name| cluster.directory().join(name));
    secret::write(&passphrase, "correct horse battery");
    let [passphrase, file] = [&passphrase, &file].map(|path| path.to_str().unwrap());
    cli::run_ok(cluster.home(1), &["backup", "--passphrase-file", passphrase, "--out", file], "");
    let backup = fs::read(file).unwrap();

    cluster.kill(1);
    cluster.reboot(1);
    fs::remove_dir_all(cluster.home(1)).unwrap();
    start_pod(&mut cluster);
    assert!(wait_stopped(&cluster).contains("cosigner restore"));

    let after = |lines: &str| [lines.as_bytes(), &backup].concat();
    let complete = after("restore\ncorrect horse battery\n");
    for (input, code) in [
        (Vec::new(), 3),
        (after("yes\ncorrect horse battery\n"), 3),
        (after("restore\n"), 2),
        (after("restore\nwrong\n"), 2),
        (complete[..complete.len() - 1].to_vec(), 2),
    ] {
        exec(&cluster, "restore -", &input, (code, "Nothing was written"));
        assert!(!cluster.home(1).exists());
    }

    let with_file = format!("restore - --passphrase-file {passphrase}");
    exec(&cluster, &with_file, &after("restore\n"), (0, "is restored"));
    exec(&cluster, "restore -", &complete, (3, ""));
    fs::remove_dir_all(cluster.home(1)).unwrap();
    exec(&cluster, "restore -", &complete, (0, "peers: cosigner start"));

    // This takes the lock of the home directory, and binds the peer port.
    exec(&cluster, "config check", b"", (0, "ready to start"));
    exec(&cluster, "start", b"", (0, "started"));
    cluster.wait_all_ready();
    cluster.kill(3);
    signs(&mut node, 2);
}

#[test]
fn superseded_cosigner_stays_stopped() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    cluster.terminate(1);
    start_pod(&mut cluster);
    cluster.wait_all_ready();
    exec(&cluster, "drain --force", b"", (0, "stopped"));
    wait_stopped(&cluster);
    let home = cluster.directory().join("copy");
    disk::copy(cluster.home(1), &home);
    exec(&cluster, "start", b"", (0, "started"));
    cluster.wait_all_ready();

    // The copy runs as on another machine, with its own ports and boot record.
    let memory = cluster.other_boot_record_dir();
    let file = home.join("cosigner.toml");
    let mut settings: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
    settings["node"]["listen"] = format!("127.0.0.1:{}", ports::free()).into();
    settings["node"]["witness_dir"] = memory.to_str().unwrap().into();
    fs::write(file, settings.to_string()).unwrap();
    fs::remove_file(home.join("state/witness_dir")).unwrap();
    let mut start = cluster.start_command(1, &home);
    start.env("XDG_RUNTIME_DIR", memory).env("COSIGNER_OPS_LISTEN", "");
    let mut copy = Process::start(start, &cluster.directory().join("copy.log"));

    assert!(wait_stopped(&cluster).contains("a copy of this home"));
    send(Signal::HUP, cluster.pid(1));
    signs(&mut node, 2);
    wait_stopped(&cluster);
    assert!(copy.ended().is_none());
}
