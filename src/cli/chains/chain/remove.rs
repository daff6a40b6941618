//! `chain remove`: removes a chain from the settings of all running cosigners.

use super::proposal::{Approved, confirm_own, reports};
use crate::cli::Failure;
use crate::cli::Outcome;
use crate::cli::address::chain_id;
use crate::cli::chains::begin::chosen_key;
use crate::cli::common::running::ask_across_restarts;
use crate::cli::run::reload::reload;
use crate::config::Overrides;
use crate::custody::{ChainAction, HolderReport, HolderState};
use crate::home::Home;
use crate::node::control::{Reload, RemoveChain};
use crate::types::{ChainId, members_and_verb};
use crate::watermark::list;

/// Remove a chain from all cosigners
///
/// Each cosigner comments out the chain's tables in its cosigner.toml and reloads. The cosigners
/// reload one at a time, so other chains keep signing. Shares and watermarks are kept. Removing an
/// exported chain needs no further approval. Neither does a chain that only this cosigner still
/// has, for example after a restore.
///
/// After `cosigner chain rename`, removing the old ID passes its nodes to the new ID, on each
/// cosigner where that has none.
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

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    // A standalone signer knows a removed chain only from its watermark.
    let mut watermarks = list(&home.watermarks()).unwrap_or_default().into_iter().flatten();
    let known = watermarks.find(|stored| Some(&stored.chain) == args.chain_id.as_ref());
    let chain = match known {
        Some(stored) => stored.chain,
        None => chosen_key(home, args.chain_id.as_ref())?.0,
    };
    if !is_configured(home, &chain)? {
        // The file does not show whether this cosigner or a peer is still serving the chain.
        if home.cluster_toml().exists() && home.control_socket().exists() {
            remove_on_all(home, &chain)?;
        }
        return Outcome::Unchanged
            .report(&format!("chain {chain} is not in this cosigner's settings\n"));
    }
    let (before, _) = match reports(home, &chain) {
        Ok(reports) if is_configured(home, &chain)? => reports,
        result => return finish_if_removed(home, &chain, result.map(|_| Outcome::Changed)),
    };
    if before.reports().all(|report| report.state == HolderState::HandedOver) {
        return Outcome::Changed.report(&remove_on_all(home, &chain)?);
    }

    // A cosigner that has removed the chain does not report on it, so it looks unreachable. If it
    // got its old settings back afterwards, for example from a backup, it reports the key as
    // inactive.
    let is_leftover = |report: &HolderReport| {
        matches!(report.state, HolderState::LeftOut | HolderState::HandedOver)
    };
    let unreachable = before.unreachable();
    let answers = before.reports().count();
    // Too few cosigners report on the chain to approve its removal. If only one reports, or
    // none signs with it, try without approvals. Each cosigner checks whether it may comply.
    if answers < before.threshold.into()
        && (answers == 1 || !before.reports().any(HolderReport::is_active))
    {
        confirm_own(home, &chain, ChainAction::Remove)?;
        return Outcome::Changed.report(&remove_on_all(home, &chain)?);
    }
    if !unreachable.is_empty() && !before.reports().all(is_leftover) {
        return Err(Failure::failed(format!(
            "{} not responding for chain {chain}, and all cosigners must be online. Nothing was \
             changed. To remove the chain manually on each cosigner, {MANUAL_REMOVAL}",
            members_and_verb(&unreachable, "is", "are")
        )));
    }

    confirm_own(home, &chain, ChainAction::Remove)?;
    approve(home, &chain)
}

pub(super) fn approve(home: &Home, chain: &ChainId) -> Result<Outcome, Failure> {
    let waited = Approved::new(home, chain, ChainAction::Remove)
        .and_then(|mut approved| Ok((approved.wait()?, approved.waiting_message())));
    match waited {
        Ok((Outcome::Pending, message)) if is_configured(home, chain)? => {
            Outcome::Pending.report(&message)
        }
        Ok(_) => Outcome::Changed.report(&remove_on_all(home, chain)?),
        Err(failure) => finish_if_removed(home, chain, Err(failure)),
    }
}

pub(super) fn is_configured(home: &Home, chain: &ChainId) -> Result<bool, Failure> {
    Ok(home.settings(&Overrides::default())?.chains.iter().any(|known| known.id == *chain))
}

/// Returns `result`, unless the same command on another cosigner has just removed the chain here.
fn finish_if_removed(
    home: &Home,
    chain: &ChainId,
    result: Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    if is_configured(home, chain)? {
        return result;
    }
    Outcome::Changed.report(&remove_on_all(home, chain)?)
}

const MANUAL_REMOVAL: &str =
    "delete its [[chain]] and [[validator]] tables from cosigner.toml and run `cosigner reload`";

/// Has every cosigner remove the chain, and returns the success message.
pub(super) fn remove_on_all(home: &Home, chain: &ChainId) -> Result<String, Failure> {
    let results = ask_across_restarts(home, &RemoveChain(chain.clone()))?;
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
