//! `drain`.

use std::time::Duration;

use super::Failure;
use super::running::no_reply;
use crate::home::Home;
use crate::node::{ControlReply, ControlRequest, NodeCall};

/// How long the node may take to transfer leadership.
const PREPARING: Duration = Duration::from_secs(15);
/// How long it may take to finish what it has begun.
const FINISHING: Duration = Duration::from_secs(30);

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
pub(super) struct Args {
    /// Stop the cosigner even if the others cannot sign without it
    #[arg(long)]
    force: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let request = ControlRequest::Drain { force: args.force };
    let no_reply = |why| no_reply(home, &why, "Check its log");
    let mut node = NodeCall::begin(home, &request).map_err(no_reply)?;
    match node.next(PREPARING).map_err(no_reply)? {
        Some(ControlReply::Draining { leader, validators }) => {
            super::print(&draining(leader, validators))?;
        }
        Some(ControlReply::Failed { why }) => return Err(refused(&why)),
        // An earlier release does not know the request.
        Some(_) => {
            return Err(Failure::failed(
                "the running cosigner is an older release that cannot be drained. Stop it with \
                 `systemctl stop cosigner` or SIGTERM",
            ));
        }
        None => return Err(ended_early()),
    }
    let late = |_| {
        let limit = FINISHING.as_secs();
        Failure::failed(format!(
            "the cosigner did not exit within {limit} s. Check its log to see what it is waiting \
             for"
        ))
    };
    match node.next(FINISHING).map_err(late)? {
        // Its process ends when it closes the connection.
        Some(_) => node.next(FINISHING).map_err(late)?,
        None => return Err(ended_early()),
    };
    super::print("stopped\n")
}

fn draining(leader: Option<u16>, validators: usize) -> String {
    let leader =
        leader.map_or_else(String::new, |leader| format!("cosigner {leader} is the leader\n"));
    let validators = match validators {
        0 => String::new(),
        1 => " and disconnecting from its node".to_owned(),
        _ => format!(" and disconnecting from its {validators} nodes"),
    };
    format!("{leader}finishing requests in progress{validators}\n")
}

fn refused(why: &str) -> Failure {
    Failure::failed(format!(
        "the cosigner was not stopped: {why}. To stop it anyway, run `cosigner drain --force`"
    ))
}

fn ended_early() -> Failure {
    Failure::failed("the cosigner exited before finishing the requests in progress. Check its log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn says_who_leads_and_what_becomes_of_the_validators() {
        assert_eq!(draining(None, 0), "finishing requests in progress\n");
        let text = draining(Some(2), 1);
        assert_eq!(
            text,
            "cosigner 2 is the leader\nfinishing requests in progress and disconnecting from its \
             node\n"
        );
        assert!(draining(Some(2), 3).ends_with("disconnecting from its 3 nodes\n"));
    }
}
