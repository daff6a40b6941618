//! Proposes and approves actions on a chain: pause, resume, export and remove.
//!
//! This module prompts the operator and passes the approval to the running cosigner, which applies
//! the action once the approvals reach the threshold.

use std::io::{self, IsTerminal as _};

use crate::cli::common::approval::confirm;
use crate::cli::common::running::ask;
use crate::cli::{Failure, print};
use crate::custody::{APPROVAL_TIMEOUT, Action, Bytes, ChainAction, ChainProposal, HolderReports};
use crate::home::Home;
use crate::node::control::{ApproveAction, ReportChain};
use crate::types::{ChainId, members_and_verb};

/// The sign bytes and the signature of a vote, not verified.
pub(in crate::cli) type LastSignature = Option<(Bytes, Bytes)>;

/// Fetches the share holders' reports on a chain through the running cosigner.
pub(in crate::cli) fn reports(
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
pub(super) fn confirm_own(
    home: &Home,
    chain: &ChainId,
    action: ChainAction,
) -> Result<(), Failure> {
    let proposal = ChainProposal { id: 0, chain: chain.clone(), action };
    confirm(home, &Action::Chain(proposal), !io::stdin().is_terminal())
}

/// Approves an action that the operator has confirmed. If another operator has already proposed the
/// same action, that proposal is approved. Returns it with the updated reports.
pub(super) fn propose(
    home: &Home,
    chain: &ChainId,
    action: ChainAction,
) -> Result<(ChainProposal, HolderReports), Failure> {
    let proposal = reports(home, chain)?.0.proposal(chain, action);
    let after = ask(home, &ApproveAction(proposal.clone()))?.holders;
    Ok((proposal, after))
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
