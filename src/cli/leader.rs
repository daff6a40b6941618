//! `leader`, and `leader transfer`.

use super::Failure;
use super::running::{Running, RunningArgs, no_reply};
use crate::config::Overrides;
use crate::home::Home;
use crate::node::{ControlReply, ControlRequest, LeaderAt, ask_node};
use crate::ops::Status;
use crate::types::MemberId;

/// Show the current leader, or transfer leadership
///
/// Asks the running cosigner, at its [ops] listen address, which cosigner it sees as the leader.
/// The leader orders requests, but what gets signed never depends on it. If the leader fails, the
/// other cosigners automatically elect a new one within a second.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner leader --home /var/lib/cosigner
  cosigner leader transfer --home /var/lib/cosigner    before maintenance on this machine")]
pub(super) struct Args {
    #[command(flatten)]
    running: RunningArgs,
    #[command(subcommand)]
    command: Option<LeaderCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum LeaderCommand {
    Transfer(TransferArgs),
}

/// Transfer leadership to another cosigner before maintenance
///
/// Run this on the leader's machine, as the user that runs the cosigner. The transfer takes about
/// half a second, and signing continues meanwhile. The output names the new leader, which may
/// differ from the one you requested.
///
/// On any other cosigner, the command only reports which cosigner is the leader.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner leader transfer --home /var/lib/cosigner
  cosigner leader transfer --to 2")]
struct TransferArgs {
    /// Transfer to this member ID [default: a reachable cosigner with the newest Raft log]
    #[arg(long, value_name = "ID", value_parser = member)]
    to: Option<MemberId>,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let said = match &args.command {
        Some(LeaderCommand::Transfer(args)) => transfer(home, args.to)?,
        None => who_leads(&Running::of(home, &args.running)?.status()?)?,
    };
    super::print(&format!("{said}\n"))
}

fn who_leads(status: &Status) -> Result<String, Failure> {
    let term = status.term;
    match (status.leader_id, &status.leader_addr) {
        _ if status.members.is_empty() => {
            Ok("this is a standalone signer, so there is no leader".to_owned())
        }
        (Some(leader), _) if status.is_leader => {
            Ok(format!("cosigner {leader} is the leader (term {term}): this cosigner"))
        }
        (Some(leader), Some(address)) => {
            Ok(format!("cosigner {leader} is the leader (term {term}): {address}"))
        }
        (Some(leader), None) => Ok(format!("cosigner {leader} is the leader (term {term})")),
        (None, _) => Err(no_leader(status.node_id)),
    }
}

fn transfer(home: &Home, to: Option<MemberId>) -> Result<String, Failure> {
    if home.settings(&Overrides::default())?.node.is_none() {
        return Err(Failure::usage(
            "this is a standalone signer, so there is no leadership to transfer",
        ));
    }
    let to = to.map(MemberId::get);
    let reply = ask_node(home, &ControlRequest::LeaderTransfer { to })
        .map_err(|why| no_reply(home, &why, "Run `cosigner leader` to see the current leader"))?;
    outcome(reply, to)
}

fn no_leader(me: u16) -> Failure {
    Failure::failed(format!(
        "cosigner {me} does not know of a leader. An election normally takes half a second. If it \
         takes longer, run `cosigner status` to see which cosigners are offline. Signing does not \
         need a leader"
    ))
}

fn outcome(reply: ControlReply, to: Option<u16>) -> Result<String, Failure> {
    match reply {
        ControlReply::Leads { member, term } => {
            let now = format!("cosigner {member} is now the leader (term {term})");
            Ok(match to.filter(|to| *to != member) {
                Some(to) => format!("{now}. Cosigner {to} was not elected; its log may say why"),
                None => now,
            })
        }
        ControlReply::NotLeader { me, leader: Some(LeaderAt { member, address }) } => {
            let to = to.map_or_else(String::new, |to| format!(" --to {to}"));
            Err(Failure::failed(format!(
                "this is cosigner {me}, but cosigner {member} is the leader. Run `cosigner leader \
                 transfer{to}` on the leader's machine, {address}"
            )))
        }
        ControlReply::NotLeader { me, leader: None } => Err(no_leader(me)),
        ControlReply::Unfit { why } => Err(Failure::usage(why)),
        ControlReply::Failed { why } => Err(Failure::failed(why)),
        // Replies to other requests.
        ControlReply::Changed { .. }
        | ControlReply::Step { .. }
        | ControlReply::Proposed { .. }
        | ControlReply::Beginning(_)
        | ControlReply::Withdrawn(_)
        | ControlReply::Keys(_)
        | ControlReply::Chain(_)
        | ControlReply::Shares(_)
        | ControlReply::Finished => Err(Failure::failed("unexpected reply from the cosigner")),
        ControlReply::Draining { .. } | ControlReply::Drained => {
            Err(Failure::failed("the cosigner is stopping"))
        }
    }
}

/// For clap: a member's number.
pub(super) fn member(text: &str) -> Result<MemberId, String> {
    let number: u64 = text.parse().map_err(|_| "expected a member ID, such as 2".to_owned())?;
    MemberId::new(number).map_err(|why| why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn says_who_leads_now_and_that_it_is_another_one_than_was_named() {
        let leads = || ControlReply::Leads { member: 2, term: 7 };
        assert_eq!(outcome(leads(), None).unwrap(), "cosigner 2 is now the leader (term 7)");
        assert_eq!(outcome(leads(), Some(2)).unwrap(), "cosigner 2 is now the leader (term 7)");
        let other = outcome(leads(), Some(3)).unwrap();
        assert!(
            other.starts_with("cosigner 2 is now the leader (term 7). Cosigner 3 was not"),
            "{other}"
        );
    }

    #[test]
    fn names_the_machine_and_the_whole_command_where_another_member_leads() {
        let at = LeaderAt { member: 3, address: "10.0.0.13:2222".to_owned() };
        let reply = |leader| ControlReply::NotLeader { me: 1, leader };
        let text = outcome(reply(Some(at)), Some(1)).unwrap_err().message;
        for part in
            ["cosigner 3 is the leader", "10.0.0.13:2222", "cosigner leader transfer --to 1"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        let text = outcome(reply(None), None).unwrap_err().message;
        assert!(text.starts_with("cosigner 1 does not know of a leader"), "{text}");
    }

    #[test]
    fn a_member_is_named_by_a_number_that_one_can_have() {
        assert_eq!(member("2").unwrap().get(), 2);
        assert!(member("0").unwrap_err().contains("between 1 and 15"));
        assert!(member("10.0.0.12").is_err());
    }
}
