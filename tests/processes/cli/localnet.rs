//! `cosigner localnet`, which needs nothing but the binary.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use support::cluster::command;
use support::wait;
use support::wait::TIMEOUT;

/// A `localnet` command whose working, home and temporary directory is `temporary`.
fn localnet(arguments: &[&str], temporary: &TempDir) -> Command {
    let mut localnet = command();
    localnet.arg("localnet").args(arguments).current_dir(temporary.path());
    localnet.env("TMPDIR", temporary.path()).env("HOME", temporary.path());
    localnet
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// Processes whose command line names this directory.
fn processes_of(directory: &Path) -> Vec<String> {
    let needle = directory.to_str().unwrap();
    let lines = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let line = fs::read(entry.ok()?.path().join("cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        line.contains(needle).then_some(line)
    });
    lines.collect()
}

fn assert_nothing_is_left(temporary: &TempDir) {
    let left: Vec<_> =
        fs::read_dir(temporary).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(left.is_empty(), "{left:?}");
    assert_eq!(processes_of(temporary.path()), Vec::<String>::new());
}

#[test]
fn localnet_makes_blocks_through_a_leader_kill_and_cleans_up() {
    let temporary = tempfile::tempdir().unwrap();
    let arguments = ["--blocks", "12", "--interval", "50", "--kill-leader"];
    let result = localnet(&arguments, &temporary).output().unwrap();
    let output = text(&result);
    assert!(result.status.success(), "{output}");

    let heights = output.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok());
    assert_eq!(heights.collect::<Vec<u64>>(), (1..=12).collect::<Vec<_>>(), "{output}");
    for part in [
        "killed the leader, cosigner",
        "(kill -9)",
        "restarted cosigner",
        "blocks=12 failovers=1",
        "not a benchmark",
    ] {
        assert!(output.contains(part), "{part}: {output}");
    }

    // The line of a block shows its latency and the two cosigners that signed it.
    let first = output.lines().find(|line| line.trim_start().starts_with("1 ")).unwrap();
    assert!(first.contains(" ms") && first.split_whitespace().count() >= 6, "{first}");
    assert_nothing_is_left(&temporary);
}

/// SIGINT and SIGTERM stop `localnet` cleanly, and its cosigners exit even after SIGKILL.
#[test]
fn localnet_cosigners_exit_on_sigint_sigterm_and_sigkill() {
    for signal in [Signal::INT, Signal::TERM, Signal::KILL] {
        let temporary = tempfile::tempdir().unwrap();
        let mut start = localnet(&["--interval", "100"], &temporary);
        let mut running = start.process_group(0).stdout(Stdio::null()).spawn().unwrap();
        let members = || processes_of(temporary.path()).len();
        wait::until(TIMEOUT, || "three cosigners".into(), || members() == 3);

        kill_process(Pid::from_child(&running), signal).unwrap();
        let status = running.wait().unwrap();
        wait::until(TIMEOUT, || "the cosigners to end".into(), || members() == 0);
        if signal != Signal::KILL {
            assert!(status.success(), "{signal:?}: {status}");
            assert_nothing_is_left(&temporary);
        }
    }
}

/// `localnet` exits and cleans up when its standard output is closed.
#[test]
fn localnet_exits_and_cleans_up_when_stdout_closes() {
    let temporary = tempfile::tempdir().unwrap();
    let mut start = localnet(&["--interval", "20"], &temporary);
    let mut running = start.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    drop(running.stdout.take());
    wait::some(TIMEOUT, || "localnet to exit".into(), || running.try_wait().unwrap());
    assert_nothing_is_left(&temporary);
}
