//! `chain remove`.

use super::proposal::{conclude, confirm_own, propose, reports, request, unexpected};
use crate::cli::address::chain_id;
use crate::cli::begin::chosen_key;
use crate::cli::reload::reload;
use crate::cli::{Failure, print};
use crate::custody::{ChainAction, HolderState};
use crate::home::Home;
use crate::node::{ChainReply, ChainRequest, Reload};
use crate::types::{ChainId, members_and_verb};

/// Remove a chain from all cosigners
///
/// Each cosigner turns the chain's tables in its cosigner.toml into comments, and reloads. They take turns, so other chains keep signing.
/// The shares and the watermarks stay. A chain that was exported needs no further approval.
///
/// This does not say when another signer may start. To move a chain, run `cosigner chain export` first.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner chain remove --chain-id cosmoshub-4

Exit codes: 0 approved, or removed on all; 1 some cosigners still have the chain; 3 you said no.")]
pub(in crate::cli) struct Args {
    /// The chain; may be left out if the home has only one
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let (chain, _) = chosen_key(home, args.chain_id.as_ref())?;
    let (before, _) = reports(home, &chain)?;
    if before.reports().all(|report| report.state == HolderState::HandedOver) {
        return print(&remove_on_all(home, &chain)?);
    }

    let unheard = before.unheard();
    if !unheard.is_empty() {
        return Err(Failure::failed(format!(
            "{} not answer for chain {chain}. All cosigners must be online; otherwise {BY_HAND}. Nothing was changed",
            members_and_verb(&unheard, "does", "do")
        )));
    }
    confirm_own(&chain, ChainAction::Remove)?;
    let (proposal, after) = propose(home, &chain, ChainAction::Remove)?;
    conclude(home, &proposal, &after)
}

const BY_HAND: &str =
    "remove its [[chain]] and [[validator]] tables from cosigner.toml, and run `cosigner reload`";

/// Returns the line that reports the success.
pub(super) fn remove_on_all(home: &Home, chain: &ChainId) -> Result<String, Failure> {
    let results = match request(home, ChainRequest::Remove(chain.clone()))? {
        ChainReply::Removed(results) => results,
        other => return Err(unexpected(&other)),
    };

    let errors = results
        .iter()
        .filter_map(|(member, error)| Some(format!("\n  member {member}: {}", error.as_ref()?)));
    let errors: String = errors.collect();
    if !errors.is_empty() {
        return Err(Failure::failed(format!(
            "chain {chain} may still be served:{errors}\nWhere `cosigner chain list` shows it, run this command again, or {BY_HAND}"
        )));
    }

    // The reload was requested already. This waits for it.
    reload(home, Reload::Asked)?;
    Ok(format!("chain {chain} is removed from all cosigners. They reload one after the other\n"))
}
