//! `approve` for a pause, resume, export or removal that another cosigner has proposed.

use super::proposal::{conclude, propose};
use super::{export, pause, remove, unpause};
use crate::cli::chains::begin::chosen_key;
use crate::cli::common::approval::confirm;
use crate::cli::common::rpc::ChainRpc;
use crate::cli::{Failure, print};
use crate::custody::{Action, ChainAction, ChainProposal};
use crate::home::Home;

pub(in crate::cli) fn approve_proposed(
    home: &Home,
    proposed: &ChainProposal,
    yes: bool,
) -> Result<(), Failure> {
    let (chain, key) = &chosen_key(home, Some(&proposed.chain))?;
    confirm(home, &Action::Chain(proposed.clone()), yes)?;
    if let ChainAction::Resume(above) = proposed.action {
        unpause::check_unused(home, chain, above, ChainRpc::find(home, chain, key, &[])?.as_ref())?;
    }

    let (proposal, after) = propose(home, chain, proposed.action)?;
    conclude(&proposal, &after, || match proposal.action {
        ChainAction::Pause(_) => pause::conclude(chain, &after),
        ChainAction::Resume(above) => unpause::conclude(chain, above, &after),
        ChainAction::Export => export::conclude(chain, &after),
        ChainAction::Remove => print(&remove::remove_on_all(home, chain)?),
    })
}
