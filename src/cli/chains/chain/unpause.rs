//! `resume` for a chain that has a ceiling.
//!
//! Another signer may have signed above the ceiling during the pause. Signing therefore resumes
//! above a height that the operator gives or that the chain shows. No height is needed if the
//! operator rules out another signer, or if the cluster never stopped signing.
//!
//! A final check looks for a later vote among those that the cosigners have seen, and through an
//! RPC if there is one.

use std::time::{Duration, Instant};

use super::proposal::{Approved, check_quorum, confirm_own, open_proposals, reports};
use super::search::vote_after;
use crate::cli::Outcome;
use crate::cli::chains::repeat::Occasion;
use crate::cli::common::approval::{OTHER_SIGNERS_STOPPED, ask_operator};
use crate::cli::common::rpc::{ChainRpc, run_requests};
use crate::cli::common::script::{is_interactive, keeps_waiting};
use crate::cli::common::values::now;
use crate::cli::{Failure, note};
use crate::custody::{ChainAction, ChainProposal, HolderReport, HolderReports, is_spent};
use crate::fs::shell_quote;
use crate::home::Home;
use crate::rpc::most_current;
use crate::types::{ChainId, Height, name_members};
use crate::watermark::Record;

/// How long a command that has read a height from the chain waits for other operators' commands,
/// which may have read a higher one at the same moment.
pub(in crate::cli) const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// What another signer may have signed above the ceiling.
#[derive(Clone, Copy)]
pub(in crate::cli) enum SignedSince {
    Nothing,
    UpTo(i64),
    /// The operator did not say, so the height must be read from the chain.
    Unknown,
}

fn lowest_ceiling(holders: &HolderReports) -> Option<i64> {
    holders.reports().filter(|report| report.is_paused()).filter_map(|report| report.ceiling).min()
}

/// Whether the cosigners without a ceiling reach the threshold, so that the chain is still signing.
fn is_signing(holders: &HolderReports) -> bool {
    let active = holders.members(HolderReport::is_unlimited);
    active.len() >= holders.threshold.into()
}

/// Proposes to remove the ceiling. Does nothing if the chain is signing without one.
pub(in crate::cli) fn run(
    home: &Home,
    chain: &ChainId,
    since: SignedSince,
    rpc: Option<&ChainRpc>,
    occasion: &Occasion<'_>,
) -> Result<Outcome, Failure> {
    let (before, _) = reports(home, chain)?;
    let Some(ceiling) = lowest_ceiling(&before) else {
        if before.reports().any(HolderReport::is_active) {
            check_quorum(&before)?;
        }
        if !before.has_active_quorum() {
            return Err(Failure::usage(format!(
                "chain {chain} is not suspended or paused on any reachable cosigner, but too few \
                 cosigners have an active key. Check `cosigner status`. If the chain was handed over, \
                 stop the other signer permanently and take the chain back with \
                 `cosigner begin --from-chain`"
            )));
        }
        occasion.record()?;
        return Outcome::Unchanged.report(&format!("chain {chain} is not suspended or paused\n"));
    };
    check_quorum(&before)?;

    // Each operator would read a different height from the chain, so later operators reuse the
    // height that was proposed first.
    let proposed_height = highest_proposed(&before);
    let confirm_resume =
        |above| confirm_own(home, chain, ChainAction::Resume(above)).map(|()| above);
    let mut above = match (since, proposed_height, rpc) {
        (SignedSince::Nothing, ..) => confirm_resume(None)?,
        (SignedSince::UpTo(height), ..) | (SignedSince::Unknown, Some(height), _) => {
            confirm_resume(Some(height))?
        }
        (SignedSince::Unknown, None, _) if is_signing(&before) => confirm_resume(None)?,
        (SignedSince::Unknown, None, Some(rpc)) => {
            confirm_wait(chain, rpc, ceiling)?;
            let Some(height) = occasion.wait_until_unused(rpc)? else {
                return Outcome::Changed.report(&format!("chain {chain} is resumed\n"));
            };
            highest_proposed(&reports(home, chain)?.0).or(Some(height.get()))
        }
        (SignedSince::Unknown, None, None) => {
            return Err(Failure::usage(format!(
                "chain {chain} has a ceiling of {ceiling}, and another signer may have signed \
                 above it. Use `--rpc URL` to check the chain, or `--height H` with a height that \
                 has no block yet. If no other signer has used the key since the pause, use \
                 --no-other-signer"
            )));
        }
    };

    check_unused(home, chain, above, rpc)?;
    occasion.record()?;
    let mut approved = Approved::new(home, chain, ChainAction::Resume(above))?;

    // Operators who read different heights from the chain at the same moment agree on the highest.
    let started = Instant::now();
    let is_from_chain = matches!(since, SignedSince::Unknown) && above.is_some();
    while is_from_chain
        && !approved.is_finished()?
        && (started.elapsed() < AGREEMENT_TIMEOUT || keeps_waiting(false))
    {
        if highest_proposed(&approved.holders) > above {
            above = highest_proposed(&approved.holders);
            approved = Approved::new(home, chain, ChainAction::Resume(above))?;
        } else {
            approved.poll()?;
        }
    }
    approved.conclude(|holders| conclude(chain, above, holders))
}

