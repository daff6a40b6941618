//! `chain remove`: removes a chain from the settings of all running cosigners.

use super::proposal::{conclude, confirm_own, propose, reports};
use crate::cli::address::chain_id;
use crate::cli::chains::begin::chosen_key;
use crate::cli::common::running::ask;
use crate::cli::run::reload::reload;
use crate::cli::{Failure, print};
use crate::custody::{ChainAction, HolderState};
use crate::home::Home;
use crate::node::control::{Reload, RemoveChain};
use crate::types::{ChainId, members_and_verb};

/// Remove a chain from all cosigners
///
/// Each cosigner comments out the chain's tables in its cosigner.toml and reloads. The cosigners
/// reload one at a time, so other chains keep signing. Shares and watermarks are kept. Removing an
/// exported chain needs no further approval.
///
/// Removing a chain does not make it safe to start another signer. To migrate a chain, run
/// `cosigner chain export` first.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner chain remove --chain-id cosmoshub-4

Exit codes: 0 approved, or removed from all cosigners; 1 some cosigners still have the chain;
3 you answered no.")]
pub(in crate::cli) struct Args {
    /// Chain ID; optional if the home directory has only one chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let (chain, _) = chosen_key(home, args.chain_id.as_ref())?;
    let (before, _) = reports(home, &chain)?;
    if before.reports().all(|report| report.state == HolderState::HandedOver) {
        return print(&remove_on_all(home, &chain)?);
    }

    let unreachable = before.unreachable();
    if !unreachable.is_empty() {
        return Err(Failure::failed(format!(
            "{} not responding for chain {chain}, and all cosigners must be online. Nothing was \
             changed. To remove the chain manually on each cosigner, {MANUAL_REMOVAL}",
            members_and_verb(&unreachable, "is", "are")
        )));
    }

    confirm_own(home, &chain, ChainAction::Remove)?;
    let (proposal, after) = propose(home, &chain, ChainAction::Remove)?;
    conclude(&proposal, &after, || print(&remove_on_all(home, &chain)?))
}

const MANUAL_REMOVAL: &str =
    "delete its [[chain]] and [[validator]] tables from cosigner.toml and run `cosigner reload`";

/// Has every cosigner remove the chain, and returns the success message.
pub(super) fn remove_on_all(home: &Home, chain: &ChainId) -> Result<String, Failure> {
    let results = ask(home, &RemoveChain(chain.clone()))?;
    let errors = results
        .iter()
        .filter_map(|(member, error)| Some(format!("\n  cosigner {member}: {}", error.as_ref()?)));
    let errors: String = errors.collect();
    if !errors.is_empty() {
        return Err(Failure::failed(format!(
            "some cosigners may still be serving chain {chain}:{errors}\n\
             On each cosigner where `cosigner chain list` still shows the chain, run this command \
             again, or {MANUAL_REMOVAL}"
        )));
    }

    // The removal has already requested a reload. This call waits for it to finish.
    reload(home, Reload::Asked)?;
    Ok(format!("chain {chain} was removed from all cosigners. They reload one at a time\n"))
}
