//! `chain pause`: sets the same ceiling for a chain on all running cosigners.

use super::proposal::{Approved, check_quorum, confirm_own, reports};
use crate::cli::Failure;
use crate::cli::Outcome;
use crate::cli::address::chain_id;
use crate::cli::chains::begin::chosen_key;
use crate::cli::common::values::parse_height;
use crate::custody::{ChainAction, HolderReport, HolderReports};
use crate::fs::shell_quote;
use crate::home::Home;
use crate::types::{ChainId, Height, name_members};

/// Pause signing for a chain, now or after a given height
///
/// Sets the same ceiling (max height) on all running cosigners. The ceiling survives restarts until
/// `cosigner resume` removes it. Once the ceiling is reached, `cosigner status` shows the chain as
/// paused, with the finding `ceiling_reached`. The cosigners stay ready.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner chain pause --chain-id cosmoshub-4 --at-height 21000000
  cosigner chain pause --chain-id cosmoshub-4

Exit codes: 0 approved or paused; 1 too few cosigners have the ceiling; 2 the key is not active;
3 a later height has already been signed, or you answered no.")]
pub(in crate::cli) struct Args {
    /// Chain ID; optional if the home directory has only one chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// The last height to sign [default: the current height plus one]
    #[arg(long, value_name = "H", value_parser = parse_height)]
    at_height: Option<Height>,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let (chain, _) = chosen_key(home, args.chain_id.as_ref())?;
    let (before, _) = reports(home, &chain)?;
    check_quorum(&before)?;
    if !before.reports().any(HolderReport::is_active) {
        return Err(Failure::usage(format!(
            "the key of chain {chain} is not active; see `cosigner chain list`"
        )));
    }

    let height = args.at_height.map(Height::get);
    if let Some(height) = height {
        check_height(&chain, height, &before)?;
    }
    let action = ChainAction::Pause(height);
    if before.has_reached(action) {
        return Outcome::Unchanged.report(&conclude(&chain, &before)?);
    }

    confirm_own(home, &chain, action)?;
    Approved::new(home, &chain, action)?.conclude(|holders| conclude(&chain, holders))
}

fn check_height(chain: &ChainId, height: i64, holders: &HolderReports) -> Result<(), Failure> {
    let lowest = holders.reports().filter_map(|report| report.ceiling).min();
    if let Some(ceiling) = lowest.filter(|ceiling| *ceiling < height) {
        return Err(Failure::refused(format!(
            "chain {chain} already has a ceiling of {ceiling}. To pause at a later height, first \
             run `cosigner resume --chain-id {quoted_chain}`",
            quoted_chain = shell_quote(&chain)
        )));
    }

    match signed_above(height, holders) {
        Some(signed) => Err(Failure::refused(format!(
            "the cosigners have already signed up to height {signed} on chain {chain}. Nothing was \
             changed"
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
pub(super) fn conclude(chain: &ChainId, holders: &HolderReports) -> Result<String, Failure> {
    let Some(ceiling) = holders.reports().filter_map(|report| report.ceiling).min() else {
        return Err(Failure::failed(format!("chain {chain} is not paused: its key is not active")));
    };
    if let Some(signed) = signed_above(ceiling, holders) {
        return Err(Failure::refused(format!(
            "chain {chain} is paused, but the cosigners have signed up to height {signed}, above \
             the ceiling of {ceiling}. Do not start another signer from the ceiling. Get the final \
             state with `cosigner chain export --chain-id {quoted_chain}`",
            quoted_chain = shell_quote(&chain)
        )));
    }

    let mut missing = holders.members(|report| !report.holds_ceiling(ceiling));
    missing.extend(holders.unreachable());
    if holders.members(|report| report.holds_ceiling(ceiling)).len() < holders.threshold.into() {
        return Err(Failure::failed(format!(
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
