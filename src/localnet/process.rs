//! Helpers to run and monitor the demo's child processes.

use std::fmt::Display;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns a `map_err` adapter that prefixes an I/O error with `context`.
pub(super) fn with_context(context: impl Display) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{context}: {error}"))
}

/// Creates a directory that is removed on drop.
pub(super) fn temp_dir_in(parent: &Path) -> io::Result<TempDir> {
    let created = tempfile::Builder::new().prefix("cosigner-localnet.").tempdir_in(parent);
    created.map_err(with_context("cannot create a temporary directory"))
}

/// Runs a command to completion. If it fails, the error includes its stderr.
pub(super) fn run_to_completion(command: &mut Command, name: &str) -> io::Result<()> {
    let output = command.output().map_err(with_context(format!("cannot run {name}")))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{name} failed\n{stderr}")))
}

/// Starts a long-running process, and appends its output to `log`.
pub(super) fn spawn_logged(command: &mut Command, log: &Path) -> io::Result<Child> {
    let log = OpenOptions::new().create(true).append(true).open(log)?;
    // Use a separate process group, so that Ctrl-C reaches only this process, which then stops its
    // children.
    command.stdin(Stdio::null()).process_group(0);
    command.stdout(log.try_clone()?).stderr(log).spawn()
}

/// Calls `poll` until it returns a result. On timeout, the error starts with `timeout_message`.
pub(super) async fn wait_for<T>(
    timeout: Duration,
    timeout_message: &str,
    mut poll: impl FnMut() -> Option<Result<T, String>>,
) -> Result<T, String> {
    let started_at = Instant::now();
    loop {
        match poll() {
            Some(result) => return result,
            None if started_at.elapsed() > timeout => {
                return Err(format!("{timeout_message} within {} s", timeout.as_secs()));
            }
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Describes the exit of a process that should still be running, if it has exited.
pub(super) fn describe_exit(process: Option<&mut Child>, name: &str) -> Option<String> {
    let status = process?.try_wait().ok()??;
    Some(format!("{name} exited unexpectedly: {status}"))
}

/// The last lines of a log file. An unreadable file has none.
pub(super) fn last_lines(path: &Path, max_lines: usize) -> Vec<String> {
    let text = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines.iter().skip(lines.len().saturating_sub(max_lines)).map(|&line| line.to_owned()).collect()
}
