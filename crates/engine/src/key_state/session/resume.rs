//! `resume`: lifts a suspension, or else a pause (`unpause`).

use cosigner_core::types::{MemberId, name_members};

use super::{Result, Session};
use crate::custody::{Form, HolderReports, HolderState};
use crate::key_state::CommandFailure::{Failed, Refused, Usage};
use crate::key_state::Conclusion::{self, Changed};
use crate::key_state::calls::KeyReport;
use crate::key_state::{KeyReports, SignedSince};

impl Session<'_> {
    pub(super) async fn resume(&self, since: SignedSince) -> Result<Conclusion> {
        let chain = self.chain;
        // A recovered key needs `begin` first. The steps below report a missing record.
        if let Ok(own) = self.keeper.record(chain).await {
            self.recovery_scope(&own)?;
        }

        let scope = match since {
            SignedSince::Nothing => self.first_use_scope(Form::ResumeNoOtherSigner).await?,
            SignedSince::Unknown => self.first_use_scope(Form::Resume).await?,
            SignedSince::UpTo(_) => self.current_scope().await?,
        };
        if scope.was_suspended {
            self.warn_of_ceiling().await;
        }

        let before = self.keeper.lift_suspension_on_all(chain, None).await?;
        let reports = || before.holders.iter().filter_map(|(_, report)| *report);
        let Some(suspended_at) = reports().filter_map(|report| report.suspended_at).max() else {
            if scope.was_suspended && since != SignedSince::Nothing {
                // The same command on another cosigner was faster.
                scope.commit().await?;
                return self.conclude_resume(active_quorum_height(&before).unwrap_or(0), &before);
            }
            return self.unpause(since, &scope).await;
        };

        if since == SignedSince::Nothing {
            return Err(Refused(format!(
                "chain {chain} is suspended because block {suspended_at} has a vote that the \
                 cosigners have no record of, so --no-other-signer does not apply. Stop the other \
                 signer permanently, then run this command without that flag"
            )));
        }
        if let Some(height) = reports().filter_map(|report| report.double_sign_height).max() {
            self.note(format!(
                "WARNING: a block has evidence that this key double-signed at height {height}. If \
                 the validator was tombstoned, it can never vote again"
            ));
        }

        // The highest block in which any cosigner has seen a vote that it has no record of.
        let seen = reports().filter_map(|report| report.seen_height).fold(suspended_at, i64::max);
        let check_unseen = |height: i64| {
            if height > seen {
                return Ok(height);
            }
            Err(Refused(format!(
                "cannot resume above height {height}: block {seen} already exists and contains a \
                 vote that the cosigners have no record of. Use a height that has no block yet, \
                 or a node that is not lagging. Nothing was changed"
            )))
        };

        // Resume above `--height` if it is given. Otherwise use the watermark of a quorum that is
        // already signing, or else wait until the chain shows that the key is unused.
        let signed = active_quorum_height(&before).filter(|signed| *signed >= seen);
        let above = match (since, signed, self.rpc()?) {
            (SignedSince::UpTo(height), ..) => {
                self.check_height(check_unseen(height)?).await.map(|()| height)?
            }
            (_, Some(signed), _) => signed,
            (_, None, Some(rpc)) => {
                match scope.wait_until_unused(&rpc, is_suspension_lifted).await? {
                    Some(height) => check_unseen(height)?,
                    None => return Ok(Changed(format!("chain {chain} is resumed\n"))),
                }
            }
            (_, None, None) => {
                return Err(Usage("no `rpc` is configured for this chain. Add --rpc URL".into()));
            }
        };

        scope.commit().await?;
        self.start_acting()?;
        self.conclude_resume(above, &self.keeper.lift_suspension_on_all(chain, Some(above)).await?)
    }

    /// Fails if fewer than the threshold number of cosigners are active.
    fn conclude_resume(&self, above: i64, after: &KeyReports) -> Result<Conclusion> {
        let chain = self.chain;
        let warnings = [
            (
                holders_where(after, |report| report.is_none()),
                "no answer from",
                "a cosigner resumes by itself when it reconnects",
            ),
            (
                holders_where(after, |report| {
                    report.is_some_and(|report| report.suspended_at.is_some())
                }),
                "still suspended on",
                "the height is further ahead than `height_jump` allows",
            ),
            (
                holders_where(after, |report| {
                    report.is_some_and(|report| !report.is_active && report.suspended_at.is_none())
                }),
                "not active yet on",
                "a cosigner activates automatically once the threshold number of cosigners are \
                 active. If too few are active, run `cosigner begin --from-chain`",
            ),
        ];
        for (members, problem, remedy) in
            warnings.iter().filter(|(members, ..)| !members.is_empty())
        {
            self.note(format!("WARNING: {problem} {}: {remedy}", name_members(members)));
        }

        let active =
            holders_where(after, |report| report.is_some_and(|report| report.is_active)).len();
        if active < after.threshold.into() {
            return Err(Failed(format!(
                "chain {chain} is active on too few cosigners ({active} active, {} needed)",
                after.threshold
            )));
        }
        Ok(Changed(format!("chain {chain} is resumed above height {above}\n")))
    }
}

fn is_suspension_lifted(holders: &HolderReports) -> bool {
    holders.has_active_quorum()
        && holders.reports().all(|report| report.state != HolderState::Suspended)
}

fn holders_where(
    reports: &KeyReports,
    predicate: impl Fn(Option<KeyReport>) -> bool,
) -> Vec<MemberId> {
    reports
        .holders
        .iter()
        .filter(|(_, report)| predicate(*report))
        .map(|(member, _)| *member)
        .collect()
}

/// Returns the highest watermark among the active cosigners, if they reach the threshold. New
/// blocks then contain their votes, so waiting for blocks without a vote would not work.
fn active_quorum_height(reports: &KeyReports) -> Option<i64> {
    let active =
        reports.holders.iter().filter_map(|(_, report)| report.filter(|report| report.is_active));
    if active.clone().count() < usize::from(reports.threshold) {
        return None;
    }
    active.filter_map(|report| report.height).max()
}
