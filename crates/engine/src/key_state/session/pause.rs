//! `chain pause`: sets the same ceiling for a chain on all running cosigners.

use cosigner_core::fs::shell_quote;
use cosigner_core::types::{ChainId, name_members};

use super::proposal::check_quorum;
use super::{Result, Session};
use crate::custody::{ChainAction, HolderReport, HolderReports};
use crate::key_state::CommandFailure::{Failed, Refused, Usage};
use crate::key_state::Conclusion::{self, Unchanged};

impl Session<'_> {
    pub(super) async fn pause(&self, height: Option<i64>) -> Result<Conclusion> {
        let (chain, before) = (self.chain, self.holders().await?);
        check_quorum(&before)?;
        if !before.reports().any(HolderReport::is_active) {
            return Err(Usage(format!(
                "the key of chain {chain} is not active; see `cosigner chain list`"
            )));
        }

        if let Some(height) = height {
            check_height(chain, height, &before)?;
        }
        if before.has_reached(ChainAction::Pause(height)) {
            return conclude(chain, &before).map(Unchanged);
        }
        self.approve_pause(height).await
    }

    pub(super) async fn approve_pause(&self, height: Option<i64>) -> Result<Conclusion> {
        let action = ChainAction::Pause(height);
        self.confirm_action(action).await?;
        self.approve(action, None).await?.conclude(|holders| conclude(self.chain, holders)).await
    }
}

fn check_height(chain: &ChainId, height: i64, holders: &HolderReports) -> Result<()> {
    let lowest = holders.reports().filter_map(|report| report.ceiling).min();
    if let Some(ceiling) = lowest.filter(|ceiling| *ceiling < height) {
        return Err(Refused(format!(
            "chain {chain} already has a ceiling of {ceiling}. To pause at a later height, first \
             run `cosigner resume --chain-id {quoted_chain}`",
            quoted_chain = shell_quote(&chain)
        )));
    }

    match signed_above(height, holders) {
        Some(signed) => Err(Refused(format!(
            "the cosigners have already signed up to height {signed} on chain {chain}. Nothing \
             was changed"
        ))),
        None => Ok(()),
    }
}

/// Returns the highest watermark's height if it is above `height`.
fn signed_above(height: i64, holders: &HolderReports) -> Option<i64> {
    holders.highest().map(|hrs| hrs.height.get()).filter(|signed| *signed > height)
}

/// Reports the result of an applied pause. Fails unless a threshold of share holders have the same
/// ceiling, and nothing above it was signed.
fn conclude(chain: &ChainId, holders: &HolderReports) -> Result<String> {
    let Some(ceiling) = holders.reports().filter_map(|report| report.ceiling).min() else {
        return Err(Failed(format!("chain {chain} is not paused: its key is not active")));
    };
    if let Some(signed) = signed_above(ceiling, holders) {
        return Err(Refused(format!(
            "chain {chain} is paused, but the cosigners have signed up to height {signed}, above \
             the ceiling of {ceiling}. Do not start another signer from the ceiling. Get the \
             final state with `cosigner chain export --chain-id {quoted_chain}`",
            quoted_chain = shell_quote(&chain)
        )));
    }

    let mut missing = holders.members(|report| !report.holds_ceiling(ceiling));
    missing.extend(holders.unreachable());
    if holders.members(|report| report.holds_ceiling(ceiling)).len() < holders.threshold.into() {
        return Err(Failed(format!(
            "the ceiling of {ceiling} for chain {chain} is not confirmed on {}. Do not start \
             another signer. When more cosigners are online, run `cosigner chain pause --chain-id \
             {quoted_chain} --at-height {ceiling}`",
            name_members(&missing),
            quoted_chain = shell_quote(&chain)
        )));
    }

    if !missing.is_empty() {
        return Ok(format!(
            "chain {chain} is paused. Nothing above height {ceiling} will be signed, and {} will \
             adopt the ceiling from the others\n",
            name_members(&missing)
        ));
    }
    Ok(format!(
        "chain {chain} is paused on all cosigners. Nothing above height {ceiling} will be signed\n"
    ))
}
