//! `approve` for a pause, resume, export or removal that another cosigner has proposed.

use super::proposal::Approved;
use super::{export, pause, remove, unpause};
use crate::cli::Failure;
use crate::cli::Outcome;
use crate::cli::chains::begin::chosen_key;
use crate::cli::common::approval::confirm;
use crate::cli::common::rpc::ChainRpc;
use crate::custody::{Action, ChainAction, ChainProposal};
use crate::home::Home;

pub(in crate::cli) fn approve_proposed(
    home: &Home,
    proposed: &ChainProposal,
    yes: bool,
) -> Result<Outcome, Failure> {
    let (chain, key) = &chosen_key(home, Some(&proposed.chain))?;
    confirm(home, &Action::Chain(proposed.clone()), yes)?;
    if let ChainAction::Resume(above) = proposed.action {
        unpause::check_unused(home, chain, above, ChainRpc::find(home, chain, key, &[])?.as_ref())?;
    }

    if proposed.action == ChainAction::Remove {
        return remove::approve(home, chain);
    }

    Approved::new(home, chain, proposed.action)?.conclude(|holders| match proposed.action {
        ChainAction::Pause(_) => pause::conclude(chain, holders),
        ChainAction::Resume(above) => unpause::conclude(chain, above, holders),
        ChainAction::Export | ChainAction::Remove => export::conclude(chain, holders),
    })
}
