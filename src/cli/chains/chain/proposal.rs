//! Proposes and approves actions on a chain: pause, resume, export and remove.
//!
//! This module prompts the operator and passes the approval to the running cosigner, which applies
//! the action once the approvals reach the threshold.

use std::time::{Duration, Instant};

use crate::cli::common::approval::confirm;
use crate::cli::common::running::ask_across_restarts;
use crate::cli::common::script::{POLL_INTERVAL, is_interactive, is_overdue, keeps_waiting};
use crate::cli::{Failure, Outcome, note};
use crate::custody::{
    APPROVAL_TIMEOUT, Action, Bytes, ChainAction, ChainProposal, HolderReports, HolderState,
};
use crate::home::Home;
use crate::node::control::{ApproveAction, ChainReports, ReportChain};
use crate::types::{ChainId, members_and_verb};

/// How long the remaining holders may take once a proposal has enough approvals.
pub(super) const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The sign bytes and the signature of a vote, not verified.
pub(in crate::cli) type LastSignature = Option<(Bytes, Bytes)>;

/// Fetches the share holders' reports on a chain through the running cosigner.
pub(in crate::cli) fn reports(
    home: &Home,
    chain: &ChainId,
) -> Result<(HolderReports, LastSignature), Failure> {
    let reports = ask_across_restarts(home, &ReportChain(chain.clone()))?;
    Ok((reports.holders, reports.last_signed))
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
    confirm(home, &Action::Chain(proposal), !is_interactive())
}

/// A proposal that this cosigner has approved.
pub(super) struct Approved<'h> {
    home: &'h Home,
    proposal: ChainProposal,
    pub(super) holders: HolderReports,
    pub(super) last_signed: LastSignature,
    /// When the proposal was first seen to have enough approvals.
    agreed_at: Option<Instant>,
    /// The ID of the last proposal that each holder had applied before this approval.
    applied_before: Vec<Option<u64>>,
}

fn applied_ids(holders: &HolderReports) -> Vec<Option<u64>> {
    holders.reports().map(|report| report.applied).collect()
}

impl<'h> Approved<'h> {
    /// Approves an action that the operator has confirmed.
    pub(super) fn new(
        home: &'h Home,
        chain: &ChainId,
        action: ChainAction,
    ) -> Result<Self, Failure> {
        let (before, _) = reports(home, chain)?;
        let proposal = before.proposal(chain, action);
        let ChainReports { holders, last_signed } =
            ask_across_restarts(home, &ApproveAction(proposal.clone()))?;
        Ok(Self {
            home,
            proposal,
            holders,
            last_signed,
            agreed_at: None,
            applied_before: applied_ids(&before),
        })
    }

    /// Waits for the other operators' approvals, and then until the holders have applied the
    /// action. Only an export or a command with `--wait` waits for approvals. Unless the outcome is
    /// pending, the caller must check [`Self::holders`] for the result.
    pub(super) fn wait(&mut self) -> Result<Outcome, Failure> {
        // Exit code 0 tells a script that the next signer may start, so an export always waits.
        let is_export = self.proposal.action == ChainAction::Export;
        let gives_up = || if is_export { is_overdue() } else { !keeps_waiting(false) };
        let mut is_announced = false;
        while !self.is_finished()? {
            if self.agreed_at.is_none() && gives_up() {
                return Ok(Outcome::Pending);
            }
            if self.agreed_at.is_none() && !std::mem::replace(&mut is_announced, true) {
                note(format_args!("{}Waiting for approvals…", self.waiting_message()));
            }
            self.poll()?;
        }
        Ok(Outcome::Changed)
    }

    pub(super) fn poll(&mut self) -> Result<(), Failure> {
        std::thread::sleep(POLL_INTERVAL);
        (self.holders, self.last_signed) = reports(self.home, &self.proposal.chain)?;
        Ok(())
    }

