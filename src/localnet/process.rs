//! The processes of a localnet: run, awaited, and asked why they ended.

use std::fmt::Display;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// Between two looks at something that is awaited.
pub(super) const LOOK: Duration = Duration::from_millis(50);

pub(super) fn failed(what: impl Display) -> impl FnOnce(io::Error) -> io::Error {
    move |why| io::Error::new(why.kind(), format!("{what}: {why}"))
}

/// A directory that goes away with its value.
pub(super) fn temporary(parent: &Path) -> io::Result<TempDir> {
    let made = tempfile::Builder::new().prefix("cosigner-localnet.").tempdir_in(parent);
    made.map_err(failed("cannot create a temporary directory"))
}

pub(super) fn complete(command: &mut Command, what: &str) -> io::Result<()> {
    let done = command.output().map_err(failed(format!("cannot run {what}")))?;
    if done.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&done.stderr);
    Err(io::Error::other(format!("{what} failed\n{said}")))
}

/// Starts a process that goes on, and writes what it says to the end of a file.
pub(super) fn start(command: &mut Command, log: &Path) -> io::Result<Child> {
    let log = OpenOptions::new().create(true).append(true).open(log)?;
    // In a group of its own: Ctrl-C is for this process alone, which then ends the others.
    command.stdin(Stdio::null()).process_group(0);
    command.stdout(log.try_clone()?).stderr(log).spawn()
}

/// Looks until something is there. The error says what went wrong: what `look` found, or `late`.
pub(super) async fn wait_for<T>(
    most: Duration,
    late: &str,
    mut look: impl FnMut() -> Option<Result<T, String>>,
) -> Result<T, String> {
    let begun = Instant::now();
    loop {
        match look() {
            Some(found) => return found,
            None if begun.elapsed() > most => {
                return Err(format!("{late} within {} s", most.as_secs()));
            }
            None => tokio::time::sleep(LOOK).await,
        }
    }
}

pub(super) fn ended(process: Option<&mut Child>, whose: &str) -> Option<String> {
    let status = process?.try_wait().ok()??;
    Some(format!("{whose} exited unexpectedly: {status}"))
}

/// The end of a log.
pub(super) fn last_lines(path: &Path, most: usize) -> Vec<String> {
    let text = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines.iter().skip(lines.len().saturating_sub(most)).map(|&line| line.to_owned()).collect()
}
