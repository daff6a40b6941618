//! `leader` and `leader transfer`: show the Raft leader, or transfer leadership.

use cosigner_daemon::control::{LeaderAddress, Leadership, TransferLeadership};
use cosigner_home::Home;
use cosigner_home::config::Overrides;
use cosigner_monitor::Status;

use crate::cli::common::running::{RunningArgs, StatusClient, ask_with_hint};
use crate::cli::common::script::{POLL_INTERVAL, keeps_waiting};
use crate::cli::common::values::member;
use crate::cli::{Failure, Outcome};
use crate::types::MemberId;

/// Show the current leader, or transfer leadership
///
/// Asks the running cosigner, at its [ops] listen address, which cosigner it sees as the leader.
/// The leader orders requests, but what gets signed never depends on it. If the leader fails, the
/// other cosigners elect a new one within about 3 s, and keep signing meanwhile. Leadership also
/// moves by itself to where votes are fastest.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner leader --home /var/lib/cosigner
  cosigner leader transfer --home /var/lib/cosigner    before maintenance on this machine")]
pub(in crate::cli) struct Args {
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
/// Run this on the leader's machine, as the user that runs the cosigner. The transfer takes a few
/// round trips, and signing continues meanwhile. The output names the new leader, which may differ
/// from the one you requested. Automatic placement leaves that leader in place for ten minutes.
///
/// On any other cosigner, the command only reports which cosigner is the leader.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner leader transfer --home /var/lib/cosigner
  cosigner leader transfer --to 2")]
struct TransferArgs {
    /// Transfer to this member ID [default: the first cosigner that responds and has the whole Raft log]
    #[arg(long, value_name = "ID", value_parser = member)]
    to: Option<MemberId>,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let (outcome, output) = match &args.command {
        Some(LeaderCommand::Transfer(args)) => transfer(home, args.to)?,
        None => {
            let status = StatusClient::new(home, &args.running)?.status()?;
            (Outcome::Unchanged, describe_leader(&status)?)
        }
    };
    outcome.report(&format!("{output}\n"))
}

fn describe_leader(status: &Status) -> Result<String, Failure> {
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

fn transfer(home: &Home, to: Option<MemberId>) -> Result<(Outcome, String), Failure> {
    if home.settings(&Overrides::default())?.node.is_none() {
        return Err(Failure::usage(
            "this is a standalone signer, so there is no leadership to transfer",
        ));
    }

    let to = to.map(MemberId::get);
    let hint = "Run `cosigner leader` to see the current leader";
    let request = || ask_with_hint(home, &TransferLeadership { to }, hint);
    // Whether this cosigner is a follower, and there is no leader or not the requested one. Only
    // the leader can transfer, so `--wait` waits for an election or for the same command there.
    let is_for_the_leader = |reply: &Leadership| {
        matches!(reply, Leadership::NotLeader { leader, .. }
            if leader.as_ref().is_none_or(|leader| to.is_some_and(|to| to != leader.member)))
    };
    let mut reply = request()?;
    while is_for_the_leader(&reply) && keeps_waiting(false) {
        std::thread::sleep(POLL_INTERVAL);
        reply = request()?;
    }

    match reply {
        Leadership::NotLeader { leader: Some(LeaderAddress { member, .. }), .. }
            if to.is_none_or(|to| to == member) =>
        {
            Ok((
                Outcome::Unchanged,
                format!("cosigner {member} is the leader, so there is nothing to transfer"),
            ))
        }
        Leadership::Leads { was_leader: true, .. } => {
            Ok((Outcome::Unchanged, describe_transfer(reply, to)?))
        }
        reply => Ok((Outcome::Changed, describe_transfer(reply, to)?)),
    }
}

fn no_leader(me: u16) -> Failure {
    Failure::failed(format!(
        "cosigner {me} does not know of a leader. An election normally takes about 3 s. If it \
         takes longer, run `cosigner status` to see which cosigners are offline. Signing does not \
         need a leader"
    ))
}

fn describe_transfer(reply: Leadership, to: Option<u16>) -> Result<String, Failure> {
    match reply {
        Leadership::Leads { member, term, .. } => {
            let message = format!("cosigner {member} is now the leader (term {term})");
            Ok(match to.filter(|to| *to != member) {
                Some(to) => {
                    format!("{message}. Cosigner {to} was not elected; its log may say why")
                }
                None => message,
            })
        }
        Leadership::NotLeader { me, leader: Some(LeaderAddress { member, address }) } => {
            let to = to.map_or_else(String::new, |to| format!(" --to {to}"));
            Err(Failure::failed(format!(
                "this is cosigner {me}, but cosigner {member} is the leader. Run `cosigner leader \
                 transfer{to}` on the leader's machine, {address}"
            )))
        }
        Leadership::NotLeader { me, leader: None } => Err(no_leader(me)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_transfer_reports_the_new_leader_even_if_not_the_target() {
        let leads = || Leadership::Leads { member: 2, term: 7, was_leader: false };
        assert_eq!(
            describe_transfer(leads(), None).unwrap(),
            "cosigner 2 is now the leader (term 7)"
        );
        assert_eq!(
            describe_transfer(leads(), Some(2)).unwrap(),
            "cosigner 2 is now the leader (term 7)"
        );
        let other = describe_transfer(leads(), Some(3)).unwrap();
        assert!(
            other.starts_with("cosigner 2 is now the leader (term 7). Cosigner 3 was not"),
            "{other}"
        );
    }

    #[test]
    fn leader_transfer_on_a_follower_names_the_leader_and_the_command() {
        let at = LeaderAddress { member: 3, address: "10.0.0.13:2222".to_owned() };
        let reply = |leader| Leadership::NotLeader { me: 1, leader };
        let text = describe_transfer(reply(Some(at)), Some(1)).unwrap_err().message;
        for part in
            ["cosigner 3 is the leader", "10.0.0.13:2222", "cosigner leader transfer --to 1"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }

        let text = describe_transfer(reply(None), None).unwrap_err().message;
        assert!(text.starts_with("cosigner 1 does not know of a leader"), "{text}");
    }

    #[test]
    fn transfer_target_must_be_a_valid_member_id() {
        assert_eq!(member("2").unwrap().get(), 2);
        assert!(member("0").unwrap_err().contains("between 1 and 15"));
        assert!(member("10.0.0.12").is_err());
    }
}
