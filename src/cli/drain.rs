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

/// Stop the running node so that no vote waits for it
///
/// Run it before an upgrade or a reboot, as the user that runs the node. The node transfers leadership to
/// another cosigner, finishes what is being signed, and lets its validators go, which then use another
/// cosigner. Its process ends with exit code 0, and systemd does not start it again. `systemctl stop`
/// does the same, but without asking whether the others can sign.
///
/// If the other cosigners cannot sign without this one, the command refuses, and the node goes on.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner drain --home /var/lib/cosigner
  cosigner drain --force                      also if nothing can be signed then")]
pub(super) struct Args {
    /// Stop the node even if the others cannot sign without it
    #[arg(long)]
    force: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let request = ControlRequest::Drain { force: args.force };
    let no_reply = |why| no_reply(home, &why, "Its log shows what it does");
    let mut node = NodeCall::begin(home, &request).map_err(no_reply)?;
    match node.next(PREPARING).map_err(no_reply)? {
        Some(ControlReply::Draining { leader, validators }) => {
            super::print(&draining(leader, validators))?;
        }
        Some(ControlReply::Failed { why }) => return Err(refused(&why)),
        // An earlier release does not know the request.
        Some(_) => {
            return Err(Failure::failed(
                "the running node is of an earlier release, which cannot be drained: stop it with `systemctl stop cosigner`, \
                 or with SIGTERM",
            ));
        }
        None => return Err(ended_early()),
    }
    let late = |_| {
        let limit = FINISHING.as_secs();
        Failure::failed(format!(
            "the node has not ended within {limit} s: its log says what it waits for"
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
    let leader = leader.map_or_else(String::new, |leader| format!("member {leader} leads\n"));
    let validators = match validators {
        0 => String::new(),
        1 => ", and letting its validator go".to_owned(),
        _ => format!(", and letting its {validators} validators go"),
    };
    format!("{leader}finishing what is being signed{validators}\n")
}

fn refused(why: &str) -> Failure {
    Failure::failed(format!(
        "the node goes on: {why}. `cosigner drain --force` stops it all the same"
    ))
}

fn ended_early() -> Failure {
    Failure::failed("the node has ended before it had finished what it had begun: its log says why")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn says_who_leads_and_what_becomes_of_the_validators() {
        assert_eq!(draining(None, 0), "finishing what is being signed\n");
        let text = draining(Some(2), 1);
        assert_eq!(
            text,
            "member 2 leads\nfinishing what is being signed, and letting its validator go\n"
        );
        assert!(draining(Some(2), 3).ends_with("letting its 3 validators go\n"));
    }
}
