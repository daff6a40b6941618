//! `approve` for a pause, resume, export or removal that another cosigner has proposed.

use super::proposal::{conclude, confirm, reports};
use super::{export, pause, remove, unpause};
use crate::cli::chains::begin::chosen_key;
use crate::cli::common::rpc::ChainRpc;
use crate::cli::common::running::ask;
use crate::cli::{Failure, note, print};
use crate::custody::ChainAction;
use crate::home::Home;
use crate::node::control::{ApproveAction, ShowActions, ask_cosigner};
use crate::types::{ChainId, members_and_verb};

/// Approves another operator's proposal, for `cosigner approve`. Returns whether there was one.
pub(in crate::cli) fn approve_proposed(
    home: &Home,
    chain_filter: Option<&ChainId>,
    yes: bool,
) -> Result<bool, Failure> {
    let mut open = ask_cosigner(home, &ShowActions).unwrap_or_default();
    open.retain(|proposal| chain_filter.is_none_or(|chain| *chain == proposal.chain));
    let Some(proposal) = open.first() else { return Ok(false) };
    if open.iter().any(|other| other.chain == proposal.chain && other.action != proposal.action) {
        return Err(Failure::usage(format!(
            "conflicting actions have been proposed for chain {}, as `cosigner status` shows. \
             Instead of `cosigner approve`, run the intended command on this cosigner",
            proposal.chain
        )));
    }

    let (before, _) = reports(home, &proposal.chain)?;
    note(format_args!(
        "{} proposed:",
        members_and_verb(&before.approvers(proposal), "has", "have")
    ));
    confirm(&proposal.chain, proposal.action, yes)?;
    if let ChainAction::Resume(above) = proposal.action {
        let (chain, key) = chosen_key(home, Some(&proposal.chain))?;
        unpause::check_unused(
            home,
            &chain,
            above,
            ChainRpc::find(home, &chain, &key, &[])?.as_ref(),
        )?;
    }

    let after = ask(home, &ApproveAction(proposal.clone()))?.holders;
    let chain = &proposal.chain;
    conclude(proposal, &after, || match proposal.action {
        ChainAction::Pause(_) => pause::conclude(chain, &after),
        ChainAction::Resume(above) => unpause::conclude(chain, above, &after),
        ChainAction::Export => export::conclude(chain, &after),
        ChainAction::Remove => print(&remove::remove_on_all(home, chain)?),
    })?;
    Ok(true)
}
