//! `drain`: stops the running cosigner gracefully.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use cosigner_daemon::control::{ControlCall, Drain, DrainProgress};
use cosigner_engine::call::CallError;
use cosigner_home::Home;
use cosigner_home::directory::HomeError;

use crate::cli::common::running::request_failure;
use crate::cli::{Failure, Outcome};

/// How long the cosigner may take to transfer leadership.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(25);
/// How long the cosigner may take to finish the requests in progress.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a home directory can be unlocked during a reload, or before a restart after a crash.
const RESTART_GAP: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Stop the running cosigner gracefully, without delaying a vote
///
/// Run this before an upgrade or a reboot, as the user that runs the cosigner. The cosigner
/// transfers leadership, finishes the requests in progress, and disconnects from its nodes, which
/// switch to another cosigner. It exits with code 0, and systemd does not restart it. With
/// `start --supervise`, it stays stopped until you run `cosigner start`.
///
/// If the other cosigners cannot sign without it, or none has a path to a chain's node that is
/// known to work, the command fails and the cosigner keeps running. `systemctl stop` performs the
/// same shutdown without that check. If the cosigner is already stopped, the command succeeds.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner drain --home /var/lib/cosigner
  cosigner drain --force                      stop even if signing stops too")]
pub(in crate::cli) struct Args {
    /// Stop the cosigner even if the others cannot sign without it
    #[arg(long)]
    force: bool,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let failure = |error| match error {
        CallError::Failed(reason) => refused(&reason),
        CallError::Unsupported => Failure::failed(
            "the running cosigner is an older release that cannot be drained. Stop it with \
             `systemctl stop cosigner` or SIGTERM",
        ),
        CallError::NoAnswer(ErrorKind::UnexpectedEof, _) => ended_early(),
        error => request_failure(home, error, "Check its log"),
    };
    let Some((mut call, first)) = send(home, &Drain { force: args.force }).map_err(failure)? else {
        return Outcome::Unchanged.report("already stopped\n");
    };

    // The process reports that it is drained, and closes the connection just before it exits.
    let (mut reply, mut is_drained) = (Ok(first), false);
    loop {
        match reply {
            Ok(DrainProgress::Draining { leader, validators }) => {
                crate::cli::print(&draining_message(leader, validators))?;
            }
            Ok(DrainProgress::Drained) => is_drained = true,
            Err(CallError::NoAnswer(ErrorKind::UnexpectedEof, _)) if is_drained => break,
            // `WouldBlock` means that the read has timed out.
            Err(CallError::NoAnswer(ErrorKind::WouldBlock, _)) => return Err(still_running()),
            Err(error) => return Err(failure(error)),
        }
        reply = call.next(FINISH_TIMEOUT);
    }

    // `systemctl start` does nothing while the process is still running. If the process cannot be
    // watched, the closed connection is the last sign of it.
    if matches!(call.wait_for_exit(FINISH_TIMEOUT), Ok(false)) {
        return Err(still_running());
    }
    Outcome::Changed.report("stopped\n")
}

/// Sends the request and waits for its first reply. Returns `None` if the cosigner has stopped, which
/// only the lock of its home directory can show: a running one may have no socket.
fn send(
    home: &Home,
    drain: &Drain,
) -> Result<Option<(ControlCall<Drain>, DrainProgress)>, CallError> {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};

    let started_at = Instant::now();
    let mut locked_at = started_at;
    loop {
        let sent = ControlCall::send(home, drain)
            .and_then(|mut call| call.next(PREPARE_TIMEOUT).map(|first| Some((call, first))));
        let Err(CallError::NoAnswer(kind, _)) = sent else { return sent };
        let is_closed = [NotFound, ConnectionRefused, ConnectionReset, BrokenPipe, UnexpectedEof];
        if !is_closed.contains(&kind) || !home.cosigner_toml().exists() {
            return sent;
        }

        match home.lock().map(drop) {
            Ok(()) if locked_at.elapsed() > RESTART_GAP => return Ok(None),
            Ok(()) => {}
            Err(HomeError::InUse { .. }) if started_at.elapsed() < 2 * RESTART_GAP => {
                locked_at = Instant::now();
            }
            Err(_) => return sent,
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn draining_message(leader: Option<u16>, validators: usize) -> String {
    let leader =
        leader.map_or_else(String::new, |leader| format!("cosigner {leader} is the leader\n"));
    let validators = match validators {
        0 => String::new(),
        1 => " and disconnecting from its node".to_owned(),
        _ => format!(" and disconnecting from its {validators} nodes"),
    };
    format!("{leader}finishing requests in progress{validators}\n")
}

fn refused(reason: &str) -> Failure {
    Failure::failed(format!(
        "the cosigner was not stopped: {reason}. To stop it anyway, run `cosigner drain --force`"
    ))
}

fn still_running() -> Failure {
    Failure::failed(format!(
        "the cosigner did not exit within {} s. Check its log to see what it is waiting for",
        FINISH_TIMEOUT.as_secs()
    ))
}

fn ended_early() -> Failure {
    Failure::failed("the cosigner exited before finishing the requests in progress. Check its log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_message_names_the_leader_and_counts_the_nodes() {
        assert_eq!(draining_message(None, 0), "finishing requests in progress\n");
        let text = draining_message(Some(2), 1);
        assert_eq!(
            text,
            "cosigner 2 is the leader\nfinishing requests in progress and disconnecting from its \
             node\n"
        );
        assert!(draining_message(Some(2), 3).ends_with("disconnecting from its 3 nodes\n"));
    }
}
