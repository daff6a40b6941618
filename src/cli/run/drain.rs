//! `drain`: stops the running cosigner gracefully.

use std::time::Duration;

use crate::cli::Failure;
use crate::cli::common::running::no_reply;
use crate::home::Home;
use crate::node::{ControlCall, ControlReply, ControlRequest};

/// How long the cosigner may take to transfer leadership.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the cosigner may take to finish the requests in progress.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);

/// Stop the running cosigner gracefully, without delaying a vote
///
/// Run this before an upgrade or a reboot, as the user that runs the cosigner. The cosigner
/// transfers leadership, finishes the requests in progress, and disconnects from its nodes, which
/// switch to another cosigner. It exits with code 0, and systemd does not restart it.
///
/// If the other cosigners cannot sign without it, the command fails and the cosigner keeps running.
/// `systemctl stop` performs the same shutdown without that check.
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

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let request = ControlRequest::Drain { force: args.force };
    let no_reply = |error| no_reply(home, &error, "Check its log");
    let mut call = ControlCall::send(home, &request).map_err(no_reply)?;

    match call.next(PREPARE_TIMEOUT).map_err(no_reply)? {
        Some(ControlReply::Draining { leader, validators }) => {
            crate::cli::print(&draining_message(leader, validators))?;
        }
        Some(ControlReply::Failed { why: reason }) => return Err(refused(&reason)),
        // An older release does not know the request.
        Some(_) => {
            return Err(Failure::failed(
                "the running cosigner is an older release that cannot be drained. Stop it with \
                 `systemctl stop cosigner` or SIGTERM",
            ));
        }
        None => return Err(ended_early()),
    }

    let timed_out = |_| {
        let limit = FINISH_TIMEOUT.as_secs();
        Failure::failed(format!(
            "the cosigner did not exit within {limit} s. Check its log to see what it is waiting \
             for"
        ))
    };
    match call.next(FINISH_TIMEOUT).map_err(timed_out)? {
        // Wait for the connection to close, which shows that the process is exiting.
        Some(_) => call.next(FINISH_TIMEOUT).map_err(timed_out)?,
        None => return Err(ended_early()),
    };

    crate::cli::print("stopped\n")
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