fn highest_proposed(holders: &HolderReports) -> Option<i64> {
    let height = |proposal: &ChainProposal| match proposal.action {
        ChainAction::Resume(above) => above,
        _ => None,
    };
    open_proposals(holders).filter_map(height).max()
}

/// Checks that waiting for blocks can show whether another signer is voting, and asks the operator.
fn confirm_wait(chain: &ChainId, rpc: &ChainRpc, ceiling: i64) -> Result<(), Failure> {
    let latest = run_requests(async {
        let statuses = rpc.reader.ask_nodes(|node| async { node.status }).await;
        let status = statuses.and_then(|all| most_current(all, |status| status.latest, |_| true));
        Ok(status.map_err(|error| rpc.failure(error))?.latest)
    })?;

    // Below the ceiling, the blocks still contain the cosigners' own votes. A lagging node looks
    // the same, so the operator must decide.
    if latest.saturating_add(1) < ceiling {
        return Err(Failure::usage(format!(
            "the node is at height {latest}, below the ceiling of {ceiling}. If the node is not \
             lagging, cancel the pause with `cosigner resume --chain-id {chain} --no-other-signer`",
            chain = shell_quote(&chain)
        )));
    }

    ask_operator(OTHER_SIGNERS_STOPPED, !is_interactive())?;
    note(format_args!(
        "if the chain has halted and no other signer has used the key since the pause, use \
         --no-other-signer instead"
    ));
    Ok(())
}

/// Refuses to resume if the chain has a vote that the key could contradict. Every operator's
/// command runs this check last, because another signer may have run while the proposal was
/// pending.
pub(super) fn check_unused(
    home: &Home,
    chain: &ChainId,
    above: Option<i64>,
    rpc: Option<&ChainRpc>,
) -> Result<(), Failure> {
    let (holders, _) = reports(home, chain)?;
    let Some(ceiling) = lowest_ceiling(&holders) else { return Ok(()) };
    // A height that the watermarks already cover may be left over from an earlier pause, and is
    // refused. The exception is a resume at this height or a later one that some peers have just
    // applied, because that is what raised their watermarks.
    let is_being_applied =
        holders.reports().filter_map(|report| report.approved.as_ref()).any(|known| {
            matches!(known.action, ChainAction::Resume(other) if other >= above)
                && holders.reports().any(|report| report.applied == Some(known.id))
        });
    if let Some(above) = above.filter(|_| !is_being_applied)
        && is_spent(
            Record::floor(Height::new(above).map_err(Failure::usage)?, now()).hrs(),
            &holders,
        )
    {
        return Err(Failure::refused(format!(
            "chain {chain} has a ceiling of {ceiling}, and the cosigners are already past height \
             {above}. This command may be meant for an earlier pause, so nothing was approved. Use \
             a height that has no block yet"
        )));
    }
    if is_signing(&holders) {
        return Ok(());
    }

    // Up to the ceiling, the votes are the cosigners' own.
    let floor =
        Height::new(above.map_or(ceiling, |above| above.max(ceiling))).map_err(Failure::usage)?;
    let last = Record::floor(floor, now()).hrs().max(holders.highest());
    match holders.seen_after(last).map_or_else(|| vote_after(rpc, last), |seen| Ok(Some(seen)))? {
        None => Ok(()),
        Some(vote) => Err(Failure::refused(format!(
            "another signer has voted for this validator on chain {chain} at {vote}. Nothing was \
             approved. Stop and disable that signer. Run `cosigner approve --withdraw` on each \
             cosigner that has approved the resume, then run `cosigner resume --chain-id \
             {quoted_chain}`",
            quoted_chain = shell_quote(&chain)
        ))),
    }
}

pub(super) fn conclude(
    chain: &ChainId,
    above: Option<i64>,
    holders: &HolderReports,
) -> Result<String, Failure> {
    let paused = holders.members(HolderReport::is_paused);
    if !paused.is_empty() {
        return Err(Failure::failed(format!(
            "chain {chain} still has a ceiling on {}. Run this command again. If the height is \
             further ahead than `height_jump` allows, stop the cosigners and use `cosigner state \
             raise` and `cosigner state ceiling --clear`",
            name_members(&paused)
        )));
    }

    let unreachable = holders.unreachable();
    if !unreachable.is_empty() {
        note(format_args!(
            "no response from {}, which will resume on reconnecting",
            name_members(&unreachable)
        ));
    }

    match above {
        Some(above) => Ok(format!("chain {chain} is resumed above height {above}\n")),
        None => Ok(format!("chain {chain} is resumed\n")),
    }
}
