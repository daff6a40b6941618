//! Approves a pause, resume, export or removal, and follows it until the holders have applied it.

use std::time::{Duration, Instant};

use cosigner_core::types::members_and_verb;

use super::scope::Scope;
use super::{POLL_INTERVAL, Result, Session};
use crate::custody::{
    APPROVAL_TIMEOUT, Action, ChainAction, ChainProposal, HolderReports, HolderState,
};
use crate::key_state::CommandFailure::Failed;
use crate::key_state::Conclusion::{self, Changed, Pending};
use crate::key_state::Prompt;

/// How long the remaining holders may take once a proposal has enough approvals.
pub(super) const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A proposal that this cosigner has approved.
pub(super) struct Approved<'s> {
    session: &'s Session<'s>,
    proposal: ChainProposal,
    pub(super) holders: HolderReports,
    /// When the proposal was first seen to have enough approvals.
    agreed_at: Option<Instant>,
    /// The ID of the last proposal that each holder had applied before this approval.
    applied_before: Vec<Option<u64>>,
    /// The same for this cosigner.
    own_applied_before: Option<u64>,
}

fn applied_ids(holders: &HolderReports) -> Vec<Option<u64>> {
    holders.reports().map(|report| report.applied).collect()
}

impl Session<'_> {
    pub(super) async fn confirm_action(&self, action: ChainAction) -> Result<()> {
        let proposal = ChainProposal { id: 0, chain: self.chain.clone(), action };
        self.confirm(Prompt::Approve(Action::Chain(proposal))).await
    }

    /// Approves an action that the operator has confirmed. A resume has a `scope`.
    pub(super) async fn approve(
        &self,
        action: ChainAction,
        scope: Option<&Scope<'_>>,
    ) -> Result<Approved<'_>> {
        let before = self.holders().await?;
        let proposal = before.proposal(self.chain, action);
        self.start_acting()?;
        let own_applied_before = self.keeper.last_applied(self.chain).map(|applied| applied.id);
        self.keeper.approve(&proposal, scope.map(|scope| scope.occasion)).await?;

        let (holders, applied_before) = (self.holders().await?, applied_ids(&before));
        Ok(Approved {
            session: self,
            proposal,
            holders,
            agreed_at: None,
            applied_before,
            own_applied_before,
        })
    }
}

impl Approved<'_> {
    /// Waits for the other operators' approvals, and then until the holders have applied the
    /// action. Only an export or a command with `--wait` waits for approvals. Returns `false` if
    /// approvals are missing. Otherwise the caller must check [`Self::holders`] for the result.
    pub(super) async fn wait(&mut self) -> Result<bool> {
        let session = self.session;
        // Exit code 0 tells a script that the next signer may start, so an export always waits.
        let is_export = self.proposal.action == ChainAction::Export;
        let gives_up = || if is_export { session.is_overdue() } else { !session.keeps_waiting() };
        let mut is_announced = false;
        while !self.is_finished()? {
            if self.agreed_at.is_none() && gives_up() {
                return Ok(false);
            }
            if self.agreed_at.is_none() && !std::mem::replace(&mut is_announced, true) {
                session.note(format!("{}Waiting for approvals…", self.waiting_message()));
            }
            self.poll().await?;
        }
        Ok(true)
    }

    pub(super) async fn poll(&mut self) -> Result<()> {
        self.session.sleep(POLL_INTERVAL).await?;
        self.holders = self.session.holders().await?;
        Ok(())
    }

    /// Whether waiting is over: the action has taken effect on the holders that answer, or they
    /// have had `APPLY_TIMEOUT` to apply it. Fails if the proposal was withdrawn or has expired.
    pub(super) fn is_finished(&mut self) -> Result<bool> {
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
            self.agreed_at.get_or_insert(self.session.now());
        } else if is_gone && !is_reached && self.agreed_at.is_none() {
            let action = Action::Chain(proposal.clone());
            return Err(Failed(format!(
                "{action} was withdrawn or has expired. DO NOT START another signer"
            )));
        }
        Ok(is_reached
            || self.agreed_at.is_some_and(|at| self.session.keeper.elapsed(at) > APPLY_TIMEOUT))
    }

    /// See [`HolderReports::may_repeat_resume`].
    pub(super) fn may_repeat_resume(&self) -> bool {
        let Session { keeper, chain, .. } = *self.session;
        let executed =
            keeper.last_applied(chain).filter(|it| Some(it.id) != self.own_applied_before);
        self.holders.may_repeat_resume(keeper.me, &self.proposal, executed.as_ref())
    }

    /// See [`HolderReports::is_waiting_for`].
    pub(super) fn are_peers_waiting(&self) -> bool {
        self.holders.is_waiting_for(self.session.keeper.me, &self.proposal)
    }

    pub(super) fn waiting_message(&self) -> String {
        format!(
            "approved ({} of {}). Run `cosigner approve` on another cosigner within {} minutes\n",
            self.holders.approvers(&self.proposal).len(),
            self.holders.threshold,
            APPROVAL_TIMEOUT.as_secs() / 60
        )
    }

    /// Waits, and returns the outcome. If approvals are missing, that is how to give them.
    /// Otherwise it is the text that `result` builds from the holders' reports.
    pub(super) async fn conclude(
        mut self,
        result: impl FnOnce(&HolderReports) -> Result<String>,
    ) -> Result<Conclusion> {
        if self.wait().await? {
            result(&self.holders).map(Changed)
        } else {
            Ok(Pending(self.waiting_message()))
        }
    }
}

/// Refuses an action for which too few cosigners are online to approve it.
pub(super) fn check_quorum(holders: &HolderReports) -> Result<()> {
    if holders.reports().count() >= holders.threshold.into() {
        return Ok(());
    }
    Err(Failed(format!(
        "{} not responding or in state recovery, and this command needs approvals from \
         {} cosigners. Nothing was changed",
        members_and_verb(&holders.unreachable(), "is", "are"),
        holders.threshold
    )))
}