    /// Whether waiting is over: the action has taken effect on the holders that answer, or they
    /// have had `APPLY_TIMEOUT` to apply it. Fails if the proposal was withdrawn or has expired.
    pub(super) fn is_finished(&mut self) -> Result<bool, Failure> {
        let Self { proposal, holders, .. } = &*self;
        let is_applied = holders.reports().any(|report| report.applied == Some(proposal.id));
        let is_gone = holders.approvers(proposal).is_empty();
        // A cosigner forgets the proposal when it restarts without the exported chain.
        let is_exported = holders.reports().all(|report| report.state == HolderState::HandedOver);
        // A cosigner drops its approval when it executes a resume with a different height.
        let is_overtaken = matches!(proposal.action, ChainAction::Resume(_))
            && applied_ids(holders) != self.applied_before;
        let is_reached = match proposal.action {
            ChainAction::Remove => is_applied && holders.have_all_applied(proposal),
            action => holders.has_reached(action),
        };

        // A proposal without approvers was withdrawn or has expired, except in the two cases above,
        // in which it counts as agreed.
        if is_applied || holders.is_agreed(proposal) || (is_gone && (is_exported || is_overtaken)) {
            self.agreed_at.get_or_insert_with(Instant::now);
        } else if is_gone && !is_reached && self.agreed_at.is_none() {
            let action = Action::Chain(proposal.clone());
            return Err(Failure::failed(format!(
                "{action} was withdrawn or has expired. DO NOT START another signer"
            )));
        }
        Ok(is_reached || self.agreed_at.is_some_and(|at| at.elapsed() > APPLY_TIMEOUT))
    }

    pub(super) fn waiting_message(&self) -> String {
        format!(
            "approved ({} of {}). Run `cosigner approve` on another cosigner within {} minutes\n",
            self.holders.approvers(&self.proposal).len(),
            self.holders.threshold,
            APPROVAL_TIMEOUT.as_secs() / 60
        )
    }

    /// Waits, and prints the outcome. If approvals are missing, that is how to give them. Otherwise
    /// it is the text that `result` builds from the holders' reports.
    pub(super) fn conclude(
        mut self,
        result: impl FnOnce(&HolderReports) -> Result<String, Failure>,
    ) -> Result<Outcome, Failure> {
        match self.wait()? {
            Outcome::Pending => Outcome::Pending.report(&self.waiting_message()),
            outcome => outcome.report(&result(&self.holders)?),
        }
    }
}

/// Refuses an action for which too few cosigners are online to approve it.
pub(super) fn check_quorum(holders: &HolderReports) -> Result<(), Failure> {
    if holders.reports().count() >= holders.threshold.into() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "{} not responding, recovering or on an earlier release, and this command needs \
         approvals from {} cosigners. Nothing was changed",
        members_and_verb(&holders.unreachable(), "is", "are"),
        holders.threshold
    )))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Three paused holders without an approval. The first has executed the proposal `applied`.
    fn paused(applied: Option<u64>) -> HolderReports {
        let report =
            |id| json!({ "state": "active", "ceiling": 5, "may_begin": false, "applied": id });
        let holders = [(1, report(applied)), (2, report(None)), (3, report(None))];
        serde_json::from_value(json!({ "threshold": 2, "holders": holders })).unwrap()
    }

    #[test]
    fn resume_that_another_has_overtaken_does_not_count_as_withdrawn() {
        let home = Home::new("unused".as_ref());
        let is_finished = |holders| {
            let chain = ChainId::new("c").unwrap();
            let proposal = ChainProposal { id: 1, chain, action: ChainAction::Resume(Some(8)) };
            let applied_before = applied_ids(&paused(None));
            let (home, last_signed, agreed_at) = (&home, None, None);
            Approved { home, proposal, holders, last_signed, agreed_at, applied_before }
                .is_finished()
                .ok()
        };

        assert_eq!(is_finished(paused(None)), None);
        assert_eq!(is_finished(paused(Some(2))), Some(false));
    }
}
