//! Runs `cosigner` commands on a home.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use super::cluster::{Cluster, binary, command, command_of};
use super::wait::{self, TIMEOUT};

fn output(home: &Path, args: &[&str], input: &str) -> Output {
    let mut command = command();
    command.args(args).arg("--home").arg(home);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // A command that reads nothing may have exited already.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap()
}

/// A command that runs on its own terminal. It needs the program `script`.
pub fn terminal_command(home: &Path, args: &str) -> Command {
    let line = format!("{} {args} --home {}", binary().display(), home.display());
    let mut script = command_of("script".as_ref());
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    script
}

/// Runs a command with `input` on its standard input. Returns its exit code and all of its output.
pub fn run(home: &Path, args: &[&str], input: &str) -> (i32, String) {
    let output = output(home, args, input);
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Returns all output of a command on a cosigner's home, whatever its exit code.
pub fn output_of(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let output = output(cluster.home(id), args, "");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Runs a command that must succeed, with `word` typed at its prompt. Returns all of its output.
#[track_caller]
pub fn run_ok(home: &Path, args: &[&str], word: &str) -> String {
    let output = output(home, args, &format!("{word}\n"));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{args:?}: {text}");
    text
}

/// Transfers leadership until `to` leads. Raft may elect a different member than requested.
pub fn transfer_leadership(cluster: &Cluster, to: usize) {
    let leads = || {
        let leader = cluster.wait_leader();
        if leader != to {
            let transfer = ["leader", "transfer", "--to", &to.to_string()];
            let (code, text) = run(cluster.home(leader), &transfer, "");
            assert!(matches!(code, 0 | 1), "{text}");
        }
        leader == to
    };
    wait::until(TIMEOUT, || format!("member {to} to lead"), leads);
}
