//! `chain rename`: adds a chain's key under a new chain ID on all running cosigners.

use std::time::{Duration, Instant};

use super::proposal::reports;
use crate::cli::address::chain_id;
use crate::cli::common::approval::confirm;
use crate::cli::common::running::ask_across_restarts;
use crate::cli::common::script::{is_interactive, keeps_waiting};
use crate::cli::{Failure, Outcome, note};
use crate::custody::{
    APPROVAL_TIMEOUT, Action, HolderReport, HolderState, Rename, RenameProgress, RenameReply,
    RenameStage,
};
use crate::fs::shell_quote;
use crate::home::Home;
use crate::node::control::{AdvanceRename, ApproveRename};
use crate::types::{ChainId, Height};

/// Each poll makes every cosigner read its home directory.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How long the next cosigner may take to add the new ID and reload.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the command waits for a cosigner that may only be restarting.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);

/// Carry a chain's key over to a new chain ID
///
/// Use this when a chain restarts under a new ID, at any time before or after its halt. Each
/// cosigner adds the new ID as a staged key, with the old ID's settings and a watermark of its own.
/// The old ID keeps signing. A split key is never reassembled.
///
/// After the halt, `cosigner chain remove` for the old ID passes its nodes to the new one, and
/// `cosigner begin` activates the new one. If a cosigner was offline, repeat the rename when it is
/// back.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner chain rename --chain-id juno-1 --to juno-2

Exit codes: 0 approved, or added on all cosigners; 1 some cosigners do not serve the new ID yet; 2
the key cannot get this ID; 3 you answered no.")]
pub(in crate::cli) struct Args {
    /// The current chain ID
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// The new chain ID
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    to: ChainId,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    if args.chain_id == args.to {
        return Err(Failure::usage("--to must differ from --chain-id"));
    }
    // A script is not prompted: running the command counts as the confirmation.
    approve(home, &Rename { from: args.chain_id.clone(), to: args.to.clone() }, !is_interactive())
}

pub(in crate::cli) fn approve(home: &Home, rename: &Rename, yes: bool) -> Result<Outcome, Failure> {
    let Rename { from, to } = rename;
    let before = check_cosigners(home, rename)?;
    if before.is_finished() {
        return Outcome::Unchanged.report(&format!(
            "all cosigners already have the key of {from} as {to}. `cosigner chain list` shows \
             whether it is staged or active\n"
        ));
    }

    if !before.is_agreed() && before.own.stage < RenameStage::Added {
        confirm(home, &Action::Rename(rename.clone()), yes)?;
        ask_across_restarts(home, &ApproveRename(rename.clone()))?;
    }
    if let Some(waiting) = wait_until_served(home, rename)? {
        return Outcome::Pending.report(&waiting);
    }

    let is_unused = |report: &HolderReport| {
        report.state == HolderState::Staged
            && report.watermark.is_some_and(|hrs| hrs.height == Height::GENESIS)
    };
    let next = if reports(home, to).is_ok_and(|(holders, _)| holders.reports().all(is_unused)) {
        format!(
            "  2. When {from} has halted: cosigner chain remove --chain-id {quoted_from}\n  \
             3. Before you start the node, and only if no other signer has used the key on {to}:\n     \
             cosigner begin --chain-id {quoted_to} --state-height 0\n",
            quoted_from = shell_quote(&from),
            quoted_to = shell_quote(&to)
        )
    } else {
        format!("  2. Check in `cosigner status` whether {to} is active, and how to continue.\n")
    };
    Outcome::Changed.report(&format!(
        "all cosigners have the key of {from} as {to}\n\nNext:\n  \
         1. Run `cosigner backup` on each cosigner.\n{next}"
    ))
}

/// Asks the running cosigner to take the next step of the rename, and returns the progress of all
/// cosigners. Returns `None` while this cosigner cannot answer.
fn advance(home: &Home, rename: &Rename) -> Result<Option<RenameProgress>, Failure> {
    ask_across_restarts(home, &AdvanceRename(rename.clone()))
}

