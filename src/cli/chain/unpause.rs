//! What `resume` does for a chain that has a ceiling.

use std::time::SystemTime;

use super::proposal::{self, check_quorum, open_proposals, propose, reports};
use crate::cli::rpc::{Chain, run_requests};
use crate::cli::{Failure, note, print};
use crate::custody::{ChainAction, HolderReport, HolderReports, HolderState};
use crate::home::Home;
use crate::rpc::most_current;
use crate::types::{ChainId, name_members};

/// How the operator wants to know what another signer may have signed above the ceiling.
pub(in crate::cli) enum Since<'c> {
    /// Nothing: no other signer has had the key.
    Nothing,
    /// Nothing above this height.
    Height(i64),
    /// The chain shows it, if there is an RPC.
    Chain(Option<&'c Chain>),
}

fn is_paused(report: &HolderReport) -> bool {
    report.state == HolderState::Active && report.ceiling.is_some()
}

/// Returns `false` if the chain is paused on no cosigner.
pub(in crate::cli) fn run(
    home: &Home,
    chain: &ChainId,
    since: &Since<'_>,
) -> Result<bool, Failure> {
    let (before, _) = reports(home, chain)?;
    let paused = before.reports().filter(|report| is_paused(report));
    let Some(ceiling) = paused.filter_map(|report| report.ceiling).min() else { return Ok(false) };
    check_quorum(&before)?;

    // Each operator would find another height on the chain, so later ones join the first.
    let mut open = open_proposals(&before).map(|proposal| proposal.action);
    let proposed = open.find(|action| matches!(action, ChainAction::Resume(Some(_))));
    let action = match (since, proposed) {
        (Since::Nothing, _) => ChainAction::Resume(None),
        (Since::Height(height), _) => ChainAction::Resume(Some(*height)),
        (Since::Chain(_), Some(proposed)) => proposed,
        (Since::Chain(Some(rpc)), None) => {
            ChainAction::Resume(run_requests(unused_above(rpc, ceiling, &before))?)
        }
        (Since::Chain(None), None) => {
            return Err(Failure::usage(format!(
                "chain {chain} has a ceiling of {ceiling}, and another signer may have signed above it. Give --rpc URL to check the \
                 chain, --height with a height that has no block yet, or --no-other-signer"
            )));
        }
    };

    let (proposal, after) = propose(home, chain, action, &reports(home, chain)?.0)?;
    proposal::conclude(home, &proposal, &after).map(|()| true)
}

/// A height above which no other signer has signed. `None` if the chain has not reached the ceiling.
async fn unused_above(
    rpc: &Chain,
    ceiling: i64,
    holders: &HolderReports,
) -> Result<Option<i64>, Failure> {
    let statuses = rpc.reader.ask_nodes(|node| async { node.status }).await;
    let status = statuses.and_then(|all| most_current(all, |status| status.latest, |_| true));
    let status = status.map_err(|why| rpc.failure(why))?;

    // A node that lags behind the chain is behind the cosigners' votes, too, or is stuck.
    let signed = holders.highest().map_or(0, |hrs| hrs.height.get());
    let is_below = status.latest.saturating_add(1).max(signed) < ceiling;
    if is_below && status.stuck_for(SystemTime::now()).is_none() {
        return Ok(None);
    }
    note(format_args!(
        "if the chain has halted and no other signer has had the key, use --no-other-signer instead"
    ));
    Ok(Some(rpc.wait_until_unused().await?.get()))
}

pub(super) fn conclude(
    chain: &ChainId,
    above: Option<i64>,
    holders: &HolderReports,
) -> Result<(), Failure> {
    let paused = holders.members(is_paused);
    if !paused.is_empty() {
        return Err(Failure::failed(format!(
            "chain {chain} still has a ceiling on {}. Run the command again. If the height is further ahead than `height_jump` allows, \
             stop the cosigners and use `cosigner state raise` and `cosigner state ceiling --clear`",
            name_members(&paused)
        )));
    }

    let unheard = holders.unheard();
    if !unheard.is_empty() {
        note(format_args!(
            "WARNING: no answer from {}. Run this again when all cosigners are online: a leftover ceiling can stop the chain",
            name_members(&unheard)
        ));
    }
    match above {
        Some(above) => {
            print(&format!("chain {chain} is resumed: heights above {above} are signed\n"))
        }
        None => print(&format!("chain {chain} is resumed\n")),
    }
}
