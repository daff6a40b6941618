//! Proposes, approves and withdraws actions on a chain: pause, resume, export and remove.
//!
//! This module prompts the operator and passes the approval to the running cosigner, which applies
//! the action once the approvals reach the threshold.

use std::io::{self, IsTerminal as _};

use crate::cli::common::prompt::is_confirmed;
use crate::cli::common::running::ask;
use crate::cli::{Failure, note, print};
use crate::custody::{APPROVAL_TIMEOUT, Bytes, ChainAction, ChainProposal, HolderReports};
use crate::home::Home;
use crate::node::control::{ApproveAction, ReportChain, WithdrawActions, ask_cosigner};
use crate::types::{ChainId, members_and_verb};

/// The sign bytes and the signature of a vote, not verified.
pub(super) type LastSignature = Option<(Bytes, Bytes)>;

/// Fetches the share holders' reports on a chain through the running cosigner.
pub(super) fn reports(
    home: &Home,
    chain: &ChainId,
) -> Result<(HolderReports, LastSignature), Failure> {
    ask(home, &ReportChain(chain.clone())).map(|reports| (reports.holders, reports.last_signed))
}

/// The proposals that some share holder has approved but has not applied yet.
pub(super) fn open_proposals(holders: &HolderReports) -> impl Iterator<Item = &ChainProposal> {
    holders.reports().filter_map(|report| {
        report.approved.as_ref().filter(|proposal| report.applied != Some(proposal.id))
    })
}

/// Asks the operator to confirm their own proposal. A script is not prompted: running the command
/// counts as the confirmation.
pub(super) fn confirm_own(chain: &ChainId, action: ChainAction) -> Result<(), Failure> {
    confirm(chain, action, !io::stdin().is_terminal())
}

/// Approves an action that the operator has confirmed. If another operator has already proposed the
/// same action, that proposal is approved. Returns it with the updated reports.
pub(super) fn propose(
    home: &Home,
    chain: &ChainId,
    action: ChainAction,
) -> Result<(ChainProposal, HolderReports), Failure> {
    let (before, _) = reports(home, chain)?;
    // Take the lowest ID, so that simultaneous proposals converge at the next attempt.
    let open = open_proposals(&before).filter(|open| open.action == action && open.chain == *chain);
    let id =
        open.map(|open| open.id).min().map_or_else(getrandom::u64, Ok).map_err(Failure::failed)?;

    let proposal = ChainProposal { id, chain: chain.clone(), action };
    let after = ask(home, &ApproveAction(proposal.clone()))?.holders;
    Ok((proposal, after))
}

/// Withdraws this cosigner's pending approvals. Returns one output line for each.
pub(in crate::cli) fn withdraw(home: &Home) -> String {
    let line = |proposal: &ChainProposal| {
        format!("withdrawn: {}\n", description(&proposal.chain, proposal.action).0)
    };
    // An older release has no such approvals.
    ask_cosigner(home, &WithdrawActions).unwrap_or_default().iter().map(line).collect()
}

pub(super) fn confirm(chain: &ChainId, action: ChainAction, yes: bool) -> Result<(), Failure> {
    let (effect, question) = description(chain, action);
    note(format_args!("  {effect}"));
    ask_operator(question, yes)
}

pub(super) fn ask_operator(question: &str, yes: bool) -> Result<(), Failure> {
    if yes || is_confirmed(question)? {
        Ok(())
    } else {
        Err(Failure::refused("nothing was approved"))
    }
}

pub(super) const OTHER_SIGNERS_STOPPED: &str = "\
    The validator can double-sign if another signer uses this key.\n\
    Is every other signer stopped and disabled, including any that has not signed yet?";

/// Returns the effect of an action, and the confirmation question for the operator.
fn description(chain: &ChainId, action: ChainAction) -> (String, &'static str) {
    const MISSES_BLOCKS: &str = "The validator will miss blocks. Approve?";
    match action {
        ChainAction::Pause(Some(height)) => {
            (format!("pause chain {chain} after height {height}"), MISSES_BLOCKS)
        }
        ChainAction::Pause(None) => (format!("pause chain {chain} now"), MISSES_BLOCKS),
        ChainAction::Resume(Some(height)) => (
            format!("resume chain {chain} above height {height}"),
            "The validator can double-sign if another signer uses this key.\n\
             Is every other signer stopped and disabled, with nothing signed above that height?",
        ),
        ChainAction::Resume(None) => (
            format!("resume chain {chain} from its watermark"),
            "The validator can double-sign if another signer has used this key since the pause, \
             or starts later.\n\
             Are you sure that no other signer has signed or will start?",
        ),
        ChainAction::Export => (
            format!(
                "stop signing for chain {chain} on all cosigners, and export its state for another signer"
            ),
            "The validator will miss blocks until that signer starts. Approve?",
        ),
        ChainAction::Remove => (
            format!("stop signing for chain {chain}, and remove it from all cosigners"),
            MISSES_BLOCKS,
        ),
    }
}

pub(super) fn is_applied(proposal: &ChainProposal, holders: &HolderReports) -> bool {
    holders.reports().any(|report| report.applied == Some(proposal.id))
}

/// The message for a proposal that is still waiting for approvals.
pub(super) fn waiting_message(proposal: &ChainProposal, holders: &HolderReports) -> String {
    format!(
        "approved ({} of {}). Run `cosigner approve` on another cosigner within {} minutes",
        holders.approvers(proposal).len(),
        holders.threshold,
        APPROVAL_TIMEOUT.as_secs() / 60
    )
}

/// Runs `on_applied` if the proposal has been applied. Otherwise prints how to approve it.
pub(super) fn conclude(
    proposal: &ChainProposal,
    holders: &HolderReports,
    on_applied: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    if !is_applied(proposal, holders) {
        return print(&format!("{}\n", waiting_message(proposal, holders)));
    }
    on_applied()
}

/// Refuses an action for which too few cosigners are online to approve it.
pub(super) fn check_quorum(holders: &HolderReports) -> Result<(), Failure> {
    if holders.reports().count() >= holders.threshold.into() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "{} not responding, and this command needs approvals from {} cosigners. Nothing was \
         changed",
        members_and_verb(&holders.unreachable(), "is", "are"),
        holders.threshold
    )))
}