/// Refuses to start a rename that too few cosigners can approve, or that would leave out one that is
/// online.
fn check_cosigners(home: &Home, rename: &Rename) -> Result<RenameProgress, Failure> {
    let started = Instant::now();
    loop {
        let problem = match advance(home, rename)? {
            Some(progress) if progress.is_agreed() || progress.has_started() => {
                return Ok(progress);
            }
            Some(progress) if progress.can_be_agreed() && !progress.has_objection() => {
                return Ok(progress);
            }
            Some(progress) => format!(
                "nothing was changed. A rename needs {} cosigners, and all that are online must be \
                 able to take part:{}",
                progress.threshold,
                describe_problems(&progress)
            ),
            None => RECOVERING.to_owned(),
        };
        if started.elapsed() > RESTART_TIMEOUT {
            return Err(Failure::failed(problem));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

const RECOVERING: &str = "this cosigner is still in state recovery. See `cosigner status`, then \
    run this command again";

/// Waits until all cosigners serve the new ID. Returns a message if approvals are still missing.
fn wait_until_served(home: &Home, rename: &Rename) -> Result<Option<String>, Failure> {
    let mut waiting_since = Instant::now();
    let mut is_announced = false;
    let mut most_served = 0;
    loop {
        let progress = advance(home, rename)?;
        let served = progress.as_ref().map_or(0, RenameProgress::served);
        if served > most_served {
            (most_served, waiting_since) = (served, Instant::now());
        }

        let is_late = waiting_since.elapsed() > STEP_TIMEOUT && !keeps_waiting(false);
        match progress {
            Some(progress) if progress.is_finished() => return Ok(None),
            Some(progress) if !progress.is_agreed() && !progress.has_started() => {
                let waiting = waiting_message(rename, &progress)?;
                if !keeps_waiting(false) {
                    return Ok(Some(waiting));
                }
                if !std::mem::replace(&mut is_announced, true) {
                    note(format_args!("{waiting}Waiting for approvals…"));
                }
                waiting_since = Instant::now();
            }
            Some(progress) if is_late => {
                return Err(Failure::failed(format!(
                    "some cosigners do not serve chain {} yet:{}\nRun this command again when all \
                     cosigners are online",
                    rename.to,
                    describe_problems(&progress)
                )));
            }
            None if is_late => return Err(Failure::failed(RECOVERING)),
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn waiting_message(rename: &Rename, progress: &RenameProgress) -> Result<String, Failure> {
    if progress.own.stage == RenameStage::NotApproved {
        return Err(Failure::failed(
            "the approval was withdrawn, has expired, or was lost in a restart",
        ));
    }
    Ok(format!(
        "approved ({} of {}). Run `cosigner approve --chain-id {}` on another cosigner within {} \
         minutes\n",
        progress.supporters(),
        progress.threshold,
        shell_quote(&rename.from),
        APPROVAL_TIMEOUT.as_secs() / 60
    ))
}

/// One line for each cosigner that holds the rename up.
fn describe_problems(progress: &RenameProgress) -> String {
    let problem = |reply: &RenameReply| match reply {
        RenameReply::Unavailable => Some("is offline or in state recovery".to_owned()),
        RenameReply::Refused(reason) => Some(reason.clone()),
        RenameReply::Report(report) if report.stage == RenameStage::Served => None,
        RenameReply::Report(report) if report.setup != progress.own.setup => {
            Some("has other shares of the key. See `cosigner status`".to_owned())
        }
        RenameReply::Report(report) if report.stage == RenameStage::Added => Some(
            "has the new ID, but has not reloaded. `cosigner reload` there says why".to_owned(),
        ),
        RenameReply::Report(_) => {
            progress.has_started().then(|| "is waiting for approvals".to_owned())
        }
    };
    let lines = progress
        .replies
        .iter()
        .filter_map(|(member, reply)| Some(format!("\n  cosigner {member}: {}", problem(reply)?)));
    lines.collect()
}
