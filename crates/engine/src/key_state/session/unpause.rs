//! `resume` for a chain that has a ceiling.
//!
//! Another signer may have signed above the ceiling during the pause. Signing therefore resumes
//! above a height that the operator gives or that the chain shows. No height is needed if the
//! operator rules out another signer, or if the cluster never stopped signing.
//!
//! A final check looks for a later vote among those that the cosigners have seen, and through an
//! RPC if there is one.

use cosigner_core::fs::shell_quote;
use cosigner_core::types::name_members;
use cosigner_core::watermark::Record;

use super::chain_checks::{Rpc, to_height};
use super::proposal::check_quorum;
use super::scope::Scope;
use super::{AGREEMENT_TIMEOUT, Result, Session};
use crate::custody::{ChainAction, ChainProposal, HolderReport, HolderReports, is_spent};
use crate::key_state::CommandFailure::{Failed, Refused, Usage};
use crate::key_state::Conclusion::{self, Changed, Unchanged};
use crate::key_state::{Prompt, SignedSince};

const OTHER_SIGNERS_STOPPED: &str = "\
    The validator can double-sign if another signer has this chain.\n\
    Is every other signer stopped and disabled, including any that has not signed yet?";

impl Session<'_> {
    /// Proposes to remove the ceiling. Does nothing if the chain is signing without one.
    pub(super) async fn unpause(
        &self,
        since: SignedSince,
        scope: &Scope<'_>,
    ) -> Result<Conclusion> {
        let (chain, before) = (self.chain, self.holders().await?);
        let Some(ceiling) = lowest_ceiling(&before) else {
            if before.reports().any(HolderReport::is_active) {
                check_quorum(&before)?;
            }
            if !before.has_active_quorum() {
                return Err(Usage(format!(
                    "chain {chain} is not suspended or paused on any reachable cosigner, but too \
                     few cosigners have an active key. Check their status. If the chain was \
                     handed over, stop the other signer permanently and take the chain back with \
                     `cosigner begin --from-chain`"
                )));
            }
            scope.commit().await?;
            return Ok(Unchanged(format!("chain {chain} is not suspended or paused\n")));
        };
        check_quorum(&before)?;

        if let SignedSince::UpTo(height) = since {
            self.check_height(height).await?;
        }

        // Each operator would read a different height from the chain, so later operators reuse the
        // height that was proposed first.
        let proposed_height = highest_proposed(&before);
        let confirm_resume = |above| async move {
            self.confirm_action(ChainAction::Resume(above)).await.map(|()| above)
        };
        let mut above = match (since, proposed_height, self.rpc()?) {
            (SignedSince::Nothing, ..) => confirm_resume(None).await?,
            (SignedSince::UpTo(height), ..) | (SignedSince::Unknown, Some(height), _) => {
                confirm_resume(Some(height)).await?
            }
            (SignedSince::Unknown, None, _) if is_signing(&before) => confirm_resume(None).await?,
            (SignedSince::Unknown, None, Some(rpc)) => {
                self.confirm_wait(&rpc, ceiling).await?;
                let is_lifted = |holders: &HolderReports| {
                    holders.has_active_quorum() && lowest_ceiling(holders).is_none()
                };
                let Some(height) = scope.wait_until_unused(&rpc, is_lifted).await? else {
                    return Ok(Changed(format!("chain {chain} is resumed\n")));
                };
                highest_proposed(&self.holders().await?).or(Some(height))
            }
            (SignedSince::Unknown, None, None) => {
                return Err(Usage(format!(
                    "chain {chain} has a ceiling of {ceiling}, and another signer may have signed \
                     above it. Use `--rpc URL` to check the chain, or `--height H` with a height \
                     that has no block yet. If no other signer has used the key since the pause, \
                     use --no-other-signer"
                )));
            }
        };

        self.check_unused(above).await?;
        scope.commit().await?;
        let mut approved = self.approve(ChainAction::Resume(above), Some(scope)).await?;

        // Operators who read different heights from the chain at the same moment agree on the
        // highest.
        let started = self.now();
        let is_from_chain = matches!(since, SignedSince::Unknown) && above.is_some();
        while is_from_chain
            && !approved.is_finished()?
            && !self.has_waited(started, AGREEMENT_TIMEOUT)
        {
            let highest = highest_proposed(&approved.holders);
            let is_due = highest > above || approved.are_peers_waiting();
            if is_due {
                self.check_not_cancelled()?;
            }
            if is_due && approved.may_repeat_resume() {
                above = above.max(highest);
                approved = self.approve(ChainAction::Resume(above), Some(scope)).await?;
            } else {
                approved.poll().await?;
            }
        }
        approved.conclude(|holders| self.conclude_unpause(above, holders)).await
    }

    pub(super) async fn approve_unpause(&self, above: Option<i64>) -> Result<Conclusion> {
        let scope = self.current_scope().await?;
        self.confirm_action(ChainAction::Resume(above)).await?;
        self.check_unused(above).await?;
        scope.commit().await?;

        let approved = self.approve(ChainAction::Resume(above), Some(&scope)).await?;
        approved.conclude(|holders| self.conclude_unpause(above, holders)).await
    }

    /// Checks that waiting for blocks can show whether another signer is voting, and asks the
    /// operator.
    async fn confirm_wait(&self, rpc: &Rpc, ceiling: i64) -> Result<()> {
        let latest = rpc.reader.status().await.map_err(|error| rpc.failure(error))?.latest;

        // Below the ceiling, the blocks still contain the cosigners' own votes. A lagging node
        // looks the same, so the operator must decide.
        if latest.saturating_add(1) < ceiling {
            return Err(Usage(format!(
                "the node is at height {latest}, below the ceiling of {ceiling}. If the node is \
                 not lagging, cancel the pause with `cosigner resume --chain-id {chain} \
                 --no-other-signer`",
                chain = shell_quote(self.chain)
            )));
        }

        self.confirm(Prompt::Confirm(OTHER_SIGNERS_STOPPED.into())).await?;
        self.note(
            "if the chain has halted and no other signer has used the key since the pause, use \
             --no-other-signer instead",
        );
        Ok(())
    }

    /// Refuses to resume if the chain has a vote that the key could contradict. Every operator's
    /// command runs this check last, because another signer may have run while the proposal was
    /// pending.
    async fn check_unused(&self, above: Option<i64>) -> Result<()> {
        let (chain, mut holders) = (self.chain, self.holders().await?);
        let floor =
            |height| to_height(height).map(|at| Record::floor(at, self.keeper.host.wall()).hrs());
        // The reports are from different moments, so one can show the effect of a resume that the
        // others predate. Reports that are collected afterwards also show its approvals.
        if let Some(above) = above
            && is_spent(floor(above)?, &holders)
        {
            holders = self.holders().await?;
        }
        let Some(ceiling) = lowest_ceiling(&holders) else { return Ok(()) };

        // A height that the watermarks already cover may be left over from an earlier pause, and is
        // refused. The exception is a resume at this height or a later one that some peers have
        // just applied, because that is what raised their watermarks.
        let is_being_applied =
            holders.reports().filter_map(|report| report.approved.as_ref()).any(|known| {
                matches!(known.action, ChainAction::Resume(other) if other >= above)
                    && holders.reports().any(|report| report.applied == Some(known.id))
            });
        if let Some(above) = above.filter(|_| !is_being_applied)
            && is_spent(floor(above)?, &holders)
        {
            return Err(Refused(format!(
                "chain {chain} has a ceiling of {ceiling}, and the cosigners are already past \
                 height {above}. This command may be meant for an earlier pause, so nothing was \
                 approved. Use a height that has no block yet"
            )));
        }
        if is_signing(&holders) {
            return Ok(());
        }

        // Up to the ceiling, the votes are the cosigners' own.
        let last = floor(above.map_or(ceiling, |above| above.max(ceiling)))?.max(holders.highest());
        let later = match holders.seen_after(last) {
            None => self.vote_after(last).await?,
            seen => seen,
        };
        match later {
            None => Ok(()),
            // Other operators may have resumed the chain during the search, so the vote can be ours.
            Some(_) if is_signing(&self.holders().await?) => Ok(()),
            Some(vote) => Err(Refused(format!(
                "another signer has voted for this validator on chain {chain} at {vote}. Nothing \
                 was approved. Stop and disable that signer. Withdraw the approval on each \
                 cosigner that has approved the resume, then run `cosigner resume --chain-id \
                 {quoted_chain}`. See docs/membership.md#approve-a-change",
                quoted_chain = shell_quote(&chain)
            ))),
        }
    }

    fn conclude_unpause(&self, above: Option<i64>, holders: &HolderReports) -> Result<String> {
        let chain = self.chain;
        let paused = holders.members(HolderReport::is_paused);
        if !paused.is_empty() {
            return Err(Failed(format!(
                "chain {chain} still has a ceiling on {}. Run this command again. If the height \
                 is further ahead than `height_jump` allows, stop the cosigners and raise the \
                 watermark to it, then run `cosigner state ceiling --clear`",
                name_members(&paused)
            )));
        }

        if !holders.has_active_quorum() {
            return Err(Failed(format!(
                "chain {chain} is active on too few cosigners. See `cosigner status`"
            )));
        }

        let unreachable = holders.unreachable();
        if !unreachable.is_empty() {
            self.note(format!(
                "no response from {}. After a reconnect, check `cosigner status` there",
                name_members(&unreachable)
            ));
        }

        match above {
            Some(above) => Ok(format!("chain {chain} is resumed above height {above}\n")),
            None => Ok(format!("chain {chain} is resumed\n")),
        }
    }
}

fn lowest_ceiling(holders: &HolderReports) -> Option<i64> {
    holders.reports().filter(|report| report.is_paused()).filter_map(|report| report.ceiling).min()
}

/// Whether the cosigners without a ceiling reach the threshold, so that the chain is still signing.
fn is_signing(holders: &HolderReports) -> bool {
    let active = holders.members(HolderReport::is_unlimited);
    active.len() >= holders.threshold.into()
}

fn highest_proposed(holders: &HolderReports) -> Option<i64> {
    let height = |proposal: &ChainProposal| match proposal.action {
        ChainAction::Resume(above) => above,
        _ => None,
    };
    open_proposals(holders).filter_map(height).max()
}

/// The proposals that some share holder has approved but has not applied yet.
fn open_proposals(holders: &HolderReports) -> impl Iterator<Item = &ChainProposal> {
    holders.reports().filter_map(|report| {
        report.approved.as_ref().filter(|proposal| report.applied != Some(proposal.id))
    })
}
