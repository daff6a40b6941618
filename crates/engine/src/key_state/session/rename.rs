//! `chain rename`: adds a chain's key under a new chain ID on all running cosigners.

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use cosigner_core::added_key::{AddedBy, KeyOrigin};
use cosigner_core::fs::shell_quote;
use cosigner_core::types::{ChainId, Height, members_and_verb};

use super::{Result, Session};
use crate::custody::{
    APPROVAL_TIMEOUT, Action, ApprovedRename, HolderReport, HolderState, Rename, RenameProgress,
    RenameReply, RenameStage,
};
use crate::key_state::CommandFailure::{Failed, Refused};
use crate::key_state::Conclusion::{self, Changed, Pending, Unchanged};
use crate::key_state::Prompt;

/// Each poll makes every cosigner read its home directory.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How long the next cosigner may take to add the new ID and reload.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the command waits for a cosigner that may only be restarting.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);

const RECOVERING: &str = "this cosigner is still in state recovery. See `cosigner status`, then \
    run this command again";

impl Session<'_> {
    pub(super) async fn rename(&self, to: &ChainId) -> Result<Conclusion> {
        let from = self.chain;
        let rename = &Rename { from: from.clone(), to: to.clone() };
        let before = self.check_cosigners(rename).await?;
        if before.has_worked() && !self.acted_before_restart() {
            return Ok(Unchanged(format!(
                "{}`cosigner chain list` shows whether {to} is staged or active\n",
                served_message(rename, &before)
            )));
        }

        // An operator who only approves relies on the origin that the proposer has named.
        let origin = self.request.origin;
        let by = origin.map_or_else(|| before.added_by(), |_| AddedBy::Operator(origin));
        self.keeper.host.plan_rename(rename, by).await?.origin.map_err(Refused)?;

        let needs_approval = (!before.is_agreed() || by != before.added_by())
            && before.own.stage < RenameStage::Added;
        if needs_approval {
            if let (None, AddedBy::Operator(Some(KeyOrigin::NewSince(id)))) = (origin, by) {
                self.note(format!(
                    "another operator has declared that the cluster never had the key for chain \
                     {to} before recovery {id}. If it may have, run `cosigner chain rename` with \
                     `--recovery {id}` instead"
                ));
            }
            self.confirm(Prompt::Approve(Action::Rename(rename.clone()))).await?;
        }
        self.start_acting()?;
        if needs_approval {
            self.keeper.approve_rename(ApprovedRename { rename: rename.clone(), origin }).await?;
        }
        let served = match self.wait_until_served(rename).await? {
            Continue(progress) if before.is_held_up() && progress == before => {
                return Ok(Unchanged(served_message(rename, &progress)));
            }
            Continue(progress) => served_message(rename, &progress),
            Break(waiting) => return Ok(Pending(waiting)),
        };

        let is_unused = |report: &HolderReport| {
            report.state == HolderState::Staged
                && report.watermark.is_some_and(|hrs| hrs.height == Height::GENESIS)
        };
        let holders = self.keeper.survey(to).await;
        let next = if holders.is_ok_and(|holders| holders.reports().all(is_unused)) {
            format!(
                "  2. When {from} has halted: cosigner chain remove --chain-id {quoted_from}\n  \
                 3. Before you start the node, and only if no other signer has used the key on {to}:\n     \
                 cosigner begin --chain-id {quoted_to} --state-height 0\n",
                quoted_from = shell_quote(&from),
                quoted_to = shell_quote(&to)
            )
        } else {
            format!(
                "  2. Check in `cosigner status` whether {to} is active, and how to continue.\n"
            )
        };
        Ok(Changed(format!(
            "{served}\nNext:\n  1. Run `cosigner backup` on each cosigner.\n{next}"
        )))
    }

    /// Refuses to start a rename that too few cosigners can approve, or that would leave out one
    /// that is online.
    async fn check_cosigners(&self, rename: &Rename) -> Result<RenameProgress> {
        let started = self.now();
        loop {
            let problem = match self.keeper.advance_rename(rename.clone()).await? {
                Some(progress) if progress.is_agreed() || progress.has_started() => {
                    return Ok(progress);
                }
                Some(progress) if progress.can_be_agreed() && !progress.has_objection() => {
                    return Ok(progress);
                }
                Some(progress) => format!(
                    "nothing was changed. A rename needs {} cosigners, and all that are online \
                     must be able to take part:{}",
                    progress.threshold,
                    describe_problems(&progress)
                ),
                None => RECOVERING.to_owned(),
            };
            if self.keeper.elapsed(started) > RESTART_TIMEOUT {
                return Err(Failed(problem));
            }
            self.sleep(POLL_INTERVAL).await?;
        }
    }

    /// Waits until the rename [has worked](RenameProgress::has_worked), or until only an offline
    /// cosigner holds up its reloads. Breaks with a message if approvals are still missing.
    async fn wait_until_served(
        &self,
        rename: &Rename,
    ) -> Result<ControlFlow<String, RenameProgress>> {
        let mut waiting_since = self.now();
        let mut worked_at = None;
        let mut is_announced = false;
        let mut most_served = 0;
        loop {
            let progress = self.keeper.advance_rename(rename.clone()).await?;
            let served = progress.as_ref().map_or(0, RenameProgress::served);
            if served > most_served {
                (most_served, waiting_since) = (served, self.now());
            }

            let is_late = self.has_waited(waiting_since, STEP_TIMEOUT);
            match progress {
                Some(progress) if progress.has_worked() => {
                    let waited = self.keeper.elapsed(*worked_at.get_or_insert(self.now()));
                    if progress.is_finished() || waited > RESTART_TIMEOUT {
                        return Ok(Continue(progress));
                    }
                }
                Some(progress) if progress.is_held_up() && self.keeper.host.is_reload_pending() => {
                    let waited = self.keeper.elapsed(*worked_at.get_or_insert(self.now()));
                    if waited > 2 * RESTART_TIMEOUT {
                        return Ok(Continue(progress));
                    }
                }
                Some(progress) if !progress.is_agreed() && !progress.has_started() => {
                    let waiting = waiting_message(rename, &progress)?;
                    if !self.keeps_waiting() {
                        return Ok(Break(waiting));
                    }
                    if !std::mem::replace(&mut is_announced, true) {
                        self.note(format!("{waiting}Waiting for approvals…"));
                    }
                    waiting_since = self.now();
                }
                Some(progress) if is_late => {
                    return Err(Failed(format!(
                        "some cosigners do not serve chain {} yet:{}",
                        rename.to,
                        describe_problems(&progress)
                    )));
                }
                None if is_late => return Err(Failed(RECOVERING.into())),
                _ => worked_at = None,
            }
            self.sleep(POLL_INTERVAL).await?;
        }
    }
}

fn served_message(Rename { from, to }: &Rename, progress: &RenameProgress) -> String {
    if progress.is_finished() {
        return format!("all cosigners have the key of {from} as {to}\n");
    }
    let reload = if progress.has_worked() {
        ""
    } else {
        ". They cannot sign without each other, so they serve the new ID only when another is back, \
         or after `cosigner reload --force`"
    };
    format!(
        "{} cosigners have the key of {from} as {to}, but {} offline or in state recovery. A \
         cosigner catches up by itself once it reaches {} that have the new ID{reload}\n",
        progress.supporters(),
        members_and_verb(&progress.unavailable(), "is", "are"),
        progress.threshold
    )
}

fn waiting_message(rename: &Rename, progress: &RenameProgress) -> Result<String> {
    if progress.own.stage == RenameStage::NotApproved {
        return Err(Failed(
            "the approval was withdrawn, has expired, or was lost in a restart".into(),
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
